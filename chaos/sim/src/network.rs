//! The simulated network. Pipes are ordered streams that can stall and break, calls and responses
//! can be lost, and partitions block one or both directions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use caprock_leader::{RequestId, SessionId};
use caprock_proto::caprock::session::{FromMaster, from_agent};
use caprock_proto::mesos::v1::scheduler;

use crate::event::Event;
use crate::node::Node;
use crate::world::World;

/// A connection, by number.
pub type PipeId = u64;

/// One end of a pipe: the client or the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    Client,
    Server,
}

impl End {
    pub fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }

    fn at(self) -> usize {
        self as usize
    }
}

/// The data that a pipe carries.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "moved few times")]
pub enum Payload {
    ToMember(from_agent::Message),
    ToAgent(FromMaster),
    /// The response to SUBSCRIBE, which starts the stream.
    Accepted(RequestId, SessionId),
    Event(Arc<scheduler::Event>),
    /// The other end has closed it.
    End,
}

/// A connection between two processes.
#[derive(Debug)]
pub struct Pipe {
    /// The client node and the server node.
    pub ends: [Node; 2],
    pub open: [bool; 2],
    /// The arrival time of the last message in each direction, which keeps messages in order.
    arrives: [i64; 2],
    /// The blocked messages, by destination end.
    held: [VecDeque<Payload>; 2],
}

impl Pipe {
    pub fn node(&self, end: End) -> Node {
        self.ends[end.at()]
    }

    pub fn is_open(&self, end: End) -> bool {
        self.open[end.at()]
    }
}

/// The partitions and the quality of the links.
#[derive(Debug, Default)]
pub struct Network {
    pub pipes: BTreeMap<PipeId, Pipe>,
    /// The number of active cuts for each (from, to) pair.
    blocked: BTreeMap<(Node, Node), u32>,
    cuts: BTreeMap<usize, Vec<(Node, Node)>>,
    next_cut: usize,
    /// The percentage of messages that are delayed or lost.
    pub loss_percent: u64,
}

impl Network {
    pub fn reaches(&self, from: Node, to: Node) -> bool {
        self.blocked.is_empty() || !self.blocked.contains_key(&(from, to))
    }

    pub fn talk(&self, one: Node, other: Node) -> bool {
        self.reaches(one, other) && self.reaches(other, one)
    }

    pub fn pipes_of(&self, node: Node) -> Vec<(PipeId, End)> {
        let mut found = Vec::new();
        for (id, pipe) in &self.pipes {
            for end in [End::Client, End::Server] {
                if pipe.node(end) == node && pipe.is_open(end) {
                    found.push((*id, end));
                }
            }
        }
        found
    }
}

impl World {
    /// Draws a message's latency, which is usually short and occasionally long.
    pub fn delay(&mut self) -> i64 {
        let percent = self.network.loss_percent;
        if percent > 0 && self.rngs.network.chance(percent) {
            self.rngs.network.between(50, 1_500)
        } else {
            self.rngs.network.between(0, 8)
        }
    }

    /// Returns whether a single message is lost.
    pub fn is_lost(&mut self) -> bool {
        let percent = self.network.loss_percent;
        percent > 0 && self.rngs.network.chance(percent.div_ceil(3))
    }

    pub fn open_pipe(&mut self, client: Node, server: Node) -> PipeId {
        let id = self.fresh();
        let pipe = Pipe {
            ends: [client, server],
            open: [true, true],
            arrives: [0, 0],
            held: [VecDeque::new(), VecDeque::new()],
        };
        self.network.pipes.insert(id, pipe);
        id
    }

    /// Sends a payload to one end of a pipe. It arrives after a delay and in order; blocked
    /// payloads wait.
    pub fn send(&mut self, id: PipeId, to: End, payload: Payload) {
        let delay = self.delay();
        let Some(pipe) = self.network.pipes.get(&id) else {
            return;
        };
        if !pipe.is_open(to.other()) {
            return;
        }
        let (from, target) = (pipe.node(to.other()), pipe.node(to));
        let free = self.network.reaches(from, target);
        let Some(pipe) = self.network.pipes.get_mut(&id) else {
            return;
        };
        if !free || !pipe.held[to.at()].is_empty() {
            pipe.held[to.at()].push_back(payload);
            return;
        }
        let at = pipe.arrives[to.at()].max(self.now + delay);
        pipe.arrives[to.at()] = at;
        let payload = Box::new(payload);
        self.at(
            at,
            Event::Arrive {
                pipe: id,
                to,
                payload,
            },
        );
    }

    /// Closes one end of the pipe. The other end is notified after it has received all earlier
    /// messages.
    pub fn close_pipe(&mut self, id: PipeId, end: End) {
        self.note_end(id);
        self.send(id, end.other(), Payload::End);
        if let Some(pipe) = self.network.pipes.get_mut(&id) {
            pipe.open[end.at()] = false;
        }
        self.forget_pipe(id);
    }

