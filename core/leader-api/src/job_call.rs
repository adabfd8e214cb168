//! The requests that the job runner sends to the leader.

use std::collections::{BTreeMap, BTreeSet};

use caprock_allocator::Booked;
use caprock_model::{AgentId, DurationMs, Resource, Resources, Role, TaskId};
use caprock_proto::mesos::v1::TaskInfo;
use caprock_proto::mesos::v1::offer::{Operation, operation::Type};

use crate::InstancePlaces;

/// A request that only the job runner can make.
#[derive(Clone, Debug, PartialEq)]
pub enum JobCall {
    Claim(ResourceClaim),
    Demand(Demand),
    /// Replaces the places of all instances of services.
    Keep(InstancePlaces),
    /// Pings these agents. The view shows which of them have not answered.
    Ping(Vec<AgentId>),
    MoveVolume(VolumeMove),
    /// Sends longer time limits to the agents of these tasks, if they are attached.
    Extend(Vec<(TaskId, DurationMs)>),
}

/// The volume of a service that has moved to another team.
#[derive(Clone, Debug, PartialEq)]
pub struct VolumeMove {
    pub agent: AgentId,
    /// The volume as the agent has it, in unallocated form.
    pub from: Resource,
    /// The same disk space with the role and the ID that it has in the new team.
    pub to: Resource,
}

/// Launches that succeed or fail together.
#[derive(Clone, Debug, PartialEq)]
pub struct ResourceClaim {
    pub role: Role,
    /// What it takes from each agent.
    pub shares: BTreeMap<AgentId, Share>,
    /// Whether the job has waited so long for several offers that all of them yield to it.
    pub takes_any_offer: bool,
}

/// The part of a claim that is on one agent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Share {
    /// The resources that the operations consume, in unallocated form.
    pub resources: Resources,
    pub operations: Vec<Operation>,
}

/// What the job runner waits for. It holds until the next one, or until the runner's stream ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// The roles with waiting jobs.
    pub roles: BTreeSet<Role>,
    /// The amounts on each agent that must not be offered, because waiting jobs have booked them.
    pub booked: BTreeMap<AgentId, Vec<Booked>>,
    /// The [`crate::Supply::serial`] of which the runner has claimed all that it can use.
    pub seen: u64,
}

impl JobCall {
    /// Returns the tasks that this call launches.
    pub fn tasks(&self) -> impl Iterator<Item = &TaskInfo> {
        let shares = match self {
            Self::Claim(claim) => Some(claim.shares.values()),
            Self::Demand(_)
            | Self::Keep(_)
            | Self::Ping(_)
            | Self::MoveVolume(_)
            | Self::Extend(_) => None,
        };
        let operations = shares.into_iter().flatten().flat_map(|it| &it.operations);
        operations.flat_map(tasks_of)
    }
}

/// Returns the tasks that an operation launches.
pub fn tasks_of(operation: &Operation) -> &[TaskInfo] {
    match operation.r#type() {
        Type::Launch => operation
            .launch
            .as_ref()
            .map_or(&[][..], |launch| &launch.task_infos[..]),
        Type::LaunchGroup => {
            let group = operation.launch_group.as_ref();
            group.map_or(&[][..], |group| &group.task_group.tasks[..])
        }
        _ => &[],
    }
}
