//! Tests the removal of failed members without an operator.

use super::*;

fn evicting(mut cluster: Cluster) -> Cluster {
    cluster.evicts = true;
    cluster
}

#[test]
fn voter_is_evicted_once_a_spare_has_held_its_seat_for_the_delay() {
    let mut cluster = evicting(Cluster::taken_over("s"));
    assert_eq!(cluster.run(DELAY - 2), []);
    let (member, heir) = (3, Some(4));
    let steps = [Step::Evict(Eviction { member, heir }), Step::Remove(3)];
    assert_eq!(cluster.run(5), steps);
    assert_eq!(cluster.intents[&4].part, Part::Voter);
    assert_eq!(cluster.run(5 * DELAY), []);
}

#[test]
fn voter_stays_without_a_usable_heir_or_when_it_is_back() {
    for (letters, down) in [("vvv", [3, 3]), ("vvvl", [3, 4])] {
        let mut cluster = evicting(Cluster::new(letters));
        cluster.down = down.into();
        assert_eq!(cluster.run(5 * DELAY), [], "{letters}");
    }

    let mut cluster = evicting(Cluster::new("vvvvvs"));
    cluster.down.insert(5);
    cluster.run(DELAY + 3);
    cluster.down.insert(6);
    assert_eq!(cluster.run(5 * DELAY), []);

    let mut cluster = evicting(Cluster::taken_over("s"));
    cluster.run(DELAY - 10);
    cluster.down.clear();
    cluster.run(5 * DELAY);
    assert_eq!(cluster.history, [[1, 2, 3].into()]);
    assert_eq!(cluster.members(), [1, 2, 3, 4].into());
}

#[test]
fn spare_that_is_down_is_evicted_but_not_one_that_answers() {
    let mut cluster = evicting(Cluster::new("vvvss"));
    cluster.down.insert(4);
    cluster.barred.insert(5);
    assert_eq!(cluster.run(2 * DELAY), []);
    cluster.run(5 * DELAY);
    assert_eq!(cluster.members(), [1, 2, 3, 5].into());
}

#[test]
fn new_spare_has_time_to_start_however_short_the_delay_is() {
    let mut cluster = evicting(Cluster::new("vvvs"));
    cluster.delay = DurationMs(30);
    cluster.down.insert(4);
    assert_eq!(cluster.run(10), []);
    cluster.run(3);
    assert_eq!(cluster.members(), [1, 2, 3].into());
}

#[test]
fn replacement_by_an_operator_and_an_eviction_fill_one_seat() {
    for (old, part) in [(3, Part::Joining), (4, Part::Spare)] {
        for arrives in [true, false] {
            let mut cluster = evicting(Cluster::taken_over("s"));
            cluster.enroll(9, part, Some(old));
            cluster.down.insert(9);
            assert_eq!(cluster.run(DELAY + 10), []);
            if arrives {
                cluster.down.remove(&9);
            }
            cluster.run(5 * DELAY);
            let voters = [1, 2, if arrives { 9 } else { 4 }].into();
            assert_eq!(cluster.voters, voters, "{cluster:?}");
            assert!(
                cluster
                    .voters
                    .iter()
                    .all(|id| cluster.intents[id].part != Part::Spare)
            );
            assert!(cluster.members().is_disjoint(&cluster.down), "{cluster:?}");
        }
    }
}

/// Each loss is followed by one new spare, and by another loss before or after the eviction.
#[test]
fn quorum_returns_to_its_size_after_any_sequence_of_single_losses() {
    for letters in ["vvv", "vvvs", "vvvvv"] {
        for choices in 0..1_usize << 9 {
            let mut cluster = evicting(Cluster::new(letters));
            let (size, tolerance) = (cluster.voters.len(), cluster.survey().failure_tolerance());
            for (round, new) in (0..3).zip(10..) {
                let choice = choices >> (3 * round);
                let running = Vec::from_iter(&cluster.members() - &cluster.down);
                let lost = running[running.len() - 1 - (choice & 3) % running.len()];
                cluster.down.insert(lost);
                cluster.enroll(new, Part::Spare, None);
                if lost == cluster.leader {
                    cluster.elect(cluster.survey().successor(None).unwrap());
                }
                leap(&mut cluster, if choice & 4 == 0 { 1 } else { 4 });
                assert_eq!(cluster.survey().failure_tolerance(), tolerance);
            }
            leap(&mut cluster, 4);
            assert_eq!(cluster.members().len(), letters.len(), "{cluster:?}");
            assert!(cluster.members().is_disjoint(&cluster.down), "{cluster:?}");
            assert!(cluster.history.iter().all(|it| it.len() == size));
            let mut voters = cluster.voters.iter();
            assert!(voters.all(|id| cluster.intents[id].part != Part::Spare));
        }
    }
}

/// Lets this many delays pass, with the steps that become due.
fn leap(cluster: &mut Cluster, delays: u32) {
    cluster.run(1);
    for _ in 0..delays {
        cluster.now += DELAY;
        cluster.run(8);
    }
}

#[test]
fn member_with_a_last_copy_loses_its_vote_but_is_not_evicted() {
    let mut cluster = evicting(Cluster::new("vvvs"));
    cluster.kept.insert(3);
    cluster.down.insert(3);
    cluster.run(5 * DELAY);
    assert_eq!(cluster.voters, [1, 2, 4].into());
    assert_eq!(cluster.intents[&3].part, Part::Voter);
    cluster.kept.clear();
    cluster.run(3);
    assert_eq!(cluster.members(), [1, 2, 4].into());
}

#[test]
fn replaced_member_stays_until_its_last_copy_has_been_fetched() {
    let mut cluster = Cluster::new("vvvs");
    cluster.kept.insert(3);
    cluster.enroll(5, Part::Joining, Some(3));
    cluster.run(3 * DELAY);
    assert_eq!(cluster.history, [[1, 2, 5].into()]);
    assert_eq!(cluster.members(), [1, 2, 3, 4, 5].into());
    cluster.kept.clear();
    assert_eq!(cluster.run(3), [Step::Remove(3)]);
}
