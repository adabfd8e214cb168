//! Services: instances that are well, and updates that replace a few of them at a time.
//!
//! The old instance goes on until the new one is well. If new ones fail again and again, the update
//! is taken back: what it had replaced is replaced by what there was before.

use std::sync::Arc;

use caprock_model::{DurationMs, Millis};
use caprock_proto::mesos::v1::TaskState;

use super::{Jobs, Key};
use crate::job::{Former, Index, Job, JobId, Killed, Live, Phase, Run};
use crate::spec::Spec;

/// An instance without health checks is well when it has run for so long.
const WELL_AFTER: DurationMs = DurationMs::from_secs(5);
/// So often in a row an instance may fail before an update is taken back.
const FAILURES_MAX: u32 = 3;

impl Jobs {
    /// Gives a service or a scheduled job something else to do.
    pub(super) fn change_spec(&mut self, now: Millis, id: JobId, spec: Arc<Spec>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let before = std::mem::replace(&mut job.spec, spec);
        self.changed.insert(Key::Job(id));
        if !job.is_service() {
            return self.plan_start(id);
        }
        if before == job.spec {
            return;
        }
        // An update on top of one that goes on is taken back to what was well.
        let version = job.version;
        job.former.get_or_insert(Former {
            spec: before,
            version,
        });
        job.versions = job.versions.max(version) + 1;
        (job.version, job.update_failed) = (job.versions, String::new());
        self.adapt(now, id);
    }

