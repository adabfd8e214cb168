//! `caprock quorum replace`: adds a member, waits until it votes, and then removes another. Each
//! step follows from the current members, so running the command again resumes it.

use anyhow::{Context, bail, ensure};
use caprock_proto::caprock::admin::{Member, MemberIntent, QuorumStatusResponse};

use super::members;
use crate::cli::ReplaceFlags;
use crate::cmd::interaction::confirm;

pub async fn run(flags: &ReplaceFlags) -> anyhow::Result<Vec<Member>> {
    let target = &flags.query.target;
    let leader = members::leader_status(target).await?;
    let (given_id, address) = &flags.with;
    // Check that the new member is running, so that the old one is never removed without a
    // replacement.
    let id = members::identify(target, &leader, address).await?;
    if let Some(given) = given_id.filter(|given| *given != id) {
        bail!("the master at {address} has the id {id}, not {given}");
    }
    let old = find_old(&leader, &flags.old, (id, address))?;
    let voters = leader.members.iter().filter(|member| member.voter);
    // The vote of a spare is temporary until the spare is promoted.
    let is_spare = |member: &Member| member.intent() == MemberIntent::Spare;
    let has_vote = voters.clone().any(|it| it.member_id == id && !is_spare(it));
    if let Some(old) = old {
        ensure!(
            !is_spare(old),
            "member {0} is a spare, and this command would add a voter in its place; use `caprock \
             token create --replace {0}`",
            old.member_id
        );
        let (old, at) = (old.member_id, &old.address);
        // The new member may already be a voter only if an earlier replacement was interrupted. In
        // that case the number of voters is even instead of odd.
        ensure!(
            !has_vote || voters.count().is_multiple_of(2),
            "member {id} at {address} already has a vote, so this would only shrink the quorum. \
             Name a new master, or run `caprock quorum remove {old}`"
        );
        let action = format!("replace member {old} at {at} with member {id} at {address}");
        confirm(flags.confirmation.yes, &action)?;
    }
    // Two members cannot share an address. The old member is down, so removing it first does not
    // affect the quorum.
    let (first, last) = match old {
        Some(old) if old.address == *address => (Some(old), None),
        old => (None, old),
    };
    if let Some(old) = first {
        eprintln!(
            "removing member {}, which had the same address",
            old.member_id
        );
        members::remove(target, old.member_id, false).await?;
    }
    let added = match has_vote {
        true => Ok(leader.members.clone()),
        false => members::add(target, (id, address), Some(flags.wait)).await,
    };
    let added = added.context("the replacement is not complete; run this again to resume it")?;
    let Some(old) = last else {
        return Ok(added);
    };
    eprintln!("member {id} has a vote; removing member {}", old.member_id);
    let removed = members::remove(target, old.member_id, false).await;
    removed.context("the old member is not removed yet; run this again to resume")
}

/// Returns the member to remove, or `None` if an earlier run has removed it.
fn find_old<'a>(
    leader: &'a QuorumStatusResponse,
    word: &str,
    (new, new_address): (u64, &str),
) -> anyhow::Result<Option<&'a Member>> {
    ensure!(
        word != new.to_string(),
        "member {new} cannot replace itself: start the new master with an id that was never used"
    );
    let names = |address: &str| {
        address == word || address.rsplit_once(':').map(|(host, _)| host) == Some(word)
    };
    let is_named =
        |member: &&Member| member.member_id.to_string() == word || names(&member.address);
    let others = leader
        .members
        .iter()
        .filter(|member| member.member_id != new);
    // An old member at the new one's address is removed before the new one is added.
    let has_begun = leader.members.iter().any(|member| member.member_id == new)
        || leader
            .removed_member_ids
            .iter()
            .any(|id| id.to_string() == word)
        || names(new_address);
    match (&others.filter(is_named).collect::<Vec<_>>()[..], has_begun) {
        ([old], _) => Ok(Some(old)),
        ([], true) => {
            eprintln!("'{word}' is not a member, so there is nothing to remove");
            Ok(None)
        }
        ([], false) => bail!(
            "'{word}' is not a member: see `caprock quorum status`. If it has been removed \
             already, add member {new} with `caprock quorum add`"
        ),
        _ => bail!("several members are on {word}: name one by its id"),
    }
}
