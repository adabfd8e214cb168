//! Identifies the sender of an operator call and handles retries. Each call is logged under its
//! idempotency key, so it is applied only once.

use caprock_proto::mesos::v1::master::{Call, call};
use caprock_registry::{Outcome, Registry, Rejection};

use crate::context::StepContext;
use crate::effect::Reply;
use crate::input::RequestId;
use crate::proposals::Verdict;
use crate::state::LeaderState;

/// The sender of an operator call, which is waiting for the reply.
#[derive(Debug, Clone)]
pub(crate) struct OperatorCaller {
    pub request: RequestId,
    pub principal: Option<String>,
    /// The idempotency key of the call's log entry.
    pub key: Option<String>,
}

/// Returns the idempotency key for an operator's entry. It cannot collide with a framework's key,
/// which never begins with a slash, or with another principal's.
fn entry_key(principal: Option<&str>, key: &str) -> String {
    format!("/operator/{}/{key}", principal.unwrap_or_default())
}

/// Returns whether this call was already applied. The shell must check this before any validation
/// of its own.
pub fn was_carried_out(registry: &Registry, principal: Option<&str>, key: &str) -> bool {
    let remembered = registry.remembered(&entry_key(principal, key));
    remembered.is_some_and(|remembered| remembered.rejection.is_none())
}

impl OperatorCaller {
    pub fn new(request: RequestId, principal: Option<String>, key: Option<&str>) -> Self {
        let key = key.map(|key| entry_key(principal.as_deref(), key));
        Self {
            request,
            principal,
            key,
        }
    }
}

impl LeaderState {
    /// Returns the reply to a retried call that is already in the log or in flight.
    pub(super) fn answer_repeated(
        &self,
        cx: &StepContext<'_>,
        caller: &OperatorCaller,
        call: &Call,
    ) -> Option<Reply> {
        let key = caller.key.as_deref()?;
        if self.proposals.has_operator_key(key) {
            let text =
                "A call with the same idempotency key is in progress; retry later".to_owned();
            return Some(Reply::Unavailable(text));
        }
        let remembered = cx.registry.remembered(key)?;
        let converts = super::resources::operation_of(call).is_some();
        Some(match &remembered.rejection {
            Some(text) if converts => Reply::Conflict(text.to_string()),
            Some(text) => Reply::BadRequest(text.to_string()),
            None if converts || call.r#type() == call::Type::Teardown => Reply::Accepted,
            None => Reply::Ok,
        })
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