    /// Makes the runs of a service fit its present version.
    fn adapt(&mut self, now: Millis, id: JobId) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let (width, version) = (job.width(), job.version);
        let mut surplus = Vec::new();
        for (index, run) in (0..).zip(&mut job.runs) {
            (run.failures, run.not_before) = (0, None);
            let is_back = |former: &mut Live| former.version == version && former.killed.is_none();
            if index >= width {
                surplus.extend(run.live.take().into_iter().chain(run.former.take()));
            } else if let Some(former) = run.former.take_if(is_back) {
                surplus.extend(run.live.replace(former));
            }
        }
        let old_width = job.runs.len();
        job.runs.resize(width, Run::default());
        let indexes =
            (0..u32::try_from(old_width.max(width)).unwrap_or(u32::MAX)).collect::<Vec<_>>();
        for index in indexes {
            self.changed.insert(Key::Run(id, index));
            let has_task = self.run(id, index).is_some_and(|run| run.live.is_some());
            match has_task {
                true => self.live.insert((id, index)),
                false => self.live.remove(&(id, index)),
            };
        }
        for task in surplus {
            self.kill(&task.task, &Some(task.agent.id.as_str().into()));
        }
        self.ready.retain(|(job, _)| *job != id);
        self.delayed.retain(|(_, job, _)| *job != id);
        self.enqueue(id);
        self.roll(now, id);
    }

    /// Goes on with the updates of all services.
    pub(super) fn roll_services(&mut self, now: Millis) {
        for id in self.rolling() {
            self.roll(now, id);
        }
    }

    /// The services of which something is to be replaced, or an update may be complete.
    fn rolling(&self) -> Vec<JobId> {
        let rolls = |job: &&Job| {
            let is_open = |run: &Run| {
                let live = run.live.as_ref();
                run.former.is_some() || live.is_some_and(|live| live.version != job.version)
            };
            let is_active = job.is_service() && job.phase == Phase::Active;
            is_active && (job.former.is_some() || job.runs.iter().any(is_open))
        };
        self.jobs.values().filter(rolls).map(|job| job.id).collect()
    }

    /// When an instance may have become well that an update waits for.
    pub(super) fn next_roll(&self, now: Millis) -> Option<Millis> {
        let rolling = self
            .rolling()
            .into_iter()
            .filter_map(|id| self.jobs.get(&id));
        let since = rolling.flat_map(|job| {
            let live = job.runs.iter().filter_map(|run| run.live.as_ref());
            live.filter_map(|live| live.running_since)
        });
        since
            .map(|since| since + WELL_AFTER)
            .filter(|at| *at > now)
            .min()
    }

    fn roll(&mut self, now: Millis, id: JobId) {
        let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|job| job.phase == Phase::Active)
        else {
            return;
        };
        let Some(service) = job.spec.service.clone() else {
            return;
        };
        let version = job.version;
        let is_well = |live: &Live| is_well(live, service.health.is_some(), now);
        let runs_well = |run: &Run| run.live.as_ref().is_some_and(is_well);
        let is_done = |run: &Run| {
            let live = run.live.as_ref();
            runs_well(run) && live.is_some_and(|live| live.version == version)
        };
        if job.former.is_some() && job.runs.iter().all(is_done) {
            job.former = None;
            self.changed.insert(Key::Job(id));
        }
        let has_former = |run: &Run| {
            let former = run.former.as_ref();
            former.is_some_and(|former| former.killed.is_none())
        };
        let runs = (0..).zip(&job.runs);
        let replaced = runs
            .clone()
            .filter(|(_, run)| has_former(run) && runs_well(run));
        let replaced: Vec<Index> = replaced.map(|(index, _)| index).collect();
        let is_under_way = |run: &&Run| !runs_well(run);
        let under_way = job.runs.iter().filter(is_under_way).count();
        let places = (service.parallel as usize).saturating_sub(under_way);
        let is_old = |run: &Run| {
            let live = run.live.as_ref().filter(|_| !has_former(run));
            live.is_some_and(|live| live.version != version && live.killed.is_none())
        };
        // Old instances that are not well go first, and need no place: nothing is lost by it.
        let (well, others): (Vec<_>, Vec<_>) = runs
            .filter(|(_, run)| is_old(run))
            .partition(|(_, run)| runs_well(run));
        let next = others.into_iter().chain(well.into_iter().take(places));
        let next: Vec<Index> = next.map(|(index, _)| index).collect();
        for index in replaced {
            self.kill_former(id, index);
        }
        for index in next {
            self.replace(now, id, index, service.stop_first);
        }
    }

    fn replace(&mut self, now: Millis, id: JobId, index: Index, stop_first: bool) {
        if stop_first {
            return self.kill_run(id, index, Killed::Replaced);
        }
        let Some(run) = self.run_mut(id, index) else {
            return;
        };
        run.former = run.live.take();
        self.live.remove(&(id, index));
        self.wait_until(id, index, now, now);
    }

    fn kill_former(&mut self, id: JobId, index: Index) {
        let run = self.run_mut(id, index);
        let Some(former) = run.and_then(|run| run.former.as_mut()) else {
            return;
        };
        former.killed = Some(Killed::Replaced);
        let (task, agent) = (former.task.clone(), former.agent.id.clone());
        self.kill(&task, &Some(agent.into()));
    }

    /// An instance of this version has ended. If it was new and has failed again and again, the
    /// update is taken back.
    pub(super) fn instance_ended(&mut self, now: Millis, id: JobId, index: Index, version: u32) {
        let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|job| job.phase == Phase::Active)
        else {
            return;
        };
        let run = job.runs.get(index as usize);
        let has_failed = run.is_some_and(|run| run.failures >= FAILURES_MAX);
        if version != job.version || !has_failed {
            return;
        }
        let Some(former) = job.former.take() else {
            return;
        };
        let last = run.and_then(|run| run.last.as_ref());
        let last = last.map_or("", |last| last.message.as_str());
        job.update_failed = format!("the update was taken back, as new instances fail: {last}");
        (job.spec, job.version) = (former.spec, former.version);
        self.changed.insert(Key::Job(id));
        self.adapt(now, id);
    }
}

fn is_running(live: &Live) -> bool {
    live.state == TaskState::TaskRunning
}

/// Whether an instance does what it is for, as far as anybody can tell.
fn is_well(live: &Live, has_health: bool, now: Millis) -> bool {
    match has_health {
        true => is_running(live) && live.healthy == Some(true),
        false => is_running(live) && live.ran_for(now) >= WELL_AFTER,
    }
}
