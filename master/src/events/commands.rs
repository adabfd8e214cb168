//! Describes the leader's commands as events, with host names and framework names instead of IDs.

use caprock_model::{AgentId, FrameworkId};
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
    let notice = of_agent(registry, command).or_else(|| of_framework(registry, command));
    match (notice, entry.audit.last_mut()) {
        (Some(notice), Some(record)) => record.event = Some(notice.details()),
        (Some(notice), None) => entry.audit.push(notice.record(None)),
        (None, _) => {}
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
            let words = format!("started to drain {}", tasks(&it.agent_id));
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
