//! Oversized input. In a fifth of the seeds the masters have low size limits. The first scheduler's
//! tasks and description, the statuses of custom executors and some jobs are just within them or
//! beyond. Agents keep their default limits, so they pass on what the leader must shorten, like
//! older agents. The first scheduler has an owner of its own, which competes with the owner of the
//! other schedulers and with the users of jobs.

use caprock_leader::{Config, ProposalFailure};
use caprock_model::sizes::{self, LARGE_BYTES, SizeLimits};
use caprock_proto::caprock::registry::{Entry, entry::Command};
use caprock_proto::mesos::v1::{FrameworkInfo, Label, Labels, TaskInfo, TaskStatus};
use caprock_registry::Accounts;

use crate::case::Case;
use crate::world::World;

/// The principal of the first scheduler.
pub const LARGE_OWNER: &str = "large";
const TASK_BYTES: usize = LARGE_BYTES + 4_096;
const INFO_BYTES: usize = 4_096;
/// The size above which a job is rejected, whatever the flags.
const JOB_BYTES_MAX: usize = 256 * 1024;
/// The log refuses larger launches, although each of their tasks is within the limit.
const LAUNCH_BYTES_MAX: usize = 5 * TASK_BYTES / 2;

/// The limits of a world.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sizing {
    /// The limits are the defaults, and nothing is near them.
    Default,
    /// Large tasks fill their owner's share of the state.
    LargeTasks,
    /// The quota is so low that all new work is refused at times.
    TightQuota,
}

impl Sizing {
    pub fn of(seed: u64) -> Self {
        match seed % 10 {
            _ if seed >= crate::jobs::projects::FIRST_SEED => Self::Default,
            8 => Self::LargeTasks,
            9 => Self::TightQuota,
            _ => Self::Default,
        }
    }

    fn apply_to(self, mut config: Config, has_jobs: bool) -> Config {
        let state = match self {
            Self::Default => return config,
            Self::LargeTasks if has_jobs => 12 * TASK_BYTES,
            Self::LargeTasks => 4 * TASK_BYTES,
            Self::TightQuota => 2 * TASK_BYTES,
        };
        config.sizes = SizeLimits {
            task: TASK_BYTES,
            info: INFO_BYTES,
            status: 4_096,
            message: 8_192,
            state,
            ..config.sizes
        };
        // Every launch waits for the previous one, and other entries pass it.
        config.bulk_bytes = 0;
        config.history.bytes = 2 * TASK_BYTES as u64;
        config
    }

    /// Returns the number of bytes that pad the command of the batch job with this number. A
    /// submission has at most four jobs, and therefore at most one that is large but valid.
    /// More than two such jobs could fill a tight quota so far that none of them can start.
    pub fn padding_of_job(self, number: usize) -> usize {
        match self {
            Self::Default => 0,
            _ if number == 6 => JOB_BYTES_MAX,
            _ if number != 0 && number != 4 => 0,
            Self::LargeTasks => LARGE_BYTES,
            Self::TightQuota => LARGE_BYTES / 4,
        }
    }

    /// Returns the failure for a launch that the log cannot take.
    pub fn refusal_of(self, entry: &Entry) -> Option<ProposalFailure> {
        let is_launch = matches!(entry.command, Some(Command::Launch(_) | Command::Accept(_)));
        let (size, limit) = (sizes::of(entry), LAUNCH_BYTES_MAX);
        let is_refused = self != Self::Default && is_launch && size > limit;
        is_refused.then_some(ProposalFailure::TooLarge { size, limit })
    }
}

fn labels(size: usize) -> Option<Labels> {
    let labels = vec![Label {
        key: "k".repeat(size),
        value: None,
    }];
    Some(Labels { labels })
}

impl Case {
    /// Returns the settings of a member's leader.
    pub fn leader(&self, member: usize) -> Config {
        let has_jobs = !self.job_requests.is_empty();
        let mut config = Sizing::of(self.seed).apply_to(self.pace.leader(member), has_jobs);
        if self.has_slow_turns() {
            config.reattach_rate = 1;
        }
        config
    }

    /// Returns whether agents wait for their turn to attach for as long as in a large cluster.
    pub fn has_slow_turns(&self) -> bool {
        self.seed % 3 == 1
    }
}

impl World {
    pub fn sizing(&self) -> Sizing {
        Sizing::of(self.case.seed)
    }

    /// Returns the accounts and the quota of a member's state.
    pub fn state_space(&self, member: usize) -> (Accounts, usize) {
        let accounts = self.members[member].registry.accounts().clone();
        (accounts, self.case.leader(member).sizes.state)
    }

    /// Makes most tasks of the first scheduler large.
    pub fn inflate_task(&mut self, scheduler: usize, mut task: TaskInfo) -> TaskInfo {
        let sizes = match self.sizing() {
            Sizing::LargeTasks if scheduler == 0 => [TASK_BYTES - 1_000; 2],
            Sizing::TightQuota if scheduler == 0 => [LARGE_BYTES / 2, LARGE_BYTES - 1_000],
            _ => return task,
        };
        match self.rngs.sizes.index(8) {
            0 => {}
            1 => task.data = Some(vec![0; TASK_BYTES].into()),
            2 => task.labels = labels(sizes[0]),
            _ => task.data = Some(vec![0; sizes[1]].into()),
        }
        task
    }

    /// Makes the first scheduler's description large or too large.
    pub fn inflate_framework(&mut self, scheduler: usize, info: &mut FrameworkInfo) {
        if self.sizing() != Sizing::Default && scheduler == 0 {
            info.labels = labels([INFO_BYTES - 500, INFO_BYTES][self.rngs.sizes.index(2)]);
        }
    }

    /// Returns the bulk of an executor's next status.
    pub fn bulk_of_status(&mut self) -> TaskStatus {
        let mut status = TaskStatus::default();
        if self.sizing() == Sizing::Default {
            return status;
        }
        let size = [3_000, 8_192, 8_193, 300_000][self.rngs.sizes.index(4)];
        match self.rngs.sizes.index(6) {
            0 => status.message = Some("é".repeat(size / 2)),
            1 => status.data = Some(vec![0; size].into()),
            2 => status.labels = labels(size),
            _ => {}
        }
        status
    }
}
