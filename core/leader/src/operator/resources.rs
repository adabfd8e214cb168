//! Operator calls for reservations and volumes (Mesos: Master::Http::_operation in
//! src/master/http.cpp). Offers that contain the required resources are rescinded.

use caprock_model::job_task::JobVolumeId;
use caprock_model::operation::{Conversion, conversion};
use caprock_model::validate::{self, Asker};
use caprock_model::{AgentId, Invalid, Resources};
use caprock_proto::caprock::registry::{ApplyOperation, entry::Command};
use caprock_proto::mesos::v1;
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::offer::operation::{Reserve, Type};
use caprock_registry::{Agent, Outcome, Rejection};

use crate::claims::VolumeMove;
use crate::context::StepContext;
use crate::effect::Reply;
use crate::input::{ProposalId, RequestId};
use crate::operations::status::count_operation;
use crate::operator::caller::OperatorCaller;
use crate::orders;
use crate::proposals::{Doubt, Pending, Verdict};
use crate::state::LeaderState;

/// Checks an operation on an agent with these used resources, for a principal.
type Judge = fn(&Agent, &Resources, Option<&str>, &mut Operation) -> Result<Conversion, Invalid>;

/// An operator's operation that is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingOperation {
    pub request: RequestId,
    agent: AgentId,
    kind: Type,
}

impl LeaderState {
    pub(super) fn operate(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        agent: &v1::AgentId,
        operation: Operation,
    ) {
        self.propose_conversion(cx, caller, &AgentId::from(agent), operation, judge);
    }

    /// Gives the unused volume of a service another role and ID. Only the job runner asks for this.
    pub(crate) fn move_volume(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        moved: &VolumeMove,
    ) {
        let operation = Operation {
            r#type: Some(Type::Reserve as i32),
            reserve: Some(Reserve {
                source: vec![moved.from.to_proto()],
                resources: vec![moved.to.to_proto()],
            }),
            ..Operation::default()
        };
        let caller = OperatorCaller::new(request, None, None);
        self.propose_conversion(cx, caller, &moved.agent, operation, |_, _, _, operation| {
            Ok(conversion(operation)?)
        });
    }

    fn propose_conversion(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        id: &AgentId,
        mut operation: Operation,
        judge: Judge,
    ) {
        let Some(agent) = cx.registry.agent(id).cloned() else {
            let text = "No agent found with specified ID".to_owned();
            return cx.reply(caller.request, Reply::BadRequest(text));
        };
        let leaving = self.agents.peer(id).is_none_or(|peer| peer.removing);
        if !agent.is_reachable() || leaving {
            let text = "No agent found with specified ID".to_owned();
            return cx.reply(caller.request, Reply::BadRequest(text));
        }
        let mut used = agent.used.unallocated();
        used += &self.agents.volumes_held_on(id).unallocated();
        let conversion = match judge(&agent, &used, caller.principal.as_deref(), &mut operation) {
            Ok(conversion) => conversion,
            Err(Invalid(text)) => return cx.reply(caller.request, Reply::BadRequest(text)),
        };
        if let Err(Invalid(text)) = self
            .offer_handler()
            .recover(cx, &agent, &conversion.consumed)
        {
            return cx.reply(caller.request, Reply::Conflict(text));
        }
        let pending = PendingOperation {
            request: caller.request,
            agent: id.clone(),
            kind: operation.r#type(),
        };
        let proposal = self.proposals.next_id();
        let peer = self.agents.peer_or_new(id);
        peer.holds.insert(proposal, conversion.consumed);
        let command = Command::ApplyOperation(ApplyOperation {
            agent_id: id.to_string(),
            operation: Some(operation),
        });
        self.proposals
            .propose_operator_call(cx, caller, command, Pending::Operation(pending));
    }

    pub(crate) fn operation_decided(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        pending: &PendingOperation,
        verdict: &Verdict,
    ) {
        let PendingOperation {
            request,
            agent,
            kind,
        } = pending;
        if let Verdict::Unknown = verdict {
            let doubt = Doubt::Steps {
                key: None,
                agent: agent.clone(),
                launches: Vec::new(),
            };
            self.proposals.doubt(proposal, doubt);
            return cx.unavailable(*request);
        }
        self.offer_handler().release_hold(cx, proposal, agent);
        match verdict {
            Verdict::Applied(outcome) => {
                count_operation(cx, *kind);
                cx.accepted(*request);
                if let Outcome::Converted(operation) = outcome {
                    orders::apply_operation(cx, &self.agents, operation);
                }
            }
            Verdict::Rejected(rejection) => {
                let text = rejection.to_string();
                cx.reply(
                    *request,
                    match rejection {
                        Rejection::Malformed(_) | Rejection::InvalidOperation(_) => {
                            Reply::BadRequest(text)
                        }
                        _ => Reply::Conflict(text),
                    },
                );
            }
            Verdict::NotCommitted | Verdict::Unknown => cx.unavailable(*request),
        }
    }
}

/// Validates the operation and returns its resource conversion.
fn judge(
    agent: &Agent,
    used: &Resources,
    principal: Option<&str>,
    operation: &mut Operation,
) -> Result<Conversion, Invalid> {
    let kind = operation.r#type().as_str_name();
    let invalid =
        |error: Invalid| format!("Invalid {kind} operation on agent {}: {error}", agent.id);
    validate::normalize_operation(operation, None).map_err(invalid)?;
    let asker = Asker {
        framework: None,
        principal,
        agent: agent.capabilities,
        total: &agent.total,
        used,
    };
    validate::operation(operation, &asker).map_err(invalid)?;
    remove_creator_of_job_volumes(operation);
    let conversion = conversion(operation).map_err(|error| invalid(error.into()))?;
    Ok(conversion.unallocated())
}

/// A service uses every volume that has its ID, such as one that an operator has adopted for it.
/// With a creator, that volume would also be offered to frameworks.
fn remove_creator_of_job_volumes(operation: &mut Operation) {
    let created = operation.create.iter_mut().flat_map(|it| &mut it.volumes);
    let grown = operation.grow_volume.iter_mut().map(|it| &mut it.volume);
    let shrunk = operation.shrink_volume.iter_mut().map(|it| &mut it.volume);
    let disks = created
        .chain(grown)
        .chain(shrunk)
        .flat_map(|it| &mut it.disk);
    for persistence in disks.flat_map(|disk| &mut disk.persistence) {
        if JobVolumeId::parse(&persistence.id).is_some() {
            persistence.principal = None;
        }
    }
}
