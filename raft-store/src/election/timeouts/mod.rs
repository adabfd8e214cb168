//! Adapts the election timeout to measured delays, and keeps leases safe when the members' timers
//! differ. See ADR 11.
//!
//! ```text
//!   leader ──── append: "my timeout is T" (`estimate`) ────► follower: no vote for T (`promise`)
//!      ▲                                                        │
//!      └─────── response: "I guarantee at most P" ◄─────────────┘
//!   lease = the shortest of T, P and the leader's own limit, from the time of sending
//! ```
//!
//! openraft has one fixed lease. Under an adaptive timeout this module decides instead: no vote
//! leaves this member, for itself or for another, while a promise lasts. Once the promise has
//! expired, it ends openraft's lease.

mod estimate;
mod promise;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::TransferLeaderRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::engine::state_machine::Raft;
use crate::engine::types::{TypeConfig, Vote};
use crate::faults::{self, Fault};
use crate::lease::acks::Acks;
use crate::lease::followed_at;
use crate::{MemberId, Options};
use estimate::Estimate;
use promise::Promise;

/// The interval between samples.
const TICK: Duration = Duration::from_millis(20);
/// A timer that is later than this shows that the process was stalled.
const STALL: Duration = Duration::from_millis(5);
/// How long a vote request may wait for this member's promise not to vote to expire. The wait is
/// needed because the leader's last message reaches the followers at slightly different times.
const VOTE_WAIT: Duration = Duration::from_millis(40);
/// How long a member does not campaign after another candidate's pre-vote.
const DEFERENCE: Duration = Duration::from_millis(60);
/// How many more heartbeats may be missed after a fixed lease while the connection is still open.
const HEARTBEATS_LATE: u32 = 2;

/// This member's election timeout, as a leader and as a follower.
#[derive(Debug)]
pub(crate) struct Timeouts {
    is_adaptive: bool,
    /// The longest lease that this member holds or guarantees.
    lease: Duration,
    /// The silence after which a follower with fixed timers starts an election.
    fixed: Duration,
    /// The timeout that this member states as a leader, if it is adaptive.
    estimated_ms: AtomicU64,
    promise: Mutex<Promise>,
    deferred_until: Mutex<Instant>,
    /// When the leases that this member's previous process has guaranteed expire.
    inherited_until: Instant,
}

impl Timeouts {
    /// Creates the timeouts of a member whose previous process guaranteed a lease of `inherited`.
    pub(crate) fn new(options: &Options, inherited: Duration) -> Self {
        let lease = Duration::from_millis(options.lease_ms());
        Self {
            is_adaptive: options.adaptive_timeout,
            lease,
            fixed: lease + Duration::from_millis(options.heartbeat_ms) * HEARTBEATS_LATE,
            estimated_ms: AtomicU64::new(milliseconds(estimate::INITIAL)),
            promise: Mutex::default(),
            deferred_until: Mutex::new(Instant::now()),
            inherited_until: Instant::now() + inherited,
        }
    }

    /// Returns the timeout for a leader's next message, or 0 if its timers are fixed.
    pub(crate) fn stated_ms(&self) -> u64 {
        match self.is_adaptive {
            true => self.estimated_ms.load(Ordering::Relaxed),
            false => 0,
        }
    }

    /// Returns the longest lease that this member guarantees as a follower, even across a restart.
    pub(crate) fn guaranteed_ms(&self) -> u64 {
        milliseconds(self.lease)
    }

    /// Returns the lease that one response gives a leader, which states 0 if its timers are fixed.
    /// The lease is shortened by a tenth, because the members' clocks may run at different speeds.
    pub(crate) fn lease_from(&self, stated_ms: u64, guaranteed_ms: u64) -> Duration {
        let stated = (stated_ms != 0).then_some(stated_ms);
        let guaranteed = (!faults::is(Fault::GuaranteeIgnored)).then_some(guaranteed_ms);
        let limits = stated.into_iter().chain(guaranteed);
        let limits = limits.map(Duration::from_millis);
        limits.fold(self.lease, Duration::min) * 9 / 10
    }

