//! Property: no offer takes a role beyond the limits of its quota.

use caprock_model::role::is_strict_subrole;
use caprock_model::{Quantities, Resource, Resources, Role, Scalar};
use caprock_proto::mesos::v1::Offer;

use super::property::QUOTA;
use crate::world::World;

fn charges(resources: &Resources) -> Quantities {
    let counts = resources
        .iter()
        .filter(|resource| resource.is_unreserved() && !resource.is_revocable());
    let amount = |entry: &Resource| Some((entry.name().clone(), entry.scalar()?));
    counts.filter_map(amount).collect()
}

/// Returns the unreserved resources in the offers to a role and its subroles.
fn offered_to(role: &Role, offers: &[&Offer]) -> Quantities {
    let mut sum = Quantities::new();
    for offer in offers {
        let info = offer.allocation_info.as_ref();
        let Some(to) = info.and_then(|info| info.role.as_deref()).map(Role::from) else {
            continue;
        };
        if (to == *role || is_strict_subrole(&to, role))
            && let Ok(resources) = Resources::from_protos(&offer.resources)
        {
            sum += &charges(&resources);
        }
    }
    sum
}

impl World {
    /// Checks the offers that were made in this step. A limit may be set below what is already used
    /// or offered, which is not revoked, but nothing may be added.
    pub fn judge_quota(&mut self, member: usize, offers: &[&Offer], fresh: &[&Offer]) {
        let registry = &self.members[member].registry;
        let mut found = None;
        for (role, quota) in registry.quotas() {
            let added = offered_to(role, fresh);
            if added.is_empty() {
                continue;
            }
            let mut sum = registry.consumed_quota(role);
            sum += &offered_to(role, offers);
            let beyond = quota
                .limits
                .iter()
                .find(|(name, limit)| added.of(name) > Scalar::default() && sum.of(name) > **limit);
            if let Some((name, limit)) = beyond {
                found = Some(format!(
                    "role {role} may have {limit:?} of {name} and has, with its offers, {sum:?}"
                ));
            }
        }
        if let Some(text) = found {
            self.fail(QUOTA, text);
        }
    }
}
