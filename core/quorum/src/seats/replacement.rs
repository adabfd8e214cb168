//! Decides what a new member inherits from the one that it replaces.

use std::collections::BTreeMap;

use super::{Intent, Part};
use crate::{MemberId, Members};

/// Why a member cannot be replaced now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoReplacement {
    /// It has been removed, or has never been added.
    NotAMember,
    /// An earlier replacement has got its vote, and the removal of the old member follows.
    Finishing,
}

/// Returns the intent for a member that replaces `named`, and the unfinished replacement that it
/// supersedes. `named` may be either side of that one, because both may have the same host.
///
/// # Errors
/// Fails if there is nothing to replace at the moment.
pub fn replacement(
    intents: &BTreeMap<MemberId, Intent>,
    voters: &Members,
    named: MemberId,
) -> Result<(Intent, Option<MemberId>), NoReplacement> {
    let intent = intents.get(&named).ok_or(NoReplacement::NotAMember)?;
    let unfinished = intent.replaces.filter(|it| intents.contains_key(it));
    let old = unfinished.unwrap_or(named);
    let earlier = intents.iter().find(|(_, it)| it.replaces == Some(old));
    let superseded = earlier.map(|(id, _)| *id);
    if superseded.is_some_and(|id| voters.contains(&id)) {
        return Err(NoReplacement::Finishing);
    }
    let part = match intents[&old].part {
        Part::Spare | Part::Evicted => Part::Spare,
        Part::Manual if !voters.contains(&old) => Part::Manual,
        Part::Manual | Part::Joining | Part::Voter => Part::Joining,
    };
    let intent = Intent {
        replaces: Some(old),
        ..part.into()
    };
    Ok((intent, superseded))
}
