//! Tests for the delay between a logged kill and its order.

use caprock_leader::AgentSessionId;
use caprock_proto::caprock::session::order::Order;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{Label, Labels, TaskState};

use crate::harness::{Harness, launch, pair, task};

/// Launches a task with this label, brings it into `state`, and kills it.
fn killed(delay: &str, state: TaskState) -> (Harness, AgentSessionId) {
    let (mut harness, agent, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    let mut info = task("web", &offer, "cpus:1;mem:32");
    let label = Label {
        key: "caprock_stop_delay".to_owned(),
        value: Some(delay.to_owned()),
    };
    info.labels = Some(Labels {
        labels: vec![label],
    });
    harness.accept(&scheduler, &[&offer], vec![launch(vec![info])]);
    harness.update(agent, (&scheduler.id, "web"), state, "0123456789abcdef");
    harness.take();
    let kill = call::Kill {
        task_id: "web".into(),
        ..call::Kill::default()
    };
    let call = Call {
        kill: Some(kill),
        ..Call::default()
    };
    harness.call(&scheduler, call::Type::Kill, call);
    let logged = harness.registry.task(&scheduler.id.into(), &"web".into());
    assert!(logged.unwrap().kill.is_some());
    (harness, agent)
}

fn kills(harness: &Harness, agent: AgentSessionId) -> usize {
    let orders = harness.orders(agent).into_iter();
    orders
        .filter(|order| matches!(order, Order::Kill(_)))
        .count()
}

#[test]
fn kill_is_logged_immediately_and_ordered_after_the_delay() {
    let (mut harness, agent) = killed("2secs", TaskState::TaskRunning);
    harness.pass(1_999);
    assert_eq!(kills(&harness, agent), 0);
    harness.pass(2);
    assert_eq!(kills(&harness, agent), 1);
}

#[test]
fn kill_is_not_delayed_without_clients_or_a_valid_label() {
    for (delay, state) in [
        ("2secs", TaskState::TaskStarting),
        ("0secs", TaskState::TaskRunning),
        ("soon", TaskState::TaskRunning),
    ] {
        let (harness, agent) = killed(delay, state);
        assert_eq!(kills(&harness, agent), 1, "{delay}, {state:?}");
    }
}
