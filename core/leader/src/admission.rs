//! Decides whether a request may add to the state or to the queue towards the log. Every protocol
//! is translated to the leader's inputs, so these checks apply to all of them. Calls that free
//! space, such as kills, acknowledgements and teardowns, are never refused for lack of it.

use caprock_model::Role;
use caprock_model::sizes::{self, LARGE_BYTES, StateFull, StateSpace, TooLarge};
use caprock_proto::call::OperatorChange;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::scheduler::{self, OfferConstraints, call::Type};
use caprock_registry::{Framework, Registry};
use prost::Message;

use crate::context::StepContext;
use crate::effect::Reply;
use crate::input::Caller;
use crate::metrics;
use crate::proposals::Proposals;

/// The maximum size of a call that consists only of IDs.
const ID_CALL_BYTES_MAX: usize = 4 << 10;
const ID_REMEDY: &str = "no valid ID is that long";

/// The reason why a request is not admitted.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum NotAdmitted {
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    #[error("No space for new work: {0}")]
    StateFull(#[from] StateFull),
    #[error("Too many large changes are waiting for the log (--max-queue-size); retry later")]
    QueueFull,
}

impl NotAdmitted {
    pub fn metric(self) -> &'static str {
        match self {
            Self::TooLarge(_) => metrics::TOO_LARGE,
            Self::StateFull(_) => metrics::STATE_FULL,
            Self::QueueFull => metrics::QUEUE_FULL,
        }
    }

    /// Counts the refusal, and returns the reply.
    pub fn reply(self, cx: &mut StepContext<'_>) -> Reply {
        cx.metrics.count(self.metric());
        match self {
            Self::TooLarge(_) => Reply::BadRequest(self.to_string()),
            Self::StateFull(_) => Reply::Conflict(self.to_string()),
            Self::QueueFull => Reply::NoSpace(self.to_string()),
        }
    }
}

fn size_of<M: Message>(payload: Option<&M>) -> usize {
    payload.map_or(0, Message::encoded_len)
}

/// Returns whether a role's new quota takes more space than its current one.
fn grows_quota(registry: &Registry, config: &QuotaConfig) -> bool {
    let role = Role::from(config.role.as_str());
    let stored = registry.quota(&role).map(|quota| quota.to_config(&role));
    let is_removal = config.guarantees.is_empty() && config.limits.is_empty();
    !is_removal && config.encoded_len() > size_of(stored.as_ref())
}

impl Proposals {
    /// Returns the space in the state, counting the entries in flight as used.
    pub fn state_space(&self, cx: &StepContext<'_>) -> StateSpace {
        StateSpace {
            used: cx.registry.state_bytes() + self.queued_bytes(),
            quota: cx.config.sizes.state,
        }
    }

    /// Checks that the log's queue has space. The log itself limits the number of small entries.
    fn admit_to_queue(&self, cx: &StepContext<'_>, size: usize) -> Result<(), NotAdmitted> {
        match size > LARGE_BYTES && self.queued_bytes() >= cx.config.sizes.queue {
            true => Err(NotAdmitted::QueueFull),
            false => Ok(()),
        }
    }

