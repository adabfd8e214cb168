//! Checks that instances keep their room while a queue with a higher priority takes whatever they
//! give up. After every step, a copy of the cluster also goes through a failover.

use std::collections::BTreeMap;

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_leader::AgentState;
use caprock_model::{DurationMs, Scalar};
use caprock_proto::mesos::v1::TaskInfo;
use proptest::prelude::*;

use super::command;
use crate::runner::Action;
use crate::runner::tests::forced_updates::force;
use crate::runner::tests::rollouts::{deploy, web};
use crate::runner::tests::rules::index_of;
use crate::runner::tests::volumes::stateful;
use crate::runner::tests::world::{Host, World};

const MACHINES: usize = 3;
const CPUS: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Plain,
    SingleWriter,
    WithVolume,
    EveryAgent,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Submits a version with this command and this number of CPUs, and may force it.
    Submit(&'static str, u32, bool),
    Act(Action),
    Crash(usize),
    /// Lets a batch task finish, which makes room for an update or for a move.
    Finish(usize),
    /// Each of these three takes a machine out of service, or returns it.
    Drain(usize),
    Maintenance(usize),
    Silence(usize),
    Failover(Failover),
    FailoverAfterCalls(usize),
}

#[derive(Clone, Copy, Debug)]
struct Failover {
    /// How long the cluster has no leader.
    seconds: usize,
    /// Whether the agents need a moment to find the new one.
    is_silent: bool,
}

#[derive(Clone)]
struct Model {
    world: World,
    id: JobId,
    spec: Spec,
    kind: Kind,
    /// The machine and the CPUs of the newest task of each instance that may claim its room.
    had: BTreeMap<u32, (String, Scalar)>,
    /// The instances that have had to leave a machine, and may since have had less room.
    displaced: Vec<u32>,
    /// The machines whose agents were removed for maintenance.
    away: BTreeMap<String, Host>,
}

fn cpus(task: &TaskInfo) -> Scalar {
    crate::task::resources_of(task).cpus()
}

/// Returns the machine of an agent. An agent gets a new ID after maintenance.
fn machine(agent: &str) -> &str {
    agent.trim_end_matches('+')
}

impl Model {
    fn new(kind: Kind, count: u32, stop_time: i64) -> Self {
        let mut spec = match kind {
            Kind::WithVolume => stateful("ok 90000", count),
            Kind::EveryAgent => web("ok 90000", 1),
            Kind::Plain | Kind::SingleWriter => web("ok 90000", count),
        };
        spec.cpus = 2.0;
        spec.every_agent = kind == Kind::EveryAgent;
        spec.service.as_mut().unwrap().stop_first = kind == Kind::SingleWriter;
        let mut world = World::new(&[CPUS; MACHINES]);
        for (id, host) in &mut world.agents {
            host.attributes.insert("hostname".into(), id.clone());
        }
        world.stop_time = DurationMs::from_secs(stop_time);
        let id = deploy(&mut world, spec.clone());
        world.submit("batch", "ok 90000", |it| {
            it.count = 30;
            it.priority = 10;
        });
        world.run(2);
        Self {
            world,
            id,
            spec,
            kind,
            had: BTreeMap::new(),
            displaced: Vec::new(),
            away: BTreeMap::new(),
        }
    }

    fn host(&mut self, number: usize) -> Option<&mut Host> {
        let name = format!("a{}", number + 1);
        let mut agents = self.world.agents.iter_mut();
        agents.find(|it| machine(it.0) == name).map(|it| it.1)
    }

    fn choose(&self, job: &str, choice: usize) -> Option<String> {
        let tasks = self.world.serving(job);
        let task = tasks[choice.checked_rem(tasks.len())?];
        Some(task.task_id.value.clone())
    }

