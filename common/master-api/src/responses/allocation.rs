//! The response of `GET /allocation`: which jobs, frameworks and teams have the cluster's resources
//! now. It is a public API: fields may be added but not changed.

use std::collections::BTreeMap;

use caprock_jobs::JobId;
use caprock_model::Resources;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The resources of all reachable agents, and who has them.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CurrentAllocation")]
pub struct Allocation {
    /// The resources of the agents.
    pub total: Amounts,
    /// The work that the caller may see, ordered by GPUs and then by CPUs, the largest first.
    pub holders: Vec<Holder>,
    /// The resources of the work that is hidden from the caller, or outside the selected team.
    pub hidden: Amounts,
    /// The resources of the holders that `limit` leaves out.
    pub omitted: Amounts,
    /// The resources that no task has. They may be reserved.
    pub unallocated: Amounts,
    /// What the services that the caller may see keep for their instances. No task has it, so it is
    /// part of `unallocated`, unless its agent is away.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<KeptResources>,
    /// What the other services keep, which are hidden from the caller or outside the selected team.
    #[serde(default)]
    pub kept_by_others: Amounts,
    /// The teams that the caller may see.
    pub teams: Vec<TeamAllocation>,
}

/// A job or a framework that has resources.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ResourceHolder")]
pub struct Holder {
    pub name: String,
    /// Absent for a framework.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    pub framework_id: String,
    /// Absent for the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The operating system user.
    pub user: String,
    /// Who has submitted the job or runs the framework, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    pub tasks: usize,
    /// This includes borrowed resources.
    pub allocated: Amounts,
}

/// Resources that an instance keeps while it is down or being replaced. No other job can start on
/// them, and they count against the quota of its role.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct KeptResources {
    /// The name of the service.
    pub name: String,
    pub job: JobId,
    /// Absent for the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The index of the instance.
    pub index: u32,
    pub agent_id: String,
    /// Absent while the agent is removed, for example for maintenance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    pub amounts: Amounts,
}

/// What a team has, and what it may have.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TeamAllocation {
    pub name: String,
    /// The sum over its holders.
    pub allocated: Amounts,
    pub quotas: Vec<RoleQuota>,
}

/// The quota of a role. Each map goes from the name of a resource to its amount.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RoleQuota {
    pub role: String,
    /// What counts against the limits: reservations, and tasks that do not borrow.
    pub consumed: BTreeMap<String, f64>,
    pub guarantees: BTreeMap<String, f64>,
    pub limits: BTreeMap<String, f64>,
}

/// The standard scalar resources. Memory and disk space are in MB.
#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ResourceAmounts")]
pub struct Amounts {
    pub cpus: f64,
    pub mem: f64,
    pub disk: f64,
    pub gpus: f64,
}

impl Amounts {
    pub fn of(resources: &Resources) -> Self {
        Self {
            cpus: resources.cpus().to_f64(),
            mem: resources.mem().to_f64(),
            disk: resources.disk().to_f64(),
            gpus: resources.gpus().to_f64(),
        }
    }

    pub fn add(&mut self, other: Self) {
        *self = self.combine(other, |a, b| a + b);
    }

    /// Returns the part that exceeds `other`.
    pub fn without(self, other: Self) -> Self {
        self.combine(other, |a, b| (a - b).max(0.0))
    }

    fn combine(self, other: Self, operation: fn(f64, f64) -> f64) -> Self {
        // Resources have three decimal places.
        let rounded = |a, b| (operation(a, b) * 1000.0).round() / 1000.0;
        Self {
            cpus: rounded(self.cpus, other.cpus),
            mem: rounded(self.mem, other.mem),
            disk: rounded(self.disk, other.disk),
            gpus: rounded(self.gpus, other.gpus),
        }
    }
}
