//! The events of a simulated world.

use caprock_leader::{Applied, Caller, ProposalFailure, ProposalId, Reply, RequestId};
use caprock_model::ContainerId;
use caprock_proto::mesos::v1::{executor, master, scheduler};
use caprock_quorum::LeadershipId;

use crate::network::{End, Payload, PipeId};
use crate::node::Node;

/// One event. Large contents are boxed, because each event is moved several times.
#[derive(Debug)]
pub enum Event {
    /// A member has written its log to disk up to this position, in this term.
    Stored {
        member: usize,
        life: u32,
        term: u64,
        upto: usize,
    },
    /// A member learns the commit index, and applies the log.
    Apply {
        member: usize,
        life: u32,
    },
    /// A leader's proposal has completed.
    Answer {
        member: usize,
        life: u32,
        office: LeadershipId,
        id: ProposalId,
        result: Result<Applied, ProposalFailure>,
    },
    /// A member learns that this leadership has ended.
    Depose {
        member: usize,
        life: u32,
        office: LeadershipId,
    },
    /// The members hold an election, if they have no leader by then.
    Election {
        serial: u64,
    },
    /// The next timer of a process is due.
    Wake {
        node: Node,
        life: u32,
    },
    /// A message arrives through a pipe.
    Arrive {
        pipe: PipeId,
        to: End,
        payload: Box<Payload>,
    },
    /// One end of a pipe notices that it has stalled.
    Suspect {
        pipe: PipeId,
        end: End,
    },
    /// An agent tries to reach a member.
    Dial {
        agent: usize,
        life: u32,
        member: usize,
    },
    /// An agent checks whether its certificate is due for renewal.
    CheckCertificateRenewal {
        agent: usize,
        life: u32,
    },
    /// An agent measures its machine.
    Measure {
        agent: usize,
        life: u32,
    },
    Call(Box<Call>),
    Reply {
        request: RequestId,
        reply: Reply,
    },
    /// A call times out, and its outcome is unknown.
    CallFailed {
        request: RequestId,
    },
    /// An agent's write is durable.
    DiskDone {
        agent: usize,
        life: u32,
    },
    Container {
        agent: usize,
        container: ContainerId,
        change: Change,
    },
    /// A container's start or exit is reported to its agent.
    ContainerTold {
        agent: usize,
        life: u32,
        input: Box<caprock_agent_core::Input>,
    },
    ExecutorActs {
        agent: usize,
        container: ContainerId,
    },
    ExecutorHears {
        agent: usize,
        container: ContainerId,
        connection: u64,
        event: Option<Box<executor::Event>>,
    },
    SchedulerActs {
        framework: usize,
        life: u32,
    },
    /// The job runner of a leader has input, or a timer is due.
    RunnerActs {
        member: usize,
        life: u32,
    },
    /// The user of the job runner sends or repeats a request.
    UserActs,
    /// Uploads, downloads and the chores of all stores take a step.
    StoresAct,
    /// They take an additional step, for a short task.
    StoresHurry,
    /// An operator makes the nth attempt at a planned operation.
    Operate {
        number: usize,
        attempt: u32,
    },
    /// A fault of the plan begins.
    Fault {
        number: usize,
    },
    /// A dead process is started again.
    Restart {
        node: Node,
        life: u32,
    },
    Resume {
        node: Node,
        pauses: u32,
    },
    /// A network partition is healed.
    Heal {
        cut: usize,
    },
    DiskFits {
        node: Node,
    },
    Lossless,
}

/// A change in a container's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Starts,
    /// It exits with this raw wait status.
    Ends(i32),
}

/// A request on its way to a member.
#[derive(Debug)]
pub struct Call {
    pub member: usize,
    pub request: RequestId,
    pub what: What,
}

/// The content of a request.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "boxed with the call around it")]
pub enum What {
    Subscribe {
        caller: Caller,
        pipe: PipeId,
        subscribe: scheduler::call::Subscribe,
        id: Option<String>,
    },
    Call {
        caller: Caller,
        call: scheduler::Call,
    },
    /// An operator call, with the idempotency key that all its attempts share.
    Operator(Box<master::Call>, String),
}
