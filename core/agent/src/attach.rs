//! Registration with the leader. The agent attaches through one link at a time, when the leader
//! asks it to. A previously admitted agent sends a digest, and sends a full report only on request.
//! Unanswered requests are retried, and all pending updates are resent once the agent is attached.

use caprock_model::Inventory;
use caprock_model::log_line::LogLine;
use caprock_model::task::is_terminal;
use caprock_model::{DurationMs, Millis};
use caprock_proto::caprock::session::{
    Attach, Attached, Confirm, ExecutorExited, Refused, ReportedFramework, ReportedTask, from_agent,
};
use caprock_proto::mesos::v1::{AgentInfo, TaskState, TaskStatus};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::executor::Executor;
use crate::fence::Leadership;
use crate::framework::Framework;
use crate::input::{LinkId, TimerKey};
use crate::task::Task;
use crate::view::{ExecutorKind, ExecutorState, Phase};

/// The state of the agent's registration with the leader.
#[derive(Debug, Clone)]
pub(crate) struct Attachment {
    pub link: LinkId,
    pub leadership: Leadership,
    state: State,
    /// When the last message from the leader arrived.
    heard_at: Millis,
    silence: DurationMs,
}

#[derive(Debug, Clone)]
enum State {
    /// Confirm or Attach was sent.
    Asked {
        /// Whether the leader asked for a full report.
        fully: bool,
        pause: DurationMs,
        again_at: Millis,
        /// Executors that exited after they were reported as running.
        exits: Vec<ExecutorExited>,
    },
    /// The leader accepted the agent.
    Established { master_id: String, since: Millis },
}

impl Attachment {
    pub fn is_established(&self) -> bool {
        matches!(self.state, State::Established { .. })
    }

    /// Returns the master ID and the time at which the agent was accepted.
    pub fn established(&self) -> Option<(&str, Millis)> {
        match &self.state {
            State::Asked { .. } => None,
            State::Established { master_id, since } => Some((master_id, *since)),
        }
    }
}

impl Agent {
    /// Attaches through the link of the leader, if there is one and the agent is ready.
    pub(crate) fn try_attach(&mut self) {
        if self.attachment.is_some() || self.phase != Phase::Ready {
            return;
        }
        let highest = self.fence.highest;
        let candidates = self.links.iter().filter_map(|(link, found)| {
            let leadership = found
                .leadership
                .filter(|leadership| leadership.rank >= highest)?;
            Some((leadership, *link))
        });
        let Some((leadership, link)) = candidates.max() else {
            return;
        };
        let pause = self.config.registration_backoff_factor;
        let again_at = self.after(pause);
        self.attachment = Some(Attachment {
            link,
            leadership,
            state: State::Asked {
                fully: self.identity.agent_id.is_empty(),
                pause,
                again_at,
                exits: Vec::new(),
            },
            heard_at: self.now,
            silence: self.config.master_silence,
        });
        self.wake(again_at, TimerKey::Attach);
        self.send_attach();
    }

    /// Sends a full report, because the digest did not match the leader's state.
    pub(crate) fn attach_fully(&mut self, link: LinkId, leadership: Leadership) {
        let asked = self
            .attachment
            .as_mut()
            .filter(|found| found.link == link && found.leadership == leadership);
        if let Some(State::Asked { fully, .. }) = asked.map(|found| &mut found.state) {
            *fully = true;
            self.send_attach();
        }
    }

    pub(crate) fn detach(&mut self) {
        self.attachment = None;
    }

    /// Attaches again, because only then does the leader repeat orders that had no effect.
    pub(crate) fn ask_for_missed_orders(&mut self) {
        if self.phase == Phase::Ready && self.attachment.take().is_some() {
            self.try_attach();
        }
    }

    /// Sends a full report, because the agent's description has changed. A digest would not do: the
    /// answer to an earlier request can arrive first, and the leader's request for the report would
    /// then be ignored.
    pub(crate) fn report_description(&mut self) {
        let pause = self.config.registration_backoff_factor;
        let (again_at, is_ready) = (self.after(pause), self.phase == Phase::Ready);
        let Some(found) = self.attachment.as_mut().filter(|_| is_ready) else {
            return;
        };
        found.state = State::Asked {
            fully: true,
            pause,
            again_at,
            exits: Vec::new(),
        };
        self.wake(again_at, TimerKey::Attach);
        self.send_attach();
    }

    /// Reports an executor's exit. If an attachment is in progress, the exit is sent once it
    /// completes.
    pub(crate) fn report_executor_exit(&mut self, exited: ExecutorExited) {
        let state = self.attachment.as_mut().map(|found| &mut found.state);
        if let Some(State::Asked { exits, .. }) = state {
            exits.push(exited);
        } else {
            self.send_to_leader(from_agent::Message::ExecutorExited(exited));
        }
    }

    /// Sends a message to the leader, if the agent is attached to one.
    pub(crate) fn send_to_leader(&mut self, message: from_agent::Message) -> bool {
        let established = self
            .attachment
            .as_ref()
            .filter(|found| found.is_established());
        let Some(link) = established.map(|found| found.link) else {
            return false;
        };
        self.send_to_master(link, message);
        true
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.attachment
            .as_ref()
            .is_some_and(Attachment::is_established)
    }

