//! The response of `GET /clients`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /clients`: a client, or an owner.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClientLoad {
    pub principal: Option<String>,
    pub framework_id: Option<String>,
    pub framework_name: Option<String>,
    /// The IP address of a client that is not a framework.
    pub address: Option<String>,
    /// The fraction of the recent load that it caused.
    pub load: f64,
    pub requests_per_second: f64,
    pub requests: u64,
    pub rejected: u64,
    pub waiting: usize,
    pub request_bytes: u64,
    /// The responses and events that all clients at `address` have not read yet.
    pub unread_bytes: usize,
    /// It is set only in the rows of owners, whose other fields are empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<OwnerLoad>,
}

/// What one owner holds of the limits that all share.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OwnerLoad {
    pub name: String,
    pub state_bytes: usize,
    /// The unfinished jobs, the sum of their counts, and the number of roles that they name.
    pub jobs: usize,
    pub tasks: usize,
    pub roles: usize,
    pub finished_jobs: usize,
    pub secrets: usize,
}
