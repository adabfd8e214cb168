//! Tests for schedulers that relaunch immediately. Failures are throttled to the allocation
//! interval, and successes are not.

use caprock_leader::{AgentSessionId, Config};
use caprock_model::DurationMs;
use caprock_proto::mesos::v1::TaskState;

use crate::harness::*;

/// Counts the launches within `seconds` by a scheduler that accepts every offer, when each task
/// immediately terminates in this state.
fn launches_in(seconds: i64, state: TaskState) -> usize {
    let (mut harness, agent, scheduler) = pair(&[]);
    let mut launched = 0;
    for _ in 0..seconds * 100 {
        for offer in harness.offers(scheduler.session) {
            let id = format!("t{launched}");
            launched += 1;
            let operations = vec![launch(vec![task(&id, &offer, "cpus:4;mem:1024")])];
            harness.accept(&scheduler, &[&offer], operations);
            end(&mut harness, agent, &scheduler, &id, state);
        }
        harness.take();
        harness.pass(10);
    }
    launched
}

fn end(
    harness: &mut Harness,
    agent: AgentSessionId,
    scheduler: &Scheduler,
    id: &str,
    state: TaskState,
) {
    let uuid = format!("uuid-of-{id:8}");
    harness.take();
    harness.update(agent, (&scheduler.id, id), state, &uuid);
}

#[test]
fn crash_looping_framework_waits_for_the_next_interval() {
    for state in [
        TaskState::TaskFailed,
        TaskState::TaskError,
        TaskState::TaskDropped,
        TaskState::TaskLost,
    ] {
        let launched = launches_in(5, state);
        assert!((4..=7).contains(&launched), "{launched} {state:?}");
    }
}

#[test]
fn successful_tasks_are_not_throttled() {
    for state in [TaskState::TaskFinished, TaskState::TaskKilled] {
        let launched = launches_in(5, state);
        assert!(launched > 100, "{launched} {state:?}");
    }
}

#[test]
fn other_frameworks_get_the_resources_of_a_failed_task_immediately() {
    let (mut harness, agent, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session).remove(0);
    let operations = vec![launch(vec![task("t", &offer, "cpus:4;mem:1024")])];
    harness.accept(&scheduler, &[&offer], operations);
    let other = harness.subscribe(framework_info(&[]));
    harness.pass(20);
    end(&mut harness, agent, &scheduler, "t", TaskState::TaskFailed);
    harness.pass(20);
    assert_eq!(harness.offers(scheduler.session).len(), 0);
    assert_eq!(harness.offers(other.session).len(), 1);
}

#[test]
fn task_that_ran_for_a_while_can_be_relaunched_immediately() {
    let mut harness = Harness::with(Config {
        batch_delay: DurationMs(1),
        return_delay: DurationMs(1),
        allocation_interval: DurationMs(1_000),
        ..Config::default()
    });
    harness.answers_pings = true;
    let agent = harness.agent(AGENT);
    let scheduler = harness.subscribe(framework_info(&[]));
    harness.pass(2);
    let offer = harness.offers(scheduler.session).remove(0);
    let operations = vec![launch(vec![task("t", &offer, "cpus:4;mem:1024")])];
    harness.accept(&scheduler, &[&offer], operations);
    harness.pass(3_100);
    end(&mut harness, agent, &scheduler, "t", TaskState::TaskFailed);
    harness.pass(20);
    assert_eq!(harness.offers(scheduler.session).len(), 1);
}
