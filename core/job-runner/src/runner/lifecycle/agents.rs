//! Reacts to changes of agents: lost contact, drains, and services that run on every agent.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::record::Key;
use caprock_jobs::spec::INSTANCES_MAX;
use caprock_jobs::spec::constraint::Constraints;
use caprock_jobs::{Index, JobId};
use caprock_leader_api::AgentState;
use caprock_model::{DurationMs, Millis};

use super::end::End;
use super::live::LiveRuns;
use crate::cluster::Host;
use crate::faults::{self, Fault};
use crate::job::{Job, Kind, Live, Outcome, Phase};
use crate::runner::services::Services;
use crate::runner::{JobTable, Jobs};

/// The `lost_after` of a task of a gang that was stopped. It can achieve nothing without its peers,
/// and the next attempt waits for it.
const STOPPED_LOST_AFTER: DurationMs = DurationMs::from_secs(15);

impl Job {
    /// Returns whether the job is a single writer, or is one until its update is complete. Lost
    /// instances are replaced with the previous version, so that version counts too.
    fn is_single_writer(&self) -> bool {
        self.spec.is_single_writer() || self.proven().0.is_single_writer()
    }

    /// Returns whether no timeout replaces a task. A `lost_after` in an update applies immediately.
    fn waits_for_agents(&self) -> bool {
        self.spec.waits_for_agents()
            || (self.spec.lost_after.is_none() && self.proven().0.waits_for_agents())
    }

    /// Returns how long the task of a run may be without contact, or `None` if there is no limit.
    fn lost_after(&self, index: Index) -> Option<DurationMs> {
        if self.waits_for_agents() && !faults::is(Fault::GiveUpWriters) {
            return None;
        }
        let timeout = self.spec.agent_timeout();
        let may_hurry = self.spec.gang && !self.spec.is_single_writer();
        let run = self.runs.get(index.position()).filter(|_| may_hurry);
        match run.and_then(|run| run.eviction_of(run.live()?)) {
            Some(_) => Some(timeout.min(STOPPED_LOST_AFTER)),
            None => Some(timeout),
        }
    }

    /// Gives a run of an `every_agent` service its agent back, if an earlier leader has taken that
    /// away without killing the task. This leader then decides again, because a leader up to 0.8.0
    /// may have seen no agents at all while it shut down. Returns whether the job has changed.
    pub(super) fn restore_pin(&mut self, index: Index, task: &Live) -> bool {
        let at = index.position();
        let is_unused = self.pins.get(at).is_some_and(String::is_empty)
            && !self.pins.contains(&task.agent.id)
            && self.phase == Phase::Active;
        let is_intact = task.killed.is_none() && task.unreachable_since.is_none();
        let Some(run) = self.runs.get_mut(at).filter(|_| is_unused && is_intact) else {
            return false;
        };
        if task.number <= run.ended || run.tasks().next().is_some() {
            return false;
        }
        run.outcome = None;
        self.pins[at].clone_from(&task.agent.id);
        true
    }

    /// Returns a task without contact that no timeout will replace.
    pub(crate) fn silent_writer(&self) -> Option<&Live> {
        let mut tasks = self.live().take_while(|_| self.waits_for_agents());
        tasks.find(|task| task.lost_since().is_some())
    }
}

impl LiveRuns {
    /// Returns the draining agents that run tasks of jobs without `every_agent`, each with whether
    /// any of those belongs to a service.
    fn busy_draining_agents<'a>(
        &self,
        jobs: &'a JobTable,
        services: &Services,
    ) -> BTreeMap<&'a str, bool> {
        let with_tasks = self.iter().map(|(id, _)| id);
        let ids: BTreeSet<&JobId> = with_tasks.chain(services.ids()).collect();
        let jobs = ids.into_iter().filter_map(|id| jobs.get(id));
        let mut busy = BTreeMap::new();
        for job in jobs.filter(|job| !job.spec.every_agent) {
            for task in job.live().filter(|task| task.draining) {
                *busy.entry(task.agent.id.as_str()).or_default() |= job.is_service();
            }
        }
        busy
    }
}

impl Jobs {
    /// Returns the agents that run instances of services, or `None` until the tasks are known.
    pub(crate) fn agents_of_services(&self) -> Option<BTreeSet<&str>> {
        let tasks = self.services.all(&self.jobs).flat_map(Job::live);
        let tasks = tasks.filter(|task| task.unreachable_since.is_none());
        let agents = tasks.map(|task| task.agent.id.as_str());
        self.hosts.are_known.then(|| agents.collect())
    }

