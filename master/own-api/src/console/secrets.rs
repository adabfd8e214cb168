//! `/console/secrets`: the names of secrets, and the jobs that use them. It never reads a value.

use std::collections::BTreeSet;

use caprock_jobs::JobId;
use caprock_model::team;
use caprock_proto::caprock::registry::SecretRecord;
use serde_json::{Value, json};

use super::listing::{self, Key, Row};
use super::{Built, Reader, jobs};

/// A row names this many jobs, and counts the rest.
const JOBS_SHOWN_MAX: usize = 10;

pub(super) async fn show(reader: Reader) -> Built {
    let uses = jobs::ask(&reader, |jobs, _| jobs.secret_uses()).await?;
    let build = move |reader: &Reader| {
        let mut users = uses.by_secret();
        let registry = reader.console.published.registry_to_keep();
        let visible = reader.caller.secrets(&registry);
        let visible = visible.filter(|it| reader.selection.lists(team::split(&it.name).1));
        let rows = visible.map(|secret| SecretRow {
            secret,
            is_used: users.contains_key(&secret.name),
            jobs: users.remove(secret.name.as_str()).unwrap_or_default(),
        });
        listing::page(rows, &reader.parameters)
    };
    reader.build(build).await
}

struct SecretRow<'a> {
    secret: &'a SecretRecord,
    /// Whether any job uses it, including those that the caller may not see.
    is_used: bool,
    jobs: BTreeSet<(JobId, &'a str)>,
}

impl Row for SecretRow<'_> {
    const COLUMNS: &'static [&'static str] = &["name", "updated"];

    fn state(&self) -> &str {
        if self.is_used { "in use" } else { "no job" }
    }

    fn text(&self) -> String {
        let jobs: Vec<&str> = self.jobs.iter().map(|(_, name)| *name).collect();
        let secret = self.secret;
        format!("{} {} {}", secret.name, secret.principal, jobs.join(" "))
    }

    fn key(&self, column: &str) -> Key<'_> {
        match column {
            "name" => Key::text(&self.secret.name),
            _ => Key::Number(self.secret.updated_ms as f64),
        }
    }

    fn to_json(&self) -> Value {
        let jobs = self.jobs.iter().take(JOBS_SHOWN_MAX);
        let jobs = jobs.map(|(id, name)| json!({"id": id, "name": name}));
        let (name, team) = team::split(&self.secret.name);
        json!({
            "name": name,
            "team": team,
            "state": self.state(),
            "version": self.secret.version,
            "updated_ms": self.secret.updated_ms,
            "principal": self.secret.principal,
            "jobs": jobs.collect::<Value>(),
            "job_count": self.jobs.len(),
        })
    }
}
