//! Filters and projections of a resource collection: by role, by kind, by name, and as quantities.

use std::collections::BTreeMap;

use super::{Amount, Name, Quantities, Ranges, Resource, Resources, Scalar};
use crate::role::Role;

impl Resources {
    /// Returns the entries for which the predicate holds. Nothing is copied if it holds for all.
    pub fn filter(&self, mut predicate: impl FnMut(&Resource) -> bool) -> Resources {
        let Some(first_out) = self.iter().position(|entry| !predicate(entry)) else {
            return self.clone();
        };
        let (kept, rest) = self.entries().split_at(first_out);
        let rest = rest[1..].iter().filter(|&entry| predicate(entry));
        Self::from_ordered(kept.iter().chain(rest).cloned().collect())
    }

    /// Splits the entries into those that match the predicate and those that do not.
    pub fn partition(&self, predicate: impl FnMut(&Resource) -> bool) -> (Resources, Resources) {
        let mut predicate = predicate;
        let (yes, no): (Vec<_>, Vec<_>) = self.iter().cloned().partition(|entry| predicate(entry));
        (Self::from_ordered(yes), Self::from_ordered(no))
    }

    /// Returns the resources allocated to one role.
    pub fn allocated_to(&self, role: &str) -> Resources {
        self.with_allocation(Some(&Role::from(role)))
    }

    /// Returns the resources in unallocated form.
    pub fn unallocated(&self) -> Resources {
        self.with_allocation(None)
    }

    /// Returns the resources with this allocation on every entry.
    pub fn with_allocation(&self, role: Option<&Role>) -> Resources {
        let Some(first) = self.entries().first() else {
            return Resources::new();
        };
        let changed = self.iter().map(|entry| entry.with_allocation(role));
        let old = first.allocation.as_ref();
        if self.iter().all(|entry| entry.allocation.as_ref() == old) {
            if old == role {
                return self.clone();
            }
            // Replacing a uniform allocation affects neither the order nor merging.
            return Self::from_ordered(changed.collect());
        }
        changed.collect()
    }

    /// Groups the resources by allocation role. Unallocated entries are omitted.
    pub fn allocations(&self) -> BTreeMap<Role, Resources> {
        let mut parts: BTreeMap<Role, Vec<Resource>> = BTreeMap::new();
        for entry in self {
            if let Some(role) = &entry.allocation {
                parts.entry(role.clone()).or_default().push(entry.clone());
            }
        }
        parts
            .into_iter()
            .map(|(role, part)| (role, Self::from_ordered(part)))
            .collect()
    }

    /// Returns the single role that everything is allocated to, if there is one.
    pub fn allocation_role(&self) -> Option<&Role> {
        let role = self.entries().first()?.allocation.as_ref()?;
        self.iter()
            .all(|entry| entry.allocation.as_ref() == Some(role))
            .then_some(role)
    }

    /// Returns the unreserved resources.
    pub fn unreserved(&self) -> Resources {
        self.filter(Resource::is_unreserved)
    }

    /// Returns the reserved resources.
    pub fn reserved(&self) -> Resources {
        self.filter(|entry| !entry.is_unreserved())
    }

    /// Returns the resources reserved for exactly this role.
    pub fn reserved_to(&self, role: &str) -> Resources {
        self.filter(|entry| {
            entry
                .reservation_role()
                .is_some_and(|reserved| *reserved == *role)
        })
    }

    /// Groups the reserved resources by role.
    pub fn reservations(&self) -> BTreeMap<Role, Resources> {
        let mut parts: BTreeMap<Role, Vec<Resource>> = BTreeMap::new();
        for entry in self {
            if let Some(role) = entry.reservation_role() {
                parts.entry(role.clone()).or_default().push(entry.clone());
            }
        }
        parts
            .into_iter()
            .map(|(role, part)| (role, Self::from_ordered(part)))
            .collect()
    }

