//! Tests the rule on epochs, case by case and for all pairs of claims.

use super::Ruling::{Conflict, Continue, GiveWay, Wait};
use super::*;

/// Decides for a master. Claims are in their text form, and `-` is an agent that does not answer.
fn ruling(own: &str, masters: &[&str], agents: &[&str]) -> Ruling {
    let heard = Testimony {
        masters: masters.iter().map(|it| it.parse().unwrap()).collect(),
        agents: agents.iter().map(|it| it.parse().ok()).collect(),
        leader_gave_way_to: None,
    };
    rule(own.parse().unwrap(), &heard)
}

fn all_claims(epoch: u64) -> impl Iterator<Item = Claim> + Clone {
    let activities = [Activity::Led, Activity::Electing, Activity::Down];
    let kinds = activities.into_iter().flat_map(move |activity| {
        (0..8).map(move |bits| Claim {
            epoch,
            activity,
            has_served: bits & 1 != 0,
            takes_over: bits & 2 != 0,
            is_unfollowed: bits & 4 != 0,
            origin: None,
        })
    });
    kinds.filter(|it| it.has_served || it.activity == Activity::Down)
}

#[test]
fn working_quorum_outlasts_a_newer_epoch() {
    assert_eq!(ruling("1 led", &["7 new"], &["1 led"]), Continue);
    assert_eq!(ruling("1 led", &["7 led"], &["1 led"]), Conflict(7));
    assert_eq!(ruling("1 electing", &["7 led"], &[]), Conflict(7));
    // A member that restarts relies on its peers.
    assert_eq!(ruling("1", &["1 led", "7 led"], &[]), Conflict(7));
    assert_eq!(ruling("1 led", &[], &["7 led", "7", "1"]), Conflict(7));
    assert_eq!(ruling("1 led", &[], &["7 led", "-"]), Conflict(7));
}

#[test]
fn working_quorum_gives_way_to_an_operator_or_when_its_agents_have_left() {
    let ordered = ruling("1 led", &["7 new takes-over"], &["1 led"]);
    assert_eq!(ordered, GiveWay(7));
    assert_eq!(ruling("1 led", &[], &["7 led", "7", "-"]), GiveWay(7));
    assert_eq!(ruling("7 led", &["1 led takes-over"], &[]), Conflict(1));
}

#[test]
fn needless_recovery_stops_itself() {
    assert_eq!(ruling("7 new", &["1 led"], &[]), GiveWay(1));
    assert_eq!(ruling("7 new", &["1 electing"], &[]), Wait(1));
    assert_eq!(ruling("7 new", &[], &["1 led", "1"]), Wait(1));
    // It was started while it was cut off from the cluster.
    assert_eq!(ruling("7 led", &["1 led"], &["1 led"]), GiveWay(1));
    assert_eq!(ruling("7 led", &[], &["1 led"]), Continue);
}

#[test]
fn real_recovery_serves() {
    assert_eq!(ruling("7 new", &["1"], &["1", "-"]), Continue);
    let ordered = ruling("7 new takes-over", &["1 led"], &["1 led"]);
    assert_eq!(ordered, Continue);
    // It has accepted changes, so old masters that returned unnoticed cannot stop it.
    assert_eq!(ruling("7", &["1 led"], &["7"]), Continue);
}

#[test]
fn old_masters_that_return_accept_nothing() {
    assert_eq!(ruling("1", &["1", "7"], &[]), GiveWay(7));
    assert_eq!(ruling("1", &["1"], &["7", "7", "1"]), GiveWay(7));
    assert_eq!(ruling("1", &["7 new"], &[]), Wait(7));
    assert_eq!(ruling("1", &[], &["7", "-", "-"]), Wait(7));
    // They return together with the agents of their rack.
    assert_eq!(ruling("1", &[], &["7 led", "1", "1"]), Wait(7));
}

#[test]
fn agent_from_a_test_does_not_keep_a_cluster_from_starting() {
    assert_eq!(ruling("1", &["1"], &["7", "1"]), Continue);
}

#[test]
fn master_that_no_agent_has_followed_stops_no_cluster_that_has_agents() {
    let beside_test = |agents| ruling("1", &["1", "7 led unfollowed"], agents);
    assert_eq!(beside_test(&["1", "1", "-"]), Conflict(7));
    // After a power cut, the masters may start before the agents.
    assert_eq!(beside_test(&["1", "-", "-"]), Wait(7));
    assert_eq!(beside_test(&["-"]), Wait(7));
    assert_eq!(beside_test(&["1", "1", "7"]), GiveWay(7));
    assert_eq!(beside_test(&[]), GiveWay(7));
    assert_eq!(ruling("1", &["7 led"], &["1"]), GiveWay(7));
    assert_eq!(
        ruling("1", &["7 takes-over unfollowed"], &["1"]),
        GiveWay(7)
    );
    assert_eq!(ruling("1", &["7 unfollowed", "8 new"], &["1"]), Wait(8));
}

#[test]
fn followers_give_way_with_their_leader() {
    let heard = Testimony {
        leader_gave_way_to: Some(7),
        ..Testimony::default()
    };
    assert_eq!(rule(Claim::plain(1, true), &heard), GiveWay(7));
}

