//! The amounts that waiting jobs have booked on an agent. The tasks of frameworks have no known
//! end, so any of them could delay such a job, and frameworks are offered only the rest.

use std::collections::BTreeSet;

use caprock_model::{Amount, Quantities, Ranges, Resource, Resources, Role, Scalar};

/// What one waiting job needs on one agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Booked {
    /// The job's role.
    pub role: Role,
    /// The amounts, including the number of ports.
    pub amounts: Quantities,
    /// The part of them that has to come from what the guarantees leave free, on any agent.
    pub headroom: Quantities,
    /// The ports that it needs by number.
    pub ports: Ranges,
    /// Whether the job will use revocable resources.
    pub is_borrowed: bool,
    /// The roles whose frameworks come before the job.
    pub exempt: BTreeSet<Role>,
    /// Whether the job also comes before the unmet guarantees of frameworks.
    pub precedes_guarantees: bool,
}

impl Booked {
    /// Returns the part of an agent's free resources that the job needs. A job uses the
    /// reservations of its role first.
    pub fn needed_from(&self, free: &Resources) -> Resources {
        let is_usable = |entry: &&Resource| {
            entry.is_available_to(&self.role)
                && !entry.is_indivisible()
                && !entry.is_shared()
                && (self.is_borrowed || !entry.is_revocable())
        };
        let mut entries: Vec<&Resource> = free.iter().filter(is_usable).collect();
        entries.sort_by_key(|entry| entry.is_unreserved());
        let (mut missing, mut part) = (self.amounts.clone(), Resources::new());
        missing.take(&"ports".into(), Scalar::from_f64(self.ports.count() as f64));
        for entry in entries {
            let name = entry.name();
            let amount = match entry.amount() {
                Amount::Scalar(free) if entry.is_revocable() => {
                    Amount::Scalar(self.amounts.of(name).min(*free))
                }
                Amount::Scalar(free) => {
                    let taken = missing.of(name).min(*free);
                    missing.take(name, taken);
                    Amount::Scalar(taken)
                }
                Amount::Ranges(free) if name.as_str() == "ports" => {
                    let others = free.minus(&self.ports);
                    let any = lowest(&others, missing.of(name).to_f64() as u64);
                    missing.take(name, Scalar::from_f64(any.count() as f64));
                    Amount::Ranges(free.minus(&others).union(&any))
                }
                Amount::Ranges(_) | Amount::Set(_) => continue,
            };
            if !amount.is_empty() {
                part.insert(&entry.with_amount(amount));
            }
        }
        part
    }
}

/// Returns the lowest `count` numbers.
fn lowest(ranges: &Ranges, count: u64) -> Ranges {
    let numbers = ranges.iter().flat_map(|(begin, end)| begin..=end);
    Ranges::new(numbers.take(count as usize).map(|number| (number, number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_needs_its_own_reservations_first_and_its_fixed_ports() {
        let resources = |text| Resources::parse(text, "*").unwrap();
        let booked = Booked {
            role: "a".into(),
            amounts: Quantities::parse("cpus:3;mem:500;ports:3").unwrap(),
            ports: Ranges::new([(15, 15)]),
            ..Booked::default()
        };
        let free = resources("cpus:4;cpus(a):2;cpus(b):8;mem:100;disk:9;ports:[10-19]");
        let expected = resources("cpus:1;cpus(a):2;mem:100;ports:[10-11,15-15]");
        assert_eq!(booked.needed_from(&free), expected);
    }
}