    /// Returns the resources that may be offered to this role: unreserved, or reserved for the role
    /// or an ancestor.
    pub fn available_to(&self, role: &str) -> Resources {
        self.filter(|entry| entry.is_available_to(role))
    }

    /// Returns the revocable resources.
    pub fn revocable(&self) -> Resources {
        self.filter(Resource::is_revocable)
    }

    /// Returns the non-revocable resources.
    pub fn non_revocable(&self) -> Resources {
        self.filter(|entry| !entry.is_revocable())
    }

    /// Returns the shared volumes.
    pub fn shared(&self) -> Resources {
        self.filter(Resource::is_shared)
    }

    /// Returns all resources except shared volumes.
    pub fn non_shared(&self) -> Resources {
        self.filter(|entry| !entry.is_shared())
    }

    /// Returns the persistent volumes.
    pub fn persistent_volumes(&self) -> Resources {
        self.filter(Resource::is_persistent_volume)
    }

    /// Returns the entries with scalar amounts.
    pub fn scalars(&self) -> Resources {
        self.filter(|entry| entry.scalar().is_some())
    }

    /// Returns the total scalar amount of a resource, ignoring reservations.
    pub fn scalar(&self, name: &str) -> Scalar {
        self.named(name).filter_map(Resource::scalar).sum()
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &Resource> {
        self.iter().filter(move |entry| entry.name.as_str() == name)
    }

    /// Returns the number of CPUs.
    pub fn cpus(&self) -> Scalar {
        self.scalar("cpus")
    }

    /// Returns the memory in MB.
    pub fn mem(&self) -> Scalar {
        self.scalar("mem")
    }

    /// Returns the disk space in MB.
    pub fn disk(&self) -> Scalar {
        self.scalar("disk")
    }

    /// Returns the number of GPUs.
    pub fn gpus(&self) -> Scalar {
        self.scalar("gpus")
    }

    /// Returns the ports, ignoring reservations.
    pub fn ports(&self) -> Ranges {
        self.ranges("ports")
    }

    /// Returns the union of all ranges of the resource with this name.
    pub fn ranges(&self, name: &str) -> Ranges {
        let mut found = self.named(name).filter_map(|entry| match &entry.amount {
            Amount::Ranges(ranges) => Some(ranges),
            Amount::Scalar(_) | Amount::Set(_) => None,
        });
        let first = found.next().cloned().unwrap_or_default();
        found.fold(first, |union, next| union.union(next))
    }

    /// Returns the names, in order.
    pub fn names(&self) -> Vec<Name> {
        let mut names: Vec<Name> = self.iter().map(|entry| entry.name.clone()).collect();
        names.dedup();
        names
    }

    /// Returns the amount of each scalar resource. Several copies of a shared volume count once.
    pub fn quantities(&self) -> Quantities {
        let scalar = |entry: &Resource| Some((entry.name.clone(), entry.scalar()?));
        self.iter().filter_map(scalar).collect()
    }

    /// Returns the amounts that count against the quota of the allocation role.
    pub fn charged(&self) -> Quantities {
        let charged = self.iter().filter(|entry| entry.counts_against_quota());
        let scalar = |entry: &Resource| Some((entry.name.clone(), entry.scalar()?));
        charged.filter_map(scalar).collect()
    }

    /// Returns the amounts reserved for each role.
    pub fn reserved_quantities(&self) -> BTreeMap<Role, Quantities> {
        let mut reserved: BTreeMap<Role, Quantities> = BTreeMap::new();
        for entry in self {
            if let (Some(role), Some(amount)) = (entry.reservation_role(), entry.scalar()) {
                let sum = reserved.entry(role.clone()).or_default();
                sum.put(entry.name.clone(), amount);
            }
        }
        reserved
    }

    /// Returns the size of every resource: units for scalars, and members for ranges and sets.
    /// Minimum offer sizes are compared with this.
    pub fn counts(&self) -> Quantities {
        self.iter()
            .map(|entry| (entry.name.clone(), entry.amount.count()))
            .collect()
    }
}
