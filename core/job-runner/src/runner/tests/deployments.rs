//! The result of each request that changes a service.

use std::collections::BTreeMap;

use caprock_jobs::JobId;
use caprock_jobs::deployment::DeploymentState;
use caprock_jobs::deployment::DeploymentState::*;
use caprock_jobs::spec::{Service, Spec};
use caprock_jobs::view::RolloutState;
use proptest::prelude::*;

use super::rollouts::{deploy, state, web};
use super::world::{World, spec};
use crate::runner::Action;

pub(super) fn states(world: &World, id: JobId) -> Vec<DeploymentState> {
    let deployments = &world.jobs.jobs[&id].deployments;
    deployments.iter().map(|it| it.state).collect()
}

fn unchecked(command: &str, count: u32) -> Spec {
    Spec {
        service: Some(Service::default()),
        ..web(command, count)
    }
}

/// `kubectl rollout status` followed the newest revision (kubernetes/kubernetes#33185).
#[test]
fn version_that_is_undone_is_never_reported_as_ready() {
    type Undo = fn(&mut World, JobId);
    let cases: [(Undo, &[DeploymentState], &str); 5] = [
        (
            |world, id| assert_eq!(world.act(id, Action::Rollback(None)), Ok(id)),
            &[Replaced, Ready],
            "version 2 was rolled back on request",
        ),
        (
            |world, id| assert_eq!(deploy(world, web("ok 9003", 1)), id),
            &[Replaced, Ready],
            "version 2 was replaced by another submission",
        ),
        (
            |world, id| assert_eq!(world.act(id, Action::Scale(0)), Ok(id)),
            &[Replaced, Ready],
            "the service was scaled before version 2",
        ),
        (
            |world, _| world.run(600),
            &[Failed],
            "version 2 was rolled back: no progress",
        ),
        (
            |world, id| world.jobs.cancel_id(world.now, id, false),
            &[Cancelled],
            "",
        ),
    ];
    for (undo, expected, reason) in cases {
        let mut world = World::new(&[8]);
        let id = deploy(&mut world, web("ok 9001", 1));
        deploy(&mut world, web("sick 9002", 1));
        assert_eq!(states(&world, id), [Ready, Progressing]);
        undo(&mut world, id);
        world.run(1);
        world.elect();
        world.run(60);
        assert_eq!(states(&world, id)[1..], *expected, "{reason}");
        let found = &world.detail(id).deployments[1].reason;
        assert!(found.starts_with(reason), "{found}");
    }
}

#[test]
fn requests_for_the_same_definition_share_its_result() {
    for (command, result) in [("ok 9002", Ready), ("fail 4", Failed)] {
        let mut world = World::new(&[8]);
        let id = deploy(&mut world, web("ok 9001", 1));
        for _ in 0..2 {
            world.submit_all(vec![web(command, 1)]).unwrap();
            world.run(1);
        }
        world.act(id, Action::Scale(2)).unwrap();
        world.run(60);
        assert_eq!(states(&world, id), [Ready, result, result, result]);
    }
}

#[test]
fn scaling_and_restarts_are_replaced_by_their_opposites() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9001", 1));
    for action in [Action::Scale(3), Action::Scale(2)] {
        world.act(id, action).unwrap();
    }
    world.run(30);
    for action in [Action::Restart, Action::Rollback(Some(1))] {
        world.act(id, action).unwrap();
    }
    world.run(30);
    assert_eq!(
        states(&world, id),
        [Ready, Replaced, Ready, Replaced, Ready]
    );
}

#[test]
fn waiting_update_does_not_decide_the_one_in_progress() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9001", 1));
    world.submit_all(vec![web("ok 9002", 1)]).unwrap();
    let mut update = web("ok 9003", 1);
    update.after = vec!["migrate".to_owned()];
    let specs = vec![spec("migrate", "fail 2"), update];
    world.submit_all(specs).unwrap();
    assert_eq!(states(&world, id), [Ready, Progressing, Waiting]);
    world.run(30);
    assert_eq!(states(&world, id), [Ready, Ready, Failed]);
}

fn submit_after_migration(world: &mut World, command: &str) {
    let mut update = web(command, 1);
    update.after = vec!["migrate".to_owned()];
    let specs = vec![spec("migrate", "ok 5"), update];
    world.submit_all(specs).unwrap();
}

