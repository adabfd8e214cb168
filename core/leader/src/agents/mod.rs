//! What the leader knows of agents beyond the registry: their streams, whether they are
//! attached, and which of their resources are on their way through the log.

pub(crate) mod attach;
pub(crate) mod confirm;
pub(crate) mod drains;
pub(crate) mod liveness;
pub(crate) mod machines;
mod news;
mod orphans;
pub(crate) mod pacing;
pub(crate) mod removal;
pub(crate) mod removal_limit;
pub(crate) mod removal_reason;
pub(crate) mod resync;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use caprock_model::{AgentId, Millis, Resources};
use caprock_proto::caprock::session::{Attach, Fenced, Hello, from_agent};
use caprock_proto::mesos::v1::MasterInfo;
use caprock_registry::{Agent, Map, Operation, OperationUuid, Registry};
use rpds::RedBlackTreeMapSync;

use crate::agents::liveness::Pings;
use crate::context::StepContext;
use crate::input::{AgentSessionId, ProposalId};
use crate::metrics;
use crate::state::LeaderState;

/// Whether an agent is attached to this leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// Known from the log, but it has not attached in this leadership.
    Recovered,
    /// It takes orders on this stream.
    Attached(AgentSessionId),
    /// Its stream broke.
    Disconnected {
        since: Millis,
        /// Whether the tasks of frameworks without checkpoints have been given up.
        tasks_lost: bool,
    },
}

/// One agent of the registry.
#[derive(Debug)]
pub(crate) struct Peer {
    pub presence: Presence,
    pub pings: Pings,
    /// Resources of launches that are on their way through the log.
    pub holds: BTreeMap<ProposalId, Resources>,
    /// Its removal or unreachability is on its way through the log.
    pub removing: bool,
    /// Its attachment is on its way through the log, for this stream.
    pub attaching: Option<AgentSessionId>,
    /// The last stream that has said to be its own.
    stream: Option<AgentSessionId>,
    /// It was registered in this leadership, and has not attached yet.
    pub is_new: bool,
    /// How many attachments are on their way, those of streams that ended included.
    pub attachments: u32,
    /// An Attach that came while its removal was on its way.
    pub deferred: Option<(AgentSessionId, Box<Attach>)>,
    /// The operations on it when its removal was decided.
    pub leaving_operations: Map<OperationUuid, Arc<Operation>>,
    /// What frameworks must learn when it has attached.
    pub news: news::News,
}

impl Peer {
    fn new() -> Self {
        Self {
            presence: Presence::Recovered,
            pings: Pings::default(),
            holds: BTreeMap::new(),
            removing: false,
            attaching: None,
            stream: None,
            is_new: false,
            attachments: 0,
            deferred: None,
            leaving_operations: Map::new_sync(),
            news: news::News::default(),
        }
    }
}

/// One open stream.
#[derive(Debug, Default)]
struct Link {
    /// The agent that attached, or is attaching, on it.
    agent: Option<AgentId>,
    /// Its turn to attach has not come.
    waits: bool,
}

/// All agents and their streams.
#[derive(Debug, Default)]
pub(crate) struct Agents {
    /// host:port of this leader, as they are told.
    pub leader_address: String,
    peers: BTreeMap<AgentId, Peer>,
    links: BTreeMap<AgentSessionId, Link>,
    /// The links that have an agent, by that agent.
    assigned: BTreeSet<(AgentId, AgentSessionId)>,
    /// The agents of the registry by their address.
    by_address: BTreeMap<String, AgentId>,
    /// First registrations on their way through the log, with the stream that asked last.
    pub admitting: BTreeMap<String, (AgentSessionId, Box<Attach>)>,
    connected: RedBlackTreeMapSync<AgentId, ()>,
    attached_at: RedBlackTreeMapSync<AgentId, Millis>,
    /// What may have changed since the allocator looked last.
    touched: BTreeSet<AgentId>,
    /// How many peers have not attached in this leadership.
    unconfirmed: usize,
}

