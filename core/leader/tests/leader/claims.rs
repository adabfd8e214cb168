//! The claims of the job runner, beside a framework that receives offers.

use std::collections::BTreeMap;

use caprock_allocator::Booked;
use caprock_core_testing::leader::caller;
use caprock_leader::{
    AgentSessionId, Caller, Config, Demand, Effect, Input, InstancePlace, InstancePlaces, JobCall,
    Reply, RequestId, ResourceClaim, Share, SubscribeError,
};
use caprock_model::{AgentId, Quantities, Resources};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{JobRecord, WriteJobs};
use caprock_proto::caprock::session::{
    Attach, Hello, InSync, Pong, from_agent, from_master, order::Order,
};
use caprock_proto::mesos::v1::framework_info::capability::Type;
use caprock_proto::mesos::v1::scheduler::{call, event};
use caprock_proto::mesos::v1::{FrameworkInfo, Label, Offer, Resource, TaskState};

use crate::harness::*;

fn subscription() -> call::Subscribe {
    let roles = vec!["jobs".to_owned()];
    call::Subscribe {
        suppressed_roles: roles.clone(),
        framework_info: FrameworkInfo {
            id: Some("caprock-jobs-1".into()),
            name: "jobs".to_owned(),
            principal: None,
            roles,
            ..framework_info(&[Type::MultiRole])
        },
        ..call::Subscribe::default()
    }
}

/// Creates a leader whose only agent, registered as `a`, runs an instance of a service.
pub fn with_service() -> (Harness, AgentSessionId) {
    with_job_task(Some("caprock_job_version"))
}

/// Does the same for any task of a job, named `web.1.0.1`, in which this label has the value 1.
pub fn with_job_task(label: Option<&str>) -> (Harness, AgentSessionId) {
    let mut cluster = Cluster::new(0);
    let session = cluster.harness.agent_as("a", "", AGENT);
    cluster.harness.pass(2);
    let agent = cluster.harness.only_agent();
    let offer = Offer {
        agent_id: agent.to_proto(),
        ..Offer::default()
    };
    let mut instance = task("web.1.0.1", &offer, "cpus:1");
    instance
        .labels
        .get_or_insert_default()
        .labels
        .extend(label.map(|key| Label {
            key: key.to_owned(),
            value: Some("1".to_owned()),
        }));
    let share = Share {
        resources: Resources::parse("cpus:1", "*").unwrap(),
        operations: vec![launch(vec![instance])],
    };
    let claim = ResourceClaim {
        role: "jobs".into(),
        shares: [(agent, share)].into(),
        takes_any_offer: false,
    };
    assert_eq!(cluster.send(JobCall::Claim(claim), true), Reply::Accepted);
    (cluster.harness, session)
}

/// A leader with idle agents, and the job runner.
struct Cluster {
    harness: Harness,
    runner: Scheduler,
    agents: Vec<AgentId>,
    sessions: Vec<AgentSessionId>,
}

impl Cluster {
    fn new(agents: usize) -> Self {
        let mut harness = Harness::new();
        harness.answers_pings = true;
        let sessions = (0..agents).map(|_| harness.agent(AGENT)).collect();
        let caller = Caller {
            is_job_runner: true,
            ..Caller::default()
        };
        let runner = harness.subscribe_by(caller, subscription());
        harness.pass(2);
        let agents = harness.registry.agents().map(|it| it.id.clone()).collect();
        Self {
            harness,
            runner,
            agents,
            sessions,
        }
    }

    /// Subscribes a framework, and lets the allocator run.
    fn framework(&mut self) -> Scheduler {
        let scheduler = self.harness.subscribe(framework_info(&[]));
        self.harness.pass(2);
        scheduler
    }

    fn send(&mut self, call: JobCall, is_job_runner: bool) -> Reply {
        let request = self.start_call(call, is_job_runner);
        self.harness.reply_to(request)
    }

    fn start_call(&mut self, call: JobCall, is_job_runner: bool) -> RequestId {
        let request = RequestId(self.harness.fresh());
        self.harness.step(Input::Jobs {
            request,
            caller: Caller {
                is_job_runner,
                ..caller(self.runner.session)
            },
            framework: self.runner.id.as_str().into(),
            call,
        });
        request
    }

    /// Claims one task with these resources on each of these agents.
    fn claim(&mut self, agents: &[usize], wanted: &str) -> Reply {
        let request = self.start_claim(agents, wanted);
        self.harness.reply_to(request)
    }

