//! The check of the files that masters read, of the issuers of tokens that those name, and of pins.

use std::collections::{BTreeMap, BTreeSet};

use caprock_proto::caprock::admin::QuorumStatusResponse;

use crate::Status::{Ok, Warning};
use crate::{Check, Facts, Problem};

pub(crate) const UNDECIDED_ACLS: &str = "has neither 'role_bindings' nor 'permissive', so it \
    allows what it does not mention, such as tasks as root, to every login that is in no team: \
    add one of them";

/// Judges what these members report. There is no check while there is nothing to mention.
pub(crate) fn check<'a>(
    facts: &Facts,
    members: impl Iterator<Item = &'a QuorumStatusResponse> + Clone,
) -> Option<Check> {
    let mut check = Check::new("settings", Ok, "");
    let failures = BTreeSet::from_iter(members.clone().flat_map(|it| &it.issuer_failures));
    if let Some(first) = failures.first() {
        let message = format!("logins through --oidc may fail: {first}");
        let problem = Problem::new("issuer_unusable", Warning, message);
        check.report(problem.times(failures.len()).with_alarm());
    }
    for name in &facts.kept_settings {
        let remedy = match name.as_str() {
            "open" => {
                "run `caprock cluster close`, or agents without a certificate are cut off".into()
            }
            _ => format!("`caprock settings unset --force {name}` removes it"),
        };
        let message = format!(
            "no master has --{name} any more, but it stays in effect while tasks may need it; \
             {remedy}"
        );
        check.report(Problem::new("setting_kept", Warning, message));
    }
    if facts.has_undecided_acls {
        let message = format!("the ACL file {UNDECIDED_ACLS}");
        check.report(Problem::new("file_doubtful", Warning, message));
    }
    for status in members.clone().filter(|it| !it.doubtful_files.is_empty()) {
        let id = status.member.as_ref().map_or(0, |it| it.member_id);
        let flags = status.doubtful_files.join(", ");
        let message =
            format!("member {id} has logged a mistake in {flags}, such as a repeated key");
        check.report(Problem::new("file_doubtful", Warning, message).about(id));
    }
    for status in members.clone().filter(|it| !it.dns_failure.is_empty()) {
        let id = status.member.as_ref().map_or(0, |it| it.member_id);
        let message = format!("member {id} serves no DNS: {}", status.dns_failure);
        let problem = Problem::new("dns_unavailable", Warning, message);
        check.report(problem.about(id).with_alarm());
    }
    let mut pins = BTreeMap::<u32, BTreeSet<u64>>::new();
    for status in members.clone() {
        if let Some(pin) = status.log_revision.and_then(|it| it.pinned) {
            let id = status.member.as_ref().map_or(0, |it| it.member_id);
            pins.entry(pin).or_default().insert(id);
        }
    }
    for (pin, ids) in pins {
        let names = Vec::from_iter(ids.iter().map(u64::to_string)).join(", ");
        let noun = if ids.len() == 1 { "member" } else { "members" };
        let message = format!(
            "the log revision is pinned by {noun} {names} (--pin-revision {pin}); see `caprock \
             quorum status`"
        );
        check.report(Problem::new("revision_pinned", Ok, message).times(ids.len()));
    }
    for status in members.filter(|it| !it.refused_files.is_empty()) {
        let id = status.member.as_ref().map_or(0, |it| it.member_id);
        let flags = status.refused_files.join(", ");
        let message = format!("member {id} has refused to reload {flags}, and its log says why");
        check.report(
            Problem::new("reload_refused", Warning, message)
                .about(id)
                .with_alarm(),
        );
    }
    (!check.problems.is_empty()).then_some(check)
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::admin::{LogRevision, Member};

    use super::*;

    #[test]
    fn pin_is_mentioned_without_a_warning_or_an_alarm() {
        let members = [(1, None), (2, Some(9)), (3, Some(9))].map(|(member_id, pinned)| {
            QuorumStatusResponse {
                member: Some(Member {
                    member_id,
                    ..Member::default()
                }),
                log_revision: Some(LogRevision {
                    pinned,
                    ..LogRevision::default()
                }),
                ..QuorumStatusResponse::default()
            }
        });
        let facts = Facts::default();
        assert_eq!(check(&facts, members[..1].iter()), None);
        let check = check(&facts, members.iter()).unwrap();
        assert!(check.detail.contains("members 2, 3 (--pin-revision 9)"));
        assert_eq!((check.status, &check.problems[0].alarm), (Ok, &None));
    }
}
