//! What the user's work has done in each round: restarts of services, launches of frameworks, and
//! the recovery of the jobs that ran on an agent which went away.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::census::Key;
use super::{JobTask, Life, Listing, Round, Task};
use crate::Finding;

/// How often something has happened to a service or a framework.
#[derive(Debug, Clone, Serialize)]
pub struct Tally {
    pub id: String,
    pub name: String,
    /// The number for each round. Here a round lasts until the next fault.
    pub rounds: Vec<u64>,
}

/// A job that had tasks on an agent which went away with a fault.
#[derive(Debug, Clone, Serialize)]
pub struct Recovery {
    pub round: usize,
    pub job_id: u64,
    pub name: String,
    pub is_service: bool,
    /// The time from the start of the fault until the job was seen to work again.
    pub recovered_after_ms: Option<u64>,
    /// The indexes of the affected tasks.
    #[serde(skip)]
    pub indexes: BTreeSet<u32>,
    /// The number of a service's instances that worked before the fault.
    #[serde(skip)]
    instances: usize,
    #[serde(skip)]
    problem: String,
}

/// The state of a job that has to recover.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// Its ready instances, or else those of its affected tasks that are no longer held up.
    pub working: usize,
    /// The number that it needs now.
    pub wanted: usize,
    /// The job's own account of what it lacks.
    pub reason: String,
}

#[derive(Debug, Clone, Copy, Default)]
struct Entries {
    listed: u64,
    ended: u64,
}

/// The work that a drill has seen.
#[derive(Debug, Default)]
pub struct Work {
    /// The latest listing. A framework may use a task ID several times.
    entries: Option<BTreeMap<Key, Entries>>,
    /// The number of rounds that had begun at that listing.
    round: usize,
    /// The last round whose jobs have all recovered. What they do afterwards is their own affair.
    confirmed: usize,
    /// The live tasks of jobs in that listing, with their agents.
    live: Vec<(String, JobTask)>,
    /// Those that were live before the current round, or were lost in it.
    exposed: Vec<(String, JobTask)>,
    restarts: BTreeMap<u64, Tally>,
    launches: BTreeMap<String, Tally>,
    recoveries: BTreeMap<(usize, u64), Recovery>,
}

impl Tally {
    fn new(id: String, name: &str) -> Self {
        Self {
            id,
            name: name.to_owned(),
            rounds: Vec::new(),
        }
    }

    /// Ignores what happens before the first round.
    fn add(&mut self, round: usize, count: u64) {
        if round > 0 {
            self.rounds.resize(round, 0);
            self.rounds[round - 1] += count;
        }
    }

    fn over(&self, rounds: usize) -> Self {
        let mut whole = self.clone();
        whole.rounds.resize(rounds, 0);
        whole
    }
}

impl Recovery {
    /// Returns its kind and its name.
    pub fn title(&self) -> String {
        let kind = if self.is_service { "service" } else { "job" };
        format!("{kind} {}", self.name)
    }
}

impl Work {
    /// Attributes what has changed since the previous listing to the latest round.
    pub fn note(&mut self, listing: &Listing, rounds: &[Round]) {
        if std::mem::replace(&mut self.round, rounds.len()) != rounds.len() {
            self.exposed = std::mem::take(&mut self.live);
        }
        for (id, name) in &listing.schedulers {
            let tally = self.launches.entry(id.clone());
            tally.or_insert_with(|| Tally::new(id.clone(), name));
        }
        let previous = self.entries.take().unwrap_or_default();
        let mut entries = BTreeMap::<Key, Entries>::new();
        self.live.clear();
        for task in &listing.tasks {
            let before = previous.get(&task.key).copied().unwrap_or_default();
            let now = entries.entry(task.key.clone()).or_default();
            now.listed += 1;
            if let Some(tally) = self.launches.get_mut(&task.key.0) {
                tally.add(self.round, u64::from(now.listed > before.listed));
            }
            // An unreachable task may return.
            let has_ended = !matches!(task.life, Life::Live | Life::Lost("TASK_UNREACHABLE"));
            now.ended += u64::from(has_ended);
            self.note_job_task(task, has_ended && now.ended > before.ended);
        }
        self.entries = Some(entries);
        let is_away = |id: &str| {
            rounds
                .last()
                .is_some_and(|it| it.agents_away.contains_key(id))
        };
        let struck = self.exposed.iter().filter(|it| is_away(&it.0));
        for task in Vec::from_iter(struck.map(|it| it.1.clone())) {
            self.expect_recovery(rounds.len(), &task);
        }
    }

