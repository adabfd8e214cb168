//! Tests for the resources and the returns of lists.

use caprock_model::job_runner;
use caprock_model::job_task::list;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{AcknowledgeTask, RecordUpdates, WriteJobs};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskInfo, TaskState};

use crate::Registry;
use crate::testing::{Cluster, FINISHED, framework, subscribe, task, unreachable, update};

const JOBS: &str = "caprock-jobs-1";
const USED: &str = "cpus(allocated: eng):3";

/// Returns a list of tasks, of which the agent has room for one.
fn tasks(ids: &[&str]) -> Vec<TaskInfo> {
    let listed = |id: &&str| {
        let mut info = task(id, "cpus:3");
        list::add_task(&mut info, ids[0]);
        info
    };
    ids.iter().map(listed).collect()
}

fn cluster_with_list() -> Cluster {
    let mut cluster = Cluster::with_agent_and_framework();
    cluster.apply(subscribe(FrameworkInfo {
        name: job_runner::NAME.to_owned(),
        ..framework(JOBS, &[])
    }));
    cluster.launch(JOBS, "a1", tasks(&["t1", "t2", "t3"]));
    cluster
}

fn report_unstarted(cluster: &mut Cluster, id: &str, state: TaskState, first: &str) {
    let mut update = update(JOBS, id, state, "", state);
    list::restrict(update.status.as_mut().unwrap(), first);
    let updates = vec![update];
    cluster.apply(Command::RecordUpdates(RecordUpdates { updates }));
}

#[test]
fn list_uses_its_resources_once_until_all_its_tasks_have_ended() {
    let mut cluster = cluster_with_list();
    for id in ["t1", "t3", "t2"] {
        assert_eq!(cluster.used("a1"), USED);
        let restored = Registry::restore(cluster.registry.chunks()).unwrap();
        let agent = restored.agent(&"a1".into()).unwrap();
        assert_eq!(agent.used.to_string(), USED);
        let rejected = cluster.try_launch(JOBS, "a1", tasks(&["u1", "u2"]));
        assert_eq!(rejected.len(), 2);
        assert_eq!(cluster.try_update(JOBS, id, FINISHED, "u", FINISHED), None);
    }
    assert!(cluster.agent("a1").used.is_empty());
    assert!(cluster.agent("a1").lists.is_empty());
}

#[test]
fn list_of_an_unreachable_agent_is_released() {
    let mut cluster = cluster_with_list();
    cluster.apply(unreachable("a1"));
    assert!(cluster.framework(JOBS).used.is_empty());
    assert!(cluster.agent("a1").lists.is_empty());
}

#[test]
fn label_gives_other_frameworks_no_free_resources() {
    let mut cluster = Cluster::with_agent_and_framework();
    let rejected = cluster.try_launch("f1", "a1", tasks(&["t1", "t2"]));
    assert_eq!(rejected.len(), 1);
}

#[test]
fn returned_task_leaves_no_trace_and_its_return_spares_the_next_launch() {
    let mut cluster = cluster_with_list();
    report_unstarted(&mut cluster, "t2", TaskState::TaskDropped, "t1");
    report_unstarted(&mut cluster, "t3", TaskState::TaskGone, "t1");
    let history = cluster.framework(JOBS).completed_tasks.iter();
    assert_eq!(Vec::from_iter(history.map(|it| it.id.as_str())), ["t3"]);
    assert_eq!(cluster.used("a1"), USED);

    cluster.try_update(JOBS, "t1", FINISHED, "u", FINISHED);
    cluster.launch(JOBS, "a1", tasks(&["t4", "t2"]));
    for state in [TaskState::TaskDropped, TaskState::TaskGone] {
        report_unstarted(&mut cluster, "t2", state, "t1");
        let again = cluster.framework(JOBS).tasks.get("t2").unwrap();
        assert_eq!(again.state, TaskState::TaskStaging);
    }
}

#[test]
fn write_completes_only_the_tasks_whose_end_it_acknowledges() {
    let mut cluster = cluster_with_list();
    for id in ["t1", "t2"] {
        cluster.try_update(JOBS, id, FINISHED, "end", FINISHED);
    }
    let acknowledge = |(id, uuid): (&str, &'static str)| AcknowledgeTask {
        framework_id: JOBS.to_owned(),
        task_id: id.to_owned(),
        uuid: uuid.into(),
    };
    let calls = [("t0", "end"), ("t1", "end"), ("t2", "start"), ("t3", "end")];
    cluster.done(Command::WriteJobs(WriteJobs {
        acknowledged: calls.map(acknowledge).into(),
        ..WriteJobs::default()
    }));
    let active = cluster.framework(JOBS).tasks.keys();
    assert_eq!(Vec::from_iter(active.map(|id| id.as_str())), ["t2", "t3"]);
}
