//! The resource requests and limits of a container (Mesos: `computeExecutorLimits` in
//! src/slave/slave.cpp).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use caprock_proto::mesos::v1::{Resource, TaskInfo};

use crate::agent::Agent;
use crate::effect::Effect;
use crate::executor::Executor;
use crate::view::ExecutorKind;
use caprock_model::{ExecutorId, FrameworkId, Quantities, TaskId};

/// Amounts by the names of scalar resources; `mem` and `disk` are in megabytes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ContainerResources {
    pub requests: BTreeMap<String, f64>,
    /// The limits that differ from the requests. Infinity means unlimited.
    pub limits: BTreeMap<String, f64>,
    /// The host ports that the container may use.
    pub ports: Vec<RangeInclusive<u64>>,
    /// Whether any of the resources is revocable, so that the kernel kills the container first.
    pub is_revocable: bool,
    /// Whether its CPUs are revocable, which gives the container the lowest CPU weight.
    pub borrows_cpus: bool,
}

impl ContainerResources {
    /// Returns the resources of a task's own container.
    pub(crate) fn of_task(task: &TaskInfo) -> Self {
        let limits = task.limits.iter();
        Self {
            requests: scalars(&task.resources),
            limits: limits
                .map(|(name, limit)| (name.clone(), limit.value))
                .collect(),
            ports: ports(&task.resources),
            is_revocable: task.resources.iter().any(|it| it.revocable.is_some()),
            borrows_cpus: task.resources.iter().any(is_borrowed_cpu),
        }
    }

    /// Returns the limit for a resource, or `None` if it is unlimited.
    pub fn limit(&self, name: &str) -> Option<f64> {
        let limit = self.limits.get(name).or_else(|| self.requests.get(name));
        limit.copied().filter(|limit| limit.is_finite())
    }

    /// Returns whether an explicit finite limit is set.
    pub fn is_limited(&self) -> bool {
        self.limits.values().any(|limit| limit.is_finite())
    }

    fn add(&mut self, other: &Self) {
        let limited: Vec<String> = self
            .limits
            .keys()
            .chain(other.limits.keys())
            .cloned()
            .collect();
        for name in limited {
            // Without an explicit limit, the request is the limit.
            let of = |one: &Self| {
                let request = one.requests.get(&name).copied().unwrap_or_default();
                one.limits.get(&name).copied().unwrap_or(request)
            };
            let sum = of(self) + of(other);
            self.limits.insert(name, sum);
        }
        for (name, amount) in &other.requests {
            *self.requests.entry(name.clone()).or_default() += amount;
        }
        self.ports.extend(other.ports.iter().cloned());
    }
}

fn scalars(resources: &[Resource]) -> BTreeMap<String, f64> {
    let mut sums = BTreeMap::new();
    add_scalars(&mut sums, resources);
    sums
}

fn add_scalars(sums: &mut BTreeMap<String, f64>, resources: &[Resource]) {
    for resource in resources {
        let Some(scalar) = &resource.scalar else {
            continue;
        };
        if let Some(sum) = sums.get_mut(&resource.name) {
            *sum += scalar.value;
        } else {
            sums.insert(resource.name.clone(), scalar.value);
        }
    }
}

fn is_borrowed_cpu(resource: &Resource) -> bool {
    resource.name == "cpus" && resource.revocable.is_some()
}

fn ports(resources: &[Resource]) -> Vec<RangeInclusive<u64>> {
    let ports = resources.iter().filter(|resource| resource.name == "ports");
    let ranges = ports.flat_map(|resource| resource.ranges.iter().flat_map(|all| &all.range));
    ranges.map(|range| range.begin..=range.end).collect()
}

impl Executor {
    /// Returns the resources that the leader counts for the executor and its live tasks.
    pub(crate) fn allocated(&self) -> impl Iterator<Item = &Resource> {
        let own = self
            .info
            .resources
            .iter()
            .filter(|_| self.kind != ExecutorKind::Command);
        let live = self.tasks.values().filter(|task| !task.is_terminal());
        own.chain(live.flat_map(|task| &task.info.resources))
    }

    /// Returns whether the executor or one of its live tasks uses a revocable resource.
    pub(crate) fn is_revocable(&self) -> bool {
        self.allocated().any(|it| it.revocable.is_some())
    }

