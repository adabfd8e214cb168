//! Tracks, on the leader, how the log reaches each other member, and logs each change once.
//!
//! The network layer records progress and failures. States are derived from them with delays, so
//! that retries do not change a state.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caprock_model::{DurationMs, Millis};
use caprock_quorum::{LogEnds, ReplicationState};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::MemberId;
use crate::engine::types::Metrics;

pub(crate) const TICK: Duration = Duration::from_millis(250);
/// A member is reported as catching up if it lacks an entry of this age.
const BEHIND: DurationMs = DurationMs(2_000);
/// It has caught up when it has the entries of this age.
const CAUGHT_UP: DurationMs = DurationMs(500);
/// The number of ticks over which the speed is averaged.
const SPEED_TICKS: usize = 8;
/// A heartbeat counts for one part in this many of the smoothed round trip, as in TCP.
const ROUND_TRIP_PARTS: u32 = 8;
/// The time without a response after which a member is unreachable. Until a heartbeat has failed,
/// four leases apply if they are longer.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The time without progress after which a member that is behind is stalled.
const STALL: Duration = Duration::from_secs(10);
/// The least time for which nothing must arrive at a member before it counts as starved. It allows
/// for several retransmissions by TCP.
const STARVED_MIN: Duration = Duration::from_secs(5);

pub(crate) fn duration_ms(duration: Duration) -> DurationMs {
    DurationMs(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX))
}

/// The result of the last heartbeat to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Heartbeat {
    Answered {
        /// The member was waiting for its disk.
        is_syncing: bool,
    },
    Failed(String),
}

/// The leader's report on one member. It prints as a phrase, such as `is catching up: ...`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    /// The current state.
    pub state: ReplicationState,
    /// How many entries the member is behind the leader.
    pub lag_entries: u64,
    /// The bytes of entries and snapshots that the member has received from this leader.
    pub received_bytes: u64,
    /// The recent speed at which it receives them.
    pub bytes_per_second: u64,
    /// The smoothed round trip of heartbeats, unless the last one has failed.
    pub round_trip: Option<Duration>,
    /// The received and the total bytes of the snapshot that is being sent.
    pub snapshot: Option<(u64, u64)>,
    /// Why the member is stalled or unreachable. Empty in other states.
    pub reason: String,
}

impl fmt::Display for Replication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        let (speed, lag) = (megabytes(self.bytes_per_second), self.lag_entries);
        match (self.state, self.snapshot) {
            (ReplicationState::Current, _) => f.write_str("is up to date"),
            (ReplicationState::Stalled, _) => write!(f, "is not catching up: {}", self.reason),
            (ReplicationState::Unreachable, _) => {
                write!(f, "does not respond to the leader: {}", self.reason)
            }
            (_, None) => write!(f, "is catching up: {lag} entries behind, {speed:.1} MB/s"),
            (_, Some((received, total))) if received >= total => {
                f.write_str("is catching up: installing a snapshot")
            }
            (_, Some((received, total))) => write!(
                f,
                "is catching up: {:.1} of {:.1} MB of a snapshot, {speed:.1} MB/s",
                megabytes(received),
                megabytes(total)
            ),
        }
    }
}

/// The records of all other members.
#[derive(Debug)]
pub(crate) struct Replicas {
    /// See `Options::recently`.
    recently: Duration,
    origin: Instant,
    /// The last term that this member has led, and the ends of its log in that term.
    log_ends: Mutex<(u64, LogEnds)>,
    members: Mutex<BTreeMap<MemberId, Replica>>,
    /// By member, the committed entry because of which it has reported that it stops.
    contradictions: Mutex<BTreeMap<MemberId, u64>>,
    abandoned_before: AtomicU64,
}

#[derive(Debug)]
struct Replica {
    report: Replication,
    since: Instant,
    progress_at: Option<Instant>,
    bulk_progress_at: Option<Instant>,
    matched: u64,
    /// The value of `received_bytes` at the last ticks.
    received: VecDeque<u64>,
    /// For how long the member has been waiting for entries of which nothing arrives. It grows by
    /// ticks, so a pause of this process does not count.
    starved_for: Duration,
    heartbeat: Option<Heartbeat>,
    transfer_failure: Option<String>,
}

