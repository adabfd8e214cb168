//! Measurements with real agents, which launch tasks through one framework.
//!
//! ```text
//!   a file per measurement ──► Testbed (cluster + framework) ──► Figures
//!   executor: runs on the agents, and reports RUNNING and FINISHED immediately
//! ```

pub mod executor;
pub mod latency;
pub(crate) mod memory;
pub(crate) mod observers;
pub(crate) mod reoffer;
pub(crate) mod throughput;

use std::time::Duration;

use anyhow::Result;
use caprock_client::Scheduler;
use caprock_local_cluster::framework::{Framework, Mode};
use caprock_local_cluster::scheduler::{accept, decline, launch};
use caprock_proto::mesos::v1::{
    CommandInfo, ExecutorInfo, FrameworkInfo, Offer, Resource, TaskId, TaskInfo, TaskStatus,
    executor_info, value,
};

use crate::{Cluster, Options};

/// How long the framework waits for a task.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The resources of one task.
const TASK_CPUS: f64 = 0.01;
const TASK_MEM_MB: f64 = 1.0;

/// The way in which a measurement's tasks are run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Tasks run in the benchmark's custom executor, one per agent.
    Custom,
    /// Tasks run the command `true`.
    Command,
}

/// A cluster and a subscribed scheduler.
#[derive(Debug)]
pub struct Testbed {
    pub framework: Framework,
    pub cluster: Cluster,
    kind: Kind,
    /// The command of each task, or of its executor.
    command: CommandInfo,
    /// If this is set, tasks use only the resources that are reserved for it.
    role: Option<&'static str>,
    next_task: usize,
}

impl Testbed {
    /// Starts masters and agents, and subscribes.
    pub async fn start(options: &Options, kind: Kind) -> Result<Self> {
        Self::on(Cluster::with_agents(options).await?, options, kind, None).await
    }

    /// Subscribes to a running cluster. In a role, tasks use the resources reserved for it.
    pub async fn on(
        cluster: Cluster,
        options: &Options,
        kind: Kind,
        role: Option<&'static str>,
    ) -> Result<Self> {
        let command = match kind {
            Kind::Custom => CommandInfo {
                value: Some(std::env::current_exe()?.display().to_string()),
                shell: Some(false),
                arguments: options.executor.iter().map(ToString::to_string).collect(),
                ..Default::default()
            },
            Kind::Command => CommandInfo {
                value: Some("true".to_owned()),
                ..Default::default()
            },
        };
        let info = FrameworkInfo {
            user: "root".to_owned(),
            name: "load".to_owned(),
            role: role.map(str::to_owned),
            checkpoint: Some(true),
            failover_timeout: Some(3600.0),
            ..Default::default()
        };
        let scheduler = Scheduler::new(cluster.target()?, info);
        Ok(Self {
            framework: Framework::subscribe_in(Mode::Measuring, scheduler).await?,
            cluster,
            kind,
            command,
            role,
            next_task: 0,
        })
    }

    /// Waits for the next event, and returns its status if it is an update.
    pub async fn next(&mut self) -> Result<Option<TaskStatus>> {
        Ok(self.framework.next().await?.update.map(|it| it.status))
    }

    /// Waits until the framework holds an offer.
    pub async fn wait_for_offer(&mut self) -> Result<()> {
        while self.framework.offers.is_empty() {
            self.next().await?;
        }
        Ok(())
    }

    /// Returns how many tasks fit in an offer.
    pub fn room(&self, offer: &Offer) -> usize {
        let amount = |name| {
            let usable = |it: &&Resource| it.name == name && role_of(it) == self.role;
            let amounts = offer.resources.iter().filter(usable);
            amounts
                .flat_map(|it| it.scalar)
                .map(|it| it.value)
                .sum::<f64>()
        };
        let overhead = if self.kind == Kind::Custom {
            TASK_CPUS
        } else {
            0.0
        };
        let by_cpus = (amount("cpus") - overhead) / TASK_CPUS;
        let by_mem = (amount("mem") - TASK_MEM_MB) / TASK_MEM_MB;
        // Rounding to the nearest task absorbs floating-point errors in the division.
        by_cpus.min(by_mem).max(0.0).round() as usize
    }

    fn task(&mut self, offer: &Offer) -> TaskInfo {
        self.next_task += 1;
        let command = self.command.clone();
        let (executor, command) = match self.kind {
            Kind::Custom => (
                Some(executor(&offer.agent_id.value, self.role, command)),
                None,
            ),
            Kind::Command => (None, Some(command)),
        };
        TaskInfo {
            name: "load".to_owned(),
            task_id: self.latest_task(),
            agent_id: offer.agent_id.clone(),
            resources: resources(self.role),
            executor,
            command,
            ..Default::default()
        }
    }

    /// Launches `count` tasks in the background, and returns the ID of the last one.
    pub fn launch(&mut self, offer: &Offer, count: usize) -> TaskId {
        let tasks = (0..count).map(|_| self.task(offer)).collect();
        let call = accept(offer, vec![launch(tasks)]);
        self.framework.call_in_background(call);
        self.latest_task()
    }

    fn latest_task(&self) -> TaskId {
        format!("t{}", self.next_task).into()
    }

    /// Declines all held offers in the background, without a filter.
    pub fn decline_all(&mut self) {
        for offer in std::mem::take(&mut self.framework.offers) {
            let call = decline(vec![offer.id], Duration::ZERO);
            self.framework.call_in_background(call);
        }
    }

    /// Removes a held offer in which a task fits.
    pub fn usable_offer(&mut self) -> Option<Offer> {
        let mut offers = self.framework.offers.iter();
        let at = offers.position(|offer| self.room(offer) > 0)?;
        Some(self.framework.offers.remove(at))
    }
}

fn executor(agent: &str, role: Option<&str>, command: CommandInfo) -> ExecutorInfo {
    ExecutorInfo {
        r#type: Some(executor_info::Type::Custom as i32),
        executor_id: format!("load-{agent}").as_str().into(),
        command: Some(command),
        resources: resources(role),
        ..Default::default()
    }
}

fn role_of(resource: &Resource) -> Option<&str> {
    resource.role.as_deref().filter(|role| *role != "*")
}

fn resources(role: Option<&str>) -> Vec<Resource> {
    let scalar = |name: &str, value: f64| Resource {
        name: name.to_owned(),
        r#type: value::Type::Scalar as i32,
        scalar: Some(value::Scalar { value }),
        role: role.map(str::to_owned),
        ..Default::default()
    };
    vec![scalar("cpus", TASK_CPUS), scalar("mem", TASK_MEM_MB)]
}
