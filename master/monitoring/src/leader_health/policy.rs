//! Decides when a slow leader transfers leadership, and to which member. Time is an input.
//!
//! A change of leader costs more than a short delay, and does not help if all members are slow. A
//! limit must therefore be exceeded for some time, and a leader keeps a minimum tenure. Its
//! successor must be within the limits, up to date, and at least twice as fast. A leader that hangs
//! serves nobody, so it has no minimum tenure.

use std::time::Duration;

use caprock_master_state::config::MemberId;

/// How long a limit must be exceeded.
const SUSTAINED: Duration = Duration::from_secs(2);
/// An event loop that does not respond for this long, and uses almost no CPU time, hangs.
const HANG: Duration = Duration::from_secs(5);
/// The minimum interval between polls of the other members.
const PAUSE: Duration = Duration::from_secs(10);

/// Upper limits; zero disables a limit.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub fsync: Duration,
    pub loop_delay: Duration,
    /// The minimum tenure of a leader.
    pub tenure: Duration,
}

/// A member's measurements: the 99th percentiles of the last ten seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reading {
    pub fsync: Duration,
    pub loop_delay: Duration,
}

/// Which limit a leader exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Disk,
    Loop,
}

impl Cause {
    /// Returns the measured value that belongs to the limit.
    pub fn of(self, reading: Reading) -> Duration {
        match self {
            Self::Disk => reading.fsync,
            Self::Loop => reading.loop_delay,
        }
    }
}

/// Another usable voter that has responded.
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    pub id: MemberId,
    pub reading: Reading,
    /// Unknown if the member has not reported it.
    pub agent_sessions: Option<u64>,
}

/// The decisions of one member. Points in time are durations since any fixed moment.
#[derive(Debug)]
pub struct Policy {
    limits: Limits,
    leads_since: Option<Duration>,
    wrong_since: Option<Duration>,
    hung_since: Option<Duration>,
    quiet_until: Duration,
}

