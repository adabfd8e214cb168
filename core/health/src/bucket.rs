//! The problems of single objects in the store's bucket, and of its configuration.

use caprock_proto::caprock::store::BucketReport;

use crate::Status::Warning;
use crate::verdict::counted;
use crate::{Check, Problem};

/// Adds the problems in the members' reports to the check of the store.
pub(crate) fn check(reports: &[(u64, BucketReport)], check: &mut Check) {
    let count = |chunks: u64| usize::try_from(chunks).unwrap_or(usize::MAX);
    let worst = reports.iter().max_by_key(|(_, it)| it.unreadable_chunks);
    if let Some((id, report)) = worst.filter(|(_, it)| it.unreadable_chunks > 0) {
        let chunks = count(report.unreadable_chunks);
        let message = format!(
            "member {id} cannot read {} from the bucket: {}; submitting the same files again \
             repairs them",
            counted(chunks, "chunk", "chunks"),
            report.unreadable_reason
        );
        let problem = Problem::new("bucket_unreadable", Warning, message);
        check.report(problem.times(chunks).with_alarm());
    }
    let mut reports = reports.iter().map(|(_, report)| report);
    if let Some(report) = reports.clone().find(|it| !it.deletion_failure.is_empty()) {
        let objects = match count(report.undeleted_chunks) {
            0 => "objects".to_owned(),
            chunks => counted(chunks, "unused chunk", "unused chunks"),
        };
        let reason = &report.deletion_failure;
        let message = format!("the leader cannot delete {objects} from the bucket: {reason}");
        check.report(Problem::new("bucket_keeps_files", Warning, message));
    } else if reports.clone().any(|it| it.keeps_versions) {
        let message = "the bucket keeps versions of deleted files: suspend its versioning, or let \
                       noncurrent versions expire and set \"versioned\": true in store-credentials";
        check.report(Problem::new("bucket_keeps_files", Warning, message));
    }
    if reports.any(|it| it.expires_objects) {
        let message = "a lifecycle rule of the bucket will delete files that jobs may still need: \
                       remove the rule, and use store-retention";
        check.report(Problem::new("bucket_expires_files", Warning, message));
    }
}
