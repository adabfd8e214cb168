//! What connected agents send as their HTTP user agent: their Caprock version, whether they limit
//! the memory of every task, and which parts of the confinement they provide.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use caprock_model::job_task::slurm;
use caprock_model::{Confinement, release};
use caprock_proto::caprock::session::FromMaster;
use caprock_proto::caprock::session::from_master::Message;
use caprock_proto::caprock::session::order::Order;
use caprock_registry::Agent;
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;

const USER_AGENT_BYTES_MAX: usize = 128;

/// Versions by agent address. An entry lasts as long as its stream holds the version.
#[derive(Debug, Default)]
pub struct AgentVersions(Mutex<BTreeMap<String, Weak<str>>>);

impl AgentVersions {
    /// Returns the version in a stream's headers, with the words that follow it.
    pub fn of_stream(metadata: &MetadataMap) -> Option<Arc<str>> {
        let text = metadata.get("user-agent")?.to_str().ok()?;
        let version = text.strip_prefix("caprock/")?;
        (version.len() <= USER_AGENT_BYTES_MAX).then(|| version.into())
    }

    /// Records the version of the agent at an address.
    pub fn note(&self, address: &str, version: &Arc<str>) {
        let mut versions = self.0.lock();
        let is_new = versions
            .insert(address.to_owned(), Arc::downgrade(version))
            .is_none();
        if is_new && versions.len().is_multiple_of(1_024) {
            versions.retain(|_, version| version.strong_count() > 0);
        }
    }

    /// Returns the version of the agent at an address.
    pub fn at(&self, address: &str) -> Option<Arc<str>> {
        let text = self.0.lock().get(address)?.upgrade()?;
        text.split(' ').next().map(Arc::from)
    }

    /// Returns whether the agent at an address limits the memory of tasks without an image. Agents
    /// up to 0.3.0 do not report it.
    pub fn limits_memory(&self, address: &str) -> Option<bool> {
        let text = self.0.lock().get(address)?.upgrade()?;
        value_in(&text, "limits-memory=")?.parse().ok()
    }

    /// Returns the protections that an agent provides, unless it is not connected. Mesos agents and
    /// agents up to 0.5.0 provide none.
    pub fn confinement(&self, agent: &Agent) -> Option<Confinement> {
        if agent.is_mesos() {
            return Some(Confinement::NONE);
        }
        let text = self.0.lock().get(&*agent.address)?.upgrade()?;
        let bits = value_in(&text, "confines=").and_then(|it| it.parse().ok());
        Some(bits.map_or(Confinement::NONE, Confinement::from_bits))
    }
}

/// Adds the shell code of batch scripts to a launch, unless an agent of this version has it. A
/// Mesos agent has no version.
pub(crate) fn adapt(mut sent: FromMaster, version: Option<&str>) -> FromMaster {
    let Some(Message::Order(order)) = &mut sent.message else {
        return sent;
    };
    let tasks = match &mut order.order {
        Some(Order::Launch(launch)) => launch.task.as_mut_slice(),
        Some(Order::LaunchGroup(launch)) => {
            let tasks = launch.group.as_mut().map(|it| it.tasks.as_mut_slice());
            tasks.unwrap_or_default()
        }
        _ => return sent,
    };
    if !version.is_some_and(release::is_supported) {
        let containers = tasks.iter_mut().filter_map(|it| it.container.as_mut());
        containers.for_each(slurm::fill);
    }
    sent
}

fn value_in<'a>(user_agent: &'a str, prefix: &str) -> Option<&'a str> {
    user_agent.split_once(prefix)?.1.split([')', ';']).next()
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::session::{self, Launch};
    use caprock_proto::mesos::v1::Volume;

    use super::*;

    fn launch(text: &'static str) -> FromMaster {
        let mut file = Volume {
            container_path: slurm::PROLOGUE.to_owned(),
            ..Volume::default()
        };
        let secret = file
            .source
            .get_or_insert_default()
            .secret
            .get_or_insert_default();
        secret.value.get_or_insert_default().data = text.into();
        let mut launch = Launch::default();
        let task = launch.task.get_or_insert_default();
        task.container.get_or_insert_default().volumes.push(file);
        let order = Some(Order::Launch(launch));
        FromMaster {
            message: Some(Message::Order(session::Order { order })),
            ..FromMaster::default()
        }
    }

    #[test]
    fn only_mesos_and_outdated_agents_receive_the_shell_code_of_scripts() {
        for (version, expected) in [
            (None, slurm::FILES[0].1),
            (Some("0.6.0 (confines=0)"), slurm::FILES[0].1),
            (Some(release::PREVIOUS), slurm::PLACEHOLDER),
        ] {
            assert_eq!(adapt(launch(slurm::PLACEHOLDER), version), launch(expected));
        }
    }
}
