//! Fuzzes the leader with scheduler calls, operator calls and agent messages in any order. It must
//! answer each request once and keep its own and the registry's invariants.

use std::collections::BTreeMap;

use caprock_core_testing::LeaderRig;
use caprock_core_testing::leader::{caller, first_entry};
use caprock_leader::{AgentSessionId, Caller, Effect, Input, Reply, RequestId, SessionId};
use caprock_model::validate;
use caprock_proto::MesosMessage;
use caprock_proto::call::OperatorChange;
use caprock_proto::caprock::registry::Entry;
use caprock_proto::caprock::session::{FromAgent, StatusUpdate, from_agent};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{FrameworkId, Offer, TaskId, TaskState, TaskStatus, master};
use caprock_registry::Registry;
use prost::Message;

use crate::{calls, examples, pieces};

/// Runs each piece as one input. Its kind selects the input type, and `TRUE_IDS` substitutes
/// valid IDs, without which few inputs would get far.
pub fn run(input: &[u8]) {
    play(input);
}

/// Returns the entries that the leader writes for this input.
pub fn entries_of(input: &[u8]) -> Vec<Entry> {
    play(input).log
}

/// Returns the registry after this input.
pub fn registry_of(input: &[u8]) -> Registry {
    play(input).rig.registry
}

const SCHEDULER: u8 = 0;
const OPERATOR: u8 = 1;
const AGENT: u8 = 2;
const TIME: u8 = 3;
const ELECTION: u8 = 4;
const AGENT_RETURNS: u8 = 5;
const KINDS: u8 = 6;
const TRUE_IDS: u8 = 0x80;

fn play(input: &[u8]) -> Harness {
    let mut reported = Harness::new();
    for piece in pieces::cut(input) {
        let true_ids = piece.kind & TRUE_IDS != 0;
        match piece.kind % TRUE_IDS % KINDS {
            SCHEDULER => reported.scheduler(piece.bytes, true_ids),
            OPERATOR => reported.operator(piece.bytes, true_ids),
            AGENT => reported.agent(piece.bytes, true_ids),
            TIME => reported.pass(i64::from(piece.bytes.first().copied().unwrap_or(1)) * 100),
            ELECTION => reported.elect(),
            // The only remaining kind is AGENT_RETURNS.
            _ => reported.agent_returns(),
        }
    }
    reported.pass(2_000);
    reported
}

/// A leader under test with one agent and at most one scheduler, and the state needed to check its
/// guarantees.
struct Harness {
    rig: LeaderRig,
    log: Vec<Entry>,
    answers: BTreeMap<RequestId, u32>,
    session: Option<SessionId>,
    framework_id: String,
    offers: Vec<Offer>,
    agent: AgentSessionId,
}

impl Harness {
    fn new() -> Self {
        let mut rig = LeaderRig::new();
        // Skip the slow check to keep the fuzzer's throughput high.
        rig.is_allocator_checked = false;
        let mut reported = Self {
            rig,
            log: vec![first_entry()],
            answers: BTreeMap::new(),
            session: None,
            framework_id: String::new(),
            offers: Vec::new(),
            agent: AgentSessionId(0),
        };
        reported.agent_returns();
        reported
    }

    fn elect(&mut self) {
        self.session = None;
        self.offers.clear();
        self.rig.elect();
        self.look();
        self.agent_returns();
    }

    fn agent_returns(&mut self) {
        self.step(Input::AgentDisconnected(self.agent));
        let known = self.rig.registry.agents().next();
        let id = known.map(|agent| agent.id.to_string()).unwrap_or_default();
        let resources = "cpus:8;mem:4096;disk:1000;ports:[1-9]";
        self.agent = self.rig.agent_as("registration", &id, resources);
        self.look();
    }

