//! Events of the job runner: deployments, rollbacks, stopped tasks and failed jobs.

use std::cell::LazyCell;

use caprock_jobs::changes::{Change, Label, Write};
use caprock_jobs::{JobId, Record};
use caprock_proto::caprock::registry::AuditRecord;
use caprock_proto::caprock::registry::event_details::Severity;
use caprock_registry::Registry;

use super::Notice;
use crate::audit::Kind;

/// Names the jobs in the audit records of a write, and adds the events that its records imply.
pub fn annotate(registry: &Registry, records: &[Record], audit: &mut Vec<AuditRecord>) {
    let stored = &|key: &str| registry.job_record(key);
    let write = Write { records, stored };
    let kind = Kind::Job.to_string();
    for record in audit.iter_mut().filter(|record| record.kind == kind) {
        if let Some(notice) = request(&write, &record.text) {
            record.event = Some(notice.details());
        }
    }
    let failures = LazyCell::new(|| write.failures());
    for (id, label, change) in write.changes() {
        let mut notice = describe(id, &name_of(&label), &change);
        if matches!(change, Change::Failed(_))
            && let Some(reason) = (*failures).get(&id)
        {
            notice = notice.with("reason", &reason.name());
        }
        audit.push(about(id, &label, notice).record(None));
    }
}

fn name_of(label: &Label) -> String {
    caprock_model::team::qualify(&label.name, label.team.as_deref())
}

fn about(id: JobId, label: &Label, notice: Notice) -> Notice {
    let notice = notice.with("job_id", &id).with("job", &label.name);
    let team = label.team.as_deref().unwrap_or_default();
    notice.with("user", &label.user).with("team", team)
}

/// Adds the job's name to a text such as "scaled 7 to 3", in which the first number is the job. A
/// submission of several jobs keeps its text, because they may belong to different users.
fn request(write: &Write<'_>, text: &str) -> Option<Notice> {
    let (verb, rest) = text.split_at(text.find(|letter: char| letter.is_ascii_digit())?);
    let (id, rest) = rest.split_at(rest.find(' ').unwrap_or(rest.len()));
    let id = id.parse().ok()?;
    let label = write.label(id)?;
    let message = format!("{verb}job {id} ({}){rest}", name_of(&label));
    let action = verb.trim().replace(' ', "_");
    Some(about(id, &label, Notice::new("job", &action, message)))
}

fn describe(id: JobId, name: &str, change: &Change) -> Notice {
    let deployment = |action, version: &u32, words: &str| {
        let message = format!("service {name} {words}");
        Notice::new("deployment", action, message).with("version", version)
    };
    match change {
        Change::Deploying(version) => deployment(
            "started",
            version,
            &format!("is deploying version {version}"),
        ),
        Change::Deployed(version) => deployment(
            "finished",
            version,
            &format!("has deployed version {version}"),
        ),
        Change::RolledBack { version, cause } if cause.is_empty() => deployment(
            "rolled_back",
            version,
            &format!("returns to version {version}"),
        ),
        Change::RolledBack { version, cause } => {
            let words = format!("returns to version {version}: {cause}");
            let notice = deployment("rolled_back", version, &words);
            notice.with("cause", cause).severity(Severity::Error)
        }
        Change::Evicted {
            tasks,
            reason,
            for_job,
            is_preemption: true,
        } => {
            let noun = if *tasks == 1 { "task" } else { "tasks" };
            let message = format!("{tasks} {noun} of job {id} ({name}) {reason}");
            let notice = Notice::new("job", "evicted", message).with("cause", reason);
            for_job
                .iter()
                .fold(notice.with("tasks", tasks), |notice, it| {
                    notice.with("for_job", it)
                })
        }
        Change::Evicted { tasks, reason, .. } => {
            let message = format!("job {id} ({name}): {reason}");
            let notice = Notice::new("job", "gang_stopped", message).with("cause", reason);
            notice.with("tasks", tasks).severity(Severity::Warning)
        }
        Change::Stopped { tasks, cause } => {
            let noun = if *tasks == 1 { "task" } else { "tasks" };
            let words = cause.describe_stop().unwrap_or_default();
            let message = format!("{tasks} {noun} of job {id} ({name}) {words}");
            let notice = Notice::new("job", "stopped", message).with("tasks", tasks);
            let notice = notice.with("reason", &cause.reason.name());
            let by = cause.by.as_deref().unwrap_or_default();
            // Stops have their own history, so that a large update does not evict other events.
            notice.with("requested_by", by).stored_as("stop")
        }
        Change::Failed(cause) => {
            let message = format!("job {id} ({name}) failed: {cause}");
            let notice = Notice::new("job", "failed", message);
            notice.with("cause", cause).severity(Severity::Error)
        }
    }
}
