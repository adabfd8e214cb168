//! Gauges of quotas, by role and resource.

use std::collections::BTreeMap;

use caprock_master_access::Caller;
use caprock_master_access::reads::{RoleUse, Snapshot};
use caprock_model::{Name, Quantities, Role, Scalar};
use caprock_process::metrics::{Family, Values};

static GUARANTEE: Family = Family {
    name: "allocator_role_quota_guarantee",
    help: "Quota guarantee of a role for a resource",
};
static LIMIT: Family = Family {
    name: "allocator_role_quota_limit",
    help: "Quota limit of a role for a resource",
};
static BUSY: Family = Family {
    name: "allocator_role_quota_offered_or_allocated",
    help: "Amount of a resource that is offered or allocated to a role with a quota",
};
static CONSUMED: Family = Family {
    name: "allocator_role_quota_consumed",
    help: "Amount of a resource that counts against a role's quota, including reservations",
};

/// Adds the gauges of the quotas that the caller may see.
pub fn gauges(
    snapshot: &Snapshot,
    uses: &BTreeMap<Role, RoleUse>,
    caller: &Caller,
    values: &mut Values,
) {
    for (role, quota) in snapshot.registry.quotas() {
        if !caller.sees_quota(role.as_str()) || !caller.sees_role(role.as_str()) {
            continue;
        }
        let mut set = |name: &Name, (what, family): (&str, &'static Family), amount: Scalar| {
            let metric = format!("allocator/mesos/quota/roles/{role}/resources/{name}/{what}");
            values.set(metric, amount.to_f64());
            let labels = [("role", role.as_str()), ("resource", name.as_str())];
            values.set_labelled(family, &labels, amount.to_f64());
        };
        for (name, amount) in quota.guarantees.iter() {
            set(name, ("guarantee", &GUARANTEE), amount);
        }
        for (name, limit) in &quota.limits {
            set(name, ("limit", &LIMIT), *limit);
        }
        let (busy, consumed) = uses.get(role).map_or_else(
            || (Quantities::new(), Quantities::new()),
            |used| (used.offered_or_allocated(), used.consumed_with_offers()),
        );
        let limited = quota.limits.keys();
        let guaranteed = quota.guarantees.iter().map(|(name, _)| name);
        for name in guaranteed.chain(limited) {
            set(name, ("offered_or_allocated", &BUSY), busy.of(name));
            set(name, ("consumed", &CONSUMED), consumed.of(name));
        }
    }
}
