//! Spares, takeovers and joins.

use caprock_proto::caprock::admin::MemberIntent;

use super::*;

/// Adds member 4, which is usable and has no vote.
fn add(facts: &mut Facts, intent: MemberIntent) -> &mut Vec<Member> {
    let members = &mut facts.quorum.own.members;
    members.push(Member {
        member_id: 4,
        intent: intent.into(),
        usable: Some(true),
        last_contact_ms: Some(0),
        ..Member::default()
    });
    members
}

/// Takes the vote from member 3, which is down.
fn displace(facts: &mut Facts) -> &mut Vec<Member> {
    let members = add(facts, MemberIntent::Spare);
    members[2].set_intent(MemberIntent::Voter);
    members[2].voter = false;
    members[2].last_contact_ms = None;
    members
}

#[test]
fn spare_is_a_problem_only_if_it_is_down() {
    let ready = verdict(|it| _ = add(it, MemberIntent::Spare));
    assert_eq!(ready.status, Ok);
    assert!(ready.checks[0].detail.ends_with("1 of 1 spares ready"));
    expect(Warning, "member_down!", |it| {
        add(it, MemberIntent::Spare)[3].last_contact_ms = None;
    });
    expect(Ok, "member_joining", |it| {
        _ = add(it, MemberIntent::Joining);
    });
}

#[test]
fn takeover_is_a_warning_until_the_vote_has_returned() {
    expect(Warning, "member_down! no_failure_tolerance", |it| {
        displace(it);
        it.quorum.own.failure_tolerance = Some(0);
    });
    expect(Warning, "member_down! spare_votes!", |it| {
        displace(it)[3].voter = true;
    });
    expect(Warning, "spare_votes!", |it| {
        let members = displace(it);
        members[3].voter = true;
        members[2].last_contact_ms = Some(0);
    });
}

#[test]
fn each_member_of_a_replacement_names_the_other() {
    let mut facts = healthy();
    let members = add(&mut facts, MemberIntent::Joining);
    members[3].replaces = 3;
    let phrases = Vec::from_iter(members.iter().filter_map(|it| describe_seat(it, members)));
    let expected = [
        "is being replaced by member 4",
        "is about to replace member 3",
    ];
    assert_eq!(phrases, expected);
}

#[test]
fn spares_that_could_give_a_failure_tolerance_are_named_with_their_command() {
    let advice = |voters: usize, usable_spares: u64| {
        let mut facts = healthy();
        facts.quorum.own.failure_tolerance = Some(0);
        facts.quorum.own.members.truncate(voters);
        for id in 4..7 {
            let spare = add(&mut facts, MemberIntent::Spare).last_mut().unwrap();
            spare.member_id = id;
            spare.usable = Some(id < 4 + usable_spares);
        }
        let problems = facts.quorum.check().problems;
        let found = problems.into_iter().find(|it| it.kind == "spares_unused");
        found.map(|it| it.message.split_once(": run ").unwrap().1.to_owned())
    };
    let (first, second) = ("`caprock quorum promote 4`", "`caprock quorum promote 5`");
    assert_eq!(advice(1, 3), Some(format!("{first} and {second}")));
    assert_eq!(advice(2, 3), Some(first.to_owned()));
    for (voters, usable_spares) in [(1, 1), (2, 0), (3, 3)] {
        assert_eq!(advice(voters, usable_spares), None);
    }

    let mut facts = healthy();
    let members = add(&mut facts, MemberIntent::Spare);
    members[2].usable = Some(false);
    let advice = crate::seats::advise_takeover(members).unwrap();
    assert!(advice.ends_with(&format!("{first} and `caprock quorum remove 3`")));
}