impl Policy {
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            leads_since: None,
            wrong_since: None,
            hung_since: None,
            quiet_until: Duration::ZERO,
        }
    }

    /// Returns the limit that was exceeded.
    pub fn limit(&self, cause: Cause) -> Duration {
        match cause {
            Cause::Disk => self.limits.fsync,
            Cause::Loop => self.limits.loop_delay,
        }
    }

    fn cause(&self, reading: Reading) -> Option<Cause> {
        let causes = [Cause::Disk, Cause::Loop].into_iter();
        let mut over = causes.filter(|cause| {
            let limit = self.limit(*cause);
            !limit.is_zero() && cause.of(reading) > limit
        });
        over.next()
    }

    /// Returns the limit that this leader has exceeded for long enough to look for a successor.
    pub fn check(&mut self, now: Duration, leads: bool, reading: Reading) -> Option<Cause> {
        if !leads {
            self.leads_since = None;
            self.wrong_since = None;
            return None;
        }
        let leads_since = *self.leads_since.get_or_insert(now);
        let Some(cause) = self.cause(reading) else {
            self.wrong_since = None;
            return None;
        };
        let wrong_since = *self.wrong_since.get_or_insert(now);
        let ripe = now >= wrong_since + SUSTAINED
            && now >= leads_since + self.limits.tenure
            && now >= self.quiet_until;
        ripe.then_some(cause)
    }

    /// Works like [`Self::check`], given the time for which the event loop has not responded. That
    /// must be sustained too, because a process that resumes from a pause responds soon.
    pub fn check_hang(&mut self, now: Duration, is_elected: bool, hang: Duration) -> Option<Cause> {
        let limit = self.limits.loop_delay;
        let hangs = is_elected && !limit.is_zero() && hang >= limit.max(HANG);
        self.hung_since = hangs.then(|| self.hung_since.unwrap_or(now));
        let ripe = now >= self.hung_since? + SUSTAINED && now >= self.quiet_until;
        ripe.then_some(Cause::Loop)
    }

    /// Returns the successor, or `None` if this member stays the leader.
    pub fn choose(
        &mut self,
        now: Duration,
        cause: Cause,
        own: Reading,
        others: &[Candidate],
    ) -> Option<MemberId> {
        self.quiet_until = now + PAUSE;
        let better = |other: &&Candidate| {
            self.cause(other.reading).is_none() && cause.of(other.reading) * 2 <= cause.of(own)
        };
        let best = others
            .iter()
            .filter(better)
            .min_by_key(|other| (cause.of(other.reading), other.id));
        best.map(|best| best.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn reading(fsync_ms: u64, loop_ms: u64) -> Reading {
        Reading {
            fsync: Duration::from_millis(fsync_ms),
            loop_delay: Duration::from_millis(loop_ms),
        }
    }

    fn other(id: MemberId, fsync_ms: u64, loop_ms: u64) -> Candidate {
        Candidate {
            id,
            reading: reading(fsync_ms, loop_ms),
            agent_sessions: None,
        }
    }

    fn policy() -> Policy {
        Policy::new(Limits {
            fsync: Duration::from_millis(500),
            loop_delay: Duration::from_millis(1_000),
            tenure: s(30),
        })
    }

    const GOOD: Reading = Reading {
        fsync: Duration::from_millis(3),
        loop_delay: Duration::from_millis(1),
    };

    #[test]
    fn short_spikes_are_ignored() {
        let mut policy = policy();
        assert_eq!(policy.check(s(0), true, GOOD), None);
        assert_eq!(policy.check(s(100), true, reading(900, 1)), None);
        assert_eq!(policy.check(s(101), true, GOOD), None);
        assert_eq!(policy.check(s(102), true, reading(900, 1)), None);
        assert_eq!(policy.check(s(103), true, reading(900, 1)), None);
        let ripe = policy.check(s(104), true, reading(900, 1));
        assert_eq!(ripe, Some(Cause::Disk));
        let stuck = policy.check(s(105), true, reading(2, 1_500));
        assert_eq!(stuck, Some(Cause::Loop));
    }

    #[test]
    fn new_leader_keeps_leadership_for_the_minimum_tenure() {
        let mut policy = policy();
        for now in 0..30 {
            assert_eq!(policy.check(s(now), true, reading(900, 1)), None, "{now}");
        }
        assert_eq!(
            policy.check(s(30), true, reading(900, 1)),
            Some(Cause::Disk)
        );
        // Each period of leadership has its own tenure.
        assert_eq!(policy.check(s(31), false, reading(900, 1)), None);
        for now in 32..62 {
            assert_eq!(policy.check(s(now), true, reading(900, 1)), None, "{now}");
        }
        assert_eq!(
            policy.check(s(62), true, reading(900, 1)),
            Some(Cause::Disk)
        );
    }

    #[test]
    fn leader_that_hangs_has_no_minimum_tenure() {
        let first = |hang: fn(u64) -> u64| {
            let mut policy = policy();
            (0..30).find(|now| policy.check_hang(s(*now), true, s(hang(*now))).is_some())
        };
        assert_eq!(first(|now| now), Some(7));
        assert_eq!(first(|now| now % 5), None);
        // The whole process resumes from a pause.
        assert_eq!(first(|now| if now == 20 { 20 } else { 0 }), None);
    }

    #[test]
    fn other_members_are_polled_at_a_limited_rate() {
        let mut policy = policy();
        let bad = reading(900, 1);
        policy.check(s(0), true, bad);
        assert_eq!(policy.check(s(40), true, bad), Some(Cause::Disk));
        assert_eq!(policy.choose(s(40), Cause::Disk, bad, &[]), None);
        assert_eq!(policy.check(s(49), true, bad), None);
        assert_eq!(policy.check(s(50), true, bad), Some(Cause::Disk));
    }

    #[test]
    fn only_a_much_faster_member_takes_over() {
        let mut policy = policy();
        let bad = reading(900, 1);
        let mut choose = |others: &[Candidate]| policy.choose(s(40), Cause::Disk, bad, others);
        assert_eq!(choose(&[other(2, 5, 2), other(3, 4, 2)]), Some(3));
        // The other member is no faster, or not by enough.
        assert_eq!(choose(&[other(2, 901, 2), other(3, 460, 2)]), None);
        // The other member's disk is fast, but its event loop is slow.
        assert_eq!(choose(&[other(2, 5, 1_200)]), None);
    }

    #[test]
    fn leadership_is_not_transferred_without_limits() {
        let mut policy = Policy::new(Limits {
            fsync: Duration::ZERO,
            loop_delay: Duration::ZERO,
            tenure: Duration::ZERO,
        });
        for now in 0..100 {
            assert_eq!(policy.check(s(now), true, reading(9_000, 9_000)), None);
        }
    }
}
