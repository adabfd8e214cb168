//! Checks the rules of a service after every second of random sequences of changes and faults. The
//! expectations follow from the requests and from the tasks on the agents.

mod full_queue;

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::RolloutState;
use caprock_leader::AgentState;
use caprock_model::{DurationMs, Millis};
use caprock_proto::mesos::v1::TaskInfo;
use proptest::prelude::*;

use super::rollouts::{deploy, state, web};
use super::rules::{index_of, racks, two_racks};
use super::world::World;
use crate::runner::Action;

/// How long a lost or added instance may take to be ready, without its backoff.
const START_TIME: DurationMs = DurationMs::from_secs(10);
/// How long a draining agent lets a task run before it kills it.
const DRAIN_TIME: DurationMs = DurationMs::from_secs(60);

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Submits a new version that behaves in this way, with this count.
    Submit(&'static str, u32),
    Act(Action),
    Crash(usize),
    /// Drains or reactivates one of the first three agents.
    Drain(usize),
    Failover,
    FailoverAfterCalls(usize),
}

#[derive(Clone, Copy, Debug)]
struct Settings {
    count: u32,
    parallel: u32,
    canaries: u32,
    stop_first: bool,
}

struct Model {
    world: World,
    id: JobId,
    settings: Settings,
    /// The lowest and the highest count that has applied since the service was last complete.
    counts: (u32, u32),
    /// The commands of the versions that have not been promoted.
    unpromoted: BTreeSet<String>,
    /// Whether a drain or a crash may have added replacements since then.
    is_disturbed: bool,
    /// The number of instances that have to be ready, if `works` is set.
    wanted: u32,
    /// Whether the last version that was deployed completely works.
    works: bool,
    /// Until when each instance that has crashed or was added may be missing.
    excused: Vec<Millis>,
    crashes: u32,
    /// Since when each task has been on a draining agent.
    draining: BTreeMap<String, Millis>,
}

fn command(task: &TaskInfo) -> &str {
    task.command.as_ref().unwrap().value()
}

fn version(settings: Settings, command: &str, count: u32) -> Spec {
    let mut spec = web(command, count);
    spec.spread = Some("rack".to_owned());
    let service = spec.service.as_mut().unwrap();
    (service.parallel, service.canaries) = (settings.parallel, settings.canaries);
    service.stop_first = settings.stop_first;
    spec
}

impl Model {
    fn new(settings: Settings) -> Self {
        let mut world = two_racks();
        world.stop_time = DurationMs::from_secs(3);
        Self {
            id: deploy(&mut world, version(settings, "ok 90000", settings.count)),
            world,
            settings,
            counts: (settings.count, settings.count),
            unpromoted: BTreeSet::new(),
            is_disturbed: false,
            wanted: settings.count,
            works: true,
            excused: Vec::new(),
            crashes: 0,
            draining: BTreeMap::new(),
        }
    }

    fn apply(&mut self, number: usize, step: Step) {
        let (world, (least, most)) = (&mut self.world, &mut self.counts);
        match step {
            Step::Submit(how, count) => {
                let seconds = if how == "fail" { 3 } else { 90_001 };
                // Leading zeros make the command of each version unique.
                let command = format!("{how} {}{seconds}", "0".repeat(number));
                world
                    .submit_all(vec![version(self.settings, &command, count)])
                    .unwrap();
                *most = count.max(*most);
                self.wanted = self.wanted.min(count);
                match self.settings.canaries {
                    0 => *least = count.min(*least),
                    _ => drop(self.unpromoted.insert(command)),
                }
            }
            Step::Act(action) if world.act(self.id, action).is_ok() => {
                let spec = world.detail(self.id).spec;
                (*least, *most) = (spec.count.min(*least), spec.count.max(*most));
                if let Action::Scale(count) = action {
                    let added = self.wanted..count;
                    self.excused.extend(added.map(|_| world.now + START_TIME));
                    self.wanted = count;
                }
                self.wanted = self.wanted.min(spec.count);
                if action == Action::Promote {
                    self.unpromoted.remove(&spec.command);
                }
            }
            Step::Act(_) => {}
            Step::Crash(choice) => {
                let tasks = world.serving("web");
                if let Some(task) = choice.checked_rem(tasks.len()).map(|at| tasks[at]) {
                    let id = task.task_id.value.clone();
                    world.crash(&id);
                    let backoff = DurationMs::from_secs(1 << self.crashes);
                    self.excused.push(world.now + START_TIME + backoff);
                    self.crashes += 1;
                    self.is_disturbed = true;
                }
            }
            Step::Drain(choice) => {
                let host = world.agent(&format!("a{}", choice + 1));
                host.state = match host.state {
                    AgentState::Active => AgentState::Draining,
                    _ => AgentState::Active,
                };
                self.is_disturbed = true;
            }
            Step::Failover => world.elect(),
            Step::FailoverAfterCalls(calls) => world.dies_after = Some(calls),
        }
    }

