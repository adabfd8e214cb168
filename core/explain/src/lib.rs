//! Explains allocation decisions, and simulates how changes would affect them.
//!
//! A [`ClusterView`] is a copy of everything that the allocator sees at one moment. It can be taken
//! from a leader or a registry snapshot, and modified without affecting the cluster. Answers come
//! from running the real allocator on it.
//!
//! ```text
//!   leader, or registry of a snapshot ──► ClusterView ──► explain(question) ──► Answer
//!                                              │
//!                                       edits ─┴────────► simulate ─────────► Simulation
//! ```
//!
//! Reading order: [`view`]; [`answer`] for the result types; `framework`, `role`, `agent` and
//! `task`, one module per question; then [`edit`] and [`mod@simulate`].

mod advice;
mod agent;
pub mod answer;
pub mod edit;
mod framework;
mod obstacles;
mod restrictions;
mod role;
pub mod simulate;
mod task;
#[cfg(test)]
mod tests;
pub mod view;

pub use answer::Answer;
pub use edit::Edit;
pub use simulate::{Simulation, simulate};
pub use task::TaskFacts;
pub use view::ClusterView;

use caprock_model::{AgentId, FrameworkId, Role};

/// The subject of an explanation. Tasks are not part of a cluster view and are handled by
/// [`explain_task`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// Why a framework gets no offers, or what it would get.
    Framework(FrameworkId),
    /// How a role's resources are allocated, and what restricts it.
    Role(Role),
    /// Which frameworks are offered an agent, and why the others are not.
    Agent(AgentId),
}

/// Answers a question, or returns `None` if its subject does not exist.
pub fn explain(cluster: &ClusterView, question: &Question) -> Option<Answer> {
    match question {
        Question::Framework(id) => framework::explain(cluster, id).map(Answer::Framework),
        Question::Role(role) => role::explain(cluster, role).map(Answer::Role),
        Question::Agent(id) => agent::explain(cluster, id).map(Answer::Agent),
    }
}

/// Explains a task's state and its framework's prospects for offers.
pub fn explain_task(cluster: &ClusterView, facts: &TaskFacts) -> Answer {
    Answer::Task(Box::new(task::explain(cluster, facts)))
}
