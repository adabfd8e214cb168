//! `caprock job status`: one job, and its tasks below it.

use std::io::IsTerminal;
use std::process::ExitCode;

use caprock_jobs::view::{Detail, JobKind, RunState, Summary, Task, VolumeSummary};
use caprock_model::{DurationMs, Millis};
use serde::Serialize;

use super::{Client, last_output, list, name_of, read, stored, timeline};
use crate::block_on;
use crate::cli::QueryFlags;
use crate::output::{self, Fact, Format, Row, first_paragraph};

/// The number of tasks of an array that a terminal shows without `--all`.
const ROWS_MAX: usize = 50;

/// A task, and the host name of its agent.
#[derive(Serialize)]
struct TaskRow(Task, Option<String>);

impl Row for TaskRow {
    const TITLES: &'static [&'static str] = &[
        "TASK",
        "STATE",
        "AGENT",
        "HOST",
        "ID",
        "PORTS",
        "STARTED",
        "ENDED",
        "CPU TIME",
        "PEAK MEMORY",
        "MESSAGE",
    ];

    fn cells(&self) -> Vec<String> {
        let Self(task, hostname) = self;
        let time = |time: Option<Millis>| time.map_or_else(String::new, |time| output::utc(time.0));
        let agent = task.agent.as_ref().map(|agent| agent.address.clone());
        let health = match (task.ready, task.healthy) {
            (Some(true), _) => " (ready)",
            (Some(false), _) => " (not ready)",
            // Only the instances of services have a readiness.
            (None, Some(true)) => " (healthy)",
            (None, Some(false)) => " (unhealthy)",
            (None, None) => "",
        };
        let port = |number: &u64| match task.named_ports.iter().find(|(_, n)| *n == number) {
            Some((name, _)) => format!("{name}={number}"),
            None => number.to_string(),
        };
        let ports: Vec<String> = task.ports.iter().map(port).collect();
        let message = first_paragraph(&task.message);
        let message = match task.next_try {
            Some(next) => format!("next retry at {}; {message}", output::utc(next.0)),
            None => message.to_owned(),
        };
        let measured = |value: Option<String>| match task.ended_at {
            Some(_) => value.unwrap_or_else(|| "unknown".to_owned()),
            None => String::new(),
        };
        let cpu_time = |ms: u64| DurationMs(ms.cast_signed()).rounded().to_string();
        vec![
            match &task.value {
                Some(value) => format!("{} ({})", task.index, output::label(value)),
                None => task.index.to_string(),
            },
            format!("{}{health}", task.state),
            agent.unwrap_or_default(),
            hostname.clone().unwrap_or_default(),
            task.id.clone().unwrap_or_default(),
            ports.join(", "),
            time(task.started_at),
            time(task.ended_at),
            measured(task.end.cpu_ms.map(cpu_time)),
            measured(
                task.end
                    .peak_mem_bytes
                    .map(|bytes| format!("{} MB", bytes.div_ceil(1 << 20))),
            ),
            message,
        ]
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct VolumeRow(VolumeSummary);

impl Row for VolumeRow {
    const TITLES: &'static [&'static str] = &["TASK", "VOLUME", "AGENT", "MB"];

    fn cells(&self) -> Vec<String> {
        let Self(volume) = self;
        let size = volume
            .size_mb
            .map_or_else(|| "unknown".to_owned(), output::number);
        vec![
            volume.index.to_string(),
            volume.id.clone(),
            volume.hostname.clone(),
            size,
        ]
    }
}

