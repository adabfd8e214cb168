//! Fuzzes the agent with arbitrary messages from masters and executors. It must checkpoint before
//! acting, reject epochs and terms below its fence, answer each call once, and restart from its own
//! records.

use std::collections::BTreeMap;

use caprock_agent_core::{ConnectionId, ContainerProbe, Effect, Effects, Input, RequestId};
use caprock_core_testing::{AgentRig, agent};
use caprock_model::{ContainerId, validate};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::{
    Attached, FromMaster, Kill, Launch, LaunchGroup, Order, Ping, ShutdownFramework, Standing,
    from_master, order,
};
use caprock_proto::mesos::v1::executor::{Call, call};
use prost::Message;

use crate::{calls, examples, pieces};

const MASTER: u8 = 0;
const EXECUTOR: u8 = 1;
const CONTAINER_STARTED: u8 = 2;
const CONTAINER_EXITED: u8 = 3;
const TIME: u8 = 4;
const RESTART: u8 = 5;
const LINK: u8 = 6;
const KINDS: u8 = 7;
/// A flag that makes the message carry the highest epoch and term seen so far.
const TRUE_TERM: u8 = 0x80;

/// Runs each piece as one input to the agent.
pub fn run(input: &[u8]) {
    let mut reported = Harness::new();
    play(&mut reported, input);
    reported.restart();
}

fn play(reported: &mut Harness, input: &[u8]) {
    for piece in pieces::cut(input) {
        match piece.kind % TRUE_TERM % KINDS {
            MASTER => reported.master(piece.bytes, piece.kind & TRUE_TERM != 0),
            EXECUTOR => reported.executor(piece.bytes),
            CONTAINER_STARTED => reported.started(),
            CONTAINER_EXITED => reported.exited(piece.bytes),
            TIME => reported.pass(i64::from(piece.bytes.first().copied().unwrap_or(1)) * 100),
            RESTART => reported.restart(),
            // The only remaining kind is LINK.
            _ => reported.relink(),
        }
    }
}

/// An agent under test, with the state needed to check its guarantees.
struct Harness {
    rig: AgentRig,
    /// The highest epoch and term that it has accepted.
    fence: (u64, u64),
    next: u64,
    containers: Vec<ContainerId>,
    launched: usize,
    answers: BTreeMap<RequestId, u32>,
}

impl Harness {
    fn new() -> Self {
        let mut reported = Self {
            rig: AgentRig::new(),
            fence: (0, 0),
            next: 0,
            containers: Vec::new(),
            launched: 0,
            answers: BTreeMap::new(),
        };
        reported.relink();
        reported
    }

    fn fresh(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn relink(&mut self) {
        self.step(Input::LinkDown(agent::LINK));
        self.step(Input::LinkUp(agent::LINK));
    }

    fn master(&mut self, bytes: &[u8], true_term: bool) {
        let Ok(mut message) = FromMaster::decode(bytes) else {
            return;
        };
        if true_term {
            (message.epoch, message.term) = self.fence.max((0, 1));
        }
        let standing = (message.epoch, message.term);
        let obeys = standing >= self.fence;
        let effects = self.step(Input::Master {
            link: agent::LINK,
            message,
        });
        let acts = |effect: &Effect| matches!(effect, Effect::Launch(_) | Effect::Signal { .. });
        assert!(
            obeys || !effects.iter().any(acts),
            "an order was applied despite {standing:?}"
        );
        if effects
            .iter()
            .any(|effect| matches!(effect, Effect::Launch(_)))
        {
            self.fence = self.fence.max(standing);
        }
    }

    fn executor(&mut self, bytes: &[u8]) {
        let Ok(call) = Call::decode_checked(bytes.to_vec()) else {
            return;
        };
        if validate::executor_call(&call).is_err() {
            return;
        }
        let request = RequestId(self.fresh());
        self.answers.insert(request, 0);
        if call.r#type() == call::Type::Subscribe {
            let connection = ConnectionId(self.fresh());
            self.step(Input::Subscribe {
                request,
                connection,
                framework_id: call.framework_id.value.into(),
                executor_id: call.executor_id.value.into(),
                subscribe: call.subscribe.unwrap_or_default(),
            });
        } else {
            self.step(Input::Call { request, call });
        }
        assert_eq!(
            self.answers.get(&request),
            Some(&1),
            "one answer to each call"
        );
    }

    fn started(&mut self) {
        if let Some(container) = self.containers.last().cloned() {
            self.step(Input::ContainerStarted {
                container,
                pid: 42,
                networks: Vec::new(),
            });
        }
    }

    fn exited(&mut self, bytes: &[u8]) {
        if let Some(container) = self.containers.pop() {
            let wait_status = bytes.first().map(|byte| i32::from(*byte) << 8);
            self.step(Input::ContainerExited {
                container,
                wait_status,
                limitation: None,
                used: Default::default(),
                prologue_failed: false,
            });
        }
    }