    fn start_claim(&mut self, agents: &[usize], wanted: &str) -> RequestId {
        let mut shares = BTreeMap::new();
        for agent in agents.iter().map(|at| self.agents[*at].clone()) {
            let offer = Offer {
                agent_id: agent.to_proto(),
                ..Offer::default()
            };
            let task = task(&format!("t{}", self.harness.fresh()), &offer, wanted);
            let share = Share {
                resources: Resources::parse(wanted, "*").unwrap(),
                operations: vec![launch(vec![task])],
            };
            shares.insert(agent, share);
        }
        let claim = ResourceClaim {
            role: "jobs".into(),
            shares,
            takes_any_offer: false,
        };
        self.start_call(JobCall::Claim(claim), true)
    }

    /// Says that jobs are waiting, that they have seen the supply, and what they have booked on
    /// the first agent.
    fn wait(&mut self, booked: &[Booked]) {
        let demand = Demand {
            roles: ["jobs".into()].into(),
            booked: [(self.agents[0].clone(), booked.to_vec())].into(),
            seen: self.harness.leader.view().supply.serial,
        };
        assert_eq!(self.send(JobCall::Demand(demand), true), Reply::Accepted);
    }

    fn tasks(&self) -> usize {
        let frameworks = self.harness.registry.frameworks();
        frameworks.map(|it| it.tasks.size()).sum()
    }

    fn rescinds(&self, scheduler: &Scheduler) -> usize {
        let kinds = self.harness.kinds(scheduler.session).into_iter();
        kinds.filter(|it| *it == event::Type::Rescind).count()
    }
}

fn is_refused(reply: &Reply, cause: &str) -> bool {
    matches!(reply, Reply::Conflict(text) if text.contains(cause))
}

#[test]
fn only_the_job_runner_has_its_identity() {
    let mut cluster = Cluster::new(1);
    let (harness, id) = (&mut cluster.harness, Some("caprock-jobs-1".to_owned()));
    let (request, session) = harness.send_subscribe(Caller::default(), id, subscription());
    let refused = Reply::Refused(session, SubscribeError::Invalid);
    assert_eq!(harness.reply_to(request), refused);
    assert!(!harness.is_closed(cluster.runner.session));
    let reply = cluster.send(JobCall::Demand(Demand::default()), false);
    assert!(matches!(reply, Reply::Forbidden(_)), "{reply:?}");
}

#[test]
fn claim_is_granted_on_all_of_its_agents_or_on_none() {
    let mut cluster = Cluster::new(2);
    assert_eq!(cluster.claim(&[1], "cpus:3"), Reply::Accepted);
    assert!(is_refused(&cluster.claim(&[0, 1], "cpus:2"), "lacks cpus"));
    assert_eq!(cluster.tasks(), 1);
    assert_eq!(cluster.claim(&[0, 1], "cpus:1"), Reply::Accepted);
    assert_eq!(cluster.tasks(), 3);
    let supply = cluster.harness.leader.view().supply;
    assert_eq!(supply.free.get("cpus").to_f64(), 3.0);
}

#[test]
fn offers_are_rescinded_only_until_the_jobs_have_their_share() {
    let mut cluster = Cluster::new(2);
    let framework = cluster.framework();
    assert_eq!(cluster.claim(&[0], "cpus:4;mem:1024"), Reply::Accepted);
    assert_eq!(cluster.rescinds(&framework), 1);
    assert!(is_refused(&cluster.claim(&[1], "cpus:1"), "lacks cpus"));
    assert_eq!(cluster.rescinds(&framework), 1);
}

#[test]
fn rest_of_a_rescinded_offer_is_offered_again_at_once() {
    let mut cluster = Cluster::new(1);
    let framework = cluster.framework();
    cluster.wait(&[]);
    cluster.harness.take();
    assert_eq!(cluster.claim(&[0], "cpus:1"), Reply::Accepted);
    let offers = cluster.harness.offers(framework.session);
    let offered = Resources::from_protos(&offers[0].resources).unwrap();
    assert_eq!(offered.cpus().to_f64(), 3.0);
}

