//! Decides whether a request may add to the state or to the queue towards the log. Every protocol
//! is translated to the leader's inputs, so these checks apply to all of them. Calls that free
//! space, such as kills, acknowledgements and teardowns, are never refused for lack of it.

mod in_flight;

use caprock_model::Role;
use caprock_model::account::{self, CLUSTER, Share, Work};
use caprock_model::sizes::{self, LARGE_BYTES, SHORT_TEXT_BYTES, StateFull, TooLarge};
use caprock_proto::call::OperatorChange;
use caprock_proto::caprock::registry::RecordedUpdate;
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

pub(crate) use in_flight::InFlight;

/// The maximum size of a call that consists only of IDs.
const ID_CALL_BYTES_MAX: usize = 4 << 10;
const ID_REMEDY: &str = "no valid ID is that long";

/// The reason why a request is not admitted.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NotAdmitted {
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    #[error("No space for new work: {0}")]
    StateFull(#[from] StateFull),
    #[error("Too many large changes are waiting for the log (--max-queue-size); retry later")]
    QueueFull,
}

impl NotAdmitted {
    pub fn metric(&self) -> &'static str {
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

/// Checks an agent's description. `stored` is its size in the registry, if the agent is known. The
/// quota of the state never keeps an agent out, because it brings capacity and running tasks.
pub(crate) fn admit_agent(
    cx: &StepContext<'_>,
    size: usize,
    stored: Option<usize>,
) -> Result<(), NotAdmitted> {
    let limits = &cx.config.sizes;
    Ok(limits.check_info("AgentInfo", size, stored.unwrap_or(0))?)
}

impl Proposals {
    /// Returns an owner's share of the state, counting the entries in flight as used.
    pub fn share(&self, cx: &StepContext<'_>, owner: &str) -> Share {
        let mut share = cx.registry.accounts().share(owner, cx.config.sizes.state);
        share.own += self.in_flight.of_owner(owner);
        share.used += self.queued_bytes();
        share
    }

    /// Returns whether the state keeps the whole status of an update. `taken` is the size of the
    /// long statuses before it in its batch.
    pub fn admit_status(
        &self,
        cx: &StepContext<'_>,
        update: &RecordedUpdate,
        taken: &mut usize,
    ) -> bool {
        let size = size_of(update.status.as_ref());
        let Some(status) = update.status.as_ref().filter(|_| size > SHORT_TEXT_BYTES) else {
            return true;
        };
        let (framework, task) = (update.framework_id.as_str(), &status.task_id);
        let owner = cx.registry.owner_of_task(&framework.into(), &task.into());
        let fits = self.share(cx, owner).plus(*taken).fits(size, Work::New);
        *taken += if fits { size } else { 0 };
        fits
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
                self.admit_framework(cx, caller, Some(framework), described, Work::New)?;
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
        // A known framework must be able to return, because only it can kill its tasks.
        let work = known.map_or(Work::New, |_| Work::Essential);
        self.admit_framework(cx, caller, known.map(|it| &**it), described, work)?;
        self.admit_to_queue(cx, subscribe.encoded_len())
    }

    /// Checks a framework's description. Only what it grows by needs space.
    fn admit_framework(
        &self,
        cx: &StepContext<'_>,
        caller: &Caller,
        known: Option<&Framework>,
        (info, constraints): (&FrameworkInfo, Option<&OfferConstraints>),
        work: Work,
    ) -> Result<(), NotAdmitted> {
        let size = info.encoded_len() + size_of(constraints);
        let stored = known.map_or(0, Framework::info_bytes);
        cx.config.sizes.check_info("FrameworkInfo", size, stored)?;
        if !caller.is_job_runner {
            let owner = account::of_framework(known.map_or(info, |it| &it.info));
            let growth = size.saturating_sub(stored);
            sizes::admit(&owner, self.share(cx, &owner), growth, work)?;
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
        let work = match change {
            OperatorChange::ReserveResources(_) | OperatorChange::CreateVolumes(_) => {
                cx.config.sizes.check_info("Operation", size, 0)?;
                Some(Work::New)
            }
            OperatorChange::UpdateQuota(call) => {
                let mut configs = call.quota_configs.iter();
                let grows = configs.any(|config| grows_quota(cx.registry, config));
                grows.then_some(Work::Essential)
            }
            OperatorChange::UpdateWeights(call) => {
                let mut infos = call.weight_infos.iter();
                let grows = infos.any(|info| !cx.registry.has_weight(info.role()));
                grows.then_some(Work::Essential)
            }
            OperatorChange::SetQuota(_) => Some(Work::Essential),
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
            | OperatorChange::Teardown(_) => None,
        };
        if let Some(work) = work {
            sizes::admit(CLUSTER, self.share(cx, CLUSTER), size, work)?;
        }
        self.admit_to_queue(cx, size)
    }
}