    /// Checks a scheduler call as a whole. The operations of an ACCEPT are checked one by one.
    pub fn admit_call(
        &self,
        cx: &StepContext<'_>,
        caller: &Caller,
        framework: &Framework,
        call: &scheduler::Call,
    ) -> Result<(), NotAdmitted> {
        let limits = &cx.config.sizes;
        let ids = |size| Ok(sizes::check("Call", size, ID_CALL_BYTES_MAX, ID_REMEDY)?);
        let roles = |size| {
            limits.check_info("List of roles", size, framework.info_bytes())?;
            self.admit_to_queue(cx, size)
        };
        match call.r#type() {
            Type::Accept => self.admit_to_queue(cx, size_of(call.accept.as_ref())),
            Type::Kill => ids(size_of(call.kill.as_ref())),
            Type::Shutdown => ids(size_of(call.shutdown.as_ref())),
            Type::Acknowledge => ids(size_of(call.acknowledge.as_ref())),
            Type::Revive => roles(size_of(call.revive.as_ref())),
            Type::Suppress => roles(size_of(call.suppress.as_ref())),
            Type::Message => call.message.as_ref().map_or(Ok(()), |message| {
                limits.check_message(&message.data)?;
                ids(message.executor_id.value.len())
            }),
            Type::UpdateFramework => call.update_framework.as_ref().map_or(Ok(()), |update| {
                let described = (&update.framework_info, update.offer_constraints.as_ref());
                self.admit_framework(cx, caller, Some(framework), described)?;
                self.admit_to_queue(cx, update.encoded_len())
            }),
            _ => Ok(()),
        }
    }

    /// Checks a SUBSCRIBE call.
    pub fn admit_subscription(
        &self,
        cx: &StepContext<'_>,
        caller: &Caller,
        subscribe: &scheduler::call::Subscribe,
    ) -> Result<(), NotAdmitted> {
        let info = &subscribe.framework_info;
        let id = info.id.as_ref();
        let known = id.and_then(|id| cx.registry.framework(&id.into()));
        let described = (info, subscribe.offer_constraints.as_ref());
        self.admit_framework(cx, caller, known.map(|it| &**it), described)?;
        self.admit_to_queue(cx, subscribe.encoded_len())
    }

    /// Checks a framework's description. A known framework can resubscribe even at the quota,
    /// because it must be able to kill its tasks.
    fn admit_framework(
        &self,
        cx: &StepContext<'_>,
        caller: &Caller,
        known: Option<&Framework>,
        (info, constraints): (&FrameworkInfo, Option<&OfferConstraints>),
    ) -> Result<(), NotAdmitted> {
        let size = info.encoded_len() + size_of(constraints);
        let stored = known.map(Framework::info_bytes);
        let limits = &cx.config.sizes;
        limits.check_info("FrameworkInfo", size, stored.unwrap_or(0))?;
        let needs_space = stored.is_none_or(|stored| size > stored.max(LARGE_BYTES));
        if needs_space && !caller.is_job_runner {
            self.state_space(cx).admit(size)?;
        }
        Ok(())
    }

    /// Checks an agent's description. `stored` is its size in the registry, if the agent is known.
    pub fn admit_agent(
        &self,
        cx: &StepContext<'_>,
        size: usize,
        stored: Option<usize>,
    ) -> Result<(), NotAdmitted> {
        let limits = &cx.config.sizes;
        limits.check_info("AgentInfo", size, stored.unwrap_or(0))?;
        // Ordinary agents are always admitted, because they bring capacity and running tasks.
        if size > stored.unwrap_or(0).max(LARGE_BYTES) {
            self.state_space(cx).admit(size)?;
        }
        Ok(())
    }

    /// Checks an operator call.
    pub fn admit_operator_call(
        &self,
        cx: &StepContext<'_>,
        change: &OperatorChange,
    ) -> Result<(), NotAdmitted> {
        let size = change.payload_len();
        let adds = match change {
            OperatorChange::ReserveResources(_) | OperatorChange::CreateVolumes(_) => {
                cx.config.sizes.check_info("Operation", size, 0)?;
                true
            }
            OperatorChange::UpdateQuota(call) => {
                let mut configs = call.quota_configs.iter();
                configs.any(|config| grows_quota(cx.registry, config))
            }
            OperatorChange::UpdateWeights(call) => {
                let mut infos = call.weight_infos.iter();
                infos.any(|info| !cx.registry.has_weight(info.role()))
            }
            OperatorChange::SetQuota(_) => true,
            OperatorChange::RemoveQuota(_)
            | OperatorChange::UnreserveResources(_)
            | OperatorChange::DestroyVolumes(_)
            | OperatorChange::GrowVolume(_)
            | OperatorChange::ShrinkVolume(_)
            | OperatorChange::UpdateMaintenanceSchedule(_)
            | OperatorChange::StartMaintenance(_)
            | OperatorChange::StopMaintenance(_)
            | OperatorChange::DrainAgent(_)
            | OperatorChange::DeactivateAgent(_)
            | OperatorChange::ReactivateAgent(_)
            | OperatorChange::MarkAgentGone(_)
            | OperatorChange::Teardown(_) => false,
        };
        if adds {
            self.state_space(cx).admit(size)?;
        }
        self.admit_to_queue(cx, size)
    }
}
