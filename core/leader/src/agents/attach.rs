//! Agent registration. An agent reports its configuration and tasks, and the log is updated to
//! match before the agent receives orders (Mesos: Master::reregisterSlave in
//! src/master/master.cpp).

use std::collections::BTreeSet;

use caprock_model::log_line::LogLine;
use caprock_model::task::executor_id_of;
use caprock_model::{AgentCapabilities, AgentId, ExecutorId, FrameworkId, TaskId};
use caprock_proto::caprock::registry::{
    AdmitAgent, AgentDescription, AttachAgent, ExecutorKey, ExecutorRecord, TaskRecord,
    entry::Command, remove_agent::Removal,
};
use caprock_proto::caprock::session::{Attach, Refused, ReportedTask, from_master};
use caprock_proto::mesos::v1::{Attribute, TaskState};
use caprock_registry::{Agent, MESOS_REGISTRATION, Outcome, Registry, Rejection};

use crate::Effect;
use crate::agents::Presence;
use crate::agents::impostors;
use crate::agents::orphans::unlisted;
use crate::agents::removal_reason::RemovalReason;
use crate::agents::reservations::{cover_reservations, id_to_adopt_as};
use crate::agents::resync::{LaunchLimit, Report, awaits_launch};
use crate::context::StepContext;
use crate::faults::{self, Fault};
use crate::input::{AgentSessionId, ProposalId};
use crate::metrics;
use crate::operations::status::expected_of;
use crate::proposals::{Doubt, Pending, Verdict};
use crate::state::LeaderState;

/// A first registration that is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingAdmission {
    pub registration_id: String,
    pub agent: AgentId,
}

/// A reregistration that changes the log and is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingAttach {
    pub agent: AgentId,
    pub session: AgentSessionId,
    pub attach: Attach,
    /// Whether the agent's attributes changed. If so, declined offers for it may be made again.
    has_other_attributes: bool,
    /// Reported tasks that are not in the log.
    pub unlisted: Vec<(FrameworkId, TaskId)>,
}

impl LeaderState {
    /// Returns whether a report or a digest was written for another leadership, and so must be
    /// ignored: the agent's tasks and executors may have ended since then. The agent sends a new
    /// one when it learns of this leadership. It sends 0 for a number that it does not name.
    pub(super) fn is_other_leadership(&self, term: u64, serial: u64) -> bool {
        let differs = |named: u64, own: u64| named != 0 && named != own;
        differs(term, self.term)
            || differs(serial, self.serial) && !faults::is(Fault::TrustEarlierReports)
    }

    pub(crate) fn attach(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        mut attach: Attach,
    ) {
        if !self.agents.is_linked(session) {
            return;
        }
        if self.is_other_leadership(attach.term, attach.serial) {
            return cx.metrics.count(metrics::DROPPED_MESSAGES);
        }
        if attach.info.is_none() {
            return self.refuse_agent(cx, session, "AgentInfo is missing".to_owned(), false);
        }
        let hostname = attach.info.as_ref().map_or("", |info| &info.hostname);
        if cx.registry.maintenance().forbids(hostname, &attach.address)
            && !self.has_jobs_to_stop(cx.registry, &attach.agent_id.as_str().into())
        {
            let text = "Machine is `DOWN`".to_owned();
            return self.refuse_agent(cx, session, text, true);
        }
        let known = if attach.agent_id.is_empty() {
            cx.registry
                .agent_by_registration(&attach.registration_id)
                .map(|known| known.id.clone())
        } else {
            Some(AgentId::from(attach.agent_id.as_str()))
        };
        if let Err(refusal) = self.fit_report(cx, known.as_ref(), &mut attach) {
            cx.metrics.count(refusal.metric());
            return self.refuse_agent(cx, session, refusal.to_string(), false);
        }
        match known {
            Some(agent) => self.reattach(cx, session, &agent, attach),
            None => self.admit(cx, session, attach),
        }
    }

