//! The inputs that the I/O shell passes to the leader. Nothing else can affect it.

use std::collections::BTreeMap;
use std::sync::Arc;

pub use caprock_leader_api::sessions::{AgentSessionId, SessionId, Term};
use caprock_model::{DurationMs, FrameworkId, Millis, TaskId};
use caprock_proto::call::OperatorChange;
use caprock_proto::caprock::gateway::SchedulerView;
use caprock_proto::caprock::registry::{Entry, Import, RequestKill, SubscribeAttempt};
use caprock_proto::caprock::session;
use caprock_proto::mesos::v1::{MasterInfo, Offer, scheduler};
use caprock_registry::{LogIndex, Outcome};

use crate::claims::JobCall;
use crate::config::Config;

/// A request of one scheduler or operator that waits for a [`crate::Effect::Reply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// Identifies a command that has been proposed to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProposalId(pub u64);

/// The purpose of a timer that the leader requested.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimerKey {
    /// Run the allocator on what changed.
    Allocate,
    /// Run the allocator over everything (the allocation interval).
    AllocateAll,
    /// Send HEARTBEAT on one stream.
    Heartbeat(SessionId),
    /// A disconnected framework's failover deadline.
    FrameworkDeadline(String),
    /// An offer's `--offer-timeout`.
    OfferExpiry(String),
    /// Announce this leader to the next batch of agents.
    GiveTurns,
    /// Stop expecting the agent of this stream if it has not attached although it was asked to.
    EndSync(AgentSessionId),
    /// Refuse this claim of the job runner if its agents have still not attached.
    HeldClaim(RequestId),
    /// Stop waiting for the agents that were pinged for claims, unless answers are still arriving.
    ClaimPings,
    /// Ping the attached agents and count the misses.
    PingAgents,
    /// Send the next batch of pings.
    SendPings,
    /// The deadline for all agents to attach after an election.
    Reregistration,
    /// The deadline for one agent to attach, for example after a disconnection.
    AgentDeadline(String),
    /// Mark the next missing agent unreachable, as the removal rate limit allows.
    GiveUpAgent,
    /// Retry the status updates that failed to commit.
    FlushUpdates,
    /// Remove expired filters.
    ExpireFilters,
    /// Order the kill of a task, given by framework ID and task ID, after its stop delay.
    StopTask(String, String),
}

/// The sender of a scheduler call, as determined by the HTTP layer.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// Authenticated principal, if authentication is on.
    pub principal: Option<String>,
    /// Whether the principal is that of an opening. It only authorizes the call, so the framework
    /// keeps the principal that it names, or none.
    pub is_by_opening: bool,
    /// The `Mesos-Stream-Id` header of the request.
    pub stream_id: Option<String>,
    /// The term that the call is addressed to. `None` accepts any term.
    pub term: Option<Term>,
    /// The leadership within that term. A gateway needs none, because it names its stream.
    pub serial: Option<u64>,
    /// A key chosen by the sender that is the same for all retries of one call.
    pub idempotency_key: Option<String>,
    /// Whether this master generated the key, so that no different call can have it.
    pub has_unique_key: bool,
    /// Whether the call is from the job runner. No call from the network can set this, and only the
    /// runner may use its framework IDs.
    pub is_job_runner: bool,
    /// Whether a gateway sent the call on behalf of the scheduler.
    pub through_gateway: bool,
    /// Whether this is a gateway's SUBSCRIBE that resumes a stream. It never displaces another
    /// stream.
    pub resumes: bool,
    /// The number that the scheduler gave its SUBSCRIBE.
    pub attempt: Option<Box<SubscribeAttempt>>,
    /// How long a SUBSCRIBE may have waited at a master or gateway that was frozen.
    pub delay: Option<DurationMs>,
    /// The scheduler's view of its tasks, for a SUBSCRIBE that asks for missed events.
    pub view: Option<Arc<SchedulerView>>,
    /// The offers from previous leaders that the call refers to, as recorded by a gateway.
    pub previous_offers: Vec<Offer>,
    /// The reason why the ACLs deny a SUBSCRIBE.
    pub denied_subscription: Option<String>,
    /// The unauthorized operations of an ACCEPT, by index, with the reasons.
    pub denied_operations: BTreeMap<usize, String>,
    /// The unauthorized tasks of an ACCEPT, with the reasons.
    pub denied_tasks: BTreeMap<TaskId, String>,
}

