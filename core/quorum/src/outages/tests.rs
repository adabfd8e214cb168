//! Each test lets three members watch a fault. Member 1 leads until 10 s.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::*;
use crate::MemberId;

const FIRST: (u64, u64) = (1, 1);
const SECOND: (u64, u64) = (2, 1);
/// The index of the record of the first election.
const INDEX: u64 = 5;

struct Cluster(BTreeMap<MemberId, Watch>);

fn serving(leadership: (u64, u64)) -> Sample {
    Sample::Serving {
        leadership,
        applied: INDEX,
    }
}

fn following(current_at: Millis) -> Sample {
    Sample::Following {
        current_at,
        applied: INDEX,
    }
}

fn waiting(unheard: &[MemberId]) -> Sample {
    let unheard = unheard.iter().copied().collect();
    Sample::Waiting { unheard }
}

fn outage(length_ms: i64, cause: Cause, missing: &[MemberId]) -> Outage {
    Outage {
        length: Some(DurationMs(length_ms)),
        cause,
        missing: missing.iter().copied().collect(),
    }
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self((1..=3).map(|id| (id, Watch::new(Millis(0)))).collect());
        cluster.run(1, 0..=0, |_| serving(FIRST));
        cluster.watch(1).recorded(INDEX);
        cluster.run(1, 100..=10_000, |_| serving(FIRST));
        cluster.run(2, 100..=10_000, following);
        cluster.run(3, 100..=10_000, following);
        cluster
    }

    fn watch(&mut self, id: MemberId) -> &mut Watch {
        self.0.get_mut(&id).unwrap()
    }

    fn run(&mut self, id: MemberId, ms: RangeInclusive<i64>, sample: impl Fn(Millis) -> Sample) {
        for now in ms.step_by(100).map(Millis) {
            self.watch(id).sample(now, sample(now));
        }
    }

    fn restart(&mut self, id: MemberId, now_ms: i64, stored_ms: i64) {
        self.0.insert(id, Watch::new(Millis(now_ms)));
        self.watch(id).recall(Millis(stored_ms), INDEX);
    }

    /// Lets a member serve, and returns the facts of its next record.
    fn serve(&mut self, leader: MemberId, leadership: (u64, u64), now_ms: i64) -> Facts {
        self.run(leader, now_ms..=now_ms, |_| serving(leadership));
        let spell = self.watch(leader).unrecorded(leadership).unwrap();
        let asked = (self.0.iter()).filter(|(id, _)| spell.needs_accounts || **id == leader);
        let accounts = asked.map(|(id, it)| (*id, it.account(Millis(now_ms))));
        Facts {
            leader,
            spell,
            voters: [1, 2, 3].into(),
            last_record: Some(LastRecord {
                index: INDEX,
                at: Millis(0),
            }),
            previous: Some(1),
            departure: None,
            heard_at: None,
            hang: None,
            accounts: accounts.collect(),
        }
    }
}

#[test]
fn ordinary_failover_asks_nobody_and_counts_from_the_last_message() {
    let mut facts = Cluster::new().serve(2, SECOND, 10_200);
    assert!(facts.spell.is_election && !facts.spell.needs_accounts);
    facts.heard_at = Some(Millis(10_070));
    facts.departure = Some(Cause::LeaderExited);
    assert_eq!(facts.judge(), outage(130, Cause::LeaderExited, &[1]));
    facts.departure = Some(Cause::Transfer);
    assert_eq!(facts.judge(), outage(130, Cause::Transfer, &[]));
    facts.hang = Some(DurationMs(7_000));
    assert_eq!(facts.judge(), outage(7_130, Cause::LeaderStalled, &[1]));
}

#[test]
fn restarted_winner_learns_the_length_from_the_survivor() {
    let mut cluster = Cluster::new();
    cluster.run(3, 10_100..=70_000, |_| waiting(&[]));
    cluster.restart(1, 69_000, 6_000);
    cluster.restart(2, 69_000, 1_000);
    let judged = cluster.serve(2, SECOND, 70_000).judge();
    assert_eq!(judged, outage(60_000, Cause::QuorumRegained, &[1, 2]));
}

#[test]
fn power_cut_counts_from_the_newest_stored_time() {
    let mut cluster = Cluster::new();
    for (id, stored_ms) in [(1, 6_000), (2, 7_000), (3, 9_000)] {
        cluster.restart(id, 69_000, stored_ms);
    }
    let mut facts = cluster.serve(1, SECOND, 70_000);
    let expected = |ms| outage(ms, Cause::QuorumRegained, &[1, 2, 3]);
    assert_eq!(facts.judge(), expected(61_000));
    // A leader was recorded after all of those times.
    facts.last_record = Some(LastRecord {
        index: INDEX + 1,
        at: Millis(9_500),
    });
    assert_eq!(facts.judge(), expected(60_500));
}

#[test]
fn frozen_followers_are_missing_and_not_their_leader() {
    let mut cluster = Cluster::new();
    cluster.run(1, 10_100..=21_900, |_| waiting(&[2, 3]));
    // The leader serves for a moment, and is deposed before it can write its record.
    cluster.run(1, 22_000..=22_100, |_| serving((1, 2)));
    cluster.run(2, 22_000..=22_100, following);
    let mut facts = cluster.serve(2, SECOND, 22_300);
    facts.heard_at = Some(Millis(22_100));
    facts.departure = Some(Cause::LeaderDisconnected);
    let expected = outage(12_300, Cause::QuorumRegained, &[2, 3]);
    assert_eq!(facts.judge(), expected);
}

#[test]
fn followers_that_were_cut_off_are_missing() {
    let mut cluster = Cluster::new();
    for id in 1..=3 {
        cluster.run(id, 10_100..=20_000, |_| waiting(&[2, 3]));
    }
    let judged = cluster.serve(1, (1, 2), 20_000).judge();
    assert_eq!(judged, outage(10_000, Cause::QuorumRegained, &[2, 3]));
}

#[test]
fn frozen_leader_that_keeps_its_leadership_records_the_pause() {
    let mut cluster = Cluster::new();
    cluster.run(2, 10_100..=30_000, |_| waiting(&[]));
    cluster.run(3, 10_100..=30_000, |_| waiting(&[]));
    cluster.run(1, 29_900..=29_900, |_| waiting(&[2, 3]));
    let mut facts = cluster.serve(1, FIRST, 30_000);
    assert!(!facts.spell.is_election);
    assert_eq!(facts.judge(), outage(20_000, Cause::LeaderStalled, &[1]));
    facts.accounts.remove(&3);
    let expected = outage(20_000, Cause::QuorumRegained, &[1, 3]);
    assert_eq!(facts.judge(), expected);
}

#[test]
fn pause_before_the_record_of_an_election_gets_a_record_of_its_own() {
    let mut cluster = Cluster::new();
    cluster.0.remove(&1);
    cluster.serve(2, SECOND, 10_200);
    cluster.run(2, 30_200..=30_200, |_| serving(SECOND));
    cluster.watch(2).recorded(INDEX + 1);
    let facts = cluster.serve(2, SECOND, 30_300);
    assert_eq!(facts.judge().length, Some(DurationMs(20_000)));
    cluster.watch(2).recorded(INDEX + 2);
    assert_eq!(cluster.watch(2).unrecorded(SECOND), None);
}

#[test]
fn length_is_unknown_in_a_new_or_restored_cluster() {
    let mut cluster = Cluster([(1, Watch::new(Millis(0)))].into());
    let judged = cluster.serve(1, FIRST, 500).judge();
    assert_eq!((judged.length, judged.cause), (None, Cause::Started));
}