/// What the leader knows about a member at one tick.
#[derive(Clone, Copy, Debug)]
struct Observation<'a> {
    now: Instant,
    /// `now` on the clock of `log_ends`.
    time: Millis,
    matched: u64,
    /// The time since the member's last response, if it has ever responded.
    silence: Option<Duration>,
    silence_max: Duration,
    log_ends: &'a LogEnds,
}

impl Replica {
    fn new() -> Self {
        Self {
            report: Replication::default(),
            since: Instant::now(),
            progress_at: None,
            bulk_progress_at: None,
            matched: 0,
            received: VecDeque::new(),
            starved_for: Duration::ZERO,
            heartbeat: None,
            transfer_failure: None,
        }
    }

    fn is_syncing(&self) -> bool {
        matches!(
            self.heartbeat,
            Some(Heartbeat::Answered {
                is_syncing: true,
                ..
            })
        )
    }

    /// Updates the report.
    fn observe(&mut self, seen: Observation<'_>) {
        let lag_entries = seen
            .log_ends
            .at(seen.time)
            .unwrap_or(0)
            .saturating_sub(seen.matched);
        let has_advanced = seen.matched > std::mem::replace(&mut self.matched, seen.matched);
        if has_advanced {
            (self.progress_at, self.report.snapshot) = (Some(seen.now), None);
        }
        match self.heartbeat {
            _ if has_advanced || lag_entries == 0 => self.starved_for = Duration::ZERO,
            Some(Heartbeat::Answered { is_syncing: false }) => {
                self.starved_for += TICK;
            }
            Some(Heartbeat::Answered { .. }) => self.starved_for = Duration::ZERO,
            Some(Heartbeat::Failed(_)) | None => {}
        }
        let report = &mut self.report;
        self.received.push_front(report.received_bytes);
        self.received.truncate(SPEED_TICKS + 1);
        let recent = report.received_bytes - self.received.back().unwrap_or(&0);
        let period = TICK.as_secs_f64() * (self.received.len() - 1).max(1) as f64;
        report.bytes_per_second = (recent as f64 / period) as u64;
        report.lag_entries = lag_entries;

        let was_unreachable = report.state == ReplicationState::Unreachable;
        let age = match report.state {
            ReplicationState::Current => BEHIND,
            _ => CAUGHT_UP,
        };
        let is_behind = Some(seen.matched) < seen.log_ends.at(seen.time - age);
        let idle = seen.now - self.progress_at.unwrap_or(self.since);
        let silence = seen.silence.map_or(idle, |silence| silence.min(idle));
        let (silence_max, heartbeat_failure) = match &self.heartbeat {
            Some(Heartbeat::Failed(failure)) => (SILENCE_MAX, Some(failure.as_str())),
            Some(Heartbeat::Answered { .. }) | None => (seen.silence_max, None),
        };
        let (state, failure) = if silence > silence_max {
            (ReplicationState::Unreachable, Some(heartbeat_failure))
        } else if is_behind && idle > STALL && !was_unreachable {
            let disk = self
                .is_syncing()
                .then_some("its disk does not complete writes");
            (
                ReplicationState::Stalled,
                Some(disk.or(self.transfer_failure.as_deref())),
            )
        } else if self.report.snapshot.is_some() {
            (ReplicationState::Snapshot, None)
        } else if is_behind {
            (ReplicationState::CatchingUp, None)
        } else {
            (ReplicationState::Current, None)
        };
        let reason = failure.map(|it| it.unwrap_or("it confirms nothing"));
        self.report.reason = reason.unwrap_or_default().to_owned();
        if was_unreachable && state != ReplicationState::Unreachable {
            // A member that has just returned has not had the time to make progress.
            self.progress_at = Some(seen.now);
        }
        self.report.state = state;
    }
}

