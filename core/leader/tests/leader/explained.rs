//! Checks that explanations match the allocator after any sequence of events. The harness compares
//! both runs after each step, and this test compares each answer with such a run.

use std::collections::BTreeMap;

use caprock_explain::{Answer, ClusterView, Question, explain};
use caprock_leader::{AgentSessionId, Input, RequestId};
use caprock_model::{DurationMs, Resources};
use caprock_proto::MesosMessage;
use caprock_proto::call::OperatorChange;
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::master::call as asked;
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{Filters, FrameworkInfo, Offer, Resource, TaskState, master, value};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use crate::harness::*;

const VOLUME: &str = r#"{"name":"disk","type":"SCALAR","scalar":{"value":10},
    "reservations":[{"type":"STATIC","role":"eng"}],"shared":{},
    "disk":{"persistence":{"id":"v"},"volume":{"container_path":"data","mode":"RW"}}}"#;

const ROLES: [&[&str]; 4] = [&["eng"], &["eng/web"], &["ops"], &["eng", "ops"]];

/// A random event. The numbers select its target.
#[derive(Debug, Clone)]
enum Event {
    Join { resources: usize },
    Subscribe { roles: usize, shares: bool },
    Launch { whose: usize, uses_volume: bool },
    Decline { whose: usize, seconds: f64 },
    Suppress { whose: usize },
    Revive { whose: usize },
    End { task: usize, fails: bool },
    Quota { role: usize, cpus: u8 },
    Deactivate { agent: usize },
    Reactivate { agent: usize },
    Pass { ms: i64 },
}

fn any_event() -> impl Strategy<Value = Event> {
    let who = || 0..8usize;
    prop_oneof![
        2 => who().prop_map(|resources| Event::Join { resources }),
        3 => (who(), any::<bool>()).prop_map(|(roles, shares)| Event::Subscribe { roles, shares }),
        6 => (who(), any::<bool>())
            .prop_map(|(whose, uses_volume)| Event::Launch { whose, uses_volume }),
        2 => (who(), 0..4u8)
            .prop_map(|(whose, seconds)| Event::Decline { whose, seconds: seconds.into() }),
        1 => who().prop_map(|whose| Event::Suppress { whose }),
        1 => who().prop_map(|whose| Event::Revive { whose }),
        3 => (who(), any::<bool>()).prop_map(|(task, fails)| Event::End { task, fails }),
        1 => (0..2usize, 0..6u8).prop_map(|(role, cpus)| Event::Quota { role, cpus }),
        1 => who().prop_map(|agent| Event::Deactivate { agent }),
        1 => who().prop_map(|agent| Event::Reactivate { agent }),
        6 => (1..1_500i64).prop_map(|ms| Event::Pass { ms }),
    ]
}

struct Cluster {
    harness: Harness,
    agents: Vec<AgentSessionId>,
    schedulers: Vec<Scheduler>,
    /// Offers that their schedulers have not answered.
    offers: Vec<(Scheduler, Offer)>,
    /// Each task with its agent and scheduler.
    tasks: Vec<(String, AgentSessionId, Scheduler)>,
    by_host: BTreeMap<String, AgentSessionId>,
}

impl Cluster {
    fn new() -> Self {
        let mut harness = Harness::new();
        harness.answers_pings = true;
        Self {
            harness,
            agents: Vec::new(),
            schedulers: Vec::new(),
            offers: Vec::new(),
            tasks: Vec::new(),
            by_host: BTreeMap::new(),
        }
    }

