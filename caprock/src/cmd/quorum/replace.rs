//! `caprock quorum replace`: adds a member, waits until it votes, and then removes another. Each
//! step follows from the current members, so running the command again resumes it.

use anyhow::{Context, bail, ensure};
use caprock_client::Admin;
use caprock_master::peer_identity::Mismatch;
use caprock_proto::caprock::admin::Member;

use super::members;
use crate::cli::ReplaceFlags;
use crate::cmd::interaction::confirm;
use crate::cmd::retry::with_retries;

pub async fn run(flags: &ReplaceFlags) -> anyhow::Result<Vec<Member>> {
    let target = &flags.query.target;
    let admin = Admin::new(target.masters.clone());
    let leader = with_retries(target, async || {
        admin.status(&admin.leader_address().await?).await
    });
    let leader = leader.await?;
    let (given_id, address) = &flags.with;
    // Check that the new member is running, so that the old one is never removed without a
    // replacement.
    let status = with_retries(target, async || admin.status(address).await).await;
    let status = status.with_context(|| {
        format!("cannot reach the new master at {address}: start it first, with an unused --id")
    })?;
    if let Some(mismatch) = Mismatch::of_cluster(&leader, &status) {
        bail!(
            "{}: start it with an empty --data-dir and a --quorum that lists the current members \
             and itself",
            mismatch.describe(address)
        );
    }
    let id = status.member.map_or(0, |member| member.member_id);
    if let Some(given) = given_id.filter(|given| *given != id) {
        bail!("the master at {address} has the id {id}, not {given}");
    }
    let old = find_old(&leader.members, &flags.old, id)?;
    let voters = leader.members.iter().filter(|member| member.voter);
    let has_vote = voters.clone().any(|member| member.member_id == id);
    if let Some(old) = old {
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
fn find_old<'a>(members: &'a [Member], word: &str, new: u64) -> anyhow::Result<Option<&'a Member>> {
    ensure!(
        word != new.to_string(),
        "member {new} cannot replace itself: start the new master with an id that was never used"
    );
    let is_named = |member: &&Member| {
        let host = member.address.rsplit_once(':').map(|(host, _)| host);
        member.member_id.to_string() == word || member.address == word || host == Some(word)
    };
    let others = members.iter().filter(|member| member.member_id != new);
    let joined = members.iter().find(|member| member.member_id == new);
    match (&others.filter(is_named).collect::<Vec<_>>()[..], joined) {
        ([old], _) => Ok(Some(old)),
        ([], Some(_)) => {
            eprintln!("'{word}' is not a member, so there is nothing to remove");
            Ok(None)
        }
        ([], None) => bail!(
            "'{word}' is not a member: see `caprock quorum status`. If it has been removed \
             already, add member {new} with `caprock quorum add`"
        ),
        _ => bail!("several members are on {word}: name one by its id"),
    }
}
