//! The resources that a task needs, and their selection from an agent's free resources.

use caprock_jobs::spec::Spec;
use caprock_model::{Amount, Name, Quantities, Ranges, Resources, Scalar};
use caprock_registry::FreedPorts;

use super::group;

/// Returns the resources that a task needs, including the number of its ports.
pub(crate) fn demand(spec: &Spec) -> Quantities {
    let mut demand = scalars(spec);
    demand.put("ports".into(), Scalar::from_f64(spec.port_count() as f64));
    demand
}

pub(crate) fn fixed_ports(spec: &Spec) -> Ranges {
    let numbers = spec.named_ports.values().filter_map(|port| port.fixed());
    Ranges::new(numbers.map(|number| (number.into(), number.into())))
}

/// Returns the resources that a task needs, without its ports.
pub(crate) fn scalars(spec: &Spec) -> Quantities {
    let amounts = [
        ("cpus", spec.cpus),
        ("mem", spec.mem.0),
        ("disk", spec.disk.0),
        ("gpus", f64::from(spec.gpus)),
    ];
    let amounts = amounts.map(|(name, amount)| (Name::from(name), Scalar::from_f64(amount)));
    amounts.into_iter().collect::<Quantities>() + &group::overhead(spec)
}

/// Returns the resources that can be divided among tasks: no volumes and no whole disks.
pub(crate) fn divisible(offered: &Resources) -> Resources {
    offered.filter(|entry| !entry.is_indivisible() && !entry.is_shared())
}

/// Returns resources without some ports.
pub(crate) fn without_ports(resources: Resources, ports: &Ranges) -> Resources {
    if ports.is_empty() {
        return resources;
    }
    let mut kept = Resources::new();
    for entry in &resources {
        match entry.amount() {
            Amount::Ranges(ranges) if entry.name().as_str() == "ports" => {
                kept.insert(&entry.with_amount(Amount::Ranges(ranges.minus(ports))));
            }
            _ => {
                kept.insert(entry);
            }
        }
    }
    kept
}

/// Takes a task's resources out of `free`, or nothing if they do not fit. Reserved resources are
/// used first, because other roles cannot use them. The instance's `own` ports come first, and
/// those that were recently freed last. Each of the run's `failures` selects other ports, because a
/// program that the agent does not know may be using one. `total` is all that the agent has.
pub(crate) fn take(
    free: &mut Resources,
    spec: &Spec,
    failures: u32,
    (total, freed): (&Resources, &FreedPorts),
    own: &Ranges,
) -> Option<Resources> {
    let selected = spec.resource_pool.map(|pool| pool.select(free));
    let usable = selected.as_ref().unwrap_or(free);
    let mut taken = select_scalars(usable, &scalars(spec))?;
    let (offered, fixed) = (usable.ports(), fixed_ports(spec));
    let mut ports = fixed.clone();
    if ports.count() < spec.port_count() {
        let automatic = offered.minus(&fixed);
        let others = automatic.minus(own);
        let missing = spec.port_count() - ports.count();
        ports = ports.union(&first(&automatic.minus(&others), missing));
        let spare = others.minus(&automatic_range(&total.ports()));
        let parts = [others.minus(&spare), spare];
        for group in parts.iter().flat_map(|it| freed.by_rest(it)) {
            let missing = spec.port_count() - ports.count();
            ports = ports.union(&choose_ports(&group, missing, failures));
        }
    }
    if !offered.contains(&ports) || ports.count() < spec.port_count() {
        return None;
    }
    for entry in usable
        .iter()
        .filter(|entry| entry.name().as_str() == "ports")
    {
        if let Amount::Ranges(ranges) = entry.amount() {
            let part = ranges.minus(&ranges.minus(&ports));
            taken.insert(&entry.with_amount(Amount::Ranges(part)));
        }
    }
    *free -= &taken;
    Some(taken)
}

pub(super) fn select_scalars(free: &Resources, amounts: &Quantities) -> Option<Resources> {
    let mut taken = Resources::new();
    for (name, amount) in amounts.iter() {
        let mut missing = amount;
        let (reserved, others): (Vec<_>, Vec<_>) = free
            .iter()
            .filter(|entry| entry.name() == name)
            .partition(|entry| !entry.is_unreserved());
        for entry in reserved.into_iter().chain(others) {
            let part = entry.scalar().unwrap_or_default().min(missing);
            taken.insert(&entry.with_amount(Amount::Scalar(part)));
            missing = missing.minus_clamped(part);
        }
        if missing > Scalar::ZERO {
            return None;
        }
    }
    Some(taken)
}

/// Returns the ports that are handed out first. An agent lists its other ranges for jobs that ask
/// for them by number, such as 9092 in `[9092-9093,31000-32000]`.
fn automatic_range(ports: &Ranges) -> Ranges {
    const PORTS_MIN: u64 = 100;
    let large = ports
        .iter()
        .filter(|(begin, end)| end - begin >= PORTS_MIN - 1);
    Ranges::new(large.max())
}

/// Returns `count` numbers, starting at an offset that differs for each number of failures.
fn choose_ports(free: &Ranges, count: u64, failures: u32) -> Ranges {
    // A prime that exceeds the number of ports visits every offset before it repeats one.
    const STRIDE: u64 = 104_729;
    let offset = (u64::from(failures) * STRIDE).checked_rem(free.count());
    let skipped = first(free, offset.unwrap_or(0));
    let upper = first(&free.minus(&skipped), count);
    upper.union(&first(&skipped, count - upper.count()))
}

/// Returns the lowest `count` numbers.
fn first(ranges: &Ranges, mut count: u64) -> Ranges {
    let mut parts = Vec::new();
    for (begin, end) in ranges.iter() {
        if count == 0 {
            break;
        }
        let length = count.min(end - begin + 1);
        parts.push((begin, begin + length - 1));
        count -= length;
    }
    Ranges::new(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_retry_gets_another_port() {
        let free = Ranges::new([(10, 13), (20, 25)]);
        let chosen = (0..10).map(|failures| choose_ports(&free, 1, failures));
        assert_eq!(
            chosen.fold(Ranges::default(), |all, one| all.union(&one)),
            free
        );
        assert_eq!(choose_ports(&free, 10, 3), free);
    }

    #[test]
    fn reserved_resources_are_taken_first_and_atomically() {
        let text = "cpus(jobs):1;cpus:4;mem:100;ports:[10-11,20-29]";
        let mut free = Resources::parse(text, "*").unwrap();
        let (mut spec, freed) = (Spec::new("a", "true"), FreedPorts::default());
        let none = Ranges::default();
        (spec.cpus, spec.mem.0, spec.ports) = (2.0, 50.0, 3);
        let taken = take(&mut free, &spec, 0, (&Resources::new(), &freed), &none).unwrap();
        let expected = Resources::parse("cpus(jobs):1;cpus:1;mem:50;ports:[10-11,20-20]", "*");
        assert_eq!(taken, expected.unwrap());
        let left = free.clone();
        spec.mem.0 = 51.0;
        assert!(take(&mut free, &spec, 0, (&Resources::new(), &freed), &none).is_none());
        (spec.mem.0, spec.ports) = (50.0, 10);
        assert!(take(&mut free, &spec, 0, (&Resources::new(), &freed), &none).is_none());
        assert_eq!(free, left);
    }
}