    fn refuse_agent(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        reason: String,
        shutdown: bool,
    ) {
        cx.log(LogLine::warn("refused an agent registration").detail(&reason));
        cx.to_agent(
            session,
            from_master::Message::Refused(Refused { reason, shutdown }),
        );
    }

    /// Handles an agent's first registration.
    fn admit(&mut self, cx: &mut StepContext<'_>, session: AgentSessionId, attach: Attach) {
        let registration_id = attach.registration_id.clone();
        if let Some(asked) = self.agents.admitting.get_mut(&registration_id) {
            *asked = (session, Box::new(attach));
            return;
        }
        if let Some(previous) = self.agents.by_address(&attach.address).cloned()
            && cx
                .registry
                .agent(&previous)
                .is_some_and(|agent| *agent.address == *attach.address)
        {
            if self.agents.attached_session(&previous).is_some() {
                // The previous process may have just died. Its stream will then break, and this
                // agent will retry.
                let line = LogLine::warn("another agent is still attached at this address");
                return cx.log(line.agent(&previous).detail(&attach.address));
            }
            // The removal is committed first. Once this agent is admitted, nothing would repeat a
            // removal that has failed, and single writers would wait for the previous agent.
            self.remove_agent(cx, &previous, RemovalReason::Replaced);
            self.agents.peer_or_new(&previous).deferred = Some((session, Box::new(attach)));
            return;
        }
        if let Some(agent) = id_to_adopt_as(&attach).filter(|_| !is_mesos(&attach)) {
            return self.reattach(cx, session, &agent, attach);
        }
        // If the agent already has a certificate, it gets the ID in that certificate.
        let agent = match attach.certified_id.as_str() {
            "" => (self.new_ids).agent(cx.registry, |id| self.agents.peer(id).is_some()),
            certified => AgentId::from(certified),
        };
        let command = AdmitAgent {
            agent: Some(description(&agent, &attach)),
        };
        self.agents
            .admitting
            .insert(registration_id.clone(), (session, Box::new(attach)));
        let pending = PendingAdmission {
            registration_id,
            agent,
        };
        self.proposals
            .propose(cx, Command::AdmitAgent(command), Pending::Admit(pending));
    }

