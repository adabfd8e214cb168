//! Runs the leader's steps on a model of the membership.

mod eviction;
mod rolling;

use caprock_model::Millis;

use super::*;
use crate::{Keys, Member};

const DELAY: i64 = 180;

/// A cluster whose leader carries out the steps. Time is counted in ticks of one second.
#[derive(Clone, Debug)]
struct Cluster {
    leader: MemberId,
    voters: Members,
    intents: BTreeMap<MemberId, Intent>,
    down: Members,
    /// Members that have stopped answering, and still count as usable.
    quiet: Members,
    barred: Members,
    stopping: Members,
    spells: Spells,
    now: i64,
    evicts: bool,
    takes_offers: bool,
    kept: Members,
    delay: DurationMs,
    /// The voters after each move.
    history: Vec<Members>,
}

impl Cluster {
    /// Has one letter for each member from 1 on: `v`oter, `l`earner or `s`pare.
    fn new(letters: &str) -> Self {
        let members = || (1..).zip(letters.bytes());
        let intent = |letter| match letter {
            b's' => Intent::from(Part::Spare),
            _ => Intent::default(),
        };
        let voters = members().filter(|(_, letter)| *letter == b'v');
        Self {
            leader: 1,
            voters: voters.map(|(id, _)| id).collect(),
            intents: members().map(|(id, it)| (id, intent(it))).collect(),
            down: Members::new(),
            quiet: Members::new(),
            barred: Members::new(),
            stopping: Members::new(),
            spells: Spells::default(),
            now: 0,
            evicts: false,
            takes_offers: false,
            kept: Members::new(),
            delay: DurationMs(DELAY * 1_000),
            history: Vec::new(),
        }
    }

    /// Returns three voters and these other members, after a spare has taken the vote of member 3.
    fn taken_over(others: &str) -> Self {
        let mut cluster = Self::new(&format!("vvv{others}"));
        cluster.down.insert(3);
        cluster.run(DELAY + 3);
        assert_eq!(cluster.voters, [1, 2, 4].into());
        cluster.history.clear();
        cluster
    }

    fn enroll(&mut self, id: MemberId, part: Part, replaces: Option<MemberId>) {
        let intent = Intent {
            replaces,
            ..part.into()
        };
        self.intents.insert(id, intent);
    }

    fn survey(&self) -> Survey {
        let member = |id| Member {
            stored: Some(1),
            silence: (!self.down.contains(id))
                .then(|| DurationMs(i64::from(self.quiet.contains(id)))),
            ..Member::default()
        };
        Survey {
            leader: self.leader,
            voters: vec![self.voters.clone()],
            members: self.intents.keys().map(|id| (*id, member(id))).collect(),
            due: 1,
            silence_max: DurationMs(1),
            keys: Keys::default(),
        }
    }

    fn elect(&mut self, leader: MemberId) {
        self.leader = leader;
        self.stopping.retain(|id| !self.down.contains(id));
        self.spells = Spells::default();
    }

    fn tick(&mut self) -> Option<Step> {
        let survey = self.survey();
        let (now, delay) = (Millis(self.now * 1_000), self.delay);
        self.spells.note(now, &survey, &self.barred, delay);
        self.now += 1;
        let seats = Seats {
            survey: &survey,
            intents: &self.intents,
            barred: &self.barred,
            stopping: &self.stopping,
            spells: &self.spells,
            delay,
            evicts: self.evicts,
            takes_offers: self.takes_offers,
            kept: &self.kept,
        };
        let step = seats.next()?;
        match step {
            Step::Move(change) => {
                self.voters = change.applied_to(&self.voters);
                self.history.push(self.voters.clone());
                for (id, intent) in &mut self.intents {
                    *intent = change.intent_after(*id, *intent);
                }
            }
            Step::KeepOffer(id) => self.intents.get_mut(&id).unwrap().offers_vote = true,
            Step::EndOffer(id) => self.intents.get_mut(&id).unwrap().offers_vote = false,
            Step::Evict(eviction) => {
                for (id, intent) in &mut self.intents {
                    *intent = eviction.intent_after(*id, *intent);
                }
            }
            Step::Remove(id) => drop(self.intents.remove(&id)),
            Step::Transfer => self.elect(survey.successor(None).unwrap()),
        }
        Some(step)
    }

