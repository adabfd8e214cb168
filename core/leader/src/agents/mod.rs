//! The leader's in-memory state for agents: their streams, whether they are attached, and the
//! resources held by their uncommitted launches.

pub(crate) mod adoption;
pub(crate) mod attach;
pub(crate) mod confirm;
mod contact;
pub(crate) mod drains;
mod health;
mod impostors;
mod in_sync;
pub(crate) mod liveness;
pub(crate) mod machines;
mod news;
mod orphans;
pub(crate) mod pacing;
pub(crate) mod removal;
pub(crate) mod removal_limit;
pub(crate) mod removal_reason;
mod reservations;
pub(crate) mod resync;
mod vacating;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use caprock_model::log_line::LogLine;
use caprock_model::{AgentId, Millis, Resources, release};
use caprock_proto::caprock::session::{Attach, Fenced, Health, Hello, from_agent};
use caprock_proto::mesos::v1::MasterInfo;
use caprock_registry::{Agent, JournalMark, Map, Operation, OperationUuid, Registry};
use rpds::RedBlackTreeMapSync;

use crate::agents::liveness::Pings;
use crate::context::StepContext;
use crate::input::{AgentSessionId, ProposalId};
use crate::metrics;
use crate::state::LeaderState;

const FENCED: &str = "agent rejected a message from an outdated leader; if this persists, the \
                      cluster was recovered elsewhere and one of the two must be shut down";

/// Whether an agent is attached to this leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The agent is in the log but has not attached in this term.
    Recovered,
    /// The agent receives orders on this stream.
    Attached(AgentSessionId),
    /// The agent's stream broke.
    Disconnected {
        since: Millis,
        /// Whether the tasks of non-checkpointing frameworks have been marked lost.
        tasks_lost: bool,
    },
}

/// The leader's state for one agent in the registry.
#[derive(Debug)]
pub(crate) struct Peer {
    pub presence: Presence,
    pub pings: Pings,
    contact: contact::Contact,
    /// Resources held by uncommitted launches.
    pub holds: BTreeMap<ProposalId, Resources>,
    /// Whether a proposal to remove the agent or mark it unreachable is pending.
    pub removing: bool,
    /// The stream whose attachment is waiting to be committed.
    pub attaching: Option<AgentSessionId>,
    /// Whether the agent was reachable in the registry at the election.
    pub predates_election: bool,
    /// Whether the agent first registered in this term and has not attached yet.
    pub is_new: bool,
    /// The number of pending attachments, including those of closed streams.
    pub attachments: u32,
    /// An Attach message that waits for the agent's removal: its own, or that of its successor.
    pub deferred: Option<(AgentSessionId, Box<Attach>)>,
    /// The agent's operations at the time its removal was proposed.
    pub leaving_operations: Map<OperationUuid, Arc<Operation>>,
    /// The changes to report to frameworks once the agent has attached.
    pub news: news::News,
    /// The last operation that the agent could not apply.
    failed_operation: Option<OperationUuid>,
}

impl Peer {
    fn new() -> Self {
        Self {
            presence: Presence::Recovered,
            pings: Pings::default(),
            contact: contact::Contact::default(),
            holds: BTreeMap::new(),
            removing: false,
            attaching: None,
            predates_election: false,
            is_new: false,
            attachments: 0,
            deferred: None,
            leaving_operations: Map::new_sync(),
            news: news::News::default(),
            failed_operation: None,
        }
    }
}

/// One open stream.
#[derive(Debug, Default)]
struct Link {
    /// The agent's ID in its `Hello`, or its host name if it had not been admitted yet.
    name: Arc<str>,
    /// The agent that attached, or is attaching, on it.
    agent: Option<AgentId>,
    /// Whether the stream is still waiting for its turn to attach.
    waits: bool,
    /// Whether the stream was opened while this member was a follower.
    predates_election: bool,
    /// Whether its agent is older than the previous release.
    is_outdated: bool,
    /// The problems last reported on it.
    health: Option<Arc<Health>>,
    /// The agent that reported on it that it is in sync with the log.
    in_sync: Option<AgentId>,
}

