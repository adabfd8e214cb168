//! Tasks and their executors, from the committed launch to the acknowledged terminal state.

pub(crate) mod acknowledge;
pub(crate) mod executors;
mod forward;
pub(crate) mod kill;
mod message;
mod reconcile;
mod shutdown;
pub(crate) mod status;
pub(crate) mod stop_delay;
pub(crate) mod updates;

use crate::agents::Agents;
use crate::allocate::Allocation;
use crate::frameworks::event_streams::Sessions;
use crate::offers::Offers;
use crate::offers::accept::launch::Launching;
use crate::proposals::Proposals;
use crate::state::LeaderState;
use executors::Exits;
use updates::Updates;

/// Handles launched tasks, borrowing only the state that it needs.
pub(crate) struct TaskHandler<'a> {
    updates: &'a mut Updates,
    exits: &'a mut Exits,
    proposals: &'a mut Proposals,
    allocation: &'a mut Allocation,
    launching: &'a Launching,
    offers: &'a Offers,
    agents: &'a Agents,
    sessions: &'a Sessions,
}

impl LeaderState {
    pub(crate) fn task_handler(&mut self) -> TaskHandler<'_> {
        TaskHandler {
            updates: &mut self.updates,
            exits: &mut self.exits,
            proposals: &mut self.proposals,
            allocation: &mut self.allocation,
            launching: &self.launching,
            offers: &self.offers,
            agents: &self.agents,
            sessions: &self.sessions,
        }
    }
}