    /// Returns the longest lease that this member can hold.
    pub(crate) fn longest_lease(&self) -> Duration {
        self.lease_from(0, self.guaranteed_ms())
    }

    /// Records a leader's message. Call it before openraft can acknowledge the message.
    pub(crate) fn heard(&self, term: u64, leader: MemberId, stated_ms: u64) {
        let is_stated = self.is_adaptive && stated_ms != 0;
        // The limit is at least as long as the lease that this member guarantees, and keeps a
        // faulty leader from blocking elections.
        let limit = self.lease.max(estimate::MAX);
        let timeout = is_stated.then(|| Duration::from_millis(stated_ms).min(limit));
        self.promise
            .lock()
            .renew(term, leader, timeout, Instant::now());
    }

    /// Records that the leader of this term has resigned or is transferring leadership.
    pub(crate) fn released(&self, term: u64) {
        self.promise.lock().release(term);
    }

    /// Records that the leader's connection has closed. From then on, the promise not to vote lasts
    /// only as long as the guaranteed lease.
    pub(crate) fn disconnected(&self) {
        if let Some(given) = &mut self.promise.lock().given {
            given.until = given.until.min(given.heard + self.lease);
        }
    }

    /// Returns whether the promise not to vote expires sooner than a fixed timeout would.
    pub(crate) fn is_short(&self) -> bool {
        let given = self.promise.lock().given;
        given.is_some_and(|given| given.until < given.heard + self.fixed)
    }

    /// Records that the silent leader's process is still running. The leader then gets as much time
    /// as it would with fixed timers.
    pub(crate) fn leader_is_alive(&self) {
        if let Some(given) = &mut self.promise.lock().given {
            given.until = given.until.max(given.heard + self.fixed);
        }
    }

    /// Returns the remaining time of the promise not to vote, or `None` if fixed timers apply.
    pub(crate) fn promise_left(&self) -> Option<Duration> {
        let given = self.promise.lock().given?;
        Some(given.until.duration_since(Instant::now()))
    }

    /// Returns the silence after which a follower with fixed timers starts an election.
    pub(crate) fn fixed(&self) -> Duration {
        self.fixed
    }

    /// Returns the election timeout that applies to the current leader.
    pub(crate) fn current(&self, leads: bool) -> Duration {
        match leads && self.is_adaptive {
            true => Duration::from_millis(self.stated_ms()),
            false => self
                .promise
                .lock()
                .given
                .map_or(self.fixed, |it| it.timeout),
        }
    }

    /// Returns whether this member may vote in this term now. Every vote passes this check, also
    /// the member's own in an election that openraft starts although elections are disabled.
    pub(crate) fn may_vote(&self, term: u64) -> bool {
        let now = Instant::now();
        let has_outlasted = now >= self.inherited_until || faults::is(Fault::CampaignEarly);
        has_outlasted && self.promise.lock().forbids_for(term, now).is_zero()
    }

    /// Checks like `may_vote`, but waits for a promise that is about to expire.
    pub(crate) async fn may_vote_soon(&self, term: u64) -> bool {
        let left = self.promise.lock().forbids_for(term, Instant::now());
        if !left.is_zero() && left <= VOTE_WAIT {
            sleep(left).await;
        }
        self.may_vote(term)
    }

    /// Lets another candidate finish its election. Otherwise openraft, whose lease has ended, would
    /// start an election of its own and split the vote.
    pub(crate) fn defer_to_candidate(&self) {
        if self.promise_left().is_some() {
            *self.deferred_until.lock() = Instant::now() + DEFERENCE;
        }
    }

    /// Returns whether this member may ask for pre-votes in this term now.
    pub(crate) fn may_campaign(&self, term: u64) -> bool {
        self.may_vote(term) && *self.deferred_until.lock() <= Instant::now()
    }

