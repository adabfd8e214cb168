//! This member's open agent streams, whether or not it is the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use caprock_http::backlog::Backlog;
use caprock_http::server::LastRead;
use caprock_leader::AgentSessionId;
use caprock_master_state::audit::Requester;
use caprock_proto::caprock::session::{Hello, Members, from_master};
use tokio::sync::{mpsc, oneshot};

use crate::agent_queues::{Content, Queued, StreamBudget};

/// One stream as the driver holds it. Dropping it ends the stream in both directions.
#[derive(Debug)]
pub struct AgentStream {
    pub hello: Hello,
    pub requester: Arc<Requester>,
    /// The order queue. Messages are boxed because a channel preallocates 32 slots, and each master
    /// has one channel per agent.
    pub orders: mpsc::Sender<Box<Queued>>,
    pub budget: StreamBudget,
    pub backlog: Backlog,
    pub last_read: Option<LastRead>,
    /// Dropped with the stream, which stops the task that reads from the agent.
    #[expect(dead_code, reason = "only its drop matters")]
    pub alive: oneshot::Sender<()>,
    /// The list of members that this leader sent last, or `None` until it has announced itself.
    pub members: Option<Arc<Members>>,
}

/// Identifies the sender of each message to an agent. Agents reject any sender older than the
/// highest epoch and term that they have seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// The epoch of the cluster.
    pub epoch: u64,
    /// The term in which this member is the leader, or else the highest term that it knows.
    pub term: u64,
    /// This member's ID if it is the leader, or 0.
    pub leader_id: u64,
    /// The serial number of this member's leadership, or 0.
    pub serial: u64,
}

/// All open agent streams.
#[derive(Debug, Default)]
pub struct Agents {
    streams: BTreeMap<AgentSessionId, AgentStream>,
}

impl Agents {
    /// Returns the requester that opened a stream, if it is still open.
    pub fn requester(&self, session: AgentSessionId) -> Option<Arc<Requester>> {
        self.streams
            .get(&session)
            .map(|stream| Arc::clone(&stream.requester))
    }

    /// Adds a stream.
    pub fn insert(&mut self, session: AgentSessionId, stream: AgentStream) {
        self.streams.insert(session, stream);
    }

    /// Closes a stream after its queued messages. Returns false if it does not exist.
    pub fn remove(&mut self, session: AgentSessionId) -> bool {
        self.streams.remove(&session).is_some()
    }

    /// Returns whether the stream is open.
    pub fn contains(&self, session: AgentSessionId) -> bool {
        self.streams.contains_key(&session)
    }

    /// Queues a message without waiting. Returns false if the agent has disconnected or is not
    /// reading.
    pub(crate) fn send(
        &self,
        session: AgentSessionId,
        stamp: Stamp,
        message: impl Into<Content>,
    ) -> bool {
        let Some(stream) = self.streams.get(&session) else {
            return false;
        };
        let Some(queued) = stream.budget.charge(stamp, message.into()) else {
            tracing::debug!(?session, "agent's queue is full; dropping a message");
            return true;
        };
        match stream.backlog.try_send(&stream.orders, queued) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Full(_)) => {
                tracing::warn!(
                    agent = %stream.hello.agent_id, hostname = %stream.hello.hostname,
                    "agent is not reading its orders; closing its stream"
                );
                false
            }
            Err(mpsc::error::TrySendError::Closed(_)) => false,
        }
    }

    /// Sends the list of members to an agent that knows this leader, unless this stream has carried
    /// the same list already. If that fails, the next ping tries again.
    pub fn announce_members(
        &mut self,
        session: AgentSessionId,
        stamp: Stamp,
        members: &Arc<Members>,
    ) {
        let Some(stream) = self.streams.get_mut(&session) else {
            return;
        };
        // The list is empty if a new cluster has elected this leader before it has published one.
        if stream.members.get_or_insert_default() == members {
            return;
        }
        let message = from_master::Message::Members((**members).clone());
        let reported = self.send(session, stamp, message);
        if let Some(stream) = self.streams.get_mut(&session).filter(|_| reported) {
            stream.members = Some(Arc::clone(members));
        }
    }

    /// Sends a changed list of members to the agents that know this leader. The other
    /// agents would ignore it, and receive it when this leader announces itself to them.
    pub fn update_members(&mut self, stamp: Stamp, members: &Arc<Members>) {
        let streams = self.streams.iter();
        let informed = streams.filter(|(_, stream)| stream.members.is_some());
        let sessions: Vec<AgentSessionId> = informed.map(|(session, _)| *session).collect();
        for session in sessions {
            self.announce_members(session, stamp, members);
        }
    }

    /// Forgets which lists were sent, because another leader may send different ones.
    pub fn forget_members(&mut self) {
        for stream in self.streams.values_mut() {
            stream.members = None;
        }
    }

    /// Returns the open sessions, starting at this one.
    pub fn sessions_from(&self, first: AgentSessionId) -> impl Iterator<Item = AgentSessionId> {
        self.streams.range(first..).map(|(session, _)| *session)
    }

    /// Returns the sessions whose agents are late in answering a keepalive ping.
    pub fn overdue(&self, now: Instant) -> Vec<AgentSessionId> {
        let is_overdue = |it: &AgentStream| it.last_read.iter().any(|it| it.is_overdue(now));
        let overdue = self.streams.iter().filter(|(_, stream)| is_overdue(stream));
        overdue.map(|(session, _)| *session).collect()
    }

    /// Returns the sessions and the `Hello` that each began with.
    pub fn hellos(&self) -> Vec<(AgentSessionId, Hello)> {
        self.streams
            .iter()
            .map(|(session, stream)| (*session, stream.hello.clone()))
            .collect()
    }

    /// Returns the number of open streams.
    pub fn len(&self) -> usize {
        self.streams.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent_queues::AgentBudgets;

    const STAMP: Stamp = Stamp {
        epoch: 1,
        term: 1,
        leader_id: 1,
        serial: 1,
    };

    fn open(agents: &mut Agents, session: u64) -> mpsc::Receiver<Box<Queued>> {
        let (orders, sent) = mpsc::channel(8);
        let stream = AgentStream {
            hello: Hello::default(),
            requester: Requester::current(),
            orders,
            budget: AgentBudgets::new(1 << 20).for_stream(),
            backlog: Backlog::default(),
            last_read: None,
            alive: oneshot::channel().0,
            members: None,
        };
        agents.insert(AgentSessionId(session), stream);
        sent
    }

    #[tokio::test]
    async fn agent_that_was_greeted_before_the_first_list_of_members_receives_it() {
        let mut agents = Agents::default();
        let (greeted, stranger) = (open(&mut agents, 1), open(&mut agents, 2));
        agents.announce_members(AgentSessionId(1), STAMP, &Arc::default());
        assert_eq!(greeted.len(), 0);

        let addresses = vec!["master1:5050".to_owned()];
        for _ in 0..2 {
            let addresses = addresses.clone();
            agents.update_members(STAMP, &Arc::new(Members { addresses }));
            assert_eq!((greeted.len(), stranger.len()), (1, 0));
        }
    }
}