#[test]
fn waiting_update_is_judged_by_the_count_with_which_it_starts() {
    for (counts, expected) in [(&[0][..], Replaced), (&[0, 2][..], Ready)] {
        let mut world = World::new(&[8]);
        let id = deploy(&mut world, web("ok 9001", 1));
        submit_after_migration(&mut world, "ok 9002");
        for count in counts {
            world.act(id, Action::Scale(*count)).unwrap();
        }
        world.run(60);
        let update = &world.detail(id).deployments[1];
        assert_eq!((update.state, update.version), (expected, Some(2)));
    }
}

#[test]
fn update_that_has_waited_completes_a_restart() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9001", 1));
    submit_after_migration(&mut world, "ok 9002");
    world.act(id, Action::Restart).unwrap();
    world.run(60);
    assert_eq!(states(&world, id), [Ready; 3]);
}

#[test]
fn unchanged_submission_does_not_wait_for_a_drain() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9001", 2));
    world.agent("a1").state = caprock_leader::AgentState::Draining;
    world.run(20);
    world.submit_all(vec![web("ok 9001", 2)]).unwrap();
    world.run(2);
    assert_eq!(states(&world, id), [Ready; 2]);
    assert_eq!(world.detail(id).rollout.unwrap().ready, 2);
}

#[test]
fn canary_is_ready_only_after_its_promotion() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9001", 2));
    let mut update = web("ok 9002", 2);
    update.service.as_mut().unwrap().canaries = 1;
    deploy(&mut world, update);
    assert_eq!(states(&world, id), [Ready, Canary]);
    world.act(id, Action::Promote).unwrap();
    assert_eq!(states(&world, id), [Ready, Progressing, Progressing]);
    world.run(30);
    assert_eq!(states(&world, id), [Ready; 3]);
}

#[test]
fn unchanged_submission_gives_failing_instances_new_attempts() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("fail 1", 1));
    world.run(600);
    let starts = world.starts("web");
    world.submit_all(vec![web("fail 1", 1)]).unwrap();
    world.run(2);
    assert_eq!(states(&world, id), [Failed, Progressing]);
    world.run(20);
    assert_eq!(states(&world, id), [Failed, Failed]);
    assert!(world.starts("web") >= starts + 3);
}

#[test]
fn update_without_a_check_whose_instances_exit_is_never_ready() {
    for (lifetime, count) in [(1, 1), (5, 1), (9, 3), (13, 2), (13, 3), (16, 3)] {
        let mut world = World::new(&[8]);
        let id = deploy(&mut world, unchecked("ok 9001", count));
        deploy(&mut world, unchecked(&format!("fail {lifetime}"), count));
        world.run(120);
        assert_eq!(states(&world, id), [Ready, Failed], "{lifetime} {count}");
    }
}

#[test]
fn instance_that_has_crashed_during_an_election_is_not_ready() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, unchecked("ok 9001", 1));
    world.submit_all(vec![unchecked("fail 5", 1)]).unwrap();
    world.run(3);
    // The new leader finds the task running, and its agent has not reported the exit yet.
    world.now += caprock_model::DurationMs::from_secs(30);
    world.elect();
    for _ in 0..3 {
        world.step();
    }
    world.run(60);
    assert_eq!(states(&world, id), [Ready, Failed]);
}

fn proxy(constraint: &str) -> Spec {
    Spec {
        every_agent: true,
        constraints: vec![constraint.to_owned()],
        ..web("ok 90000", 1)
    }
}

#[test]
fn constraints_that_match_no_agent_stop_no_instance() {
    let mut world = World::new(&[8, 8]);
    let id = deploy(&mut world, proxy("hostname == a*"));
    let refusal = world.submit_all(vec![proxy("hostname == b*")]).unwrap_err();
    let text = refusal.to_string();
    assert!(text.contains("no agent matches 'hostname == b*'"), "{text}");

    // A leader that does not know its agents yet accepts the update, and then rolls it back.
    world.restore();
    world.submit_all(vec![proxy("hostname == b*")]).unwrap();
    world.elect();
    world.run(630);
    assert_eq!(states(&world, id), [Ready, Failed, Failed]);
    assert_eq!((world.serving("web").len(), world.starts("web")), (2, 2));
}

#[test]
fn instances_survive_a_leader_that_saw_no_agents_before_it_stopped() {
    let mut world = World::new(&[8, 8]);
    let id = deploy(&mut world, proxy("hostname == a*"));
    world.jobs.repin(id, &[String::new(), String::new()]);
    world.dies_after = Some(0);
    world.apply_effects();
    world.run(60);
    assert_eq!((world.serving("web").len(), world.starts("web")), (2, 2));
}