pub fn run(job: &str, all: bool, flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let client = Client::new(&flags.target);
    // A script such as `job status | grep -c failed` would not notice that rows are missing.
    let is_for_a_person = flags.output == Format::Table && std::io::stdout().is_terminal();
    let detail = if is_for_a_person && !all {
        read(&block_on(client.excerpt(job, ROWS_MAX, None))??.0)?
    } else {
        block_on(client.detail(job))??
    };
    if flags.output == Format::Json {
        output::print_one(&detail)?;
        return Ok(ExitCode::SUCCESS);
    }
    output::print(Format::Table, &facts(&detail), "facts")?;
    let row = |task: Task| {
        let agent = task.agent.as_ref();
        let hostname = agent.and_then(|it| detail.hostnames.get(&it.id)).cloned();
        TaskRow(task, hostname)
    };
    let rows: Vec<TaskRow> = instances(&detail).into_iter().map(row).collect();
    if !rows.is_empty() {
        output::write_out(b"\n")?;
        output::print(Format::Table, &rows, "tasks")?;
        let (shown, count) = (rows.len(), detail.spec.count as usize);
        if detail.summary.kind == JobKind::Batch && shown < count {
            let text = format!("{shown} of {count} tasks are shown; --all lists the others\n");
            output::write_out(text.as_bytes())?;
        }
    }
    timeline::print(&detail)?;
    let volumes: Vec<VolumeRow> = detail.volumes.iter().cloned().map(VolumeRow).collect();
    if !volumes.is_empty() {
        output::write_out(b"\n")?;
        output::print(Format::Table, &volumes, "volumes")?;
    }
    block_on(Box::pin(last_output::report_if_failing(&client, &detail)))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the version that keeps serving while an update waits for promotion.
fn promoted_version(detail: &Detail) -> Option<u32> {
    let rollout = detail.rollout.as_ref();
    rollout?
        .promoted_version
        .filter(|_| !detail.summary.state.is_finished())
}

/// Returns one task for each row, with its part in an update and why it is not ready as its
/// message.
fn instances(detail: &Detail) -> Vec<Task> {
    let mut tasks = Vec::new();
    for run in &detail.runs {
        let old = run.replaces.as_deref().map(|old| (old, true));
        for (task, is_replaced) in [(run, false)].into_iter().chain(old) {
            let part = match (task.version, promoted_version(detail)) {
                (Some(it), Some(_)) if it == detail.version => format!("canary (version {it})"),
                (Some(it), Some(promoted)) if it == promoted => format!("version {it}"),
                (Some(it), _) if is_replaced => format!("being replaced (version {it})"),
                (Some(it), _) if it != detail.version => format!("version {it}"),
                _ => String::new(),
            };
            let unready = task
                .unready_message
                .as_deref()
                .filter(|it| *it != task.state.as_str());
            let unready = first_paragraph(unready.unwrap_or_default());
            let parts = [part.as_str(), unready, task.message.as_str()].into_iter();
            let parts: Vec<&str> = parts.filter(|it| !it.is_empty()).collect();
            tasks.push(Task {
                message: parts.join("; "),
                ..task.clone()
            });
        }
    }
    tasks.sort_by_key(|task| task.index);
    tasks
}

/// Counts the canaries and the other instances separately.
fn canary_facts(detail: &Detail, promoted: u32) -> [Fact; 2] {
    let tasks = instances(detail);
    let running = |version: u32| {
        let runs = |task: &&Task| task.version == Some(version) && task.state == RunState::Running;
        let count = tasks.iter().filter(runs).count();
        format!("version {version}, {count} running")
    };
    [
        Fact::new("promoted", &running(promoted)),
        Fact::new("canaries", &running(detail.version)),
    ]
}

/// Describes the schedule that this job is, or that started it.
fn schedule_facts(detail: &Detail) -> Vec<Fact> {
    let mut facts = Vec::new();
    let Some(schedule) = &detail.schedule else {
        return facts;
    };
    if schedule.id != detail.summary.id {
        facts.push(Fact::new("schedule", &format!("job {}", schedule.id)));
        if let Some(next) = schedule.next_starts.first() {
            facts.push(Fact::new("next start", &output::utc(next.0)));
        }
        if !schedule.reason.is_empty() {
            let reason = first_paragraph(&schedule.reason);
            facts.push(Fact::new("schedule status", reason));
        }
    }
    if let Some(release) = &schedule.time_zone_release {
        facts.push(Fact::new("time zone data", release));
    }
    if schedule.skipped > 0 {
        facts.push(Fact::new("skipped runs", &schedule.skipped));
    }
    facts
}

/// Counts the tasks by state, and the instances of a service by version.
fn progress_facts(detail: &Detail) -> Vec<Fact> {
    if let Some(promoted) = promoted_version(detail) {
        return canary_facts(detail, promoted).into();
    }
    let mut facts = Vec::new();
    if let Some(rollout) = &detail.rollout {
        let (ready, desired) = (rollout.ready, rollout.desired);
        facts.push(Fact::new("version", &detail.version));
        let mut ready = format!("{ready} of {desired}");
        let is_other = |it: &&Task| it.version.is_some_and(|it| it != detail.version);
        let tasks = instances(detail);
        let others = tasks.iter().filter(is_other);
        match others.filter(|it| it.ready == Some(true)).count() {
            0 => {}
            others => ready = format!("{ready}, and {others} of another version"),
        }
        facts.push(Fact::new("ready", &ready));
    }
    let tasks = list::tasks(&detail.summary);
    facts.extend((!tasks.is_empty()).then(|| Fact::new("tasks", &tasks)));
    facts
}

/// Says where a waiting job is in the queue.
fn queue_facts(job: &Summary) -> Vec<Fact> {
    let Some(position) = job.position else {
        return Vec::new();
    };
    let start = match job.expected_start {
        Some(at) => format!("by {} ({})", output::utc(at.0), list::time_until(at)),
        None => "unknown".to_owned(),
    };
    let mut facts = vec![
        Fact::new("position", &position),
        Fact::new("expected start", &start),
    ];
    facts.extend(job.obstacle.iter().map(|it| Fact::new("waits for", it)));
    facts
}

fn facts(detail: &Detail) -> Vec<Fact> {
    let (job, spec) = (&detail.summary, &detail.spec);
    let mut facts = vec![
        Fact::new("job", &format!("{} ({})", job.id, name_of(job))),
        Fact::new("state", &list::state(job)),
    ];
    if !job.reason.is_empty() {
        facts.push(Fact::new("reason", first_paragraph(&job.reason)));
    }
    facts.extend(queue_facts(job));
    facts.push(Fact::new("kind", &job.kind));
    if spec.priority != 0 || spec.preemptible {
        let consent = if spec.preemptible {
            ", preemptible"
        } else {
            ""
        };
        facts.push(Fact::new(
            "priority",
            &format!("{}{consent}", spec.priority),
        ));
    }
    let time_limit = spec.time_limit.map(|limit| limit.0.to_string());
    facts.extend(time_limit.map(|limit| Fact::new("time limit", &limit)));
    if spec.max_failures > 0 {
        facts.push(Fact::new("max failures", &spec.max_failures));
    }
    if spec.gang {
        facts.push(Fact::new("gang", "the tasks start and stop together"));
    }
    if let Some(next) = job.next_start {
        facts.push(Fact::new("next start", &output::utc(next.0)));
    }
    facts.extend(schedule_facts(detail));
    facts.extend(progress_facts(detail));
    let (cpus, mem) = (output::number(spec.cpus), output::number(spec.mem.0));
    let gpus = match spec.gpus {
        0 => String::new(),
        1 => ", 1 GPU".to_owned(),
        count => format!(", {count} GPUs"),
    };
    facts.extend(spec.image.as_ref().map(|image| Fact::new("image", image)));
    facts.extend(spec.role.as_ref().map(|role| Fact::new("role", role)));
    let routes = spec.routes().iter();
    facts.extend(routes.map(|route| Fact::new("route", &route.to_string())));
    facts.extend(
        spec.sidecars
            .iter()
            .map(|it| Fact::new("sidecar", &it.name)),
    );
    if !spec.command.is_empty() {
        facts.push(Fact::new("command", &spec.command));
    }
    facts.extend(stored::facts(detail));
    facts.extend([
        Fact::new("user", &job.user),
        Fact::new("each task", &format!("{cpus} CPUs, {mem} MB{gpus}")),
        Fact::new("submitted", &output::utc(job.submitted_at.0)),
    ]);
    facts.extend(job.principal.iter().map(|it| Fact::new("submitted by", it)));
    let canceller = detail.cancelled_by.iter();
    facts.extend(canceller.map(|it| Fact::new("cancelled by", it)));
    if let Some(ended) = job.ended_at {
        facts.push(Fact::new("ended", &output::utc(ended.0)));
    }
    if let Some(expected) = detail.expected_ms
        && !job.state.is_finished()
    {
        facts.push(Fact::new("expected to take", &expected.rounded()));
    }
    let revision = detail
        .revision
        .as_ref()
        .filter(|_| job.kind != JobKind::Batch);
    facts.extend(revision.map(|revision| Fact::new("revision", revision)));
    facts.extend(detail.notes.iter().map(|note| Fact::new("note", note)));
    facts
}
