//! Role quotas and weights. Operators set them, and the leader's allocator enforces them (Mesos:
//! src/master/quota.cpp, src/master/weights.cpp).

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use caprock_model::role::is_within;
use caprock_model::{Name, Quantities, Role, Scalar};
use caprock_proto::caprock::registry::UpdateQuotas;
use caprock_proto::caprock::registry::update_quotas::Presence;
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::{WeightInfo, value};

use crate::Registry;
use crate::outcome::Rejection;

/// The weight of a role for which none is set.
pub const DEFAULT_WEIGHT: f64 = 1.0;

/// The guarantees and limits of a role together with its subroles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// The amounts guaranteed on demand. Omitted resources have no guarantee.
    pub guarantees: Quantities,
    /// The maximum amounts. Omitted resources are unlimited, and zero allows none.
    pub limits: BTreeMap<Name, Scalar>,
}

impl Quota {
    /// Returns whether these amounts are within the limits.
    pub fn allows(&self, amounts: &Quantities) -> bool {
        self.limits
            .iter()
            .all(|(name, limit)| amounts.of(name) <= *limit)
    }

    /// Returns whether the quota has no guarantees or limits.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Converts the quota to a protobuf message for the given role.
    pub fn to_config(&self, role: &Role) -> QuotaConfig {
        let message = |(name, amount): (&Name, Scalar)| {
            let value = amount.to_f64();
            (name.to_string(), value::Scalar { value })
        };
        let limits = self.limits.iter();
        QuotaConfig {
            role: role.to_string(),
            guarantees: self.guarantees.iter().map(message).collect(),
            limits: limits
                .map(|(name, limit)| message((name, *limit)))
                .collect(),
        }
    }
}

impl From<&QuotaConfig> for Quota {
    fn from(config: &QuotaConfig) -> Self {
        let amount = |(name, amount): (&String, &value::Scalar)| {
            (Name::from(name.as_str()), Scalar::from(amount.value))
        };
        Self {
            guarantees: config.guarantees.iter().map(amount).collect(),
            limits: config.limits.iter().map(amount).collect(),
        }
    }
}

/// Formats amounts in alphabetical order by name, as Mesos does.
pub fn amounts_text<'a>(amounts: impl Iterator<Item = (&'a Name, Scalar)>) -> String {
    let mut amounts: Vec<_> = amounts
        .map(|(name, amount)| (name.as_str(), amount))
        .collect();
    amounts.sort_unstable();
    let mut text = String::new();
    for (name, amount) in amounts {
        let separator = if text.is_empty() { "" } else { "; " };
        // Writing to a String cannot fail.
        let _ = write!(text, "{separator}{name}:{amount}");
    }
    match text.is_empty() {
        true => "{}".to_owned(),
        false => text,
    }
}

impl Registry {
    /// Returns the quota of a role.
    pub fn quota(&self, role: &Role) -> Option<&Arc<Quota>> {
        self.quotas.get(role)
    }

    /// Returns the quotas by role.
    pub fn quotas(&self) -> impl Iterator<Item = (&Role, &Arc<Quota>)> {
        self.quotas.iter()
    }

    /// Returns whether no role has a quota.
    pub fn has_no_quota(&self) -> bool {
        self.quotas.is_empty()
    }

    /// Returns the weight of a role.
    pub fn weight(&self, role: &Role) -> f64 {
        self.weights.get(role).copied().unwrap_or(DEFAULT_WEIGHT)
    }

    /// Returns whether a weight was set for a role.
    pub fn has_weight(&self, role: &str) -> bool {
        self.weights.contains_key(role)
    }

    /// Returns the weights that were set, by role.
    pub fn weights(&self) -> impl Iterator<Item = (&Role, f64)> {
        self.weights.iter().map(|(role, weight)| (role, *weight))
    }

    /// Returns the resources reserved for each role on reachable agents.
    pub fn reservations(&self) -> BTreeMap<Role, Quantities> {
        let mut reserved: BTreeMap<Role, Quantities> = BTreeMap::new();
        for agent in self.agents().filter(|agent| agent.is_reachable()) {
            for (role, amounts) in agent.total.reserved_quantities() {
                *reserved.entry(role).or_default() += &amounts;
            }
        }
        reserved
    }

    /// Returns a role's quota consumption: all reservations of the role and its subroles, used or
    /// not, plus their usage of unreserved, non-revocable resources (Mesos: RoleResourceBreakdown
    /// in src/master/readonly_handler.cpp).
    pub fn consumed_quota(&self, role: &Role) -> Quantities {
        let mut consumed = Quantities::new();
        for (owner, reserved) in &self.reservations() {
            if is_within(owner, role) {
                consumed += reserved;
            }
        }
        for framework in self.frameworks() {
            for (user, charged) in &framework.charged {
                if is_within(user, role) {
                    consumed += charged;
                }
            }
        }
        consumed
    }

