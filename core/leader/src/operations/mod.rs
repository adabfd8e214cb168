//! Coordinates reservations and volumes between the log, the agents and the frameworks.

mod reconcile;
pub(crate) mod status;

use crate::agents::Agents;
use crate::allocate::Allocation;
use crate::frameworks::event_streams::Sessions;
use crate::proposals::Proposals;
use crate::state::LeaderState;

/// Handles the operations in the log, borrowing only the state that it needs.
pub(crate) struct OperationHandler<'a> {
    proposals: &'a mut Proposals,
    allocation: &'a mut Allocation,
    agents: &'a Agents,
    sessions: &'a Sessions,
}

impl LeaderState {
    pub(crate) fn operation_handler(&mut self) -> OperationHandler<'_> {
        OperationHandler {
            proposals: &mut self.proposals,
            allocation: &mut self.allocation,
            agents: &self.agents,
            sessions: &self.sessions,
        }
    }
}
