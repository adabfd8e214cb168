//! Estimates the slack of containers: resources that are allocated to them, but that they do not
//! use (Mesos: the resource estimator in docs/oversubscription.md).
//!
//! The agent lends less than it tolerates. It offers the slack above a container's recent peak,
//! less a margin, and evicts only when the latest usage leaves too little. Usage that fluctuates
//! therefore does not start and evict tasks in turn.

use std::collections::{BTreeMap, VecDeque};

use caprock_model::lending::Lending;
use caprock_model::{ContainerId, Millis, Quantities, Scalar};

use crate::agent::Agent;
use crate::executor::Executor;

/// The number of measurements over which the peak is taken. A container lends nothing before it has
/// that many, because programs often start slowly.
const WINDOW: usize = 4;
/// The allocation is divided into this many steps. One is the margin, and the slack is rounded down
/// to whole steps, so that noise causes no reports.
const STEPS: i64 = 10;

/// One measurement of an executor's container.
#[derive(Debug, Clone, PartialEq)]
pub struct ContainerUsage {
    pub container: ContainerId,
    /// The CPU time since its start.
    pub cpu_seconds: f64,
    pub mem_megabytes: f64,
}

#[derive(Debug)]
struct History {
    at: Millis,
    cpu_seconds: f64,
    /// The usage in each interval, the latest first.
    usage: VecDeque<Quantities>,
}

/// The recent measurements.
#[derive(Debug, Default)]
pub(crate) struct Slack {
    containers: BTreeMap<ContainerId, History>,
    /// The number of times that the containers have been measured.
    rounds: u32,
}

impl Agent {
    pub(crate) fn usage_measured(&mut self, measured: Vec<ContainerUsage>) {
        let mut earlier = std::mem::take(&mut self.slack.containers);
        for ContainerUsage {
            container,
            cpu_seconds,
            mem_megabytes,
        } in measured
        {
            let (at, mut usage) = (self.timestamp(), VecDeque::new());
            if let Some(before) = earlier.remove(&container) {
                usage = before.usage;
                if before.at < at {
                    let cpus = (cpu_seconds - before.cpu_seconds) / (at - before.at).seconds_f64();
                    let amounts = [("cpus", cpus.max(0.0)), ("mem", mem_megabytes)].into_iter();
                    usage.push_front(amounts.map(|(name, it)| (name.into(), it.into())).collect());
                    usage.truncate(WINDOW);
                }
            }
            self.slack.containers.insert(
                container,
                History {
                    at,
                    cpu_seconds,
                    usage,
                },
            );
        }
        self.slack.rounds = self.slack.rounds.saturating_add(1);
        self.evictions.request_review();
        self.review_health();
    }

    /// Returns the revocable resources to offer, or `None` if the agent has no source of them.
    pub(crate) fn lending(&self) -> Option<Lending> {
        let mut lending = self.config.lending.clone();
        if self.config.lent_slack.is_empty() {
            return (lending != Lending::default()).then_some(lending);
        }
        for (executor, allocated) in self.slack_owners() {
            let history = self.slack.containers.get(&executor.container);
            let Some(history) = history.filter(|it| it.usage.len() == WINDOW) else {
                continue;
            };
            for (name, amount) in allocated.iter() {
                let peak = history.usage.iter().map(|it| it.of(name)).max();
                let (unused, step) = (
                    amount.minus_clamped(peak.unwrap_or(amount)),
                    amount.0 / STEPS,
                );
                // An idle container counts as using a little, so that its step does not alternate.
                let steps = (unused.0 - 1).checked_div(step).unwrap_or(0) - 1;
                lending
                    .oversubscribed
                    .put(name.clone(), Scalar(steps.max(0) * step));
            }
        }
        Some(lending)
    }

    /// Returns the slack that revocable containers may keep.
    pub(crate) fn tolerated_slack(&self) -> Quantities {
        let mut slack = Quantities::new();
        for (executor, allocated) in self.slack_owners() {
            let history = self.slack.containers.get(&executor.container);
            match history.and_then(|it| it.usage.front()) {
                Some(latest) => slack += &(allocated - latest),
                // A restart loses the measurements, which is no reason to evict.
                None if self.slack.rounds < 2 && executor.launched_at < self.started_at => {
                    slack += &allocated;
                }
                None => {}
            }
        }
        slack
    }

    /// Returns the executors that are not revocable, with the amounts whose slack is lent.
    fn slack_owners(&self) -> impl Iterator<Item = (&Executor, Quantities)> {
        let lent = &self.config.lent_slack;
        let owners = self
            .running_executors()
            .filter(|it| !lent.is_empty() && !it.is_revocable());
        owners.map(|it| {
            (
                it,
                it.amounts(|one| lent.iter().any(|name| name.as_str() == one.name)),
            )
        })
    }
}
