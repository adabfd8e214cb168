//! The CPU affinity and the priority that commands start with. Those of the agent, such as
//! `CPUAffinity=` and `Nice=` of its unit, are meant for the agent alone.

use std::io;

use rustix::process::{getpriority_process, setpriority_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The CPUs that `isolcpus=` has set aside for processes that are pinned to them.
const ISOLATED: &str = "/sys/devices/system/cpu/isolated";

/// Lets the calling thread and its future children use all CPUs that are not isolated. The kernel
/// still keeps them within the cpuset of their cgroup.
pub fn unpin() -> io::Result<()> {
    // The file is missing if /sys is not mounted.
    let isolated = std::fs::read_to_string(ISOLATED).unwrap_or_default();
    let cpus = widened(sched_getaffinity(None)?, &isolated);
    Ok(sched_setaffinity(None, &cpus)?)
}

/// Adds the CPUs that are not in a list such as `2-5,8`.
fn widened(mut cpus: CpuSet, isolated: &str) -> CpuSet {
    let ranges = isolated.trim().split(',').filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse::<usize>().ok()?..=last.parse().ok()?)
    });
    let ranges: Vec<_> = ranges.collect();
    for cpu in (0..CpuSet::MAX_CPU).filter(|cpu| !ranges.iter().any(|it| it.contains(cpu))) {
        cpus.set(cpu);
    }
    cpus
}

/// Gives up a raised priority. A lowered one stays, because only root could raise it again.
pub fn drop_priority() -> io::Result<()> {
    if getpriority_process(None)? < 0 {
        setpriority_process(None, 0)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolated_cpus_are_used_only_if_the_agent_is_pinned_to_them() {
        let mut own = CpuSet::new();
        own.set(3);
        let first_eight = |isolated| {
            let cpus = widened(own, isolated);
            (0..8).filter(|cpu| cpus.is_set(*cpu)).collect::<Vec<_>>()
        };
        assert_eq!(first_eight("\n"), [0, 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(first_eight("2-5,7\n"), [0, 1, 3, 6]);
    }
}
