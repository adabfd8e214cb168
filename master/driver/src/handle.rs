//! The commands that handlers send to the event loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use caprock_explain::ClusterView;
use caprock_http::backlog::Backlog;
use caprock_http::server::LastRead;
use caprock_leader::{AgentSessionId, Caller, JobCall, Reply};
use caprock_master_access::Approved;
use caprock_master_api::NO_LEADER;
use caprock_master_state::audit::Requester;
use caprock_model::FrameworkId;
use caprock_proto::call::OperatorChange;
use caprock_proto::caprock::registry::{AuditRecord, RequestKill};
use caprock_proto::caprock::session::{Hello, from_agent};
use caprock_proto::mesos::v1::scheduler;
use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use crate::agent_queues::{AgentBudgets, Queued};
use crate::agents::AgentStream;
use crate::scheduler_streams::Answer;

/// The number of commands that can be queued. Senders wait when the queue is full.
const COMMAND_QUEUE: usize = 4_096;

/// A request from a handler to the driver.
#[derive(Debug)]
pub(crate) enum Command {
    Subscribe {
        caller: Caller,
        framework_id: Option<String>,
        subscribe: Box<scheduler::call::Subscribe>,
        requester: Arc<Requester>,
        answer: oneshot::Sender<Answer>,
    },
    Call {
        caller: Caller,
        call: Box<scheduler::Call>,
        requester: Arc<Requester>,
        answer: oneshot::Sender<Answer>,
    },
    Jobs {
        caller: Caller,
        framework: FrameworkId,
        call: Box<JobCall>,
        answer: oneshot::Sender<Answer>,
    },
    Operator {
        principal: Option<String>,
        idempotency_key: Option<String>,
        call: Box<OperatorChange>,
        requester: Arc<Requester>,
        answer: oneshot::Sender<Answer>,
    },
    KillTask {
        principal: Option<String>,
        kill: RequestKill,
        event: Box<AuditRecord>,
        requester: Arc<Requester>,
        answer: oneshot::Sender<Answer>,
    },
    Migrate {
        principal: Option<String>,
        step: caprock_leader::MigrationStep,
        requester: Arc<Requester>,
        answer: oneshot::Sender<Answer>,
    },
    /// Requests the allocator's view, which is `None` if this member is not the leader.
    /// A gateway reports that the scheduler of this stream has disconnected.
    SchedulerLeft {
        stream_id: String,
        noted: oneshot::Sender<()>,
    },
    ClusterView(oneshot::Sender<Option<Box<ClusterView>>>),
    AgentOpened {
        session: AgentSessionId,
        stream: AgentStream,
    },
    AgentMessage {
        session: AgentSessionId,
        message: Box<from_agent::Message>,
        /// The message's part of the queue's budget.
        permit: Option<OwnedSemaphorePermit>,
    },
    AgentClosed(AgentSessionId),
    /// Measures the queue's delay. The driver replies as soon as it dequeues this command.
    Probe(oneshot::Sender<()>),
}

/// The other end of the handle.
#[derive(Debug)]
pub struct Commands(pub(crate) mpsc::Receiver<Command>);

/// The handle through which HTTP and gRPC handlers send commands to the driver.
#[derive(Debug, Clone)]
pub struct DriverHandle {
    commands: mpsc::Sender<Command>,
    agent_sessions: Arc<AtomicU64>,
    agent_budgets: AgentBudgets,
}

impl DriverHandle {
    pub fn new(queue_bytes: usize) -> (Self, Commands) {
        let (commands, queue) = mpsc::channel(COMMAND_QUEUE);
        (
            Self {
                commands,
                agent_sessions: Arc::new(AtomicU64::new(1)),
                agent_budgets: AgentBudgets::new(queue_bytes),
            },
            Commands(queue),
        )
    }

    /// Sends a SUBSCRIBE call, and returns a stream or an error reply.
    pub async fn subscribe(
        &self,
        caller: Caller,
        framework_id: Option<String>,
        subscribe: scheduler::call::Subscribe,
    ) -> Answer {
        let subscribe = Box::new(subscribe);
        self.ask(|answer| Command::Subscribe {
            caller,
            framework_id,
            subscribe,
            requester: Requester::current(),
            answer,
        })
        .await
    }

    /// Sends any other scheduler call, and returns its reply.
    pub async fn call(&self, caller: Caller, call: scheduler::Call) -> Answer {
        self.submit(caller, Box::new(call)).await.await
    }

