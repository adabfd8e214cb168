//! `/console/tasks`: the list, optionally of one `agent` or `framework`, and with `?id` one task.

use caprock_health::AgentState;
use caprock_jobs::job_of_task;
use caprock_master_access::owners::TaskOwner;
use caprock_master_access::reads::{Snapshot, shown_state};
use caprock_model::job_task::JobTaskId;
use caprock_model::{AgentId, FrameworkId, team};
use caprock_proto::mesos::v1::{ContainerId, TaskState};
use caprock_registry::{Agent, Framework, PackedStatus, Task};
use serde_json::{Value, json};

use super::listing::{self, Key, Row};
use super::{Amounts, Built, Reader, not_found};

/// A list shows this many characters of a status message.
const MESSAGE_CHARS_MAX: usize = 200;
/// The names of the states that count as failures.
const FAILED: &str = "failed";
const LOST: &str = "lost";

pub(super) fn show(reader: &Reader) -> Built {
    let snapshot = &reader.snapshot();
    let framework = reader.parameter("framework").map(FrameworkId::from);
    let agent = reader.parameter("agent").map(AgentId::from);
    let frameworks = snapshot.frameworks().chain(snapshot.completed_frameworks());
    let rows = frameworks
        .filter(|it| framework.as_ref().is_none_or(|id| it.id == *id))
        .flat_map(|framework| all_of(snapshot, framework))
        .filter(|row| agent.as_ref().is_none_or(|id| row.task.agent_id == *id));
    let Some(id) = reader.parameter("id") else {
        let rows = rows.filter(|row| is_listed(reader, row.framework, row.task));
        return listing::page(rows, &reader.parameters);
    };
    // A framework may reuse the ID of a finished task, so `launch` tells them apart.
    let launch = reader.parameter("launch");
    let found = rows
        .filter(|row| row.task.id.as_str() == id)
        .filter(|row| launch.is_none_or(|launch| launch == row.task.launch_index.to_string()))
        .max_by_key(|row| row.task.launch_index);
    let row = found.ok_or_else(|| not_found("task", id))?;
    let (mut detail, owner) = (row.detail(), TaskOwner::of(row.framework, row.task));
    detail["user"] = owner.get().user.into();
    detail["may"] = reader.may.on_task(owner.get());
    Ok(detail)
}

/// Returns whether a task belongs to the selected team, if there is one.
pub(super) fn is_listed(reader: &Reader, framework: &Framework, task: &Task) -> bool {
    // The owner has to be decoded, which is too slow to do needlessly for all tasks.
    let owner = || TaskOwner::of(framework, task);
    !reader.selection.is_explicit() || reader.selection.lists(owner().get().team)
}

/// Counts the listed tasks that have failed or were lost since a time.
pub(super) fn failures_since(reader: &Reader, snapshot: &Snapshot, since_ms: i64) -> usize {
    (snapshot.frameworks().chain(snapshot.completed_frameworks()))
        .flat_map(|framework| all_of(snapshot, framework))
        .filter(|row| matches!(state(row.task), FAILED | LOST))
        .filter(|row| row.ended_ms().is_some_and(|at| at >= since_ms))
        .filter(|row| is_listed(reader, row.framework, row.task))
        .count()
}

/// Returns the live, unreachable and finished tasks of a framework that the caller may see.
pub(super) fn all_of<'a>(
    snapshot: &'a Snapshot,
    framework: &'a Framework,
) -> impl Iterator<Item = TaskRow<'a>> {
    let live = snapshot.tasks_of(framework);
    live.chain(snapshot.unreachable_tasks_of(framework))
        .chain(snapshot.completed_tasks_of(framework))
        .map(move |task| TaskRow {
            snapshot,
            framework,
            task,
        })
}

/// Returns the live tasks on an agent that the caller may see.
pub(super) fn live_on<'a>(
    snapshot: &'a Snapshot,
    agent: &'a Agent,
) -> impl Iterator<Item = TaskRow<'a>> {
    agent.tasks.iter().filter_map(move |(framework, task)| {
        let framework = snapshot.registry.framework(framework)?;
        let task = framework.task(task)?;
        let is_visible = snapshot.shows(framework) && snapshot.shows_task(framework, task);
        is_visible.then_some(TaskRow {
            snapshot,
            framework,
            task,
        })
    })
}

pub(super) struct TaskRow<'a> {
    snapshot: &'a Snapshot,
    pub framework: &'a Framework,
    pub task: &'a Task,
}

/// Returns the console's name of a state. Several of Mesos' states mean the same to an operator.
fn state(task: &Task) -> &'static str {
    match shown_state(task) {
        TaskState::TaskStaging | TaskState::TaskStarting => "starting",
        TaskState::TaskRunning => "running",
        TaskState::TaskKilling => "killing",
        TaskState::TaskFinished => "finished",
        TaskState::TaskKilled => "killed",
        TaskState::TaskFailed | TaskState::TaskError => FAILED,
        TaskState::TaskUnreachable => "unreachable",
        _ => LOST,
    }
}

/// Returns a container ID in the form that the agent's API takes.
fn container_json(id: &ContainerId) -> Value {
    match &id.parent {
        Some(parent) => json!({"value": id.value, "parent": container_json(parent)}),
        None => json!({"value": id.value}),
    }
}

fn time_ms(status: &PackedStatus) -> Option<i64> {
    status.timestamp.map(|seconds| (seconds * 1000.0) as i64)
}

