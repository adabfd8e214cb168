//! Tests for drains: bounded grace periods, status reasons and rejected launches.

use caprock_proto::caprock::session::{Attached, Drain, Reactivate, from_master, order::Order};
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{DrainConfig, DurationInfo, TaskState};

use caprock_agent_core::{Input, Signal};
use caprock_core_testing::agent::*;

pub fn drain(grace_ms: Option<i64>, mark_gone: bool) -> Drain {
    Drain {
        config: Some(DrainConfig {
            max_grace_period: grace_ms.map(|ms| DurationInfo {
                nanoseconds: ms * 1_000_000,
            }),
            mark_gone: Some(mark_gone),
        }),
        started_ms: 5,
    }
}

#[test]
fn tasks_are_killed_with_a_bounded_grace_period() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    let effects = rig.order(Order::Drain(drain(Some(1_000), false)));
    assert_eq!(signals(&effects), [(container.clone(), Signal::Terminate)]);
    let killed = [(container.clone(), Signal::Kill)];
    assert!(signals(&rig.advance(999)).is_empty());
    assert_eq!(signals(&rig.advance(1)), killed);
    let seen = statuses(&rig.exited(&container, 9));
    assert_eq!(states(&seen), [TaskState::TaskKilled]);
    assert_eq!(seen[0].reason(), Reason::AgentDraining);
}

#[test]
fn drain_that_marks_the_agent_gone_is_reported_to_capable_frameworks() {
    for (capabilities, expected) in [
        (
            &[Capability::PartitionAware][..],
            TaskState::TaskGoneByOperator,
        ),
        (&[][..], TaskState::TaskKilled),
    ] {
        let mut rig = AgentRig::attached();
        let effects = rig.launch_of(with_capabilities(capabilities), task("t"), true);
        let container = launches(&effects).remove(0).container;
        let started = rig.started(&container);
        rig.acknowledge_all(&started);
        rig.order(Order::Drain(drain(None, true)));
        let seen = statuses(&rig.exited(&container, 15));
        assert_eq!(states(&seen), [expected]);
        assert_eq!(seen[0].reason(), Reason::AgentDraining);
    }
}

#[test]
fn launches_are_rejected_until_reactivation() {
    let mut rig = AgentRig::attached();
    rig.order(Order::Drain(drain(None, false)));
    rig.restart(dead);
    assert!(rig.agent.view().drain.is_some(), "it survives a restart");
    rig.step(Input::LinkUp(LINK));
    rig.master(LINK, 1, standing(true));
    let answer = Attached {
        drain: Some(drain(None, false)),
        ..match attached() {
            from_master::Message::Attached(attached) => attached,
            other => panic!("{other:?}"),
        }
    };
    rig.master(LINK, 1, from_master::Message::Attached(answer));
    let seen = statuses(&rig.launch(task("t")));
    assert_eq!(states(&seen), [TaskState::TaskLost]);
    assert_eq!(seen[0].reason(), Reason::AgentDraining);
    rig.order(Order::Reactivate(Reactivate {}));
    assert_eq!(rig.agent.view().drain, None);
    assert_eq!(launches(&rig.launch(task("u"))).len(), 1);
}

#[test]
fn every_agent_instance_outlives_the_other_tasks_but_not_the_drain() {
    use caprock_proto::mesos::v1::{Label, Labels};

    let mut rig = AgentRig::attached();
    let labelled = |id| {
        let (key, value) = ("caprock_drain_last".into(), Some("true".into()));
        let mut task = task(id);
        let labels = vec![Label { key, value }];
        task.labels = Some(Labels { labels });
        task
    };
    let mut runner = framework();
    runner.id = Some("caprock-jobs-1".into());
    (runner.name, runner.principal) = ("jobs".to_owned(), None);
    let proxy = launches(&rig.launch_of(runner, labelled("proxy"), true))
        .remove(0)
        .container;
    rig.started(&proxy);
    // The label has no effect on the tasks of other frameworks.
    let other = rig.run(labelled("other"));
    let effects = rig.order(Order::Drain(drain(None, false)));
    assert_eq!(signals(&effects), [(other.clone(), Signal::Terminate)]);
    let is_stopped = |rig: &mut AgentRig| {
        signals(&rig.advance(5_000)).contains(&(proxy.clone(), Signal::Terminate))
    };
    assert!(!(0..40).any(|_| is_stopped(&mut rig)));
    rig.exited(&other, 9);
    assert_eq!((0..40).position(|_| is_stopped(&mut rig)), Some(29));
}