    pub(crate) fn admission_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        pending: &PendingAdmission,
        verdict: &Verdict,
    ) {
        let asked = self.agents.admitting.remove(&pending.registration_id);
        let agent = match verdict {
            Verdict::Applied(..) => {
                cx.metrics.count(metrics::AGENT_REGISTRATIONS);
                cx.log(LogLine::info("admitted an agent").agent(&pending.agent));
                &pending.agent
            }
            // An earlier proposal admitted the agent, but its result was lost.
            Verdict::Rejected(Rejection::AgentExists(existing)) => existing,
            Verdict::Rejected(rejection) => {
                if let Some((session, _)) = asked {
                    self.refuse_agent(cx, session, rejection.to_string(), false);
                }
                return;
            }
            Verdict::NotCommitted | Verdict::Unknown => {
                if let Some((session, _)) = asked {
                    self.ask_again(cx, session);
                }
                return;
            }
        };
        let Some(known) = cx.registry.agent(agent) else {
            return;
        };
        self.agents.index(known);
        let presence = Presence::Disconnected {
            since: cx.now,
            tasks_lost: false,
        };
        if self.agents.peer(agent).is_none() {
            self.agents.set_presence(agent, presence);
        }
        self.agents.peer_or_new(agent).is_new = matches!(verdict, Verdict::Applied(..));
        match asked {
            Some((session, attach)) if self.agents.is_linked(session) => {
                self.reattach(cx, session, agent, *attach);
            }
            _ => self.arm_disconnect_deadlines(cx, agent),
        }
    }

    /// Closes a stream so that the agent reconnects and attaches again.
    pub(crate) fn ask_again(&mut self, cx: &mut StepContext<'_>, session: AgentSessionId) {
        self.agent_disconnected(cx, session);
        cx.out.push(Effect::CloseAgent(session));
    }

    /// Handles an agent that already has an ID by comparing its report with the log.
    fn reattach(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        agent: &AgentId,
        mut attach: Attach,
    ) {
        if self.agents.has_replaced(agent, session) {
            return self.ask_again(cx, session);
        }
        if cx
            .registry
            .removed_agent(agent)
            .is_some_and(|gone| gone.removal == Removal::Gone)
        {
            return self.refuse_agent(cx, session, "Agent has been marked gone".into(), true);
        }
        let peer = self.agents.peer_or_new(agent);
        if peer.removing {
            // The pending removal must be committed first. The report is then compared with the
            // result.
            peer.deferred = Some((session, Box::new(attach)));
            return;
        }
        let known = cx.registry.agent(agent);
        let attached = self.agents.attached_session(agent);
        let has_other_session = attached.is_some_and(|attached| attached != session);
        if let Some(reason) = known.and_then(|known| conflict(known, &attach, has_other_session)) {
            return self.refuse_agent(cx, session, reason, false);
        }
        self.agents.assign(session, agent);
        if !is_mesos(&attach) {
            let current = known.filter(|_| !cx.registry.awaits_report(agent));
            cover_reservations(current.map(AsRef::as_ref), &mut attach);
        }
        let limit = self.launch_limit(cx);
        let comparison = compare(cx.registry, agent, &attach, limit);
        let peer = self.agents.peer_or_new(agent);
        // Tasks adopted by an earlier pending attachment are not in the registry yet. In that case
        // this attachment also goes through the log, and the agent is resynced afterwards.
        if comparison.agrees && peer.attachments == 0 {
            peer.attaching = None;
            cx.metrics.count(metrics::ATTACHED_IN_FULL);
            if !attach.agent_id.is_empty() {
                cx.metrics.count(metrics::AGENT_REREGISTRATIONS);
            }
            return self.resync(cx, session, agent, &Report::Full(&attach), &[]);
        }
        peer.attaching = Some(session);
        peer.attachments += 1;
        peer.news.collect(known, &comparison.command);
        // Outstanding offers may contain resources that the newly adopted tasks use.
        self.offer_handler().rescind_of_agent_with_grace(cx, agent);
        let has_other_attributes = known.is_some_and(|known| differ_in_attributes(known, &attach));
        let pending = Box::new(PendingAttach {
            agent: agent.clone(),
            session,
            attach,
            has_other_attributes,
            unlisted: unlisted(cx.registry, &comparison.command),
        });
        self.propose_attach(cx, comparison.command, pending);
    }

    pub(crate) fn attach_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        pending: PendingAttach,
        verdict: &Verdict,
    ) {
        let agent = pending.agent.clone();
        self.finish_attach(cx, pending, verdict);
        // The entry may still change the agent's resources and tasks, so nothing is offered on a
        // previous stream of the agent until its outcome is known.
        if let (Verdict::Unknown, Some(peer)) = (verdict, self.agents.peer_mut(&agent)) {
            peer.attachments += 1;
            self.proposals.doubt(proposal, Doubt::Attach(agent));
        }
    }

    /// Ends the wait for an attachment with an unknown outcome, which the registry now reflects.
    pub(crate) fn resolve_attach(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        if let Some(peer) = self.agents.peer_mut(agent) {
            peer.attachments = peer.attachments.saturating_sub(1);
        }
        if let Some(known) = cx.registry.agent(agent) {
            self.agents.index(known);
            self.allocation.mark_dirty(cx, agent);
        }
    }

    fn finish_attach(
        &mut self,
        cx: &mut StepContext<'_>,
        pending: PendingAttach,
        verdict: &Verdict,
    ) {
        let PendingAttach {
            agent,
            session,
            attach,
            has_other_attributes,
            unlisted,
        } = pending;
        if matches!(verdict, Verdict::Applied(_)) {
            self.report_adopted(cx, &agent, &unlisted);
        }
        if let Some(known) = cx.registry.agent(&agent) {
            self.agents.index(known);
        }
        if has_other_attributes && matches!(verdict, Verdict::Applied(..)) {
            self.filters.forget_agent(&agent);
        }
        let Some(peer) = self.agents.peer_mut(&agent) else {
            return;
        };
        peer.attachments = peer.attachments.saturating_sub(1);
        if peer.attaching != Some(session) || peer.attachments > 0 {
            // The agent has disconnected, or has attached again in the meantime.
            if peer.presence == Presence::Recovered {
                let presence = Presence::Disconnected {
                    since: cx.now,
                    tasks_lost: false,
                };
                self.agents.set_presence(&agent, presence);
                self.arm_disconnect_deadlines(cx, &agent);
            }
            return;
        }
        peer.attaching = None;
        match verdict {
            Verdict::Applied(outcome) => {
                let (returned, skipped) = match outcome {
                    Outcome::Attached { returned, skipped } => (&returned[..], &skipped[..]),
                    _ => (&[][..], &[][..]),
                };
                // An imported task with a requested kill keeps its record.
                let is_kept = |framework, task| {
                    let known = cx.registry.task(framework, task);
                    is_mesos(&attach) && known.is_some_and(|known| known.agent_id == agent)
                };
                let skipped = skipped.iter().filter(|(f, task, _)| !is_kept(f, task));
                for (framework, task, rejection) in skipped.collect::<Vec<_>>() {
                    let line = LogLine::warn("cannot adopt a task").framework(framework);
                    cx.log(line.task(task).detail(rejection));
                }
                cx.metrics.count(metrics::AGENT_REREGISTRATIONS);
                cx.metrics.count(metrics::ATTACHED_IN_FULL);
                self.resync(cx, session, &agent, &Report::Full(&attach), returned);
            }
            Verdict::Rejected(rejection) => {
                let gone = matches!(rejection, Rejection::AgentGone(_));
                self.refuse_agent(cx, session, rejection.to_string(), gone);
            }
            Verdict::NotCommitted | Verdict::Unknown => self.ask_again(cx, session),
        }
    }
}