    fn pass(&mut self, duration_ms: i64) {
        let effects = self.rig.advance(duration_ms);
        self.look_at(&effects);
    }

    /// Restarts the agent. Its process and all its containers die, but its disk is kept.
    fn restart(&mut self) {
        self.containers.clear();
        let effects = self.rig.restart(|stored| ContainerProbe {
            wait_status: Some(0),
            ..agent::dead(stored)
        });
        self.look_at(&effects);
        let error = effects.iter().find_map(|effect| match effect {
            Effect::Exit { error } => error.clone(),
            _ => None,
        });
        assert_eq!(error, None, "the agent does not start from its own records");
        self.relink();
    }

    fn step(&mut self, input: Input) -> Effects {
        let effects = self.rig.step(input);
        self.look_at(&effects);
        effects
    }

    fn look_at(&mut self, effects: &Effects) {
        for effect in effects {
            match effect {
                Effect::Launch(spec) => {
                    self.launched += 1;
                    self.containers.push(spec.container.clone());
                }
                Effect::Reply { request, .. } => {
                    let count = self.answers.entry(*request).or_default();
                    *count += 1;
                    assert_eq!(*count, 1, "one answer to each call");
                }
                _ => {}
            }
        }
    }
}

fn orders() -> Vec<order::Order> {
    let framework = Some(examples::framework());
    let framework_id = examples::FRAMEWORK.to_owned();
    let mut orders = Vec::new();
    for (index, task) in examples::tasks().into_iter().enumerate() {
        orders.push(order::Order::Kill(Kill {
            framework_id: framework_id.clone(),
            task_id: task.task_id.value.clone(),
            kill_policy: task.kill_policy,
            request_index: Some(index as u64),
        }));
        orders.push(order::Order::Launch(Launch {
            framework: framework.clone(),
            task: Some(task),
            launch_index: index as u64,
            new_executor: true,
            confinement: None,
        }));
    }
    let (executor, group) = examples::pod();
    orders.push(order::Order::LaunchGroup(LaunchGroup {
        framework,
        executor: Some(executor),
        group: Some(group),
        launch_index: 99,
        new_executor: true,
        confinement: None,
    }));
    orders.insert(
        0,
        order::Order::ShutdownFramework(ShutdownFramework { framework_id }),
    );
    orders
}

/// Returns seeds in which an agent attaches and receives one or all orders, along with executor
/// calls.
pub fn seeds() -> Vec<Vec<u8>> {
    let from = |message| {
        let message = FromMaster {
            term: 1,
            message: Some(message),
            ..FromMaster::default()
        };
        (MASTER | TRUE_TERM, message.encode_to_vec())
    };
    let attach = [
        from(from_master::Message::Standing(Standing {
            is_leader: true,
            leader_address: "m:5050".to_owned(),
            leader_member_id: 1,
            cluster_id: "cluster".to_owned(),
            ping_timeout_ms: 15_000,
        })),
        from(from_master::Message::Attached(Attached {
            agent_id: "S0".to_owned(),
            cluster_id: "cluster".to_owned(),
            master_id: "m1".to_owned(),
            ..Attached::default()
        })),
    ];
    let order = |order| from(from_master::Message::Order(Order { order: Some(order) }));
    let orders: Vec<_> = orders().into_iter().rev().map(order).collect();
    let executors = calls::executor_calls();
    let executors = executors
        .iter()
        .map(|call| (EXECUTOR, call.encode_to_vec()));
    let mut after: Vec<_> = executors.collect();
    after.extend([
        (CONTAINER_STARTED, vec![]),
        (TIME, vec![50]),
        from(from_master::Message::Ping(Ping {
            sequence: 1,
            attached: true,
        })),
        (RESTART, vec![]),
        (CONTAINER_EXITED, vec![0]),
        (LINK, vec![]),
    ]);
    let join = |lists: [&[(u8, Vec<u8>)]; 3]| {
        let all = lists.into_iter().flatten();
        pieces::join(all.map(|(kind, bytes)| (*kind, bytes.as_slice())))
    };
    let one = |order: &(u8, Vec<u8>)| join([&attach, std::slice::from_ref(order), &after]);
    let mut seeds: Vec<_> = orders.iter().map(one).collect();
    seeds.push(join([&attach, &orders, &after]));
    seeds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_launch_containers() {
        let launches = |seed: &Vec<u8>| {
            let mut reported = Harness::new();
            play(&mut reported, seed);
            !reported.rig.timers.is_empty() && reported.launched > 0
        };
        assert!(seeds().iter().filter(|seed| launches(seed)).count() > 3);
    }
}
