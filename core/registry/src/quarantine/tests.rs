//! Tests of what a restore or a recovery adopts and quarantines.

use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    AttachAgent, DiscardHeld, DrainAgent, ReactivateAgent, StartMaintenance,
    UpdateMaintenanceSchedule,
};
use caprock_proto::mesos::v1::MachineId;
use caprock_proto::mesos::v1::maintenance::{Schedule, Window};

use super::Restart;
use crate::Registry;
use crate::testing::operation::{by_operator, create, destroy, reserve};
use crate::testing::{Cluster, admit_with, attach, kill, resources};

const RESOURCES: &str = "cpus:4;disk:100";

fn restart(cluster: &mut Cluster, restart: Restart) {
    cluster.registry.begin_quarantine(restart, &[]);
    let restored = Registry::restore(cluster.registry.chunks()).unwrap();
    assert_eq!(restored.diff(&cluster.registry), [""; 0]);
    cluster.registry = restored;
}

fn quarantined(cluster: &Cluster) -> Vec<&str> {
    let actions = cluster.registry.quarantined_actions();
    actions.map(|it| it.item.as_str()).collect()
}

fn with_disk() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply(admit_with("a1", RESOURCES));
    cluster
}

fn with_volume() -> Cluster {
    let mut cluster = with_disk();
    cluster.apply(by_operator("a1", reserve("disk:10")));
    cluster.apply(by_operator("a1", create(10, "db")));
    cluster
}

/// Returns the report of an agent that has the resources that it has in `actual`.
fn report(actual: &Cluster) -> Command {
    let mut report = AttachAgent {
        checkpointed_resources: actual.agent("a1").total.to_protos(),
        ..attach("a1")
    };
    let info = report.agent.as_mut().and_then(|it| it.info.as_mut());
    info.unwrap().resources = resources(RESOURCES);
    Command::AttachAgent(report)
}

#[test]
fn only_the_first_report_replaces_reservations_and_volumes() {
    let (mut cluster, actual) = (with_disk(), with_volume());
    restart(&mut cluster, Restart::Restore);
    assert_eq!(cluster.registry.awaited_agents().count(), 1);
    cluster.apply(report(&actual));
    assert_eq!(cluster.agent("a1").total, actual.agent("a1").total);
    assert_eq!(cluster.registry.awaited_agents().count(), 0);
    cluster.apply(report(&with_disk()));
    assert_eq!(cluster.agent("a1").total, actual.agent("a1").total);
    let found = cluster.registry.quarantine().unwrap().found_volumes.iter();
    assert_eq!(Vec::from_iter(found.map(|it| it.id.as_str())), ["db"]);
}

#[test]
fn pending_operations_are_not_repeated_after_a_restore() {
    let mut cluster = with_volume();
    restart(&mut cluster, Restart::Restore);
    cluster.apply(report(&with_disk()));
    let agent = cluster.agent("a1");
    assert_eq!(agent.operations.size(), 0);
    assert!(agent.total.reserved_to("eng").is_empty());
}

#[test]
fn deletion_of_a_volume_is_quarantined_while_the_agent_has_it() {
    for (actual, expected) in [(with_volume(), &["volume/a1/db"][..]), (with_disk(), &[])] {
        let mut cluster = with_volume();
        cluster.apply(by_operator("a1", destroy(10, "db")));
        restart(&mut cluster, Restart::Restore);
        cluster.apply(report(&actual));
        assert!(cluster.agent("a1").operations.is_empty());
        assert_eq!(quarantined(&cluster), expected);
    }
}

/// Returns a cluster with a requested kill, a drain and a machine that is down.
fn with_pending_kills() -> Cluster {
    let mut cluster = Cluster::with_running_task();
    cluster.done(kill("f1", "t1"));
    cluster.done(Command::DrainAgent(DrainAgent {
        agent_id: "a1".to_owned(),
        config: None,
        force_after_ms: None,
    }));
    let machines = vec![MachineId {
        hostname: Some("old".to_owned()),
        ip: None,
    }];
    let windows = vec![Window {
        machine_ids: machines.clone(),
        ..Window::default()
    }];
    let schedule = Some(Schedule { windows });
    cluster.done(Command::UpdateMaintenanceSchedule(
        UpdateMaintenanceSchedule { schedule },
    ));
    cluster.done(Command::StartMaintenance(StartMaintenance { machines }));
    cluster
}

#[test]
fn kills_drains_and_maintenance_are_quarantined_until_they_are_repeated_or_discarded() {
    let mut cluster = with_pending_kills();
    restart(&mut cluster, Restart::Restore);
    assert_eq!(
        quarantined(&cluster),
        ["drain/a1", "kill/f1/t1", "machine/old"]
    );
    assert!(cluster.task("t1").unwrap().kill.is_none());
    assert!(cluster.agent("a1").drain.is_none() && cluster.agent("a1").deactivated);
    assert!(!cluster.registry.maintenance().forbids("old", "old:1"));
    assert_eq!(cluster.registry.quarantined_frameworks().count(), 1);

    cluster.done(kill("f1", "t1"));
    let agent_id = "a1".to_owned();
    cluster.done(Command::ReactivateAgent(ReactivateAgent {
        agent_id,
        cancels_drain: false,
    }));
    assert_eq!(quarantined(&cluster), ["machine/old"]);
    let items = ["machine/old", "framework/f1"].map(str::to_owned).to_vec();
    cluster.done(Command::DiscardHeld(DiscardHeld { items }));
    assert!(cluster.registry.quarantine().unwrap().actions.is_empty());
    assert_eq!(cluster.registry.quarantined_frameworks().count(), 0);
    assert!(cluster.registry.keeps_framework(cluster.framework("f1")));
}

#[test]
fn restore_without_a_quarantine_keeps_what_is_pending() {
    let mut cluster = with_pending_kills();
    restart(&mut cluster, Restart::RestoreWithoutQuarantine);
    assert_eq!(quarantined(&cluster), [""; 0]);
    assert!(cluster.task("t1").unwrap().kill.is_some());
    assert!(cluster.agent("a1").drain.is_some());
    assert!(!cluster.registry.keeps_framework(cluster.framework("f1")));
}