    pub(crate) fn attached(&mut self, link: LinkId, leadership: Leadership, attached: Attached) {
        let asked = self
            .attachment
            .as_ref()
            .is_some_and(|found| found.link == link && found.leadership == leadership);
        if !asked {
            return;
        }
        if !self.identity.agent_id.is_empty() && self.identity.agent_id != attached.agent_id {
            self.log(
                LogLine::warn("ignoring registration response for another agent ID")
                    .agent(&self.identity.agent_id)
                    .detail(format!("the leader sent {}", attached.agent_id)),
            );
            return;
        }
        if self.identity.agent_id.is_empty() || self.identity.cluster_id != attached.cluster_id {
            self.identity.agent_id = attached.agent_id;
            self.identity.cluster_id = attached.cluster_id;
            self.mark(Key::Identity);
        }
        self.note_attached_index(attached.applied_index);
        let reported = i64::from(attached.ping_timeout_ms) * i64::from(attached.max_ping_timeouts);
        let silence = if reported > 0 {
            DurationMs(reported)
        } else {
            self.config.master_silence
        };
        let now = self.now;
        let exits = self.establish(attached.master_id, silence);
        self.note_in_sync(leadership.rank.epoch);
        self.wake(now + silence, TimerKey::MasterSilence);
        self.log(
            LogLine::info("registered with the leader")
                .agent(&self.identity.agent_id)
                .leadership(leadership.rank.epoch, leadership.rank.term),
        );
        for exited in exits {
            self.send_to_leader(from_agent::Message::ExecutorExited(exited));
        }
        self.drain_order(attached.drain.as_ref());
        self.resend_all();
        self.resend_operations();
        self.review_reservations();
    }

    /// Marks the attachment as established, and returns the exits that the leader has not received.
    fn establish(&mut self, master_id: String, silence: DurationMs) -> Vec<ExecutorExited> {
        let since = self.now;
        let Some(found) = &mut self.attachment else {
            return Vec::new();
        };
        found.silence = silence;
        found.heard_at = since;
        match std::mem::replace(&mut found.state, State::Established { master_id, since }) {
            State::Asked { fully, exits, .. } => {
                let counter = match fully {
                    true => &mut self.counters.attached_in_full,
                    false => &mut self.counters.attached_by_digest,
                };
                *counter += 1;
                exits
            }
            State::Established { .. } => Vec::new(),
        }
    }

    pub(crate) fn refused(&mut self, link: LinkId, refused: &Refused) {
        if refused.shutdown {
            self.log(
                LogLine::warn("the leader asked this agent to shut down").detail(&refused.reason),
            );
            self.shut_down_by_leader(&refused.reason);
            return;
        }
        // The attachment timer will retry.
        self.log(LogLine::warn("the leader refused this agent").detail(&refused.reason));
        let established = self
            .attachment
            .as_ref()
            .is_some_and(|found| found.link == link && found.is_established());
        if established {
            self.detach();
            self.try_attach();
        }
    }

    /// Attaches when this agent's turn has come, or retries an unanswered attachment.
    pub(crate) fn attach_timeout(&mut self) {
        if self.attachment.is_none() {
            return self.try_attach();
        }
        let Some(Attachment {
            state: State::Asked { again_at, .. },
            ..
        }) = &self.attachment
        else {
            return;
        };
        let again_at = *again_at;
        if !self.is_due(Some(again_at), TimerKey::Attach) {
            return;
        }
        let (now, longest) = (self.now, self.config.registration_backoff_max);
        let Some(found) = &mut self.attachment else {
            return;
        };
        if let State::Asked {
            pause, again_at, ..
        } = &mut found.state
        {
            *pause = DurationMs((pause.0 * 2).min(longest.0));
            *again_at = now + *pause;
            let at = *again_at;
            self.wake(at, TimerKey::Attach);
            self.send_attach();
        }
    }

    /// Records that a message arrived from the leader.
    pub(crate) fn note_leader_contact(&mut self, link: LinkId) {
        let now = self.now;
        if let Some(found) = self.attachment.as_mut().filter(|found| found.link == link) {
            found.heard_at = now;
        }
    }

    /// Returns the milliseconds since the leader's last message, if it is on another link.
    pub(crate) fn leader_silence_for(&self, link: LinkId) -> Option<u32> {
        let found = self.attachment.as_ref();
        let found = found.filter(|it| it.is_established() && it.link != link)?;
        u32::try_from(self.now.since(found.heard_at).0).ok()
    }

    pub(crate) fn master_silence(&mut self) {
        let Some(found) = self
            .attachment
            .as_ref()
            .filter(|found| found.is_established())
        else {
            return;
        };
        let deadline = found.heard_at + found.silence;
        if self.is_due(Some(deadline), TimerKey::MasterSilence) {
            self.warn("no message received from the leader; reregistering");
            self.detach();
            self.try_attach();
        }
    }