#[test]
fn claim_does_not_overtake_the_cycle_of_a_framework_with_a_lower_share() {
    let mut cluster = Cluster::new(1);
    assert_eq!(cluster.claim(&[0], "cpus:1"), Reply::Accepted);
    let runner = cluster.harness.registry.frameworks().next().unwrap();
    let small = runner.tasks.keys().next().unwrap().to_string();
    assert_eq!(
        cluster.claim(&[0], "cpus:3;mem:1024;disk:100"),
        Reply::Accepted
    );
    let framework = cluster.framework();
    cluster.harness.take();
    let (session, task) = (cluster.sessions[0], ("caprock-jobs-1", small.as_str()));
    cluster
        .harness
        .update(session, task, TaskState::TaskFinished, "u");
    assert!(is_refused(&cluster.claim(&[0], "cpus:1"), "lacks cpus"));
    assert_eq!(cluster.harness.offers(framework.session).len(), 1);
}

#[test]
fn waiting_jobs_and_a_framework_take_turns_until_the_jobs_have_seen_the_supply() {
    let mut cluster = Cluster::new(4);
    cluster.wait(&[]);
    let framework = cluster.framework();
    cluster.harness.pass(3_000);
    let offered = cluster.harness.offers(framework.session).len();
    assert_eq!(offered, 2);
    let wakes = |it: &&caprock_leader::Effect| matches!(it, caprock_leader::Effect::WakeJobRunner);
    assert_eq!(cluster.harness.effects.iter().filter(wakes).count(), 1);
    cluster.wait(&[]);
    cluster.harness.pass(2);
    assert_eq!(cluster.harness.offers(framework.session).len(), 4);
}

#[test]
fn booked_amounts_are_not_offered_until_the_demand_changes_or_its_stream_ends() {
    let cpus_offered = |cluster: &Cluster, framework: &Scheduler| -> f64 {
        let offers = cluster.harness.offers(framework.session).into_iter();
        let each = offers.map(|it| Resources::from_protos(&it.resources).unwrap());
        each.map(|it| it.cpus().to_f64()).sum()
    };
    let booked = [Booked {
        role: "jobs".into(),
        amounts: Quantities::parse("cpus:3").unwrap(),
        ..Booked::default()
    }];
    for closes in [false, true] {
        let mut cluster = Cluster::new(1);
        cluster.wait(&booked);
        let framework = cluster.framework();
        // This ends the turn that the jobs get on the rest of the agent.
        cluster.wait(&booked);
        cluster.harness.answers_pings = true;
        cluster.harness.pass(60_000);
        assert_eq!(cpus_offered(&cluster, &framework), 1.0);
        match closes {
            true => (cluster.harness).step(Input::SessionClosed(cluster.runner.session)),
            false => cluster.wait(&[]),
        }
        cluster.harness.pass(1_100);
        if !closes {
            cluster.wait(&[]);
            cluster.harness.pass(2);
        }
        assert_eq!(cpus_offered(&cluster, &framework), 4.0);
    }
}

impl Cluster {
    /// Claims three CPUs of the first agent for a task with this ID.
    fn claim_instance(&mut self, id: &str) -> Reply {
        let offer = Offer {
            agent_id: self.agents[0].to_proto(),
            ..Offer::default()
        };
        let share = Share {
            resources: Resources::parse("cpus:3", "*").unwrap(),
            operations: vec![launch(vec![task(id, &offer, "cpus:3")])],
        };
        let claim = ResourceClaim {
            role: "jobs".into(),
            shares: [(self.agents[0].clone(), share)].into(),
            takes_any_offer: false,
        };
        self.send(JobCall::Claim(claim), true)
    }

    /// States that those CPUs belong to instance 0 of job 1.
    fn keep(&mut self) {
        let place = InstancePlace {
            held: Resources::parse("cpus:3", "*")
                .unwrap()
                .allocated_to("jobs"),
            ..InstancePlace::default()
        };
        let places = BTreeMap::from([((1, 0), place)]).into();
        let places = InstancePlaces::default().insert(self.agents[0].clone(), places);
        for call in [JobCall::Keep(places), JobCall::Demand(Demand::default())] {
            assert_eq!(self.send(call, true), Reply::Accepted);
        }
    }

    fn crash(&mut self, id: &str) {
        let task = ("caprock-jobs-1", id);
        (self.harness).update(self.sessions[0], task, TaskState::TaskFailed, "u");
    }

    /// Returns the CPUs that are in offers after this many milliseconds.
    fn offered_after(&mut self, ms: i64) -> f64 {
        self.harness.answers_pings = true;
        self.harness.pass(ms);
        let supply = self.harness.leader.view().supply;
        let offers = supply.agents.values().flat_map(|it| &it.offers);
        offers.map(|it| it.resources.cpus().to_f64()).sum()
    }
}

