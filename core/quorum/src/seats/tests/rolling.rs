//! Tests offered votes, the first readiness of a newcomer, and rolling updates that use both.

use super::*;

impl Cluster {
    /// Returns a cluster in which the token of a template is valid.
    fn group(letters: &str) -> Self {
        Self {
            evicts: true,
            takes_offers: true,
            ..Self::new(letters)
        }
    }

    /// Stops a member, which waits for one step of the leader if it stops in order.
    fn stop(&mut self, id: MemberId, is_orderly: bool) {
        if id == self.leader {
            self.elect(self.survey().successor(None).unwrap());
        }
        if is_orderly {
            self.stopping.insert(id);
            self.tick();
        }
        self.down.insert(id);
    }

    fn start(&mut self, id: MemberId) {
        self.stopping.remove(&id);
        self.down.remove(&id);
    }

    fn check(&self, newcomer: MemberId) -> Result<(), Waiting> {
        let lineup = Lineup {
            voters: std::slice::from_ref(&self.voters),
            intents: &self.intents,
            is_committed: true,
            confirmed: &(&self.members() - &self.down),
        };
        lineup.check(newcomer)
    }

    /// Adds a master from the template, and returns the ticks until it is ready.
    fn boot(&mut self, id: MemberId, has_old_address: bool) -> i64 {
        let mut dead = self.down.iter().copied().filter(|_| has_old_address);
        let inherited = dead.find_map(|old| replacement(&self.intents, &self.voters, old).ok());
        let intent = match inherited {
            Some((intent, None)) => intent,
            _ => Part::Spare.into(),
        };
        self.intents.insert(id, intent);
        let started = self.now;
        while self.check(id).is_err() {
            assert!(self.now < started + 3 * DELAY, "{self:?}");
            self.tick();
        }
        self.now - started
    }

    fn offers(&self) -> usize {
        self.intents.values().filter(|it| it.offers_vote).count()
    }
}

#[test]
fn offered_vote_moves_and_returns_without_the_delay() {
    let mut cluster = Cluster::group("vvvs");
    cluster.stopping.insert(3);
    cluster.run(5);
    assert_eq!(cluster.history, [[1, 2, 4].into()], "it still answers");
    cluster.down.insert(3);
    cluster.elect(2);
    assert_eq!(cluster.run(10), []);
    cluster.start(3);
    cluster.run(1);
    assert_eq!((cluster.offers(), &cluster.voters), (0, &[1, 2, 3].into()));

    cluster.stop(3, false);
    assert_eq!(cluster.run(DELAY - 20), [], "a crash is no offer");
}

#[test]
fn offer_waits_for_a_spare_under_any_leader_until_its_voter_is_back() {
    let mut cluster = Cluster::group("vvv");
    cluster.stop(3, true);
    cluster.elect(2);
    assert_eq!(cluster.run(10), []);

    let mut returned = cluster.clone();
    returned.start(3);
    returned.enroll(4, Part::Spare, None);
    assert_eq!(returned.run(10), [Step::EndOffer(3)]);

    assert_eq!(cluster.boot(4, false), 1);
    assert_eq!(cluster.voters, [1, 2, 4].into());
}

#[test]
fn offer_moves_no_vote_without_a_template_or_if_the_quorum_would_depend_on_the_spare() {
    let mut cluster = Cluster::new("vvvs");
    cluster.stop(3, true);
    assert_eq!((cluster.run(10).len(), cluster.offers()), (0, 0));

    for (letters, down) in [("vvs", 0), ("vvvs", 3), ("vvvs", 4)] {
        let mut cluster = Cluster::group(letters);
        cluster.down.insert(down);
        cluster.stop(2, true);
        cluster.run(10);
        assert!(cluster.history.is_empty(), "{letters} without {down}");
    }
}

#[test]
fn spare_that_is_stopping_gets_no_vote_and_one_that_votes_passes_it_on() {
    let mut cluster = Cluster::group("vvvsss");
    cluster.stopping.insert(4);
    cluster.stop(3, true);
    cluster.stop(5, true);
    assert_eq!(cluster.history, [[1, 2, 5].into(), [1, 2, 6].into()]);
    cluster.start(5);
    assert_eq!(cluster.run(10), [Step::EndOffer(5)]);
}

