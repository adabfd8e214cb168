//! The runner as a framework: its description, its tasks, and the leader's contact with agents.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_jobs::timeline::{self, Cause, EndReason};
use caprock_leader_api::LeaderView;
use caprock_model::exit::ExitReport;
use caprock_model::job_task::Saving;
use caprock_model::task::is_terminal;
use caprock_model::{AgentId, FrameworkId, Millis};
use caprock_proto::mesos::v1::framework_info::{Capability, capability};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskInfo, TaskState, TaskStatus};
use caprock_registry::{Agent, Framework, Map, PackedStatus, Registry, Task};

use crate::cluster::Silence;
use crate::runner::{Jobs, KnownTask};
use crate::task::has_transfers;

/// The runner's failover timeout. A new leader subscribes immediately, so it expires only if the
/// runner stays disabled.
const FAILOVER_TIMEOUT_SECONDS: f64 = 7.0 * 24.0 * 3600.0;

/// Returns the description of the runner. Each task sets its own user.
pub(crate) fn framework_info(id: &str, user: &str, roles: Vec<String>) -> FrameworkInfo {
    let capabilities = [
        capability::Type::MultiRole,
        capability::Type::PartitionAware,
        capability::Type::ReservationRefinement,
        capability::Type::GpuResources,
        capability::Type::RevocableResources,
    ];
    let capability = |kind: capability::Type| Capability {
        r#type: Some(kind as i32),
    };
    FrameworkInfo {
        user: user.to_owned(),
        name: caprock_model::job_runner::NAME.to_owned(),
        id: Some(id.into()),
        roles,
        failover_timeout: Some(FAILOVER_TIMEOUT_SECONDS),
        checkpoint: Some(true),
        capabilities: capabilities.map(capability).to_vec(),
        ..FrameworkInfo::default()
    }
}

/// Returns the tasks of the framework that the registry remembers, except for some active ones. A
/// task whose terminal status has not been forwarded yet counts as live, because the runner will
/// still receive that status.
pub fn tasks_except(
    registry: &Registry,
    framework: &FrameworkId,
    mut is_skipped: impl FnMut(&Arc<Task>) -> bool,
) -> Vec<KnownTask> {
    let Some(framework) = registry.framework(framework) else {
        return Vec::new();
    };
    let known = |task: &Arc<Task>, state| known_task(registry, framework, task, state);
    let live = framework.tasks.values().filter(|task| !is_skipped(task));
    let live = live.map(
        |task| match task.kill.is_some() && !is_terminal(task.state) {
            true => known(task, TaskState::TaskKilling),
            false => known(task, task.state),
        },
    );
    let unreachable = framework.unreachable_tasks.values();
    let unreachable = unreachable.map(|task| known(task, TaskState::TaskUnreachable));
    let completed = framework.completed_tasks.iter();
    let completed = completed.filter(|task| is_terminal(task.state));
    let completed = completed.map(|task| known(task, task.state));
    live.chain(unreachable).chain(completed).collect()
}

/// Decodes a task, which the runner should take to be in this state.
pub(crate) fn known_task(
    registry: &Registry,
    framework: &Framework,
    task: &Task,
    state: TaskState,
) -> KnownTask {
    let agent = registry.agent(&task.agent_id);
    let is = |state| move |status: &&PackedStatus| status.state() == state;
    let running = task.statuses.iter().find(is(TaskState::TaskRunning));
    let info = task.info.whole();
    // Health checks overwrite the RUNNING status, so STARTING has the better start time.
    let starting = task.statuses.iter().find(is(TaskState::TaskStarting));
    let starting = starting.filter(|_| !runs_after_downloads(&info, running));
    let since = running.and_then(|running| starting.unwrap_or(running).timestamp);
    let last = task.statuses.last();
    let terminal = last.filter(|last| is_terminal(last.state()));
    let terminal = terminal.map(PackedStatus::whole);
    let terminal = terminal.as_ref();
    let cause =
        |status| operator_kill(framework, task, status).unwrap_or_else(|| Cause::reported(status));
    KnownTask {
        info: Arc::new(info),
        agent: caprock_jobs::timeline::Agent {
            id: task.agent_id.to_string(),
            address: agent.map_or_else(String::new, |agent| agent.address.to_string()),
        },
        state,
        message: match terminal {
            Some(status) => timeline::describe(status),
            None => last.map(PackedStatus::message).unwrap_or_default(),
        },
        exit: terminal.map(ExitReport::read).unwrap_or_default(),
        cause: terminal.map(cause).unwrap_or_default(),
        // An agent does not report when a task was launched that the log has lost.
        launched_at: match task.launched_at {
            Millis(0) => since
                .or(last.and_then(|it| it.timestamp))
                .map(Millis::from_seconds_f64)
                .or(agent.map(|it| it.reregistered_at.unwrap_or(it.registered_at)))
                .unwrap_or_default(),
            known => known,
        },
        ended_at: terminal
            .and_then(|it| it.timestamp)
            .map(Millis::from_seconds_f64),
        running_since: since.map(Millis::from_seconds_f64),
        healthy: last.and_then(|last| last.healthy),
        reported_at: last
            .and_then(|last| last.timestamp)
            .map(Millis::from_seconds_f64),
        has_lost_launch: registry
            .quarantine()
            .is_some_and(|it| it.has_lost_launch(task)),
    }
}