    fn apply(&mut self, number: usize, step: Step) -> Result<(), TestCaseError> {
        let now = self.world.now;
        match step {
            Step::Submit(command, cpus, is_forced) => {
                let mut spec = self.spec.clone();
                // Leading zeros make the command of each version unique.
                spec.command = command.replace(' ', &format!(" 0{}", "0".repeat(number)));
                spec.cpus = cpus.into();
                if is_forced {
                    force(&mut self.world, spec).unwrap();
                } else {
                    self.world.submit_all(vec![spec]).unwrap();
                }
            }
            // The action may not apply, for example if there is nothing to roll back.
            Step::Act(action) => drop(self.world.act(self.id, action)),
            Step::Crash(choice) => {
                if let Some(task) = self.choose("web", choice) {
                    self.world.crash(&task);
                }
            }
            Step::Finish(choice) => {
                if let Some(task) = self.choose("batch", choice) {
                    self.world.finish(&task);
                }
            }
            Step::Drain(number) => {
                if let Some(host) = self.host(number) {
                    host.state = match host.state {
                        AgentState::Active => AgentState::Draining,
                        AgentState::Draining | AgentState::Inactive => AgentState::Active,
                        AgentState::Down => AgentState::Down,
                    };
                }
            }
            Step::Maintenance(number) => match self.host(number) {
                Some(host) => host.state = AgentState::Down,
                None => self.finish_maintenance(&format!("a{}", number + 1)),
            },
            Step::Silence(number) => {
                if let Some(host) = self.host(number) {
                    host.silent_since = host.silent_since.xor(Some(now));
                }
            }
            Step::Failover(failover) => return self.fail_over(failover),
            Step::FailoverAfterCalls(calls) => self.world.dies_after = Some(calls),
        }
        self.check()
    }

    fn finish_maintenance(&mut self, name: &str) {
        for (id, mut host) in self.away.extract_if(.., |id, _| machine(id) == name) {
            host.state = AgentState::Active;
            host.silent_since = None;
            self.world.agents.insert(format!("{id}+"), host);
        }
    }

    fn fail_over(&mut self, failover: Failover) -> Result<(), TestCaseError> {
        for _ in 0..failover.seconds {
            self.world.now += DurationMs::from_secs(1);
            self.world.run_tasks();
        }
        let now = self.world.now;
        let mut searching = Vec::new();
        for (id, host) in &mut self.world.agents {
            if failover.is_silent && host.silent_since.is_none() {
                host.silent_since = Some(now);
                searching.push(id.clone());
            }
        }
        self.world.elect();
        self.world.step();
        for id in searching {
            self.world.agent(&id).silent_since = None;
        }
        self.check()
    }

    fn run(&mut self, seconds: usize) -> Result<(), TestCaseError> {
        for _ in 0..seconds {
            let (now, processes) = (self.world.now, self.world.processes());
            for (id, host) in self.world.agents.clone() {
                let is_empty = processes.iter().all(|it| it.0.agent_id.value != id);
                let silence = host.silent_since.map(|since| now.since(since));
                if host.state == AgentState::Down && is_empty {
                    let host = self.world.remove(&id);
                    self.away.insert(id, host);
                } else if silence > Some(DurationMs::from_secs(20)) {
                    // The agent returns before its tasks are lost.
                    self.world.agent(&id).silent_since = None;
                }
            }
            self.world.run(1);
            self.check()?;
        }
        Ok(())
    }

    /// Checks that batch tasks have left the room of each instance that is down.
    fn check(&mut self) -> Result<(), TestCaseError> {
        let mut processes = self.world.processes();
        processes.sort_by_key(|(task, _)| (task.task_id.value.len(), task.task_id.value.clone()));
        let instances = || processes.iter().filter(|(task, _)| task.name == "web");
        for (task, _) in instances().filter(|(_, is_killed)| !is_killed) {
            let room = (machine(&task.agent_id.value).to_owned(), cpus(task));
            self.had.insert(index_of(task), room);
        }
        let state_of = |name: &str| {
            let found = self.world.agents.iter().find(|it| machine(it.0) == name);
            found.map(|(_, host)| host.state)
        };
        let has_to_leave = |name: &str| {
            self.kind != Kind::WithVolume && state_of(name) != Some(AgentState::Active)
        };
        let lost = self.had.extract_if(.., |_, it| has_to_leave(&it.0));
        self.displaced.extend(lost.map(|(index, _)| index));
        let mut needed: BTreeMap<&str, Scalar> = BTreeMap::new();
        for (task, _) in processes.iter().filter(|(task, _)| task.name == "batch") {
            *needed.entry(machine(&task.agent_id.value)).or_default() += cpus(task);
        }
        for (index, (name, cpus)) in &self.had {
            if instances().all(|(task, _)| index_of(task) != *index) {
                let needed = needed.entry(name).or_default();
                *needed += *cpus;
                prop_assert!(
                    needed.to_f64() <= CPUS.into(),
                    "instance {index} has lost its room on {name}: {:?}",
                    self.world.lives()
                );
            }
        }
        Ok(())
    }