    fn happen(&mut self, event: &Event) {
        match *event {
            Event::Join { resources } => self.join(resources),
            Event::Subscribe { roles, shares } => self.subscribe(roles, shares),
            Event::Launch { whose, uses_volume } => self.launch(whose, uses_volume),
            Event::Decline { whose, seconds } => self.decline(whose, seconds),
            Event::Suppress { whose } => self.call(whose, call::Type::Suppress),
            Event::Revive { whose } => self.call(whose, call::Type::Revive),
            Event::End { task, fails } => self.end(task, fails),
            Event::Quota { role, cpus } => self.set_quota(role, cpus),
            Event::Deactivate { agent } => self.operate(agent, asked::Type::DeactivateAgent),
            Event::Reactivate { agent } => self.operate(agent, asked::Type::ReactivateAgent),
            Event::Pass { ms } => self.harness.pass(ms),
        }
        self.take_offers();
    }

    fn take_offers(&mut self) {
        for scheduler in &self.schedulers {
            let offers = self.harness.offers(scheduler.session).into_iter();
            self.offers
                .extend(offers.map(|offer| (scheduler.clone(), offer)));
        }
        self.harness.take();
    }

    fn join(&mut self, resources: usize) {
        if self.agents.len() == 3 {
            return;
        }
        let texts = ["cpus:4;mem:512;disk(eng):100", "cpus:2;mem:256;cpus(ops):1"];
        let name = format!("a{}", self.agents.len());
        let text = texts[resources % texts.len()];
        let agent = self.harness.agent_as(&name, "", text);
        self.by_host.insert(format!("host-{name}"), agent);
        self.agents.push(agent);
    }

    fn subscribe(&mut self, roles: usize, shares: bool) {
        if self.schedulers.len() == 4 {
            return;
        }
        let mut capabilities = vec![Capability::MultiRole, Capability::ReservationRefinement];
        capabilities.extend(shares.then_some(Capability::SharedResources));
        let roles = ROLES[roles % ROLES.len()].iter();
        let scheduler = self.harness.subscribe(FrameworkInfo {
            roles: roles.map(ToString::to_string).collect(),
            ..framework_info(&capabilities)
        });
        self.schedulers.push(scheduler);
    }

    fn launch(&mut self, whose: usize, uses_volume: bool) {
        if self.offers.is_empty() {
            return;
        }
        let (scheduler, offer) = self.offers.remove(whose % self.offers.len());
        let id = format!("t{}", self.harness.fresh());
        let volume = Resource::from_json(VOLUME.as_bytes()).unwrap();
        let offered = Resources::from_protos(&offer.resources).unwrap();
        let mut operations = Vec::new();
        let mut info = task(&id, &offer, "cpus:1;mem:32");
        if uses_volume {
            if offered.shared().is_empty() {
                operations.push(Operation {
                    r#type: Some(operation::Type::Create as i32),
                    create: Some(operation::Create {
                        volumes: vec![volume.clone()],
                    }),
                    ..Operation::default()
                });
            }
            info.resources.push(volume);
        }
        operations.push(launch(vec![info]));
        self.harness.accept(&scheduler, &[&offer], operations);
        let agent = self.by_host[&offer.hostname];
        self.tasks.push((id, agent, scheduler));
    }

    fn decline(&mut self, whose: usize, seconds: f64) {
        if self.offers.is_empty() {
            return;
        }
        let (scheduler, offer) = self.offers.remove(whose % self.offers.len());
        let decline = call::Decline {
            offer_ids: vec![offer.id],
            filters: Some(Filters {
                refuse_seconds: Some(seconds),
            }),
        };
        let call = Call {
            decline: Some(decline),
            ..Call::default()
        };
        self.harness.call(&scheduler, call::Type::Decline, call);
    }

    fn call(&mut self, whose: usize, kind: call::Type) {
        if let Some(scheduler) = self.schedulers.get(whose).cloned() {
            self.harness.call(&scheduler, kind, Call::default());
        }
    }

    fn end(&mut self, task: usize, fails: bool) {
        if self.tasks.is_empty() {
            return;
        }
        let (id, agent, scheduler) = self.tasks.remove(task % self.tasks.len());
        let state = match fails {
            true => TaskState::TaskFailed,
            false => TaskState::TaskFinished,
        };
        let uuid = format!("uuid-of-{id:8}");
        self.harness
            .update(agent, (&scheduler.id, &id), state, &uuid);
    }

