//! Distinguishes event loop delays caused by a stall from those caused by this member's own load.
//!
//! Only the leader serves agents and frameworks, so under load its event loop always has more delay
//! than those of the followers. A successor would have the same load, and would also have to
//! reattach every agent. Leadership is therefore transferred only for delays during which the
//! process got almost no CPU time.

use std::time::Duration;

use caprock_raft_store::Latencies;

/// A delay of up to this multiple of the CPU time used is attributed to load. A process that gets a
/// quarter of a CPU therefore counts as busy, not as stalled.
const DELAY_PER_CPU_TIME: u32 = 4;
/// A probe that takes this long counts in full, because the event loop may be spinning.
const HUNG: Duration = Duration::from_secs(30);

/// A point in time, with the CPU time that the process had used by then.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    pub at: Duration,
    pub cpu: Duration,
}

/// The recent probes of the event loop.
#[derive(Debug, Default)]
pub struct Delays {
    all: Latencies,
    stalls: Latencies,
    begun: Option<Moment>,
}

impl Delays {
    pub fn begin(&mut self, due: Moment) {
        self.all.begin(due.at);
        self.begun = Some(due);
    }

    pub fn end(&mut self, now: Moment) {
        self.all.end(now.at);
        self.stalls.begin(now.at.saturating_sub(self.stall(now)));
        self.stalls.end(now.at);
        self.begun = None;
    }

    /// Discards the probe in flight.
    pub fn discard(&mut self) {
        self.all.discard();
        self.begun = None;
    }

    /// Returns the 99th percentile of the delays.
    pub fn p99(&mut self, now: Duration) -> Duration {
        self.all.p99(now)
    }

    /// Returns the 99th percentile of the delays that this process's own work does not explain.
    pub fn stall_p99(&mut self, now: Moment) -> Duration {
        self.stalls.p99(now.at).max(self.stall(now))
    }

    /// Returns the unexplained delay of the probe in flight.
    pub fn stall(&self, now: Moment) -> Duration {
        let Some(begun) = self.begun else {
            return Duration::ZERO;
        };
        let delay = now.at.saturating_sub(begun.at);
        if delay >= HUNG {
            return delay;
        }
        delay.saturating_sub(now.cpu.saturating_sub(begun.cpu) * DELAY_PER_CPU_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::super::policy::{Cause, Limits, Policy, Reading};
    use super::*;

    /// Returns the leader's verdict during a minute in which each probe takes `delay_s` seconds and
    /// the process gets this percentage of a CPU.
    fn verdict(delay_s: u64, cpu_percent: u64) -> Option<Cause> {
        let mut policy = Policy::new(Limits {
            fsync: Duration::from_millis(500),
            loop_delay: Duration::from_secs(1),
            tenure: Duration::from_secs(30),
        });
        let mut delays = Delays::default();
        (0..60).find_map(|second| {
            let now = Moment {
                at: Duration::from_secs(second),
                cpu: Duration::from_millis(second * cpu_percent * 10),
            };
            if second % delay_s == 0 {
                delays.end(now);
                delays.begin(now);
            }
            let reading = Reading {
                fsync: Duration::ZERO,
                loop_delay: delays.stall_p99(now),
            };
            policy.check(now.at, true, reading)
        })
    }

    #[test]
    fn busy_leader_stays() {
        assert_eq!(verdict(2, 100), None);
        assert_eq!(verdict(2, 30), None);
        assert_eq!(verdict(20, 150), None);
    }

    #[test]
    fn starved_blocked_or_spinning_leader_looks_for_a_successor() {
        assert_eq!(verdict(2, 5), Some(Cause::Loop));
        assert_eq!(verdict(100, 0), Some(Cause::Loop));
        assert_eq!(verdict(100, 100), Some(Cause::Loop));
    }
}