/// All agents and their streams.
#[derive(Debug, Default)]
pub(crate) struct Agents {
    /// The `host:port` address of this leader, as sent to agents.
    pub leader_address: String,
    peers: BTreeMap<AgentId, Peer>,
    links: BTreeMap<AgentSessionId, Link>,
    /// The most recent link of each name. It only decides which link is asked to attach early.
    named: BTreeMap<Arc<str>, AgentSessionId>,
    /// An index of links by their agent.
    assigned: BTreeSet<(AgentId, AgentSessionId)>,
    /// The agents of the registry by their address.
    by_address: BTreeMap<String, AgentId>,
    /// Uncommitted first registrations, each with the stream that requested it most recently.
    pub admitting: BTreeMap<String, (AgentSessionId, Box<Attach>)>,
    /// The agents that are in sync and have not attached in this term, with their streams.
    in_sync: BTreeMap<AgentId, AgentSessionId>,
    /// See [`LeaderView::waiting_agents`](crate::LeaderView::waiting_agents).
    waiting: RedBlackTreeMapSync<AgentId, AgentSessionId>,
    /// The peers that are attached or in sync.
    connected: RedBlackTreeMapSync<AgentId, ()>,
    attached_at: RedBlackTreeMapSync<AgentId, Millis>,
    health: Map<AgentId, Arc<Health>>,
    /// Agents that may have changed since the last allocation run.
    touched: BTreeSet<AgentId>,
    /// The number of peers that have not attached in this term.
    unconfirmed: usize,
    /// The peers that were not known to be reachable in the registry at the journal position
    /// `swept`.
    doubtful: BTreeSet<AgentId>,
    swept: JournalMark,
    /// The agents on machines that are down, each with the time by which its jobs have to stop.
    pub vacating: BTreeMap<AgentId, Millis>,
    pub drains: drains::Drains,
}

impl Agents {
    pub fn set_leader(&mut self, master: &MasterInfo) {
        let address = master.address.as_ref();
        let host = address.and_then(|address| address.ip.as_ref().or(address.hostname.as_ref()));
        let leader_address = host.map(|host| format!("{host}:{}", master.port));
        self.leader_address = leader_address.unwrap_or_default();
    }

    /// Makes the peers of a standby match the registry, in which only these agents have changed.
    pub fn recover(
        &mut self,
        before: Option<&Registry>,
        registry: &Registry,
        changed: &BTreeSet<AgentId>,
    ) {
        for id in changed {
            let (old, new) = (before.and_then(|it| it.agent(id)), registry.agent(id));
            if old.map(|it| &it.address) != new.map(|it| &it.address) {
                if let Some(old) = old.filter(|old| self.by_address(&old.address) == Some(id)) {
                    self.by_address.remove(&*old.address);
                }
                new.into_iter().for_each(|agent| self.index(agent));
            }
            match new.is_some_and(|agent| agent.is_reachable()) {
                true => self.peer_or_new(id).predates_election = true,
                false => drop(self.remove(id)),
            }
            self.update_connected(id);
        }
        self.doubtful.clear();
        self.swept = registry.journal_mark();
    }

    /// Adds an agent to the address index.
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

    /// Returns an agent's ping state.
    pub fn pings_mut(&mut self, agent: &AgentId) -> Option<&mut Pings> {
        Some(&mut self.peers.get_mut(agent)?.pings)
    }

    pub fn touched(&self) -> &BTreeSet<AgentId> {
        &self.touched
    }

    pub fn take_touched(&mut self) -> BTreeSet<AgentId> {
        std::mem::take(&mut self.touched)
    }

    /// Marks the agent as changed for the next allocation run.
    pub fn touch(&mut self, agent: &AgentId) {
        if !self.touched.contains(agent) {
            self.touched.insert(agent.clone());
        }
    }

    pub fn peer_or_new(&mut self, agent: &AgentId) -> &mut Peer {
        self.touch(agent);
        self.peers.entry(agent.clone()).or_insert_with(|| {
            self.unconfirmed += 1;
            self.doubtful.insert(agent.clone());
            Peer::new()
        })
    }

    pub fn peers(&self) -> impl Iterator<Item = (&AgentId, &Peer)> {
        self.peers.iter()
    }