    fn scheduler(&mut self, bytes: &[u8], true_ids: bool) {
        let Ok(mut call) = Call::decode_checked(bytes.to_vec()) else {
            return;
        };
        if true_ids {
            self.set_ids(&mut call);
        }
        if validate::scheduler_call(&call).is_err() {
            return;
        }
        let request = if call.r#type() == call::Type::Subscribe {
            let framework_id = call.framework_id.map(|id| id.value);
            let subscribe = call.subscribe.unwrap_or_default();
            let caller = Caller::default();
            let (request, _) = self.rig.send_subscribe(caller, framework_id, subscribe);
            request
        } else {
            let accepted = call.accept.as_ref().map(|accept| &accept.offer_ids);
            self.offers
                .retain(|offer| !accepted.is_some_and(|ids| ids.contains(&offer.id)));
            let caller = self.session.map(caller).unwrap_or_default();
            self.rig.send_call(caller, call)
        };
        self.look();
        assert_eq!(
            self.answers.get(&request),
            Some(&1),
            "one answer to each call"
        );
    }

    /// Sets the IDs in a call to those of the subscribed framework and its offers.
    fn set_ids(&self, call: &mut Call) {
        if !self.framework_id.is_empty() {
            let value = self.framework_id.clone();
            let id = Some(FrameworkId { value });
            if let Some(subscribe) = &mut call.subscribe {
                subscribe.framework_info.id.clone_from(&id);
            }
            call.framework_id = id;
        }
        let (Some(accept), Some(offer)) = (&mut call.accept, self.offers.first()) else {
            return;
        };
        accept.offer_ids = vec![offer.id.clone()];
        for operation in &mut accept.operations {
            for task in operation.launch.iter_mut().flat_map(|l| &mut l.task_infos) {
                task.agent_id.clone_from(&offer.agent_id);
            }
            if let Some(group) = &mut operation.launch_group {
                for task in &mut group.task_group.tasks {
                    task.agent_id.clone_from(&offer.agent_id);
                }
            }
        }
    }

    fn operator(&mut self, bytes: &[u8], true_ids: bool) {
        let Ok(mut call) = master::Call::decode_checked(bytes.to_vec()) else {
            return;
        };
        if let Some(agent) = self.rig.registry.agents().next().filter(|_| true_ids) {
            let value = agent.id.to_string();
            let ids = [
                call.drain_agent.as_mut().map(|part| &mut part.agent_id),
                call.deactivate_agent
                    .as_mut()
                    .map(|part| &mut part.agent_id),
                call.reactivate_agent
                    .as_mut()
                    .map(|part| &mut part.agent_id),
                call.reserve_resources
                    .as_mut()
                    .map(|part| &mut part.agent_id),
                call.create_volumes.as_mut().map(|part| &mut part.agent_id),
            ];
            for id in ids.into_iter().flatten() {
                id.value.clone_from(&value);
            }
        }
        let Some(call) = OperatorChange::take_from(&mut call) else {
            return;
        };
        let request = RequestId(self.rig.fresh());
        self.step(Input::Operator {
            request,
            principal: None,
            idempotency_key: None,
            call: Box::new(call),
        });
        // An answer may wait for the agent.
        self.pass(10);
    }

    fn agent(&mut self, bytes: &[u8], true_ids: bool) {
        let Ok(FromAgent {
            message: Some(mut message),
        }) = FromAgent::decode(bytes)
        else {
            return;
        };
        if let from_agent::Message::Update(update) = &mut message
            && true_ids
        {
            update.framework_id.clone_from(&self.framework_id);
        }
        let session = self.agent;
        self.step(Input::AgentMessage { session, message });
    }

    fn pass(&mut self, duration_ms: i64) {
        self.rig.pass(duration_ms);
        self.look();
    }

    fn step(&mut self, input: Input) {
        self.rig.step(input);
        self.look();
    }

    fn look(&mut self) {
        for effect in self.rig.take() {
            match effect {
                Effect::Propose { entry, .. } => self.log.push(*entry),
                Effect::Reply { request, reply } => self.answered(request, &reply),
                Effect::Event { session, event } => self.heard(session, &event),
                Effect::Close(session) if self.session == Some(session) => self.session = None,
                Effect::Close(_)
                | Effect::Wake { .. }
                | Effect::WakeJobRunner
                | Effect::ToAgent { .. }
                | Effect::Order { .. }
                | Effect::CloseAgent(_)
                | Effect::Log(_) => {}
            }
        }
    }

    fn answered(&mut self, request: RequestId, reply: &Reply) {
        let count = self.answers.entry(request).or_default();
        *count += 1;
        assert_eq!(*count, 1, "{reply:?} is the second answer to one request");
    }

    fn heard(&mut self, session: SessionId, event: &caprock_proto::mesos::v1::scheduler::Event) {
        if let Some(subscribed) = &event.subscribed {
            self.session = Some(session);
            self.framework_id.clone_from(&subscribed.framework_id.value);
            self.offers.clear();
        }
        if let Some(offers) = &event.offers {
            self.offers.extend(offers.offers.iter().cloned());
        }
        if let Some(rescind) = &event.rescind {
            self.offers.retain(|offer| offer.id != rescind.offer_id);
        }
    }
}

