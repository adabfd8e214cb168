//! Frameworks as GET_FRAMEWORKS shows them.

use caprock_master_access::reads::Snapshot;
use caprock_proto::mesos::v1::master::response::get_frameworks;
use caprock_registry::Framework;

use super::fields::Fields;

/// Writes all active and recently removed frameworks.
pub(super) fn write(out: &mut Fields<'_, '_>, snapshot: &Snapshot) {
    let (active, removed) = (snapshot.frameworks(), snapshot.completed_frameworks());
    out.list(("frameworks", 1), active.map(|it| framework(snapshot, it)));
    out.list(
        ("completed_frameworks", 2),
        removed.map(|it| framework(snapshot, it)),
    );
}

/// Converts one framework to its GET_FRAMEWORKS form.
pub fn framework(snapshot: &Snapshot, framework: &Framework) -> get_frameworks::Framework {
    let connected = snapshot.is_connected(framework);
    let offers = snapshot.offers_of(&framework.id);
    get_frameworks::Framework {
        framework_info: snapshot.shown_framework_info(framework),
        active: connected,
        connected,
        recovered: is_recovered(framework),
        registered_time: Some(framework.registered_at.to_proto()),
        reregistered_time: framework.reregistered_at.map(|at| at.to_proto()),
        unregistered_time: framework.unregistered_at.map(|at| at.to_proto()),
        offers: offers.iter().map(|offer| offer.to_proto()).collect(),
        inverse_offers: snapshot.inverse_offers_of(&framework.id),
        allocated_resources: snapshot.shown_resources(&snapshot.used_by(&framework.id)),
        offered_resources: snapshot.shown_resources(&snapshot.offered_to(&framework.id)),
        offer_constraints: framework.constraints.as_deref().cloned(),
    }
}

/// Returns whether a framework is known only from agent reports and has never subscribed.
pub fn is_recovered(framework: &Framework) -> bool {
    !framework.subscribed && framework.deadline.is_none() && !framework.is_completed()
}
