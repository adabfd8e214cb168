//! Compares the state of the cluster with what it had and has acknowledged, after every round.

mod digests;
pub mod listings;
mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Result;
use caprock_findings::drill::{Census, Task, Work};
use caprock_findings::{Finding, checks};
use caprock_jobs::timeline::EndReason;
use caprock_jobs::view::{Attempt, State, Summary};
use caprock_master_api::responses::events::{Page, Severity};
use caprock_model::DurationMs;

use crate::context::{Context, get, is_outage, progress};
use crate::probes::framework::Framework;
use crate::probes::jobs::Jobs;
pub use digests::compare_members;

const WRITES: &str = "no acknowledged write is lost";
const JOBS: &str = "accepted jobs run exactly once";
const ADOPTED: &str = "no batch job fails while its task keeps running";
const AGENTS: &str = "agents reconnect";
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(1);
/// The pause between the listings of a lasting fault. A listing that takes long extends it.
const FOLLOW_PAUSE: Duration = Duration::from_secs(2);
/// The shortest wait for an acknowledgement. By default, an agent repeats an update after 10 s.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(15);

pub struct Audit<'a> {
    cx: &'a Context,
    framework: &'a Framework,
    jobs: &'a Jobs,
    /// The host names of the agents that were active at the start, by their IDs.
    agents: BTreeMap<String, String>,
    census: Census,
    pub work: Work,
    /// The frameworks that were removed with their tasks.
    removals: Vec<String>,
    /// How often each finished job has run.
    runs: BTreeMap<u64, usize>,
    /// The results of the latest audit. A violation stays.
    results: [Finding; 4],
    /// The same for the recovery of jobs, once an agent has gone away with a fault.
    recovery: Option<Finding>,
}

impl<'a> Audit<'a> {
    /// Notes the agents and tasks that the cluster has now.
    pub async fn begin(cx: &'a Context, framework: &'a Framework, jobs: &'a Jobs) -> Result<Self> {
        let mut audit = Self {
            cx,
            framework,
            jobs,
            agents: listings::active_agents(&cx.operator).await?,
            census: Census::default(),
            work: Work::default(),
            recovery: None,
            removals: Vec::new(),
            runs: BTreeMap::new(),
            results: [WRITES, JOBS, ADOPTED, AGENTS].map(|it| Finding::new(it, 0, Vec::new())),
        };
        audit.count_tasks().await?;
        Ok(audit)
    }

    pub fn findings(&self) -> Vec<Finding> {
        let rounds = &self.cx.record.borrow().rounds;
        let tasks = self.census.findings(&self.removals, rounds);
        [&self.results[..], &tasks, self.recovery.as_slice()].concat()
    }

    /// Returns whether an agent has failed to return.
    pub fn lacks_agents(&self) -> bool {
        (self.results.iter()).any(|it| it.promise == AGENTS && it.count > 0)
    }

    /// Keeps following the tasks and their recovery. It returns only if it cannot.
    pub async fn keep_following(&mut self) -> anyhow::Error {
        loop {
            let began = Instant::now();
            match Box::pin(self.follow_work()).await {
                // The probes report an outage.
                Err(error) if !is_outage(&error) => return error,
                _ => tokio::time::sleep(FOLLOW_PAUSE + 4 * began.elapsed().min(POLL_MAX)).await,
            }
        }
    }

    async fn follow_work(&mut self) -> Result<Finding> {
        let cx = self.cx;
        let are_agents_back = cx.record.borrow().agents.gone().is_empty();
        self.count_tasks().await?;
        for (round, task) in self.jobs.left_behind.take() {
            self.work.expect_recovery(round, &task);
        }
        for job in self.work.recovering(are_agents_back) {
            let progress = recovery::progress_of(&cx.operator, &job).await?;
            let after_ms = cx.now_ms() - cx.record.borrow().rounds[job.round - 1].begin_ms;
            (self.work).note_progress(&job, &progress, after_ms, are_agents_back);
        }
        Ok(self.work.finding())
    }

    /// Waits for the jobs of the agents that went away, if there were any.
    async fn check_recovery(&mut self, timeout: Duration) -> Result<()> {
        let is_calm = (self.cx.record.borrow().rounds.iter()).all(|it| it.agents_away.is_empty());
        if is_calm || self.recovery.as_ref().is_some_and(|it| it.count > 0) {
            return Ok(());
        }
        self.recovery = Some(settled(timeout, async || self.follow_work().await).await?);
        self.work.confirm();
        Ok(())
    }

    /// Runs all checks. Agents have until the timeout to return, and so have their jobs.
    pub async fn run(&mut self, timeout: Duration) -> Result<()> {
        let max_gap = self.cx.settings.max_gap;
        let agents = settled(timeout, async || self.check_agents().await).await?;
        let recovery_timeout = if agents.count == 0 {
            timeout
        } else {
            Duration::ZERO
        };
        Box::pin(self.check_recovery(recovery_timeout)).await?;
        let writes = settled(max_gap, async || self.check_writes().await).await?;
        let jobs = self.check_jobs().await?;
        let adopted = settled(max_gap, async || self.check_adoption().await).await?;
        for (result, new) in self.results.iter_mut().zip([writes, jobs, adopted, agents]) {
            if result.count == 0 {
                *result = new;
            }
        }
        let (began, listed_ms) = (Instant::now(), self.cx.now_ms());
        while self.census.awaits_updates_of(listed_ms) {
            tokio::time::sleep(began.elapsed().clamp(POLL_MIN, POLL_MAX)).await;
            self.count_tasks().await?;
        }
        Ok(())
    }

