//! Commands on their way through the log, and what happens when they are applied.

use std::collections::BTreeMap;

use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_proto::caprock::registry::{Entry, RecordUpdates, entry::Command};
use caprock_registry::{FORMAT, Outcome, Rejection};
use prost::bytes::Bytes;

use crate::agents::attach::{PendingAdmission, PendingAttach};
use crate::agents::removal::PendingAgentRemoval;
use crate::context::StepContext;
use crate::effect::{Effect, Reply};
use crate::frameworks::removal::PendingFrameworkRemoval;
use crate::frameworks::subscribe::PendingSubscription;
use crate::input::{Applied, ProposalFailure, ProposalId, RequestId, Term};
use crate::log_age::LogAge;
use crate::metrics;
use crate::offers::accept::launch::PendingLaunch;
use crate::offers::accept::repeat::CallKey;
use crate::offers::accept::steps::PendingSteps;
use crate::operations::status::PendingOperationStatus;
use crate::operator::caller::{OperatorCaller, as_first_answered};
use crate::operator::drain::PendingAgentCall;
use crate::operator::quota::PendingQuota;
use crate::operator::resources::PendingOperation;
use crate::operator::weights::PendingWeights;
use crate::state::LeaderState;
use crate::tasks::executors::PendingExit;
use crate::tasks::kill::PendingKill;
use crate::tasks::updates::Batch;

/// What a proposal was for: one variant per kind of continuation.
#[derive(Debug)]
pub(crate) enum Pending {
    Subscribe(Box<PendingSubscription>),
    UpdateFramework {
        request: RequestId,
        framework: FrameworkId,
    },
    Launch(Box<PendingLaunch>),
    Steps(Box<PendingSteps>),
    /// An operator's operation.
    Operation(PendingOperation),
    RecordOperation(PendingOperationStatus),
    AcknowledgeOperation(PendingOperationStatus),
    Kill(PendingKill),
    /// A terminal update; the agent may forget it once the log has.
    Acknowledge {
        request: RequestId,
        agent: AgentId,
        framework: FrameworkId,
        task: TaskId,
        uuid: Bytes,
    },
    Suppress {
        request: RequestId,
    },
    Revive {
        request: RequestId,
        framework: FrameworkId,
    },
    Disconnect {
        framework: FrameworkId,
    },
    RemoveFramework(PendingFrameworkRemoval),
    Record(Batch),
    ForgetExecutor(PendingExit),
    Admit(PendingAdmission),
    Attach(Box<PendingAttach>),
    RemoveAgent(PendingAgentRemoval),
    Quota(PendingQuota),
    Weights(PendingWeights),
    AgentCall(PendingAgentCall),
    FinishDrain(AgentId),
    Maintenance {
        request: RequestId,
    },
    /// An empty entry behind proposals of unknown fate: when it is applied, they were
    /// applied before it or never will be.
    Barrier,
}

impl Pending {
    /// The request that waits for this proposal alone.
    fn request(&self) -> Option<RequestId> {
        match self {
            Self::Subscribe(pending) => Some(pending.request),
            Self::UpdateFramework { request, .. }
            | Self::Acknowledge { request, .. }
            | Self::Suppress { request }
            | Self::Revive { request, .. } => Some(*request),
            Self::Kill(pending) => Some(pending.request),
            Self::AgentCall(pending) => Some(pending.request),
            Self::Maintenance { request } => Some(*request),
            Self::RemoveAgent(pending) => pending.request,
            Self::RemoveFramework(pending) => pending.request,
            Self::Quota(pending) => Some(pending.request),
            Self::Weights(pending) => Some(pending.request),
            Self::Operation(pending) => Some(pending.request),
            Self::AcknowledgeOperation(pending) => pending.request,
            Self::Launch(_)
            | Self::Steps(_)
            | Self::RecordOperation(_)
            | Self::Disconnect { .. }
            | Self::Record(_)
            | Self::ForgetExecutor(_)
            | Self::Admit(_)
            | Self::Attach(_)
            | Self::FinishDrain(_)
            | Self::Barrier => None,
        }
    }
}

