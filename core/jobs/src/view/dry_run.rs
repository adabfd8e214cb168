//! The response of `POST /job-plan`: what a submission would change. It is a public API.

mod lines;
mod unified_diff;

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{JobKind, ResolvedInput};
use crate::ids::JobId;
use crate::spec::Spec;

/// What would happen to one job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Plan")]
pub struct DryRun {
    pub name: String,
    /// Absent for the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The ID of the service or schedule that would be updated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<JobId>,
    pub action: DryRunAction,
    /// `batch`, `service` or `scheduled`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<JobKind>,
    /// With this in `If-Match`, the submission fails if the service or schedule was created,
    /// changed or cancelled since the plan. It is absent for a batch job, and for hidden changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    pub changes: Vec<Change>,
    /// The job that each entry of `inputs` would resolve to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<ResolvedInput>,
    /// The current count of the service, if the submission would change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_count: Option<u32>,
    /// The agents on which tasks would start.
    pub starts: Vec<AgentTasks>,
    /// The agents on which tasks would be stopped.
    pub stops: Vec<AgentTasks>,
    /// The preemptible jobs that would lose tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evicts: Vec<JobTasks>,
    /// The number of tasks that cannot start now.
    pub unplaced: usize,
    /// The reason why those tasks cannot start.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// What else the user should know, such as a pause for promotion.
    pub notes: Vec<String>,
}

/// Whether a submission creates a job or changes one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "PlannedAction")]
pub enum DryRunAction {
    Create,
    Update,
    Unchanged,
}

/// A field that differs. A value is null if the field is absent or has its default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// The path of the field, such as `count` or `env.PORT`.
    pub field: String,
    pub old: Value,
    pub new: Value,
    /// For a long value, the lines that differ, as in a unified diff.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diff: Vec<String>,
}

impl Change {
    fn new(field: String, old: Value, new: Value) -> Self {
        let diff = lines::diff(&old, &new);
        Self {
            field,
            old,
            new,
            diff,
        }
    }
}

/// A submission's change to the count of an existing service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CountChange {
    pub id: JobId,
    pub name: String,
    pub previous_count: u32,
    pub count: u32,
}

/// A number of tasks on one agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentTasks {
    pub agent_id: String,
    pub hostname: String,
    pub tasks: usize,
}

/// A number of tasks of one job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobTasks {
    pub job: JobId,
    pub tasks: usize,
}

/// Returns the differences between two specifications, ordered by field.
pub fn diff(old: &Spec, new: &Spec) -> Vec<Change> {
    let mut changes = Vec::new();
    compare(
        "",
        &serde_json::json!(old),
        &serde_json::json!(new.with_checkout_of(old)),
        &mut changes,
    );
    if new.named_ports.reorders(&old.named_ports) {
        let [old, new] = [old, new].map(|it| it.named_ports.keys().cloned().collect());
        let field = "named_ports".to_owned();
        let at = changes.partition_point(|change| change.field < field);
        changes.insert(at, Change::new(field, old, new));
    }
    changes
}

/// Returns the difference that [`diff`] cannot see: the same names in `inputs` mean newer jobs.
pub fn change_of_inputs(old: &Spec, new: &Spec) -> Option<Change> {
    (old.inputs == new.inputs && old.reads_other_jobs_than(new)).then(|| {
        let ids = |spec: &Spec| spec.input_jobs().map(|id| format!("job {id}")).collect();
        Change::new("inputs".to_owned(), ids(old), ids(new))
    })
}

fn compare(field: &str, old: &Value, new: &Value, changes: &mut Vec<Change>) {
    if old == new {
        return;
    }
    if ![old, new].iter().all(|it| it.is_object() || it.is_null()) {
        let (field, old, new) = (field.to_owned(), old.clone(), new.clone());
        return changes.push(Change::new(field, old, new));
    }
    let objects = [old, new].into_iter().filter_map(Value::as_object);
    let keys: BTreeSet<&String> = objects.flat_map(|object| object.keys()).collect();
    for key in keys {
        let separator = if field.is_empty() { "" } else { "." };
        compare(
            &format!("{field}{separator}{key}"),
            &old[key],
            &new[key],
            changes,
        );
    }
}