#[test]
fn voter_that_stops_in_order_is_evicted_no_sooner_than_one_that_fails() {
    for is_orderly in [true, false] {
        let mut cluster = Cluster::group("vvvs");
        cluster.stop(3, is_orderly);
        cluster.run(2 * DELAY - 1);
        assert_eq!(cluster.intents[&3].part, Part::Voter);
        cluster.run(10);
        assert_eq!(cluster.members(), [1, 2, 4].into());
    }
}

#[test]
fn newcomer_waits_for_a_committed_membership_with_itself_and_one_set_of_voters() {
    let cluster = Cluster::group("vvvs");
    let (old, new) = (cluster.voters.clone(), Members::from([1, 2, 4]));
    let lineup = Lineup {
        voters: std::slice::from_ref(&new),
        intents: &cluster.intents,
        is_committed: true,
        confirmed: &cluster.members(),
    };
    assert_eq!(lineup.check(4), Ok(()));
    assert_eq!(lineup.check(5), Err(Waiting::Change));
    let uncommitted = Lineup {
        is_committed: false,
        ..lineup
    };
    assert_eq!(uncommitted.check(4), Err(Waiting::Change));
    let joint = Lineup {
        voters: &[old, new.clone()],
        ..lineup
    };
    assert_eq!(joint.check(4), Err(Waiting::Change));
}

#[test]
fn newcomer_does_not_wait_for_a_seat_that_it_cannot_help_to_fill() {
    let mut cluster = Cluster::group("vvvvvl");
    cluster.down = [4, 5].into();
    assert_eq!(cluster.check(6), Ok(()));
    assert!(cluster.boot(7, false) >= DELAY);
    assert_eq!(cluster.voters, [1, 2, 3, 5, 7].into());
}

#[test]
fn newcomer_that_has_relieved_a_spare_waits_until_that_one_fills_the_seat() {
    let mut cluster = Cluster::taken_over("s");
    cluster.down.insert(2);
    cluster.enroll(5, Part::Joining, Some(3));
    cluster.run(2);
    assert_eq!(cluster.voters, [1, 2, 5].into());
    // The spare has not stored the change yet.
    cluster.down.insert(4);
    assert_eq!(cluster.check(5), Err(Waiting::Seat(2)));
    cluster.down.remove(&4);
    cluster.run(DELAY + 3);
    assert_eq!(cluster.check(5), Ok(()));
}

/// Replaces four machines as fast as the newcomers allow. Three bits choose each replacement: which
/// goes first, whether the old machine stops in order, and whether the new one has an old address.
#[test]
fn no_rolling_update_takes_a_voter_away_while_another_is_missing() {
    for letters in ["vvv", "vvvs", "vvvvv"] {
        for choices in (0..1 << 12).step_by(83) {
            let mut cluster = Cluster::group(letters);
            cluster.delay = DurationMs(12_000);
            let size = cluster.voters.len();
            let mut is_all_orderly = true;
            for (round, new) in (0..4).zip(10..) {
                let is_set = |bit: i32| (choices >> (3 * round + bit)) & 1 == 1;
                let old = *(&cluster.members() - &cluster.down).first().unwrap();
                let mut ticks = 0;
                if is_set(0) {
                    ticks = cluster.boot(new, is_set(2));
                }
                // A group that changes its order has to wait for a machine in between.
                if !cluster.voters.is_disjoint(&cluster.down) {
                    assert!(!is_set(0), "{letters} {choices:b} {cluster:?}");
                    cluster.boot(new + 10, false);
                }
                assert!(cluster.voters.is_disjoint(&cluster.down), "{cluster:?}");
                cluster.stop(old, is_set(1));
                is_all_orderly &= is_set(1);
                if !is_set(0) {
                    ticks = cluster.boot(new, is_set(2));
                    assert!(cluster.voters.is_disjoint(&cluster.down), "{cluster:?}");
                }
                assert!(ticks < 5 || !is_all_orderly, "{cluster:?}");
            }
            cluster.run(80);
            assert!(cluster.members().is_disjoint(&cluster.down), "{cluster:?}");
            assert!(cluster.history.iter().all(|it| it.len() == size));
        }
    }
}