/// How a proposal ended, as continuations see it.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// In the log, and carried out; the outcome may tell more.
    Applied(Outcome),
    /// In the log, but nothing was changed.
    Rejected(Rejection),
    /// Certainly not in the log.
    NotCommitted,
    /// Perhaps in the log, perhaps later.
    Unknown,
}

impl From<Result<Applied, ProposalFailure>> for Verdict {
    fn from(result: Result<Applied, ProposalFailure>) -> Self {
        match result {
            Ok(Applied { outcome, .. }) => Self::of(outcome),
            Err(ProposalFailure::NotCommitted) => Self::NotCommitted,
            Err(ProposalFailure::Unknown) => Self::Unknown,
        }
    }
}

impl Verdict {
    /// How an entry, or a step of it, was applied.
    pub fn of(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Rejected(rejection) => Self::Rejected(rejection),
            outcome => Self::Applied(outcome),
        }
    }
}

/// The proposals of one leadership. Ids contain the term, so that an answer to a former
/// leadership's proposal is recognised.
#[derive(Debug)]
pub(crate) struct Proposals {
    next: u64,
    pending: BTreeMap<ProposalId, Pending>,
    /// Changes of unknown fate; their resources stay held until it is known.
    doubtful: BTreeMap<ProposalId, Doubt>,
    /// The keys of operators' calls that are on their way.
    operator_keys: BTreeMap<ProposalId, String>,
    pub log_age: LogAge,
}

/// What a proposal of unknown fate was for.
#[derive(Debug)]
pub(crate) enum Doubt {
    Launch(Box<PendingLaunch>),
    Steps {
        key: Option<CallKey>,
        agent: AgentId,
        launches: Vec<PendingLaunch>,
    },
}

impl Doubt {
    fn key(&self) -> Option<&CallKey> {
        match self {
            Self::Launch(launch) => launch.key.as_ref(),
            Self::Steps { key, .. } => key.as_ref(),
        }
    }
}

impl Proposals {
    pub fn new(term: Term) -> Self {
        Self {
            next: term << 32,
            pending: BTreeMap::new(),
            doubtful: BTreeMap::new(),
            operator_keys: BTreeMap::new(),
            log_age: LogAge::default(),
        }
    }

    /// Whether an operator's call with this key is on its way.
    pub fn has_operator_key(&self, key: &str) -> bool {
        self.operator_keys.values().any(|known| known == key)
    }

    pub fn waiting_requests(&self) -> impl Iterator<Item = RequestId> {
        self.pending.values().filter_map(Pending::request)
    }

    /// The launches that are on their way or of unknown fate, oldest first.
    pub fn launches_mut(&mut self) -> impl Iterator<Item = (ProposalId, &mut PendingLaunch)> {
        let mut all: Vec<(ProposalId, &mut PendingLaunch)> = Vec::new();
        for (&id, pending) in &mut self.pending {
            match pending {
                Pending::Launch(launch) => all.push((id, launch)),
                Pending::Steps(steps) => all.extend(steps.launches_mut().map(|one| (id, one))),
                _ => {}
            }
        }
        for (&id, doubt) in &mut self.doubtful {
            match doubt {
                Doubt::Launch(launch) => all.push((id, launch)),
                Doubt::Steps { launches, .. } => {
                    all.extend(launches.iter_mut().map(|one| (id, one)));
                }
            }
        }
        all.sort_by_key(|(id, _)| *id);
        all.into_iter()
    }

    pub fn doubt(&mut self, proposal: ProposalId, doubt: Doubt) {
        self.doubtful.insert(proposal, doubt);
    }

    /// Whether a part of this call is of unknown fate.
    pub fn doubts_about(&self, key: &CallKey) -> bool {
        let mut doubtful = self.doubtful.values();
        doubtful.any(|doubt| doubt.key() == Some(key))
    }

    pub fn in_doubt(&self) -> bool {
        !self.doubtful.is_empty()
    }