    /// Returns the peers that are missing or unreachable in the registry although no proposal for
    /// them is pending. Only agents that have changed since the last call are looked up.
    pub fn stale(&mut self, registry: &Registry) -> Vec<AgentId> {
        match registry.changes_since(self.swept) {
            Some(changes) => self.doubtful.extend(changes.agents),
            None => self.doubtful = self.peers.keys().cloned().collect(),
        }
        self.swept = registry.journal_mark();
        self.doubtful.retain(|id| {
            let is_reachable = registry.agent(id).is_some_and(|agent| agent.is_reachable());
            !is_reachable && self.peers.contains_key(id)
        });
        let is_idle = |peer: &Peer| !peer.removing && peer.attachments == 0;
        let doubtful = self.doubtful.iter();
        let stale = doubtful.filter(|id| self.peers.get(*id).is_some_and(is_idle));
        stale.cloned().collect()
    }

    /// Iterates over the connected agents, starting after `last` and wrapping around.
    pub fn around(&self, last: &AgentId) -> impl Iterator<Item = &AgentId> {
        let after = self.connected.range((Excluded(last.clone()), Unbounded));
        after
            .chain(self.connected.range(..=last.clone()))
            .map(|(id, _)| id)
    }

    /// Iterates over the ping state of all agents that are not being removed.
    pub fn all_pings_mut(&mut self) -> impl Iterator<Item = (&AgentId, Presence, &mut Pings)> {
        let staying = self.peers.iter_mut().filter(|(_, peer)| !peer.removing);
        staying.map(|(id, peer)| (id, peer.presence, &mut peer.pings))
    }

    /// Iterates over the streams that are allowed to attach, each with its agent if it has one.
    pub fn links(&self) -> impl Iterator<Item = (AgentSessionId, Option<&AgentId>)> {
        self.links
            .iter()
            .filter(|(_, link)| !link.waits)
            .map(|(session, link)| (*session, link.agent.as_ref()))
    }

    pub fn is_linked(&self, session: AgentSessionId) -> bool {
        self.links.contains_key(&session)
    }

    /// Adds a stream that must wait for its turn. Returns false if the stream is already known.
    pub fn open(&mut self, session: AgentSessionId, hello: &Hello) -> bool {
        let link = self.links.entry(session).or_insert_with(|| {
            let name: Arc<str> = match hello.agent_id.as_str() {
                "" => hello.hostname.as_str().into(),
                id => id.into(),
            };
            self.named.insert(Arc::clone(&name), session);
            let version = hello.caprock_version.as_deref();
            let mut link = Link {
                name,
                is_outdated: version.is_some_and(|it| !release::is_supported(it)),
                ..Link::default()
            };
            // An agent without problems sends no report.
            link.note_health(&Health::default());
            link
        });
        !std::mem::replace(&mut link.waits, true)
    }

    /// Adds a stream that a follower has accepted.
    pub fn open_before_election(&mut self, session: AgentSessionId, hello: &Hello) {
        self.open(session, hello);
        self.note_waiting(session, hello);
        if let Some(link) = self.links.get_mut(&session) {
            link.predates_election = true;
        }
    }

    /// Records that an agent has connected, and waits for its turn.
    fn note_waiting(&mut self, session: AgentSessionId, hello: &Hello) {
        let link = self.links.get(&session);
        if link.is_some_and(|link| !link.name.is_empty() && *link.name == *hello.agent_id) {
            self.waiting
                .insert_mut(hello.agent_id.as_str().into(), session);
        }
    }

    /// Gives a stream its turn. Returns false if it has had its turn, or has closed.
    pub fn end_wait(&mut self, session: AgentSessionId) -> bool {
        let Some(link) = self.links.get_mut(&session) else {
            return false;
        };
        let has_waited = std::mem::take(&mut link.waits);
        if !link.predates_election {
            self.forget_waiting(session);
        }
        has_waited
    }

    /// Makes the agent of this stream count as absent until it attaches.
    fn forget_waiting(&mut self, session: AgentSessionId) {
        if let Some(link) = self.links.get(&session)
            && self.waiting.get(&*link.name) == Some(&session)
        {
            self.waiting.remove_mut(&*link.name);
        }
    }

    pub fn waiting(&self) -> &RedBlackTreeMapSync<AgentId, AgentSessionId> {
        &self.waiting
    }

