//! What a follower keeps ready, so that the cost of taking over does not grow with the cluster.
//!
//! A standby has the parts of a leader's state that take one step per agent to build: the agents,
//! their open streams, which of them are in sync with the log, the order in which they will attach,
//! their maintenance windows, and the allocator. It produces no effects. No agent is attached to
//! it, so each agent still stores the new term before it receives an order.

use std::collections::BTreeSet;

use caprock_model::task::is_terminal;
use caprock_model::{AgentId, FrameworkId, Millis, TaskId};
use caprock_proto::caprock::session::from_agent;
use caprock_proto::mesos::v1::MasterInfo;
use caprock_registry::{Registry, Task};

use crate::agents::pacing::shows_updates;
use crate::allocate::Allocation;
use crate::config::Config;
use crate::context::StepContext;
use crate::input::{Input, Term};
use crate::state::LeaderState;

/// The state of a member that is not the leader.
#[derive(Debug)]
pub(crate) struct Standby {
    state: Box<LeaderState>,
    /// The registry that `state` was derived from.
    seen: Option<Registry>,
    /// The tasks whose launch or kill may not have reached their agent.
    in_flight: BTreeSet<(FrameworkId, TaskId)>,
}

impl Standby {
    pub fn new(config: &Config) -> Self {
        let state = LeaderState::new(config, (0, 0), Millis::default(), MasterInfo::default());
        Self {
            state: Box::new(state),
            seen: None,
            in_flight: BTreeSet::new(),
        }
    }

    pub fn configure(&mut self, config: &Config) {
        self.state.allocation.configure(config);
    }

    /// Applies the changes of the registry since the last call.
    pub fn follow(&mut self, config: &Config, registry: &Registry) {
        let state = &mut *self.state;
        let seen = self.seen.replace(registry.clone());
        let changed = seen
            .as_ref()
            .and_then(|seen| registry.agent_changes_since(seen));
        // The journal has overflowed, or a snapshot has replaced the registry.
        let changed = changed.unwrap_or_else(|| {
            state.allocation = Allocation::new(config);
            let all = seen.iter().chain([registry]).flat_map(Registry::agents);
            all.map(|agent| agent.id.clone()).collect()
        });
        state.agents.recover(seen.as_ref(), registry, &changed);
        state.windows.follow(seen.as_ref(), registry, &changed);
        state.refresh_allocator(registry, None);
        // Tasks that the journal has missed only wait for their agent's regular turn.
        let tasks = seen.and_then(|seen| registry.task_changes_since(&seen));
        self.in_flight.extend(tasks.into_iter().flatten());
        self.in_flight.retain(|(framework, task)| {
            let task = registry.task(framework, task);
            task.is_some_and(|task| is_in_flight(task))
        });
    }

    /// Tracks the streams of agents, and ignores all other inputs.
    pub fn note(&mut self, now: Millis, input: &Input) {
        let LeaderState { agents, pace, .. } = &mut *self.state;
        match input {
            Input::AgentConnected { session, hello } => {
                agents.open_before_election(*session, hello);
                pace.add(*session);
            }
            Input::AgentMessage { session, message } if shows_updates(message) => {
                pace.prefer(now, *session);
            }
            Input::AgentMessage {
                session,
                message: from_agent::Message::InSync(notice),
            } => agents.note_in_sync(*session, &notice.agent_id),
            Input::AgentDisconnected(session) => {
                agents.close(*session);
                pace.remove(*session);
            }
            _ => {}
        }
    }

    /// Turns this standby into the state of a new leadership.
    pub fn promote(
        mut self,
        cx: &StepContext<'_>,
        (term, serial): (Term, u64),
        master: MasterInfo,
    ) -> Box<LeaderState> {
        self.follow(cx.config, cx.registry);
        let LeaderState {
            mut agents,
            mut pace,
            mut allocation,
            windows,
            ..
        } = *self.state;
        let tasks = self.in_flight.iter();
        let tasks = tasks.filter_map(|(framework, task)| cx.registry.task(framework, task));
        let busy: BTreeSet<&AgentId> = tasks.map(|task| &task.agent_id).collect();
        for agent in busy.into_iter().filter_map(|id| cx.registry.agent(id)) {
            if let Some(session) = agents.waiting_session(agent) {
                pace.prefer(cx.now, session);
            }
        }
        agents.set_leader(&master);
        allocation.set_seed(term);
        Box::new(LeaderState {
            agents,
            pace,
            allocation,
            windows,
            ..LeaderState::new(cx.config, (term, serial), cx.now, master)
        })
    }
}

fn is_in_flight(task: &Task) -> bool {
    !is_terminal(task.latest_state) && (task.statuses.is_empty() || task.kill.is_some())
}