    /// One at a time: a launch that failed hands its executors over to one of the others.
    fn pop_doubt_before(&mut self, proposal: ProposalId) -> Option<(ProposalId, Doubt)> {
        let oldest = self.doubtful.first_entry()?;
        (*oldest.key() < proposal).then(|| oldest.remove_entry())
    }

    /// Puts a command into the log on behalf of the leader itself.
    pub fn propose(
        &mut self,
        cx: &mut StepContext<'_>,
        command: Command,
        pending: Pending,
    ) -> ProposalId {
        self.propose_for(cx, String::new(), command, pending)
    }

    /// Puts a command into the log on behalf of a principal.
    pub fn propose_for(
        &mut self,
        cx: &mut StepContext<'_>,
        principal: String,
        command: Command,
        pending: Pending,
    ) -> ProposalId {
        self.propose_once(cx, principal, String::new(), command, pending)
    }

    /// Puts a command into the log that is carried out once, however often it gets there
    /// under this key.
    pub fn propose_once(
        &mut self,
        cx: &mut StepContext<'_>,
        principal: String,
        idempotency_key: String,
        command: Command,
        pending: Pending,
    ) -> ProposalId {
        let proposal = self.next_id();
        self.next += 1;
        let window = cx.registry.idempotency_window();
        let forget_keys_to =
            (!idempotency_key.is_empty()).then(|| self.log_age.older_than(cx.now, window));
        let entry = Entry {
            format: FORMAT,
            time_ms: cx.now.0,
            principal,
            forget_keys_to,
            idempotency_key,
            command: Some(command),
            ..Entry::default()
        };
        cx.metrics.count(metrics::PROPOSALS);
        self.pending.insert(proposal, pending);
        let entry = Box::new(entry);
        cx.out.push(Effect::Propose { proposal, entry });
        proposal
    }

    /// Puts the command of an operator into the log.
    pub fn propose_operator_call(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        command: Command,
        pending: Pending,
    ) -> ProposalId {
        let principal = caller.principal.unwrap_or_default();
        let key = caller.key.unwrap_or_default();
        let proposal = self.propose_once(cx, principal, key.clone(), command, pending);
        if !key.is_empty() {
            self.operator_keys.insert(proposal, key);
        }
        proposal
    }

    /// The id that the next proposal will have.
    pub fn next_id(&self) -> ProposalId {
        ProposalId(self.next)
    }
}

impl LeaderState {
    /// A proposal ended: its continuation runs.
    pub(crate) fn applied(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        result: Result<Applied, ProposalFailure>,
    ) {
        // Answers to a former leadership's proposals concern nobody any more.
        let Some(pending) = self.proposals.pending.remove(&proposal) else {
            return;
        };
        let verdict = self.verdict_of(cx, proposal, result);
        match pending {
            Pending::Subscribe(pending) => self.subscribe_applied(cx, *pending, verdict),
            Pending::UpdateFramework { request, framework } => {
                self.update_framework_applied(cx, request, &framework, verdict);
            }
            Pending::Launch(pending) => self
                .offer_handler()
                .launch_applied(cx, proposal, *pending, verdict),
            Pending::Steps(pending) => self
                .offer_handler()
                .steps_applied(cx, proposal, *pending, verdict),
            Pending::Operation(pending) => {
                self.operation_decided(cx, proposal, &pending, &verdict);
            }
            Pending::RecordOperation(pending) => {
                self.operation_handler()
                    .operation_recorded(cx, &pending, &verdict);
            }
            Pending::AcknowledgeOperation(pending) => {
                self.operation_handler()
                    .operation_forgotten(cx, &pending, &verdict);
            }
            Pending::Kill(pending) => self.task_handler().kill_applied(cx, &pending, &verdict),
            Pending::Acknowledge {
                request,
                agent,
                framework,
                task,
                uuid,
            } => {
                self.task_handler().acknowledge_applied(
                    cx,
                    request,
                    (&agent, &framework, &task),
                    uuid,
                    &verdict,
                );
            }
            Pending::Suppress { request } => reply_when_durable(cx, request, &verdict),
            Pending::Revive { request, framework } => {
                self.revive_applied(cx, request, &framework, &verdict);
            }
            Pending::Disconnect { framework } => {
                self.disconnect_applied(cx, &framework, &verdict);
            }
            Pending::RemoveFramework(pending) => {
                self.framework_removal_applied(cx, &pending, &verdict);
            }
            Pending::Record(batch) => self.task_handler().updates_applied(cx, batch, &verdict),
            Pending::ForgetExecutor(exit) => {
                self.task_handler().executor_forgotten(cx, exit, &verdict);
            }
            Pending::Admit(pending) => self.admission_applied(cx, &pending, &verdict),
            Pending::Attach(pending) => self.attach_applied(cx, *pending, &verdict),
            Pending::RemoveAgent(pending) => self.agent_removal_applied(cx, &pending, &verdict),
            Pending::AgentCall(pending) => self.agent_call_applied(cx, &pending, &verdict),
            Pending::FinishDrain(agent) => self.drain_finished(cx, &agent, &verdict),
            Pending::Maintenance { request } => self.maintenance_applied(cx, request, &verdict),
            Pending::Quota(pending) => self.quota_applied(cx, &pending, &verdict),
            Pending::Weights(pending) => self.weights_applied(cx, &pending, &verdict),
            Pending::Barrier => {}
        }
        self.advance_drains(cx);
    }