    /// Kills the tasks that have not left a draining agent in time.
    fn enforce_drains(&mut self) {
        let world = &mut self.world;
        for (task, _) in world.processes() {
            let id = &task.task_id.value;
            if world.agents[&task.agent_id.value].state != AgentState::Draining {
                self.draining.remove(id);
            } else if *self.draining.entry(id.clone()).or_insert(world.now) + DRAIN_TIME
                == world.now
            {
                world.crash(id);
                // With `stop_first`, an instance may still have been waiting for its turn to move.
                let excuse = world.now + START_TIME + DurationMs::from_secs(1 << self.crashes);
                self.excused
                    .extend(self.settings.stop_first.then_some(excuse));
                self.crashes += u32::from(self.settings.stop_first && self.crashes < 8);
            }
        }
    }

    /// Checks that no drain, and no version that fails or never becomes ready, costs an instance.
    fn check_ready_instances(&mut self) -> Result<(), TestCaseError> {
        let (world, settings) = (&self.world, self.settings);
        let job = &world.jobs.jobs[&self.id];
        if job.fallback.is_none() {
            self.works = job.spec.command.starts_with("ok");
        }
        let is_ready = |task: &&TaskInfo| {
            command(task).starts_with("ok") && !self.unpromoted.contains(command(task))
        };
        let ready = world.serving("web").into_iter().filter(is_ready);
        let ready: BTreeSet<u32> = ready.map(index_of).collect();
        self.excused.retain(|until| *until > world.now);
        let stopped = u32::from(settings.stop_first) * (settings.parallel + settings.canaries);
        prop_assert!(
            !self.works || (ready.len() + self.excused.len()) as u32 + stopped >= self.wanted,
            "only {:?} of {} instances are ready: {:?}",
            ready,
            self.wanted,
            world.lives()
        );
        if state(world, self.id) == RolloutState::Complete {
            self.wanted = job.spec.count;
        }
        Ok(())
    }

