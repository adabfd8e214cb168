//! Identifies the sender of an operator call and handles retries. Each call is logged under its
//! idempotency key, so it is applied only once.

use caprock_proto::call::OperatorChange;
use caprock_registry::{KEY_REUSED, Outcome, Registry, Rejection, request_digest};
use prost::bytes::Bytes;

use crate::context::StepContext;
use crate::effect::Reply;
use crate::input::RequestId;
use crate::proposals::Verdict;
use crate::state::LeaderState;

/// The error for a retry whose first attempt is not answered yet.
pub(crate) const KEY_IN_FLIGHT: &str =
    "A call with the same idempotency key is in progress; retry later";

/// The sender of an operator call, which is waiting for the reply.
#[derive(Debug, Clone)]
pub(crate) struct OperatorCaller {
    pub request: RequestId,
    pub principal: Option<String>,
    /// The idempotency key of the call's log entry.
    pub key: Option<String>,
    /// Identifies the call that the key belongs to. It is empty without a key.
    pub digest: Bytes,
}

/// Returns the idempotency key for an operator's entry. It cannot collide with a framework's key,
/// which never begins with a slash, or with another principal's.
fn entry_key(principal: Option<&str>, key: &str) -> String {
    format!("/operator/{}/{key}", principal.unwrap_or_default())
}

fn digest_of(change: &OperatorChange) -> Bytes {
    let kind = change.kind().as_str_name();
    request_digest(&[kind.as_bytes(), &change.payload_bytes()])
}

/// Returns whether this call was already applied. The shell must check this before any validation
/// of its own.
pub fn was_carried_out(
    registry: &Registry,
    principal: Option<&str>,
    key: &str,
    change: &OperatorChange,
) -> bool {
    let remembered = registry.remembered(&entry_key(principal, key));
    remembered.is_some_and(|it| it.rejection.is_none() && it.is_for(&digest_of(change)))
}

impl OperatorCaller {
    pub fn new(request: RequestId, principal: Option<String>, key: Option<&str>) -> Self {
        let key = key.map(|key| entry_key(principal.as_deref(), key));
        Self {
            request,
            principal,
            key,
            digest: Bytes::new(),
        }
    }

    /// Restricts the idempotency key to this call.
    pub fn bind_to(&mut self, change: &OperatorChange) {
        if self.key.is_some() {
            self.digest = digest_of(change);
        }
    }
}

impl LeaderState {
    /// Returns the reply to a retried call that is already in the log or in flight.
    pub(super) fn answer_repeated(
        &self,
        cx: &StepContext<'_>,
        caller: &OperatorCaller,
        change: &OperatorChange,
    ) -> Option<Reply> {
        let key = caller.key.as_deref()?;
        if self.proposals.has_operator_key(key) {
            return Some(Reply::Unavailable(KEY_IN_FLIGHT.to_owned()));
        }
        let remembered = cx.registry.remembered(key)?;
        if !remembered.is_for(&caller.digest) {
            let is_current = remembered.index > self.proposals.log_age.expired_to();
            return is_current.then(|| Reply::Conflict(KEY_REUSED.to_owned()));
        }
        // There is no wildcard, so that a new call has to state the replies of its first attempt.
        let (applied, rejected): (Reply, fn(String) -> Reply) = match change {
            OperatorChange::ReserveResources(_)
            | OperatorChange::UnreserveResources(_)
            | OperatorChange::CreateVolumes(_)
            | OperatorChange::DestroyVolumes(_)
            | OperatorChange::GrowVolume(_)
            | OperatorChange::ShrinkVolume(_) => (Reply::Accepted, Reply::Conflict),
            OperatorChange::Teardown(_) => (Reply::Accepted, Reply::BadRequest),
            OperatorChange::UpdateQuota(_)
            | OperatorChange::SetQuota(_)
            | OperatorChange::RemoveQuota(_)
            | OperatorChange::UpdateWeights(_)
            | OperatorChange::UpdateMaintenanceSchedule(_)
            | OperatorChange::StartMaintenance(_)
            | OperatorChange::StopMaintenance(_)
            | OperatorChange::DrainAgent(_)
            | OperatorChange::DeactivateAgent(_)
            | OperatorChange::ReactivateAgent(_)
            | OperatorChange::MarkAgentGone(_) => (Reply::Ok, Reply::BadRequest),
        };
        let rejection = remembered.rejection.as_ref();
        Some(rejection.map_or(applied, |text| rejected(text.to_string())))
    }
}

/// Converts the verdict for a duplicate entry into the outcome of the original, which was applied
/// by another leader or whose reply was lost.
pub(crate) fn as_first_answered(verdict: Verdict) -> Verdict {
    match verdict {
        Verdict::Applied(Outcome::Duplicate {
            rejection: Some(text),
            ..
        }) => Verdict::Rejected(Rejection::Before(text.to_string())),
        verdict => verdict,
    }
}
