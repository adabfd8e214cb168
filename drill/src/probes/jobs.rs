//! The drill's jobs. They run `true`, and only where they displace nothing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use caprock_client::{ClientError, Operator};
use caprock_findings::checks::Known;
use caprock_findings::drill::schedule::Fault;
use caprock_findings::drill::{JobTask, Probe};
use caprock_jobs::view::dry_run::DryRun;
use caprock_jobs::view::{Detail, State, Summary};
use caprock_model::role;
use caprock_proto::mesos::v1::master::call;
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Attempt, NAME};
use crate::context::{Context, Settings, get};

const POLL: Duration = Duration::from_millis(25);
/// How long a lack of capacity may be the failover's fault: a new leader waits for its agents.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(2);

/// A job that has been accepted, and has not run yet.
#[derive(Debug, Clone, Copy)]
struct Pending {
    id: u64,
    submitted_ms: u64,
}

#[derive(Debug)]
pub struct Jobs {
    operator: Operator,
    /// It distinguishes the jobs of this drill from those of others.
    run: String,
    spec: Value,
    /// Why no job is submitted in the whole drill.
    risk: Option<String>,
    had_capacity: Cell<bool>,
    /// The probe waits for this job, even across failed attempts. Another one would hide its delay.
    pending: Cell<Option<Pending>>,
    /// The jobs whose agent went away with a fault, each with the number of its round.
    pub left_behind: RefCell<Vec<(usize, JobTask)>>,
    /// The names of all submitted jobs.
    pub submitted: RefCell<BTreeMap<String, Known>>,
}

impl Jobs {
    /// Checks the right to submit the jobs. Also returns why none could run now.
    pub async fn prepare(settings: &Settings) -> Result<(Self, Option<String>)> {
        let operator = settings.operator();
        let run = format!("{:08x}", uuid::Uuid::new_v4().as_fields().0);
        let spec = json!({
            "name": NAME, "team": settings.team, "user": settings.user, "labels": {NAME: run},
            "command": "true", "cpus": 0.1, "mem": 32, "time_limit": "1m",
            "preemptible": true, "priority": i32::MIN,
        });
        let risk = Box::pin(risk_of_eviction(&operator, settings)).await?;
        let jobs = Self {
            operator,
            run,
            spec,
            risk,
            had_capacity: Cell::default(),
            pending: Cell::default(),
            left_behind: RefCell::default(),
            submitted: RefCell::default(),
        };
        let obstacle = jobs.obstacle().await.with_context(|| {
            format!(
                "cannot submit jobs as '{}'; see --user and --team",
                settings.user
            )
        })?;
        Ok((jobs, obstacle))
    }

    /// Returns why a job would not start immediately, and without an eviction.
    async fn obstacle(&self) -> Result<Option<String>> {
        if self.risk.is_some() {
            return Ok(self.risk.clone());
        }
        let body = match Box::pin(self.operator.post_path("/job-plan", self.spec.to_string())).await
        {
            Err(ClientError::Status {
                status: 409, text, ..
            }) => return Ok(Some(text.trim().to_owned())),
            result => result?,
        };
        let [plan]: [DryRun; 1] = serde_json::from_slice(&body)?;
        Ok(match (plan.unplaced, plan.evicts.len()) {
            (0, 0) => None,
            (0, _) => Some("a job would evict another one".to_owned()),
            _ => Some(format!("a job would have to wait: {}", plan.reason)),
        })
    }

    /// Submits a job, and waits until it has run.
    pub async fn start_one(&self, cx: &Context) -> Result<Attempt> {
        #[derive(Deserialize)]
        struct Submitted {
            ids: [u64; 1],
        }
        if let Some(job) = self.pending.get() {
            return self.wait_for(cx, job).await;
        }
        let (began, timeout) = (Instant::now(), cx.settings.max_gap / 2);
        while let Some(obstacle) = self.obstacle().await? {
            if !self.had_capacity.get() || began.elapsed() > CAPACITY_TIMEOUT.min(timeout) {
                self.had_capacity.set(false);
                return Ok(Attempt::Skipped(obstacle));
            }
            tokio::time::sleep(POLL).await;
        }
        let name = format!("{NAME}-{}-{}", self.run, self.submitted.borrow().len() + 1);
        let mut spec = self.spec.clone();
        spec["name"] = name.as_str().into();
        self.submitted
            .borrow_mut()
            .insert(name.clone(), Known::Open);
        self.had_capacity.set(false);
        let submitted_ms = cx.now_ms();
        let body = match Box::pin(self.operator.post_path("/jobs", spec.to_string())).await {
            Err(ClientError::Status {
                status: 409, text, ..
            }) => {
                return Ok(Attempt::Skipped(text.trim().to_owned()));
            }
            result => result?,
        };
        self.submitted.borrow_mut().insert(name, Known::There);
        let Submitted { ids: [id] } = serde_json::from_slice(&body)?;
        self.wait_for(cx, Pending { id, submitted_ms }).await
    }