#[test]
fn resources_of_a_crashed_instance_go_only_to_its_successor() {
    let mut cluster = Cluster::new(1);
    assert_eq!(cluster.claim_instance("web.1.0.1"), Reply::Accepted);
    cluster.keep();
    cluster.framework();
    cluster.crash("web.1.0.1");
    assert_eq!(cluster.offered_after(3_000), 1.0);
    assert!(is_refused(
        &cluster.claim_instance("web.1.1.1"),
        "lacks cpus"
    ));
    assert_eq!(cluster.claim_instance("web.1.0.2"), Reply::Accepted);
}

#[test]
fn place_is_taken_from_offers_and_returns_to_them_without_a_runner() {
    let mut cluster = Cluster::new(1);
    cluster.framework();
    cluster.keep();
    assert_eq!(cluster.offered_after(3_000), 1.0);
    (cluster.harness).step(Input::SessionClosed(cluster.runner.session));
    assert_eq!(cluster.offered_after(30_000), 1.0);
    assert_eq!(cluster.offered_after(40_000), 4.0);
}

#[test]
fn place_on_a_removed_agent_is_kept_on_the_one_that_brings_its_volume() {
    let volume = r#"[{"name":"disk","type":"SCALAR","scalar":{"value":10},
        "reservations":[{"type":"DYNAMIC","role":"jobs"}],
        "disk":{"persistence":{"id":"jobs.db.0.data"},
        "volume":{"container_path":"data","mode":"RW"}}}]"#;
    // The runner may state the place only after the agent has returned.
    let cases = [
        ("back", false, 1.0),
        ("back", true, 1.0),
        ("other", false, 4.0),
    ];
    for (machine, is_late, offered) in cases {
        let mut cluster = Cluster::new(0);
        let held = Resources::parse("cpus:3", "*").unwrap();
        let place = InstancePlace {
            held: held.allocated_to("jobs"),
            awaited_volume: Some(("host-back".to_owned(), "jobs.db.0.data".to_owned())),
        };
        let places = BTreeMap::from([((1, 0), place)]).into();
        let places = InstancePlaces::default().insert("removed".into(), places);
        let keep = JobCall::Keep(places);
        if !is_late {
            assert_eq!(cluster.send(keep.clone(), true), Reply::Accepted);
        }
        cluster.framework();
        let rest = Resources::parse("cpus:4;mem:1024;disk:90;ports:[1-10]", "*").unwrap();
        let mut total = rest.to_protos();
        total.extend(Resource::list_from_json(volume.as_bytes()).unwrap());
        let attach = Attach {
            checkpointed_resources: total,
            ..cluster.harness.attach(machine, "", AGENT)
        };
        cluster.harness.connect(attach);
        if is_late {
            assert_eq!(cluster.send(keep, true), Reply::Accepted);
        }
        assert_eq!(cluster.offered_after(3_000), offered);

        let call = JobCall::Keep(InstancePlaces::default());
        assert_eq!(cluster.send(call, true), Reply::Accepted);
        assert_eq!(cluster.offered_after(3_000), 4.0);
    }
}

#[test]
fn leader_that_knows_no_places_yet_withholds_the_agent_of_an_instance_that_is_down() {
    for is_stored in [false, true] {
        let mut cluster = Cluster::new(2);
        let mut keys = vec!["version/1/1".to_owned()];
        if is_stored {
            keys.push(format!("place/{}/1/0", cluster.agents[0]));
        } else {
            assert_eq!(cluster.claim_instance("web.1.0.1"), Reply::Accepted);
            cluster.crash("web.1.0.1");
        }
        let record = |key| JobRecord {
            key,
            value: "{}".into(),
        };
        let records = keys.into_iter().map(record).collect();
        let command = Command::WriteJobs(WriteJobs {
            records,
            ..WriteJobs::default()
        });
        let entry = caprock_registry::entry(cluster.harness.now, command);
        let registry = &mut cluster.harness.registry;
        registry.apply(registry.applied(), &entry).unwrap();
        cluster.framework();
        assert_eq!(cluster.offered_after(3_000), 4.0);
        cluster.keep();
        assert_eq!(cluster.offered_after(3_000), 5.0);
    }
}

