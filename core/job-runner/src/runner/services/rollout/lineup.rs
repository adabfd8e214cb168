//! Chooses the tasks that a run of a service keeps. It has at most three, and stops all others.

use std::cmp::Reverse;

use caprock_jobs::Index;
use caprock_model::marks;

use crate::job::{Job, Live, Run};

/// The tasks that a run keeps.
pub(super) struct Lineup<'a> {
    pub job: &'a Job,
    pub index: Index,
    pub run: &'a Run,
    /// The task of the version that the run should have.
    goal: Option<&'a Live>,
    /// In the new set, the task of the proven version. It stays until `goal` is ready and promoted.
    cover: Option<&'a Live>,
    /// The best of the remaining tasks. It stays until one of the others can take its place.
    leaving: Option<&'a Live>,
}

impl<'a> Lineup<'a> {
    pub fn new(job: &'a Job, index: Index, run: &'a Run) -> Self {
        let (version, proven) = (job.goal(index).1, job.proven().1);
        let newest = |version: u32| {
            let tasks = run
                .kept()
                .filter(|it| it.version == version && job.can_stay(index, it));
            tasks.max_by_key(|it| it.number)
        };
        let (goal, of_proven) = (newest(version), newest(proven));
        let is_ready = goal.is_some_and(|it| it.stable);
        let is_done = is_ready && job.is_promoted(version);
        let is_chosen = |task: &Live| {
            goal.into_iter()
                .chain(of_proven)
                .any(|it| it.number == task.number)
        };
        let rank = |it: &&Live| {
            (
                it.may_serve(),
                it.version == proven,
                it.stable,
                Reverse(it.number),
            )
        };
        let is_replaced = |task: &Live| {
            // An older task has proved itself already, although a new leader does not know that.
            let takes_over = |it: &Live| {
                it.stable || (it.may_serve() && (it.number < task.number || !task.may_serve()))
            };
            of_proven.is_some_and(takes_over)
                || (is_ready && task.version == version)
                // An update that interrupts a rollback must not run three versions of an instance.
                || (version != proven
                    && ![version, proven].contains(&task.version)
                    && of_proven.is_some_and(Live::may_serve))
                // A service that never becomes ready must not hold up a drain forever.
                || (task.draining && !task.may_serve() && goal.is_some())
                // A lost instance must not keep running beside its successor if its agent returns.
                || (job.stops_first() && task.overdue && goal.is_some())
        };
        let leaving = run.kept().filter(|it| !is_chosen(it)).max_by_key(rank);
        Self {
            job,
            index,
            run,
            goal,
            cover: of_proven.filter(|_| version != proven && !is_done),
            leaving: leaving.filter(|it| !is_done && !is_replaced(it)),
        }
    }

    /// Returns the lineups of the runs that a service should have.
    pub fn all(job: &'a Job) -> impl Iterator<Item = Self> {
        let runs = job.used_runs();
        runs.map(move |(index, run)| Self::new(job, index, run))
    }

    /// Returns the tasks, the most important one first.
    pub fn tasks(&self) -> impl Iterator<Item = &'a Live> + use<'a> {
        [self.goal, self.cover, self.leaving].into_iter().flatten()
    }

    /// Returns whether the run waits for its turn in an update.
    pub fn waits_to_join(&self) -> bool {
        self.job.may_join(self.index) && !self.job.has_joined(self.index)
    }

    /// Returns whether the run has to start the version that it should have. An instance of an
    /// interrupted update keeps serving until its turn comes.
    pub fn needs_goal(&self) -> bool {
        self.goal.is_none()
            && !self.job.goal(self.index).0.is_stand_in()
            && !(self.waits_to_join() && self.is_served())
    }

    /// Returns whether a run of the new set has to start the proven version too.
    pub fn needs_cover(&self) -> bool {
        self.job.has_joined(self.index)
            && self.cover.is_none()
            && !self.job.proven().0.is_stand_in()
            && (self.job.awaits_promotion() || !self.is_served())
    }

    /// Returns whether the run has no task, not even one that is exiting.
    pub fn is_down(&self) -> bool {
        self.run.tasks().next().is_none()
    }

    fn is_served(&self) -> bool {
        let mut tasks = self.tasks();
        tasks.any(|it| it.may_serve() && self.job.can_stay(self.index, it))
    }

    /// Returns whether the run is neither down nor being replaced. The others count towards
    /// `parallel`.
    pub fn is_settled(&self) -> bool {
        match (self.goal, self.leaving) {
            (Some(goal), leaving) => {
                goal.stable
                    || (self.waits_to_join() && self.run.can_rely_on(goal) && leaving.is_none())
            }
            (None, Some(task)) => {
                let is_running = self.run.live().is_some_and(|it| it.killed.is_none());
                is_running && self.run.can_rely_on(task) && !self.has_turn()
            }
            (None, None) => false,
        }
    }

    /// Returns whether the run has joined the new set, and has no task of the new version.
    pub fn has_turn(&self) -> bool {
        self.job.has_joined(self.index) && self.tasks().all(|it| it.version != self.job.version)
    }
}

impl Live {
    /// Returns whether a task is healthy, or may be although its agent has not reconnected yet.
    pub(crate) fn may_serve(&self) -> bool {
        let is_silent = self.lost_since().is_some() || self.is_withdrawn;
        let was_healthy = self.running_since.is_some()
            && self.healthy != Some(false)
            && self.failing_sidecars.is_empty();
        let is_presumed = is_silent && was_healthy && !self.overdue && self.killed.is_none();
        marks::reach_if("instance_of_unknown_health_may_serve", is_presumed);
        self.is_healthy() || is_presumed
    }
}
