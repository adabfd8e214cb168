//! Tracks proposed commands and runs their continuations when they are applied.

use std::collections::BTreeMap;

use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_proto::caprock::registry::{Entry, Receipt, RecordUpdates, entry::Command};
use caprock_registry::{FORMAT, Outcome, Rejection};
use prost::Message;
use prost::bytes::Bytes;

use crate::agents::adoption::PendingAdoption;
use crate::agents::attach::{PendingAdmission, PendingAttach};
use crate::agents::removal::PendingAgentRemoval;
use crate::bulk::Bulk;
use crate::context::StepContext;
use crate::effect::Reply;
use crate::frameworks::removal::PendingFrameworkRemoval;
use crate::frameworks::subscribe::{IdClaim, PendingSubscription};
use crate::input::{Applied, ProposalFailure, ProposalId, RequestId};
use crate::limits::InFlight;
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

/// The purpose of a proposal, with one variant for each kind of continuation.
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
    RecordOperation(Box<PendingOperationStatus>),
    AcknowledgeOperation(Box<PendingOperationStatus>),
    Kill(PendingKill),
    /// The acknowledgement of a terminal update. The agent may discard the update once this is
    /// committed.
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
    Adoption(Box<PendingAdoption>),
    RemoveAgent(PendingAgentRemoval),
    Quota(PendingQuota),
    Weights(PendingWeights),
    AgentCall(PendingAgentCall),
    FinishDrain(AgentId),
    Migration {
        request: RequestId,
    },
    Maintenance {
        request: RequestId,
    },
    /// An empty entry proposed after proposals with an unknown outcome. Once it is applied, they
    /// either have been applied or never will be.
    Barrier,
}

impl Pending {
    /// Returns the request that is waiting for only this proposal.
    fn request(&self) -> Option<RequestId> {
        match self {
            Self::Subscribe(pending) => Some(pending.request),
            Self::UpdateFramework { request, .. }
            | Self::Acknowledge { request, .. }
            | Self::Suppress { request }
            | Self::Revive { request, .. } => Some(*request),
            Self::Kill(pending) => Some(pending.request),
            Self::AgentCall(pending) => Some(pending.request),
            Self::Maintenance { request } | Self::Migration { request } => Some(*request),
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
            | Self::Adoption(_)
            | Self::FinishDrain(_)
            | Self::Barrier => None,
        }
    }
}

/// The result of a proposal, as passed to its continuation.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// The entry was committed and applied. The outcome may contain details.
    Applied(Outcome),
    /// The entry changed nothing, and a retry would not either.
    Rejected(Rejection),
    /// The entry is definitely not in the log.
    NotCommitted,
    /// The entry may be in the log now or later.
    Unknown,
}

impl From<Result<Applied, ProposalFailure>> for Verdict {
    fn from(result: Result<Applied, ProposalFailure>) -> Self {
        match result {
            Ok(Applied { outcome, .. }) => Self::of(outcome),
            Err(ProposalFailure::NotCommitted) => Self::NotCommitted,
            Err(ProposalFailure::Unknown) => Self::Unknown,
            Err(ProposalFailure::TooLarge { size, limit }) => {
                Self::Rejected(Rejection::TooLarge { size, limit })
            }
        }
    }
}

impl Verdict {
    /// Converts the outcome of an entry, or of one of its steps, into a verdict.
    pub fn of(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Rejected(rejection) => Self::Rejected(rejection),
            outcome => Self::Applied(outcome),
        }
    }
}

/// The proposals of one leadership. IDs include its serial number, so results from a previous one
/// can be recognised.
#[derive(Debug)]
pub(crate) struct Proposals {
    next: u64,
    pending: BTreeMap<ProposalId, Pending>,
    /// Proposals with an unknown outcome. Their resources stay held until it is known.
    doubtful: BTreeMap<ProposalId, Doubt>,
    /// The idempotency keys of in-flight operator calls.
    operator_keys: BTreeMap<ProposalId, String>,
    /// The sizes of the entries in `pending`, and their sum.
    sizes: BTreeMap<ProposalId, usize>,
    queued_bytes: usize,
    bulk: Bulk,
    pub in_flight: InFlight,
    pub log_age: LogAge,
}