fn description(agent: &AgentId, attach: &Attach) -> AgentDescription {
    let mut info = attach.info.clone().unwrap_or_default();
    info.id = Some(agent.to_proto());
    AgentDescription {
        agent_id: agent.to_string(),
        info: Some(info),
        version: attach.version.clone(),
        address: attach.address.clone(),
        registration_id: attach.registration_id.clone(),
        capabilities: attach.capabilities.clone(),
    }
}

/// Returns the reason why an agent cannot reregister now, if there is one. An agent's address may
/// change, but not while it is still connected from the previous address, because the new
/// connection may come from a second process that runs on a copy of the work directory. The agent
/// retries, and is accepted once the previous connection has closed.
fn conflict(known: &Agent, attach: &Attach, has_other_session: bool) -> Option<String> {
    if known.is_mesos() != is_mesos(attach) {
        return Some(format!(
            "agent {} cannot change between Mesos and Caprock and keep its ID; start it with an \
             empty work directory",
            known.id
        ));
    }
    let has_moved = *known.address != *attach.address;
    (has_moved && has_other_session).then(|| {
        format!(
            "agent {} is still connected from {} and cannot reregister from {}; if the work \
             directory was copied, start the copy with an empty one",
            known.id, known.address, attach.address
        )
    })
}

/// Returns whether the agent's attributes changed, ignoring their order (Mesos: the allocator's
/// updateSlave removes the filters for such an agent).
fn differ_in_attributes(known: &Agent, attach: &Attach) -> bool {
    let now = attach.info.as_ref().map(|info| &info.attributes[..]);
    let (before, now) = (&known.info.attributes, now.unwrap_or_default());
    let lacks = |some: &[Attribute], others: &[Attribute]| {
        some.iter().any(|attribute| !others.contains(attribute))
    };
    lacks(before, now) || lacks(now, before)
}

fn same_description(known: &Agent, attach: &Attach) -> bool {
    let described = description(&known.id, attach);
    *known.address == *attach.address
        && *known.version == *attach.version
        && *known.registration_id == *attach.registration_id
        && known.capabilities == AgentCapabilities::from(&attach.capabilities[..])
        && described.info == Some(known.whole_info())
}

