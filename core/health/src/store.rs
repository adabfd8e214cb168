//! The check of the store for workspaces and results.

use caprock_proto::caprock::store::BucketReport;

use crate::Status::{Ok, Warning};
use crate::verdict::counted;
use crate::{Check, Problem};

/// What the leader knows about the store. Sizes are in bytes.
#[derive(Clone, Debug, Default)]
pub struct StoreFacts {
    pub used: u64,
    pub limit: u64,
    /// The number of tasks whose results wait for space.
    pub waiting_results: usize,
    /// The members that cannot delete files, each with the reason.
    pub deletion_failures: Vec<(u64, String)>,
    /// The members whose disks have reached their floor of free space.
    pub full_members: Vec<u64>,
    /// The members that lack chunks, each with the number of these.
    pub missing_chunks: Vec<(u64, u64)>,
    /// The trees that fewer than a majority of the voters hold, without the lost ones.
    pub scarce_trees: usize,
    /// The trees that no member has.
    pub lost_trees: usize,
    /// Those of them that are the workspace of an unfinished job.
    pub lost_workspaces: usize,
    pub bucket: Option<String>,
    /// The members that cannot use a bucket, each with the reason.
    pub bucket_failures: Vec<(u64, String)>,
    pub bucket_reports: Vec<(u64, BucketReport)>,
    /// What the leader still has to move into a bucket or out of one.
    pub moving: u64,
}

impl StoreFacts {
    pub(crate) fn check(&self) -> Check {
        let percent = 100.0 * self.used as f64 / self.limit.max(1) as f64;
        let (used, limit) = (size(self.used), size(self.limit));
        let mut detail = format!("{used}, {percent:.0}% of the limit of {limit}");
        if let Some(bucket) = &self.bucket {
            detail += &format!(", in {bucket}");
        }
        let mut check = Check::new("store", Ok, detail);
        if self.moving > 0 {
            // An operator would take "0.0 MB" for the end of the move, and empty the old bucket.
            let left = size(self.moving.max(100 << 10));
            check.mention(&format!("{left} left to move"));
        }
        self.check_space(&mut check, percent);
        if let Some((id, reason)) = self.deletion_failures.first() {
            let message = format!("member {id} cannot delete files of its store: {reason}");
            let problem = Problem::new("store_undeletable", Warning, message);
            check.report(problem.times(self.deletion_failures.len()));
        }
        self.check_copies(&mut check);
        if let Some((id, reason)) = self.bucket_failures.first() {
            let message = format!("member {id} cannot use the bucket: {reason}");
            let problem = Problem::new("bucket_unusable", Warning, message);
            check.report(problem.times(self.bucket_failures.len()).with_alarm());
        }
        crate::bucket::check(&self.bucket_reports, &mut check);
        check
    }

    fn check_space(&self, check: &mut Check, percent: f64) {
        let remedy = match self.full_members.first() {
            Some(id) => format!("free space on the disk of member {id}"),
            None => "raise max-store-size".to_owned(),
        };
        let remedy = format!("see 'caprock job storage' and run 'caprock job clean', or {remedy}");
        let message = if self.waiting_results > 0 {
            let tasks = counted(self.waiting_results, "task", "tasks");
            format!("the results of {tasks} wait for space in the store: {remedy}")
        } else if let Some(id) = self.full_members.first() {
            format!("the disk of member {id} is too full for more workspaces and results: {remedy}")
        } else if percent >= 90.0 {
            format!(
                "the store has reached 90% of its limit, so uploads may be refused and results \
                 may wait: {remedy}"
            )
        } else {
            return;
        };
        check.report(Problem::new("store_full", Warning, message).with_alarm());
    }

    fn check_copies(&self, check: &mut Check) {
        let trees = |count| counted(count, "workspace or result", "workspaces or results");
        if self.scarce_trees > 0 {
            let message = format!("too few masters hold {}", trees(self.scarce_trees));
            let problem = Problem::new("store_few_copies", Warning, message);
            check.report(problem.times(self.scarce_trees).with_alarm());
        }
        for (id, chunks) in &self.missing_chunks {
            let chunks = usize::try_from(*chunks).unwrap_or(usize::MAX);
            let message = format!("member {id} lacks {}", counted(chunks, "chunk", "chunks"));
            let problem = Problem::new("store_chunks_missing", Ok, message);
            check.report(problem.times(chunks).about(*id));
        }
        if self.lost_workspaces > 0 {
            let message = format!(
                "unfinished jobs need {}: 'caprock job list' shows which jobs wait",
                counted(self.lost_workspaces, "lost workspace", "lost workspaces")
            );
            let problem = Problem::new("workspaces_lost", Warning, message);
            check.report(problem.times(self.lost_workspaces).with_alarm());
        }
        // Nothing brings a result back, so its loss must not keep the verdict at a warning.
        let others = self.lost_trees.saturating_sub(self.lost_workspaces);
        if others > 0 {
            let message = format!("no master has {}", trees(others));
            check.report(Problem::new("results_lost", Ok, message).times(others));
        }
    }
}

fn size(bytes: u64) -> String {
    let megabytes = bytes as f64 / f64::from(1 << 20);
    if megabytes < 1_024.0 {
        format!("{megabytes:.1} MB")
    } else {
        format!("{:.1} GB", megabytes / 1_024.0)
    }
}