impl Replicas {
    pub(crate) fn new(recently: Duration) -> Self {
        Self {
            recently,
            origin: Instant::now(),
            log_ends: Mutex::new((0, LogEnds::new(duration_ms(recently)))),
            members: Mutex::default(),
            contradictions: Mutex::default(),
            abandoned_before: AtomicU64::new(0),
        }
    }

    fn time(&self) -> Millis {
        Millis(duration_ms(self.origin.elapsed()).0)
    }

    /// Records the end of the log if this member leads.
    pub(crate) fn note_log_end(&self, metrics: &Metrics) {
        if metrics.replication.is_none() {
            return;
        }
        let (term, ends) = &mut *self.log_ends.lock();
        if std::mem::replace(term, metrics.current_term) != metrics.current_term {
            *ends = LogEnds::new(duration_ms(self.recently));
        }
        ends.note(self.time(), metrics.last_log_index.unwrap_or(0));
    }

    /// Returns the entry that a usable member has stored.
    pub(crate) fn due(&self, metrics: &Metrics) -> u64 {
        let (term, ends) = &*self.log_ends.lock();
        let due = ends
            .due(self.time())
            .filter(|_| *term == metrics.current_term);
        due.or(metrics.last_log_index).unwrap_or(0)
    }

    /// Returns the last entry that every member has had time to store from the leader of this term.
    pub(crate) fn overdue(&self, term: u64) -> Option<u64> {
        let (known, ends) = &*self.log_ends.lock();
        ends.overdue(self.time()).filter(|_| *known == term)
    }

    /// Returns whether the member has long been answering heartbeats while nothing else arrives.
    pub(crate) fn is_starved(&self, member: MemberId) -> bool {
        let starved_for = self.members.lock().get(&member).map(|it| it.starved_for);
        starved_for >= Some(STARVED_MIN.max(self.recently))
    }

    fn change(&self, member: MemberId, change: impl FnOnce(&mut Replica)) {
        change(
            self.members
                .lock()
                .entry(member)
                .or_insert_with(Replica::new),
        );
    }

    /// Records that the member has confirmed more bytes.
    pub(crate) fn note_progress(&self, member: MemberId, bytes: usize, is_bulk: bool) {
        let (now, bytes) = (Some(Instant::now()), bytes as u64);
        self.change(member, |replica| {
            replica.starved_for = Duration::ZERO;
            // While its disk hangs, a member receives the same entries on one stream after another.
            let now = now.filter(|_| !replica.is_syncing());
            (replica.progress_at, replica.transfer_failure) = (replica.progress_at.max(now), None);
            replica.bulk_progress_at = replica.bulk_progress_at.max(now.filter(|_| is_bulk));
            replica.report.received_bytes += bytes;
            if let Some((received, total)) = &mut replica.report.snapshot {
                *received = (*received + bytes).min(*total);
            }
        });
    }

    /// Records the received and total bytes when a snapshot transfer starts, and `None` at its end.
    pub(crate) fn note_snapshot(&self, member: MemberId, bytes: Option<(u64, u64)>) {
        self.change(member, |replica| replica.report.snapshot = bytes);
    }

    /// Records why a transfer of entries or of a snapshot has failed.
    pub(crate) fn note_failure(&self, member: MemberId, failure: String) {
        self.change(member, |replica| replica.transfer_failure = Some(failure));
    }

    /// Records the result of a heartbeat.
    pub(crate) fn note_heartbeat(&self, member: MemberId, heartbeat: Heartbeat) {
        self.change(member, |replica| {
            if matches!(heartbeat, Heartbeat::Failed(_)) {
                replica.report.round_trip = None;
            }
            replica.heartbeat = Some(heartbeat);
        });
    }

    /// Records how long the member took to answer a heartbeat.
    pub(crate) fn note_round_trip(&self, member: MemberId, sample: Duration) {
        self.change(member, |replica| {
            let earlier = replica.report.round_trip.unwrap_or(sample);
            let smoothed = (earlier * (ROUND_TRIP_PARTS - 1) + sample) / ROUND_TRIP_PARTS;
            replica.report.round_trip = Some(smoothed);
        });
    }

