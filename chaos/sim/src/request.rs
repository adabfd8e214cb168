//! Scheduler and operator calls: in flight, received, answered or lost.

use caprock_leader::{Input, Reply, RequestId, SessionId};
use caprock_proto::call::OperatorChange;

use crate::event::{Call, Event, What};
use crate::network::{End, Payload};
use crate::node::Node;
use crate::world::World;

/// A call whose sender is still waiting for the outcome.
#[derive(Debug)]
pub struct Request {
    pub from: Node,
    pub member: usize,
    /// Whether the member has received the call and not answered it yet.
    pub taken: bool,
    pub asked: Asked,
}

/// The subject of a call, for the oracles that check its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Asked {
    Subscribe(u64),
    Teardown {
        framework: String,
    },
    Accept {
        framework: String,
        tasks: Vec<(String, String)>,
    },
    Acknowledge {
        task: String,
    },
    Operation {
        number: usize,
        attempt: u32,
    },
    Other,
}

impl World {
    /// Sends a call. Its sender later gets either a response or a timeout.
    pub fn call(&mut self, from: Node, member: usize, what: What, asked: Asked) -> RequestId {
        let request = RequestId(self.fresh());
        let record = Request {
            from,
            member,
            taken: false,
            asked,
        };
        self.requests.insert(request, record);
        let reaches = self.network.reaches(from, Node::Member(member));
        let timeout = self.case.pace.call_timeout();
        if !reaches || self.is_lost() {
            self.after(timeout, Event::CallFailed { request });
            return request;
        }
        let delay = self.delay();
        let call = Call {
            member,
            request,
            what,
        };
        self.after(delay, Event::Call(Box::new(call)));
        request
    }

    pub fn deliver_call(&mut self, call: Call) {
        let Call {
            member,
            request,
            what,
        } = call;
        if self.members[member].process.alive && self.forward_late(member, request, &what) {
            return;
        }
        let Some(known) = self.requests.get_mut(&request) else {
            return;
        };
        if !self.members[member].process.alive {
            self.after(1, Event::CallFailed { request });
            return;
        }
        known.taken = true;
        if self.members[member].office.is_none() {
            return self.reply(member, request, Reply::Unavailable("no leader".to_owned()));
        }
        let input = match what {
            What::Subscribe {
                caller,
                pipe,
                subscribe,
                id,
            } => Input::Subscribe {
                request,
                caller,
                session: SessionId(pipe),
                stream_id: format!("stream-{pipe}"),
                framework_id: id,
                subscribe,
            },
            What::Call { caller, call } => Input::Call {
                request,
                caller,
                call,
            },
            What::Operator(mut call, key) => Input::Operator {
                request,
                idempotency_key: Some(key),
                principal: None,
                call: Box::new(OperatorChange::take_from(&mut call).expect("a change")),
            },
        };
        self.step_member(member, input);
    }

    /// Sends a member's response to a call.
    pub fn reply(&mut self, member: usize, request: RequestId, reply: Reply) {
        let from = self.requests.get_mut(&request).map(|known| {
            known.taken = false;
            known.from
        });
        self.observe_reply(member, request, &reply);
        let Some(from) = from else { return };
        // The response to SUBSCRIBE is sent on the stream itself, so that it stays in order with
        // the events.
        if let Some(session) = reply.session() {
            self.send(session.0, End::Client, Payload::Accepted(request, session));
            return;
        }
        let back = self.network.reaches(Node::Member(member), from);
        if !back || self.is_lost() {
            let timeout = self.case.pace.call_timeout();
            self.after(timeout, Event::CallFailed { request });
            return;
        }
        let delay = self.delay();
        self.after(delay, Event::Reply { request, reply });
    }

    /// Delivers a call's response or timeout to its sender.
    pub fn answer_arrives(&mut self, request: RequestId, reply: Option<Reply>) {
        let Some(known) = self.requests.get(&request) else {
            return;
        };
        // A call that timed out while the member was still handling it is dropped here.
        let (from, asked) = (known.from, known.asked.clone());
        self.requests.remove(&request);
        match from {
            Node::Scheduler(framework) => {
                if let Some(transparent) = &mut self.frameworks[framework].transparent {
                    transparent.note_answer(request, reply == Some(Reply::Accepted));
                }
                if reply == Some(Reply::Accepted) {
                    self.frameworks[framework]
                        .unconfirmed_offers
                        .remove(&request);
                }
                self.scheduler_answered(framework, asked, reply);
            }
            Node::Operator => self.operator_answered(asked, reply),
            Node::Member(_) | Node::Agent(_) => {}
        }
    }
}
