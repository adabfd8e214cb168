//! Builds the stored form of an event, and writes events that no command carries.

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use caprock_model::{AgentId, team};
use caprock_process::clock;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::event_details::Severity;
use caprock_proto::caprock::registry::{AuditRecord, EventDetails, RecordUpdates};
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_registry::{Registry, Task};

use super::KIND_PREFIX;
use crate::audit::{self, Requester, clipped};
use crate::machine::RegistryStore;

/// An event that is about to be recorded.
#[derive(Debug, Clone)]
pub struct Notice {
    /// The history whose size limit the event counts against.
    history: &'static str,
    details: EventDetails,
}

impl Notice {
    pub fn new(kind: &'static str, action: &str, message: impl AsRef<str>) -> Self {
        let details = EventDetails {
            kind: kind.to_owned(),
            action: action.to_owned(),
            severity: Severity::Info.into(),
            message: clipped(message.as_ref()),
            attributes: BTreeMap::new(),
        };
        Self {
            history: kind,
            details,
        }
    }

    pub fn severity(mut self, severity: Severity) -> Self {
        self.details.severity = severity.into();
        self
    }

    /// Adds an attribute, unless its value is empty.
    pub fn with(mut self, name: &str, value: &(impl Display + ?Sized)) -> Self {
        let value = clipped(&value.to_string());
        if !value.is_empty() {
            self.details.attributes.insert(name.to_owned(), value);
        }
        self
    }

    /// Names an agent by its ID and, unless it has been removed, by its host name.
    pub(crate) fn of_agent(self, registry: &Registry, id: &str) -> Self {
        let agent = registry.agent(&AgentId::from(id));
        let hostname = agent.map_or("", |agent| &agent.info.hostname);
        self.with("agent_id", id).with("hostname", hostname)
    }

    /// Names a framework, and so hides the event from callers who may not see that framework.
    pub fn of_framework(self, id: &str, info: &FrameworkInfo) -> Self {
        self.with("framework_id", id)
            .with("framework", &info.name)
            .with("framework_user", &info.user)
            .with("team", team::of_framework(info).unwrap_or_default())
    }

    /// Names a task with its owner, its job, its framework and its agent.
    pub fn of_task(mut self, registry: &Registry, task: &Task) -> Self {
        if let Some(framework) = registry.framework(&task.framework_id) {
            let (info, labels) = (&framework.info, task.info.labels());
            self = self
                .of_framework(framework.id.as_str(), info)
                .with("user", task.info.user().as_ref().unwrap_or(&info.user))
                .with(
                    "team",
                    team::of_task(info, labels.as_ref()).unwrap_or_default(),
                );
        }
        if let Some((id, name)) = registry.job_of_task(task) {
            self = self.with("job_id", &id).with("job", name);
        }
        self.with("task_id", &task.id)
            .with("task", &task.info.name())
            .of_agent(registry, task.agent_id.as_str())
    }

    pub fn stored_as(self, history: &'static str) -> Self {
        Self { history, ..self }
    }

    /// Returns the details for an audit record that describes the same change.
    pub fn details(self) -> EventDetails {
        self.details
    }

    /// Builds a separate audit record for the event, attributed to the current request if there is
    /// one.
    pub fn record(mut self, principal: Option<&str>) -> AuditRecord {
        // Stored records have the message in their text.
        let text = std::mem::take(&mut self.details.message);
        AuditRecord {
            kind: format!("{KIND_PREFIX}{}", self.history),
            event: Some(self.details),
            ..Requester::current().record(principal, audit::Kind::Member, &text)
        }
    }
}

/// Encodes an entry that has only these events.
pub fn entry(store: &RegistryStore, records: Vec<AuditRecord>) -> Bytes {
    let nothing = Command::RecordUpdates(RecordUpdates::default());
    let mut entry = caprock_registry::entry(clock::now(), nothing);
    entry.audit = records;
    audit::encode(store, entry)
}
