//! Property: the state, the history, and every status and framework stay within their limits,
//! whatever clients send, and ordinary tasks and jobs are not refused because of large ones.

use caprock_jobs::{JobId, Refusal, Spec};
use caprock_leader::Config;
use caprock_model::sizes::{self, LARGE_BYTES, StateSpace};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::mesos::v1::TaskStatus;

use super::property::SIZES;
use crate::sizes::Sizing;
use crate::world::World;

impl World {
    fn size_config(&self) -> Option<Config> {
        (self.sizing() != Sizing::Default).then(|| self.case.leader(0))
    }

    /// Checks a member's state after it has applied this command.
    pub fn judge_sizes(&mut self, member: usize, command: &Option<Command>) {
        let Some(config) = self.size_config() else {
            return;
        };
        let registry = &self.members[member].registry;
        let updates = match command {
            Some(Command::RecordUpdates(record)) => &record.updates[..],
            _ => &[],
        };
        let statuses = updates.iter().filter_map(|update| update.status.as_ref());
        let status = statuses.map(sizes::of).max().unwrap_or(0);
        let infos = registry.frameworks().map(|it| sizes::of(&*it.info));
        let info = infos.max().unwrap_or(0);
        // One task may cross the quota, and another may be in a proposal with an unknown outcome.
        let mut state_max = config.sizes.state + 2 * config.sizes.task;
        if !self.case.job_requests.is_empty() {
            // The runner has another quarter, and does not see those proposals. It may cross its
            // thresholds with a job, which counts twice, and with a task of that job.
            state_max += config.sizes.state / 4 + 3 * self.sizing().padding_of_job(0);
        }
        let history_max = usize::try_from(config.history.bytes).unwrap_or(usize::MAX);
        let measured = [
            ("the state", registry.state_bytes(), state_max),
            ("the history", registry.history_bytes(), history_max),
            ("a logged status", status, config.sizes.status),
            ("a framework", info, config.sizes.info),
        ];
        if let Some((what, size, max)) = measured.into_iter().find(|(_, size, max)| size > max) {
            self.fail(SIZES, format!("{what} has {size} bytes, more than {max}"));
        }
    }

    /// Checks the answer to a submission of new jobs. `space` is the state before it.
    pub fn judge_job_admission(
        &mut self,
        specs: &[Spec],
        space: StateSpace,
        answer: &Result<Vec<JobId>, Refusal>,
    ) {
        let is_ordinary = specs.iter().all(|spec| spec.command.len() < LARGE_BYTES);
        let threshold = space.quota / if is_ordinary { 1 } else { 2 };
        let name = &specs[0].name;
        let text = match answer {
            Ok(_) if space.used >= threshold => format!("the job {name} was admitted at {space:?}"),
            Err(Refusal::Conflict(text))
                if text.contains("--max-state-size")
                    && (space.used < threshold
                        || is_ordinary && self.sizing() == Sizing::LargeTasks) =>
            {
                format!("the job {name} was refused: {text}")
            }
            _ => return,
        };
        self.fail(SIZES, text);
    }

    /// Checks an update that a scheduler receives.
    pub fn judge_received_size(&mut self, scheduler: usize, status: &TaskStatus) {
        let Some(Config { sizes: limits, .. }) = self.size_config() else {
            return;
        };
        let task = &status.task_id.value;
        // The tag and the length of the data count towards neither limit.
        if sizes::of(status) > limits.status + limits.message + 8 {
            let text = format!("the update of {task} has {} bytes", sizes::of(status));
            return self.fail(SIZES, text);
        }
        let is_refused = status.uuid.is_none() && status.message().contains("--max-state-size");
        if is_refused && scheduler != 0 && self.sizing() == Sizing::LargeTasks {
            let text = format!("the ordinary task {task} was refused: {}", status.message());
            self.fail(SIZES, text);
        }
    }
}