#[test]
fn service_on_every_agent_is_not_ready_without_an_agent() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, proxy("hostname == b*"));
    assert_eq!(state(&world, id), RolloutState::Progressing);
    world.run(600);
    let reason = &world.detail(id).deployments[0].reason;
    assert!(
        reason.ends_with("no agent matches 'hostname == b*'"),
        "{reason}"
    );
    deploy(&mut world, proxy("hostname == a2"));
    world.agents.insert("a2".into(), super::world::host(8));
    world.run(30);
    assert_eq!(states(&world, id), [Failed, Ready]);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Submits a version that behaves in this way, perhaps after a migration that does.
    Submit(&'static str, Option<&'static str>),
    Repeat,
    Act(Action),
    Failover,
    FailoverAfterCalls(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let version = prop::sample::select(vec!["ok", "ok", "fail", "sick"]);
    let migration = prop::sample::select(vec![None, None, Some("ok 9"), Some("fail 9")]);
    let actions = vec![Action::Rollback(None), Action::Restart, Action::Scale(0)];
    prop_oneof![
        5 => (version, migration).prop_map(|(how, migration)| Step::Submit(how, migration)),
        1 => Just(Step::Repeat),
        1 => (1u32..4).prop_map(|count| Step::Act(Action::Scale(count))),
        3 => prop::sample::select(actions).prop_map(Step::Act),
        1 => Just(Step::Failover),
        1 => (0usize..4).prop_map(Step::FailoverAfterCalls),
    ]
}

/// Compares the stored results with the tasks on the agents.
#[derive(Default)]
struct Oracle {
    /// The command of each submission, by the number of its deployment.
    submitted: BTreeMap<u32, String>,
    results: BTreeMap<u32, DeploymentState>,
}

impl Oracle {
    fn check(&mut self, world: &World, id: JobId) -> Result<(), TestCaseError> {
        for deployment in world.jobs.jobs[&id].deployments.iter() {
            let (number, state) = (deployment.number, deployment.state);
            if let Some(result) = self.results.get(&number) {
                prop_assert_eq!(*result, state, "the result of {} has changed", number);
                continue;
            }
            if let Some(command) = self.submitted.get(&number).filter(|_| state == Ready) {
                let serving = world.commands("web");
                let is_true = !serving.is_empty() && serving.iter().all(|it| it == command);
                prop_assert!(is_true, "{command} is ready, but {serving:?} serve");
                prop_assert!(command.starts_with("ok"), "{command} is ready");
            }
            self.results
                .extend((!state.is_open()).then_some((number, state)));
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn every_deployment_gets_one_true_result(
        steps in prop::collection::vec((step(), 0usize..30), 1..12),
    ) {
        let (mut world, mut oracle) = (World::new(&[12, 12]), Oracle::default());
        let mut specs = vec![web("ok 90000", 2)];
        let id = deploy(&mut world, specs[0].clone());
        for (number, (step, seconds)) in steps.into_iter().enumerate() {
            match step {
                Step::Submit(how, migration) => {
                    let lifetime = if how == "fail" { 3 } else { 90_001 };
                    // Leading zeros make the command of each version unique.
                    specs = vec![web(&format!("{how} {}{lifetime}", "0".repeat(number)), 2)];
                    specs[0].after.extend(migration.map(|_| "migrate".to_owned()));
                    specs.extend(migration.map(|command| spec("migrate", command)));
                }
                Step::Act(action) => drop(world.act(id, action)),
                Step::Failover => world.elect(),
                Step::FailoverAfterCalls(calls) => world.dies_after = Some(calls),
                Step::Repeat => {}
            }
            if matches!(step, Step::Submit(..) | Step::Repeat) {
                let next = world.jobs.jobs.next_deployment(id);
                oracle.submitted.insert(next, specs[0].command.clone());
                world.submit_all(specs.clone()).unwrap();
            }
            for _ in 0..seconds {
                world.run(1);
                oracle.check(&world, id)?;
            }
        }
        world.dies_after = None;
        for _ in 0..1300 {
            if !states(&world, id).iter().any(|it| it.is_open()) {
                break;
            }
            world.run(1);
            oracle.check(&world, id)?;
        }
        let states = states(&world, id);
        prop_assert!(!states.iter().any(|it| it.is_open()), "{states:?}");
    }
}