    fn run_one_second(&mut self) -> Result<(), TestCaseError> {
        self.enforce_drains();
        let before: Vec<TaskInfo> = self.world.serving("web").into_iter().cloned().collect();
        self.world.run(1);
        self.check_ready_instances()?;
        let (processes, serving) = (self.world.processes(), self.world.serving("web"));
        let Settings {
            parallel,
            canaries,
            stop_first,
            ..
        } = self.settings;
        let ((least, most), ids) = (self.counts, self.world.lives());

        // A promoted instance may be stopped if it has a successor, or if enough others remain.
        let is_promoted = |task: &&TaskInfo| !self.unpromoted.contains(command(task));
        let remaining: Vec<&TaskInfo> = serving.iter().copied().filter(is_promoted).collect();
        let runs: BTreeSet<u32> = remaining.iter().map(|task| index_of(task)).collect();
        let spare = if stop_first { parallel + canaries } else { 0 };
        for task in before.iter().filter(is_promoted) {
            let mut killed = processes.iter().filter(|(_, killed)| *killed);
            let is_killed = killed.any(|(info, _)| info.task_id == task.task_id);
            let has_successor = runs.contains(&index_of(task));
            // With `stop_first`, surplus instances do not wait for the others.
            let is_surplus = stop_first && index_of(task) >= least;
            let has_enough = runs.len() as u32 + spare >= least;
            let is_allowed = has_successor || is_surplus || has_enough;
            prop_assert!(!is_killed || is_allowed, "too few instances: {:?}", ids);
        }

        if stop_first {
            let indexes: BTreeSet<u32> = processes.iter().map(|it| index_of(&it.0)).collect();
            prop_assert_eq!(indexes.len(), processes.len(), "overlap: {:?}", ids);
            prop_assert!(
                processes.len() as u32 <= most,
                "too many processes: {ids:?}"
            );
        } else if !self.is_disturbed {
            let limit = most + parallel + canaries;
            prop_assert!(serving.len() as u32 <= limit, "too many instances: {ids:?}");
        }
        let mut new = processes
            .iter()
            .filter(|it| self.unpromoted.contains(command(&it.0)));
        prop_assert!(
            new.all(|it| index_of(&it.0) < canaries),
            "unpromoted: {ids:?}"
        );

        let count = self.world.jobs.jobs[&self.id].spec.count;
        let has_changed = self.counts != (count, count) || self.is_disturbed;
        if has_changed
            && ids.len() == count as usize
            && state(&self.world, self.id) == RolloutState::Complete
        {
            let is_draining = |it: &super::world::Host| it.state == AgentState::Draining;
            let is_moving = self.world.agents.values().any(is_draining);
            (self.counts, self.is_disturbed) = ((count, count), is_moving);
        }
        Ok(())
    }

    /// Applies each step and runs for its seconds, and then checks that the service converges.
    fn play(mut self, steps: impl IntoIterator<Item = (Step, usize)>) -> Result<(), TestCaseError> {
        for (number, (step, seconds)) in steps.into_iter().enumerate() {
            self.apply(number, step);
            for _ in 0..seconds {
                self.run_one_second()?;
            }
        }
        self.converge()
    }

    /// Ends all faults, and checks that the service becomes what was last asked for.
    fn converge(&mut self) -> Result<(), TestCaseError> {
        self.world.dies_after = None;
        for host in self.world.agents.values_mut() {
            host.state = AgentState::Active;
        }
        // An update that never becomes healthy is rolled back after ten minutes.
        for _ in 0..700 {
            if state(&self.world, self.id) != RolloutState::Progressing {
                break;
            }
            self.run_one_second()?;
        }
        for _ in 0..200 {
            self.run_one_second()?;
        }
        if state(&self.world, self.id) == RolloutState::Canary {
            let old = self.world.serving("web").into_iter();
            let old = old
                .filter(|task| !self.unpromoted.contains(command(task)))
                .count();
            let replaced = if self.settings.stop_first {
                self.settings.canaries
            } else {
                0
            };
            prop_assert!(
                old as u32 + replaced >= self.counts.0,
                "{:?}",
                self.world.lives()
            );
            self.apply(0, Step::Act(Action::Promote));
            for _ in 0..150 {
                self.run_one_second()?;
            }
        }
        let (spec, serving) = (self.world.detail(self.id).spec, self.world.serving("web"));
        // A version that no instance has run, because the count was 0, has no fallback.
        if spec.command.starts_with("ok") {
            let mut found: Vec<_> = serving
                .iter()
                .map(|it| (index_of(it), command(it)))
                .collect();
            found.sort_unstable();
            let expected: Vec<_> = (0..spec.count)
                .map(|it| (it, spec.command.as_str()))
                .collect();
            prop_assert_eq!(found, expected, "{}", self.world.reason(self.id));
            prop_assert_eq!(self.world.lives().len(), spec.count as usize);
            let [one, other] = racks(&self.world);
            // An instance that keeps failing avoids its earlier agents, whatever the spread.
            let runs = self.world.detail(self.id).runs;
            let is_even = one.abs_diff(other) <= 1 || runs.iter().any(|run| run.failures > 1);
            prop_assert!(is_even, "{:?}", self.world.places("web"));
        }
        Ok(())
    }
}

