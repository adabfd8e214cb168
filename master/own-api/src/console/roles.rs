//! `/console/roles`: roles with their weights, quotas and allocations.

use caprock_master_access::reads::{RoleUse, Snapshot, role_uses};
use caprock_model::Role;
use caprock_registry::Quota;
use serde_json::{Value, json};

use super::allocation::by_name;
use super::listing::{self, Key, Row};
use super::{Amounts, Built, Reader, not_found};

pub(super) fn show(reader: &Reader) -> Built {
    let (console, caller) = (&reader.console, &reader.caller);
    let snapshot = Snapshot::take(&console.published);
    let config = console.published.config();
    let mut rows = role_uses(&snapshot, config.roles.as_deref())
        .into_iter()
        .filter(|(role, _)| reader.sees_role(role.as_str()))
        .map(|(role, used)| {
            let quota = snapshot.registry.quota(&role).map(AsRef::as_ref);
            RoleRow {
                quota: quota.filter(|_| caller.sees_quota(role.as_str())),
                weight: snapshot.registry.weight(&role),
                team: caller.teams().of_role(role.as_str()),
                role,
                used,
            }
        });
    match reader.parameter("id") {
        None => {
            let rows = rows.filter(|row| reader.selection.lists(row.team));
            listing::page(rows, &reader.parameters)
        }
        Some(id) => {
            let found = rows.find(|row| row.role.as_str() == id);
            Ok(found.ok_or_else(|| not_found("role", id))?.to_json())
        }
    }
}

struct RoleRow<'a> {
    role: Role,
    team: Option<&'a str>,
    used: RoleUse,
    weight: f64,
    quota: Option<&'a Quota>,
}

impl Row for RoleRow<'_> {
    const COLUMNS: &'static [&'static str] =
        &["name", "weight", "frameworks", "cpus", "mem", "gpus"];

    fn state(&self) -> &str {
        let Some(quota) = self.quota else {
            return "no quota";
        };
        let consumed = self.used.consumed();
        let mut limits = quota.limits.iter();
        match limits.any(|(name, limit)| limit.0 > 0 && consumed.of(name) >= *limit) {
            true => "at limit",
            false => "within quota",
        }
    }

    fn text(&self) -> String {
        self.role.to_string()
    }

    fn key(&self, column: &str) -> Key<'_> {
        match column {
            "name" => Key::text(self.role.as_str()),
            "weight" => Key::Number(self.weight),
            "frameworks" => Key::Number(self.used.frameworks.len() as f64),
            name => Key::Number(self.used.consumed().get(name).to_f64()),
        }
    }

    fn to_json(&self) -> Value {
        let none = Quota::default();
        let quota = self.quota.unwrap_or(&none);
        json!({
            "name": self.role.as_str(),
            "team": self.team,
            "state": self.state(),
            "weight": self.weight,
            "framework_count": self.used.frameworks.len(),
            "allocated": Amounts::of(&self.used.allocated),
            "reserved": Amounts::of(&self.used.reserved),
            "consumed": by_name(self.used.consumed().iter()),
            "guarantees": by_name(quota.guarantees.iter()),
            "limits": by_name(quota.limits.iter().map(|(name, limit)| (name, *limit))),
        })
    }
}
