//! Sends a newly attached agent the orders that it missed (Mesos: Master::reconcileKnownSlave).

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::log_line::LogLine;
use caprock_model::task::is_terminal;
use caprock_model::{AgentId, ExecutorId, FrameworkId, Millis, TaskId};
use caprock_proto::caprock::session::{Attach, Attached, StatusUpdate, from_master};
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_registry::{Agent, Task};

use crate::Effect;
use crate::agents::Presence;
use crate::agents::attach::{reported_executors, reported_tasks};
use crate::agents::confirm::Unseen;
use crate::agents::liveness::Pings;
use crate::context::StepContext;
use crate::event;
use crate::faults::{self, Fault};
use crate::frameworks::catch_up::RETURNED;
use crate::input::AgentSessionId;
use crate::log_age::Election;
use crate::operations::status::{apply_pending_operations, compare_resources};
use crate::orders::{self, tasks::TaskOrders};
use crate::state::LeaderState;
use crate::tasks::executors::UNKNOWN_STATUS;
use crate::tasks::status::status_of;
use crate::tasks::stop_delay;

/// The age limit for resending a launch.
#[derive(Clone, Copy)]
pub(crate) struct LaunchLimit {
    pub election: Election,
    oldest: Millis,
    /// A restored launch may have run and finished since the snapshot.
    restored_index: u64,
}

/// Returns whether a task that is unknown to its agent was never delivered and is recent enough to
/// be sent again. Launches are idempotent on the agent.
pub(crate) fn awaits_launch(task: &Task, limit: LaunchLimit) -> bool {
    task.latest_state == TaskState::TaskStaging
        && task.statuses.is_empty()
        && task.launch_index > limit.restored_index
        && limit.election.launched_at(task) >= limit.oldest
}

/// The form in which an agent reported its state.
pub(crate) enum Report<'a> {
    Full(&'a Attach),
    /// A digest that matches the log except for these launches.
    Digest(&'a Unseen),
}

impl Report<'_> {
    /// Returns the tasks that are in the log but not on the agent.
    fn missing<'k>(&self, known: &'k Agent) -> BTreeSet<(&'k FrameworkId, &'k TaskId)> {
        let keys = known.tasks.iter();
        match self {
            Self::Full(attach) => {
                let reported = reported_tasks(attach);
                let again = faults::is(Fault::LaunchAgain);
                keys.filter(|(f, t)| again || !reported.contains(&(f.as_str(), t.as_str())))
                    .map(|(f, t)| (f, t))
                    .collect()
            }
            Self::Digest(unseen) => keys
                .filter(|key| unseen.tasks.contains(key) || faults::is(Fault::LaunchAgain))
                .map(|(f, t)| (f, t))
                .collect(),
        }
    }

    fn executors(&self, known: &Agent) -> BTreeSet<(FrameworkId, ExecutorId)> {
        match self {
            Self::Full(attach) => reported_executors(attach),
            Self::Digest(unseen) => known
                .executors
                .keys()
                .filter(|key| !unseen.executors.contains(key))
                .cloned()
                .collect(),
        }
    }
}

impl LeaderState {
    pub(crate) fn launch_limit(&self, cx: &StepContext<'_>) -> LaunchLimit {
        LaunchLimit {
            election: self.proposals.log_age.election(),
            oldest: cx.timestamp() - cx.config.relaunch_limit,
            restored_index: cx
                .registry
                .quarantine()
                .map_or(0, |quarantine| quarantine.restored_index),
        }
    }

    /// Completes an attachment. From now on the agent receives orders on this stream.
    pub(crate) fn resync(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        agent: &AgentId,
        report: &Report<'_>,
        returned: &[Arc<Task>],
    ) {
        let previous = self.agents.attached_session(agent);
        // An agent repeats its Attach if the response is slow.
        let is_repeated = previous == Some(session);
        if let Some(previous) = previous
            && !is_repeated
        {
            self.agents.close(previous);
            cx.out.push(Effect::CloseAgent(previous));
        }
        self.agents.set_presence(agent, Presence::Attached(session));
        if let Some(peer) = self.agents.peer_mut(agent) {
            peer.pings = Pings::default();
        }
        self.silent_agents.remove_mut(agent);
        self.unanswered.remove_mut(agent);
        self.note_contact(cx.now, agent);
        self.apply_health(cx, session, agent);
        let known = cx.registry.agent(agent);
        if let Some(known) = known
            && !is_repeated
        {
            self.agents.note_attached(known, cx.timestamp());
        }
        let attached = Attached {
            agent_id: agent.to_string(),
            cluster_id: cx.registry.cluster_id().unwrap_or_default().to_owned(),
            master_id: self.master.id.clone(),
            ping_timeout_ms: u32::try_from(cx.config.agent_ping_timeout.0).unwrap_or(u32::MAX),
            max_ping_timeouts: cx.config.max_agent_ping_timeouts,
            drain: known
                .filter(|agent| !self.agents.drains.is_postponed(&agent.id))
                .and_then(|agent| agent.drain)
                .map(|d| orders::drain_order(&d)),
            applied_index: cx.registry.applied(),
        };
        cx.to_agent(session, from_master::Message::Attached(attached));
        self.report_news(cx, agent, returned);
        if let Report::Full(attach) = report {
            self.update_frameworks(cx, agent, attach);
            compare_resources(cx, agent, attach);
            // A repeated report may be older than the updates that followed the first one.
            if cx.registry.quarantine().is_some() && !is_repeated {
                self.recover_lost_updates(cx, agent, attach);
            }
        }
        apply_pending_operations(cx, &self.agents, agent);
        self.catch_up(cx, agent, report);
        self.allocation.mark_dirty(cx, agent);
        if let Some(known) = cx.registry.agent(agent) {
            self.update_maintenance_window(cx, known);
            self.clear_machine(cx, known);
        }
        self.advance_drains(cx);
    }

