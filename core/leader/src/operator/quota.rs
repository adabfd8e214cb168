//! UPDATE_QUOTA, SET_QUOTA and REMOVE_QUOTA (Mesos: src/master/quota_handler.cpp). This module
//! validates and commits a change, and rescinds conflicting offers. The allocator reads quotas from
//! the registry, so the change takes effect on its next run.

use std::collections::BTreeMap;

use caprock_model::role::is_within;
use caprock_model::validate::quota::{config_of_request, quota_configs, quota_request};
use caprock_model::{OfferId, Quantities, Role};
use caprock_proto::caprock::registry::update_quotas::Presence;
use caprock_proto::caprock::registry::{UpdateQuotas, entry::Command};
use caprock_proto::mesos::v1::master::call;
use caprock_proto::mesos::v1::master::call::update_quota::Mask;
use caprock_proto::mesos::v1::quota::{QuotaConfig, QuotaRequest};
use caprock_proto::mesos::v1::value::Scalar;
use caprock_registry::{Quota, Registry, Rejection};

use crate::context::StepContext;
use crate::effect::Reply;
use crate::input::{ProposalId, RequestId};
use crate::operator::caller::OperatorCaller;
use crate::proposals::{Doubt, Pending, Verdict};
use crate::state::LeaderState;

/// A quota update that is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingQuota {
    pub request: RequestId,
    form: Form,
    roles: Vec<Role>,
}

/// The call that requested the update. Each call words the same errors differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Update,
    Set,
    Remove,
}

impl LeaderState {
    pub(super) fn update_quota(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        mut call: call::UpdateQuota,
    ) {
        if let Some(mask) = &call.mask {
            // Only this leader writes, so the registry is current unless a change is on its way.
            if self.proposals.changes_quotas() {
                let text = "Another change of a quota is in progress; retry later";
                return cx.reply(caller.request, Reply::Unavailable(text.to_owned()));
            }
            for config in &mut call.quota_configs {
                *config = merged(cx.registry, config, mask);
            }
        }
        let known = |role: &str| cx.config.allows_role(role);
        if let Err(error) = quota_configs(&call.quota_configs, known) {
            return cx.reply(caller.request, Reply::BadRequest(error.0));
        }
        if call.quota_configs.is_empty() {
            return cx.reply(caller.request, Reply::Ok);
        }
        // What an earlier call has forced must not make a change of the other part need force.
        let (checked, mask) = (!call.force(), call.mask.as_ref());
        let update = UpdateQuotas {
            configs: call.quota_configs,
            presence: Presence::Any.into(),
            within_capacity: checked && mask.is_none_or(|it| !it.guarantees.is_empty()),
            within_limits: checked && mask.is_none_or(|it| !it.limits.is_empty()),
        };
        self.propose_quotas(cx, caller, Form::Update, update);
    }

    pub(super) fn set_quota(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        wanted: &QuotaRequest,
    ) {
        if let Err(error) = quota_request(wanted, |role| cx.config.allows_role(role)) {
            return cx.reply(caller.request, Reply::BadRequest(error.0));
        }
        let update = UpdateQuotas {
            configs: vec![config_of_request(wanted)],
            presence: Presence::Absent.into(),
            within_capacity: !wanted.force(),
            within_limits: false,
        };
        self.propose_quotas(cx, caller, Form::Set, update);
    }

    pub(super) fn remove_quota(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        role: String,
    ) {
        let nothing = QuotaConfig {
            role,
            ..QuotaConfig::default()
        };
        let update = UpdateQuotas {
            configs: vec![nothing],
            presence: Presence::Present.into(),
            ..UpdateQuotas::default()
        };
        self.propose_quotas(cx, caller, Form::Remove, update);
    }

    /// Proposes a quota update unless the registry would reject it now. The registry validates it
    /// again when it is applied.
    fn propose_quotas(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        form: Form,
        update: UpdateQuotas,
    ) {
        if let Err(rejection) = cx.registry.check_quotas(&update) {
            return cx.reply(caller.request, refusal(form, &rejection));
        }
        let roles = update.configs.iter().map(|config| Role::from(&config.role));
        let pending = PendingQuota {
            request: caller.request,
            form,
            roles: roles.collect(),
        };
        let command = Command::UpdateQuotas(update);
        self.proposals
            .propose_operator_call(cx, caller, command, Pending::Quota(pending));
    }