    fn run(&mut self, ticks: i64) -> Vec<Step> {
        (0..ticks).filter_map(|_| self.tick()).collect()
    }

    fn members(&self) -> Members {
        self.intents.keys().copied().collect()
    }
}

#[test]
fn spare_gets_the_vote_of_an_unusable_voter_in_one_change() {
    let mut cluster = Cluster::new("vvvs");
    cluster.down.insert(3);
    assert_eq!(cluster.run(DELAY), []);
    cluster.run(10 * DELAY);
    assert_eq!(cluster.history, [[1, 2, 4].into()]);
    assert_eq!(cluster.members(), [1, 2, 3, 4].into());
}

#[test]
fn nothing_changes_without_a_spare_that_can_vote() {
    for (letters, down, barred) in [
        ("vvv", 3, 0),
        ("vvvl", 3, 0),
        ("vvvs", 4, 0),
        ("vvvs", 3, 4),
    ] {
        let mut cluster = Cluster::new(letters);
        cluster.down = [3, down].into();
        cluster.barred.insert(barred);
        assert_eq!(cluster.run(3 * DELAY), [], "{letters}");
    }
}

#[test]
fn voter_gets_its_vote_back_in_one_change_after_the_delay() {
    let mut cluster = Cluster::taken_over("s");
    cluster.down.clear();
    assert_eq!(cluster.run(DELAY), []);
    cluster.run(3 * DELAY);
    assert_eq!(cluster.history, [[1, 2, 3].into()]);
}

#[test]
fn flapping_link_moves_no_vote() {
    for mut cluster in [Cluster::new("vvvs"), Cluster::taken_over("s")] {
        for _ in 0..5 {
            cluster.down.clear();
            assert_eq!(cluster.run(DELAY - 1), []);
            cluster.down.insert(3);
            assert_eq!(cluster.run(DELAY - 1), []);
        }
    }
}

#[test]
fn voter_that_is_down_most_of_the_time_loses_its_vote_once() {
    for (down, up) in [(DELAY - 1, 1), (90, 10), (9, 1), (30, 20)] {
        let mut cluster = Cluster::new("vvvs");
        for _ in 0..10 * DELAY / (down + up) {
            cluster.down.insert(3);
            cluster.run(down);
            cluster.down.clear();
            cluster.run(up);
        }
        assert_eq!(cluster.history, [[1, 2, 4].into()], "{down} and {up}");
    }
}

#[test]
fn silence_counts_as_downtime_before_it_makes_a_voter_unusable() {
    for (quiet, down, up) in [(8, 6, 2), (3, 0, 1)] {
        let mut cluster = Cluster::new("vvvs");
        for _ in 0..10 * DELAY / (quiet + down + up) {
            cluster.quiet.insert(3);
            cluster.run(quiet);
            cluster.down = std::mem::take(&mut cluster.quiet);
            cluster.run(down);
            cluster.down.clear();
            cluster.run(up);
        }
        assert_eq!(cluster.history, [[1, 2, 4].into()], "{quiet} and {down}");
    }
}

#[test]
fn members_that_all_answer_late_keep_their_votes() {
    let mut cluster = Cluster::new("vvvs");
    for _ in 0..DELAY {
        cluster.quiet = [2, 3, 4].into();
        assert_eq!(cluster.run(9), []);
        cluster.quiet.clear();
        assert_eq!(cluster.run(1), []);
    }
}

#[test]
fn outage_without_a_spare_is_forgotten_after_the_delay() {
    let mut cluster = Cluster::new("vvv");
    cluster.down.insert(3);
    cluster.run(10 * DELAY);
    cluster.down.clear();
    cluster.enroll(4, Part::Spare, None);
    cluster.run(DELAY);
    cluster.down.insert(3);
    assert_eq!(cluster.run(DELAY), []);
}

#[test]
fn zone_that_returns_with_its_spare_first_keeps_its_voter() {
    let mut cluster = Cluster::new("vvvs");
    cluster.down = [3, 4].into();
    assert_eq!(cluster.run(2 * DELAY), []);
    cluster.down.remove(&4);
    assert_eq!(cluster.run(5), []);
    cluster.down.clear();
    assert_eq!(cluster.run(2 * DELAY), []);
}