/// The purpose of a proposal with an unknown outcome.
#[derive(Debug)]
pub(crate) enum Doubt {
    Launch(Box<PendingLaunch>),
    Steps {
        key: Option<CallKey>,
        agent: AgentId,
        launches: Vec<PendingLaunch>,
    },
    Subscribe(IdClaim),
    Attach(AgentId),
    AgentCall(PendingAgentCall),
    Maintenance,
    Quota,
}

impl Doubt {
    fn key(&self) -> Option<&CallKey> {
        match self {
            Self::Launch(launch) => launch.key.as_ref(),
            Self::Steps { key, .. } => key.as_ref(),
            Self::Subscribe(_)
            | Self::Attach(_)
            | Self::AgentCall(_)
            | Self::Maintenance
            | Self::Quota => None,
        }
    }
}

impl Proposals {
    pub fn new(serial: u64) -> Self {
        Self {
            next: serial << 32,
            pending: BTreeMap::new(),
            doubtful: BTreeMap::new(),
            operator_keys: BTreeMap::new(),
            sizes: BTreeMap::new(),
            queued_bytes: 0,
            bulk: Bulk::default(),
            in_flight: InFlight::default(),
            log_age: LogAge::default(),
        }
    }

    /// Returns the size of the entries that are in flight.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Returns whether an operator call with this key is in flight.
    pub fn has_operator_key(&self, key: &str) -> bool {
        self.operator_keys.values().any(|known| known == key)
    }

    /// Returns whether a change of the maintenance schedule is in flight.
    pub fn changes_maintenance(&self) -> bool {
        let mut pending = self.pending.values();
        pending.any(|it| matches!(it, Pending::Maintenance { .. }))
    }

    /// Returns whether such a change has an unknown outcome.
    pub fn doubts_maintenance(&self) -> bool {
        let mut doubtful = self.doubtful.values();
        doubtful.any(|it| matches!(it, Doubt::Maintenance))
    }

    /// Returns whether a change of quotas is in flight, or has an unknown outcome.
    pub fn changes_quotas(&self) -> bool {
        let (mut pending, mut doubtful) = (self.pending.values(), self.doubtful.values());
        pending.any(|it| matches!(it, Pending::Quota(_)))
            || doubtful.any(|it| matches!(it, Doubt::Quota))
    }

    /// Iterates over the subscriptions that are in flight.
    pub fn subscriptions(&self) -> impl Iterator<Item = &PendingSubscription> {
        self.pending.values().filter_map(|pending| match pending {
            Pending::Subscribe(subscription) => Some(&**subscription),
            _ => None,
        })
    }

    /// Iterates over the framework IDs that subscriptions may be about to add to the registry.
    pub fn id_claims(&self) -> impl Iterator<Item = &IdClaim> {
        let doubtful = self.doubtful.values().filter_map(|doubt| match doubt {
            Doubt::Subscribe(claim) => Some(claim),
            _ => None,
        });
        self.subscriptions()
            .flat_map(|it| &it.claim)
            .chain(doubtful)
    }

    pub fn waiting_requests(&self) -> impl Iterator<Item = RequestId> {
        self.pending.values().filter_map(Pending::request)
    }