/// The difference between an agent's report and the log.
struct Comparison {
    /// Whether the log already matches the report.
    agrees: bool,
    /// The command that updates the log to match.
    command: AttachAgent,
}

fn compare(
    registry: &Registry,
    agent: &AgentId,
    attach: &Attach,
    limit: LaunchLimit,
) -> Comparison {
    let known = registry.agent(agent);
    let mut command = adoption(registry, agent, attach);
    impostors::exclude(registry, attach, &mut command);
    if let Some(known) = known.filter(|known| !known.is_imported()) {
        command.lost_executors = lost_executors(registry, known, attach, limit);
    }
    let as_known = known.is_some_and(|known| {
        // The log adopts the resources that a Mesos agent reports.
        let same_total =
            !known.is_mesos() || expected_of(known, attach) == Some(known.total.clone());
        known.is_reachable() && same_description(known, attach) && same_total
    });
    let nothing_new = command.unknown_tasks.is_empty()
        && command.unknown_executors.is_empty()
        && command.lost_executors.is_empty()
        && (command.unknown_frameworks.is_empty() || !is_mesos(attach));
    Comparison {
        agrees: as_known && nothing_new && !registry.awaits_report(agent),
        command,
    }
}

/// Builds the command that adopts the part of a report that the log does not have.
pub(crate) fn adoption(registry: &Registry, agent: &AgentId, attach: &Attach) -> AttachAgent {
    AttachAgent {
        agent: Some(description(agent, attach)),
        unknown_tasks: unknown_tasks(registry, agent, attach),
        unknown_executors: unknown_executors(registry, agent, attach),
        unknown_frameworks: unknown_frameworks(registry, attach),
        lost_executors: Vec::new(),
        checkpointed_resources: attach.checkpointed_resources.clone(),
        applied_operations: match is_mesos(attach) || registry.awaits_report(agent) {
            true => attach.applied_operations.clone(),
            false => Vec::new(),
        },
    }
}

fn is_mesos(attach: &Attach) -> bool {
    attach.registration_id.starts_with(MESOS_REGISTRATION)
}

fn unknown_frameworks(
    registry: &Registry,
    attach: &Attach,
) -> Vec<caprock_proto::mesos::v1::FrameworkInfo> {
    let infos = attach
        .frameworks
        .iter()
        .filter_map(|reported| reported.info.as_ref());
    let is_unknown = |id: &FrameworkId| {
        registry.framework(id).is_none() && registry.completed_framework(id).is_none()
    };
    infos
        .filter(|info| {
            info.id
                .as_ref()
                .is_some_and(|id| is_unknown(&FrameworkId::from(id)))
        })
        .cloned()
        .collect()
}

/// Returns the reported active tasks that are missing from the log, recorded as unreachable, or
/// only imported.
fn unknown_tasks(registry: &Registry, agent: &AgentId, attach: &Attach) -> Vec<TaskRecord> {
    // If the agent is switching over from a Mesos master, none of its updates can have been
    // acknowledged through this log.
    let is_switching = is_mesos(attach) && registry.agent(agent).is_none_or(|it| it.is_imported());
    // After a restore, a task that has exited without masters may be all that shows the job runner
    // a newer version of a service, or the result of a job.
    let is_first_report = registry.awaits_report(agent)
        || (registry.quarantine().is_some() && registry.agent(agent).is_none());
    let is_unknown = |reported: &&ReportedTask| {
        let Some(info) = &reported.info else {
            return false;
        };
        let framework = FrameworkId::from(reported.framework_id.as_str());
        let task = TaskId::from(&info.task_id);
        match registry.framework(&framework) {
            Some(_) if is_switching => true,
            Some(framework) => match framework.task(&task) {
                Some(known) => known.agent_id != *agent,
                // A terminal task that is missing from the log was already acknowledged. The agent
                // resends the update and is acknowledged again.
                None => {
                    framework.unreachable_tasks.contains_key(&task)
                        || !caprock_model::task::is_terminal(latest_state(reported))
                        || (is_first_report
                            && registry.is_job_runner(&framework.id)
                            && framework.completed_tasks.iter().all(|it| it.id != task))
                }
            },
            None => registry.completed_framework(&framework).is_none(),
        }
    };
    attach
        .tasks
        .iter()
        .filter(is_unknown)
        .filter_map(record_of)
        .collect()
}