    /// Returns the agent's stream if it is still waiting for its turn after an election.
    pub fn waiting_session(&self, agent: &Agent) -> Option<AgentSessionId> {
        let names = [agent.id.as_str(), agent.info.hostname.as_str()];
        let named = || names.into_iter().find_map(|name| self.named.get(name));
        let session = *self.in_sync.get(&agent.id).or_else(named)?;
        let link = self.links.get(&session)?;
        (link.waits && link.agent.is_none()).then_some(session)
    }

    /// Removes a stream and returns the agent that was using it.
    pub fn close(&mut self, session: AgentSessionId) -> Option<AgentId> {
        self.end_sync(session);
        self.forget_waiting(session);
        let link = self.links.remove(&session)?;
        if self.named.get(&link.name) == Some(&session) {
            self.named.remove(&link.name);
        }
        let key = (link.agent?, session);
        self.assigned.remove(&key);
        Some(key.0)
    }

    /// Associates a stream with an agent.
    pub fn assign(&mut self, session: AgentSessionId, agent: &AgentId) {
        if let Some(link) = self.links.get_mut(&session) {
            if let Some(previous) = link.agent.replace(agent.clone()) {
                self.assigned.remove(&(previous, session));
            }
            self.assigned.insert((agent.clone(), session));
        }
    }

    /// Returns the agent that is attached on this stream.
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

    /// Returns whether the agent has since used a newer stream. An agent has one stream at a time,
    /// so any message on this one is stale.
    pub fn has_replaced(&self, agent: &AgentId, session: AgentSessionId) -> bool {
        let Some(peer) = self.peers.get(agent) else {
            return false;
        };
        let deferred = peer.deferred.as_ref().map(|(session, _)| *session);
        let streams = [self.attached_session(agent), peer.attaching, deferred];
        streams.into_iter().flatten().any(|later| session < later)
    }

    pub fn set_presence(&mut self, agent: &AgentId, presence: Presence) {
        if !matches!(presence, Presence::Attached(_)) {
            self.forget_health(agent);
        }
        let peer = self.peer_or_new(agent);
        let before = std::mem::replace(&mut peer.presence, presence);
        self.unconfirmed -= usize::from(before == Presence::Recovered);
        self.unconfirmed += usize::from(presence == Presence::Recovered);
        self.in_sync.remove(agent);
        if let Presence::Attached(session) = presence {
            self.forget_waiting(session);
        }
        self.update_connected(agent);
    }

    fn is_connected(&self, agent: &AgentId, peer: &Peer) -> bool {
        // A notice does not count if the agent was unreachable at the election.
        matches!(peer.presence, Presence::Attached(_))
            || (peer.predates_election && self.in_sync.contains_key(agent))
    }

    fn update_connected(&mut self, agent: &AgentId) {
        let peer = self.peers.get(agent);
        let is_connected = peer.is_some_and(|peer| self.is_connected(agent, peer));
        if is_connected == self.connected.contains_key(agent) {
            return;
        }
        match is_connected {
            true => self.connected.insert_mut(agent.clone(), ()),
            false => drop(self.connected.remove_mut(agent)),
        }
        self.touch(agent);
    }

    /// Returns the shared volumes used by uncommitted launches on an agent.
    pub fn volumes_held_on(&self, agent: &AgentId) -> Resources {
        let holds = self.peers.get(agent).map(|peer| peer.holds.values());
        let held = holds.into_iter().flatten().map(Resources::shared);
        held.fold(Resources::new(), |sum, next| sum + &next)
    }

