//! An ACCEPT that contains more than launches. All its steps are committed as one entry, so a task
//! never exists without the reservation or volume that was created for it.

use std::collections::BTreeSet;

use caprock_model::log_line::LogLine;
use caprock_model::{AgentId, FrameworkId, OfferId, Resources};
use caprock_proto::caprock::registry::accept_step::Step;
use caprock_proto::caprock::registry::{self, AcceptStep, entry::Command};
use caprock_proto::mesos::v1::OperationId;
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::offer::operation::Type;
use caprock_registry::{Outcome, Rejection};

use super::launch::PendingLaunch;
use super::operations::failure;
use super::plan::Part;
use super::repeat::CallKey;
use crate::call::Admitted;
use crate::context::StepContext;
use crate::input::{ProposalId, RequestId};
use crate::offers::handler::OfferHandler;
use crate::operations::status::{apply_pending_operations, count_operation};
use crate::orders;
use crate::proposals::{Doubt, Pending, Verdict};

/// The steps of one ACCEPT that are waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingSteps {
    request: RequestId,
    key: Option<CallKey>,
    framework: FrameworkId,
    agent: AgentId,
    steps: Vec<PendingStep>,
}

#[derive(Debug)]
enum PendingStep {
    Launch(Box<PendingLaunch>),
    Operation { kind: Type, id: Option<OperationId> },
}

impl PendingSteps {
    /// Returns the launches among the steps.
    pub fn launches_mut(&mut self) -> impl Iterator<Item = &mut PendingLaunch> {
        self.steps.iter_mut().filter_map(|step| match step {
            PendingStep::Launch(launch) => Some(&mut **launch),
            PendingStep::Operation { .. } => None,
        })
    }
}

/// The operations of an ACCEPT that go into one entry, and the resources that they need.
pub(super) struct Steps {
    pub parts: Vec<Part>,
    /// The conversions, each with the number of parts before it.
    pub operations: Vec<(usize, Operation)>,
    pub held: Resources,
}

