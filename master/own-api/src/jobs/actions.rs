//! Describes requests about jobs for the audit trail and the event timeline.

use caprock_job_runner::Action;
use caprock_jobs::{JobId, Spec};
use caprock_master_state::audit::{Kind, Requester};
use caprock_master_state::events::Notice;
use caprock_proto::caprock::registry::AuditRecord;

/// What a request has done.
pub(super) enum Audited {
    Job {
        id: JobId,
        /// The action of the event.
        action: &'static str,
        /// The words before and after the job.
        words: (String, String),
    },
    /// A change that is not about a single job.
    Other(String),
}

impl Audited {
    /// Describes a change as its action, the job, and then `rest`.
    pub fn job(action: &'static str, id: JobId, rest: &str) -> Self {
        let words = (action.replace('_', " "), rest.to_owned());
        Self::Job { id, action, words }
    }

    pub fn action(action: Action, id: JobId) -> Self {
        let job = |action, rest: &str| Self::job(action, id, rest);
        match action {
            Action::Scale(count) => job("scaled", &format!(" to {count}")),
            Action::Restart => job("restarted", ""),
            Action::Rollback(None) => job("rolled_back", ""),
            Action::Rollback(Some(version)) => {
                job("rolled_back", &format!(" to version {version}"))
            }
            Action::Promote => job("promoted", ""),
            Action::Detach(index) => Self::Job {
                id,
                action: "detached_instance",
                words: (
                    format!("detached instance {index} of"),
                    " from its volumes".to_owned(),
                ),
            },
            Action::Run => job("started_a_run_of", ""),
            Action::Pause => job("paused", ""),
            Action::Resume => job("resumed", ""),
            Action::Hold => job("held", ""),
            Action::Release => job("released", ""),
            Action::Update(change) => {
                let priority = change.priority.map(|it| format!("priority {it}"));
                let limit = change.time_limit.map(|it| format!("time limit {}", it.0));
                let fields = Vec::from_iter(priority.into_iter().chain(limit));
                job("updated", &format!(" to {}", fields.join(" and ")))
            }
        }
    }

    /// Builds the record. Its details name the job and its owner, which decides who may read it.
    pub fn record<'a>(
        &self,
        sender: &Requester,
        principal: Option<&str>,
        spec_of: impl Fn(JobId) -> Option<&'a Spec>,
    ) -> AuditRecord {
        let (id, action, (verb, rest)) = match self {
            Self::Job { id, action, words } => (*id, action, words),
            Self::Other(text) => return sender.record(principal, Kind::Job, text),
        };
        let mut record = sender.record(principal, Kind::Job, &format!("{verb} {id}{rest}"));
        record.event = spec_of(id).map(|spec| {
            let message = format!("{verb} job {id} ({}){rest}", spec.qualified_name());
            Notice::new("job", action, message)
                .with("job_id", &id)
                .with("job", &spec.name)
                .with("user", &spec.user)
                .with("team", spec.team().unwrap_or_default())
                .details()
        });
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_a_detached_instance_names_its_job_and_not_its_index() {
        let (id, spec) = (JobId(7), Spec::new("db", "true"));
        let detached = Audited::action(Action::Detach(caprock_jobs::Index(2)), id);
        let record = detached.record(&Requester::default(), None, |it| {
            (it == id).then_some(&spec)
        });
        assert_eq!(record.text, "detached instance 2 of 7 from its volumes");
        let attributes = record.event.unwrap().attributes;
        assert_eq!([&attributes["job_id"], &attributes["job"]], ["7", "db"]);
    }
}
