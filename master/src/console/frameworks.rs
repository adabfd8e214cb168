//! `/console/frameworks`: the list, and with `?id` one framework.

use caprock_model::Role;
use caprock_registry::Framework;
use serde_json::{Value, json};

use super::listing::{self, Key, Row};
use super::{Amounts, Built, Reader, not_found};
use crate::reads::Snapshot;

pub(super) fn show(reader: &Reader) -> Built {
    let snapshot = &reader.snapshot();
    let frameworks = snapshot.frameworks().chain(snapshot.completed_frameworks());
    let mut rows = frameworks.map(|framework| FrameworkRow {
        snapshot,
        framework,
    });
    match reader.parameter("id") {
        None => listing::page(rows, &reader.parameters),
        Some(id) => {
            let found = rows.find(|row| row.framework.id.as_str() == id);
            let row = found.ok_or_else(|| not_found("framework", id))?;
            let (mut detail, owner) = (row.to_json(), row.framework.info.principal.as_deref());
            detail["may_tear_down"] = reader.may.tear_down(owner).into();
            Ok(detail)
        }
    }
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
}

impl FrameworkRow<'_> {
    fn allocated(&self, name: &str) -> f64 {
        let by_role = self.framework.used.values();
        by_role.fold(0.0, |sum, used| sum + used.get(name).to_f64())
    }

    fn roles(&self) -> Vec<&str> {
        self.framework.roles.iter().map(Role::as_str).collect()
    }
}

impl Row for FrameworkRow<'_> {
    const COLUMNS: &'static [&'static str] =
        &["state", "name", "tasks", "cpus", "mem", "registered"];

    fn state(&self) -> &str {
        state(self.snapshot, self.framework)
    }

    fn text(&self) -> String {
        let Framework { id, info, .. } = self.framework;
        let (principal, roles) = (info.principal(), self.roles().join(" "));
        format!("{} {id} {} {principal} {roles}", info.name, info.user)
    }

    fn key(&self, column: &str) -> Key<'_> {
        let framework = self.framework;
        match column {
            "state" => Key::text(format!("{} {}", self.state(), framework.info.name)),
            "name" => Key::text(&framework.info.name),
            "tasks" => Key::Number(framework.tasks.size() as f64),
            "registered" => Key::Number(framework.registered_at.0 as f64),
            name => Key::Number(self.allocated(name)),
        }
    }

    fn to_json(&self) -> Value {
        let (framework, info) = (self.framework, &self.framework.info);
        let [cpus, mem, disk, gpus] = ["cpus", "mem", "disk", "gpus"].map(|it| self.allocated(it));
        json!({
            "id": framework.id.as_str(),
            "name": info.name,
            "state": self.state(),
            "user": info.user,
            "principal": info.principal,
            "hostname": info.hostname,
            "roles": self.roles(),
            "task_count": framework.tasks.size(),
            "allocated": Amounts { cpus, mem, disk, gpus },
            "registered_ms": framework.registered_at,
            "removed_ms": framework.unregistered_at,
            "deadline_ms": framework.deadline.map(|at| at + self.snapshot.view.paused),
        })
    }
}
