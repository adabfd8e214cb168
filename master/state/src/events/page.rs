//! Reads stored records as the events that clients see.

use std::borrow::Cow;

use caprock_master_api::responses::events::{Event, Severity};
use caprock_model::team;
use caprock_proto::caprock::registry::{AuditRecord, event_details};
use caprock_registry::{FAILURES_KIND, team_of_record};

use super::KIND_PREFIX;

/// A stored record, read as an event.
#[derive(Debug, Clone, Copy)]
pub struct Stored<'a>(pub &'a AuditRecord);

impl<'a> Stored<'a> {
    pub fn kind(self) -> &'a str {
        match &self.0.event {
            Some(event) if !event.kind.is_empty() => &event.kind,
            _ => match self.0.kind.strip_prefix(KIND_PREFIX) {
                Some("kill") => "task",
                Some(kind) => kind,
                None => &self.0.kind,
            },
        }
    }

    pub fn severity(self) -> Severity {
        match self.0.event.as_ref().map(|event| event.severity()) {
            Some(event_details::Severity::Error) => Severity::Error,
            Some(event_details::Severity::Warning) => Severity::Warning,
            Some(event_details::Severity::Info) | None => Severity::Info,
        }
    }

    pub fn attribute(self, name: &str) -> Option<&'a str> {
        Some(self.0.event.as_ref()?.attributes.get(name)?)
    }

    /// Returns whether it is about the job with this ID, name or `NAME@TEAM`.
    pub fn is_of_job(self, job: &str) -> bool {
        let is_named =
            |name: &str| job == name || job == team::qualify(name, team_of_record(self.0));
        self.attribute("job_id") == Some(job) || self.attribute("job").is_some_and(is_named)
    }

    pub fn values(self) -> impl Iterator<Item = &'a String> {
        self.0.event.iter().flat_map(|it| it.attributes.values())
    }

    pub fn message(self) -> Cow<'a, str> {
        match &self.0.event {
            Some(_) if self.0.kind == FAILURES_KIND => self.failure().into(),
            Some(event) if !event.message.is_empty() => event.message.as_str().into(),
            _ => self.0.text.as_str().into(),
        }
    }

    fn failure(self) -> String {
        let value = |name| self.attribute(name).unwrap_or("?");
        let (task, framework, host) = (value("task_id"), value("framework"), value("hostname"));
        let what = match value("state") {
            "TASK_KILLED" => "was killed because its health check failed",
            "TASK_UNREACHABLE" => "is unreachable",
            "TASK_FAILED" | "TASK_ERROR" => "failed",
            _ => "was lost",
        };
        let mut message = format!("task {task} of {framework} on {host} {what}");
        if let Some(cause) = self.attribute("cause") {
            message += &format!(": {cause}");
        }
        if let Some(reason) = self.attribute("reason") {
            message += &format!(" ({reason})");
        }
        message
    }

    pub fn show(self, with_requester: bool) -> Event {
        let (record, event) = (self.0, self.0.event.as_ref());
        let origin = record.origin.as_ref().filter(|_| with_requester);
        // The owner of a task may learn who has killed it.
        let is_kill = record.kind.strip_prefix(KIND_PREFIX) == Some("kill");
        let who = (with_requester || is_kill).then_some(&record.principal);
        Event {
            index: record.index,
            time_ms: record.time_ms,
            kind: self.kind().to_owned(),
            action: event.map_or("changed", |event| &event.action).to_owned(),
            severity: self.severity(),
            message: self.message().into_owned(),
            who: who.cloned().unwrap_or_default(),
            from: origin.map(|it| it.address.clone()).unwrap_or_default(),
            attributes: event.map(|it| it.attributes.clone()).unwrap_or_default(),
        }
    }
}
