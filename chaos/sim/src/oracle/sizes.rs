//! Property: the state, the history, and every status and framework stay within their limits,
//! whatever clients send, and no owner is refused within its share of the state.

use std::sync::Arc;

use caprock_job_runner::Refusal;
use caprock_jobs::{JobId, Spec};
use caprock_leader::Config;
use caprock_model::sizes;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::mesos::v1::TaskStatus;
use caprock_registry::{Accounts, Framework};

use super::property::SIZES;
use crate::sizes::{LARGE_OWNER, Sizing};
use crate::world::World;

/// Returns whether new work of this size is within an owner's share: afterwards, the owner holds at
/// most twice of what remains of one and a half quotas.
fn is_within_share([own, size, used, quota]: [usize; 4]) -> bool {
    own + size + 2 * (used + size) <= 3 * quota
}

/// Returns the numbers in a refusal for lack of space, in the order of [`is_within_share`].
fn numbers_in(refusal: &str) -> Option<[usize; 4]> {
    let (_, rest) = refusal.split_once("' holds ")?;
    let numbers = rest.split(' ').filter_map(|word| word.parse().ok());
    Vec::from_iter(numbers).try_into().ok()
}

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
        // A task may be in a proposal with an unknown outcome, and short statuses are always kept.
        let quota = config.sizes.state;
        let mut state_max = quota * 3 / 2 + quota / 64 + config.sizes.task;
        if !self.case.job_requests.is_empty() {
            // The runner sees no proposal of a framework, and adds a job, which counts twice, or a
            // task of that job meanwhile.
            state_max += 3 * self.sizing().padding_of_job(0);
        }
        let is_large = |it: &&Arc<Framework>| it.info.principal.as_deref() == Some(LARGE_OWNER);
        let large = registry.frameworks().filter(is_large);
        let large = large.flat_map(|it| it.tasks.values().map(|task| task.info.size()));
        let charged = registry.accounts().share(LARGE_OWNER, quota).own;
        let history_max = usize::try_from(config.history.bytes).unwrap_or(usize::MAX);
        let measured = [
            ("the state", registry.state_bytes(), state_max),
            ("the work of the large owner", large.sum(), charged),
            ("the history", registry.history_bytes(), history_max),
            ("a logged status", status, config.sizes.status),
            ("a framework", info, config.sizes.info),
        ];
        if let Some((what, size, max)) = measured.into_iter().find(|(_, size, max)| size > max) {
            self.fail(SIZES, format!("{what} has {size} bytes, more than {max}"));
        }
    }

    /// Checks the answer to a submission of new jobs. The accounts are those before it.
    pub fn judge_job_admission(
        &mut self,
        specs: &[Spec],
        (accounts, quota): &(Accounts, usize),
        answer: &Result<Vec<JobId>, Refusal>,
    ) {
        let Spec { name, user, .. } = &specs[0];
        let share = accounts.share(user, *quota);
        let least = [share.own, 2 * specs[0].command.len(), share.used, *quota];
        let text = match answer {
            Ok(_) if !is_within_share(least) => format!("the job {name} was admitted at {share:?}"),
            Err(Refusal::Conflict(text)) if numbers_in(text).is_some_and(is_within_share) => {
                format!("the job {name} was refused within its share: {text}")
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
        let refusal = status.message();
        if status.uuid.is_some() || !refusal.contains("--max-state-size") {
            return;
        }
        if refusal.contains(&format!("'{LARGE_OWNER}'")) != (scheduler == 0) {
            self.fail(SIZES, format!("{task} has the wrong owner: {refusal}"));
        } else if numbers_in(refusal).is_none_or(is_within_share) {
            let text = format!("the task {task} was refused within its share: {refusal}");
            self.fail(SIZES, text);
        }
    }
}