impl Cluster {
    /// Elects a follower that has a stream of each agent. The first agent's turn comes at once,
    /// and those of the others after half a minute.
    fn after_election(agents: usize, are_in_sync: bool) -> Self {
        let mut harness = Harness::with(Config {
            reattach_rate: 1,
            ..Config::default()
        });
        let mut ids = Vec::new();
        for number in 0..agents {
            let known: Vec<AgentId> = harness.registry.agents().map(|it| it.id.clone()).collect();
            harness.agent_as(&number.to_string(), "", AGENT);
            let new = harness.registry.agents().find(|it| !known.contains(&it.id));
            ids.push(new.unwrap().id.clone());
        }
        harness.step(Input::Deposed);
        harness.leader.stand_by(&harness.registry);
        let connect = |harness: &mut Harness, agent_id: &str| {
            let session = AgentSessionId(harness.fresh());
            let hello = Hello {
                agent_id: agent_id.to_owned(),
                ..Hello::default()
            };
            harness.step(Input::AgentConnected { session, hello });
            session
        };
        let mut sessions = Vec::new();
        for id in &ids {
            let session = connect(&mut harness, id.as_str());
            if are_in_sync {
                let agent_id = id.to_string();
                harness.receive(session, from_agent::Message::InSync(InSync { agent_id }));
            }
            sessions.push(session);
            for _ in 0..30 {
                connect(&mut harness, "");
            }
        }
        harness.elect();
        let caller = Caller {
            is_job_runner: true,
            ..Caller::default()
        };
        let runner = harness.subscribe_by(caller, subscription());
        harness.pass(2);
        Self {
            harness,
            runner,
            agents: ids,
            sessions,
        }
    }

    fn attach(&mut self, agent: usize) {
        let id = self.agents[agent].to_string();
        let report = self.harness.attach(&agent.to_string(), &id, AGENT);
        let report = from_agent::Message::Attach(report);
        self.harness.receive(self.sessions[agent], report);
    }

    fn is_answered(&self, wanted: RequestId) -> bool {
        let mut effects = self.harness.effects.iter();
        effects.any(|it| matches!(it, Effect::Reply { request, .. } if *request == wanted))
    }

    fn is_asked(&self, agent: usize) -> bool {
        let messages = self.harness.messages(self.sessions[agent]);
        let mut messages = messages.iter();
        messages.any(|it| matches!(it, from_master::Message::Standing(_)))
    }

    fn launches_in_the_log(&self) -> usize {
        self.harness
            .registry
            .agents()
            .map(|it| it.tasks.size())
            .sum()
    }
}

#[test]
fn launch_is_committed_only_when_its_agent_has_answered_the_new_leader() {
    let mut cluster = Cluster::after_election(2, true);
    assert!(!cluster.is_asked(1));
    let claim = cluster.start_claim(&[1], "cpus:1");
    assert!(cluster.is_asked(1));
    assert!(!cluster.is_answered(claim));
    assert_eq!(cluster.launches_in_the_log(), 0);

    cluster.attach(1);
    assert_eq!(cluster.harness.reply_to(claim), Reply::Accepted);
    let orders = cluster.harness.orders(cluster.sessions[1]);
    assert!(matches!(&orders[..], [Order::Launch(_)]), "{orders:?}");
}

#[test]
fn claim_on_an_agent_that_died_with_the_leader_is_refused_and_the_next_one_granted() {
    // The first agent was asked at the election, and the second is asked for the claim.
    for dead in [0, 1] {
        let mut cluster = Cluster::after_election(3, true);
        let gang = cluster.start_claim(&[dead, 2], "cpus:1");
        let next = cluster.start_claim(&[2], "cpus:1");
        cluster.attach(2);
        assert!(!cluster.is_answered(next), "the calls keep their order");

        cluster.harness.pass(200);
        assert!(matches!(cluster.harness.reply_to(gang), Reply::Conflict(_)));
        assert_eq!(cluster.harness.reply_to(next), Reply::Accepted);
        assert_eq!(cluster.launches_in_the_log(), 1);
        let supply = cluster.harness.leader.view().supply;
        assert!(!supply.agents[&cluster.agents[dead]].is_offerable);

        cluster.attach(dead);
        assert_eq!(cluster.claim(&[dead], "cpus:1"), Reply::Accepted);
    }
}

#[test]
fn held_claim_is_answered_when_its_stream_or_the_term_ends() {
    let mut cluster = Cluster::after_election(2, true);
    let claim = cluster.start_claim(&[1], "cpus:1");
    let closed = Input::AgentDisconnected(cluster.sessions[1]);
    cluster.harness.step(closed);
    assert!(matches!(
        cluster.harness.reply_to(claim),
        Reply::Conflict(_)
    ));

    let claim = cluster.start_claim(&[0], "cpus:1");
    cluster.harness.step(Input::Deposed);
    let reply = cluster.harness.reply_to(claim);
    assert!(matches!(reply, Reply::Unavailable(_)), "{reply:?}");
    assert_eq!(cluster.launches_in_the_log(), 0);
}