    /// Returns the capacity available for guarantees: the scalar resources of all reachable agents.
    pub fn quota_capacity(&self) -> Quantities {
        let mut capacity = Quantities::new();
        for agent in self.agents().filter(|agent| agent.is_reachable()) {
            capacity += &agent.total.non_revocable().quantities();
        }
        capacity
    }

    /// Validates a quota update against the current state.
    pub fn check_quotas(&self, update: &UpdateQuotas) -> Result<(), Rejection> {
        let mut quotas: BTreeMap<Role, Quota> = BTreeMap::new();
        for config in &update.configs {
            let (role, quota) = (Role::from(&config.role), Quota::from(config));
            match (update.presence(), self.quota(&role)) {
                (Presence::Absent, Some(_)) => return Err(Rejection::QuotaExists(role)),
                (Presence::Present, None) => return Err(Rejection::NoQuota(role)),
                (Presence::Any | Presence::Absent | Presence::Present, _) => {}
            }
            if update.within_limits {
                self.check_limits(&role, &quota)?;
            }
            quotas.insert(role, quota);
        }
        if !update.within_capacity {
            return Ok(());
        }
        let untouched = self
            .quotas()
            .filter(|(role, _)| !quotas.contains_key(*role));
        let mut guarantees = Quantities::new();
        for quota in untouched.map(|(_, quota)| &**quota).chain(quotas.values()) {
            guarantees += &quota.guarantees;
        }
        let capacity = self.quota_capacity();
        match capacity.contains(&guarantees) {
            true => Ok(()),
            false => Err(Rejection::QuotaExceedsCapacity {
                guarantees: amounts_text(guarantees.iter()),
                capacity: amounts_text(capacity.iter()),
            }),
        }
    }

    fn check_limits(&self, role: &Role, quota: &Quota) -> Result<(), Rejection> {
        if quota.limits.is_empty() {
            return Ok(());
        }
        let consumed = self.consumed_quota(role);
        match quota.allows(&consumed) {
            true => Ok(()),
            false => Err(Rejection::QuotaBelowUse {
                role: role.clone(),
                consumed: amounts_text(consumed.iter()),
                limits: amounts_text(quota.limits.iter().map(|(name, limit)| (name, *limit))),
            }),
        }
    }

    /// Sets a quota, or removes it if it has no guarantees or limits.
    pub(crate) fn put_quota(&mut self, config: &QuotaConfig) {
        let (role, quota) = (Role::from(&config.role), Quota::from(config));
        self.journal.note_rules();
        let before = self.size_of_quota(&role);
        match quota.is_default() {
            true => {
                self.quotas.remove_mut(&role);
            }
            false => self.quotas.insert_mut(role.clone(), Arc::new(quota)),
        }
        let after = self.size_of_quota(&role);
        self.ledger.exchange(before, after);
    }

    pub(crate) fn put_weight(&mut self, info: &WeightInfo) {
        self.journal.note_rules();
        let role = Role::from(info.role());
        if !self.weights.contains_key(&role) {
            let size = crate::ledger::rule_size(role.as_str(), 0);
            self.ledger.exchange(0, size);
        }
        self.weights.insert_mut(role, info.weight);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_round_trips_through_protobuf() {
        let quota = Quota {
            guarantees: Quantities::parse("cpus:0.3;mem:5").unwrap(),
            limits: [("cpus".into(), Scalar(300)), ("gpus".into(), Scalar::ZERO)].into(),
        };
        let role = Role::from("eng");
        assert_eq!(Quota::from(&quota.to_config(&role)), quota);
        assert!(!quota.is_default());
    }

    #[test]
    fn missing_limit_is_unlimited_and_zero_allows_nothing() {
        let quota = Quota {
            limits: [("cpus".into(), Scalar::ZERO)].into(),
            ..Quota::default()
        };
        assert!(quota.allows(&Quantities::parse("mem:1").unwrap()));
        assert!(!quota.allows(&Quantities::parse("cpus:0.001").unwrap()));
    }

    #[test]
    fn amounts_are_written_in_alphabetical_order() {
        let amounts = Quantities::parse("mem:1024;disk:7;cpus:2.5").unwrap();
        assert_eq!(amounts_text(amounts.iter()), "cpus:2.5; disk:7; mem:1024");
        assert_eq!(amounts_text(std::iter::empty()), "{}");
    }
}
