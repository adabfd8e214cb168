//! Tests of the limits on what executors send, and of launches that omit their framework.

use caprock_agent_core::{Config, Effect, Effects, Reply};
use caprock_core_testing::agent::*;
use caprock_proto::caprock::session::{Launch, order::Order};
use caprock_proto::mesos::v1::executor::call;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

fn rig(change: impl FnOnce(&mut Config)) -> AgentRig {
    let mut config = config();
    change(&mut config);
    let mut rig = AgentRig::with(config);
    rig.attach();
    rig.run_custom("e", "t");
    rig
}

fn failure(size: usize) -> TaskStatus {
    TaskStatus {
        message: Some("m".repeat(size)),
        ..status("t", TaskState::TaskFailed, 1)
    }
}

fn stored_bytes(rig: &AgentRig) -> usize {
    rig.records().iter().map(|(_, value)| value.len()).sum()
}

#[test]
fn oversized_status_is_shortened_before_it_is_stored() {
    let mut rig = rig(|config| config.sizes.status = 4_096);
    let effects = rig.update("e", failure(1 << 20));
    assert_eq!(replies(&effects), [Reply::Accepted]);
    let sent = statuses(&effects).remove(0);
    assert_eq!(sent.state(), TaskState::TaskFailed);
    assert!(sent.message().contains("truncated from 1048576 bytes"));
    assert!(stored_bytes(&rig) < 20_000);
}

#[test]
fn oversized_update_in_a_checkpoint_is_shortened_after_a_restart() {
    let mut rig = rig(|config| config.sizes.status = 2 << 20);
    let sent = statuses(&rig.update("e", failure(1 << 20))).remove(0);
    assert_eq!(sent.message().len(), 1 << 20);
    rig.config.sizes.status = 4_096;
    rig.restart(dead);
    rig.advance(5_000);
    let resent = statuses(&rig.attach()).remove(0);
    assert!(resent.uuid == sent.uuid && resent.message().len() < 4_096);
}

#[test]
fn full_update_queue_refuses_progress_reports_but_not_the_end_of_a_task() {
    let mut rig = AgentRig::attached();
    rig.run_custom("e", "t");
    let report = |task: &str, uuid: u8| TaskStatus {
        data: Some(vec![0; 16 << 20].into()),
        ..status(task, TaskState::TaskRunning, uuid)
    };
    let is_accepted = |effects: &Effects| replies(effects) == [Reply::Accepted];
    let first = updates(&rig.update("e", report("t", 100))).remove(0);
    for uuid in 101..116 {
        assert!(is_accepted(&rig.update("e", report("t", uuid))), "{uuid}");
    }
    for task in ["t", "unknown"] {
        let reply = replies(&rig.update("e", report(task, 116))).remove(0);
        assert!(matches!(reply, Reply::Unavailable(_)), "{reply:?}");
    }
    rig.acknowledge(&first);
    assert!(is_accepted(&rig.update("e", report("t", 116))));
    assert!(!is_accepted(&rig.update("e", report("t", 117))));
    assert!(is_accepted(&rig.update("e", failure(10))));
}

#[test]
fn oversized_message_is_refused_with_the_flag() {
    for (limit, is_refused) in [("hello".len(), false), ("hello".len() - 1, true)] {
        let mut rig = rig(|config| config.sizes.message = limit);
        let effects = rig.call("e", call::Type::Message, None);
        let reply = format!("{:?}", replies(&effects));
        assert_eq!(reply.contains("--max-message-size"), is_refused, "{reply}");
        assert_eq!(to_masters(&effects).is_empty(), is_refused);
    }
}

#[test]
fn launch_without_a_framework_belongs_to_that_of_the_previous_launch() {
    let mut rig = rig(|_| {});
    let launch = Launch {
        framework: None,
        task: Some(task("second")),
        launch_index: rig.next_index(),
        new_executor: true,
        confinement: None,
    };
    let started = launches(&rig.order(Order::Launch(launch)));
    assert_eq!(started[0].framework_id.as_str(), FRAMEWORK);
}

#[test]
fn container_shrinks_by_each_task_that_ends_and_grows_again() {
    let cpus = |effects: Effects| {
        effects.into_iter().find_map(|effect| match effect {
            Effect::UpdateContainer { resources, .. } => Some(resources.requests["cpus"]),
            _ => None,
        })
    };
    let mut rig = rig(|_| {});
    let add =
        |rig: &mut AgentRig, id| cpus(rig.launch_of(framework(), custom_task("e", id), false));
    let end = |rig: &mut AgentRig, id, uuid| {
        cpus(rig.update("e", status(id, TaskState::TaskFinished, uuid)))
    };
    let [two, three] = ["u", "v"].map(|id| add(&mut rig, id).unwrap());
    assert!(three > two);
    assert_eq!(end(&mut rig, "t", 1), Some(two));
    assert_eq!(end(&mut rig, "t", 2), None);
    assert_eq!(add(&mut rig, "w"), Some(three));
    assert_eq!(end(&mut rig, "u", 3), Some(two));
}