    /// Records the latest status of each running task whose state or health has changed since the
    /// snapshot. The lost masters have acknowledged that update, so the agent does not resend it.
    fn recover_lost_updates(&mut self, cx: &mut StepContext<'_>, agent: &AgentId, attach: &Attach) {
        // The report of a Mesos agent has no health.
        if cx.registry.agent(agent).is_none_or(|it| it.is_mesos()) {
            return;
        }
        for reported in &attach.tasks {
            let Some(status) = reported.sent_status.as_ref() else {
                continue;
            };
            let framework = FrameworkId::from(reported.framework_id.as_str());
            let known = cx.registry.task(&framework, &TaskId::from(&status.task_id));
            let is_outdated = known.is_some_and(|task| {
                let logged = task.statuses.last().map(|it| (it.state, it.healthy));
                !is_terminal(task.latest_state) && logged != Some((status.state, status.healthy))
            });
            // Otherwise the agent still has updates to send.
            let is_latest = reported.sent_status == reported.latest_status;
            if is_outdated && is_latest && !is_terminal(status.state()) {
                let update = StatusUpdate {
                    framework_id: reported.framework_id.clone(),
                    status: Some(status.clone()),
                    latest_state: status.state,
                    ..StatusUpdate::default()
                };
                self.task_handler().status_update(cx, agent, update);
            }
        }
    }

    /// Notifies a framework that a task has returned with its unreachable agent.
    pub(crate) fn report_return(&mut self, cx: &mut StepContext<'_>, task: &Task) {
        let reason = Reason::AgentReregistered;
        let status = status_of(task, task.latest_state, reason, RETURNED, cx.timestamp());
        self.sessions
            .send(cx, &task.framework_id, event::update(status));
    }

    /// Tells the agent about frameworks that were updated or removed while it was disconnected.
    fn update_frameworks(&mut self, cx: &mut StepContext<'_>, agent: &AgentId, attach: &Attach) {
        let tasks = attach
            .tasks
            .iter()
            .map(|task| FrameworkId::from(task.framework_id.as_str()));
        let infos = attach
            .frameworks
            .iter()
            .filter_map(|framework| framework.info.as_ref());
        let frameworks = infos
            .filter_map(|info| info.id.as_ref())
            .map(FrameworkId::from);
        let reported: BTreeSet<FrameworkId> = tasks.chain(frameworks).collect();
        let impostors = super::impostors::reported(cx.registry, attach);
        for id in &impostors {
            let line = LogLine::warn("killing the tasks of a framework that has a reserved ID");
            cx.log(line.agent(agent).framework(id));
            orders::shut_down_at_once(cx, &self.agents, agent, id);
        }
        for id in reported.into_iter().filter(|id| !impostors.contains(id)) {
            match cx.registry.framework(&id) {
                Some(known) => orders::update_framework(cx, &self.agents, agent, known),
                None => orders::shut_down_framework(cx, &self.agents, agent, &id),
            }
        }
    }

    /// Sends the launches, kills and reconciliation queries for the tasks that the log has on this
    /// agent.
    fn catch_up(&mut self, cx: &mut StepContext<'_>, agent: &AgentId, report: &Report<'_>) {
        let Some(known) = cx.registry.agent(agent) else {
            return;
        };
        if faults::is(Fault::DropLostOrders) {
            return;
        }
        let not_there = report.missing(known);
        let limit = self.launch_limit(cx);
        let mut missed = TaskOrders::default();
        for (framework_id, task_id) in &known.tasks {
            let Some(framework) = cx.registry.framework(framework_id) else {
                continue;
            };
            let Some(task) = framework.task(task_id) else {
                continue;
            };
            if !not_there.contains(&(framework_id, task_id)) {
                // Some executors take a second KILL as the order to stop without a clean shutdown.
                // An agent drops a repetition, unless it runs Mesos or is outdated.
                if task.kill.is_some()
                    && !task.has_ended()
                    && !cx.registry.kill_request(task).is_answered
                {
                    stop_delay::order_kill(cx, &self.agents, task);
                }
            } else if awaits_launch(task, limit) {
                missed.launch(framework, task);
            } else {
                missed.ask(framework, task_id);
            }
        }
        let running = report.executors(known);
        for key in known.executors.keys() {
            // If an executor is not running and no launch will start it, its exit would never be
            // reported. This happens when its task's launch has expired since the agent's report.
            if !running.contains(key) && !missed.starts(key) {
                let (framework, executor) = key;
                let mut tasks = self.task_handler();
                tasks.forget_executor(cx, framework, agent, executor, Some(UNKNOWN_STATUS));
            }
        }
        missed.send(cx, &self.agents, agent, running);
    }
}
