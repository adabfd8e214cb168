//! Properties of updates and persistent volumes: an unpromoted version runs only as a canary, a
//! version that never becomes ready costs no instance, an instance starts only on the machine that
//! has its data, and at most `parallel` instances are stopped at once.

use caprock_jobs::Spec;
use caprock_jobs::view::{Detail, VersionState};
use caprock_leader::JobCall;
use caprock_model::FrameworkId;
use caprock_proto::mesos::v1::TaskInfo;

use super::{JOBS, Slot, parse};
use crate::jobs::{CANARY, Request, UNREADY};
use crate::world::World;

/// Checks that the proven version has all its instances, and that the stuck one has not spread.
pub(super) fn check_stuck_update(job: &Detail, instances: &[(u32, &str)]) -> Result<(), String> {
    let is_proven = job
        .history
        .iter()
        .any(|it| it.state == VersionState::Deployed);
    let Some(service) = job.spec.service.as_ref().filter(|_| is_proven) else {
        return Ok(());
    };
    let old = instances.iter().filter(|it| it.1 != UNREADY);
    let limit = match service.canaries {
        0 => service.parallel,
        canaries => canaries,
    };
    let is_complete = old.map(|it| it.0).eq(0..job.spec.count);
    match is_complete && instances.len() <= (job.spec.count + limit) as usize {
        true => Ok(()),
        false => Err(format!(
            "a stuck update has left the instances {instances:?}: {job:?}"
        )),
    }
}

impl World {
    pub(super) fn judge_launched_versions(&mut self, call: &JobCall) {
        let mut tasks = call.tasks();
        if let Some(task) = tasks.find(|task| self.is_unpromoted(task) == Some(true)) {
            let id = &task.task_id.value;
            self.fail(
                JOBS,
                format!("{id} is no canary, but has an unpromoted version"),
            );
        }
    }

    fn is_unpromoted(&self, task: &TaskInfo) -> Option<bool> {
        let command = task.command.as_ref()?.value().strip_prefix(CANARY)?;
        let submitted: usize = command.parse().ok()?;
        let (name, (_, index)) = parse(&task.task_id.value)?;
        let mut labels = task.labels.as_ref()?.labels.iter();
        let version = labels.find(|label| label.key == "caprock_job_version")?;
        let sent = self.user.pending.front().map_or(usize::MAX, |it| it.number);
        let is_promoted = self.case.job_requests.iter().any(|request| {
            (submitted..=sent).contains(&request.number)
                && request.what == Request::Promote(name.to_owned())
        });
        // The first version of a service has no canaries.
        Some(index > 0 && version.value() != "1" && !is_promoted)
    }

    pub(super) fn judge_return_to_volume(
        &mut self,
        task: &str,
        name: &str,
        slot: Slot,
        machine: usize,
    ) {
        self.oracles.jobs.stopped.remove(&slot);
        if !self.planned_job(name).is_some_and(Spec::is_stateful) {
            return;
        }
        let history = &mut self.oracles.jobs;
        let home = history.homes.entry((name.to_owned(), slot.1));
        let home = *home.or_insert(machine);
        if home != machine {
            let text = format!("{task} starts on agent {machine}, but has its data on {home}");
            self.fail(JOBS, text);
        }
    }

    /// Checks the stop of an instance with a volume, which happens before its replacement starts.
    pub(super) fn judge_stop_in_place(
        &mut self,
        member: usize,
        task: &str,
        slot: Slot,
        spec: &Spec,
    ) {
        let state = &self.members[member];
        let id = state.runner.as_ref().map(|it| it.core.jobs.framework_id());
        let Some(framework) = id.and_then(|id| state.registry.framework(&FrameworkId::from(id)))
        else {
            return;
        };
        // A kill request that was lost in a leader failure did not stop its task, so it does not
        // count.
        let was_killed = |id: &str| {
            let mut tasks = framework
                .tasks
                .values()
                .chain(framework.completed_tasks.iter());
            tasks.any(|task| task.id.as_str() == id && task.kill.is_some())
        };
        let stopped = &mut self.oracles.jobs.stopped;
        let others = stopped.range((slot.0, 0)..(slot.0, spec.count));
        let down = others
            .filter(|(other, id)| **other != slot && was_killed(id))
            .count();
        stopped.insert(slot, task.to_owned());
        if spec
            .service
            .as_ref()
            .is_some_and(|it| down >= it.parallel as usize)
        {
            self.fail(
                JOBS,
                format!("{task} is killed while {down} other instances are stopped"),
            );
        }
    }
}