    fn note_job_task(&mut self, task: &Task, has_just_ended: bool) {
        let Some(job) = &task.job else { return };
        if job.is_service && (task.life == Life::Live || has_just_ended && self.round > 0) {
            let tally = self.restarts.entry(job.id);
            let tally = tally.or_insert_with(|| Tally::new(job.id.to_string(), &job.name));
            tally.add(self.round, u64::from(has_just_ended));
        }
        let placed = || (task.agent.clone(), job.clone());
        match task.life {
            Life::Live => self.live.push(placed()),
            Life::Lost(_) if has_just_ended => self.exposed.push(placed()),
            Life::Lost(_) | Life::Completed => {}
        }
    }

    /// Adds a task that the fault of this round has stopped or held up.
    pub fn expect_recovery(&mut self, round: usize, task: &JobTask) {
        let siblings = self.exposed.iter().filter(|it| it.1.id == task.id);
        let new = || Recovery {
            round,
            job_id: task.id,
            name: task.name.clone(),
            is_service: task.is_service,
            recovered_after_ms: None,
            indexes: BTreeSet::new(),
            instances: siblings.filter(|it| it.1.works).count(),
            problem: String::new(),
        };
        let recovery = self.recoveries.entry((round, task.id)).or_insert_with(new);
        recovery.indexes.insert(task.index);
    }

    /// Returns the jobs to look at. Those of the latest round are among them even if they seem to
    /// work, because the leader may not have noticed the loss yet.
    pub fn recovering(&self, are_agents_back: bool) -> Vec<Recovery> {
        let is_open = |it: &&Recovery| {
            let is_recent = it.round == self.round && it.round > self.confirmed;
            it.recovered_after_ms.is_none() || is_recent && (it.is_service || !are_agents_back)
        };
        self.recoveries.values().filter(is_open).cloned().collect()
    }

    /// Makes the recoveries so far final.
    pub fn confirm(&mut self) {
        self.confirmed = self.round;
    }

    /// Notes the state of a job at this time after the start of its fault.
    pub fn note_progress(
        &mut self,
        job: &Recovery,
        progress: &Progress,
        after_ms: u64,
        are_agents_back: bool,
    ) {
        let Some(recovery) = self.recoveries.get_mut(&(job.round, job.job_id)) else {
            return;
        };
        // A service with `every_agent` wants fewer instances while an agent is gone. Afterwards, a
        // lower number is its owner's choice.
        let (needed, what) = match (job.is_service, are_agents_back) {
            (true, false) => (job.instances, "instances are ready"),
            (true, true) => (job.instances.min(progress.wanted), "instances are ready"),
            (false, _) => (progress.wanted, "affected tasks have continued"),
        };
        let Progress {
            working, reason, ..
        } = progress;
        let since_ms = recovery.recovered_after_ms.unwrap_or(after_ms);
        recovery.recovered_after_ms = (*working >= needed).then_some(since_ms);
        let colon = if reason.is_empty() { "" } else { ": " };
        recovery.problem = format!("{working} of {needed} {what}{colon}{reason}");
    }

    /// Judges the recoveries as they are now. The caller decides how long to wait for them.
    pub fn finding(&self) -> Finding {
        let all = self.recoveries.values();
        let open = all.filter(|it| it.recovered_after_ms.is_none());
        let open =
            open.map(|it| format!("{} after round {}: {}", it.title(), it.round, it.problem));
        let promise = "jobs recover if an agent goes away with the fault";
        Finding::new(promise, self.recoveries.len() as u64, open.collect())
            .unchecked_because("those agents ran no jobs")
    }

    pub(super) fn restarts(&self, rounds: usize) -> Vec<Tally> {
        self.restarts.values().map(|it| it.over(rounds)).collect()
    }