#[test]
fn two_epochs_never_both_give_way_or_both_start() {
    let answers = ["-", "1", "1 led", "7", "7 led"].map(|it| it.parse().ok());
    let pairs = answers.iter().flat_map(|a| answers.map(|b| vec![*a, b]));
    for agents in pairs.chain([Vec::new()]) {
        for (old, new) in all_claims(1).flat_map(|a| all_claims(7).map(move |b| (a, b))) {
            let decide = |own, other| {
                let heard = Testimony {
                    masters: vec![other],
                    agents: agents.clone(),
                    leader_gave_way_to: None,
                };
                rule(own, &heard)
            };
            let rulings = (decide(old, new), decide(new, old));
            let case = format!("{old} and {new} with {agents:?}: {rulings:?}");
            // Agents know an epoch only once it has served.
            let is_known = agents.iter().flatten().any(|it| it.epoch == 7);
            if is_known && !new.has_served {
                continue;
            }
            assert!(!matches!(rulings, (GiveWay(_), GiveWay(_))), "{case}");
            assert_ne!(rulings, (Continue, Continue), "{case}");
        }
    }
}

#[test]
fn agent_that_has_a_leader_is_taken_only_on_an_operators_decision() {
    let claim = |text: &str| text.parse().unwrap();
    let may = |own, agent| may_claim_agent(claim(own), claim(agent));
    assert!(!may("7 led", "1 led"));
    assert!(may("7 led", "1") && may("7", "7 led") && may("7 takes-over", "1 led"));
}

#[test]
fn claim_survives_its_header() {
    for claim in all_claims(7) {
        assert_eq!(Claim::from_header(&claim.to_header("c")), Ok(("c", claim)));
    }
    let later = Claim::from_header("c/7 unknown led");
    assert_eq!(later, Ok(("c", Claim::plain(7, true))));
    for bad in ["", "7", "c/", "c/x led"] {
        assert_eq!(Claim::from_header(bad), Err(BadClaim), "{bad}");
    }
}

#[test]
fn of_survivors_that_were_recovered_together_the_newest_log_continues() {
    // In each line, the first master wins.
    for survivors in [
        &["7 new from=1.1.3.91", "7 new from=2.1.3.90"][..],
        &["7 new from=1.1.4.80", "7 new from=2.1.3.90"],
        &["7 new from=1.5.1.10", "7 new from=2.1.3.90"],
        &["7 new from=1.1.3.91", "8 new from=2.1.3.90"],
        &["8 new from=1.1.3.90", "7 new from=2.1.3.90"],
        &["7 new from=2.1.3.90", "7 new from=1.1.3.90"],
        &["7 new from=1.1.3.90", "7 new from=2"],
        &[
            "7 new takes-over from=1.1.3.91",
            "8 new takes-over from=2.1.3.90",
        ],
        &[
            "7 new from=2.1.3.91",
            "7 new from=1.1.3.91",
            "8 new from=3.1.3.90",
        ],
    ] {
        let (winner, losers) = survivors.split_first().unwrap();
        let epoch = winner.parse::<Claim>().unwrap().epoch;
        assert!(matches!(ruling(winner, losers, &[]), Wait(_)), "{winner}");
        assert_eq!(ruling(winner, &[], &[]), Continue);
        for loser in losers {
            assert_eq!(ruling(loser, survivors, &[]), GiveWay(epoch), "{loser}");
            assert_eq!(loser.parse::<Claim>().unwrap().to_string(), *loser);
        }
    }
}

#[test]
fn survivor_that_has_served_outlasts_a_newer_log() {
    let (serving, late) = ("7 led from=1.1.3.90", "7 new from=2.1.3.91");
    assert_eq!(ruling(serving, &[late], &[]), Continue);
    assert_eq!(ruling(late, &[serving], &[]), GiveWay(7));
}

#[test]
fn exactly_one_of_two_rivals_gives_way() {
    let from = |epoch, origin: &str| {
        let origin = origin.parse().ok();
        all_claims(epoch).map(move |claim| Claim { origin, ..claim })
    };
    let gives_way = |own: Claim, other: Claim| {
        let ruling = ruling(&own.to_string(), &[&other.to_string()], &[]);
        matches!(ruling, GiveWay(_))
    };
    for a in from(7, "1.1.3.91") {
        let others = from(7, "2.1.3.90").chain(from(8, "2.1.3.90"));
        for b in others.filter(|b| b.epoch == 7 || !(a.has_served || b.has_served)) {
            assert_ne!(gives_way(a, b), gives_way(b, a), "{a} and {b}");
        }
    }
}

#[test]
fn test_of_a_backup_invites_no_agents() {
    let restored = Claim::plain(2, true);
    assert!(!may_invite_agents(restored, 0, 4));
    assert!(!may_invite_agents(restored, 2, 4));
    assert!(may_invite_agents(restored, 3, 4));
    let ordered = Claim {
        takes_over: true,
        ..restored
    };
    assert!(may_invite_agents(ordered, 0, 4));
}

#[test]
fn origin_is_older_only_if_it_is_a_shorter_copy_of_the_same_log() {
    let own = LogEnd {
        epoch: 5,
        term: 3,
        index: 90,
    };
    for (masters, member) in [
        (&["9 led from=2.5.3.89"][..], Some(2)),
        (&["9 led", "9 led from=2.5.2.95"], Some(2)),
        (&["9 led from=2.5.3.90"], None),
        (&["9 led from=2.1.3.10"], None),
        (&["9 led from=2"], None),
        (&["8 led from=2.5.3.89"], None),
        (&["9 new from=3.5.3.10", "9 new from=2.5.3.95"], None),
    ] {
        let heard = Testimony {
            masters: masters.iter().map(|it| it.parse().unwrap()).collect(),
            ..Testimony::default()
        };
        let found = heard.older_origin(9, own).map(|(member, _)| member);
        assert_eq!(found, member, "{masters:?}");
    }
}
