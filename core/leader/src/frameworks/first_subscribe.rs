//! Retries of a SUBSCRIBE that has no framework ID. Its principal and its idempotency key identify
//! the framework that an earlier attempt has created.

use caprock_model::FrameworkId;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::call::Subscribe;
use caprock_registry::{Framework, Registry};

use crate::frameworks::event_streams::Session;
use crate::state::LeaderState;

/// The result of an earlier SUBSCRIBE with the same principal and key.
#[derive(Debug)]
pub(super) enum FirstAttempt {
    /// There was none, or its framework has been removed.
    Unknown,
    InFlight,
    Created(FrameworkId),
    /// It described a different framework.
    Different,
    /// A scheduler has since subscribed with the framework's ID, so the retry is outdated.
    Superseded,
}

pub(crate) fn names_framework(subscribe: &Subscribe) -> bool {
    let id = subscribe.framework_info.id.as_ref();
    id.is_some_and(|id| !id.value.is_empty())
}

impl LeaderState {
    /// Looks for an earlier attempt. `info` has the authenticated principal, if there is one.
    /// Only the name and the user are compared, because released client libraries let a scheduler
    /// change the rest of the call between attempts.
    pub(super) fn first_attempt(
        &self,
        registry: &Registry,
        key: &str,
        retry: &Session,
        info: &FrameworkInfo,
    ) -> FirstAttempt {
        let is_own =
            |principal: &Option<String>, other: &str| other == key && *principal == info.principal;
        let mut frameworks = registry.frameworks();
        let Some(created) = frameworks.find(|it| is_own(&it.info.principal, &it.first_key)) else {
            let mut pending = self.proposals.subscriptions().flat_map(|it| &it.creates);
            return match pending.any(|(principal, key)| is_own(principal, key)) {
                true => FirstAttempt::InFlight,
                false => FirstAttempt::Unknown,
            };
        };
        if self.has_later_scheduler(created, retry) {
            FirstAttempt::Superseded
        } else if info.name == created.info.name && info.user == created.info.user {
            FirstAttempt::Created(created.id.clone())
        } else {
            FirstAttempt::Different
        }
    }

    /// Checks both the log and the open stream, because a scheduler may use one key for all its
    /// subscriptions, and the record of a framework from before log revision 5 names no schedulers.
    fn has_later_scheduler(&self, framework: &Framework, retry: &Session) -> bool {
        let logged = framework.scheduler_ids.last();
        let connected = self.sessions.of(&framework.id);
        logged.is_some_and(|id| id != retry.scheduler_id())
            || connected.is_some_and(|it| it.knows_id || it.key != retry.key)
    }
}
