//! Who sends an operator's call, and the answer to a call that is sent again because its answer
//! was lost: each enters the log under its key, so that it is carried out once.

use caprock_proto::mesos::v1::master::{Call, call};
use caprock_registry::{Outcome, Registry, Rejection};

use crate::context::StepContext;
use crate::effect::Reply;
use crate::input::RequestId;
use crate::proposals::Verdict;
use crate::state::LeaderState;

/// Who waits for the answer to an operator's call.
#[derive(Debug, Clone)]
pub(crate) struct OperatorCaller {
    pub request: RequestId,
    pub principal: Option<String>,
    /// The key of its entry.
    pub key: Option<String>,
}

/// The key of an operator's entry. No framework's key begins with a slash, and no principal
/// touches another's.
fn entry_key(principal: Option<&str>, key: &str) -> String {
    format!("/operator/{}/{key}", principal.unwrap_or_default())
}

/// Whether this call has been carried out before. A shell that checks something before it
/// hands the call to the leader has to ask first.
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
    /// The answer to a call that the log knows already, or that is on its way there.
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

/// The verdict on an operator's entry. One that was in the log already, under another
/// leader or after an answer that got lost, tells how that one ended.
pub(crate) fn as_first_answered(verdict: Verdict) -> Verdict {
    match verdict {
        Verdict::Applied(Outcome::Duplicate {
            rejection: Some(text),
            ..
        }) => Verdict::Rejected(Rejection::Before(text.to_string())),
        verdict => verdict,
    }
}
