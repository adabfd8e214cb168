//! Describes spares, takeovers and unfinished joins, for the verdict and for `quorum status`.

use caprock_proto::caprock::admin::{Member, MemberIntent};

use crate::Status::{Ok, Warning};
use crate::{Check, Problem};

/// The fewest voters that tolerate a failure.
const VOTERS_FOR_TOLERANCE: usize = 3;

/// Describes how a member's vote relates to what the operator intends, as a phrase that follows its
/// name. An ordinary voter or learner has none.
pub fn describe_seat(member: &Member, members: &[Member]) -> Option<String> {
    let replaces_it = |it: &&Member| it.replaces != 0 && it.replaces == member.member_id;
    if let Some(new) = members.iter().find(replaces_it) {
        return Some(format!("is being replaced by member {}", new.member_id));
    }
    if member.replaces != 0 {
        return Some(format!("is about to replace member {}", member.replaces));
    }
    let phrase = match (member.intent(), member.voter) {
        (MemberIntent::Spare, true) => "is a spare that votes in place of a voter",
        (MemberIntent::Spare, false) => "is a spare",
        (MemberIntent::Joining, false) => "gets a vote once it is usable",
        (MemberIntent::Voter, false) if member.usable() => {
            "is usable again, and gets its vote back after spare-delay"
        }
        (MemberIntent::Voter, false) => "has lost its vote until it is usable again",
        (MemberIntent::Manual, _) | (MemberIntent::Joining | MemberIntent::Voter, true) => {
            return None;
        }
    };
    Some(phrase.to_owned())
}

/// Returns whether a member is meant to vote, and has lost its vote.
pub(crate) fn is_displaced(member: &Member) -> bool {
    member.intent() == MemberIntent::Voter && !member.voter
}

/// Adds the spares and their problems to the leader's check of the quorum.
pub(crate) fn check(members: &[Member], check: &mut Check) {
    let spares = members
        .iter()
        .filter(|it| it.intent() == MemberIntent::Spare);
    let count = spares.clone().count();
    if count > 0 {
        let ready = spares.clone().filter(|it| !it.voter && it.usable());
        check.mention(&format!("{} of {count} spares ready", ready.count()));
    }
    for spare in spares.filter(|it| it.voter) {
        let id = spare.member_id;
        let message = format!("the spare {id} votes {}", stands_in_for(members));
        let problem = Problem::new("spare_votes", Warning, message);
        check.report(problem.about(id).with_alarm());
    }
    if let Some(message) = advise_promotions(members) {
        check.report(Problem::new("spares_unused", Warning, message).with_alarm());
    }
    for member in members.iter().filter(|it| !it.voter) {
        let id = member.member_id;
        if member.intent() == MemberIntent::Joining || member.replaces != 0 {
            let message = format!("member {id} is joining");
            check.report(Problem::new("member_joining", Ok, message).about(id));
        }
    }
}

/// Names the promotions that would let one or two voters tolerate a failure. The leader only fills
/// seats, and never adds one.
fn advise_promotions(members: &[Member]) -> Option<String> {
    let has_seat = |it: &&Member| it.voter || is_displaced(it);
    let seats = members.iter().filter(has_seat).count();
    let needed = VOTERS_FOR_TOLERANCE.saturating_sub(seats);
    let spares = members.iter().filter(is_idle_spare).take(needed);
    let command = |it: &Member| format!("`caprock quorum promote {}`", it.member_id);
    let commands = Vec::from_iter(spares.map(command));
    (needed > 0 && commands.len() == needed).then(|| {
        let commands = commands.join(" and ");
        format!("the cluster tolerates no failure, although its spares could vote: run {commands}")
    })
}

/// Says how a spare gets the vote of an unusable voter, if there are both.
pub(crate) fn advise_takeover(members: &[Member]) -> Option<String> {
    let mut voters = members.iter().filter(|it| it.voter);
    let failed = voters.find(|it| it.usable == Some(false))?.member_id;
    let spare = members.iter().find(is_idle_spare)?.member_id;
    Some(format!(
        "a spare gets the vote of member {failed} after spare-delay; if that member is permanently \
         gone, run `caprock quorum promote {spare}` and `caprock quorum remove {failed}`"
    ))
}

fn is_idle_spare(member: &&Member) -> bool {
    member.intent() == MemberIntent::Spare && !member.voter && member.usable()
}

/// Says whose votes the spares have. A spare is not tied to one voter.
fn stands_in_for(members: &[Member]) -> String {
    let displaced = members.iter().filter(|it| is_displaced(it));
    let names = Vec::from_iter(displaced.map(|it| format!("member {}", it.member_id)));
    if names.is_empty() {
        return "in place of a removed voter, until a new one joins".to_owned();
    }
    format!("until the vote returns to {}", names.join(" or "))
}
