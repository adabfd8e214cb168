//! The responses of the routes behind `caprock user`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The people and pipelines whose tokens are refused.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevokedUsers {
    pub users: Vec<RevokedUser>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevokedUser {
    pub principal: String,
    /// The time of the revocation, in milliseconds since 1970.
    pub revoked_ms: i64,
    /// The administrator. It is empty without authentication.
    pub revoked_by: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ChangedUser {
    pub principal: String,
    /// The user's jobs that can still change other jobs, or why the name may be misspelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