    pub(super) fn launches(&self, rounds: usize) -> Vec<Tally> {
        self.launches.values().map(|it| it.over(rounds)).collect()
    }

    pub(super) fn recoveries(&self) -> Vec<Recovery> {
        self.recoveries.values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::schedule::Fault;
    use super::*;

    const GONE: Life = Life::Lost("TASK_GONE");

    /// Returns a task of job 7 on the agent that has the task's first letter as its ID.
    fn of_job(id: &str, life: Life, is_service: bool) -> Task {
        let job = JobTask {
            id: 7,
            index: 0,
            name: "web".to_owned(),
            is_service,
            works: life == Life::Live,
        };
        Task {
            job: Some(job),
            ..Task::new(("jobs".to_owned(), id.to_owned()), &id[..1], life)
        }
    }

    /// Takes a listing before the first round, and one in each. Agent `a` goes away in all.
    fn follow(listings: &[&[Task]]) -> Work {
        let (mut work, mut rounds) = (Work::default(), Vec::new());
        for tasks in listings {
            let listing = Listing {
                tasks: tasks.to_vec(),
                schedulers: [("f".to_owned(), "steps".to_owned())].into(),
                ..Listing::default()
            };
            work.note(&listing, &rounds);
            let mut round = Round::new(Fault::Break, 1, 0);
            round.agents_away.insert("a".to_owned(), "m1".to_owned());
            rounds.push(round);
        }
        work
    }

    #[test]
    fn launches_are_counted_by_round_even_if_an_id_is_used_again() {
        let task = |life| Task::new(("f".to_owned(), "step".to_owned()), "b", life);
        let (live, done) = (|| task(Life::Live), || task(Life::Completed));
        let again = [live(), done(), done()];
        let work = follow(&[&[live()], &[live()], &again, &again]);
        assert_eq!(work.launches(4)[0].rounds, [0, 2, 0, 0]);
    }

    #[test]
    fn restart_counts_when_the_instance_ends() {
        let task = |id, life| of_job(id, life, true);
        let old = || task("b0", Life::Completed);
        let work = follow(&[
            &[old(), task("b1", Life::Live)],
            &[old(), task("b1", Life::Lost("TASK_UNREACHABLE"))],
            &[old(), task("b1", GONE), task("b2", Life::Completed)],
            &[task("b1", GONE), task("b3", Life::Live)],
        ]);
        assert_eq!(work.restarts(3)[0].rounds, [0, 2, 0]);
        assert!(work.recoveries().is_empty(), "its agent has stayed");
    }

    fn see(work: &mut Work, (working, wanted): (usize, usize), at_ms: u64, is_back: bool) {
        let progress = Progress {
            working,
            wanted,
            reason: "no port".to_owned(),
        };
        for job in work.recovering(is_back) {
            work.note_progress(&job, &progress, at_ms, is_back);
        }
    }

    #[test]
    fn service_must_get_back_the_instances_that_it_had() {
        let live = ["a", "b", "c"].map(|id| of_job(id, Life::Live, true));
        let mut work = follow(&[&live, &live]);
        see(&mut work, (3, 3), 1000, false);
        see(&mut work, (2, 2), 2000, false);
        assert_eq!(work.finding().count, 1);
        see(&mut work, (2, 5), 3000, true);
        let expected = "service web after round 1: 2 of 3 instances are ready: no port";
        assert_eq!(work.finding().violations, [expected]);
        see(&mut work, (3, 5), 4000, true);
        see(&mut work, (1, 1), 5000, true);
        work.confirm();
        see(&mut work, (0, 1), 6000, true);
        assert_eq!(work.finding().count, 0);
        assert_eq!(work.recoveries()[0].recovered_after_ms, Some(4000));
    }

    #[test]
    fn batch_task_that_began_after_the_last_listing_must_continue_too() {
        let mut work = follow(&[&[], &[of_job("a", GONE, false)]]);
        see(&mut work, (0, 1), 1000, true);
        assert_eq!(work.finding().count, 1);
        see(&mut work, (1, 1), 2000, true);
        assert_eq!(work.finding().count, 0);
    }
}