    /// Removes an agent that left the cluster. Its stream stays open but unassigned.
    pub fn remove(&mut self, agent: &AgentId) -> Option<Peer> {
        self.connected.remove_mut(agent);
        self.attached_at.remove_mut(agent);
        self.forget_health(agent);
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

    /// Records when an agent attached. For an agent that first registered in this term, the first
    /// attachment uses the registration time.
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

    /// Returns whether the agent may be offered: it is attached or in sync, with no pending removal
    /// or attachment.
    pub fn is_active(&self, agent: &AgentId) -> bool {
        self.peers.get(agent).is_some_and(|peer| {
            self.is_connected(agent, peer) && !peer.removing && peer.attachments == 0
        })
    }

    /// Returns whether the agent is expected to attach: it is not being removed, and it either has
    /// not attached in this term or is attaching now.
    pub fn is_returning(&self, agent: &AgentId) -> bool {
        self.peers.get(agent).is_some_and(|peer| {
            let recovered = peer.presence == Presence::Recovered;
            !peer.removing && (recovered || peer.attaching.is_some())
        })
    }

    /// Returns the number of agents that have not attached in this term.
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
        if !self
            .in_sync
            .values()
            .all(|session| self.is_linked(*session))
        {
            found.push("an agent without a stream counts as in sync".to_owned());
        }
        let waits = |session| {
            let link = self.links.get(session);
            link.is_some_and(|link| link.waits || link.predates_election)
        };
        if !self.waiting.values().all(waits) {
            found.push("an agent without a waiting stream counts as waiting".to_owned());
        }
        for (agent, peer) in &self.peers {
            if self.is_connected(agent, peer) != self.connected.contains_key(agent) {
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
    /// Handles a new stream. The agent is told about this leader when its turn comes.
    pub(crate) fn agent_connected(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        hello: &Hello,
    ) {
        if hello.highest_term > self.term {
            let detail = format!(
                "host {}, its term {}, this term {}",
                hello.hostname, hello.highest_term, self.term
            );
            let line = LogLine::warn("agent has seen a newer term than this leader");
            cx.log(line.agent(&hello.agent_id).detail(detail));
        }
        if self.agents.open(session, hello) {
            self.agents.note_waiting(session, hello);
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
            Message::Health(health) => return self.health_reported(cx, session, &health),
            Message::HasUpdates(_) => return self.pace.prefer(cx.now, session),
            Message::InSync(notice) if notice.agent_id.is_empty() => {
                return self.end_sync(cx, session);
            }
            // The notice was meant for a follower. This leader waits until the agent has attached.
            Message::InSync(_) => return,
            message => message,
        };
        // Messages sent before attaching, or on a replaced stream, can be dropped: the agent
        // resends them after it attaches.
        let Some(agent) = self.agents.attached_on(session).cloned() else {
            if pacing::shows_updates(&message) {
                self.pace.prefer(cx.now, session);
            }
            return cx.metrics.count(metrics::DROPPED_MESSAGES);
        };
        self.note_contact(cx.now, &agent);
        match message {
            // The registry would reject the update. The agent resends it after it reregisters.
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
            Message::Exited(_) => self.agent_exited(cx, session, &agent),
            Message::OperationUpdate(update) => {
                self.note_failed_operation(cx, &agent, &update);
                self.operation_handler()
                    .operation_update(cx, &agent, update);
            }
            Message::Hello(_)
            | Message::Attach(_)
            | Message::Confirm(_)
            | Message::Fenced(_)
            | Message::HasUpdates(_)
            | Message::InSync(_)
            | Message::FileCertificate(_)
            | Message::Health(_) => {}
        }
    }

    /// Treats an agent that has seen a newer leader as disconnected. This leader learns from Raft
    /// that it was deposed.
    fn fenced_off(&mut self, cx: &mut StepContext<'_>, session: AgentSessionId, fenced: Fenced) {
        cx.metrics.count(metrics::FENCED_ORDERS);
        self.end_sync(cx, session);
        let agent = self.agents.attached_on(session).cloned();
        let name = agent.as_ref().map_or("?", |agent| agent.as_str());
        cx.log(LogLine::warn(FENCED).agent(name).detail(format!(
            "sent term {} (epoch {}), agent has term {} (epoch {})",
            fenced.order_term, fenced.order_epoch, fenced.highest_term, fenced.highest_epoch
        )));
        if let Some(agent) = agent.filter(|_| fenced.order_term == self.term) {
            self.detached(cx, &agent);
        }
    }

    /// Handles a closed stream. The agent's offers become invalid, but its tasks keep running.
    pub(crate) fn agent_disconnected(&mut self, cx: &mut StepContext<'_>, session: AgentSessionId) {
        self.end_sync(cx, session);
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
        cx.log(LogLine::info("agent disconnected").agent(agent));
        let presence = Presence::Disconnected {
            since: cx.now,
            tasks_lost: false,
        };
        self.agents.set_presence(agent, presence);
        self.offer_handler().rescind_of_agent(cx, agent);
        self.arm_disconnect_deadlines(cx, agent);
    }
}