    /// Returns the agents whose instances are withdrawn from service discovery.
    pub(crate) fn withdrawn_agents(&self) -> &BTreeSet<String> {
        self.services.withdrawn()
    }

    /// Withdraws the instances on exactly these agents. Every master learns that from the log.
    pub(crate) fn withdraw_agents(&mut self, agents: BTreeSet<String>) {
        self.hosts.have_changed |= self.services.withdraw(agents, &mut self.changed);
    }

    /// Copies the state of each agent to its tasks, and replaces the tasks that are lost.
    pub(crate) fn review_agents(&mut self, now: Millis) {
        self.review_agents_except(now, &BTreeSet::new());
    }

    /// Does the same, but skips batch jobs that are known to need nothing.
    pub(crate) fn review_agents_except(&mut self, now: Millis, plain: &BTreeSet<JobId>) {
        (self.hosts.have_changed, self.hosts.next_lost) = (false, None);
        self.queue.wake();
        (self.services.volumes).review(&self.hosts, None, &mut self.changed);
        // After a restore, a job with a task can fail for its dependency, and be deleted.
        let with_tasks = self.live.iter().map(|(id, _)| *id);
        let with_tasks = with_tasks.filter(|id| !plain.contains(id) && self.jobs.contains_key(id));
        let ids: BTreeSet<JobId> = with_tasks
            .chain(self.services.ids().iter().copied())
            .collect();
        for id in ids {
            for index in self.jobs[&id].runs.indexes_with(Kind::Placed) {
                // Writing to a job copies it, if a view shares it.
                if !(self.jobs[(id, index)].tasks()).all(|it| self.is_undisturbed(it)) {
                    self.review_run(now, id, index);
                }
            }
            self.review_uncounted_failure(now, id);
            self.review_time_limits(now, id);
            if self.jobs[&id].is_service() {
                self.wake_service(id);
            }
            self.settle(now, id);
        }
    }

    /// Returns whether the agent of a task is in contact and not draining, as at the last review.
    fn is_undisturbed(&self, task: &Live) -> bool {
        let host = self.hosts.get(&task.agent.id);
        host.is_some_and(|it| it.silent_since.is_none() && !it.is_draining())
            && !self.services.withdrawn().contains(task.agent.id.as_str())
            && task.lost_since().is_none()
            && !(task.is_withdrawn || task.draining || task.overdue)
    }

    fn review_run(&mut self, now: Millis, id: JobId, index: Index) {
        // Nothing could replace the task, and after a restore its agent may only be late.
        let is_kept = self.quarantine.awaits_operator(id);
        let job = &self.jobs[&id];
        let timeout = job.lost_after(index).filter(|_| !is_kept);
        let is_single_writer = job.is_single_writer();
        let keeps_lost = job.is_service() && job.phase == Phase::Active && !job.spec.every_agent;
        let waits_for_agent = keeps_lost && job.goal(index).0.is_stateful();
        for task in self.jobs[(id, index)].tasks_mut() {
            let host = self.hosts.get(&task.agent.id);
            let was_silent = task.silent_since.is_some();
            // A removed agent leaves the supply before its tasks are reported as lost.
            task.silent_since = host.map_or(task.silent_since, |host| host.silent_since);
            // The leader drops the kill of an unreachable task, and the successor waits for it.
            let has_returned = was_silent && task.silent_since.is_none();
            if has_returned && is_single_writer && task.killed.is_some() {
                self.outbox.kill(&task.task, &task.agent.id);
            }
            task.is_withdrawn = self.services.withdrawn().contains(task.agent.id.as_str());
            task.draining = host.is_some_and(Host::is_draining);
            let limit = task.lost_since().zip(timeout);
            let deadline = limit.map(|(since, timeout)| since + timeout + self.clock.paused());
            task.overdue = deadline.is_some_and(|deadline| deadline <= now);
            let next = deadline.filter(|_| !task.overdue).into_iter();
            self.hosts.next_lost = next.chain(self.hosts.next_lost).min();
        }
        self.stop_for_maintenance(id, index);
        self.forget_lost_kills(now, id, index);
        let lost = self.jobs[(id, index)]
            .live()
            .filter(|live| live.overdue && !(waits_for_agent && live.has_volumes));
        // The rollout replaces a lost instance, and keeps it in case its agent returns first.
        if lost.is_some_and(|live| live.killed.is_some() || !keeps_lost)
            && let Some(timeout) = timeout
        {
            let message = format!("its agent was unreachable for {timeout}");
            self.abandon_live(now, (id, index), message);
        }
    }