    /// Updates the census, and returns the batch jobs that have running tasks.
    pub async fn count_tasks(&mut self) -> Result<BTreeSet<u64>> {
        let listing = Box::pin(listings::tasks(&self.cx.operator)).await?;
        let limit_ms = self
            .cx
            .settings
            .max_gap
            .max(ACKNOWLEDGEMENT_TIMEOUT)
            .as_millis() as u64;
        let rounds = &self.cx.record.borrow().rounds;
        (self.census).note(self.cx.now_ms(), &listing, rounds, limit_ms);
        self.work.note(&listing, rounds);
        let places = listing.tasks.iter().filter_map(Task::place);
        Ok(places.map(|it| it.0).collect())
    }

    /// A leader that has not adopted a task fails its job, because a second launch is rejected.
    async fn check_adoption(&mut self) -> Result<Finding> {
        let failed: Vec<Summary> = get(&self.cx.operator, "/jobs?state=failed").await?;
        let running = self.count_tasks().await?;
        let failed = failed.iter().filter(|it| running.contains(&it.id.0));
        let failed = failed.map(|it| format!("job {} has failed: {}", it.id.0, it.reason));
        let finding = Finding::new(ADOPTED, running.len() as u64, failed.collect());
        Ok(finding.unchecked_because("no batch job is running"))
    }

    async fn check_agents(&self) -> Result<Finding> {
        let active = listings::active_agents(&self.cx.operator).await?;
        // The leader may not have noticed yet that an agent went away with a follower.
        let record = self.cx.record.borrow();
        let gone = record.agents.gone();
        let is_missing = |id: &str| !active.contains_key(id) || gone.contains(id);
        let missing = self.agents.iter().filter(|it| is_missing(it.0));
        let missing = missing.map(|(id, name)| format!("agent {name} ({id}) is not active"));
        let finding = Finding::new(AGENTS, self.agents.len() as u64, missing.collect());
        Ok(finding.unchecked_because("no agent was active"))
    }

    /// A write replaces the previous value, but each leaves an event in the replicated state.
    async fn check_writes(&mut self) -> Result<Finding> {
        let (acknowledged, id) = (self.framework.acknowledged.get(), self.framework.id());
        let path = format!(
            "/events?kind=framework&limit=10000&after={}",
            self.cx.first_index
        );
        let page: Page = get(&self.cx.operator, &path).await?;
        let with = |action: &'static str| page.events.iter().filter(move |it| it.action == action);
        let removals = with("removed").filter(|it| it.severity >= Severity::Warning);
        self.removals = removals.map(|it| it.message.clone()).collect();
        if page.more || !page.incomplete.is_empty() {
            let finding = Finding::new(WRITES, 0, Vec::new());
            return Ok(finding.unchecked_because("the history of events is shorter than the drill"));
        }
        let stored = with("updated").filter(|it| it.attributes.get("framework_id") == id.as_ref());
        let stored = stored.count() as u64;
        let lost = (stored < acknowledged)
            .then(|| format!("{acknowledged} writes were acknowledged, but {stored} are stored"));
        Ok(Finding::new(WRITES, acknowledged, Vec::from_iter(lost)))
    }

    /// Returns whether an attempt of a probe's job had to be repeated.
    fn is_excused(&self, attempt: &Attempt) -> bool {
        let rounds = &self.cx.record.borrow().rounds;
        let was_away = (rounds.iter()).any(|it| it.agents_away.contains_key(&attempt.agent.id));
        attempt.reason == EndReason::Eviction || attempt.reason == EndReason::LostAgent && was_away
    }

    async fn check_jobs(&mut self) -> Result<Finding> {
        let submitted = self.jobs.submitted.borrow().clone();
        let mut listed = self.jobs.list(self.cx).await?;
        // The probe continues to submit jobs meanwhile.
        listed.retain(|it| submitted.contains_key(&it.name));
        let (mut violations, mut found) = (Vec::new(), BTreeSet::new());
        for job in &listed {
            let (id, name) = (job.id.0, job.name.as_str());
            if !found.insert(name) {
                violations.push(format!("one submission has created {name} twice"));
            }
            if job.state == State::Failed {
                violations.push(format!("job {id} has failed: {}", job.reason));
            }
            if job.state == State::Succeeded && !self.runs.contains_key(&id) {
                let attempts = self.jobs.show(id).await?.timeline;
                let runs = attempts.iter().filter(|it| !self.is_excused(it)).count();
                self.runs.insert(id, runs);
            }
        }
        let repeated = self.runs.iter().filter(|it| *it.1 > 1);
        violations.extend(repeated.map(|(id, runs)| format!("job {id} was started {runs} times")));
        let known = submitted
            .iter()
            .map(|(name, known)| (name.as_str(), *known));
        violations.extend(checks::set(&known.collect(), &found));
        let finding = Finding::new(JOBS, self.runs.len() as u64, violations);
        Ok(finding.unchecked_because("no job has run"))
    }
}

/// Repeats a check whose violations may be temporary, until it has none or the timeout has passed.
async fn settled(
    timeout: Duration,
    mut check: impl AsyncFnMut() -> Result<Finding>,
) -> Result<Finding> {
    let (began, mut is_reported) = (Instant::now(), false);
    loop {
        let finding = Box::pin(check()).await?;
        if finding.count == 0 || began.elapsed() >= timeout {
            return Ok(finding);
        }
        if began.elapsed() > 2 * POLL_MAX && !std::mem::replace(&mut is_reported, true) {
            progress(&format!(
                "  waiting up to {} to confirm that {}",
                DurationMs::from(timeout),
                finding.promise
            ));
        }
        tokio::time::sleep(began.elapsed().clamp(POLL_MIN, POLL_MAX)).await;
    }
}
