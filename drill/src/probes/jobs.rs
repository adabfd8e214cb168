//! The drill's jobs. They run `true`, and only where they displace nothing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use caprock_client::{ClientError, Operator};
use caprock_jobs::view::dry_run::DryRun;
use caprock_jobs::view::{Detail, State, Summary};
use caprock_model::role;
use caprock_proto::mesos::v1::master::call;
use caprock_verdict::checks::Known;
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Attempt, NAME};
use crate::context::{Context, Settings, get};

const POLL: Duration = Duration::from_millis(25);
/// How long a lack of capacity may be the failover's fault: a new leader waits for its agents.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Jobs {
    operator: Operator,
    /// It distinguishes the jobs of this drill from those of others.
    run: String,
    spec: Value,
    /// Why no job is submitted in the whole drill.
    risk: Option<String>,
    had_capacity: Cell<bool>,
    /// The job of the previous attempt, if that timed out. Its success still ends the gap.
    overdue: Cell<Option<u64>>,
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
            overdue: Cell::default(),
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
        let (began, timeout) = (Instant::now(), cx.settings.max_gap / 2);
        while let Some(obstacle) = self.obstacle().await? {
            if !self.had_capacity.get() || began.elapsed() > CAPACITY_TIMEOUT.min(timeout) {
                self.had_capacity.set(false);
                self.overdue.set(None);
                return Ok(Attempt::Skipped(obstacle));
            }
            tokio::time::sleep(4 * POLL).await;
        }
        let name = format!("{NAME}-{}-{}", self.run, self.submitted.borrow().len() + 1);
        let mut spec = self.spec.clone();
        spec["name"] = name.as_str().into();
        self.submitted
            .borrow_mut()
            .insert(name.clone(), Known::Open);
        self.had_capacity.set(false);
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
        self.wait_for(cx, id, timeout).await?;
        self.had_capacity.set(true);
        Ok(Attempt::Succeeded)
    }

    /// Gives up early enough for another job, in case this one's agent has failed with the master.
    async fn wait_for(&self, cx: &Context, id: u64, timeout: Duration) -> Result<()> {
        let (began, overdue) = (Instant::now(), self.overdue.take());
        loop {
            tokio::time::sleep(POLL).await;
            if let Some(id) = overdue
                && self.show(id).await?.summary.state == State::Succeeded
            {
                return Ok(());
            }
            let Summary { state, reason, .. } = self.show(id).await?.summary;
            match state {
                State::Succeeded => return Ok(()),
                State::Failed if cx.record.borrow().rounds.is_empty() => cx.give_up(format!(
                    "the drill's job {id} has failed: {reason}; see 'caprock job status {id}', \
                     and pass a --user that exists on the agents"
                )),
                State::Failed | State::Cancelled => {}
                _ if began.elapsed() < timeout => continue,
                State::Queued => self.cancel(id).await?,
                _ => self.overdue.set(Some(id)),
            }
            bail!("job {id} has not run: {reason}");
        }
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