    fn verdict_of(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        result: Result<Applied, ProposalFailure>,
    ) -> Verdict {
        if result.is_ok() {
            self.resolve_doubts(cx, proposal);
        } else {
            cx.metrics.count(metrics::PROPOSALS_FAILED);
        }
        match self.proposals.operator_keys.remove(&proposal) {
            Some(_) => as_first_answered(Verdict::from(result)),
            None => Verdict::from(result),
        }
    }

    /// The log is ordered: once a later proposal is applied, the fate of the earlier
    /// ones can be read from the registry.
    fn resolve_doubts(&mut self, cx: &mut StepContext<'_>, applied: ProposalId) {
        while let Some((proposal, doubt)) = self.proposals.pop_doubt_before(applied) {
            match doubt {
                Doubt::Launch(launch) => {
                    self.offer_handler().resolve_launch(cx, proposal, &launch);
                }
                Doubt::Steps {
                    agent, launches, ..
                } => self
                    .offer_handler()
                    .resolve_steps(cx, proposal, &agent, launches),
            }
        }
    }

    /// Asks the log about proposals of unknown fate, if no other proposal will.
    pub(crate) fn probe_doubts(&mut self, cx: &mut StepContext<'_>) {
        let probing = self
            .proposals
            .pending
            .values()
            .any(|p| matches!(p, Pending::Barrier));
        if self.proposals.in_doubt() && !probing {
            self.proposals.propose(
                cx,
                Command::RecordUpdates(RecordUpdates::default()),
                Pending::Barrier,
            );
        }
    }

    /// Leadership is lost: every waiting request learns it.
    pub(crate) fn abandon(&mut self, cx: &mut StepContext<'_>) {
        let waiting: Vec<RequestId> = self
            .proposals
            .waiting_requests()
            .chain(self.pending_accepts.requests())
            .collect();
        for request in waiting {
            cx.reply(
                request,
                Reply::Unavailable("This master is no longer the leader".into()),
            );
        }
        let sessions: Vec<_> = self
            .sessions
            .frameworks()
            .map(|(_, session)| session)
            .collect();
        for session in sessions {
            cx.close(session);
        }
    }
}

/// The answer to a call that has no other effect than its entry in the log.
pub(crate) fn reply_when_durable(cx: &mut StepContext<'_>, request: RequestId, verdict: &Verdict) {
    match verdict {
        // A rejection says that the framework is gone: the call has nothing left to do.
        Verdict::Applied(..) | Verdict::Rejected(_) => cx.accepted(request),
        Verdict::NotCommitted | Verdict::Unknown => cx.unavailable(request),
    }
}