    fn set_quota(&mut self, role: usize, cpus: u8) {
        let amounts = || {
            let value = f64::from(cpus);
            BTreeMap::from([("cpus".to_owned(), value::Scalar { value })])
        };
        let config = QuotaConfig {
            role: ["eng", "ops"][role].to_owned(),
            guarantees: amounts().into_iter().collect(),
            limits: amounts().into_iter().collect(),
        };
        self.ask(master::Call {
            r#type: Some(asked::Type::UpdateQuota as i32),
            update_quota: Some(asked::UpdateQuota {
                force: Some(true),
                mask: None,
                quota_configs: vec![config],
            }),
            ..master::Call::default()
        });
    }

    fn operate(&mut self, agent: usize, kind: asked::Type) {
        let Some(id) = self.harness.registry.agents().nth(agent) else {
            return;
        };
        let agent_id = id.id.to_proto();
        self.ask(master::Call {
            r#type: Some(kind as i32),
            deactivate_agent: Some(asked::DeactivateAgent {
                agent_id: agent_id.clone(),
            }),
            reactivate_agent: Some(asked::ReactivateAgent { agent_id }),
            ..master::Call::default()
        });
    }

    fn ask(&mut self, mut call: master::Call) {
        let call = OperatorChange::take_from(&mut call).unwrap();
        let request = RequestId(self.harness.fresh());
        self.harness.step(Input::Operator {
            request,
            principal: None,
            idempotency_key: None,
            call: Box::new(call),
        });
    }
}

/// The granted resources by role, framework and agent.
type Grants = BTreeMap<(String, String, String), String>;

fn granted(view: &ClusterView) -> Grants {
    let grants = view.allocate().grants.into_iter();
    let line = |grant: caprock_allocator::Grant| {
        let key = (
            grant.role.to_string(),
            grant.framework.to_string(),
            grant.agent.to_string(),
        );
        (key, grant.resources.unallocated().to_string())
    };
    grants.map(line).collect()
}

fn explained_by_framework(view: &ClusterView) -> Grants {
    let mut reported = Grants::new();
    for id in view.frameworks.keys() {
        let Some(Answer::Framework(answer)) = explain(view, &Question::Framework(id.clone()))
        else {
            panic!("{id} is there");
        };
        for role in answer.roles {
            for line in role.would_get {
                let key = (role.role.clone(), id.to_string(), line.agent_id);
                reported.insert(key, line.resources);
            }
        }
    }
    reported
}

fn explained_by_agent(view: &ClusterView) -> Grants {
    let mut reported = Grants::new();
    for id in view.agents.keys() {
        let Some(Answer::Agent(answer)) = explain(view, &Question::Agent(id.clone())) else {
            panic!("{id} is there");
        };
        for line in answer.candidates {
            if !line.resources.is_empty() {
                let key = (line.role, line.framework_id, id.to_string());
                reported.insert(key, line.resources);
            }
        }
    }
    reported
}

#[test]
fn explanations_agree_with_the_allocator() {
    let config = ProptestConfig {
        cases: 64,
        source_file: Some(file!()),
        ..ProptestConfig::default()
    };
    let mut runner = TestRunner::new(config);
    let lives = prop::collection::vec(any_event(), 10..40);
    let outcome = runner.run(&lives, |events| {
        let mut cluster = Cluster::new();
        for event in &events {
            cluster.happen(event);
            let harness = &cluster.harness;
            let now = harness.now + DurationMs(1);
            let view = harness.leader.cluster_view(&harness.registry, now).unwrap();
            let granted = granted(&view);
            prop_assert_eq!(&explained_by_framework(&view), &granted);
            prop_assert_eq!(&explained_by_agent(&view), &granted);
        }
        Ok(())
    });
    outcome.unwrap();
}
