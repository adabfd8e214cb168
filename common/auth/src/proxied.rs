//! The headers with which masters and agents tell each other about callers, owners and teams.

use std::collections::BTreeSet;

use caprock_model::owner::RunOwner;
use caprock_proto::caprock::registry::Origin;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::acl::Groups;
use crate::names::PERSON;

/// In a proxied request, the caller's principal. It is absent for an anonymous caller.
pub const ON_BEHALF_OF: HeaderName = HeaderName::from_static("caprock-on-behalf-of");
/// In a proxied request, `1` if the caller comes from the wide opening.
pub const OPEN: HeaderName = HeaderName::from_static("caprock-open");
/// In a proxied request, the groups of a person who logged in through the provider.
const GROUPS: HeaderName = HeaderName::from_static("caprock-groups");
/// In a proxied request, the caller as the audit trail names it.
const REQUESTER: HeaderName = HeaderName::from_static("caprock-requester");
/// In a lookup of services that an agent sends for a task, the ID of the agent.
pub const AGENT: HeaderName = HeaderName::from_static("caprock-agent");
/// In such a lookup, the ID of the task.
pub const TASK: HeaderName = HeaderName::from_static("caprock-task");
/// In an agent's response, says that the agent adds the session to the audit trail.
pub const RECORDED: HeaderName = HeaderName::from_static("caprock-recorded");
/// In the response to `/port-forward`, the container IDs of the session, joined by dots.
pub const SESSION: HeaderName = HeaderName::from_static("caprock-session");
/// In an agent's response, the owner of the sandbox that the request names.
pub const SANDBOX_OWNER: HeaderName = HeaderName::from_static("caprock-sandbox-owner");
/// The key of [`Recency`] in the metadata of a response to `Access.Teams`.
pub const RECENCY: &str = "caprock-recency";

/// Adds a header with any text, percent-encoded.
pub fn insert(headers: &mut HeaderMap, name: HeaderName, text: &str) {
    let encoded = utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let value = HeaderValue::from_str(&encoded).expect("percent-encoding leaves visible ASCII");
    headers.insert(name, value);
}

/// Returns the text of a header that [`insert`] added.
pub fn text(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    let decoded = percent_decode_str(headers.get(name)?.to_str().ok()?).decode_utf8();
    Some(decoded.ok()?.into_owned())
}

/// Adds the caller's groups to a proxied request.
pub fn insert_groups(headers: &mut HeaderMap, groups: &BTreeSet<String>) {
    insert(headers, GROUPS, &serde_json::json!(groups).to_string());
}

/// Returns the groups in a proxied request. Only a master can vouch for a person, so the header is
/// ignored for every other principal.
pub fn groups(headers: &HeaderMap, principal: Option<&str>) -> Option<Groups> {
    let person = principal.filter(|name| name.starts_with(PERSON))?;
    let groups = serde_json::from_str(&text(headers, &GROUPS)?).ok()?;
    Some([(person.to_owned(), groups)].into())
}

/// Returns the owner that an agent's response names.
pub fn sandbox_owner(headers: &HeaderMap) -> Option<RunOwner> {
    RunOwner::parse(&text(headers, &SANDBOX_OWNER)?)
}

/// The sender of a request, for the audit trail. It is never used to authorize.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Requester {
    /// Empty without authentication.
    pub principal: String,
    pub origin: Origin,
}

impl Requester {
    pub fn add_to(&self, headers: &mut HeaderMap) {
        let fields = [&self.principal, &self.origin.address, &self.origin.through];
        insert(headers, REQUESTER, &serde_json::json!(fields).to_string());
    }

    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let fields = text(headers, &REQUESTER)?;
        let (principal, address, through) = serde_json::from_str(&fields).ok()?;
        let origin = Origin {
            address,
            through,
            ..Origin::default()
        };
        Some(Self { principal, origin })
    }
}

/// How current the registry of a master is. A greater value is more recent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Recency {
    pub epoch: u64,
    pub applied: u64,
    /// Whether the master holds the leader's lease, so that no other has anything newer.
    pub leads: bool,
}

impl Recency {
    pub fn to_text(self) -> String {
        serde_json::json!([self.epoch, self.applied, self.leads]).to_string()
    }

    pub fn parse(text: &[u8]) -> Option<Self> {
        let (epoch, applied, leads) = serde_json::from_slice(text).ok()?;
        Some(Self {
            epoch,
            applied,
            leads,
        })
    }
}
