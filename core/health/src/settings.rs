//! The check of the files that masters read, and of the issuers of tokens that those name.

use std::collections::BTreeSet;

use caprock_proto::caprock::admin::QuorumStatusResponse;

use crate::Status::{Ok, Warning};
use crate::{Check, Problem};

/// Judges what these members report. There is no check while nothing is wrong.
pub(crate) fn check<'a>(
    members: impl Iterator<Item = &'a QuorumStatusResponse> + Clone,
) -> Option<Check> {
    let mut check = Check::new("settings", Ok, "");
    let failures = BTreeSet::from_iter(members.clone().flat_map(|it| &it.issuer_failures));
    if let Some(first) = failures.first() {
        let message = format!("logins through --oidc may fail: {first}");
        let problem = Problem::new("issuer_unusable", Warning, message);
        check.report(problem.times(failures.len()).with_alarm());
    }
    for status in members.clone().filter(|it| !it.doubtful_files.is_empty()) {
        let id = status.member.as_ref().map_or(0, |it| it.member_id);
        let flags = status.doubtful_files.join(", ");
        let message =
            format!("member {id} has logged a mistake in {flags}, such as a repeated key");
        check.report(Problem::new("file_doubtful", Warning, message).about(id));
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
