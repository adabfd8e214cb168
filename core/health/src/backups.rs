//! The check of scheduled snapshots. The cluster has a backup if any of its masters has made one.

use caprock_proto::caprock::admin::{BackupStatus, QuorumStatusResponse};

use crate::Status::{Off, Ok, Warning};
use crate::upkeep::utc;
use crate::{Check, Problem};

/// Judges the reports of the members. Each report has the times of its own member's clock.
pub(crate) fn check<'a>(members: impl Iterator<Item = &'a QuorumStatusResponse>) -> Option<Check> {
    let report = |it: &QuorumStatusResponse| Some((it.member.as_ref()?.member_id, it.backup?));
    let mut reports: Vec<(u64, BackupStatus)> = members.filter_map(report).collect();
    reports.sort_by_key(|(id, _)| *id);
    if reports.is_empty() {
        return None;
    }
    let (mut active, idle): (Vec<_>, Vec<_>) = reports.iter().partition(|it| it.1.interval_ms > 0);
    // Snapshots that stay on the masters do not count if they are meant to leave the cluster.
    let copies = active.iter().any(|(_, it)| it.has_command);
    active.retain(|(_, it)| it.has_command == copies);
    let Some(last_ms) = active.iter().map(|(_, it)| it.last_ms).max() else {
        let detail = "no backup is configured: set --snapshot-dir on the masters";
        return Some(Check::new("backup", Off, detail));
    };
    let detail = match last_ms {
        0 => "no scheduled snapshot has succeeded".to_owned(),
        _ => format!("last scheduled snapshot {}", utc(last_ms)),
    };
    let mut check = Check::new("backup", Ok, detail);
    let is_overdue = |it: &BackupStatus| exceeds_limit(it, it.last_ms);
    // A schedule that has just begun is about to write one, which is not worth an event.
    let has_had_time = |it: &BackupStatus| exceeds_limit(it, it.since_ms);
    if active.iter().all(|(_, it)| is_overdue(it)) {
        let message = if copies {
            "no backup has left the cluster through --snapshot-command for two intervals"
        } else {
            "no scheduled snapshot has succeeded for two intervals"
        };
        let problem = Problem::new("snapshots_overdue", Warning, message.to_owned());
        check.mention("overdue: search the masters' logs for `scheduled snapshot failed`");
        if active.iter().any(|(_, it)| has_had_time(it)) {
            check.add(problem.with_alarm());
        } else {
            check.add(problem);
        }
    } else {
        for (id, _) in active
            .iter()
            .filter(|(_, it)| is_overdue(it) && has_had_time(it))
        {
            check.mention(&format!("those of member {id} fail"));
        }
    }
    if active.iter().all(|(_, it)| it.lacks_workspaces) {
        let message = "the last scheduled snapshots lack some workspaces";
        check.report(Problem::new("backups_incomplete", Warning, message).with_alarm());
    }
    for (id, _) in idle {
        check.mention(&format!("member {id} has no --snapshot-dir"));
    }
    Some(check)
}

/// Returns whether more than two intervals have passed since this time.
fn exceeds_limit(status: &BackupStatus, since_ms: i64) -> bool {
    status.now_ms.saturating_sub(since_ms) > status.interval_ms.saturating_mul(2)
}
