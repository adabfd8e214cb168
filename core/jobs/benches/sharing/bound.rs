//! The utilization that fragmentation allows any scheduler with the same unfinished jobs.
//!
//! No two tasks that need more than half of an agent can share one. At each moment, at most the
//! largest of those tasks can therefore run, one on each agent, beside all smaller tasks. This
//! assumes that running tasks can be moved at no cost, so no real placement can exceed it.

use std::collections::BTreeMap;

use caprock_model::Millis;

/// The changes in the number of unfinished jobs, by time and by their CPUs.
pub type Arrivals = BTreeMap<Millis, BTreeMap<usize, isize>>;

/// Returns the most CPUs that these numbers of tasks of each size can use.
pub fn usable_cpus(tasks: &BTreeMap<usize, isize>, agents: usize, agent_cpus: usize) -> usize {
    let (mut free_agents, mut used) = (agents, 0);
    for (cpus, count) in tasks.iter().rev() {
        let mut count = count.unsigned_abs();
        if 2 * cpus > agent_cpus {
            count = count.min(free_agents);
            free_agents -= count;
        }
        used += cpus * count;
    }
    used.min(agents * agent_cpus)
}