/// Returns seeds that consist of a subscription followed by one example call, or by a mix of them.
pub fn seeds() -> Vec<Vec<u8>> {
    let subscribe = Call {
        r#type: Some(call::Type::Subscribe.into()),
        framework_id: examples::framework().id,
        subscribe: Some(call::Subscribe {
            framework_info: examples::framework(),
            ..call::Subscribe::default()
        }),
        ..Call::default()
    };
    let subscribe = (SCHEDULER | TRUE_IDS, subscribe.encode_to_vec());
    let mut messages = Vec::new();
    for call in examples::scheduler_calls()
        .iter()
        .chain(&calls::scheduler_calls())
    {
        messages.push((SCHEDULER | TRUE_IDS, call.encode_to_vec()));
    }
    for call in calls::master_calls() {
        messages.push((OPERATOR | TRUE_IDS, call.encode_to_vec()));
    }
    for state in [TaskState::TaskRunning, TaskState::TaskFailed] {
        messages.push((AGENT | TRUE_IDS, update(state).encode_to_vec()));
    }
    let others = [
        (TIME, vec![11]),
        (ELECTION, vec![]),
        (AGENT_RETURNS, vec![]),
    ];
    let join = |list: &[(u8, Vec<u8>)]| {
        pieces::join(list.iter().map(|(kind, bytes)| (*kind, bytes.as_slice())))
    };
    let [time, ..] = &others;
    let launch = &messages[0];
    let mut seeds: Vec<_> = messages
        .iter()
        .chain(&others)
        .map(|message| {
            let start = [subscribe.clone(), time.clone()];
            let rest = [launch.clone(), time.clone(), message.clone(), time.clone()];
            join(&[&start[..], &rest[..]].concat())
        })
        .collect();
    for step in [3, 5, 7] {
        let mut list = vec![subscribe.clone(), time.clone()];
        list.extend(messages.iter().step_by(step).cloned());
        list.extend(others.iter().cloned());
        seeds.push(join(&list));
    }
    seeds
}

fn update(state: TaskState) -> FromAgent {
    let status = TaskStatus {
        task_id: TaskId {
            value: "t1".to_owned(),
        },
        state: state.into(),
        uuid: Some(vec![b'u'; 16].into()),
        ..TaskStatus::default()
    };
    let update = StatusUpdate {
        framework_id: examples::FRAMEWORK.to_owned(),
        executor_id: String::new(),
        status: Some(status),
        latest_state: state.into(),
    };
    FromAgent {
        message: Some(from_agent::Message::Update(update)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_seeds_reach_the_log() {
        let mut kinds = BTreeSet::new();
        for seed in seeds() {
            for entry in entries_of(&seed) {
                let text = format!("{:?}", entry.command);
                kinds.insert(text.split(['(', '{']).nth(1).unwrap_or_default().to_owned());
            }
        }
        for kind in [
            "SubscribeFramework",
            "AdmitAgent",
            "Launch",
            "Accept",
            "DrainAgent",
        ] {
            assert!(kinds.contains(kind), "no seed leads to {kind}: {kinds:?}");
        }
    }
}
