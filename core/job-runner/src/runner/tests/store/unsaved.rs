//! A task that has given up its results says so, whatever has stopped it.

use caprock_jobs::changes::Change;
use caprock_jobs::spec::Spec;
use caprock_model::job_task::Unsaved;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::super::world::World;
use super::{producer, start};

#[test]
fn attempt_and_event_name_the_loss_and_the_command_that_gets_the_files() {
    let unsaved = Unsaved::Stopped("the store is full").to_string();
    for reason in [
        None,
        Some(Reason::ContainerPreempted),
        Some(Reason::AgentDraining),
        Some(Reason::MaxCompletionTimeReached),
        Some(Reason::ContainerLimitationMemory),
    ] {
        let mut world = World::new(&[4]);
        let job = Spec {
            preemptible: true,
            ..producer("fit")
        };
        let id = start(&mut world, job);
        let status = TaskStatus {
            task_id: "fit.1.0.1".into(),
            state: TaskState::TaskKilled.into(),
            reason: reason.map(Into::into),
            message: Some(format!("Command was killed\n\nstatistics; {unsaved}")),
            ..TaskStatus::default()
        };
        world.jobs.update(world.now, &status);
        world.apply_effects();
        let message = world.detail(id).timeline.remove(0).message;
        let command = "'caprock task cp fit.1.0.1 out DESTINATION'";
        assert_eq!(message.matches(&unsaved).count(), 1, "{message}");
        assert!(message.contains(command), "{message}");
        let names_it = |it: &&Change| match it {
            Change::Unsaved { tasks: 1, first } => first.1.contains(command),
            _ => false,
        };
        assert_eq!(world.changes.iter().filter(names_it).count(), 1);
    }
}