    /// Records a member's report that a leader contradicts this committed entry, or 0 for none.
    pub(crate) fn note_contradiction(&self, member: MemberId, index: u64) {
        let mut contradictions = self.contradictions.lock();
        if index == 0 {
            contradictions.remove(&member);
        } else if contradictions.insert(member, index).is_none() {
            tracing::error!(
                member,
                index,
                "a member stopped because it has committed entries that the leader lacks; \
                 acknowledged changes were lost, see that member's log"
            );
        }
    }

    /// Returns when one of these members last confirmed bulk data.
    pub(crate) fn last_bulk_progress(&self, of: impl Iterator<Item = MemberId>) -> Option<Instant> {
        let members = self.members.lock();
        of.filter_map(|id| members.get(&id)?.bulk_progress_at).max()
    }

    /// Returns whether a member is behind and has recently made progress.
    pub(crate) fn is_any_catching_up(&self) -> bool {
        self.members.lock().values().any(|replica| {
            let Replication {
                state, snapshot, ..
            } = replica.report;
            let is_behind = matches!(
                state,
                ReplicationState::CatchingUp | ReplicationState::Snapshot
            );
            (is_behind || snapshot.is_some())
                && replica.progress_at.is_some_and(|at| at.elapsed() < STALL)
        })
    }

    /// Ends the streams that keep the entries before `index` from being purged. Their members then
    /// receive a snapshot.
    pub(crate) fn abandon_before(&self, index: u64) {
        self.abandoned_before.store(index, Ordering::Relaxed);
    }

    pub(crate) fn is_abandoned(&self, matched: u64) -> bool {
        matched < self.abandoned_before.load(Ordering::Relaxed)
    }

    /// Updates the reports once per `TICK`, or clears them if this member is not the leader.
    /// `contacts` has the time since each member's last response.
    pub(crate) fn tick(&self, metrics: &Metrics, contacts: &BTreeMap<MemberId, Duration>) {
        let Some(progress) = &metrics.replication else {
            return self.members.lock().clear();
        };
        self.note_log_end(metrics);
        let log_ends = self.log_ends.lock().1.clone();
        let contradictions = self.contradictions.lock().clone();
        let mut members = self.members.lock();
        members.retain(|id, _| progress.contains_key(id));
        for (id, matched) in progress.iter().filter(|(id, _)| **id != metrics.id) {
            let replica = members.entry(*id).or_insert_with(Replica::new);
            if let Some(index) = contradictions.get(id) {
                replica.heartbeat = Some(Heartbeat::Failed(format!(
                    "it stopped because the leader lacks its committed entries up to {index}"
                )));
            }
            let before = replica.report.state;
            replica.observe(Observation {
                now: Instant::now(),
                matched: matched.map_or(0, |id| id.index()),
                silence: contacts.get(id).copied(),
                time: self.time(),
                silence_max: self.recently,
                log_ends: &log_ends,
            });
            if replica.report.state != before {
                log_change(*id, &replica.report);
            }
        }
    }

    pub(crate) fn reports(&self) -> BTreeMap<MemberId, Replication> {
        let members = self.members.lock();
        members
            .iter()
            .map(|(id, replica)| (*id, replica.report.clone()))
            .collect()
    }
}

