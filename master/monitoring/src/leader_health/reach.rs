//! Decides when a leader that has lost its agents transfers leadership. Time is an input.
//!
//! Every agent keeps a session with every master, so the members' numbers of sessions show which
//! one the agents can reach. A successor needs more than twice as many as the leader, so leadership
//! cannot move back while the network stays as it is.

use std::collections::BTreeMap;
use std::time::Duration;

use caprock_master_state::config::MemberId;

/// The interval between polls of the other members.
const PAUSE: Duration = Duration::from_secs(2);
/// How long a member must have had more sessions. When agents fail or return, their sessions with
/// different masters close or open a few seconds apart.
const SUSTAINED: Duration = Duration::from_secs(10);

/// The decisions of one member. Points in time are durations since any fixed moment.
#[derive(Debug)]
pub struct Reach {
    tenure: Duration,
    leads_since: Option<Duration>,
    quiet_until: Duration,
    better_since: BTreeMap<MemberId, Duration>,
}

impl Reach {
    pub fn new(tenure: Duration) -> Self {
        Self {
            tenure,
            leads_since: None,
            quiet_until: Duration::ZERO,
            better_since: BTreeMap::new(),
        }
    }

    /// Returns whether to poll the other members, given this member's sessions and the number of
    /// registered agents.
    pub fn check(&mut self, now: Duration, leads: bool, sessions: u64, agents: u64) -> bool {
        self.leads_since = leads.then(|| self.leads_since.unwrap_or(now));
        let lacks_agents = leads && sessions * 2 < agents;
        if !lacks_agents {
            self.better_since.clear();
        }
        lacks_agents && now >= self.quiet_until
    }

    /// Returns the successor and its sessions, given the sessions of the members that could lead.
    pub fn choose(
        &mut self,
        now: Duration,
        sessions: u64,
        others: &[(MemberId, u64)],
    ) -> Option<(MemberId, u64)> {
        self.quiet_until = now + PAUSE;
        let better = others.iter().filter(|(_, theirs)| *theirs > sessions * 2);
        let since = |id| self.better_since.get(&id).copied().unwrap_or(now);
        let ripe = better
            .clone()
            .filter(|(id, _)| now >= since(*id) + SUSTAINED);
        let best = ripe.max_by_key(|(_, theirs)| *theirs).copied();
        self.better_since = better.map(|(id, _)| (*id, since(*id))).collect();
        let best = best.filter(|_| self.leads_since.is_some_and(|at| now >= at + self.tenure));
        if best.is_some() {
            // A failed transfer is not repeated immediately.
            self.better_since.clear();
        }
        best
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second of the first transfer and its target, in a cluster of ten agents whose
    /// members have these sessions over time. Member 1 leads from second 0.
    fn first_transfer(sessions: impl Fn(u64) -> [u64; 3]) -> Option<(u64, MemberId)> {
        let mut reach = Reach::new(Duration::from_secs(30));
        (0..300).find_map(|second| {
            let (now, [own, two, three]) = (Duration::from_secs(second), sessions(second));
            reach.check(now, true, own, 10).then_some(())?;
            let (to, _) = reach.choose(now, own, &[(2, two), (3, three)])?;
            Some((second, to))
        })
    }

    #[test]
    fn leader_without_agents_transfers_to_the_member_with_the_most() {
        let cut = |second| [if second < 100 { 10 } else { 0 }, 7, 10];
        assert_eq!(first_transfer(cut), Some((110, 3)));
        assert_eq!(first_transfer(|_| [1, 10, 0]), Some((30, 2)), "the tenure");
    }

    #[test]
    fn leader_stays_if_no_member_is_much_better_for_long() {
        assert_eq!(first_transfer(|_| [0, 0, 0]), None);
        assert_eq!(first_transfer(|_| [4, 8, 6]), None);
        assert_eq!(first_transfer(|_| [5, 10, 10]), None);
        // All agents fail, and later return. The followers notice the first late, the second early.
        let outage = |second| {
            let sessions = |from, to| 10 * u64::from(!(from..to).contains(&second));
            [sessions(100, 208), sessions(108, 200), sessions(105, 200)]
        };
        assert_eq!(first_transfer(outage), None);
    }
}