    /// Stops waiting for killed tasks on lost agents. They are killed again if the agent returns.
    /// The successor of a single writer must not start yet, so that task stays until it is overdue.
    fn forget_lost_kills(&mut self, now: Millis, id: JobId, index: Index) {
        let is_single_writer = self.jobs[&id].is_single_writer();
        let stopping = self.jobs[(id, index)].tasks.stopping().iter();
        let lost: Vec<(String, End)> = stopping
            .filter(|it| it.lost_since().is_some() && (it.overdue || !is_single_writer))
            .map(|it| (it.task.clone(), End::of_lost_kill(it)))
            .collect();
        for (task, end) in lost {
            self.end_task(now, (id, index), &task, &end);
        }
    }

    /// Gives a service with `every_agent` one run for each matching agent.
    pub(crate) fn pin_to_agents(&mut self, id: JobId) {
        let job = &self.jobs[&id];
        if !job.spec.every_agent || !self.hosts.are_known {
            return;
        }
        let constraints = Constraints::of(&job.spec.constraints);
        // An update leaves the agents that it excludes only once it works on another.
        let is_untried =
            job.fallback.is_some() && !job.runs.iter().any(|it| it.serves(job.version));
        let mut pins = job.pins.clone();
        let busy = OnceCell::new();
        let is_needed = |live: &Live, host: Host<'_>| {
            let busy =
                busy.get_or_init(|| self.live.busy_draining_agents(&self.jobs, &self.services));
            // A task without the label postpones the kills of batch tasks and other frameworks.
            match (busy.get(live.agent.id.as_str()), live.drains_last) {
                (has_services, false) => has_services == Some(&true),
                (has_services, true) => has_services.is_some() || host.stock.is_shared,
            }
        };
        let mut deadlines = Vec::new();
        for ((agent, run), index) in pins.iter_mut().zip(&job.runs).zip(Index::all()) {
            let keeps = self.hosts.get(agent.as_str()).is_some_and(|host| {
                let keeps_task = run
                    .live()
                    .is_some_and(|live| !host.is_draining() || is_needed(live, host));
                let has_place =
                    self.places.has_any((id, index)) && host.stock.state == AgentState::Active;
                let works = run.kept().any(Live::may_serve) || (has_place && run.failures <= 1);
                let is_wanted = constraints.matches(&host.stock.info) || (is_untried && works);
                // An agent is also silent until it has found a new leader.
                let since = host
                    .silent_since
                    .filter(|_| has_place && run.live().is_none());
                let timeout = job.spec.agent_timeout();
                let deadline = since.map(|since| since + timeout + self.clock.paused());
                let deadline = deadline.filter(|at| *at > self.clock.now());
                deadlines.extend(deadline);
                is_wanted && (host.accepts_tasks() || keeps_task || deadline.is_some())
            });
            if !keeps {
                agent.clear();
            }
        }
        let pinned: BTreeSet<String> = pins.iter().cloned().collect();
        let mut unpinned = self.hosts.iter().filter_map(|host| {
            let is_wanted = host.accepts_tasks() && constraints.matches(&host.stock.info);
            (is_wanted && !job.spec.is_stand_in() && !pinned.contains(host.id.as_str()))
                .then(|| host.id.to_string())
        });
        for pin in pins.iter_mut().filter(|pin| pin.is_empty()) {
            *pin = unpinned.next().unwrap_or_default();
        }
        let room = (INSTANCES_MAX as usize).saturating_sub(pins.len());
        pins.extend(unpinned.take(room));
        if pins != job.pins {
            self.repin(id, &pins);
        }
        if let Some(at) = deadlines.into_iter().min() {
            self.services.wake_at(&mut self.jobs[&id], at);
        }
    }

    pub(crate) fn repin(&mut self, id: JobId, pins: &[String]) {
        let job = &mut self.jobs[&id];
        let old = std::mem::replace(&mut job.pins, pins.to_vec());
        self.changed.insert(Key::Job(id));
        for (index, (old, new)) in Index::all().zip(old.iter().zip(pins)) {
            if old == new {
                continue;
            }
            self.dequeue(id, index);
            self.stop_live(id, index);
            self.stop_previous(id, index);
            if let Some(run) = self.jobs.run_mut(id, index) {
                (run.failures, run.not_before, run.joined) = (0, None, 0);
                run.outcome = new.is_empty().then_some(Outcome::Cancelled);
                self.changed.insert(Key::Run(id, index));
            }
        }
        self.resize(id);
    }
}