    fn send_attach(&mut self) {
        // A report shows the latest statuses, so they have to be synced.
        self.report_lists();
        let Some(Attachment {
            link,
            leadership,
            state: State::Asked { fully, exits, .. },
            ..
        }) = &mut self.attachment
        else {
            return;
        };
        // A report that corrects an earlier one must be sent in full, not as a digest.
        *fully |= !exits.is_empty();
        exits.clear();
        let (link, leadership, fully) = (*link, *leadership, *fully);
        let message = match fully {
            true => from_agent::Message::Attach(self.fit_report(self.full_report(leadership))),
            false => from_agent::Message::Confirm(self.confirmation(leadership)),
        };
        self.send_health();
        self.send_to_master(link, message);
    }

    fn full_report(&self, leadership: Leadership) -> Attach {
        let report = |(framework, executor, task)| self.reported_task(framework, executor, task);
        Attach {
            tasks: self.tasks_to_report().map(report).collect(),
            term: leadership.rank.term,
            serial: leadership.serial,
            ..self.report_without_tasks()
        }
    }

    /// Computes the digest of the full report without copying every task into one.
    fn confirmation(&self, leadership: Leadership) -> Confirm {
        let report = self.report_without_tasks();
        let tasks = self.tasks_to_report().map(|(framework, _, task)| {
            let id = task.info.task_id.value.as_str();
            (framework.id.as_str(), id, task.launch_index)
        });
        let inventory = Inventory {
            tasks: tasks.collect(),
            ..Inventory::of(&report)
        };
        Confirm {
            agent_id: report.agent_id.clone(),
            digest: inventory.digest().to_vec().into(),
            term: leadership.rank.term,
            serial: leadership.serial,
        }
    }

    fn frameworks_to_report(&self) -> impl Iterator<Item = &Framework> {
        self.frameworks.values().filter(|it| !it.terminating)
    }

    fn tasks_to_report(&self) -> impl Iterator<Item = (&Framework, &Executor, &Task)> {
        self.frameworks_to_report().flat_map(|framework| {
            framework.executors.values().flat_map(move |executor| {
                let tasks = executor.tasks.values();
                tasks.map(move |task| (framework, executor, task))
            })
        })
    }

    /// Returns the agent's info for executors and for its own API, including its ID.
    pub(crate) fn full_info(&self) -> AgentInfo {
        let mut info = self.reported_info();
        info.attributes = caprock_model::attribute::as_in_mesos(&info.attributes);
        info
    }

    /// Returns the agent's info for the masters, whose jobs need the spelling of its attributes.
    fn reported_info(&self) -> AgentInfo {
        let mut info = self.config.info.clone();
        info.id = self.agent_id().map(|id| id.to_proto());
        let listed = self.config.listed_host_paths.iter();
        let listed = listed.filter_map(|path| caprock_model::attribute::of_host_path(path));
        info.attributes.extend(listed);
        let configured = &self.config.info.attributes;
        let detected = self.config.detected_attributes.iter();
        let detected = detected.filter(|it| configured.iter().all(|own| own.name != it.name));
        info.attributes.extend(detected.cloned());
        info
    }

    fn report_without_tasks(&self) -> Attach {
        let mut message = Attach {
            agent_id: self.identity.agent_id.clone(),
            info: Some(self.reported_info()),
            version: self.config.version.clone(),
            registration_id: self.identity.registration_id.clone(),
            address: self.config.address.clone(),
            capabilities: self.config.capabilities.to_protos(),
            ..Attach::default()
        };
        if self.converted {
            message.checkpointed_resources = self.total.to_protos();
        }
        message.applied_operations = self.applied_operations();
        for framework in self.frameworks_to_report() {
            let info = Some(framework.info.as_ref().clone());
            message.frameworks.push(ReportedFramework { info });
            let executors = framework.executors.values().filter(|it| is_reported(it));
            let infos = executors.map(|executor| executor.info.as_ref().clone());
            message.executors.extend(infos);
        }
        message
    }

    fn reported_task(
        &self,
        framework: &Framework,
        executor: &Executor,
        task: &Task,
    ) -> ReportedTask {
        let latest = task.statuses.last().cloned().unwrap_or_else(|| TaskStatus {
            task_id: task.info.task_id.clone(),
            state: TaskState::TaskStaging as i32,
            agent_id: self.agent_id().map(|id| id.to_proto()),
            executor_id: Some(executor.id.to_proto()),
            timestamp: Some((executor.launched_at + self.paused).seconds_f64()),
            ..TaskStatus::default()
        });
        let key = (framework.id.clone(), (&task.info.task_id).into());
        let in_flight = self.streams.get(&key).and_then(|stream| stream.head());
        let acknowledged = task
            .statuses
            .last()
            .filter(|last| !is_terminal(last.state()));
        ReportedTask {
            info: Some(task.info.as_ref().clone()),
            framework_id: framework.id.to_string(),
            launch_index: task.launch_index,
            sent_status: in_flight.or(acknowledged).cloned(),
            latest_status: Some(latest),
        }
    }
}

/// Returns whether an executor is reported to masters, which track only custom and pod executors
/// that have not terminated.
fn is_reported(executor: &Executor) -> bool {
    executor.kind != ExecutorKind::Command && executor.state != ExecutorState::Terminated
}
