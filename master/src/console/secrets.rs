//! `/console/secrets`: the names of secrets, and the jobs that use them. It never reads a value.

use std::collections::{BTreeMap, BTreeSet};

use caprock_auth::acl::Action;
use caprock_jobs::JobId;
use caprock_model::team;
use caprock_proto::caprock::registry::SecretRecord;
use serde_json::{Value, json};

use super::listing::{self, Key, Row};
use super::{Built, Reader, jobs};
use crate::access::owners;

/// A row names this many jobs, and counts the rest.
const JOBS_SHOWN_MAX: usize = 10;

pub(super) async fn show(reader: Reader) -> Built {
    let specs = jobs::ask(&reader, |jobs| jobs.unfinished_specs()).await?;
    let build = move |reader: &Reader| {
        let (acls, principal) = (&reader.acls, reader.principal.as_deref());
        let mut users = BTreeMap::<String, BTreeSet<(JobId, &str)>>::new();
        for (id, spec) in &specs {
            for (_, name) in spec.secret_names() {
                let jobs = users.entry(team::qualify(name, spec.team())).or_default();
                if reader.sees_job(owners::of_spec(spec)) {
                    jobs.insert((*id, &spec.name));
                }
            }
        }
        let registry = reader.console.published.registry_to_keep();
        let visible = crate::secrets::named(&registry).filter(|secret| {
            let allows = |action| acls.allows(action, principal, Some(&secret.name));
            reader.selection.lists(team::split(&secret.name).1)
                && (allows(Action::UseSecrets) || allows(Action::ManageSecrets))
        });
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