pub(crate) fn latest_state(reported: &ReportedTask) -> TaskState {
    reported
        .latest_status
        .as_ref()
        .map_or(TaskState::TaskStaging, |status| status.state())
}

fn record_of(reported: &ReportedTask) -> Option<TaskRecord> {
    let info = reported.info.clone()?;
    let sent = reported.sent_status.as_ref();
    Some(TaskRecord {
        executor_id: executor_id_of(&info).to_string(),
        framework_id: reported.framework_id.clone(),
        state: sent.map_or(TaskState::TaskStaging, |status| status.state()) as i32,
        latest_state: latest_state(reported) as i32,
        statuses: sent.cloned().into_iter().collect(),
        status_uuid: sent
            .and_then(|status| status.uuid.clone())
            .unwrap_or_default(),
        info: Some(info),
        launch_index: reported.launch_index,
        ..TaskRecord::default()
    })
}

/// Returns the framework and task IDs of the tasks that the agent reported.
pub(crate) fn reported_tasks(attach: &Attach) -> BTreeSet<(&str, &str)> {
    let mut keys = BTreeSet::new();
    for task in &attach.tasks {
        if let Some(info) = &task.info {
            keys.insert((task.framework_id.as_str(), info.task_id.value.as_str()));
        }
    }
    keys
}

pub(crate) fn reported_executors(attach: &Attach) -> BTreeSet<(FrameworkId, ExecutorId)> {
    let key = |info: &caprock_proto::mesos::v1::ExecutorInfo| {
        let framework = info.framework_id.as_ref()?;
        Some((
            FrameworkId::from(framework),
            ExecutorId::from(&info.executor_id),
        ))
    };
    attach.executors.iter().filter_map(key).collect()
}

fn unknown_executors(registry: &Registry, agent: &AgentId, attach: &Attach) -> Vec<ExecutorRecord> {
    let known = registry.agent(agent).filter(|known| !known.is_imported());
    let is_unknown = |framework: &FrameworkId, executor: &ExecutorId| {
        registry.completed_framework(framework).is_none()
            && known.is_none_or(|known| known.executor(framework, executor).is_none())
    };
    let mut records = Vec::new();
    for info in &attach.executors {
        let Some(framework) = info.framework_id.as_ref().map(FrameworkId::from) else {
            continue;
        };
        if is_unknown(&framework, &ExecutorId::from(&info.executor_id)) {
            records.push(ExecutorRecord {
                info: Some(info.clone()),
                framework_id: framework.to_string(),
                agent_id: agent.to_string(),
            });
        }
    }
    records
}

/// Returns the executors that are in the log but not on the agent, except those that an undelivered
/// launch will start.
fn lost_executors(
    registry: &Registry,
    known: &Agent,
    attach: &Attach,
    limit: LaunchLimit,
) -> Vec<ExecutorKey> {
    let reported = reported_executors(attach);
    let tasks = reported_tasks(attach);
    let is_expected = |framework: &FrameworkId, executor: &ExecutorId| {
        known
            .tasks_of(framework)
            .filter_map(|task| registry.task(framework, task))
            .filter(|task| !tasks.contains(&(framework.as_str(), task.id.as_str())))
            .any(|task| task.executor_id == *executor && awaits_launch(task, limit))
    };
    known
        .executors
        .keys()
        .filter(|key| !reported.contains(key))
        .filter(|(framework, executor)| !is_expected(framework, executor))
        .map(|(framework, executor)| ExecutorKey {
            framework_id: framework.to_string(),
            agent_id: known.id.to_string(),
            executor_id: executor.to_string(),
        })
        .collect()
}
