//! Tests of what the history keeps and evicts.

use caprock_model::Millis;
use caprock_proto::caprock::registry::RecordUpdates;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::mesos::v1::{Label, Labels, TaskInfo};

use super::*;
use crate::testing::{
    Cluster, FINISHED, framework, remove_framework, subscribe, task, unreachable, update,
};
use crate::{DEFAULT_HISTORY, entry};

fn set_limits(cluster: &mut Cluster, limits: HistoryLimits) {
    let mut entry = entry(Millis(1), Command::RecordUpdates(RecordUpdates::default()));
    entry.history_limits = Some(limits);
    cluster.index += 1;
    cluster.registry.apply(cluster.index, &entry).unwrap();
    assert_restorable(cluster);
}

fn assert_restorable(cluster: &Cluster) {
    let registry = &cluster.registry;
    assert_eq!(registry.check_invariants(), Ok(()));
    let restored = Registry::restore(registry.chunks()).unwrap();
    assert_eq!(restored.diff(registry), [""; 0]);
    assert_eq!(restored.ledger, registry.ledger);
}

/// Runs a task with a label and data of these sizes to its end.
fn finish(cluster: &mut Cluster, framework: &str, id: &str, label: usize, data: usize) {
    let labels = vec![Label {
        key: "k".repeat(label),
        value: None,
    }];
    let info = TaskInfo {
        labels: Some(Labels { labels }),
        data: Some(vec![0; data].into()),
        ..task(id, "cpus:1")
    };
    cluster.launch(framework, "a1", vec![info]);
    let updates = vec![update(framework, id, FINISHED, "", FINISHED)];
    cluster.apply(Command::RecordUpdates(RecordUpdates { updates }));
}

fn completed(cluster: &Cluster, framework: &str) -> Vec<String> {
    let tasks = cluster.framework(framework).completed_tasks.iter();
    tasks.map(|task| task.id.to_string()).collect()
}

#[test]
fn input_of_completed_tasks_is_dropped_only_once_the_log_has_limits() {
    let mut cluster = Cluster::with_agent_and_framework();
    let idle = cluster.registry.state_bytes();
    // Logs have no limits up to revision 5.
    finish(&mut cluster, "f1", "old", 10, 100_000);
    assert!(cluster.registry.history_bytes() > 100_000);
    assert_restorable(&cluster);

    set_limits(&mut cluster, DEFAULT_HISTORY);
    finish(&mut cluster, "f1", "new", 10, 100_000);
    assert!(cluster.registry.history_bytes() < 1_000);
    assert_eq!(cluster.registry.state_bytes(), idle);
    for task in cluster.framework("f1").completed_tasks.iter() {
        assert!(task.info.whole().labels.is_some());
    }
    assert_restorable(&cluster);
}

#[test]
fn lower_limits_evict_and_higher_limits_keep_more() {
    let mut cluster = Cluster::with_running_task();
    let higher = HistoryLimits {
        completed_frameworks: 52,
        ..DEFAULT_HISTORY
    };
    set_limits(&mut cluster, higher);
    for number in 0..53 {
        let id = format!("short{number}");
        cluster.done(subscribe(framework(&id, &[])));
        finish(&mut cluster, &id, "t", 1, 1);
        cluster.apply(remove_framework(&id, None));
    }
    assert_eq!(cluster.registry.completed_frameworks().len(), 52);
    assert_restorable(&cluster);

    for id in ["a", "b", "c"] {
        finish(&mut cluster, "f1", id, 1, 1);
    }
    cluster.apply(unreachable("a1"));
    let lower = HistoryLimits {
        completed_frameworks: 1,
        completed_tasks_per_framework: 2,
        unreachable_tasks_per_framework: 0,
        ..DEFAULT_HISTORY
    };
    set_limits(&mut cluster, lower);
    assert_eq!(cluster.registry.completed_frameworks().len(), 1);
    assert_eq!(completed(&cluster, "f1"), ["b", "c"]);
    assert!(cluster.framework("f1").unreachable_tasks.is_empty());
}

#[test]
fn large_history_of_one_framework_does_not_displace_the_others() {
    let mut cluster = Cluster::with_agent_and_framework();
    let limits = HistoryLimits {
        bytes: 50_000,
        ..DEFAULT_HISTORY
    };
    set_limits(&mut cluster, limits);
    cluster.done(subscribe(framework("f2", &[])));
    finish(&mut cluster, "f2", "small", 10, 0);
    for number in 0..20 {
        finish(&mut cluster, "f1", &format!("t{number}"), 10_000, 0);
        assert!(cluster.registry.history_bytes() <= 50_000);
    }
    assert_eq!(completed(&cluster, "f1"), ["t16", "t17", "t18", "t19"]);
    assert_eq!(completed(&cluster, "f2"), ["small"]);
    assert_restorable(&cluster);
}