fn step() -> impl Strategy<Value = Step> {
    let behaviour = prop::sample::select(vec!["ok", "ok", "fail", "sick"]);
    let actions = vec![
        Action::Promote,
        Action::Promote,
        Action::Rollback(None),
        Action::Restart,
    ];
    prop_oneof![
        4 => (behaviour, 1u32..6).prop_map(|(how, count)| Step::Submit(how, count)),
        2 => (0u32..6).prop_map(|count| Step::Act(Action::Scale(count))),
        4 => prop::sample::select(actions).prop_map(Step::Act),
        3 => (0usize..8).prop_map(Step::Crash),
        2 => (0usize..3).prop_map(Step::Drain),
        1 => Just(Step::Failover),
        1 => (0usize..4).prop_map(Step::FailoverAfterCalls),
    ]
}

fn step_during_update() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1u32..5).prop_map(|count| Step::Act(Action::Scale(count))),
        3 => (0usize..8).prop_map(Step::Crash),
        3 => (0usize..3).prop_map(Step::Drain),
        2 => step(),
    ]
}

#[test]
fn old_instance_keeps_serving_when_scaling_returns_its_run_to_a_canary() {
    let model = Model::new(Settings {
        count: 1,
        parallel: 1,
        canaries: 2,
        stop_first: false,
    });
    let steps = [
        (Step::Submit("ok", 4), 0),
        (Step::Crash(0), 3),
        (Step::Act(Action::Scale(1)), 11),
        (Step::Act(Action::Scale(2)), 0),
    ];
    model.play(steps).unwrap();
}

#[test]
fn spread_is_restored_after_a_failed_canary_is_rolled_back() {
    let mut model = Model::new(Settings {
        count: 3,
        parallel: 1,
        canaries: 1,
        stop_first: false,
    });
    for (number, step) in [Step::Submit("ok", 1), Step::Act(Action::Scale(4))]
        .into_iter()
        .enumerate()
    {
        model.apply(number, step);
        model.run_one_second().unwrap();
    }
    model.apply(2, Step::Submit("fail", 1));
    model.converge().unwrap();
}

#[test]
fn update_that_interrupts_a_rollback_runs_no_third_version_of_an_instance() {
    let pauses = [0, 1, 2, 7, 13];
    for (first, second) in pauses
        .iter()
        .flat_map(|it| pauses.map(|other| (*it, other)))
    {
        let model = Model::new(Settings {
            count: 1,
            parallel: 1,
            canaries: 0,
            stop_first: false,
        });
        let steps = [
            (Step::Submit("ok", 2), first),
            (Step::Act(Action::Scale(2)), 0),
            (Step::Act(Action::Rollback(None)), second),
            (Step::Submit("ok", 2), 0),
        ];
        let result = model.play(steps);
        assert!(result.is_ok(), "{first} s, {second} s: {result:?}");
    }
}

proptest! {
    #[test]
    fn every_sequence_of_changes_keeps_the_rules_of_a_service(
        (count, parallel, canaries) in (1u32..5, 1u32..3, 0u32..3),
        stop_first in prop::bool::weighted(0.3),
        steps in prop::collection::vec((step(), 0usize..25), 1..16),
    ) {
        Model::new(Settings { count, parallel, canaries, stop_first }).play(steps)?;
    }

    /// Few of the general sequences stay for long in an update that is stuck or not promoted.
    #[test]
    fn every_sequence_of_changes_during_an_update_keeps_the_rules(
        (count, parallel, canaries, new_count) in (1u32..4, 1u32..3, 0u32..4, 1u32..5),
        how in prop::sample::select(vec!["ok", "sick"]),
        steps in prop::collection::vec((step_during_update(), 0usize..40), 2..10),
    ) {
        let model = Model::new(Settings { count, parallel, canaries, stop_first: false });
        model.play([(Step::Submit(how, new_count), 2)].into_iter().chain(steps))?;
    }
}
