//! The roles in use, with their frameworks and resources.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::role::{ANY, ancestors};
use caprock_model::{FrameworkId, Quantities, Resources, Role};
use caprock_proto::mesos::v1;
use caprock_proto::mesos::v1::master::response::GetRoles;

use super::Snapshot;

/// Resources that GET_ROLES counts.
const COUNTED: [&str; 4] = ["cpus", "mem", "disk", "gpus"];

/// A role's frameworks and resources. The resources include those of its subroles (Mesos:
/// RoleResourceBreakdown in src/master/readonly_handler.cpp).
#[derive(Debug, Clone, Default)]
pub struct RoleUse {
    /// The frameworks subscribed to exactly this role.
    pub frameworks: BTreeSet<FrameworkId>,
    pub allocated: Resources,
    pub offered: Resources,
    pub reserved: Resources,
}

impl RoleUse {
    /// Returns the quota consumption shown to operators: reservations plus other non-revocable
    /// resources in use.
    pub fn consumed(&self) -> Quantities {
        self.reserved.quantities() + &charged(&self.allocated)
    }

    /// Returns the quota consumption used by the allocator, which also includes offers.
    pub fn consumed_with_offers(&self) -> Quantities {
        self.consumed() + &charged(&self.offered)
    }

    /// Returns the non-revocable resources that are in use or offered.
    pub fn offered_or_allocated(&self) -> Quantities {
        let held = &self.allocated + &self.offered;
        held.non_revocable().quantities()
    }

    fn add(&mut self, below: &RoleUse) {
        self.allocated += &below.allocated;
        self.offered += &below.offered;
        self.reserved += &below.reserved;
    }
}

fn charged(resources: &Resources) -> Quantities {
    resources.unreserved().non_revocable().quantities()
}

/// Returns the usage of the allowed roles if `--roles` is set, or otherwise of every known role and
/// its ancestors (Mesos: src/master/master.cpp `Master::knownRoles`).
pub fn role_uses(snapshot: &Snapshot, whitelist: Option<&[String]>) -> BTreeMap<Role, RoleUse> {
    let mut uses: BTreeMap<Role, RoleUse> = BTreeMap::new();
    for framework in snapshot.registry.frameworks() {
        for role in &framework.roles {
            let used = uses.entry(role.clone()).or_default();
            used.frameworks.insert(framework.id.clone());
        }
    }
    for (_, resources) in snapshot.all_used() {
        for (role, allocated) in resources.allocations() {
            uses.entry(role).or_default().allocated += &allocated;
        }
    }
    for (_, resources) in snapshot.all_offered() {
        for (role, offered) in resources.allocations() {
            uses.entry(role).or_default().offered += &offered;
        }
    }
    for agent in snapshot.reachable_agents() {
        for (role, reserved) in agent.total.reservations() {
            uses.entry(role).or_default().reserved += &reserved;
        }
    }
    let registry = &snapshot.registry;
    let quotas = registry.quotas().map(|(role, _)| role);
    for role in quotas.chain(registry.weights().map(|(role, _)| role)) {
        uses.entry(role.clone()).or_default();
    }
    for (role, own) in uses.clone() {
        for ancestor in ancestors(role.as_str()) {
            uses.entry(Role::from(ancestor)).or_default().add(&own);
        }
    }
    if let Some(whitelist) = whitelist {
        // The default role is always allowed.
        let listed = || whitelist.iter().map(String::as_str).chain([ANY]);
        for role in listed() {
            uses.entry(Role::from(role)).or_default();
        }
        uses.retain(|role, _| listed().any(|listed| listed == role.as_str()));
    }
    uses
}

/// Returns all roles as GET_ROLES shows them.
pub fn roles(snapshot: &Snapshot, whitelist: Option<&[String]>) -> GetRoles {
    let roles = role_uses(snapshot, whitelist)
        .into_iter()
        .map(|(role, used)| v1::Role {
            name: role.to_string(),
            weight: snapshot.registry.weight(&role),
            frameworks: used.frameworks.iter().map(FrameworkId::to_proto).collect(),
            resources: scalars(&(&used.allocated + &used.offered)),
        });
    GetRoles {
        roles: roles.collect(),
    }
}

fn scalars(resources: &Resources) -> Vec<v1::Resource> {
    let counted = COUNTED.iter().map(|name| (*name, resources.scalar(name)));
    counted
        .filter(|(_, amount)| amount.0 > 0)
        .map(|(name, amount)| v1::Resource {
            name: name.to_owned(),
            r#type: v1::value::Type::Scalar as i32,
            scalar: Some(v1::value::Scalar {
                value: amount.to_f64(),
            }),
            ..v1::Resource::default()
        })
        .collect()
}
