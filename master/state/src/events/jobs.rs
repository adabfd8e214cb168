//! Events of the job runner: deployments, rollbacks, stopped tasks and failed jobs.

use caprock_jobs::JobId;
use caprock_jobs::changes::{Change, JobChange};
use caprock_proto::caprock::registry::AuditRecord;
use caprock_proto::caprock::registry::event_details::Severity;

use super::Notice;

/// Returns the event of a change that the runner reports.
pub fn record(job: &JobChange) -> AuditRecord {
    let team = job.team.as_deref();
    let name = caprock_model::team::qualify(&job.name, team);
    describe(job.id, &name, &job.change)
        .with("job_id", &job.id)
        .with("job", &job.name)
        .with("user", &job.user)
        .with("team", team.unwrap_or_default())
        .record(None)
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
        Change::Unsaved {
            tasks,
            first: (task, cause),
        } => {
            let others = match tasks - 1 {
                0 => String::new(),
                others => format!(" (like {others} more)"),
            };
            let message = format!("job {id} ({name}) lacks the results of {task}{others}: {cause}");
            let notice = Notice::new("job", "results_not_stored", message).with("tasks", tasks);
            let notice = notice.with("cause", cause).severity(Severity::Warning);
            notice.stored_as("stop")
        }
        Change::Failed { cause, reason } => {
            let message = format!("job {id} ({name}) failed: {cause}");
            let notice = Notice::new("job", "failed", message);
            let notice = match reason {
                Some(reason) => notice.with("reason", &reason.name()),
                None => notice,
            };
            notice.with("cause", cause).severity(Severity::Error)
        }
    }
}