impl TaskRow<'_> {
    /// Returns the state, which is `unreachable` as soon as the leader has lost the agent.
    pub fn shown_state(&self) -> &'static str {
        let snapshot = self.snapshot;
        let is_lost = || {
            let agent = snapshot.registry.agent(&self.task.agent_id);
            agent.is_some_and(|it| snapshot.state_of(it) == AgentState::Disconnected)
        };
        match state(self.task) {
            // Only a leader knows which agents are connected.
            "running" if snapshot.view.term != 0 && is_lost() => "unreachable",
            other => other,
        }
    }

    fn hostname(&self) -> Option<&str> {
        let agent = self.snapshot.registry.agent(&self.task.agent_id)?;
        Some(&agent.info.hostname)
    }

    fn message(&self) -> String {
        let last = self.task.statuses.last();
        last.map(PackedStatus::message).unwrap_or_default()
    }

    pub fn ended_ms(&self) -> Option<i64> {
        let last = self.task.statuses.last();
        last.filter(|_| self.task.has_ended()).and_then(time_ms)
    }

    fn detail(&self) -> Value {
        let task = self.task;
        let info = task.info.without_resources();
        let history = task.statuses.iter().map(|packed| {
            let status = packed.whole();
            json!({
                "time_ms": time_ms(packed),
                "state": status.state().as_str_name(),
                "reason": status.reason.map(|_| status.reason().as_str_name()),
                "healthy": status.healthy,
                "message": status.message(),
            })
        });
        let mut statuses = task.statuses.iter().rev();
        let container = statuses.find_map(|it| it.whole().container_status?.container_id);
        let run = container
            .as_ref()
            .map_or("latest".to_owned(), |own| match &own.parent {
                Some(pod) => format!("{}/containers/{}", pod.value, own.value),
                None => own.value.clone(),
            });
        let image = info.container.as_ref().and_then(|container| {
            let of_mesos = || {
                Some(
                    &container
                        .mesos
                        .as_ref()?
                        .image
                        .as_ref()?
                        .docker
                        .as_ref()?
                        .name,
                )
            };
            of_mesos().or(container.docker.as_ref().map(|docker| &docker.image))
        });
        let labels = info.labels.iter().flat_map(|labels| &labels.labels);
        let labels = labels.map(|label| format!("{}={}", label.key, label.value()));
        let (framework, executor) = (&task.framework_id, &task.executor_id);
        let mut detail = self.to_json();
        for (name, value) in [
            ("history", history.collect()),
            ("labels", labels.collect()),
            ("image", json!(image)),
            (
                "container_id",
                container.as_ref().map(container_json).into(),
            ),
            (
                "role",
                json!(task.resources.allocation_role().map(ToString::to_string)),
            ),
            ("ports", json!(task.resources.ports().to_string())),
            ("executor_id", json!(executor.as_str())),
            (
                "sandbox",
                json!(format!(
                    "/frameworks/{framework}/executors/{executor}/runs/{run}"
                )),
            ),
        ] {
            detail[name] = value;
        }
        detail
    }
}

/// Returns the name under which the console shows a task of a job, so that a search finds it.
pub(super) fn instance_name(job: &str, index: u32) -> String {
    format!("{job}[{index}]")
}

impl Row for TaskRow<'_> {
    const COLUMNS: &'static [&'static str] = &[
        "-launched",
        "id",
        "state",
        "framework",
        "agent",
        "cpus",
        "mem",
        "gpus",
    ];

    fn state(&self) -> &str {
        self.shown_state()
    }

    fn text(&self) -> String {
        let of_job = JobTaskId::parse(self.task.id.as_str());
        let of_job = of_job.filter(|_| team::is_shared(&self.framework.info));
        let shown_name = of_job.map(|it| instance_name(it.name, it.index));
        [
            self.task.id.as_str(),
            shown_name.as_deref().unwrap_or_default(),
            &self.task.info.name(),
            &self.framework.info.name,
            self.hostname().unwrap_or_default(),
            &self.message(),
        ]
        .join(" ")
    }

    fn key(&self, column: &str) -> Key<'_> {
        match column {
            "launched" => Key::Number(self.task.launch_index as f64),
            "id" => Key::text(self.task.id.as_str()),
            "state" => Key::text(self.state()),
            "framework" => Key::text(&self.framework.info.name),
            "agent" => Key::text(self.hostname().unwrap_or_default()),
            name => Key::Number(self.task.resources.scalar(name).to_f64()),
        }
    }

    fn to_json(&self) -> Value {
        let task = self.task;
        let message = self.message();
        let message = message.lines().next().unwrap_or_default();
        let message = match message.char_indices().nth(MESSAGE_CHARS_MAX) {
            Some((end, _)) => format!("{}…", &message[..end]),
            None => message.to_owned(),
        };
        let owner = TaskOwner::of(self.framework, task);
        let job = job_of_task(task.id.as_str()).filter(|_| team::is_shared(&self.framework.info));
        json!({
            "id": task.id.as_str(),
            "team": owner.get().team,
            "job": job.map(|(name, id)| json!({"id": id, "name": name})),
            "name": task.info.name(),
            "launch": task.launch_index,
            "state": self.state(),
            "healthy": task.statuses.last().and_then(|status| status.healthy),
            "message": message,
            "framework_id": task.framework_id.as_str(),
            "framework": self.framework.info.name,
            "agent_id": task.agent_id.as_str(),
            "hostname": self.hostname(),
            "resources": Amounts::of(&task.resources),
            "launched_ms": task.launched_at,
            "ended_ms": self.ended_ms(),
        })
    }
}
