//! Which of two subscriptions of a framework is the newer one. The registry decides this too, for
//! schedulers that are not connected, but only with what the log stores.

use caprock_model::{FrameworkId, Millis};
use caprock_registry::Outdated;

use crate::frameworks::event_streams::Session;
use crate::state::LeaderState;

impl LeaderState {
    /// Returns why this session must not replace the framework's open stream.
    pub(super) fn displacement(&self, id: &FrameworkId, session: &Session) -> Option<Outdated> {
        let current = self.sessions.of(id)?;
        if let Some(order) = session.compare_attempts(current) {
            return order.is_lt().then_some(Outdated::Moved);
        }
        if session.attempt.as_ref().is_some_and(|it| it.moves) {
            return Some(Outdated::FailedOver);
        }
        match (session.resumes, current.has_driver_of(session)) {
            (false, _) => None,
            (true, true) => (current.key > session.key).then_some(Outdated::Moved),
            (true, false) => (current.key != session.key).then_some(Outdated::FailedOver),
        }
    }

    /// Returns whether a later attempt of the same scheduler is waiting to be committed.
    pub(super) fn has_later_attempt(&self, id: &FrameworkId, session: &Session) -> bool {
        let pending = self.proposals.subscriptions();
        pending
            .filter(|it| it.framework == *id)
            .filter_map(|it| session.compare_attempts(&it.session))
            .any(|order| order.is_lt())
    }

    /// Returns whether a session without a number, whose request may date from `sent_at`, could
    /// evict its own sender: the framework's current scheduler has subscribed since then.
    pub(super) fn may_be_overtaken(
        &self,
        id: &FrameworkId,
        session: &Session,
        sent_at: Millis,
    ) -> bool {
        let is_newer = |it: &Session| !it.resumes && it.received_at >= sent_at;
        session.attempt.is_none() && !session.resumes && self.sessions.of(id).is_some_and(is_newer)
    }
}