    fn play(mut self, steps: Vec<(Step, Failover, usize)>) -> Result<(), TestCaseError> {
        self.check()?;
        for (number, (step, failover, seconds)) in steps.into_iter().enumerate() {
            self.apply(number, step)?;
            for seconds in [0, seconds.min(1), seconds.saturating_sub(1)] {
                self.run(seconds)?;
                let mut copy = self.clone();
                copy.fail_over(failover)?;
                copy.run(3)?;
            }
        }
        self.converge()
    }

    /// Ends all faults, and checks that each instance that could keep its room runs again.
    fn converge(mut self) -> Result<(), TestCaseError> {
        self.world.dies_after = None;
        for number in 0..MACHINES {
            self.finish_maintenance(&format!("a{}", number + 1));
        }
        for host in self.world.agents.values_mut() {
            host.state = AgentState::Active;
            host.silent_since = None;
        }
        self.run(30)?;
        let fallback = self.world.jobs.jobs[&self.id].fallback.as_ref();
        if let Some(version) = fallback.map(|it| it.version) {
            self.apply(0, Step::Act(Action::Rollback(Some(version))))?;
        }
        let is_down = |model: &Self, index: &u32| {
            let mut serving = model.world.serving("web").into_iter();
            !model.displaced.contains(index)
                && !serving.any(|it| index_of(it) == *index && command(it).starts_with("ok"))
        };
        for _ in 0..400 {
            if !self.had.keys().any(|it| is_down(&self, it)) {
                return Ok(());
            }
            self.run(1)?;
        }
        // An update that had no instance to prove it, or to fall back to, stays.
        let works = self.world.detail(self.id).spec.command.starts_with("ok");
        // An instance that was displaced may take the room that another kept for a rollback.
        let is_excused = !works || !self.displaced.is_empty();
        prop_assert!(is_excused, "{}", self.world.reason(self.id));
        Ok(())
    }
}

fn failover() -> impl Strategy<Value = Failover> {
    (0usize..3, any::<bool>()).prop_map(|(seconds, is_silent)| Failover { seconds, is_silent })
}

fn step() -> impl Strategy<Value = Step> {
    let commands = prop::sample::select(vec!["ok 90000", "ok 90000", "fail 3", "sick 90000"]);
    let actions = prop::sample::select(vec![Action::Rollback(None), Action::Restart]);
    prop_oneof![
        4 => (commands, 1u32..4, prop::bool::weighted(0.3))
            .prop_map(|(command, cpus, is_forced)| Step::Submit(command, cpus, is_forced)),
        2 => actions.prop_map(Step::Act),
        4 => (0usize..8).prop_map(Step::Crash),
        2 => (0usize..8).prop_map(Step::Finish),
        1 => (0..MACHINES).prop_map(Step::Drain),
        2 => (0..MACHINES).prop_map(Step::Maintenance),
        1 => (0..MACHINES).prop_map(Step::Silence),
        1 => failover().prop_map(Step::Failover),
        1 => (0usize..4).prop_map(Step::FailoverAfterCalls),
    ]
}

proptest! {
    #[test]
    fn every_instance_keeps_its_room_beside_a_full_queue(
        kind in prop::sample::select(
            vec![Kind::Plain, Kind::SingleWriter, Kind::WithVolume, Kind::EveryAgent]
        ),
        (count, stop_time) in (1u32..3, 0i64..6),
        steps in prop::collection::vec((step(), failover(), 0usize..15), 1..8),
    ) {
        Model::new(kind, count, stop_time).play(steps)?;
    }
}
