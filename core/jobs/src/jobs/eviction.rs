//! Takes a task away from its run, which returns to the queue without using a retry.
//!
//! The decision is stored in the run's record before the task is killed. A new leader therefore
//! repeats a kill that was lost, and knows why the task has ended.

use caprock_model::Millis;
use caprock_proto::mesos::v1::TaskState;

use super::Jobs;
use super::end::End;
use crate::job::{Eviction, Index, JobId, Killed, Live};
use crate::record::Key;
use crate::task::Place;

impl Jobs {
    /// Evicts a task of a run, unless that was already decided.
    pub(super) fn evict(&mut self, id: JobId, index: Index, eviction: &Eviction) {
        let Some(run) = self.run_mut(id, index) else {
            return;
        };
        if run
            .eviction
            .as_ref()
            .is_none_or(|it| it.number < eviction.number)
        {
            run.eviction = Some(eviction.clone());
            self.changed.insert(Key::Run(id, index));
            self.kill_evicted(id, index);
        }
    }

    /// Evicts one task, or the whole gang that it belongs to.
    pub(super) fn evict_with_gang(
        &mut self,
        now: Millis,
        (id, index): (JobId, Index),
        eviction: &Eviction,
    ) {
        match self.jobs.get(&id).is_some_and(|job| job.spec.gang) {
            true => self.stop_gang(now, id, eviction),
            false => self.evict(id, index, eviction),
        }
    }

    /// Records that an agent is stopping a task, or has stopped it, to take back its resources.
    pub(super) fn evicted_by_agent(&mut self, now: Millis, place: &Place, message: &str) {
        let live = self
            .run_mut(place.job, place.index)
            .and_then(|run| run.live.as_mut());
        let Some(live) = live.filter(|live| live.number == place.number) else {
            return;
        };
        live.killed.get_or_insert(Killed::Replaced);
        let eviction = Eviction {
            number: place.number,
            reason: format!("evicted by the agent ({message})"),
            for_job: None,
            by_agent: true,
        };
        self.evict_with_gang(now, (place.job, place.index), &eviction);
    }

    fn kill_evicted(&mut self, id: JobId, index: Index) {
        let is_due = self.run(id, index).is_some_and(|run| {
            let live = run.live.as_ref().filter(|live| live.killed.is_none());
            live.is_some_and(|live| run.eviction_of(live).is_some())
        });
        if is_due {
            self.kill_live(id, index, Killed::Replaced);
        }
    }

    /// Kills the tasks whose eviction an earlier leader has stored but not carried out.
    pub(super) fn resume_evictions(&mut self) {
        let evicted = self.evicted_tasks().map(|(id, index, _)| (id, index));
        for (id, index) in evicted.collect::<Vec<_>>() {
            self.kill_evicted(id, index);
        }
    }

    /// Returns the runs whose evicted tasks have not exited yet.
    pub(super) fn evicted_tasks(&self) -> impl Iterator<Item = (JobId, Index, &Eviction)> {
        self.batch_tasks().filter_map(|(job, index, live)| {
            Some((
                job.id,
                index,
                job.runs.get(index as usize)?.eviction_of(live)?,
            ))
        })
    }

    /// Returns how an evicted task counts as having ended. Its exit status does not matter, because
    /// many programs fail when they are stopped, or when their peers are.
    pub(super) fn end_by_eviction(
        &self,
        id: JobId,
        index: Index,
        task: &Live,
        end: &End,
    ) -> Option<End> {
        let eviction = self.run(id, index)?.eviction_of(task)?;
        let message = match end.state {
            // The task has finished before it received the signal.
            TaskState::TaskFinished if !self.jobs.get(&id)?.spec.gang => return None,
            TaskState::TaskFailed => format!("{} ({})", eviction.reason, end.message),
            _ => eviction.reason.clone(),
        };
        let state = TaskState::TaskKilled;
        Some(End { state, message })
    }
}
