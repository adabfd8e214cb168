//! Tests the decisions that depend on keys.

use caprock_model::DurationMs;

use super::*;
use crate::{Member, Obstacle, Survey, Unusable};

const KEY: KeyId = [1; 16];

/// Returns a survey by member 1 with one letter for each voter. It has the key `s`tored or `g`iven,
/// has `n`o key or a `w`rong one, `f`ails to fetch it, `i`gnores the CA, is of an `o`lder release,
/// or is `q`uiet and has stored the key.
fn survey(letters: &str) -> Survey {
    let voters = || (1..).zip(letters.bytes());
    let member = |letter| Member {
        stored: Some(10),
        silence: Some(DurationMs(if letter == b'q' { 2_001 } else { 0 })),
        ..Member::default()
    };
    let held = |letter| HeldKeys {
        stored: matches!(letter, b's' | b'q')
            .then_some(KEY)
            .into_iter()
            .collect(),
        given: match letter {
            b'g' => [KEY].into(),
            b'w' => [[2; 16]].into(),
            _ => BTreeSet::new(),
        },
        ignores_ca: letter == b'i',
        cannot_fetch: letter == b'f',
    };
    let reporting = voters().filter(|(_, letter)| *letter != b'o');
    Survey {
        leader: 1,
        voters: vec![voters().map(|(id, _)| id).collect()],
        members: voters().map(|(id, it)| (id, member(it))).collect(),
        due: 10,
        silence_max: DurationMs(2_000),
        keys: Keys {
            needed: vec![Key {
                id: KEY,
                purpose: Purpose::Ca,
                has_dependents: true,
            }],
            held: reporting.map(|(id, it)| (id, held(it))).collect(),
        },
    }
}

fn remedy(survey: &Survey, id: MemberId) -> Option<Remedy> {
    match survey.check(id) {
        Ok(()) => None,
        Err(Unusable::LacksKey(missing)) => Some(missing.remedy),
        Err(other) => panic!("member {id} {other}"),
    }
}

#[test]
fn remedy_depends_on_where_the_key_is() {
    for (letters, expected) in [
        ("sn", Some(Remedy::Wait)),
        ("sw", Some(Remedy::Wait)),
        ("gns", Some(Remedy::Wait)),
        ("sf", Some(Remedy::RepairLink)),
        ("gn", Some(Remedy::GiveFile)),
        ("gf", Some(Remedy::GiveFile)),
        ("gw", Some(Remedy::CorrectFile)),
        ("sg", None),
        ("si", None),
        ("so", None),
    ] {
        assert_eq!(remedy(&survey(letters), 2), expected, "{letters}");
    }
    let mut secrets = survey("si");
    secrets.keys.needed[0].purpose = Purpose::Secrets;
    assert_eq!(remedy(&secrets, 2), Some(Remedy::Wait));
}

#[test]
fn member_without_the_key_commits_but_does_not_succeed() {
    let survey = survey("gnw");
    assert!(survey.can_commit() && survey.can_commit_without_leader());
    assert!(!survey.leader_must_step_down());
    assert_eq!(
        (survey.successor(None), survey.failure_tolerance()),
        (None, 0)
    );
    assert!(survey.key_for_readiness(2).is_some());
    assert_eq!(self::survey("gng").successor(None), Some(3));
}

#[test]
fn leader_without_the_key_yields_only_to_a_voter_that_has_it() {
    let yields = |survey: &Survey| survey.key_for_readiness(survey.leader).is_some();
    assert!(yields(&survey("nng")));
    for letters in ["gnn", "nnn", "nnq", "noo"] {
        assert!(!yields(&survey(letters)), "{letters}");
    }
    let mut learner = survey("nng");
    learner.voters[0].remove(&3);
    assert!(!yields(&learner));
    assert_eq!(
        learner.check_removal(3),
        Err(Obstacle::LastKey(Purpose::Ca))
    );
}

#[test]
fn cluster_that_has_lost_the_key_stays_operable() {
    let survey = survey("fwf");
    assert_eq!(
        (survey.successor(None), survey.failure_tolerance()),
        (Some(2), 1)
    );
    assert_eq!(survey.check_removal(3), Ok(()));
}

#[test]
fn only_current_reports_show_that_a_majority_has_a_key() {
    for (letters, expected) in [
        ("s", true),
        ("sgn", true),
        ("sn", false),
        ("snq", false),
        ("soo", false),
    ] {
        assert_eq!(survey(letters).majority_has(&KEY), expected, "{letters}");
    }
    assert!(!survey("www").majority_has(&[2; 16]));
}

#[test]
fn removal_keeps_the_key() {
    let last = Err(Obstacle::LastKey(Purpose::Ca));
    for (letters, expected) in [
        ("ns", last),
        ("is", last),
        ("no", last),
        ("nnq", last),
        ("sns", Err(Obstacle::Quorum)),
        ("sss", Ok(())),
        ("sos", Ok(())),
        ("gnn", Ok(())),
        ("snq", Ok(())),
    ] {
        let removed = letters.len() as MemberId;
        assert_eq!(
            survey(letters).check_removal(removed),
            expected,
            "{letters}"
        );
    }
}

#[test]
fn unused_ca_is_no_obstacle_if_its_key_cannot_be_fetched() {
    let unused = |letters| {
        let mut survey = survey(letters);
        survey.keys.needed[0].has_dependents = false;
        survey
    };
    assert_eq!(remedy(&unused("sn"), 2), Some(Remedy::Wait));
    assert_eq!(remedy(&unused("gf"), 2), Some(Remedy::GiveFile));
    assert_eq!(remedy(&unused("sf"), 2), None);
    assert_eq!(unused("ffq").check_removal(3), Ok(()));
}

/// Tries every combination of up to five voters.
#[test]
fn no_decision_loses_the_key_or_prefers_a_member_without_it() {
    let mut all = vec!["s".to_owned(), "g".to_owned(), "n".to_owned()];
    for _ in 0..4 {
        let longer =
            |start: &String| ['s', 'g', 'n', 'w', 'f', 'q'].map(|it| format!("{start}{it}"));
        all = all.iter().flat_map(longer).collect();
        for letters in &all {
            let survey = survey(letters);
            let holds = |id: MemberId| b"sgq".contains(&letters.as_bytes()[id as usize - 1]);
            let holders: Members = survey
                .members
                .keys()
                .copied()
                .filter(|id| holds(*id))
                .collect();
            if letters.contains(['s', 'g']) {
                assert!(survey.successor(None).is_none_or(holds), "{letters}");
            }
            let removable = holders
                .iter()
                .filter(|id| survey.check_removal(**id).is_ok());
            for id in removable {
                assert!(holders.len() > 1, "{letters} without {id}");
                let is_running = letters.as_bytes()[*id as usize - 1] != b'q';
                let keeps_majority = 2 * (holders.len() - 1) > letters.len() - 1;
                assert!(keeps_majority || !is_running, "{letters} without {id}");
            }
        }
    }
}
