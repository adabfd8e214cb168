//! The requests and responses of the routes behind `caprock cluster open`, `close` and `openings`.

use caprock_model::opening::Purpose;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The ways into the cluster that need no credentials.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct OpeningList {
    pub openings: Vec<Opening>,
    /// The senders without credentials, or without TLS, that the masters have seen in the last
    /// hour.
    pub callers: Vec<RecentCaller>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Opening {
    /// An IP address, a network, or `gateway/ID`.
    pub source: String,
    pub kind: OpeningKind,
    /// It is empty for the wide opening, which has no limit.
    pub purposes: Vec<Purpose>,
    /// The principal whose rights the requests get. An inherited opening lists the principals for
    /// whose certificates the gateway vouches.
    pub principals: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OpeningKind {
    /// A network of the setting `open`.
    Wide,
    /// An opening of `caprock cluster open`.
    Narrow,
    /// A gateway that the cluster had before it had openings.
    Inherited,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecentCaller {
    /// The address of the caller, or of the gateway on its machine.
    pub address: String,
    /// The ID of the gateway that admitted the caller.
    pub gateway: Option<String>,
    /// What it asked for. It is null if no narrow opening can admit such a request.
    pub purpose: Option<Purpose>,
    /// The kind of the opening that admitted it. It is null if the caller was refused.
    pub admitted_by: Option<OpeningKind>,
    /// The time since its last request.
    pub age_ms: u64,
}

/// The callers that one master has seen.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RecentCallers {
    pub callers: Vec<RecentCaller>,
}

/// Opens a source for some purposes. Its other purposes stay as they are.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewOpening {
    /// An IP address, a network, or `gateway/ID`.
    pub source: String,
    pub purposes: Vec<Purpose>,
    /// The principal whose rights the requests get. Only Mesos agents need none.
    #[serde(default)]
    pub principal: Option<String>,
}

/// Closes an opening.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CloseOpening {
    /// A network of the wide opening, or the source of narrow openings. Without it, the whole wide
    /// opening is closed.
    #[serde(default)]
    pub source: Option<String>,
    /// The purposes of a narrow opening to close. The default is all.
    #[serde(default)]
    pub purposes: Vec<Purpose>,
    /// Closes the opening although agents, frameworks or tasks depend on it.
    #[serde(default)]
    pub force: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ChangedOpening {
    pub source: String,
    pub kind: OpeningKind,
    /// What the operator still has to do, or what a forced change has cut off.
    pub warnings: Vec<String>,
}