/// One input of [`crate::Leader::step`].
#[expect(
    clippy::large_enum_variant,
    reason = "inputs are moved once, from shell to step"
)]
#[derive(Debug)]
pub enum Input {
    /// This member begins a leadership in `term`. It has applied all earlier entries, and no
    /// proposal of an earlier leadership can still be applied.
    Elected {
        term: Term,
        /// Increases with each leadership of this process, from 1. A leader that loses and regains
        /// its quorum has several in one term, and keeps nothing from one to the next.
        serial: u64,
        /// The master's details for this leadership: a new random ID, and its address, hostname and
        /// version.
        master: MasterInfo,
    },
    /// This member is no longer the leader, or cannot prove that it is. All sessions are closed.
    /// The shell then repeats `AgentConnected` for the streams that stay open.
    Deposed,
    /// The settings have changed. Followers receive this too.
    Configured(Box<Config>),
    /// A SUBSCRIBE call. The shell has chosen the session and stream ID, and responds with 200 and
    /// the stream only after [`crate::Reply::Stream`].
    Subscribe {
        request: RequestId,
        caller: Caller,
        session: SessionId,
        /// Random UUID in text form.
        stream_id: String,
        framework_id: Option<String>,
        subscribe: scheduler::call::Subscribe,
    },
    /// Any other scheduler call, as it was decoded.
    Call {
        request: RequestId,
        caller: Caller,
        call: scheduler::Call,
    },
    /// The job runner claims resources, or says what it waits for. A claim is answered with
    /// [`crate::Reply::Conflict`] if nothing was launched because the cluster has changed.
    Jobs {
        request: RequestId,
        caller: Caller,
        framework: FrameworkId,
        call: JobCall,
    },
    /// The scheduler closed its stream or was disconnected.
    SessionClosed(SessionId),
    /// A gateway reports that the scheduler of the stream with this ID has disconnected. The stream
    /// closes next, and its framework then gets no more time than its own `failover_timeout`.
    SchedulerLeft(String),
    /// An operator API call that modifies state. The shell has checked that the principal is
    /// authorized.
    Operator {
        request: RequestId,
        principal: Option<String>,
        /// A key chosen by the sender that is the same for all retries of one call.
        idempotency_key: Option<String>,
        call: Box<OperatorChange>,
    },
    /// An operator kills a task. The shell has checked that the principal is authorized.
    KillTask {
        request: RequestId,
        principal: Option<String>,
        kill: RequestKill,
    },
    /// A step of a migration from Mesos. The shell has checked that the principal is authorized.
    Migrate {
        request: RequestId,
        principal: Option<String>,
        step: MigrationStep,
    },
    /// An agent opened a session stream with this master, whether or not it is the leader.
    AgentConnected {
        session: AgentSessionId,
        hello: session::Hello,
    },
    /// A message arrived on an agent's stream.
    AgentMessage {
        session: AgentSessionId,
        message: session::from_agent::Message,
    },
    /// An agent's stream closed.
    AgentDisconnected(AgentSessionId),
    /// A proposal was applied or failed.
    Applied {
        proposal: ProposalId,
        result: Result<Applied, ProposalFailure>,
    },
    /// A timer that was set with [`crate::Effect::Wake`] has fired.
    Timer(TimerKey),
}

/// A step of a migration. An operator requests all but the last.
#[derive(Debug, Clone)]
pub enum MigrationStep {
    Import(Box<Import>),
    Finish,
    /// An old Mesos master leads in ZooKeeper, so frameworks cannot find this cluster. The shell
    /// repeats this for as long as it is true, and each time their failover timeouts restart.
    MesosLeads,
}

/// A proposal that was committed and applied.
#[derive(Debug, Clone)]
pub struct Applied {
    pub index: LogIndex,
    pub outcome: Outcome,
}

/// A proposal that this leader does not know to be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposalFailure {
    /// The proposal is definitely not in the log: too many are in flight, or this member is not the
    /// leader.
    NotCommitted,
    /// The proposal may or may not be applied, because leadership was lost or its deadline passed.
    Unknown,
    /// The entry exceeds the log's limit, so a retry would fail too.
    TooLarge { size: usize, limit: usize },
}

/// A log entry as proposed by the leader.
pub type ProposedEntry = Entry;

/// Wall-clock time that the shell stamps on each step.
pub type Now = Millis;
