//! A canonical description of an agent and what it runs. The master and the agent each compute its
//! digest, and equal digests prove that they agree. Task states are excluded, because the agent
//! resends every unacknowledged update anyway.

use std::collections::{BTreeMap, BTreeSet};

use caprock_proto::Protobuf;
use caprock_proto::caprock::session::Attach;
use caprock_proto::mesos::v1::{AgentInfo, FrameworkInfo};
use sha2::{Digest as _, Sha256};

use crate::{AgentCapabilities, AgentId, Resources};

/// The version of the canonical form. Digests of different versions never match, so the agent falls
/// back to a full report.
const FORM: u64 = 1;

/// The inventory of one agent. Equal inventories have equal digests, regardless of insertion order.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Inventory<'a> {
    pub agent_id: &'a str,
    /// The agent's info, with or without its ID.
    pub info: Option<&'a AgentInfo>,
    pub version: &'a str,
    pub address: &'a str,
    pub registration_id: &'a str,
    pub capabilities: AgentCapabilities,
    /// The agent's total resources after operations.
    pub resources: Resources,
    /// Frameworks that have something on the agent, by id.
    pub frameworks: BTreeMap<&'a str, &'a FrameworkInfo>,
    /// Custom and default executors: framework id, executor id.
    pub executors: BTreeSet<(&'a str, &'a str)>,
    /// Tasks, as framework ID, task ID and the log index of the launch.
    pub tasks: BTreeSet<(&'a str, &'a str, u64)>,
    /// Uuids of operations that are not acknowledged.
    pub operations: BTreeSet<Vec<u8>>,
}

impl<'a> Inventory<'a> {
    /// Builds the inventory from an agent's report.
    pub fn of(attach: &'a Attach) -> Self {
        let described = attach.info.as_ref().map(|info| &info.resources);
        let resources = match attach.checkpointed_resources.is_empty() {
            true => described.map_or(&[][..], |described| described),
            false => &attach.checkpointed_resources,
        };
        let infos = attach.frameworks.iter().filter_map(|f| f.info.as_ref());
        let executors = attach.executors.iter().filter_map(|info| {
            let framework = info.framework_id.as_ref()?;
            Some((framework.value.as_str(), info.executor_id.value.as_str()))
        });
        let tasks = attach.tasks.iter().filter_map(|task| {
            let id = &task.info.as_ref()?.task_id.value;
            Some((task.framework_id.as_str(), id.as_str(), task.launch_index))
        });
        Self {
            agent_id: &attach.agent_id,
            info: attach.info.as_ref(),
            version: &attach.version,
            address: &attach.address,
            registration_id: &attach.registration_id,
            capabilities: AgentCapabilities::from(&attach.capabilities[..]),
            // An agent with invalid resources will not match any digest.
            resources: Resources::from_protos(resources).unwrap_or_default(),
            frameworks: infos
                .filter_map(|info| Some((info.id.as_ref()?.value.as_str(), info)))
                .collect(),
            executors: executors.collect(),
            tasks: tasks.collect(),
            operations: attach
                .applied_operations
                .iter()
                .map(|uuid| uuid.to_vec())
                .collect(),
        }
    }

    /// Computes the SHA-256 of the canonical form.
    pub fn digest(&self) -> [u8; 32] {
        let mut form = Form::default();
        form.number(FORM);
        let mut info = self.info.cloned().unwrap_or_default();
        info.id = Some(AgentId::from(self.agent_id).to_proto());
        form.message(&info);
        for text in [
            self.agent_id,
            self.version,
            self.address,
            self.registration_id,
        ] {
            form.bytes(text.as_bytes());
        }
        form.messages(&self.capabilities.to_protos());
        form.messages(&self.resources.unallocated().to_protos());
        form.number(self.frameworks.len() as u64);
        for (id, info) in &self.frameworks {
            form.bytes(id.as_bytes());
            form.message(*info);
        }
        form.number(self.executors.len() as u64);
        for (framework, executor) in &self.executors {
            form.bytes(framework.as_bytes());
            form.bytes(executor.as_bytes());
        }
        form.number(self.tasks.len() as u64);
        for (framework, task, launch_index) in &self.tasks {
            form.bytes(framework.as_bytes());
            form.bytes(task.as_bytes());
            form.number(*launch_index);
        }
        form.number(self.operations.len() as u64);
        for uuid in &self.operations {
            form.bytes(uuid);
        }
        form.sha.finalize().into()
    }
}

/// Hashes length-prefixed fields, so that different inventories have different encodings.
#[derive(Default)]
struct Form {
    sha: Sha256,
    buffer: Vec<u8>,
}

impl Form {
    fn number(&mut self, number: u64) {
        self.sha.update(number.to_be_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.sha.update(bytes);
    }

    fn message(&mut self, message: &impl Protobuf) {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        message.write_protobuf(&mut buffer);
        self.bytes(&buffer);
        self.buffer = buffer;
    }

    fn messages<M: Protobuf>(&mut self, messages: &[M]) {
        self.number(messages.len() as u64);
        for message in messages {
            self.message(message);
        }
    }
}

#[cfg(test)]
mod tests;