/// Returns whether a RUNNING status has the time at which the downloads of a task had ended. Its
/// time limit begins only then.
fn runs_after_downloads(info: &TaskInfo, running: Option<&PackedStatus>) -> bool {
    let is_first = |status: &PackedStatus| Saving::parse(&status.message()).is_none();
    info.health_check.is_none() && has_transfers(info) && running.is_some_and(is_first)
}

/// Returns the cause of a task's end, if an operator has killed it or one of its sidecars.
pub(crate) fn operator_kill(framework: &Framework, task: &Task, end: &TaskStatus) -> Option<Cause> {
    if end.state() != TaskState::TaskKilled {
        return None;
    }
    let of_sidecar = || {
        let mut sidecars = framework.sidecars_of(&task.id);
        sidecars.find_map(|(_, sidecar)| sidecar.killer())
    };
    let principal = task.killer().or_else(of_sidecar)?;
    Some(Cause::requested(EndReason::Kill, Some(principal)))
}

/// Tracks since when the leader has had no contact with each agent.
#[derive(Debug, Default)]
pub struct AgentTracker {
    silence: Silence,
    /// When the silent agents had last attached, and which ping they had missed.
    contacts: BTreeMap<AgentId, Contact>,
    /// The number of connected agents at the last refresh.
    connected: usize,
}

type Contact = (Option<Millis>, Option<Millis>);

impl AgentTracker {
    /// Returns whether an agent that the runner avoids may have connected since the last refresh.
    pub fn is_outdated(&self, view: &LeaderView) -> bool {
        !self.silence.is_empty() && view.connected_agents.size() > self.connected
    }

    /// Passes the supply and the silent agents to the runner.
    pub fn refresh(
        &mut self,
        jobs: &mut Jobs,
        (registry, view): (&Registry, &LeaderView),
        now: Millis,
    ) {
        let now = jobs.clock.running_time(now);
        let (mut silence, mut contacts) = (Silence::new(), BTreeMap::new());
        let absent = not_among(&view.supply.agents, &view.connected_agents);
        for id in absent.chain(view.silent_agents.keys()) {
            let agent = registry.agent(id);
            let Some((agent, since)) = agent.zip(agent.and_then(|it| silent_since(it, view, now)))
            else {
                continue;
            };
            let times = [&view.attached_at, &view.silent_agents].map(|it| it.get(id).copied());
            let contact = (times[0], times[1]);
            let before = self.contacts.get(id);
            let earlier = self.silence.get(id).copied();
            let earlier =
                earlier.filter(|_| !before.is_some_and(|it| had_contact(agent, *it, contact)));
            silence.insert(id.clone(), earlier.unwrap_or(since));
            contacts.insert(id.clone(), contact);
        }
        (self.silence, self.contacts) = (silence.clone(), contacts);
        self.connected = view.connected_agents.size();
        jobs.set_supply(Arc::clone(&view.supply));
        jobs.set_silence(silence);
    }
}

/// Returns whether an agent has attached, or answered an overdue ping, between two refreshes. That
/// restarts `lost_after`, even if the contact has been lost again.
fn had_contact(agent: &Agent, before: Contact, (attached_at, missed_at): Contact) -> bool {
    let has_attached = attached_at.is_some() && attached_at != before.0;
    let has_answered = before.1.is_some() && before.1 != missed_at;
    // The leader also drops the missed pings of an agent that it marks unreachable.
    has_attached || has_answered && agent.is_reachable()
}

/// Returns the agents that are not connected, in one pass over both maps.
fn not_among<'a, V>(
    all: &'a Map<AgentId, V>,
    connected: &'a Map<AgentId, ()>,
) -> impl Iterator<Item = &'a AgentId> {
    // Usually every agent is connected. If the sizes are equal by chance, the next refresh differs.
    let count = if all.size() == connected.size() {
        0
    } else {
        all.size()
    };
    let mut connected = connected.keys().peekable();
    all.keys().take(count).filter(move |id| {
        while connected.next_if(|other| other < id).is_some() {}
        connected.next_if_eq(id).is_none()
    })
}

/// Returns when contact with an agent was lost, or `now` if the leader does not know the time.
fn silent_since(agent: &Agent, view: &LeaderView, now: Millis) -> Option<Millis> {
    // When many agents are missing, the cause is probably a network failure. The leader then marks
    // none of them unreachable, and their tasks must not be replaced either.
    if view.mass_loss.is_some() && agent.is_reachable() {
        return None;
    }
    if !agent.is_reachable() {
        Some(now)
    } else if view.waiting_agents.contains_key(&agent.id) {
        None
    } else if view.connected_agents.contains_key(&agent.id) {
        view.silent_agents.get(&agent.id).copied()
    } else if view.attached_at.contains_key(&agent.id) {
        Some(now)
    } else {
        // The agent may only be waiting for its turn to attach to the new leader.
        Some(now.max(view.announced_by))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unconnected_agents_are_examined() {
        let map = |ids: &str| -> Map<AgentId, ()> {
            ids.chars().map(|id| (id.to_string().into(), ())).collect()
        };
        let (all, connected) = (map("bcefgh"), map("acdg"));
        let absent: String = not_among(&all, &connected).map(AgentId::as_str).collect();
        assert_eq!(absent, "befh");
    }
}
