//! Per-role allocator gauges: shares and offer filters (Mesos:
//! src/master/allocator/mesos/metrics.cpp, src/master/allocator/mesos/sorter/drf/metrics.cpp).

use std::collections::BTreeMap;

use caprock_master_access::reads::{RoleUse, Snapshot};
use caprock_model::{Quantities, Resources, Role};
use caprock_process::metrics::{Family, Values};

static DOMINANT_SHARE: Family = Family {
    name: "allocator_role_dominant_share",
    help: "Dominant resource share of a role, divided by its weight",
};
static OFFER_FILTERS: Family = Family {
    name: "allocator_role_offer_filters",
    help: "Number of active offer filters of the frameworks in a role",
};

/// Adds the gauges of the roles in `uses`. The `excluded` resources do not count towards shares.
pub fn gauges(
    snapshot: &Snapshot,
    uses: &BTreeMap<Role, RoleUse>,
    excluded: &[String],
    values: &mut Values,
) {
    let mut total = Resources::default();
    for agent in snapshot.reachable_agents() {
        total += &agent.total;
    }
    let total = total.quantities();
    let counted = total
        .iter()
        .filter(|(name, _)| !excluded.iter().any(|other| other == name.as_str()));
    let total: Quantities = counted
        .map(|(name, amount)| (name.clone(), amount))
        .collect();
    for (role, used) in uses {
        let label = [("role", role.as_str())];
        let held = (&used.allocated + &used.offered).quantities();
        // This share determines the allocation order of the roles.
        let share = held.dominant_share(&total) / snapshot.registry.weight(role);
        let name = format!("allocator/mesos/roles/{role}/shares/dominant");
        values.set(name, share);
        values.set_labelled(&DOMINANT_SHARE, &label, share);
        let refusals = snapshot.view.refusals.get(role).copied().unwrap_or(0);
        let name = format!("allocator/mesos/offer_filters/roles/{role}/active");
        values.set(name, refusals as f64);
        values.set_labelled(&OFFER_FILTERS, &label, refusals as f64);
    }
}