    /// Notifies one end that the pipe is gone.
    pub fn end_pipe(&mut self, id: PipeId, end: End) {
        self.note_end(id);
        if let Some(pipe) = self.network.pipes.get_mut(&id) {
            pipe.open[end.at()] = false;
        }
        self.forget_pipe(id);
    }

    fn note_end(&mut self, id: PipeId) {
        let whole = |pipe: &&Pipe| pipe.open == [true, true];
        let client = self.network.pipes.get(&id).filter(whole);
        if let Some(client) = client.map(|pipe| pipe.ends[0]) {
            self.note_pipe_ends(client, id);
        }
    }

    fn forget_pipe(&mut self, id: PipeId) {
        let pipe = self.network.pipes.get(&id);
        if pipe.is_some_and(|pipe| !pipe.open[0] && !pipe.open[1]) {
            self.network.pipes.remove(&id);
        }
    }

    /// Blocks traffic from `from` to `to` for a while, and returns the number of the cut.
    pub fn cut_off(&mut self, from: &[Node], to: &[Node]) -> usize {
        let pairs = from
            .iter()
            .flat_map(|one| to.iter().map(|other| (*one, *other)));
        let pairs: Vec<(Node, Node)> = pairs.filter(|(one, other)| one != other).collect();
        for pair in &pairs {
            *self.network.blocked.entry(*pair).or_default() += 1;
        }
        let touched: BTreeSet<(Node, Node)> = pairs
            .iter()
            .flat_map(|(one, other)| [(*one, *other), (*other, *one)])
            .collect();
        self.suspect(&touched);
        let cut = self.network.next_cut;
        self.network.next_cut += 1;
        self.network.cuts.insert(cut, pairs);
        self.members_changed();
        cut
    }

    fn suspect(&mut self, touched: &BTreeSet<(Node, Node)>) {
        let stalled = self.network.pipes.iter();
        let stalled = stalled.filter(|(_, pipe)| touched.contains(&(pipe.ends[0], pipe.ends[1])));
        let stalled: Vec<PipeId> = stalled.map(|(id, _)| *id).collect();
        for pipe in stalled {
            for end in [End::Client, End::Server] {
                let after = self.silence_timeout(pipe, end);
                self.after(after, Event::Suspect { pipe, end });
            }
        }
    }

    /// Makes schedulers miss the heartbeats of a stalled member.
    pub fn miss_heartbeats(&mut self, member: usize) {
        for (pipe, _) in self.network.pipes_of(Node::Member(member)) {
            let client = self.network.pipes[&pipe].node(End::Client);
            if matches!(client, Node::Scheduler(_)) {
                let after = self.silence_timeout(pipe, End::Client);
                let end = End::Client;
                self.after(after, Event::Suspect { pipe, end });
            }
        }
    }

    /// Returns whether the pipe is still blocked.
    pub fn is_stalled(&self, id: PipeId) -> bool {
        let Some(pipe) = self.network.pipes.get(&id) else {
            return false;
        };
        let [client, server] = pipe.ends;
        let silent = match (client, server) {
            (Node::Scheduler(_), Node::Member(member)) => self.members[member].process.paused,
            _ => false,
        };
        silent || !self.network.talk(client, server)
    }

    pub fn heal(&mut self, cut: usize) {
        self.disturb_cut_off();
        let Some(pairs) = self.network.cuts.remove(&cut) else {
            return;
        };
        for pair in &pairs {
            if let Some(count) = self.network.blocked.get_mut(pair) {
                *count -= 1;
                if *count == 0 {
                    self.network.blocked.remove(pair);
                }
            }
        }
        self.release();
        self.members_changed();
    }

    pub fn heal_all(&mut self) {
        let cuts: Vec<usize> = self.network.cuts.keys().copied().collect();
        for cut in cuts {
            self.heal(cut);
        }
    }

    /// Delivers the payloads that were held.
    fn release(&mut self) {
        let ids: Vec<PipeId> = self.network.pipes.keys().copied().collect();
        for id in ids {
            for to in [End::Client, End::Server] {
                let Some(pipe) = self.network.pipes.get_mut(&id) else {
                    continue;
                };
                if pipe.held[to.at()].is_empty() {
                    continue;
                }
                let (from, target) = (pipe.node(to.other()), pipe.node(to));
                if !self.network.reaches(from, target) {
                    continue;
                }
                let delay = self.delay();
                let Some(pipe) = self.network.pipes.get_mut(&id) else {
                    continue;
                };
                let at = pipe.arrives[to.at()].max(self.now + delay);
                pipe.arrives[to.at()] = at;
                for payload in std::mem::take(&mut pipe.held[to.at()]) {
                    self.queue.add(
                        at,
                        Event::Arrive {
                            pipe: id,
                            to,
                            payload: Box::new(payload),
                        },
                    );
                }
            }
        }
    }
}