fn log_change(member: MemberId, report: &Replication) {
    let (lag_entries, reason) = (report.lag_entries, &report.reason);
    match report.state {
        ReplicationState::Current => tracing::info!(member, "a member is up to date again"),
        ReplicationState::CatchingUp => {
            tracing::info!(member, lag_entries, "a member is catching up with the log");
        }
        ReplicationState::Snapshot => {
            let bytes = report.snapshot.map(|(_, total)| total);
            tracing::info!(
                member,
                bytes,
                "sending a snapshot to a member that is too far behind"
            );
        }
        ReplicationState::Stalled => {
            tracing::warn!(member, lag_entries, reason, "a member is not catching up");
        }
        ReplicationState::Unreachable => {
            tracing::warn!(member, reason, "a member is not responding");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs ticks against a log that ends at 100, and returns the distinct states.
    async fn states(replicas: &Replicas, seconds: u32, matched: u64, responds: bool) -> Vec<&str> {
        let (mut log_ends, mut states) = (LogEnds::new(BEHIND), Vec::new());
        log_ends.note(Millis(-BEHIND.0), 100);
        for _ in 0..seconds * 4 {
            tokio::time::sleep(TICK).await;
            replicas.change(2, |replica| {
                replica.observe(Observation {
                    now: Instant::now(),
                    time: replicas.time(),
                    matched,
                    silence: responds.then_some(Duration::ZERO),
                    silence_max: Duration::from_secs(16),
                    log_ends: &log_ends,
                });
                states.push(replica.report.state.name());
            });
        }
        states.dedup();
        states
    }

    #[tokio::test(start_paused = true)]
    async fn each_outage_and_transfer_changes_the_state_once() {
        let replicas = Replicas::new(SILENCE_MAX);
        let text = || replicas.reports()[&2].to_string();
        replicas.note_heartbeat(2, Heartbeat::Failed("refused".to_owned()));
        assert_eq!(
            states(&replicas, 30, 0, false).await,
            ["catching_up", "unreachable"]
        );
        assert_eq!(text(), "does not respond to the leader: refused");
        assert!(!replicas.is_any_catching_up());

        assert_eq!(states(&replicas, 1, 0, true).await, ["catching_up"]);
        replicas.note_snapshot(2, Some((1_000_000, 9_000_000)));
        replicas.note_progress(2, 2_000_000, true);
        assert_eq!(states(&replicas, 1, 0, true).await, ["snapshot"]);
        assert_eq!(
            text(),
            "is catching up: 3.0 of 9.0 MB of a snapshot, 1.0 MB/s"
        );
        assert!(replicas.is_any_catching_up());

        replicas.note_failure(2, "disk full".to_owned());
        assert_eq!(
            states(&replicas, 30, 0, true).await,
            ["snapshot", "stalled"]
        );
        assert_eq!(text(), "is not catching up: disk full");
        assert!(!replicas.is_any_catching_up());
        assert_eq!(states(&replicas, 30, 100, true).await, ["current"]);
    }

    #[test]
    fn round_trip_is_smoothed_and_starts_again_after_a_failed_heartbeat() {
        let replicas = Replicas::new(SILENCE_MAX);
        let shown_ms = || replicas.reports()[&2].round_trip.map(|it| it.as_millis());
        replicas.note_round_trip(2, Duration::from_millis(8));
        assert_eq!(shown_ms(), Some(8));
        replicas.note_round_trip(2, Duration::from_millis(88));
        assert_eq!(shown_ms(), Some(18));
        replicas.note_heartbeat(2, Heartbeat::Failed("refused".to_owned()));
        assert_eq!(shown_ms(), None);
        replicas.note_round_trip(2, Duration::from_millis(40));
        assert_eq!(shown_ms(), Some(40));
    }

    #[tokio::test(start_paused = true)]
    async fn member_is_starved_only_while_its_link_delivers_nothing() {
        let replicas = Replicas::new(SILENCE_MAX);
        let answer = |is_syncing| {
            replicas.note_heartbeat(2, Heartbeat::Answered { is_syncing });
        };
        answer(false);
        for _ in 0..3 {
            states(&replicas, 4, 0, true).await;
            assert!(!replicas.is_starved(2), "the link is only slow");
            replicas.note_progress(2, 4_096, true);
        }
        states(&replicas, 5, 0, true).await;
        assert!(replicas.is_starved(2));

        answer(true);
        replicas.note_progress(2, 4_096, true);
        let seen = states(&replicas, 30, 0, true).await;
        assert_eq!(seen, ["catching_up", "stalled"]);
        assert!(!replicas.is_starved(2));
        assert_eq!(
            replicas.reports()[&2].reason,
            "its disk does not complete writes"
        );
    }
}
