//! Keeps the resources that evictions free for the runs that they are meant for.
//!
//! Victims exit one after the other, and their resources are offered in pieces. Until the waiting
//! run has started, its agent takes no run of a lower priority, and the leader offers it to no
//! other role or framework. Earmarks are not stored: they follow from the evictions that are in
//! progress.

use std::collections::BTreeMap;

use caprock_leader::EARMARK_LEASE;
use caprock_model::{DurationMs, Millis};
use caprock_proto::mesos::v1::resource::AllocationInfo;
use caprock_proto::mesos::v1::scheduler::call;
use caprock_proto::mesos::v1::{Request, Resource};

use super::Jobs;
use super::placement::Pass;
use crate::queue::Item;

/// The runs that an agent is kept for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Earmark {
    pub role: String,
    pub priority: i32,
}

/// The earmarks of all agents.
#[derive(Clone, Debug, Default)]
pub(super) struct Earmarks {
    pub agents: BTreeMap<String, Earmark>,
    /// When the leader has to be told again; `None` if there are no earmarks.
    pub renew_at: Option<Millis>,
}

impl Jobs {
    /// Returns whether an agent is kept for runs of another role or of a higher priority. A victim
    /// must not borrow it either.
    pub(super) fn is_earmarked_for_others(
        &self,
        agent: &str,
        (role, pass): (&str, Pass),
        item: &Item,
    ) -> bool {
        self.earmarks.agents.get(agent).is_some_and(|earmark| {
            earmark.role != role
                || item.priority < earmark.priority
                || (pass == Pass::Revocable && !self.preemption.is_claimant(item.job))
        })
    }

    /// Sends the earmarks to the leader if they have changed, or their lease has to be renewed.
    pub(super) fn publish_earmarks(&mut self, now: Millis, before: &BTreeMap<String, Earmark>) {
        let Earmarks { agents, renew_at } = &mut self.earmarks;
        if agents == before && renew_at.is_none_or(|at| now < at) {
            return;
        }
        *renew_at = (!agents.is_empty()).then(|| now + DurationMs(EARMARK_LEASE.0 / 3));
        let request = |(agent, earmark): (&String, &Earmark)| Request {
            agent_id: Some(agent.as_str().into()),
            resources: vec![Resource {
                allocation_info: Some(AllocationInfo {
                    role: Some(earmark.role.clone()),
                }),
                ..Resource::default()
            }],
        };
        let requests = agents.iter().map(request).collect();
        let mut call = self.call(call::Type::Request);
        call.request = Some(call::Request { requests });
        self.calls.push(call);
    }
}
