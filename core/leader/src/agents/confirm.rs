//! Fast reregistration. A returning agent first sends only a digest of its state. If the digest
//! matches the log, ignoring launches that this leader has not delivered yet, nothing needs to be
//! compared or committed. Otherwise the agent must send a full report.

use std::collections::BTreeSet;

use caprock_model::{AgentId, ExecutorId, FrameworkId, Inventory, TaskId};
use caprock_proto::caprock::session::{AttachFully, Confirm, from_master};
use caprock_proto::mesos::v1::AgentInfo;
use caprock_registry::{Agent, Registry};

use crate::agents::resync::{LaunchLimit, Report, awaits_launch};
use crate::context::StepContext;
use crate::input::AgentSessionId;
use crate::metrics;
use crate::state::LeaderState;

/// Launches that are in the log but cannot have reached the agent yet.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Unseen {
    pub tasks: BTreeSet<(FrameworkId, TaskId)>,
    /// Executors that these tasks will start.
    pub executors: BTreeSet<(FrameworkId, ExecutorId)>,
}

impl Unseen {
    /// Collects the launches accepted since the election. They are sent only after the agent
    /// attaches.
    fn since(registry: &Registry, known: &Agent, limit: LaunchLimit) -> Self {
        let mut unseen = Self::default();
        let mut seen = BTreeSet::new();
        for (framework, id) in &known.tasks {
            let Some(task) = registry.task(framework, id) else {
                continue;
            };
            let executor = (framework.clone(), task.executor_id.clone());
            if task.launch_index > limit.election.index && awaits_launch(task, limit) {
                unseen.tasks.insert((framework.clone(), id.clone()));
                unseen.executors.insert(executor);
            } else {
                seen.insert(executor);
            }
        }
        unseen.executors.retain(|executor| !seen.contains(executor));
        unseen
    }
}

impl LeaderState {
    pub(crate) fn confirm(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        confirm: &Confirm,
    ) {
        if !self.agents.is_linked(session) {
            return;
        }
        if self.is_other_leadership(confirm.term, confirm.serial) {
            return cx.metrics.count(metrics::DROPPED_MESSAGES);
        }
        let agent = AgentId::from(confirm.agent_id.as_str());
        if self.agents.has_replaced(&agent, session) {
            return self.ask_again(cx, session);
        }
        let Some(unseen) = self.agree(cx, &agent, &confirm.digest) else {
            cx.metrics.count(metrics::DIGESTS_THAT_DIFFER);
            let fully = from_master::Message::AttachFully(AttachFully {});
            return cx.to_agent(session, fully);
        };
        self.agents.assign(session, &agent);
        self.agents.peer_or_new(&agent).attaching = None;
        cx.metrics.count(metrics::ATTACHED_BY_DIGEST);
        cx.metrics.count(metrics::AGENT_REREGISTRATIONS);
        self.resync(cx, session, &agent, &Report::Digest(&unseen), &[]);
    }

    /// Returns the undelivered launches if they are the only difference between the digest and the
    /// log.
    fn agree(&self, cx: &StepContext<'_>, agent: &AgentId, digest: &[u8]) -> Option<Unseen> {
        let registry = cx.registry;
        let known = registry.agent(agent).filter(|known| known.is_reachable())?;
        if known.is_mesos() || registry.awaits_report(agent) {
            return None;
        }
        let hostname = &known.info.hostname;
        if registry.maintenance().forbids(hostname, &known.address) {
            return None;
        }
        // A pending proposal may change the state that the digest is compared with.
        let peer = self.agents.peer(agent);
        if peer.is_some_and(|peer| peer.removing || peer.attachments > 0) {
            return None;
        }
        let (info, nothing) = (known.whole_info(), Unseen::default());
        let agrees =
            |unseen: &Unseen| inventory(registry, known, &info, unseen).digest()[..] == *digest;
        if agrees(&nothing) {
            return Some(nothing);
        }
        let unseen = Unseen::since(registry, known, self.launch_limit(cx));
        (unseen != nothing && agrees(&unseen)).then_some(unseen)
    }
}

/// Builds the agent's inventory from the log.
fn inventory<'a>(
    registry: &'a Registry,
    known: &'a Agent,
    info: &'a AgentInfo,
    unseen: &Unseen,
) -> Inventory<'a> {
    let mut inventory = Inventory {
        agent_id: known.id.as_str(),
        info: Some(info),
        version: &known.version,
        address: &known.address,
        registration_id: &known.registration_id,
        capabilities: known.capabilities,
        resources: known.total.clone(),
        operations: known
            .operations
            .keys()
            .map(|uuid| uuid.to_bytes().to_vec())
            .collect(),
        ..Inventory::default()
    };
    let tasks = known.tasks.iter().filter(|key| !unseen.tasks.contains(key));
    for (framework, task) in tasks {
        let Some(framework) = registry.framework(framework) else {
            continue;
        };
        inventory
            .frameworks
            .insert(framework.id.as_str(), &*framework.info);
        if let Some(task) = framework.task(task) {
            let key = (framework.id.as_str(), task.id.as_str(), task.launch_index);
            inventory.tasks.insert(key);
        }
    }
    let executors = known.executors.keys();
    for key in executors.filter(|key| !unseen.executors.contains(key)) {
        let (framework, executor) = key;
        inventory
            .executors
            .insert((framework.as_str(), executor.as_str()));
        if let Some(framework) = registry.framework(framework) {
            inventory
                .frameworks
                .insert(framework.id.as_str(), &*framework.info);
        }
    }
    inventory
}