    /// Ends openraft's lease if the promise not to vote has expired, in the same way as a
    /// `resignation`. For the rest of the term, only the followers' promises prevent an election
    /// while the leader is alive.
    pub(crate) async fn end_engine_lease(&self, raft: &Raft) -> Result<(), Fatal<TypeConfig>> {
        let given = self.promise.lock().given;
        let Some(given) = given.filter(|given| given.until <= Instant::now()) else {
            return Ok(());
        };
        let vote = Vote::new_committed(given.term, given.leader);
        let request = TransferLeaderRequest::new(vote, given.leader, None);
        // Only the target of a transfer can refuse it.
        raft.handle_transfer_leader(request).await.map(drop)
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Measures delays while this member leads, and its own stalls while it follows.
pub(crate) async fn run(timeouts: Arc<Timeouts>, raft: Raft, acks: Arc<Acks>) {
    if !timeouts.is_adaptive {
        return;
    }
    let metrics = raft.metrics();
    let (mut term, mut since, mut estimate) = (0, Instant::now(), Estimate::default());
    loop {
        let due = Instant::now() + TICK;
        sleep_until(due).await;
        let now = Instant::now();
        if now > due + STALL {
            timeouts.promise.lock().excuse_stall(due, now);
        }
        let followed = {
            let metrics = metrics.borrow_watched();
            followed_at(&metrics, &acks, now).map(|at| (metrics.current_term, at))
        };
        let timeout = followed.map_or(estimate::INITIAL, |(current, at)| {
            if current != term {
                (term, since, estimate) = (current, now, Estimate::default());
            }
            estimate.observe(now - since, now.duration_since(at))
        });
        let timeout_ms = milliseconds(timeout);
        timeouts.estimated_ms.store(timeout_ms, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeouts(adaptive_timeout: bool) -> Timeouts {
        Timeouts::new(
            &Options {
                adaptive_timeout,
                ..Options::default()
            },
            Duration::ZERO,
        )
    }

    #[test]
    fn lease_is_the_shortest_of_the_limits_of_both_members() {
        let lease_ms = |stated, guaranteed| {
            let lease = timeouts(true).lease_from(stated, guaranteed);
            lease.as_millis()
        };
        assert_eq!(lease_ms(180, 300), 162);
        assert_eq!(lease_ms(180, 100), 90);
        assert_eq!(lease_ms(0, 100), 90);
        assert_eq!(lease_ms(1_000, 4_000), 270);
        assert_eq!(lease_ms(180, 0), 0);
    }

    #[test]
    fn fixed_timers_ignore_the_timeout_of_the_leader() {
        let fixed = timeouts(false);
        fixed.heard(5, 1, 180);
        assert_eq!((fixed.stated_ms(), fixed.promise_left()), (0, None));
        assert_eq!(fixed.current(false), Duration::from_millis(400));
    }

    #[tokio::test(start_paused = true)]
    async fn vote_waits_only_for_a_promise_that_is_about_to_expire() {
        let timeouts = timeouts(true);
        timeouts.heard(5, 1, 180);
        assert!(!timeouts.may_vote_soon(6).await);
        sleep(Duration::from_millis(150)).await;
        assert!(!timeouts.may_vote(6));
        assert!(timeouts.may_vote_soon(6).await);
    }

    #[tokio::test(start_paused = true)]
    async fn restarted_member_does_not_campaign_within_its_earlier_guarantee() {
        let timeouts = Timeouts::new(&Options::default(), Duration::from_secs(30));
        sleep(Duration::from_secs(29)).await;
        assert!(!timeouts.may_campaign(6) && !timeouts.may_vote(6));
        sleep(Duration::from_secs(1)).await;
        assert!(timeouts.may_campaign(6));
    }

    #[tokio::test(start_paused = true)]
    async fn signs_of_life_and_death_change_the_promise_but_keep_the_guarantee() {
        let timeouts = timeouts(true);
        timeouts.heard(5, 1, 180);
        assert!(timeouts.is_short());
        timeouts.leader_is_alive();
        assert_eq!(timeouts.promise_left(), Some(Duration::from_millis(400)));
        timeouts.disconnected();
        assert_eq!(timeouts.promise_left(), Some(Duration::from_millis(300)));
    }
}