    /// Iterates over the launches that are in flight or have an unknown outcome, oldest first.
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
                Doubt::Subscribe(_)
                | Doubt::Attach(_)
                | Doubt::AgentCall(_)
                | Doubt::Maintenance
                | Doubt::Quota => {}
            }
        }
        all.sort_by_key(|(id, _)| *id);
        all.into_iter()
    }

    pub fn doubt(&mut self, proposal: ProposalId, doubt: Doubt) {
        self.doubtful.insert(proposal, doubt);
    }

    /// Returns whether any part of this call has an unknown outcome.
    pub fn doubts_about(&self, key: &CallKey) -> bool {
        let mut doubtful = self.doubtful.values();
        doubtful.any(|doubt| doubt.key().map(CallKey::name) == Some(key.name()))
    }

    pub fn in_doubt(&self) -> bool {
        !self.doubtful.is_empty()
    }

    /// Removes the oldest unresolved proposal before `proposal`. They are resolved one at a time,
    /// because a failed launch passes its executors to a later one.
    fn pop_doubt_before(&mut self, proposal: ProposalId) -> Option<(ProposalId, Doubt)> {
        let oldest = self.doubtful.first_entry()?;
        (*oldest.key() < proposal).then(|| oldest.remove_entry())
    }

    /// Proposes a command on behalf of the leader itself.
    pub fn propose(
        &mut self,
        cx: &mut StepContext<'_>,
        command: Command,
        pending: Pending,
    ) -> ProposalId {
        self.propose_for(cx, String::new(), command, pending)
    }

    /// Proposes a command on behalf of a principal.
    pub fn propose_for(
        &mut self,
        cx: &mut StepContext<'_>,
        principal: String,
        command: Command,
        pending: Pending,
    ) -> ProposalId {
        self.propose_once(cx, principal, None, command, pending)
    }

    /// Proposes a command that is applied only once, however often it is logged with this receipt.
    pub fn propose_once(
        &mut self,
        cx: &mut StepContext<'_>,
        principal: String,
        receipt: Option<Receipt>,
        command: Command,
        pending: Pending,
    ) -> ProposalId {
        let proposal = self.next_id();
        self.next += 1;
        let window = cx.registry.idempotency_window();
        let forget_keys_to = receipt
            .is_some()
            .then(|| self.log_age.older_than(cx.now, window));
        let history = Some(cx.config.history);
        let entry = Entry {
            format: FORMAT,
            history_limits: history.filter(|_| cx.registry.history_limits() != history),
            time_ms: cx.timestamp().0,
            principal,
            forget_keys_to,
            idempotency_key: receipt
                .as_ref()
                .map(|it| it.key.clone())
                .unwrap_or_default(),
            receipts: Vec::from_iter(receipt),
            command: Some(command),
            ..Entry::default()
        };
        cx.metrics.count(metrics::PROPOSALS);
        let previous = self.pending.insert(proposal, pending);
        assert!(previous.is_none(), "{proposal:?} is used twice");
        let size = entry.encoded_len();
        self.sizes.insert(proposal, size);
        self.queued_bytes += size;
        if let Some(command) = &entry.command {
            self.in_flight.add(cx.registry, proposal, command, size);
        }
        self.bulk.submit(cx, proposal, Box::new(entry), size);
        proposal
    }

    /// Proposes the command for an operator call.
    pub fn propose_operator_call(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        command: Command,
        pending: Pending,
    ) -> ProposalId {
        let principal = caller.principal.unwrap_or_default();
        let receipt = caller.key.clone().map(|key| Receipt {
            key,
            request_digest: caller.digest,
            response: Bytes::new(),
        });
        let proposal = self.propose_once(cx, principal, receipt, command, pending);
        if let Some(key) = caller.key {
            self.operator_keys.insert(proposal, key);
        }
        proposal
    }

    /// Returns the ID that the next proposal will have.
    pub fn next_id(&self) -> ProposalId {
        ProposalId(self.next)
    }
}

