//! The ports that tasks have recently freed on an agent.
//!
//! Proxies and DNS caches send requests to a port for a while after its task has exited, so jobs
//! take these ports last. Every master derives them from the entries that it applies, and a new
//! leader therefore knows them. They never decide the outcome of an entry, and are not part of
//! snapshots or of the digest.

use caprock_model::Ranges;

/// The two latest generations of freed ports. A generation is complete when it has a quarter of the
/// agent's ports, so a port rests until that many others have been freed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FreedPorts {
    newer: Ranges,
    older: Ranges,
}

impl FreedPorts {
    /// Records freed ports on an agent that has `total` of them.
    pub fn add(&mut self, ports: &Ranges, total: u64) {
        if self.newer.count() >= total / 4 {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer = self.newer.union(ports);
    }

    /// Divides free ports into three groups, of which the first has rested longest.
    pub fn by_rest(&self, free: &Ranges) -> [Ranges; 3] {
        let not_newer = free.minus(&self.newer);
        let rested = not_newer.minus(&self.older);
        let (older, newer) = (not_newer.minus(&rested), free.minus(&not_newer));
        [rested, older, newer]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_rests_while_a_quarter_of_the_others_are_used() {
        let (all, mut freed) = (Ranges::new([(1, 100)]), FreedPorts::default());
        let mut taken = Vec::new();
        for _ in 0..1_000 {
            let (port, _) = freed.by_rest(&all)[0].iter().next().unwrap();
            assert!(!taken.iter().rev().take(25).any(|it| *it == port));
            taken.push(port);
            freed.add(&Ranges::new([(port, port)]), all.count());
        }
    }
}