impl Agents {
    pub fn new(master: &MasterInfo) -> Self {
        let address = master.address.as_ref();
        let host = address.and_then(|address| address.ip.as_ref().or(address.hostname.as_ref()));
        let leader_address = host.map(|host| format!("{host}:{}", master.port));
        Self {
            leader_address: leader_address.unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Begins with the agents of the registry.
    pub fn recover(&mut self, registry: &Registry) {
        for agent in registry.agents() {
            self.index(agent);
            if agent.is_reachable() {
                self.peer_or_new(&agent.id);
            }
        }
    }

    /// Enters an agent into the index.
    pub fn index(&mut self, agent: &Agent) {
        self.by_address
            .insert(agent.address.to_string(), agent.id.clone());
    }

    pub fn by_address(&self, address: &str) -> Option<&AgentId> {
        self.by_address.get(address)
    }

    pub fn peer(&self, agent: &AgentId) -> Option<&Peer> {
        self.peers.get(agent)
    }

    pub fn peer_mut(&mut self, agent: &AgentId) -> Option<&mut Peer> {
        self.touch(agent);
        self.peers.get_mut(agent)
    }

    /// The pings of an agent.
    pub fn pings_mut(&mut self, agent: &AgentId) -> Option<&mut Pings> {
        Some(&mut self.peers.get_mut(agent)?.pings)
    }

    pub fn touched(&self) -> &BTreeSet<AgentId> {
        &self.touched
    }

    pub fn take_touched(&mut self) -> BTreeSet<AgentId> {
        std::mem::take(&mut self.touched)
    }

    /// The allocator has to look at the agent again.
    pub fn touch(&mut self, agent: &AgentId) {
        if !self.touched.contains(agent) {
            self.touched.insert(agent.clone());
        }
    }

    pub fn peer_or_new(&mut self, agent: &AgentId) -> &mut Peer {
        self.touch(agent);
        self.peers.entry(agent.clone()).or_insert_with(|| {
            self.unconfirmed += 1;
            Peer::new()
        })
    }

    pub fn peers(&self) -> impl Iterator<Item = (&AgentId, &Peer)> {
        self.peers.iter()
    }

    pub fn count(&self) -> usize {
        self.peers.len()
    }

    /// All agents, beginning after this one.
    pub fn around(&self, last: &AgentId) -> impl Iterator<Item = &AgentId> {
        let after = self.peers.range::<AgentId, _>((Excluded(last), Unbounded));
        after
            .chain(self.peers.range::<AgentId, _>(..=last))
            .map(|(id, _)| id)
    }

    /// The pings of all agents that are not being removed.
    pub fn all_pings_mut(&mut self) -> impl Iterator<Item = (&AgentId, Presence, &mut Pings)> {
        let staying = self.peers.iter_mut().filter(|(_, peer)| !peer.removing);
        staying.map(|(id, peer)| (id, peer.presence, &mut peer.pings))
    }

    /// The streams of agents that may attach by now, with who attached on them.
    pub fn links(&self) -> impl Iterator<Item = (AgentSessionId, Option<&AgentId>)> {
        self.links
            .iter()
            .filter(|(_, link)| !link.waits)
            .map(|(session, link)| (*session, link.agent.as_ref()))
    }

    pub fn is_linked(&self, session: AgentSessionId) -> bool {
        self.links.contains_key(&session)
    }

    /// Takes up a stream that waits for its turn; false if it does so already.
    fn open(&mut self, session: AgentSessionId, agent: &str) -> bool {
        if let Some(peer) = self.peers.get_mut(agent) {
            peer.stream = Some(session);
        }
        !std::mem::replace(&mut self.links.entry(session).or_default().waits, true)
    }

    /// False if the stream has ended meanwhile.
    fn end_wait(&mut self, session: AgentSessionId) -> bool {
        let link = self.links.get_mut(&session);
        link.is_some_and(|link| std::mem::take(&mut link.waits))
    }

    /// The stream of an agent that still waits for its turn after an election.
    pub fn waiting_session(&self, agent: &AgentId) -> Option<AgentSessionId> {
        let session = self.peers.get(agent)?.stream?;
        let link = self.links.get(&session)?;
        (link.waits && link.agent.is_none()).then_some(session)
    }

    /// Forgets a stream; the agent that was on it.
    pub fn close(&mut self, session: AgentSessionId) -> Option<AgentId> {
        let key = (self.links.remove(&session)?.agent?, session);
        self.assigned.remove(&key);
        Some(key.0)
    }

    /// Says whose stream this is.
    pub fn assign(&mut self, session: AgentSessionId, agent: &AgentId) {
        if let Some(link) = self.links.get_mut(&session) {
            if let Some(former) = link.agent.replace(agent.clone()) {
                self.assigned.remove(&(former, session));
            }
            self.assigned.insert((agent.clone(), session));
        }
    }

    /// The agent that is attached on this stream.
    pub fn attached_on(&self, session: AgentSessionId) -> Option<&AgentId> {
        let agent = self.links.get(&session)?.agent.as_ref()?;
        let attached = self.peers.get(agent)?.presence == Presence::Attached(session);
        attached.then_some(agent)
    }

    pub fn attached_session(&self, agent: &AgentId) -> Option<AgentSessionId> {
        match self.peers.get(agent)?.presence {
            Presence::Attached(session) => Some(session),
            Presence::Recovered | Presence::Disconnected { .. } => None,
        }
    }

    /// Whether the agent has spoken on a later stream since. It has one at a time, so what comes
    /// out of this one was on its way for long.
    pub fn has_replaced(&self, agent: &AgentId, session: AgentSessionId) -> bool {
        let Some(peer) = self.peers.get(agent) else {
            return false;
        };
        let deferred = peer.deferred.as_ref().map(|(session, _)| *session);
        let streams = [self.attached_session(agent), peer.attaching, deferred];
        streams.into_iter().flatten().any(|later| session < later)
    }

    pub fn set_presence(&mut self, agent: &AgentId, presence: Presence) {
        match presence {
            Presence::Attached(_) => self.connected.insert_mut(agent.clone(), ()),
            Presence::Recovered | Presence::Disconnected { .. } => {
                self.connected.remove_mut(agent);
            }
        }
        let peer = self.peer_or_new(agent);
        let before = std::mem::replace(&mut peer.presence, presence);
        self.unconfirmed -= usize::from(before == Presence::Recovered);
        self.unconfirmed += usize::from(presence == Presence::Recovered);
    }

    /// The shared volumes that launches on their way to an agent use.
    pub fn volumes_held_on(&self, agent: &AgentId) -> Resources {
        let holds = self.peers.get(agent).map(|peer| peer.holds.values());
        let held = holds.into_iter().flatten().map(Resources::shared);
        held.fold(Resources::new(), |sum, next| sum + &next)
    }

    /// Forgets an agent that left; its stream stays open without it.
    pub fn remove(&mut self, agent: &AgentId) -> Option<Peer> {
        self.connected.remove_mut(agent);
        self.attached_at.remove_mut(agent);
        self.touch(agent);
        let first = (agent.clone(), AgentSessionId(0));
        while let Some(key) = self.assigned.range(&first..).next().cloned()
            && key.0 == *agent
        {
            self.assigned.remove(&key);
            if let Some(link) = self.links.get_mut(&key.1) {
                link.agent = None;
            }
        }
        let removed = self.peers.remove(agent)?;
        self.unconfirmed -= usize::from(removed.presence == Presence::Recovered);
        Some(removed)
    }

    /// Notes when an agent attached. The first time is when it was registered, if that was in this
    /// leadership.
    pub fn note_attached(&mut self, agent: &Agent, now: Millis) {
        let is_new = std::mem::take(&mut self.peer_or_new(&agent.id).is_new);
        let at = if is_new { agent.registered_at } else { now };
        self.attached_at.insert_mut(agent.id.clone(), at);
    }

    pub fn attached_at(&self) -> &RedBlackTreeMapSync<AgentId, Millis> {
        &self.attached_at
    }

    pub fn connected(&self) -> &RedBlackTreeMapSync<AgentId, ()> {
        &self.connected
    }

    /// Whether it may be offered: attached, and not being removed or changed.
    pub fn is_active(&self, agent: &AgentId) -> bool {
        self.peers.get(agent).is_some_and(|peer| {
            let attached = matches!(peer.presence, Presence::Attached(_));
            attached && !peer.removing && peer.attachments == 0
        })
    }

    /// Whether it is expected to attach: it has not yet in this leadership, or is doing so, and is
    /// not being removed.
    pub fn is_returning(&self, agent: &AgentId) -> bool {
        self.peers.get(agent).is_some_and(|peer| {
            let recovered = peer.presence == Presence::Recovered;
            !peer.removing && (recovered || peer.attaching.is_some())
        })
    }

    /// How many agents have not attached in this leadership.
    pub fn unconfirmed(&self) -> usize {
        self.unconfirmed
    }

    pub fn contradictions(&self) -> Vec<String> {
        let mut found = Vec::new();
        let recovered = |peer: &&Peer| peer.presence == Presence::Recovered;
        if self.peers.values().filter(recovered).count() != self.unconfirmed {
            found.push("the count of unconfirmed agents is wrong".to_owned());
        }
        let links = self.links.iter();
        let assigned = links.filter_map(|(session, link)| Some((link.agent.clone()?, *session)));
        if assigned.collect::<BTreeSet<_>>() != self.assigned {
            found.push("the index of agent streams is inconsistent".to_owned());
        }
        for (agent, peer) in &self.peers {
            let attached = matches!(peer.presence, Presence::Attached(_));
            if attached != self.connected.contains_key(agent) {
                found.push(format!("the view of agent {agent} is stale"));
            }
            if let Presence::Attached(session) = peer.presence
                && self.attached_on(session) != Some(agent)
            {
                found.push(format!(
                    "agent {agent} is attached on another agent's stream"
                ));
            }
        }
        found
    }
}

impl LeaderState {
    /// A stream opened: the agent learns who leads, when its turn has come.
    pub(crate) fn agent_connected(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        hello: &Hello,
    ) {
        if hello.highest_term > self.term {
            let text = format!(
                "Agent {} at {} has seen term {}, which is newer than this leader's term {}",
                hello.agent_id, hello.hostname, hello.highest_term, self.term
            );
            cx.warn(text);
        }
        if self.agents.open(session, &hello.agent_id) {
            self.wait_for_turn(cx, session);
        }
    }

    pub(crate) fn agent_message(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        message: from_agent::Message,
    ) {
        use from_agent::Message;

        let message = match message {
            Message::Hello(hello) => return self.agent_connected(cx, session, &hello),
            Message::Attach(attach) => return self.attach(cx, session, attach),
            Message::Confirm(confirm) => return self.confirm(cx, session, &confirm),
            Message::Fenced(fenced) => return self.fenced_off(cx, session, fenced),
            message => message,
        };
        // What an agent says before it is attached, or on a stream that it has replaced,
        // it says again after it attached.
        let Some(agent) = self.agents.attached_on(session).cloned() else {
            return cx.metrics.count(metrics::DROPPED_MESSAGES);
        };
        match message {
            // The log would not take it. The agent sends it again when it has returned.
            Message::Update(_) | Message::OperationUpdate(_)
                if !removal::is_present(cx, &agent) =>
            {
                cx.metrics.count(metrics::DROPPED_MESSAGES);
            }
            Message::Update(update) => self.task_handler().status_update(cx, &agent, update),
            Message::ExecutorMessage(message) => {
                self.task_handler().executor_message(cx, &agent, message);
            }
            Message::ExecutorExited(exited) => {
                self.task_handler().executor_exited(cx, &agent, &exited);
            }
            Message::Pong(_) => self.pong(&agent),
            Message::Unregister(_) => self.unregister(cx, &agent),
            Message::OperationUpdate(update) => self
                .operation_handler()
                .operation_update(cx, &agent, update),
            Message::Hello(_) | Message::Attach(_) | Message::Confirm(_) | Message::Fenced(_) => {}
        }
    }

    /// An agent has obeyed a later leader, so it counts as disconnected here. This leader learns
    /// from the log that it is deposed.
    fn fenced_off(&mut self, cx: &mut StepContext<'_>, session: AgentSessionId, fenced: Fenced) {
        cx.metrics.count(metrics::FENCED_ORDERS);
        let agent = self.agents.attached_on(session).cloned();
        let name = agent.as_ref().map_or("?", |agent| agent.as_str());
        cx.warn(format!(
            "Agent {name} rejected a message of term {} (epoch {}) because it has seen term {} \
             (epoch {}). If this persists, the cluster was recovered elsewhere: shut down one of \
             the two clusters",
            fenced.order_term, fenced.order_epoch, fenced.highest_term, fenced.highest_epoch
        ));
        if let Some(agent) = agent.filter(|_| fenced.order_term == self.term) {
            self.detached(cx, &agent);
        }
    }

    /// A stream ended. What was offered of the agent is void; its tasks run on.
    pub(crate) fn agent_disconnected(&mut self, cx: &mut StepContext<'_>, session: AgentSessionId) {
        let attached = self.agents.attached_on(session).is_some();
        let Some(agent) = self.agents.close(session) else {
            return;
        };
        if let Some(peer) = self.agents.peer_mut(&agent)
            && peer.attaching == Some(session)
        {
            peer.attaching = None;
        }
        if attached {
            self.detached(cx, &agent);
        }
    }

    fn detached(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        cx.info(format!("Agent {agent} disconnected"));
        let presence = Presence::Disconnected {
            since: cx.now,
            tasks_lost: false,
        };
        self.agents.set_presence(agent, presence);
        self.offer_handler().rescind_of_agent(cx, agent);
        self.arm_disconnect_deadlines(cx, agent);
    }
}
