//! `/console/overview`: counts, capacity, and the facts that may need an operator's attention.

use std::collections::BTreeMap;

use caprock_auth::acl::Action;
use caprock_process::clock;
use caprock_process::metrics::Values;
use caprock_proto::caprock::registry::{CertificateRecord, IdentityRole};
use caprock_registry::Registry;
use serde_json::{Value, json};

use super::{Amounts, Reader, agents, frameworks, tally, tasks};
use crate::reads::Snapshot;

/// How long a failure is shown as needing attention.
pub(super) const RECENT_MS: i64 = 60 * 60 * 1000;
/// The browser measures actual use on at most this many agents.
const SAMPLED_AGENTS_MAX: usize = 32;

pub(super) fn show(reader: &Reader, jobs: Value) -> Value {
    let snapshot = &reader.snapshot();
    let now_ms = clock::wall().0;
    let (mut total, mut allocated) = (Amounts::default(), Amounts::default());
    for agent in snapshot.reachable_agents() {
        total.add(Amounts::of(&agent.total));
        allocated.add(Amounts::of(&agent.used.non_revocable()));
    }
    let mut recent_failures = 0;
    let task_states = (snapshot.frameworks().chain(snapshot.completed_frameworks()))
        .flat_map(|framework| tasks::all_of(snapshot, framework))
        .filter(|row| tasks::is_listed(reader, row.framework, row.task))
        .map(|row| {
            let state = tasks::state(row.task);
            let is_recent = || row.ended_ms().is_some_and(|at| at >= now_ms - RECENT_MS);
            recent_failures += usize::from(matches!(state, "failed" | "lost") && is_recent());
            state
        });
    let task_states = tally(task_states);
    let listed = snapshot.frameworks();
    let listed = listed.filter(|it| frameworks::is_listed(reader, it));
    let mut overview = json!({
        "is_filtered": reader.is_filtered(),
        "agents": tally(snapshot.registry.agents().map(|it| agents::state(snapshot, it))),
        "frameworks": tally(listed.map(|it| frameworks::state(snapshot, it))),
        "tasks": task_states,
        "total": total,
        "allocated": allocated,
        "sample": sample(snapshot),
        "recent_task_failures": recent_failures,
        "missing_agents": snapshot.view.mass_loss,
        "overdue_certificates": reader
            .allows_all(Action::ManageCertificates)
            .then(|| overdue_certificates(&snapshot.registry, now_ms)),
        "backup": backup(reader),
    });
    overview["jobs"] = jobs;
    overview
}

/// Returns an evenly spaced sample of the agents that run tasks.
fn sample(snapshot: &Snapshot) -> Value {
    let busy = snapshot.reachable_agents();
    let busy: Vec<_> = busy.filter(|agent| !agent.used.is_empty()).collect();
    let step = busy.len().div_ceil(SAMPLED_AGENTS_MAX).max(1);
    let chosen = busy.iter().step_by(step);
    let chosen = chosen.filter(|agent| snapshot.is_attached(agent));
    let chosen = chosen.map(|it| {
        let allocated = Amounts::of(&it.used.non_revocable());
        json!({"id": it.id.as_str(), "allocated": allocated})
    });
    json!({ "busy_agents": busy.len(), "agents": chosen.collect::<Value>() })
}

/// Counts the processes whose renewal has failed. Processes renew their certificates at half of the
/// lifetime, so a renewal has failed if less than a quarter is left.
fn overdue_certificates(registry: &Registry, now_ms: i64) -> usize {
    let mut has_fresh = BTreeMap::<(i32, &str), bool>::new();
    for record in registry.pki().certificates() {
        let CertificateRecord {
            issued_ms, ends_ms, ..
        } = **record;
        if record.revoked_ms.is_none() && record.role() != IdentityRole::Operator {
            let is_fresh = ends_ms - now_ms >= (ends_ms - issued_ms) / 4;
            *has_fresh.entry((record.role, &record.id)).or_default() |= is_fresh;
        }
    }
    has_fresh.values().filter(|is_fresh| !**is_fresh).count()
}

fn backup(reader: &Reader) -> Value {
    let (console, mut values) = (&reader.console, Values::default());
    console.backups.gauges(&console.config.backups, &mut values);
    let ms = |name: &str| {
        let seconds = values.named.get(&format!("caprock/snapshots/{name}_secs"));
        seconds.filter(|it| **it > 0.0).map(|it| it * 1000.0)
    };
    json!({ "last_ms": ms("last_success"), "interval_ms": ms("interval") })
}