    /// Sums the allocated scalar resources that pass a filter, without volumes and whole disks.
    pub(crate) fn amounts(&self, filter: impl Fn(&Resource) -> bool) -> Quantities {
        let chosen = self
            .allocated()
            .filter(|it| it.disk.is_none() && filter(it));
        let amount = |it: &Resource| Some((it.name.as_str().into(), it.scalar?.value.into()));
        chosen.filter_map(amount).collect()
    }

    /// Returns the resources of the container that an executor shares with its tasks.
    pub(crate) fn container_resources(&self) -> ContainerResources {
        let mut sum = ContainerResources {
            requests: scalars(&self.info.resources),
            limits: BTreeMap::new(),
            ports: ports(&self.info.resources),
            is_revocable: self.is_revocable(),
            borrows_cpus: self.allocated().any(is_borrowed_cpu),
        };
        let live = self.tasks.values().filter(|task| !task.is_terminal());
        for task in live {
            // This common case avoids allocating memory.
            if sum.limits.is_empty() && task.info.limits.is_empty() {
                add_scalars(&mut sum.requests, &task.info.resources);
                sum.ports.extend(ports(&task.info.resources));
            } else {
                sum.add(&ContainerResources::of_task(&task.info));
            }
        }
        sum
    }

    /// Subtracts a live task that is about to end from the sum. Summing the remaining tasks each
    /// time would make an executor's cost quadratic in their number.
    pub(crate) fn release(&mut self, task: &TaskId) {
        let Some(task) = self.tasks.get(task).filter(|task| !task.is_terminal()) else {
            return;
        };
        let ended = ContainerResources::of_task(&task.info);
        // Limits, ports and revocability depend on the other tasks, and cannot be subtracted.
        let is_plain = |sum: &ContainerResources| {
            sum.limits.is_empty() && ended.ports.is_empty() && !ended.is_revocable
        };
        self.summed = self.summed.take().filter(is_plain).map(|mut sum| {
            for (name, amount) in &ended.requests {
                let left = sum.requests.remove(name).unwrap_or_default() - amount;
                // Resources have three decimal places, and rounding keeps errors from adding up.
                let left = (left * 1_000.0).round() / 1_000.0;
                sum.requests
                    .extend((left > 0.0).then(|| (name.clone(), left)));
            }
            sum
        });
    }
}

impl Agent {
    /// Updates a container's resources after its executor's tasks have changed.
    pub(crate) fn update_container(&mut self, framework: &FrameworkId, executor: &ExecutorId) {
        // A custom executor may have thousands of tasks, so they are summed only once per flush.
        if self
            .executor(framework, executor)
            .is_some_and(Executor::is_custom)
        {
            self.resized.insert((framework.clone(), executor.clone()));
        } else {
            self.resize_container(framework, executor);
        }
    }

    pub(crate) fn resize_container(&mut self, framework: &FrameworkId, executor: &ExecutorId) {
        let Some(found) = self.executor_mut(framework, executor) else {
            return;
        };
        if found.kind == ExecutorKind::Command || !found.is_live() {
            return;
        }
        let container = found.container.clone();
        let summed = found.summed.take();
        let resources = summed.unwrap_or_else(|| found.container_resources());
        found.summed = Some(resources.clone());
        self.emit(Effect::UpdateContainer {
            container,
            resources,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resources(cpus: f64, limit: Option<f64>) -> ContainerResources {
        ContainerResources {
            requests: BTreeMap::from([("cpus".to_string(), cpus)]),
            limits: limit
                .map(|limit| ("cpus".to_string(), limit))
                .into_iter()
                .collect(),
            ..ContainerResources::default()
        }
    }

    #[test]
    fn limits_of_tasks_add_up() {
        let mut sum = resources(0.5, None);
        sum.add(&resources(1.0, None));
        assert_eq!(sum, resources(1.5, None));
        assert_eq!(sum.limit("cpus"), Some(1.5));
        sum.add(&resources(1.0, Some(4.0)));
        assert_eq!(sum, resources(2.5, Some(5.5)));
        assert!(sum.is_limited());
        sum.add(&resources(1.0, Some(f64::INFINITY)));
        assert_eq!(sum.limit("cpus"), None);
        assert_eq!(sum.limit("mem"), None);
    }
}