    pub(crate) fn quota_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        pending: &PendingQuota,
        verdict: &Verdict,
    ) {
        match verdict {
            Verdict::Applied(..) => {
                cx.reply(pending.request, Reply::Ok);
                for role in &pending.roles {
                    self.enforce_quota(cx, role);
                }
                self.allocation.request_allocation(cx);
            }
            Verdict::Rejected(rejection) => {
                cx.reply(pending.request, refusal(pending.form, rejection));
            }
            Verdict::NotCommitted => cx.unavailable(pending.request),
            Verdict::Unknown => {
                cx.unavailable(pending.request);
                self.proposals.doubt(proposal, Doubt::Quota);
            }
        }
    }

    /// Rescinds the role's offers that exceed its limits, and enough of other roles' offers to
    /// cover its unmet guarantee. As in Mesos, free resources are not counted, because they may be
    /// headroom for other guarantees. No filter is set, so the next run may offer the resources to
    /// any eligible framework.
    fn enforce_quota(&mut self, cx: &mut StepContext<'_>, role: &Role) {
        let Some(quota) = cx.registry.quota(role) else {
            return;
        };
        let mut charged = self.charged(cx.registry, role);
        for (id, amounts) in self.charged_offers(|other| is_within(other, role)) {
            if quota.allows(&charged) {
                break;
            }
            if exceeds(quota, &charged, &amounts) {
                self.offer_handler().rescind(cx, &id);
                charged -= &amounts;
            }
        }
        let mut missing = quota.guarantees.clone();
        missing -= &charged;
        for (id, amounts) in self.charged_offers(|other| !is_within(other, role)) {
            if missing.is_empty() {
                break;
            }
            if amounts.iter().any(|(name, _)| !missing.of(name).is_zero()) {
                self.offer_handler().rescind(cx, &id);
                missing -= &amounts;
            }
        }
    }

    /// Returns the quota consumed by each offer to the matching roles.
    fn charged_offers(&self, wanted: impl Fn(&Role) -> bool) -> Vec<(OfferId, Quantities)> {
        let offers = self.offers.iter().filter(|(_, offer)| wanted(&offer.role));
        let amounts = offers.map(|(id, offer)| (id.clone(), offer.resources.charged()));
        amounts.collect()
    }
}

/// Returns the current quota of a role, with the resources of the mask taken from a config.
fn merged(registry: &Registry, config: &QuotaConfig, mask: &Mask) -> QuotaConfig {
    let role = Role::from(&config.role);
    let current = registry.quota(&role).cloned().unwrap_or_default();
    let mut merged = current.to_config(&role);
    copy(&mask.guarantees, &config.guarantees, &mut merged.guarantees);
    copy(&mask.limits, &config.limits, &mut merged.limits);
    merged
}

fn copy(names: &[String], from: &BTreeMap<String, Scalar>, to: &mut BTreeMap<String, Scalar>) {
    for name in names {
        match from.get(name) {
            Some(amount) => to.insert(name.clone(), *amount),
            None => to.remove(name),
        };
    }
}

/// Returns whether releasing these amounts would reduce the role's excess over its limits.
fn exceeds(quota: &Quota, charged: &Quantities, amounts: &Quantities) -> bool {
    quota
        .limits
        .iter()
        .any(|(name, limit)| charged.of(name) > *limit && !amounts.of(name).is_zero())
}

/// Builds each call's error reply for a rejection by the registry.
fn refusal(form: Form, rejection: &Rejection) -> Reply {
    match (form, rejection) {
        (
            Form::Update,
            Rejection::QuotaExceedsCapacity { .. } | Rejection::QuotaBelowUse { .. },
        ) => Reply::BadRequest(format!(
            "Invalid QuotaConfig: {rejection} (use 'force' flag to bypass this check)"
        )),
        (Form::Update, _) => Reply::BadRequest(format!("Invalid QuotaConfig: {rejection}")),
        (
            Form::Set,
            Rejection::QuotaExceedsCapacity {
                guarantees,
                capacity,
            },
        ) => Reply::Conflict(format!(
            "Quota guarantees overcommit the cluster (use 'force' to bypass this check): Total \
             quota guarantees '{guarantees}' exceed cluster capacity '{capacity}'"
        )),
        (Form::Set, _) => {
            Reply::BadRequest(format!("Failed to validate set quota request: {rejection}"))
        }
        (Form::Remove, _) => Reply::BadRequest(format!("Failed to remove quota: {rejection}")),
    }
}
