//! The REQUEST call. It is accepted and ignored, as in Mesos' built-in allocator, unless it comes
//! from the job runner.
//!
//! The runner uses it to earmark the agents on which it has evicted tasks, so that no other role or
//! framework is offered the freed resources. Each call replaces all earmarks.

use std::collections::BTreeMap;

use caprock_model::{AgentId, DurationMs, FrameworkId, Millis, Role};
use caprock_proto::mesos::v1::scheduler::call::Request;

use crate::call::Admitted;
use crate::context::StepContext;
use crate::offers::handler::OfferHandler;

/// Earmarks expire after this time, so that a runner that has crashed withholds no agent.
pub const EARMARK_LEASE: DurationMs = DurationMs(15_000);

/// The agents that are offered to only one framework and role.
#[derive(Debug, Default)]
pub(crate) struct Earmarks {
    pub agents: BTreeMap<AgentId, (FrameworkId, Role)>,
    until: Millis,
}

impl Earmarks {
    pub fn on(&self, agent: &AgentId) -> Option<&(FrameworkId, Role)> {
        self.agents.get(agent)
    }
}

impl OfferHandler<'_> {
    pub(crate) fn request(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        request: &Request,
    ) {
        cx.accepted(admitted.request);
        if !admitted.is_job_runner {
            return;
        }
        let agents = request.requests.iter().filter_map(|request| {
            let agent = AgentId::from(request.agent_id.as_ref()?);
            let role = request.resources.first()?.allocation_info.as_ref()?.role();
            Some((agent, (admitted.framework.id.clone(), Role::from(role))))
        });
        let (agents, until) = (agents.collect(), cx.now + EARMARK_LEASE);
        self.replace_earmarks(cx, Earmarks { agents, until });
        self.expire_earmarks(cx);
    }

    /// Removes the earmarks if their lease has expired, and otherwise sets its timer.
    pub(super) fn expire_earmarks(&mut self, cx: &mut StepContext<'_>) {
        let Earmarks { agents, until } = &self.filters.earmarks;
        match (agents.is_empty(), *until) {
            (true, _) => {}
            (false, until) if until <= cx.now => self.replace_earmarks(cx, Earmarks::default()),
            (false, until) => self.wake_for_filters(cx, until),
        }
    }

    fn replace_earmarks(&mut self, cx: &mut StepContext<'_>, earmarks: Earmarks) {
        for (agent, holder) in std::mem::replace(&mut self.filters.earmarks, earmarks).agents {
            if self.filters.earmarks.on(&agent) != Some(&holder) {
                self.allocation.filter_expired(cx, &agent);
            }
        }
    }
}