#[test]
fn agent_with_a_stream_is_not_absent_until_it_has_had_the_time_to_answer() {
    let mut cluster = Cluster::after_election(3, false);
    let waiting = |cluster: &Cluster| -> Vec<bool> {
        let waiting = cluster.harness.leader.view().waiting_agents;
        let agents = cluster.agents.iter();
        agents.map(|id| waiting.contains_key(id)).collect()
    };
    assert!(cluster.is_asked(0));
    assert_eq!(waiting(&cluster), [true, true, true]);
    cluster.attach(1);
    cluster.harness.pass(500);
    assert_eq!(waiting(&cluster), [false, false, true]);
}

impl Cluster {
    /// Creates agents that have been quiet for three seconds, and answer only on request.
    fn quiet(agents: usize) -> Self {
        let mut cluster = Self::new(agents);
        cluster.harness.answers_pings = false;
        cluster.harness.pass(3_000);
        cluster
    }

    fn answer(&mut self, agent: usize) {
        let pong = from_agent::Message::Pong(Pong::default());
        self.harness.receive(self.sessions[agent], pong);
    }

    fn pings(&self, agent: usize) -> usize {
        let messages = self.harness.messages(self.sessions[agent]).into_iter();
        let pings = messages.filter(|it| matches!(it, from_master::Message::Ping(_)));
        pings.count()
    }

    fn is_refused(&self, request: RequestId) -> bool {
        matches!(self.harness.reply_to(request), Reply::Conflict(_))
    }
}

#[test]
fn quiet_agent_is_pinged_once_for_all_claims_and_a_busy_one_not_at_all() {
    let mut cluster = Cluster::quiet(1);
    let claims = [(); 2].map(|()| cluster.start_claim(&[0], "cpus:1"));
    assert_eq!((cluster.pings(0), cluster.launches_in_the_log()), (1, 0));
    cluster.answer(0);
    let replies = claims.map(|it| cluster.harness.reply_to(it));
    assert_eq!(replies, [Reply::Accepted, Reply::Accepted]);

    cluster.harness.pass(50);
    assert_eq!(cluster.claim(&[0], "cpus:1"), Reply::Accepted);
    assert_eq!(cluster.pings(0), 1);
}

#[test]
fn claims_on_dead_agents_are_refused_after_one_timeout() {
    let mut cluster = Cluster::quiet(3);
    let dead = [&[0][..], &[1, 2]].map(|agents| cluster.start_claim(agents, "cpus:1"));
    let alive = cluster.start_claim(&[2], "cpus:1");
    cluster.answer(2);
    cluster.harness.pass(500);
    assert!(dead.iter().all(|it| cluster.is_refused(*it)));
    assert_eq!(cluster.harness.reply_to(alive), Reply::Accepted);
    assert_eq!(cluster.launches_in_the_log(), 1);

    // The runner sees that, and an outdated claim does not wait again.
    let supply = cluster.harness.leader.view().supply;
    let offerable = cluster
        .agents
        .iter()
        .map(|it| supply.agents[it].is_offerable);
    assert_eq!(Vec::from_iter(offerable), [false, false, true]);
    let again = cluster.start_claim(&[0], "cpus:1");
    assert!(cluster.is_refused(again));

    // As in Mesos, frameworks are offered an agent until its stream breaks.
    let scheduler = cluster.framework();
    assert_eq!(cluster.harness.offers(scheduler.session).len(), 3);
}

#[test]
fn agent_that_always_answers_late_still_gets_tasks() {
    let mut cluster = Cluster::quiet(1);
    let first = cluster.start_claim(&[0], "cpus:1");
    cluster.harness.pass(800);
    assert!(cluster.is_refused(first));
    cluster.answer(0);
    let supply = cluster.harness.leader.view().supply;
    assert!(supply.agents[&cluster.agents[0]].is_offerable);
    cluster.harness.pass(1_000);
    assert_eq!(cluster.claim(&[0], "cpus:1"), Reply::Accepted);
}

#[test]
fn claims_wait_while_answers_keep_arriving() {
    let mut cluster = Cluster::quiet(3);
    let gang = cluster.start_claim(&[0, 1, 2], "cpus:1");
    for agent in 0..3 {
        cluster.harness.pass(400);
        cluster.answer(agent);
    }
    assert_eq!(cluster.harness.reply_to(gang), Reply::Accepted);
}
