//! Checks the indexes of the runner against its jobs.

use std::collections::BTreeSet;

use caprock_jobs::{Index, JobId};

use super::Jobs;
use super::limits::occupancy::Occupancy;
use crate::job::{Job, Phase};

impl Jobs {
    /// Checks that the state is consistent between two steps. Tests and the simulator call this.
    ///
    /// # Errors
    /// Each contradiction, as a sentence.
    pub fn check_invariants(&self) -> Result<(), Vec<String>> {
        let mut found = Vec::new();
        let mut expect = |holds: bool, text: &dyn Fn() -> String| found.extend((!holds).then(text));
        if !self.mode.is_enabled() {
            return Ok(());
        }
        let (queue, mut live, mut queued) = (&self.queue, BTreeSet::new(), 0);
        let delayed: BTreeSet<_> = queue.delayed.iter().map(|it| (it.1, it.2)).collect();
        for job in self.jobs.values() {
            for (index, run) in Index::all().zip(&job.runs) {
                let (key, id) = ((job.id, index), job.id);
                live.extend(run.live().map(|_| key));
                let is_queued = queue.ready.contains(&key) || delayed.contains(&key);
                queued += usize::from(is_queued);
                let is_open = run.outcome.is_none() && run.live().is_none();
                let text = || format!("run {index} of job {id} is queued but not open");
                expect(!is_queued || (is_open && !job.phase.is_finished()), &text);
                let must_wait = is_open && job.phase == Phase::Active && !job.is_service();
                let must_wait = must_wait && !self.quarantine.blocks(job);
                let must_wait = must_wait && !self.prepared.has_run(id, index);
                let text = || format!("run {index} of job {id} is open but not queued");
                expect(!must_wait || is_queued, &text);
            }
            let numbers: BTreeSet<u32> = job.live().map(|it| it.number).collect();
            let text = || format!("gang {} runs the attempts {numbers:?}", job.id);
            expect(!job.spec.gang || numbers.len() <= 1, &text);
        }
        expect(live == *self.live, &|| {
            format!("the live runs are {live:?}, not {:?}", self.live)
        });
        let text = || "the queue has a run that does not exist".to_owned();
        let only_delayed = delayed.iter().filter(|run| !queue.ready.contains(run));
        expect(queued == queue.ready.len() + only_delayed.count(), &text);
        let ids = |keep: &dyn Fn(&Job) -> bool| -> BTreeSet<JobId> {
            let unfinished = self.jobs.values().filter(|job| !job.phase.is_finished());
            unfinished
                .filter(|job| keep(job))
                .map(|job| job.id)
                .collect()
        };
        let open = BTreeSet::from_iter(self.jobs.unfinished().map(|job| job.id));
        expect(open == ids(&|_| true), &|| {
            format!("the index of unfinished jobs has only {open:?}")
        });
        let batch = ids(&|job| !job.is_service() && queue.has_ready(job.id));
        let lanes = queue.batch.values().flat_map(|it| it.lanes.all());
        let classes = queue
            .batch
            .values()
            .flat_map(|it| it.classes.iter().flatten().copied());
        for (name, indexed, expected) in [
            ("lanes", lanes.collect(), &batch),
            ("classes", classes.collect(), &batch),
            (
                "services",
                self.services.ids().clone(),
                &ids(&Job::is_service),
            ),
            (
                "preemptible jobs",
                self.evictions.preemptible(),
                &ids(&Job::can_be_victim),
            ),
        ] {
            let text = || format!("the index of {name} has {indexed:?}, not {expected:?}");
            expect(indexed == *expected, &text);
        }
        let waiting: BTreeSet<JobId> = self.dependents.waiting().collect();
        let blocked = ids(&|job| !job.blockers.is_empty());
        let text = || format!("the jobs {waiting:?} wait for others, not {blocked:?}");
        expect(waiting == blocked, &text);
        let mut counted = Occupancy::default();
        self.jobs.values().for_each(|job| counted.note(job));
        let text = || format!("the queue holds {counted:?}, not {:?}", self.occupancy);
        expect(counted == self.occupancy, &text);
        found.extend(self.store.contradictions(&self.jobs));
        if found.is_empty() { Ok(()) } else { Err(found) }
    }
}