#[test]
fn voter_does_not_wait_for_the_vote_of_an_unusable_spare() {
    let mut cluster = Cluster::taken_over("s");
    cluster.down = [4].into();
    cluster.run(1);
    assert_eq!(cluster.history, [[1, 2, 3].into()]);
}

#[test]
fn seat_of_a_removed_spare_is_filled_by_whichever_member_is_usable() {
    for (down, voters) in [(3, [1, 2, 5]), (5, [1, 2, 3])] {
        let mut cluster = Cluster::taken_over("ss");
        cluster.intents.remove(&4);
        cluster.voters.remove(&4);
        cluster.elect(2);
        cluster.down = [down].into();
        cluster.run(1);
        assert_eq!(cluster.voters, voters.into());
    }
}

#[test]
fn spare_that_leads_hands_over_before_it_loses_its_vote() {
    let mut cluster = Cluster::taken_over("s");
    cluster.elect(4);
    cluster.down.clear();
    assert_eq!(cluster.run(DELAY), [Step::Transfer]);
    cluster.run(2);
    assert_eq!(cluster.voters, [1, 2, 3].into());
}

#[test]
fn second_spare_takes_over_from_a_voter_or_from_the_first() {
    for (lost, voters) in [(2, [1, 4, 5]), (4, [1, 2, 5])] {
        let mut cluster = Cluster::taken_over("ss");
        cluster.down.insert(lost);
        cluster.run(DELAY + 3);
        assert_eq!(cluster.voters, voters.into());
    }
}

#[test]
fn spare_keeps_its_vote_from_the_removal_of_the_voter_until_a_new_one_joins() {
    let mut cluster = Cluster::taken_over("ss");
    cluster.intents.remove(&3);
    assert_eq!(cluster.run(2 * DELAY), []);
    cluster.down.insert(4);
    cluster.run(DELAY + 3);
    cluster.enroll(6, Part::Joining, None);
    cluster.run(2 * DELAY);
    assert_eq!(cluster.history, [[1, 2, 5].into(), [1, 2, 6].into()]);
}

#[test]
fn spare_loses_its_vote_after_a_manual_replacement_or_promotion() {
    let mut replaced = Cluster::taken_over("sl");
    replaced.voters.insert(5);
    assert_eq!(replaced.run(2), []);
    replaced.intents.remove(&3);
    replaced.run(2);
    assert_eq!(replaced.voters, [1, 2, 5].into());

    let mut promoted = Cluster::taken_over("s");
    promoted.down.clear();
    promoted.voters.insert(3);
    promoted.run(2);
    assert_eq!(promoted.voters, [1, 2, 3].into());
}

#[test]
fn new_voter_gets_a_vote_once_it_is_usable_and_not_barred() {
    let mut cluster = Cluster::new("vvvs");
    cluster.enroll(5, Part::Joining, None);
    cluster.down.insert(5);
    assert_eq!(cluster.run(2 * DELAY), [], "no spare votes in its place");
    cluster.barred = std::mem::take(&mut cluster.down);
    assert_eq!(cluster.run(2 * DELAY), []);
    cluster.barred.clear();
    cluster.run(1);
    assert_eq!(cluster.voters, [1, 2, 3, 5].into());
}

#[test]
fn replacement_takes_the_place_of_any_member() {
    let plain = Cluster::new("vvvs");
    let taken_over = Cluster::taken_over("s");
    let cases = [
        (&plain, 1, Part::Joining, [2, 3, 9]),
        (&plain, 3, Part::Joining, [1, 2, 9]),
        (&plain, 4, Part::Spare, [1, 2, 3]),
        (&taken_over, 3, Part::Joining, [1, 2, 9]),
        (&taken_over, 4, Part::Spare, [1, 2, 9]),
    ];
    for (cluster, old, part, voters) in cases {
        let mut cluster = cluster.clone();
        cluster.enroll(9, part, Some(old));
        cluster.barred.insert(9);
        assert_eq!(cluster.run(5), [], "{old} stays until then");
        cluster.barred.clear();
        cluster.run(5);
        assert_eq!(cluster.voters, voters.into(), "{old}");
        assert_eq!(
            &Members::from([1, 2, 3, 4, 9]) - &cluster.members(),
            [old].into()
        );
        assert!(cluster.history.iter().all(|it| it.len() == 3), "{old}");
    }
}

