//! The check of how the masters resolve each other's names.

use std::collections::BTreeSet;

use caprock_proto::caprock::admin::QuorumStatusResponse;

use crate::Status::Ok;
use crate::{Check, Problem};

/// Judges what these members report. There is no check while nothing is wrong.
///
/// Its problems are remarks, because masters keep using the last addresses. If that is not enough,
/// the check of the quorum fails.
pub(crate) fn check<'a>(
    members: impl Iterator<Item = &'a QuorumStatusResponse> + Clone,
) -> Option<Check> {
    let mut check = Check::new("names", Ok, "");
    if let Some((who, names)) = affected(members.clone(), |it| &it.unresolved_addresses) {
        let message = format!(
            "{who} cannot resolve {}; a master that restarts or moves may not be found, so check \
             the name servers",
            names.join(", ")
        );
        check.report(Problem::new("names_unresolved", Ok, message).times(names.len()));
    }
    if let Some((who, names)) = affected(members, |it| &it.slowly_resolved_addresses) {
        let message = format!(
            "it takes seconds to resolve {} on {who}; a name server may be down",
            names.join(", ")
        );
        check.report(Problem::new("names_slow", Ok, message).times(names.len()));
    }
    (!check.problems.is_empty()).then_some(check)
}

/// Returns the members that list an address, in words, and all of those addresses.
fn affected<'a>(
    members: impl Iterator<Item = &'a QuorumStatusResponse>,
    listed: impl Fn(&'a QuorumStatusResponse) -> &'a Vec<String>,
) -> Option<(String, Vec<&'a str>)> {
    let mut ids = BTreeSet::new();
    let mut addresses = BTreeSet::new();
    for status in members {
        for address in listed(status) {
            ids.insert(status.member.as_ref().map_or(0, |it| it.member_id));
            addresses.insert(address.as_str());
        }
    }
    let ids = Vec::from_iter(ids.iter().map(u64::to_string));
    let noun = match ids.len() {
        0 => return None,
        1 => "member",
        _ => "members",
    };
    let who = format!("{noun} {}", ids.join(", "));
    Some((who, Vec::from_iter(addresses)))
}
