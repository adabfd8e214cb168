//! Turns commands, results of proposals and closed streams into inputs of the state machine.

use std::sync::Arc;

use caprock_leader::{AgentSessionId, Caller, Effect, Input, Reply, RequestId, SessionId};
use caprock_master_api::NO_LEADER;
use caprock_master_state::audit::Requester;
use caprock_process::pauses;
use caprock_proto::caprock::registry::{AuditRecord, RequestKill, entry};
use caprock_proto::caprock::session;
use caprock_proto::mesos::v1::scheduler;
use tokio::sync::oneshot;

use super::Driver;
use crate::Answer;
use crate::agents::AgentStream;
use crate::handle::Command;
use crate::proposer::Ended;

impl Driver {
    /// Handles a command. Any resulting proposals are attributed to its sender.
    pub(super) fn take_command(&mut self, command: Command) {
        // The command may have been sent after a change that came during this turn.
        self.follow_settings();
        let requester = match &command {
            Command::Subscribe { requester, .. }
            | Command::Call { requester, .. }
            | Command::KillTask { requester, .. }
            | Command::Migrate { requester, .. }
            | Command::Operator { requester, .. } => Some(Arc::clone(requester)),
            Command::AgentMessage { session, .. } => self.agents.requester(*session),
            _ => None,
        };
        let earlier = self.effects.len();
        self.dispatch(command);
        for effect in &mut self.effects[earlier..] {
            if let (Effect::Propose { entry, .. }, Some(requester)) = (effect, &requester) {
                requester.stamp(entry);
            }
        }
    }

    fn dispatch(&mut self, command: Command) {
        match command {
            Command::AgentOpened { session, stream } => self.agent_opened(session, stream),
            Command::AgentMessage {
                session,
                message,
                permit: _until_handled,
            } => {
                if self.agents.contains(session) {
                    self.hear_witness(&message);
                    self.step(Input::AgentMessage {
                        session,
                        message: *message,
                    });
                }
            }
            Command::AgentClosed(session) => self.agent_closed(session),
            Command::SchedulerLeft { stream_id, noted } => {
                self.step(Input::SchedulerLeft(stream_id));
                if noted.send(()).is_err() {
                    tracing::debug!("gateway disconnected before the response");
                }
            }
            Command::Probe(answer) => {
                if answer.send(()).is_err() {
                    tracing::debug!("health probe was cancelled before its reply");
                }
            }
            Command::ClusterView(answer) => {
                let registry = self.published.registry();
                let view = self.leader.cluster_view(&registry, pauses::running());
                if answer.send(view.map(Box::new)).is_err() {
                    tracing::debug!("client disconnected before the response");
                }
            }
            Command::Subscribe { answer, .. }
            | Command::Call { answer, .. }
            | Command::Jobs { answer, .. }
            | Command::KillTask { answer, .. }
            | Command::Migrate { answer, .. }
            | Command::Operator { answer, .. }
                if self.term.is_none() =>
            {
                let reply = Reply::Unavailable(NO_LEADER.to_owned());
                if answer.send(Answer::Reply(reply)).is_err() {
                    tracing::debug!("client disconnected before the response");
                }
            }
            Command::Subscribe {
                caller,
                framework_id,
                subscribe,
                requester,
                answer,
            } => self.subscribe(caller, framework_id, *subscribe, &requester, answer),
            Command::Call {
                caller,
                call,
                answer,
                ..
            } => {
                let request = self.waiting_request(answer);
                self.step(Input::Call {
                    request,
                    caller,
                    call: *call,
                });
            }
            Command::Jobs {
                caller,
                framework,
                call,
                answer,
            } => {
                let request = self.waiting_request(answer);
                self.step(Input::Jobs {
                    request,
                    caller,
                    framework,
                    call: *call,
                });
            }
            Command::KillTask {
                principal,
                kill,
                event,
                answer,
                ..
            } => self.kill_task(principal, kill, &event, answer),
            Command::Migrate {
                principal,
                step,
                answer,
                ..
            } => {
                let request = self.waiting_request(answer);
                self.step(Input::Migrate {
                    request,
                    principal,
                    step,
                });
            }
            Command::Operator {
                principal,
                idempotency_key,
                call,
                answer,
                ..
            } => {
                let request = self.waiting_request(answer);
                self.step(Input::Operator {
                    request,
                    principal,
                    idempotency_key,
                    call,
                });
            }
        }
    }

    fn subscribe(
        &mut self,
        caller: Caller,
        framework_id: Option<String>,
        subscribe: scheduler::call::Subscribe,
        requester: &Requester,
        answer: oneshot::Sender<Answer>,
    ) {
        let request = self.request();
        let session = SessionId(self.next_session);
        self.next_session += 1;
        let stream_id = uuid::Uuid::new_v4().to_string();
        let account = requester.account().cloned();
        self.sessions
            .open(request, session, stream_id.clone(), account, answer);
        self.step(Input::Subscribe {
            request,
            caller,
            session,
            stream_id,
            framework_id,
            subscribe,
        });
    }

    /// Kills a task. The kill's event is in the same log entry, so either both are recorded or
    /// neither is.
    fn kill_task(
        &mut self,
        principal: Option<String>,
        kill: RequestKill,
        event: &AuditRecord,
        answer: oneshot::Sender<Answer>,
    ) {
        let request = self.waiting_request(answer);
        let earlier = self.effects.len();
        self.step(Input::KillTask {
            request,
            principal,
            kill,
        });
        for effect in &mut self.effects[earlier..] {
            if let Effect::Propose { entry, .. } = effect
                && matches!(entry.command, Some(entry::Command::RequestKill(_)))
            {
                entry.audit.push(event.clone());
            }
        }
    }

    fn request(&mut self) -> RequestId {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        request
    }

    /// Returns the ID of a new request whose reply is sent to `answer`.
    fn waiting_request(&mut self, answer: oneshot::Sender<Answer>) -> RequestId {
        let request = self.request();
        self.sessions.wait(request, answer);
        request
    }

    pub(super) fn take_ended(&mut self, batch: Vec<Ended>) {
        for ended in batch {
            self.published.timings.state_store.record(ended.took);
            if self.term.is_some() && ended.serial == self.serial {
                self.step(Input::Applied {
                    proposal: ended.proposal,
                    result: ended.result,
                });
            }
        }
    }

    pub(super) fn take_closed(&mut self, session: SessionId) {
        if self.sessions.close(session) && self.term.is_some() {
            self.step(Input::SessionClosed(session));
        }
    }

    fn agent_opened(&mut self, session: AgentSessionId, stream: AgentStream) {
        let hello = stream.hello.clone();
        self.agents.insert(session, stream);
        self.step(Input::AgentConnected { session, hello });
        // On the leader, the state machine sends `Standing` itself when it processes this agent.
        if self.term.is_some() {
            return;
        }
        let message = session::from_master::Message::Standing(self.leader_notice());
        if !self.agents.send(session, self.stamp(), message) {
            self.agent_closed(session);
        }
    }

    pub(super) fn agent_closed(&mut self, session: AgentSessionId) {
        if self.agents.remove(session) {
            self.step(Input::AgentDisconnected(session));
        }
    }
}