impl OfferHandler<'_> {
    /// Returns the number of parts into which [`Self::propose_steps`] splits these steps.
    pub(super) fn count_steps(steps: &Steps) -> usize {
        steps.parts.len() + 1
    }

    pub(super) fn propose_steps(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        whose: (&FrameworkId, &AgentId),
        steps: Steps,
    ) {
        let (framework, agent) = whose;
        let proposal = self.proposals.next_id();
        let mut pending = Vec::new();
        let mut commands = Vec::new();
        let mut operations = steps.operations.into_iter().peekable();
        let mut parts = steps.parts.into_iter().enumerate();
        loop {
            let part = parts.next();
            let before = part.as_ref().map_or(usize::MAX, |(place, _)| *place);
            while let Some((_, operation)) = operations.next_if(|(place, _)| *place <= before) {
                pending.push(PendingStep::Operation {
                    kind: operation.r#type(),
                    id: operation.id.clone(),
                });
                commands.push(Step::Operation(operation));
            }
            let Some((_, part)) = part else { break };
            let (launch, command) = self.begin_launch(proposal, admitted, whose, part);
            pending.push(PendingStep::Launch(Box::new(launch)));
            commands.push(Step::Launch(command));
        }
        let peer = self.agents.peer_or_new(agent);
        peer.holds.insert(proposal, steps.held);
        let command = registry::Accept {
            framework_id: framework.to_string(),
            agent_id: agent.to_string(),
            steps: commands
                .into_iter()
                .map(|step| AcceptStep { step: Some(step) })
                .collect(),
        };
        let pending = PendingSteps {
            request: admitted.request,
            key: admitted.key.clone(),
            framework: framework.clone(),
            agent: agent.clone(),
            steps: pending,
        };
        let receipt = admitted.key.as_ref().map(CallKey::whole);
        self.proposals.propose_once(
            cx,
            admitted.principal.clone(),
            receipt,
            Command::Accept(command),
            Pending::Steps(Box::new(pending)),
        );
    }

    pub(crate) fn steps_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        pending: PendingSteps,
        verdict: Verdict,
    ) {
        if let Verdict::Unknown = verdict {
            return self.doubt_steps(cx, proposal, pending);
        }
        self.release_hold(cx, proposal, &pending.agent);
        let count = pending.steps.len();
        let outcomes: Vec<Verdict> = match verdict {
            Verdict::Applied(Outcome::Steps(outcomes)) => {
                outcomes.into_iter().map(Verdict::of).collect()
            }
            Verdict::Rejected(rejection) => (0..count)
                .map(|_| Verdict::Rejected(rejection.clone()))
                .collect(),
            // A previous leader already applied an entry with this key.
            Verdict::Applied(outcome) => (0..count)
                .map(|_| Verdict::Applied(outcome.clone()))
                .collect(),
            Verdict::NotCommitted | Verdict::Unknown => {
                (0..count).map(|_| Verdict::NotCommitted).collect()
            }
        };
        let PendingSteps {
            request,
            framework,
            agent,
            steps,
            ..
        } = pending;
        let mut failed = Vec::new();
        let mut taken = false;
        let mut lost = BTreeSet::new();
        for (step, verdict) in steps.into_iter().zip(outcomes) {
            match step {
                PendingStep::Launch(mut launch) => {
                    launch.inherit(&lost);
                    if let Verdict::Rejected(_) = verdict {
                        lost.extend(launch.new_executors().iter().cloned());
                    }
                    self.launch_applied(cx, proposal, *launch, verdict);
                }
                PendingStep::Operation { kind, id } => {
                    taken |= !matches!(verdict, Verdict::NotCommitted);
                    let text = self.operation_applied(cx, &framework, &agent, kind, verdict);
                    failed.extend(id.zip(text).map(|(id, text)| failure(kind, &id, &text)));
                }
            }
        }
        self.part_done(cx, request, |pending_accept| {
            pending_accept.applied |= taken;
            pending_accept.operations_not_committed |= !taken;
            pending_accept.failed.extend(failed);
        });
    }

    /// Handles the result of one operation. Returns an error message if it failed.
    fn operation_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &FrameworkId,
        agent: &AgentId,
        kind: Type,
        verdict: Verdict,
    ) -> Option<String> {
        match verdict {
            Verdict::Applied(Outcome::Converted(operation)) => {
                count_operation(cx, kind);
                orders::apply_operation(cx, self.agents, &operation);
                None
            }
            Verdict::Applied(_) => {
                apply_pending_operations(cx, self.agents, agent);
                None
            }
            Verdict::Rejected(Rejection::UnknownFramework(_) | Rejection::FrameworkRemoved(_)) => {
                None
            }
            Verdict::Rejected(rejection) => {
                cx.log(
                    LogLine::info("dropping an operation")
                        .framework(framework)
                        .detail(format!("{}: {rejection}", kind.as_str_name())),
                );
                let kind = kind.as_str_name();
                Some(format!(
                    "Invalid {kind} operation: {rejection}; on agent {agent}"
                ))
            }
            Verdict::NotCommitted | Verdict::Unknown => None,
        }
    }

    /// Keeps the steps' resources held until their outcome is known.
    fn doubt_steps(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        pending: PendingSteps,
    ) {
        let PendingSteps {
            request,
            key,
            agent,
            steps,
            ..
        } = pending;
        let mut launches = Vec::new();
        for step in steps {
            if let PendingStep::Launch(launch) = step {
                launches.push(*launch);
                self.part_done(cx, request, |pending_accept| pending_accept.doubtful = true);
            }
        }
        let doubt = Doubt::Steps {
            key,
            agent,
            launches,
        };
        self.proposals.doubt(proposal, doubt);
        self.part_done(cx, request, |pending_accept| pending_accept.doubtful = true);
    }

    /// Resolves steps whose result was lost by reading the registry.
    pub(crate) fn resolve_steps(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        agent: &AgentId,
        launches: Vec<PendingLaunch>,
    ) {
        self.release_hold(cx, proposal, agent);
        apply_pending_operations(cx, self.agents, agent);
        let mut lost = BTreeSet::new();
        for mut launch in launches {
            launch.inherit(&lost);
            if self.resolve_launch(cx, proposal, &launch) {
                lost.retain(|executor| !launch.new_executors().contains(executor));
            } else {
                lost.extend(launch.new_executors().iter().cloned());
            }
        }
    }

    pub(crate) fn release_hold(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        agent: &AgentId,
    ) {
        if let Some(peer) = self.agents.peer_mut(agent) {
            peer.holds.remove(&proposal);
        }
        self.rescind_lost_volumes(cx, agent);
        self.allocation.mark_returned(cx, agent);
    }

    /// Rescinds other offers that contain a shared volume that was destroyed.
    fn rescind_lost_volumes(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        let total = cx.registry.agent(agent).map(|agent| agent.total.clone());
        let total = total.unwrap_or_default();
        let is_lost = |id: &OfferId| {
            let offer = self.offers.get(id);
            let volumes = offer.map(|offer| offer.resources.shared().unallocated());
            volumes.is_some_and(|volumes| !total.suffice_for(&volumes))
        };
        let mut lost = self.offers.of_agent(agent);
        lost.retain(is_lost);
        for id in lost {
            self.rescind(cx, &id);
        }
    }
}
