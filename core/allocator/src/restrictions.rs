//! Restrictions on offers that are not part of a [`Request`](crate::Request). The caller supplies
//! the facts, and this module applies them for both allocation and explanations.

use caprock_model::{AgentId, FrameworkId, Quantities, Resource, Resources, Role};

use crate::allocation::Reason;
use crate::booked::Booked;

/// The caller's knowledge of frameworks and agents. The default methods impose no restrictions.
pub trait Restrictions {
    /// Announces that all queries until the next call concern this agent.
    fn turn_to(&self, agent: &AgentId) {
        let _ = agent;
    }

    /// Returns whether the framework's offer constraints exclude the agent in this role.
    fn is_excluded(&self, framework: &FrameworkId, role: &Role, agent: &AgentId) -> bool {
        let _ = (framework, role, agent);
        false
    }

    /// Returns whether the framework is throttled on the agent because one of its tasks failed
    /// there right after launch.
    fn has_to_wait(&self, framework: &FrameworkId, agent: &AgentId) -> bool {
        let _ = (framework, agent);
        false
    }

    /// Returns what waiting jobs have booked on the agent.
    fn booked(&self, agent: &AgentId) -> &[Booked] {
        let _ = agent;
        &[]
    }

    /// Returns what waiting jobs have booked on all agents.
    fn all_booked(&self) -> Vec<&Booked> {
        Vec::new()
    }

    /// Returns the roles whose waiting jobs have not had their turn on the agent, each with the
    /// amounts that its jobs use.
    fn waiting_jobs(&self, agent: &AgentId) -> &[(Role, Quantities)] {
        let _ = agent;
        &[]
    }

    /// Returns whether the framework has an unexpired filter that covers these resources, given in
    /// unallocated form, for this role and agent.
    fn has_refused(
        &self,
        framework: &FrameworkId,
        role: &Role,
        agent: &AgentId,
        offered: &Resources,
    ) -> bool {
        let _ = (framework, role, agent, offered);
        false
    }

    /// Returns whether the framework has just had its turn for these unallocated resources. It is
    /// then offered only what all other frameworks leave.
    fn has_had_turn(
        &self,
        framework: &FrameworkId,
        role: &Role,
        agent: &AgentId,
        offered: &Resources,
    ) -> bool {
        let _ = (framework, role, agent, offered);
        false
    }

    /// Returns the framework's outstanding offers on the agent.
    fn unanswered<'a>(&'a self, framework: &FrameworkId, agent: &AgentId) -> Vec<&'a Resources> {
        let _ = (framework, agent);
        Vec::new()
    }

    /// Returns the resources that the framework's tasks and executors use on the agent.
    fn used<'a>(&'a self, framework: &FrameworkId, agent: &AgentId) -> Option<&'a Resources> {
        let _ = (framework, agent);
        None
    }
}

/// An implementation that restricts nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unrestricted;

impl Restrictions for Unrestricted {}

/// Returns why the framework must not be offered these unallocated resources on this agent for this
/// role, or `None` if it may.
pub(crate) fn reason_against(
    known: &dyn Restrictions,
    framework: &FrameworkId,
    role: &Role,
    agent: &AgentId,
    offered: &Resources,
) -> Option<Reason> {
    if known.is_excluded(framework, role, agent) {
        return Some(Reason::Constraints);
    }
    if known.has_to_wait(framework, agent) {
        return Some(Reason::TaskFailed);
    }
    // A shared volume stays free while it is offered, so it does not justify another offer to a
    // framework that already holds one for it.
    if offered.iter().all(Resource::is_shared) {
        let mut unanswered = known.unanswered(framework, agent).into_iter();
        if unanswered.any(|offer| offer.unallocated().suffice_for(offered)) {
            return Some(Reason::AlreadyOffered);
        }
    }
    let refused = known.has_refused(framework, role, agent, offered);
    refused.then_some(Reason::Filtered)
}

/// Returns whether the framework has a copy of this shared volume. Several copies count once in its
/// share.
pub(crate) fn has_volume(
    known: &dyn Restrictions,
    framework: &FrameworkId,
    agent: &AgentId,
    volume: &Resource,
) -> bool {
    let has = |resources: &Resources| resources.iter().any(|entry| entry.is_same_volume(volume));
    known.used(framework, agent).is_some_and(has)
        || known.unanswered(framework, agent).into_iter().any(has)
}
