//! The flags that divide the leader's capacity among its clients.

use clap::Args;
use clap::builder::RangedU64ValueParser;

/// Flags for overload.
#[derive(Debug, Clone, Args)]
pub struct AdmissionFlags {
    /// Rates at which the calls of frameworks are processed, by principal, as a file or JSON in
    /// Mesos' format; see docs/mesos/frameworks.md
    #[arg(long, value_name = "FILE|JSON", help_heading = "Limits")]
    pub rate_limits: Option<String>,
    /// Number of ordinary scheduler calls that are processed at once. Further calls wait, and
    /// clients take turns
    #[arg(long, default_value_t = 384, value_parser = positive())]
    #[arg(value_name = "N", help_heading = "Tuning")]
    pub max_concurrent_calls: usize,
    /// Maximum number of requests of one kind that wait for their turn; one client may have half
    #[arg(long, default_value_t = 16_384, value_parser = positive())]
    #[arg(value_name = "N", help_heading = "Tuning")]
    pub max_queued_calls: usize,
    /// Maximum number of unfinished jobs of one owner. All together may have half as many again
    #[arg(long, default_value_t = caprock_jobs::QueueLimits::default().jobs)]
    #[arg(value_parser = positive(), value_name = "N", help_heading = "Limits")]
    pub max_queued_jobs: usize,
    /// Like --max-queued-jobs, for the tasks of unfinished jobs
    #[arg(long, default_value_t = caprock_jobs::QueueLimits::default().tasks)]
    #[arg(value_parser = positive(), value_name = "N", help_heading = "Limits")]
    pub max_queued_tasks: usize,
}

fn positive() -> RangedU64ValueParser<usize> {
    (1..=u64::from(u32::MAX)).into()
}
