//! Keeps a batch job away from the agents on which its tasks cannot start.
//!
//! An agent that lacks a shared directory fails each task immediately, so it is always free and
//! would use up a whole array. Services and gangs only prefer other agents: the first retry without
//! a limit, and the second may need every agent.

use std::collections::BTreeSet;

use caprock_allocator::Holder;
use caprock_jobs::spec::constraint::Constraints;
use caprock_jobs::timeline::EndReason;
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis, Resources, Role};
use caprock_proto::mesos::v1::TaskState;

use super::end::End;
use crate::job::{Job, Live};
use crate::runner::Jobs;
use crate::runner::queue::need::used_by_batch;
use crate::task;

/// After this time, a job tries an agent again, because the cause may have been temporary.
const AVOIDED_FOR: DurationMs = DurationMs::from_secs(5 * 60);
/// With failures on this many agents, the cause is more likely to be in the job.
const AGENTS_MAX: usize = 3;

impl End {
    /// Returns whether the command has certainly not run. With an older agent, the reason of an
    /// exit is only a guess.
    fn is_failed_launch(&self) -> bool {
        self.state == TaskState::TaskFailed
            && self.cause.reason == EndReason::LaunchFailure
            && (self.exit.as_prologue_failure().is_none() || self.exit.prologue_failed.is_some())
    }
}

impl Jobs {
    /// Records a task that could not start. Returns whether its run tries another agent without
    /// using a retry.
    pub(super) fn excuse_failed_launch(
        &mut self,
        now: Millis,
        (id, index): (JobId, Index),
        task: &Live,
        end: &End,
    ) -> bool {
        let job = &self.jobs[&id];
        if !end.is_failed_launch() || job.is_service() || job.spec.gang {
            return false;
        }
        let agent = &task.agent.id;
        self.jobs[&id].failed_launches.insert(agent.clone(), now);
        self.jobs[(id, index)].note_failure_on(agent);
        self.queue.separate(&self.jobs[&id]);
        let (job, failed_on) = (&self.jobs[&id], &self.jobs[(id, index)].failed_on);
        // Old failures count too, or a run whose launches are far apart would alternate for ever.
        let is_tried = |other: &str| {
            job.failed_launches.contains_key(other) && failed_on.iter().any(|it| it == other)
        };
        failed_on.len() < AGENTS_MAX
            && !self.excluded_agents(job).is_empty()
            && self.has_other_agents(job, 1, is_tried)
    }

    /// Returns the agents that a job does not use at present. There are none if too few others
    /// could run it, so that a mistyped job fails instead of waiting.
    pub(crate) fn excluded_agents<'a>(&self, job: &'a Job) -> BTreeSet<&'a str> {
        let recent = job.failed_launches.iter();
        let recent = recent.filter(|(_, at)| self.clock.now() < **at + AVOIDED_FOR);
        let mut failed: BTreeSet<&str> = recent.map(|(agent, _)| agent.as_str()).collect();
        let needed = match failed.len() {
            0 => return failed,
            1..AGENTS_MAX => 1,
            many => many,
        };
        if !self.has_other_agents(job, needed, |agent| failed.contains(agent)) {
            failed.clear();
        }
        failed
    }

    /// Returns whether this many agents that have not failed could run a task of the job, once
    /// their batch tasks have finished.
    fn has_other_agents(
        &self,
        job: &Job,
        needed: usize,
        has_failed: impl Fn(&str) -> bool,
    ) -> bool {
        let role = Role::from(self.roles.role_of(&job.spec));
        let constraints = Constraints::of(&job.spec.constraints);
        let (demand, ports) = (task::demand(&job.spec), task::fixed_ports(&job.spec));
        let suffices = |all: Resources| {
            let usable = match job.spec.resource_pool {
                Some(pool) => pool.select(&all),
                None => all,
            };
            usable.counts().contains(&demand) && usable.ports().contains(&ports)
        };
        let launch = task::LaunchNeeds::of(&job.spec);
        let services = self.services.used_by_agent(&self.jobs);
        let others = self.hosts.iter().filter(|host| {
            let mut attainable = host.unused();
            attainable.give(&used_by_batch(*host, &services), Holder::Jobs);
            host.is_usable()
                && !has_failed(host.id.as_str())
                && launch.problem_on(host.stock).is_none()
                && launch.missing_on(host.stock).is_none()
                && constraints.matches(&host.stock.info)
                && suffices(attainable.regular(&role))
        });
        others.take(needed).count() == needed
    }
}