#[test]
fn new_attempt_supersedes_a_replacement_that_has_no_vote_yet() {
    let mut cluster = Cluster::new("vvv");
    cluster.enroll(4, Part::Joining, Some(3));
    let again = |cluster: &Cluster, old| replacement(&cluster.intents, &cluster.voters, old);
    for named in [3, 4] {
        assert_eq!(again(&cluster, named), Ok((cluster.intents[&4], Some(4))));
    }
    assert_eq!(again(&cluster, 2).unwrap().1, None, "another member's");
    cluster.run(1);
    for named in [3, 4] {
        assert_eq!(again(&cluster, named), Err(NoReplacement::Finishing));
    }
    cluster.run(1);
    assert_eq!(again(&cluster, 3), Err(NoReplacement::NotAMember));
    let (intent, superseded) = again(&cluster, 4).unwrap();
    assert_eq!((intent.replaces, superseded), (Some(4), None));
}

#[test]
fn only_voter_can_be_replaced() {
    let mut cluster = Cluster::new("v");
    cluster.enroll(2, Part::Joining, Some(1));
    cluster.run(5);
    assert_eq!(cluster.history, [[1, 2].into(), [2].into()]);
    assert_eq!(cluster.members(), [2].into());
}

/// Tries every sequence of two sets of unusable members, each of which lasts beyond the delay.
#[test]
fn takeovers_never_rely_on_the_new_spare_and_the_intended_voters_return() {
    let set = |bits: u32| (1..=5).filter(|id| (bits >> (id - 1)) & 1 == 1).collect();
    for letters in ["vvsss", "vvvss", "vvvvs"] {
        for bits in 0..1 << 10 {
            let mut cluster = Cluster::new(letters);
            let intended = cluster.voters.clone();
            for down in [set(bits), set(bits >> 5), Members::new()] {
                cluster.down = down;
                settle(&mut cluster);
            }
            assert_eq!(cluster.voters, intended, "{letters} {bits:b}");
            let mut sizes = cluster.history.iter().map(Members::len);
            assert!(sizes.all(|it| it == intended.len()), "{cluster:?}");
            assert_eq!(cluster.members().len(), 5);
        }
    }
}

/// Replaces each member, under each leader, while a voter is back and any member is down.
#[test]
fn leaders_that_are_to_lose_their_votes_do_not_transfer_to_each_other() {
    for (old, down) in (1..=4).flat_map(|old| (0..=4).map(move |down| (old, down))) {
        for leader in [1, 2, 4].into_iter().filter(|id| *id != down) {
            let mut cluster = Cluster::taken_over("s");
            let part = if old == 4 { Part::Spare } else { Part::Joining };
            cluster.enroll(9, part, Some(old));
            cluster.elect(leader);
            cluster.down = [down].into();
            settle(&mut cluster);
            assert!(!cluster.members().contains(&old), "{cluster:?}");
        }
    }
}

/// Lets delays pass until no step is left, and checks each move.
fn settle(cluster: &mut Cluster) {
    let usable = cluster.survey().usable();
    if !usable.contains(&cluster.leader) {
        let Some(leader) = usable.intersection(&cluster.voters).next() else {
            return;
        };
        cluster.elect(*leader);
    }
    let mut idle_ticks = 0;
    for _ in 0..30 {
        let step = cluster.tick();
        if let Some(Step::Move(change)) = step {
            let mut others = usable.clone();
            others.retain(|id| change.to != Some(*id) || change.reason != Reason::Takeover);
            assert!(
                is_majority(&others, &cluster.survey().voters),
                "{cluster:?}"
            );
        }
        idle_ticks = if step.is_some() { 0 } else { idle_ticks + 1 };
        if idle_ticks == 2 {
            return;
        }
        cluster.now += DELAY;
    }
    panic!("the steps do not end: {cluster:?}");
}
