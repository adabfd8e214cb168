//! The least capacity in which any scheduler could do a given amount of work.
//!
//! This is the bound L2 of Martello and Toth for bin packing. For a size `s` of at most half an
//! agent, a task that leaves less than `s` counts as a whole agent, and a task smaller than `s`
//! counts as nothing. The tasks on one agent then never count as more than that agent, wherever and
//! whenever they run.

use std::collections::BTreeMap;

/// Returns the CPU seconds that agents must provide for these seconds of tasks of each size.
pub fn least_capacity(seconds: &BTreeMap<usize, f64>, agent_cpus: usize) -> f64 {
    let capacity = |smallest: usize| {
        let counted = seconds.range(smallest..).map(|(cpus, seconds)| {
            let is_alone = cpus + smallest > agent_cpus;
            seconds * if is_alone { agent_cpus } else { *cpus } as f64
        });
        counted.sum()
    };
    (0..=agent_cpus / 2).map(capacity).fold(0.0, f64::max)
}