impl LeaderState {
    /// Handles the result of a proposal.
    pub(crate) fn applied(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        result: Result<Applied, ProposalFailure>,
    ) {
        // Results of proposals from a previous leadership are ignored.
        let Some(pending) = self.proposals.pending.remove(&proposal) else {
            return;
        };
        // The continuations release held resources, which would be offered a second time if the
        // registry did not count them as used yet. The shell publishes the registry first.
        if let Ok(Applied { index, .. }) = &result {
            let applied = cx.registry.applied();
            assert!(
                *index <= applied,
                "entry {index} is reported before the registry has it"
            );
        }
        self.proposals.in_flight.remove(proposal);
        self.proposals.bulk.ended(cx, proposal);
        let size = self.proposals.sizes.remove(&proposal);
        self.proposals.queued_bytes -= size.expect("a proposal is stored with its size");
        assert!(
            self.proposals.queued_bytes == 0 || !self.proposals.sizes.is_empty(),
            "bytes are queued for the log, but no proposal is"
        );
        let verdict = self.verdict_of(cx, proposal, result);
        self.run_continuation(cx, proposal, pending, verdict);
        self.advance_drains(cx);
        self.advance_vacating(cx);
    }

    fn run_continuation(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        pending: Pending,
        verdict: Verdict,
    ) {
        match pending {
            Pending::Subscribe(pending) => self.subscribe_applied(cx, proposal, *pending, verdict),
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
            Pending::Attach(pending) => self.attach_applied(cx, proposal, *pending, &verdict),
            Pending::Adoption(pending) => self.adoption_applied(cx, proposal, *pending, verdict),
            Pending::RemoveAgent(pending) => self.agent_removal_applied(cx, &pending, &verdict),
            Pending::AgentCall(pending) => self.agent_call_applied(cx, proposal, pending, &verdict),
            Pending::FinishDrain(agent) => self.drain_finished(cx, &agent, &verdict),
            Pending::Maintenance { request } => {
                self.maintenance_applied(cx, proposal, request, &verdict);
            }
            Pending::Migration { request } => self.migration_applied(cx, request, &verdict),
            Pending::Quota(pending) => self.quota_applied(cx, proposal, &pending, &verdict),
            Pending::Weights(pending) => self.weights_applied(cx, &pending, &verdict),
            Pending::Barrier => {}
        }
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

    /// Resolves earlier proposals with an unknown outcome. The log is ordered, so the registry
    /// reflects them once a proposal is applied whose result arrives after theirs.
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
                Doubt::Attach(agent) => self.resolve_attach(cx, &agent),
                Doubt::AgentCall(call) => self.apply_agent_call(cx, &call),
                Doubt::Subscribe(_) | Doubt::Maintenance | Doubt::Quota => {}
            }
        }
    }

    /// Proposes a barrier to resolve unknown outcomes, unless another proposal will do so.
    pub(crate) fn probe_doubts(&mut self, cx: &mut StepContext<'_>) {
        let probing = self
            .proposals
            .pending
            .values()
            .any(|p| matches!(p, Pending::Barrier));
        if self.proposals.in_doubt() && !probing {
            self.propose_barrier(cx);
        }
    }

    pub(crate) fn propose_barrier(&mut self, cx: &mut StepContext<'_>) {
        let nothing = Command::RecordUpdates(RecordUpdates::default());
        self.proposals.propose(cx, nothing, Pending::Barrier);
    }

    /// Fails every waiting request because leadership was lost.
    pub(crate) fn abandon(&mut self, cx: &mut StepContext<'_>) {
        let waiting: Vec<RequestId> = self
            .proposals
            .waiting_requests()
            .chain(self.pending_accepts.requests())
            .chain(self.held_job_calls.requests())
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

/// Replies to a call whose only effect is its log entry.
pub(crate) fn reply_when_durable(cx: &mut StepContext<'_>, request: RequestId, verdict: &Verdict) {
    match verdict {
        // A rejection means that the framework was removed, so the call has nothing left to do.
        Verdict::Applied(..) | Verdict::Rejected(_) => cx.accepted(request),
        Verdict::NotCommitted | Verdict::Unknown => cx.unavailable(request),
    }
}