    async fn wait_for(&self, cx: &Context, job: Pending) -> Result<Attempt> {
        self.pending.set(Some(job));
        loop {
            tokio::time::sleep(POLL).await;
            let detail = self.show(job.id).await?;
            if let Some(result) = Box::pin(self.outcome(cx, job, detail)).await? {
                self.pending.set(None);
                return result.map_err(anyhow::Error::msg);
            }
        }
    }

    /// Returns how the attempt ends, or `None` while the probe has to wait for its job.
    async fn outcome(
        &self,
        cx: &Context,
        Pending { id, submitted_ms }: Pending,
        Detail { summary, runs, .. }: Detail,
    ) -> Result<Option<Result<Attempt, String>>> {
        let Summary { state, reason, .. } = &summary;
        let problem = format!("job {id} has not run: {reason}");
        let is_late = cx.now_ms() > submitted_ms + cx.settings.max_gap.as_millis() as u64 / 2;
        match state {
            State::Succeeded => {
                self.had_capacity.set(true);
                return Ok(Some(Ok(Attempt::Succeeded)));
            }
            State::Failed | State::Cancelled => {
                if *state == State::Failed && cx.record.borrow().rounds.is_empty() {
                    cx.give_up(format!(
                        "the drill's job {id} has failed: {reason}; see 'caprock job status \
                         {id}', and pass a --user that exists on the agents"
                    ));
                }
                return Ok(Some(Err(problem)));
            }
            // Other work has taken the capacity that was free at the submission.
            State::Queued if is_late => {
                if let Some(obstacle) = self.obstacle().await? {
                    self.cancel(id).await?;
                    return Ok(Some(Ok(Attempt::Skipped(obstacle))));
                }
            }
            _ => {}
        }
        let mut record = cx.record.borrow_mut();
        let agent = runs.first().and_then(|it| it.agent.as_ref());
        let Some(agent) = agent.filter(|_| *state == State::Running) else {
            record.probe(Probe::Job).fail(problem);
            return Ok(None);
        };
        let problem = format!("job {id} waits for the agent at {}", agent.address);
        if !record.excuses_job(&agent.id, submitted_ms) {
            record.probe(Probe::Job).fail(problem);
            return Ok(None);
        }
        let task = JobTask {
            id,
            index: 0,
            name: summary.name,
            is_service: false,
            works: false,
        };
        (self.left_behind.borrow_mut()).push((record.rounds.len(), task));
        // Without an election, the leader uses the agent until it has missed a ping.
        let fault = record.rounds.last().map(|it| it.fault);
        Ok(Some(match fault {
            Some(Fault::BreakFollower) => Ok(Attempt::Skipped(problem)),
            _ => Err(problem),
        }))
    }

    pub async fn show(&self, id: u64) -> Result<Detail> {
        get(&self.operator, &format!("/jobs/{id}")).await
    }

    pub async fn list(&self, cx: &Context) -> Result<Vec<Summary>> {
        get(
            &cx.operator,
            &format!("/jobs?all&label={NAME}%3D{}", self.run),
        )
        .await
    }

    async fn cancel(&self, id: u64) -> Result<()> {
        let path = format!("/jobs/{id}");
        Box::pin(
            self.operator
                .send_json(Method::DELETE, &path, String::new()),
        )
        .await?;
        Ok(())
    }

    pub async fn cancel_unfinished(&self, cx: &Context) -> Result<()> {
        for job in self
            .list(cx)
            .await?
            .iter()
            .filter(|it| !it.state.is_finished())
        {
            self.cancel(job.id.0).await?;
        }
        Ok(())
    }
}

/// Returns how even a preemptible job of the lowest priority could evict a task.
async fn risk_of_eviction(operator: &Operator, settings: &Settings) -> Result<Option<String>> {
    let own = settings.role.as_deref().unwrap_or("jobs");
    let quota = operator.get(call::Type::GetQuota).await?.get_quota;
    let mut configs = quota.iter().flat_map(|it| &it.status.configs);
    if configs.any(|it| !it.guarantees.is_empty() && role::is_within(own, &it.role)) {
        return Ok(Some(format!(
            "the guarantee of the role '{own}' would let a job evict others; choose another --team"
        )));
    }
    let agents = operator.get(call::Type::GetAgents).await?.get_agents;
    let agents = agents.iter().flat_map(|it| &it.agents);
    let is_lent = agents
        .flat_map(|it| &it.allocated_resources)
        .any(|it| it.revocable.is_some());
    Ok(is_lent.then(|| "a job could evict a task that has borrowed resources".to_owned()))
}