    /// Queues a scheduler call, and returns a future for its reply.
    pub async fn submit(
        &self,
        caller: Caller,
        call: Box<scheduler::Call>,
    ) -> BoxFuture<'static, Answer> {
        self.enqueue(|answer| Command::Call {
            caller,
            call,
            requester: Requester::current(),
            answer,
        })
        .await
    }

    /// Reports that the scheduler behind a gateway has disconnected. It returns once the leader
    /// knows, because the gateway closes the stream next.
    pub async fn scheduler_left(&self, stream_id: String) {
        let (noted, done) = oneshot::channel();
        let command = Command::SchedulerLeft { stream_id, noted };
        if self.commands.send(command).await.is_err() || done.await.is_err() {
            tracing::debug!("scheduler disconnected after the driver stopped");
        }
    }

    /// Sends a claim or the demand of the job runner, and returns its reply.
    pub async fn job_call(&self, caller: Caller, framework: FrameworkId, call: JobCall) -> Answer {
        self.ask(|answer| Command::Jobs {
            caller,
            framework,
            call: Box::new(call),
            answer,
        })
        .await
    }

    /// Sends an operator call that changes state.
    pub async fn operator(
        &self,
        call: Approved<Box<OperatorChange>>,
        idempotency_key: Option<String>,
    ) -> Answer {
        let (principal, call) = call.into_parts();
        self.ask(|answer| Command::Operator {
            principal,
            idempotency_key,
            call,
            requester: Requester::current(),
            answer,
        })
        .await
    }

    /// Kills a task for an operator, and records this event with the kill.
    pub async fn kill_task(&self, kill: Approved<RequestKill>, event: AuditRecord) -> Answer {
        let (principal, kill) = kill.into_parts();
        self.ask(|answer| Command::KillTask {
            principal,
            kill,
            event: Box::new(event),
            requester: Requester::current(),
            answer,
        })
        .await
    }

    /// Performs a step of a migration from Mesos.
    pub async fn migrate(
        &self,
        principal: Option<String>,
        step: caprock_leader::MigrationStep,
    ) -> Answer {
        self.ask(|answer| Command::Migrate {
            principal,
            step,
            requester: Requester::current(),
            answer,
        })
        .await
    }

    /// Returns the allocator's view, or `None` if this member is not the leader.
    pub async fn cluster_view(&self) -> Option<Box<ClusterView>> {
        let (answer, receiver) = oneshot::channel();
        self.commands
            .send(Command::ClusterView(answer))
            .await
            .ok()?;
        receiver.await.ok()?
    }

    /// Registers an agent's stream, and returns its session ID.
    pub async fn agent_opened(
        &self,
        hello: Hello,
        orders: mpsc::Sender<Box<Queued>>,
        last_read: Option<LastRead>,
    ) -> Option<(AgentSessionId, oneshot::Receiver<()>)> {
        let session = AgentSessionId(self.agent_sessions.fetch_add(1, Ordering::Relaxed));
        let (alive, ended) = oneshot::channel();
        let stream = AgentStream {
            hello,
            orders,
            last_read,
            backlog: Backlog::default(),
            budget: self.agent_budgets.for_stream(),
            alive,
            members: None,
            requester: Requester::current(),
        };
        self.commands
            .send(Command::AgentOpened { session, stream })
            .await
            .ok()?;
        Some((session, ended))
    }

    /// Passes on an agent's message. Returns false if the driver has stopped.
    pub async fn agent_message(
        &self,
        session: AgentSessionId,
        message: Box<from_agent::Message>,
    ) -> bool {
        let permit = self.agent_budgets.receive(&message).await;
        let command = Command::AgentMessage {
            session,
            message,
            permit,
        };
        self.commands.send(command).await.is_ok()
    }

    /// Returns the number of messages to executors that were dropped because a queue was full.
    pub fn dropped_messages(&self) -> u64 {
        self.agent_budgets.dropped()
    }

    /// Reports that an agent's stream has ended.
    pub async fn agent_closed(&self, session: AgentSessionId) {
        if self
            .commands
            .send(Command::AgentClosed(session))
            .await
            .is_err()
        {
            tracing::debug!(?session, "agent stream closed after the driver stopped");
        }
    }

    /// Waits until the driver has taken all currently queued commands. Returns false if it has
    /// stopped.
    pub async fn probe(&self) -> bool {
        let (answer, answered) = oneshot::channel();
        self.commands.send(Command::Probe(answer)).await.is_ok() && answered.await.is_ok()
    }

    /// Returns the number of queued commands.
    pub fn queue_length(&self) -> usize {
        self.commands.max_capacity() - self.commands.capacity()
    }

    async fn ask(&self, command: impl FnOnce(oneshot::Sender<Answer>) -> Command) -> Answer {
        self.enqueue(command).await.await
    }

    async fn enqueue(
        &self,
        command: impl FnOnce(oneshot::Sender<Answer>) -> Command,
    ) -> BoxFuture<'static, Answer> {
        let (answer, receiver) = oneshot::channel();
        // If the driver has stopped, the command is dropped together with its reply channel.
        drop(self.commands.send(command(answer)).await);
        let gone = |_| Answer::Reply(Reply::Unavailable(NO_LEADER.to_owned()));
        Box::pin(async move { receiver.await.unwrap_or_else(gone) })
    }
}
