//! Describes the leader's commands as events, with host names and framework names instead of IDs.

use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_process::clock;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::event_details::Severity;
use caprock_proto::caprock::registry::remove_agent::Removal;
use caprock_proto::caprock::registry::{AgentDescription, Entry};
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_registry::Registry;

use super::Notice;

/// Adds the event of an entry's command: to its audit record if it has one, or else as a record of
/// its own. The registry is the state before the entry.
pub(crate) fn annotate(registry: &Registry, entry: &mut Entry) {
    let Some(command) = &entry.command else {
        return;
    };
    if matches!(
        command,
        Command::RecordUpdates(_) | Command::MarkAgentUnreachable(_) | Command::RemoveAgent(_)
    ) {
        entry.failure_time_ms = clock::wall().0;
    }
    let notice = of_agent(registry, command)
        .or_else(|| of_framework(registry, command))
        .or_else(|| of_kill(registry, command));
    match (notice, entry.audit.last_mut()) {
        (Some(notice), Some(record)) => record.event = Some(notice.details()),
        (Some(notice), None) => entry.audit.push(notice.record(None)),
        (None, _) => {}
    }
    let agent = match command {
        Command::Accept(it) => &it.agent_id,
        Command::ApplyOperation(it) => &it.agent_id,
        _ => return,
    };
    for record in &mut entry.audit {
        let kinds = ["reservation", "volume"];
        if let Some(kind) = kinds.into_iter().find(|kind| *kind == record.kind) {
            // Without a message, the event shows the text of its audit record.
            let notice = Notice::new(kind, "changed", "").of_agent(registry, agent);
            record.event = Some(notice.details());
        }
    }
}

/// Names the task that an operator has killed, so that its team's admin reads the audit record.
fn of_kill(registry: &Registry, command: &Command) -> Option<Notice> {
    match command {
        Command::RequestKill(kill) if kill.requested_by.is_some() => {
            let framework = FrameworkId::from(kill.framework_id.as_str());
            let task = registry.task(&framework, &TaskId::from(kill.task_id.as_str()))?;
            Some(Notice::new("task", "killed", "").of_task(registry, task))
        }
        _ => None,
    }
}

fn of_agent(registry: &Registry, command: &Command) -> Option<Notice> {
    let find = |id: &str| registry.agent(&AgentId::from(id));
    let named = |id: &str, hostname: &str, kind, action, words: &str| {
        let notice = Notice::new(kind, action, format!("agent {hostname} {words}"));
        notice.with("agent_id", id).with("hostname", hostname)
    };
    let known = |id: &str, kind, action, words: &str| {
        Some(named(id, &find(id)?.info.hostname, kind, action, words))
    };
    let described = |agent: &AgentDescription, action, words: &str| {
        let hostname = &agent.info.as_ref()?.hostname;
        let notice = named(&agent.agent_id, hostname, "agent", action, words);
        Some(notice.with("address", &agent.address))
    };
    let tasks = |id: &str| match find(id).map_or(0, |agent| agent.tasks.size()) {
        1 => "1 task".to_owned(),
        count => format!("{count} tasks"),
    };
    match command {
        Command::AdmitAgent(it) => described(it.agent.as_ref()?, "added", "joined the cluster"),
        Command::AttachAgent(it) => {
            let agent = it.agent.as_ref()?;
            match find(&agent.agent_id) {
                None => described(agent, "added", "joined the cluster again"),
                Some(known) if !known.is_reachable() => {
                    described(agent, "returned", "is reachable again")
                }
                Some(known) if *known.version != *agent.version => {
                    let words = format!("now runs version {}", agent.version);
                    described(agent, "upgraded", &words)
                }
                Some(_) => None,
            }
        }
        Command::MarkAgentUnreachable(it) => {
            let words = format!("is unreachable with {}: {}", tasks(&it.agent_id), it.cause);
            let notice = known(&it.agent_id, "agent", "unreachable", &words)?;
            Some(notice.with("cause", &it.cause).severity(Severity::Warning))
        }
        Command::RemoveAgent(it) => {
            let words = format!("was removed with {}: {}", tasks(&it.agent_id), it.cause);
            let notice = known(&it.agent_id, "agent", "removed", &words)?;
            Some(
                notice
                    .with("cause", &it.cause)
                    .severity(match it.removal() {
                        Removal::Replaced => Severity::Warning,
                        Removal::Unregistered | Removal::Gone => Severity::Info,
                    }),
            )
        }
        Command::DrainAgent(it) => {
            let deadline = it.force_after_ms.map(caprock_model::DurationMs);
            let deadline = deadline.map(|it| format!(", and waits at most {it} for services"));
            let (tasks, deadline) = (tasks(&it.agent_id), deadline.unwrap_or_default());
            let words = format!("started to drain {tasks}{deadline}");
            known(&it.agent_id, "drain", "started", &words)
        }
        Command::FinishDrain(it) => known(&it.agent_id, "drain", "finished", "is drained"),
        Command::DeactivateAgent(it) => {
            known(&it.agent_id, "agent", "deactivated", "was deactivated")
        }
        Command::ReactivateAgent(it) => {
            known(&it.agent_id, "agent", "reactivated", "was reactivated")
        }
        _ => None,
    }
}

