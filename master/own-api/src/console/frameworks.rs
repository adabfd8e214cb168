//! `/console/frameworks`: the list, and with `?id` one framework.

use caprock_master_access::reads::Snapshot;
use caprock_model::{Role, team};
use caprock_registry::Framework;
use serde_json::{Value, json};

use super::listing::{self, Key, Row};
use super::{Amounts, Built, Reader, not_found, tasks};

pub(super) fn show(reader: &Reader) -> Built {
    let snapshot = &reader.snapshot();
    let frameworks = snapshot.frameworks().chain(snapshot.completed_frameworks());
    let mut frameworks = frameworks.map(|framework| &**framework);
    let row = |framework| FrameworkRow::new(reader, snapshot, framework);
    match reader.parameter("id") {
        None => {
            let listed = frameworks.filter(|framework| is_listed(reader, framework));
            listing::page(listed.map(row), &reader.parameters)
        }
        Some(id) => {
            let found = frameworks.find(|framework| framework.id.as_str() == id);
            let framework = found.ok_or_else(|| not_found("framework", id))?;
            let mut detail = row(framework).to_json();
            detail["may_tear_down"] = reader.may.tear_down(&framework.info).into();
            Ok(detail)
        }
    }
}

/// Returns whether the selected team uses a framework. All teams use the job runner.
pub(super) fn is_listed(reader: &Reader, framework: &Framework) -> bool {
    let info = &framework.info;
    team::is_shared(info) || reader.selection.lists(team::of_framework(info))
}

pub(super) fn state(snapshot: &Snapshot, framework: &Framework) -> &'static str {
    match framework.unregistered_at {
        Some(_) => "removed",
        None if snapshot.is_connected(framework) => "connected",
        None => "disconnected",
    }
}

struct FrameworkRow<'a> {
    snapshot: &'a Snapshot,
    framework: &'a Framework,
    roles: Vec<&'a str>,
    task_count: usize,
    allocated: Amounts,
}

impl<'a> FrameworkRow<'a> {
    /// The row of the job runner covers only the roles and tasks that the caller's lists show.
    fn new(reader: &Reader, snapshot: &'a Snapshot, framework: &'a Framework) -> Self {
        let used = |name: &str| {
            let by_role = framework.used.values();
            by_role.fold(0.0, |sum, used| sum + used.get(name).to_f64())
        };
        let [cpus, mem, disk, gpus] = ["cpus", "mem", "disk", "gpus"].map(used);
        let mut row = Self {
            snapshot,
            framework,
            roles: framework.roles.iter().map(Role::as_str).collect(),
            task_count: framework.tasks.size(),
            allocated: Amounts {
                cpus,
                mem,
                disk,
                gpus,
            },
        };
        if team::is_shared(&framework.info) && reader.is_filtered() {
            row.roles.retain(|role| {
                reader.sees_role(role)
                    && reader.selection.lists(reader.caller.teams().of_role(role))
            });
            (row.task_count, row.allocated) = (0, Amounts::default());
            let live = (snapshot.registry).holders(snapshot.tasks_of(framework).map(|it| &**it));
            for task in live.filter(|task| tasks::is_listed(reader, framework, task)) {
                row.task_count += 1;
                row.allocated.add(Amounts::of(&task.resources));
            }
        }
        row
    }
}

impl Row for FrameworkRow<'_> {
    const COLUMNS: &'static [&'static str] = &[
        "state",
        "name",
        "tasks",
        "cpus",
        "mem",
        "gpus",
        "registered",
    ];

    fn state(&self) -> &str {
        state(self.snapshot, self.framework)
    }

    fn text(&self) -> String {
        let Framework { id, info, .. } = self.framework;
        let (principal, roles) = (info.principal(), self.roles.join(" "));
        let name = team::qualify(&info.name, team::of_framework(info));
        format!("{name} {id} {} {principal} {roles}", info.user)
    }

    fn key(&self, column: &str) -> Key<'_> {
        let framework = self.framework;
        match column {
            "state" => Key::text(format!("{} {}", self.state(), framework.info.name)),
            "name" => Key::text(&framework.info.name),
            "tasks" => Key::Number(self.task_count as f64),
            "registered" => Key::Number(framework.registered_at.0 as f64),
            "cpus" => Key::Number(self.allocated.cpus),
            "gpus" => Key::Number(self.allocated.gpus),
            _ => Key::Number(self.allocated.mem),
        }
    }

    fn to_json(&self) -> Value {
        let (framework, info) = (self.framework, &self.framework.info);
        json!({
            "id": framework.id.as_str(),
            "name": info.name,
            "state": self.state(),
            "team": team::of_framework(info),
            "is_shared": team::is_shared(info),
            "user": info.user,
            "principal": info.principal,
            "hostname": info.hostname,
            "roles": self.roles,
            "task_count": self.task_count,
            "allocated": self.allocated,
            "registered_ms": framework.registered_at,
            "removed_ms": framework.unregistered_at,
            "deadline_ms": framework.deadline.map(|at| at + self.snapshot.view.paused),
        })
    }
}