fn of_framework(registry: &Registry, command: &Command) -> Option<Notice> {
    let named = |id: &str, info: &FrameworkInfo, action, words: &str| {
        let message = format!("framework {} {words}", info.name);
        Notice::new("framework", action, message).of_framework(id, info)
    };
    let find = |id: &str| registry.framework(&FrameworkId::from(id));
    match command {
        Command::SubscribeFramework(it) => {
            let info = it.info.as_ref()?;
            let id = &info.id.as_ref()?.value;
            let words = find(id).map_or("subscribed", |_| "subscribed again");
            Some(named(id, info, "subscribed", words))
        }
        Command::UpdateFramework(it) => {
            let info = it.info.as_ref()?;
            Some(named(
                &info.id.as_ref()?.value,
                info,
                "updated",
                "was updated",
            ))
        }
        Command::DisconnectFramework(it) => {
            let framework = find(&it.framework_id).filter(|known| known.subscribed)?;
            let (id, info) = (&it.framework_id, &framework.info);
            Some(named(id, info, "disconnected", "disconnected"))
        }
        Command::RemoveFramework(it) => {
            let framework = find(&it.framework_id)?;
            let words = format!("was removed: {}", it.cause);
            let notice = named(&it.framework_id, &framework.info, "removed", &words);
            let loses_tasks = it.expired_deadline_ms.is_some() && !framework.tasks.is_empty();
            Some(notice.with("cause", &it.cause).severity(match loses_tasks {
                true => Severity::Warning,
                false => Severity::Info,
            }))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::Millis;
    use caprock_proto::caprock::registry::{Accept, AdmitAgent, ApplyOperation, AuditRecord};
    use caprock_proto::mesos::v1::AgentInfo;
    use caprock_registry::Limits;

    use super::*;
    use crate::events::alarms::{Alarms, Problems};

    fn registry_with_agent() -> Registry {
        let agent = Some(AgentDescription {
            agent_id: "S1".to_owned(),
            info: Some(AgentInfo {
                hostname: "node7".to_owned(),
                ..AgentInfo::default()
            }),
            address: "node7:5051".to_owned(),
            ..AgentDescription::default()
        });
        let mut registry = Registry::new(Limits::default());
        let entry = caprock_registry::entry(Millis(1), Command::AdmitAgent(AdmitAgent { agent }));
        registry.apply(1, &entry).unwrap();
        registry
    }

    fn agent_of(record: &AuditRecord) -> Option<[&str; 2]> {
        let attributes = &record.event.as_ref()?.attributes;
        Some([attributes.get("agent_id")?, attributes.get("hostname")?])
    }

    #[test]
    fn reservations_and_volumes_name_their_agent() {
        let by_framework = Command::Accept(Accept {
            agent_id: "S1".to_owned(),
            ..Accept::default()
        });
        let by_operator = Command::ApplyOperation(ApplyOperation {
            agent_id: "S1".to_owned(),
            ..ApplyOperation::default()
        });
        for command in [by_framework, by_operator] {
            let mut entry = caprock_registry::entry(Millis(2), command);
            let records = ["reservation", "volume", "task"].map(|kind| AuditRecord {
                kind: kind.to_owned(),
                ..AuditRecord::default()
            });
            entry.audit = records.into();
            annotate(&registry_with_agent(), &mut entry);
            let agents: Vec<_> = entry.audit.iter().map(agent_of).collect();
            assert_eq!(agents, [Some(["S1", "node7"]), Some(["S1", "node7"]), None]);
        }
    }

    #[test]
    fn alarm_for_a_condition_names_its_agent() {
        let name = "agent_condition/S1/disk_pressure".to_owned();
        let problems = Problems::from([(name, (Severity::Warning, String::new()))]);
        let (registry, mut alarms) = (registry_with_agent(), Alarms::default());
        let raised = (0..10).find_map(|_| alarms.check(&registry, &problems).pop());
        let record = raised.unwrap().record(None);
        assert_eq!(agent_of(&record), Some(["S1", "node7"]));
    }
}
