//! What a restored cluster quarantines, with the real job runner, leader and agents.

use caprock_core_testing::cluster::{ClusterRig, Process};
use caprock_job_runner::Action;
use caprock_jobs::view::State;
use caprock_jobs::view::quarantine::Restart;
use caprock_jobs::{Index, JobId, Spec};
use caprock_model::lending::Lending;
use caprock_model::marks;
use caprock_proto::MesosMessage;
use caprock_proto::caprock::registry::DiscardHeld;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::mesos::v1::master;
use caprock_registry::Registry;
use proptest::prelude::*;
use serde_json::{Value, json};

const FOREVER: &str = "9000000";

fn cluster() -> ClusterRig {
    let mut rig = ClusterRig::new(&["cpus:4;mem:4096;disk:1000"; 2], &Lending::default());
    rig.leader.is_allocator_checked = false;
    rig
}

fn submit(rig: &mut ClusterRig, name: &str, seconds: &str, mut fields: Value) -> JobId {
    (fields["name"], fields["command"]) = (name.into(), seconds.into());
    fields["user"] = "ann".into();
    // The rig's processes use all of their grace period.
    fields["stop_grace"] = "3s".into();
    let id = rig.submit(serde_json::from_value::<Spec>(fields).unwrap());
    rig.run(2.0);
    id
}

fn service() -> Value {
    json!({"service": {}})
}

fn database(constraints: &[&str]) -> Value {
    let volumes = json!([{"name": "data", "path": "data", "size": "10MB"}]);
    json!({"service": {}, "volumes": volumes, "constraints": constraints})
}

fn starts(rig: &ClusterRig, name: &str) -> usize {
    let all = rig.processes.iter();
    all.filter(|it| it.task.starts_with(name)).count()
}

/// Returns the tasks that run and have not been asked to stop, each with its agent.
fn running(rig: &ClusterRig) -> Vec<String> {
    let all = rig.running().filter(|it| !it.is_stopped);
    let mut all = Vec::from_iter(all.map(|it| format!("{} on {}", it.task, it.agent)));
    all.sort();
    all
}

fn quarantined(rig: &ClusterRig) -> Vec<String> {
    let items = rig.quarantined().into_iter();
    items
        .map(|it| format!("{} {}", it.action, it.name))
        .collect()
}

fn resolve(rig: &mut ClusterRig, name: &str, discard: bool) {
    let mut items = rig.quarantined();
    items.retain(|it| it.name == name);
    assert!(!items.is_empty(), "{name} is not held");
    for _ in 0..2 {
        rig.request(|jobs, now| jobs.resolve_quarantined(now, &items, discard).unwrap());
    }
    rig.run(30.0);
}

fn state(rig: &ClusterRig, id: JobId) -> State {
    let jobs = rig.runner.jobs.list(true);
    jobs.iter().find(|job| job.id == id).unwrap().state
}

fn volumes(rig: &ClusterRig) -> usize {
    let agents = rig.leader.registry.agents();
    let resources = agents.flat_map(|agent| agent.total.iter());
    resources.filter(|it| it.persistence_id().is_some()).count()
}

#[test]
fn update_that_has_succeeded_since_the_snapshot_is_not_rolled_back() {
    for has_failed in [false, true] {
        let mut rig = cluster();
        let mut fields = database(&[]);
        fields["service"] = json!({"health": {"command": "true"}});
        submit(&mut rig, "db", FOREVER, fields.clone());
        rig.check_health(true);
        rig.run(30.0);
        submit(&mut rig, "db", "8000000", fields);
        rig.run(30.0);
        if has_failed {
            rig.check_health(false);
            rig.run(1.0);
        }
        let snapshot = rig.snapshot();
        rig.check_health(true);
        rig.run(30.0);
        let updated = running(&rig);
        assert_eq!((updated.len(), starts(&rig, "db")), (1, 2));

        rig.restore(&snapshot, Restart::Restore);
        rig.run(700.0);
        assert_eq!((running(&rig), starts(&rig, "db")), (updated, 2));
    }
}

#[test]
fn jobs_of_the_snapshot_wait_for_the_operator_and_new_jobs_do_not() {
    let mut rig = cluster();
    let invoices = submit(&mut rig, "invoices", "20", json!({}));
    submit(&mut rig, "mail", "1", json!({"after": "invoices"}));
    let purge = submit(&mut rig, "purge", "1", json!({"after": "invoices"}));
    let snapshot = rig.snapshot();
    rig.request(|jobs, now| jobs.cancel_id(now, purge, false));
    rig.run(60.0);

    rig.restore(&snapshot, Restart::Restore);
    submit(&mut rig, "new", "1", json!({}));
    rig.run(100.0);
    rig.fail_over();
    rig.run(100.0);
    let all = |rig: &ClusterRig| ["invoices", "mail", "purge", "new"].map(|it| starts(rig, it));
    assert_eq!(all(&rig), [1, 1, 0, 1]);
    // The agent still has the result of the task that the snapshot knows.
    assert_eq!(quarantined(&rig), ["run mail", "run purge"]);

    resolve(&mut rig, "purge", true);
    assert_eq!(all(&rig), [1, 1, 0, 1]);
    resolve(&mut rig, "mail", false);
    assert_eq!(all(&rig), [1, 2, 0, 1]);
    let states = [invoices, purge].map(|id| state(&rig, id));
    assert_eq!(states, [State::Succeeded, State::Cancelled]);
    assert_eq!(quarantined(&rig), [""; 0]);
}

#[test]
fn task_that_a_job_of_the_snapshot_started_later_finishes_that_job() {
    let mut rig = cluster();
    submit(&mut rig, "first", "10", json!({}));
    let gang = json!({"after": "first", "gang": true, "count": 2, "cpus": 3});
    let second = submit(&mut rig, "second", "300", gang);
    let snapshot = rig.snapshot();
    rig.run(30.0);
    let before = running(&rig);
    assert_eq!(before.len(), 2);

    rig.late.insert(1);
    rig.restore(&snapshot, Restart::Restore);
    rig.run(100.0);
    rig.rejoin(1);
    rig.run(1.0);
    resolve(&mut rig, "second", true);
    assert_eq!(running(&rig), before);
    rig.run(300.0);
    assert_eq!(
        (state(&rig, second), starts(&rig, "second")),
        (State::Succeeded, 2)
    );
}

#[test]
fn task_of_a_quarantined_job_survives_however_late_its_agent_is() {
    let mut rig = cluster();
    submit(
        &mut rig,
        "training",
        FOREVER,
        json!({"count": 2, "cpus": 3}),
    );
    let before = running(&rig);
    rig.late.insert(1);
    rig.restore(&rig.snapshot(), Restart::Restore);
    rig.run(1500.0);
    rig.rejoin(1);
    rig.run(100.0);
    assert_eq!(running(&rig), before);
}

#[test]
fn tasks_of_newer_jobs_run_until_the_operator_kills_them() {
    let mut rig = cluster();
    let snapshot = rig.snapshot();
    submit(&mut rig, "web", FOREVER, service());
    submit(&mut rig, "api", FOREVER, service());
    submit(&mut rig, "report", "500", json!({}));
    let before = running(&rig);

    rig.restore(&snapshot, Restart::Restore);
    rig.run(100.0);
    rig.fail_over();
    rig.run(100.0);
    assert_eq!(running(&rig), before);
    assert_eq!(quarantined(&rig), ["kill web", "kill api", "kill report"]);

    resolve(&mut rig, "web", false);
    resolve(&mut rig, "api", true);
    rig.run(300.0);
    rig.fail_over();
    rig.run(100.0);
    assert_eq!(running(&rig), before[..1]);
    assert_eq!(quarantined(&rig), [""; 0]);
}

#[test]
fn restore_without_a_quarantine_repeats_and_kills() {
    let mut rig = cluster();
    submit(&mut rig, "first", "10", json!({}));
    submit(&mut rig, "old", "1", json!({"after": "first"}));
    let snapshot = rig.snapshot();
    submit(&mut rig, "web", FOREVER, service());
    rig.run(30.0);
    rig.restore(&snapshot, Restart::RestoreWithoutQuarantine);
    rig.run(60.0);
    assert_eq!((starts(&rig, "old"), rig.running().count()), (2, 0));
    assert_eq!(quarantined(&rig), [""; 0]);
}

#[test]
fn resubmitted_database_waits_for_a_late_agent_and_gets_its_volume() {
    for restart in [Restart::Restore, Restart::RestoreWithoutQuarantine] {
        let mut rig = cluster();
        let snapshot = rig.snapshot();
        submit(&mut rig, "db", FOREVER, database(&["hostname == host2"]));

        rig.late.insert(1);
        rig.restore(&snapshot, restart);
        let id = submit(&mut rig, "db", FOREVER, database(&[]));
        rig.run(100.0);
        assert_eq!((starts(&rig, "db"), volumes(&rig)), (1, 0));
        rig.rejoin(1);
        rig.run(60.0);
        assert_eq!(running(&rig), [format!("db.{id}.0.1 on 1")]);
        assert!(rig.processes[0].ends_at <= rig.processes[1].started_at);
        assert_eq!((volumes(&rig), quarantined(&rig).len()), (1, 0));
    }
}

/// Moves a database to the second agent after a snapshot, and restores that without this agent.
fn restore_before_a_move() -> ClusterRig {
    let mut rig = cluster();
    let id = submit(&mut rig, "db", FOREVER, database(&["hostname == host1"]));
    let snapshot = rig.snapshot();
    submit(&mut rig, "db", FOREVER, database(&[]));
    rig.run(60.0);
    let agents = Vec::from_iter(rig.leader.registry.agents().cloned());
    let first = agents
        .iter()
        .find(|it| it.info.hostname == "host1")
        .unwrap();
    let call = json!({
        "type": "DEACTIVATE_AGENT",
        "deactivate_agent": {"agent_id": {"value": first.id.as_str()}},
    });
    let call = master::Call::from_json(call.to_string().as_bytes()).unwrap();
    rig.leader.operate(None, call);
    rig.run(2.0);
    rig.request(|jobs, now| jobs.act(now, id, Action::Detach(Index(0)), "").unwrap());
    rig.run(60.0);
    assert_eq!(volumes(&rig), 2);
    rig.late.insert(1);
    rig.restore(&snapshot, Restart::Restore);
    rig
}

#[test]
fn instance_that_has_moved_since_the_snapshot_keeps_its_newer_volume() {
    let mut rig = restore_before_a_move();
    let earlier = rig.processes.len();
    rig.run(20.0);
    rig.rejoin(1);
    rig.run(100.0);
    submit(&mut rig, "db", "8000000", database(&[]));
    rig.run(60.0);
    assert_eq!(
        Vec::from_iter(rig.processes[earlier..].iter().map(|it| it.agent)),
        [1]
    );
}

#[test]
fn submission_does_not_kill_a_task_on_other_volumes_than_those_of_its_instance() {
    let mut rig = restore_before_a_move();
    let moved = rig.processes.len() - 1;
    rig.run(100.0);
    rig.rejoin(1);
    submit(&mut rig, "db", "8000000", database(&[]));
    rig.run(60.0);
    assert!(!rig.processes[moved].is_stopped);
    assert_eq!(quarantined(&rig), ["kill db"]);
}

#[test]
fn operator_ends_the_wait_for_an_agent() {
    let mut rig = cluster();
    rig.late.insert(1);
    rig.restore(&rig.snapshot(), Restart::Restore);
    submit(&mut rig, "db", FOREVER, database(&[]));
    assert_eq!(quarantined(&rig), ["stop waiting host2"]);
    assert_eq!(starts(&rig, "db"), 0);
    let items = rig.quarantined().into_iter().map(|it| it.item).collect();
    let entry = caprock_registry::entry(rig.now(), Command::DiscardHeld(DiscardHeld { items }));
    let registry = &mut rig.leader.registry;
    registry.apply(registry.applied() + 1, &entry).unwrap();
    rig.run(5.0);
    assert_eq!(starts(&rig, "db"), 1);
}

#[test]
fn resubmitted_service_replaces_the_lost_one_when_it_is_ready() {
    let mut rig = cluster();
    let snapshot = rig.snapshot();
    submit(&mut rig, "web", FOREVER, service());
    rig.restore(&snapshot, Restart::Restore);
    let slow = json!({"service": {"min_healthy_time": "20secs"}});
    let id = submit(&mut rig, "web", FOREVER, slow);
    assert_eq!(running(&rig).len(), 2);
    rig.run(60.0);
    assert_eq!(rig.running().count(), 1);
    assert!(running(&rig)[0].starts_with(&format!("web.{id}.")));
}

#[test]
fn newer_version_of_a_service_runs_until_it_is_submitted_again() {
    let mut rig = cluster();
    submit(&mut rig, "web", FOREVER, service());
    let snapshot = rig.snapshot();
    submit(&mut rig, "web", "8000000", service());
    rig.run(60.0);
    let before = running(&rig);

    rig.restore(&snapshot, Restart::Restore);
    rig.run(700.0);
    assert_eq!(
        (running(&rig), quarantined(&rig)),
        (before, vec!["kill web".to_owned()])
    );

    // This version gets the number of the lost one, which must not count as up to date.
    submit(&mut rig, "web", "7000000", service());
    rig.run(60.0);
    let alive = Vec::from_iter(rig.running().map(|it| (it.ends_at - it.started_at).0));
    assert_eq!((alive, quarantined(&rig).len()), (vec![7_000_000_000], 0));
}

#[test]
fn service_of_the_snapshot_is_kept_alive_without_reusing_a_task_id() {
    let mut rig = cluster();
    submit(&mut rig, "web", "100", service());
    let snapshot = rig.snapshot();
    rig.run(150.0);
    let before = running(&rig);
    rig.restore(&snapshot, Restart::Restore);
    rig.run(20.0);
    assert_eq!((running(&rig), quarantined(&rig).len()), (before, 0));
    rig.run(60.0);
    assert!(
        running(&rig)[0].starts_with("web.1.0.1001 "),
        "{:?}",
        running(&rig)
    );
}

#[test]
fn missed_run_of_a_schedule_is_quarantined_and_later_runs_start() {
    let mut rig = cluster();
    submit(&mut rig, "report", "1", json!({"schedule": "*/5 * * * *"}));
    let snapshot = rig.snapshot();
    rig.run(300.0);
    rig.restore(&snapshot, Restart::Restore);
    rig.run(60.0);
    assert_eq!(
        (starts(&rig, "report"), quarantined(&rig)),
        (1, vec!["run report".to_owned()])
    );
    rig.fail_over();
    rig.run(300.0);
    assert_eq!(starts(&rig, "report"), 2);
    resolve(&mut rig, "report", false);
    assert_eq!((starts(&rig, "report"), quarantined(&rig).len()), (3, 0));
}

/// Deploys a release of a store with three replicas. The duration of a task tells its release.
fn store(rig: &mut ClusterRig, release: i64, more: &Value) -> JobId {
    let mut fields = database(&[]);
    (fields["count"], fields["cpus"]) = (3.into(), 1.5.into());
    for (name, value) in more.as_object().unwrap() {
        fields[name] = value.clone();
    }
    submit(rig, "store", &format!("{release}000000"), fields)
}

fn release_of(process: &Process) -> i64 {
    (process.ends_at - process.started_at).0 / 1_000_000_000
}

fn releases(rig: &ClusterRig) -> Vec<i64> {
    let replicas = rig.running().filter(|it| it.task.starts_with("store"));
    replicas.map(release_of).collect()
}

/// Returns a cluster that runs release 2 of the store, and a snapshot with release 1.
fn updated_store() -> (ClusterRig, Registry, JobId) {
    let mut rig = cluster();
    let id = store(&mut rig, 1, &json!({}));
    rig.run(30.0);
    let snapshot = rig.snapshot();
    store(&mut rig, 2, &json!({}));
    rig.run(60.0);
    (rig, snapshot, id)
}

/// Lets an update finish in which release 1 never runs, and at most one replica is down.
fn roll(rig: &mut ClusterRig) {
    for _ in 0..200 {
        assert!(
            !releases(rig).contains(&1) && running(rig).len() >= 2,
            "{:?}",
            running(rig)
        );
        rig.run(0.5);
    }
}

#[test]
fn held_update_names_the_version_and_the_volumes_and_a_discarded_one_is_not_called_held() {
    let (mut rig, snapshot, id) = updated_store();
    rig.restore(&snapshot, Restart::Restore);
    rig.run(100.0);
    let detail = rig.quarantined().remove(0).detail;
    assert!(
        detail.contains("older version 1 on the volumes "),
        "{detail}"
    );
    for agent in rig.leader.registry.agents() {
        for volume in agent.total.iter().filter_map(|it| it.persistence_id()) {
            let name = format!("{volume} of {}", agent.info.hostname);
            assert!(detail.contains(&name), "{name}: {detail}");
        }
    }
    let reason = |rig: &ClusterRig| {
        let mut jobs = rig.runner.jobs.list(true).into_iter();
        format!("{:?}", jobs.find(|job| job.id == id).unwrap())
    };
    assert!(reason(&rig).contains("restore status"), "{}", reason(&rig));
    resolve(&mut rig, "store", true);
    let reason = reason(&rig);
    assert!(reason.contains("submit it again"), "{reason}");
    assert!(!reason.contains("restore status"), "{reason}");
}

#[test]
fn exit_of_a_lost_version_starts_the_restored_one_only_on_request() {
    for exits_unseen in [false, true] {
        let mut rig = cluster();
        let id = submit(&mut rig, "db", FOREVER, database(&[]));
        rig.run(30.0);
        let snapshot = rig.snapshot();
        submit(&mut rig, "db", "100", database(&[]));
        rig.run(30.0);
        rig.late.extend((0..2).filter(|_| exits_unseen));
        rig.restore(&snapshot, Restart::Restore);
        rig.run(100.0);
        rig.late.clear();
        rig.fail_over();
        rig.run(100.0);
        rig.restore(&rig.snapshot(), Restart::Restore);
        rig.run(100.0);
        for action in [Action::Restart, Action::Rollback(None)] {
            let result = rig.request(|jobs, now| jobs.act(now, id, action, ""));
            assert!(result.is_err(), "{action:?}");
        }
        assert_eq!(
            (starts(&rig, "db"), quarantined(&rig)),
            (2, vec!["kill db".to_owned()])
        );
        resolve(&mut rig, "db", false);
        assert_eq!(Vec::from_iter(rig.running().map(release_of)), [9]);
        assert_eq!((volumes(&rig), quarantined(&rig).len()), (1, 0));
    }
}

#[test]
fn instance_of_a_lost_version_keeps_its_place_until_it_is_submitted_again() {
    let mut rig = ClusterRig::new(&["cpus:4;mem:512;disk:1000"], &Lending::default());
    rig.leader.is_allocator_checked = false;
    submit(&mut rig, "db", FOREVER, database(&[]));
    rig.run(30.0);
    let snapshot = rig.snapshot();
    submit(&mut rig, "db", "100", database(&[]));
    rig.run(30.0);
    rig.restore(&snapshot, Restart::Restore);
    submit(&mut rig, "batch", FOREVER, json!({"count": 6}));
    rig.run(100.0);
    assert_eq!((rig.running().count(), starts(&rig, "batch")), (3, 3));
    submit(&mut rig, "db", "8000000", database(&[]));
    rig.run(10.0);
    assert_eq!((rig.running().count(), starts(&rig, "db")), (4, 3));
}

#[test]
fn lost_version_serves_until_its_update_applies_and_is_replaced_one_by_one() {
    for (is_early, waits) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut rig, snapshot, _) = updated_store();
        rig.late.extend((0..2).filter(|_| is_early));
        rig.restore(&snapshot, Restart::Restore);
        submit(&mut rig, "migrate", "20", json!({}));
        let after = Vec::from_iter(waits.then_some("migrate"));
        store(&mut rig, 3, &json!({ "after": after }));
        for agent in rig.late.clone() {
            rig.rejoin(agent);
            rig.run(2.0);
        }
        rig.fail_over();
        roll(&mut rig);
        assert_eq!((releases(&rig), quarantined(&rig).len()), (vec![3; 3], 0));
    }
}

#[test]
fn lost_service_is_replaced_one_by_one() {
    for (is_early, had_namesake) in [(false, false), (false, true), (true, false)] {
        let mut rig = cluster();
        let old = had_namesake.then(|| store(&mut rig, 1, &json!({})));
        let snapshot = rig.snapshot();
        if let Some(old) = old {
            rig.request(|jobs, now| jobs.cancel_id(now, old, false));
            rig.run(30.0);
        }
        store(&mut rig, 2, &json!({}));
        rig.late.extend((0..2).filter(|_| is_early));
        rig.restore(&snapshot, Restart::Restore);
        roll(&mut rig);
        store(&mut rig, 3, &json!({}));
        rig.late.clear();
        rig.fail_over();
        roll(&mut rig);
        assert_eq!(
            (releases(&rig), volumes(&rig), quarantined(&rig).len()),
            (vec![3; 3], 3, 0)
        );
    }
}

#[test]
fn failed_update_returns_to_the_quarantine_and_a_rollback_ends_it() {
    let (mut rig, snapshot, id) = updated_store();
    rig.restore(&snapshot, Restart::Restore);
    store(&mut rig, 0, &json!({}));
    roll(&mut rig);
    assert_eq!((releases(&rig), quarantined(&rig).len()), (vec![2; 2], 1));
    rig.request(|jobs, now| jobs.act(now, id, Action::Rollback(Some(1)), "").unwrap());
    rig.fail_over();
    rig.run(100.0);
    assert_eq!((releases(&rig), quarantined(&rig).len()), (vec![1; 3], 0));
}

#[test]
fn update_that_has_completed_since_the_snapshot_is_not_undone() {
    let stateful = json!({"service": {"progress_deadline": "1m"}});
    let canary = json!({"volumes": [], "cpus": 1, "service": {"canaries": 1}});
    for (fields, has_canary) in [(stateful, false), (canary, true)] {
        let mut rig = cluster();
        let id = store(&mut rig, 1, &fields);
        rig.run(20.0);
        store(&mut rig, 2, &fields);
        let snapshot = rig.snapshot();
        rig.run(20.0);
        if has_canary {
            rig.request(|jobs, now| jobs.act(now, id, Action::Promote, "").unwrap());
        }
        rig.run(60.0);
        rig.late.extend(0..2);
        rig.restore(&snapshot, Restart::Restore);
        // Instances without volumes would count as lost after a minute.
        rig.run(if has_canary { 20.0 } else { 90.0 });
        (0..2).for_each(|agent| rig.rejoin(agent));
        roll(&mut rig);
        assert_eq!((releases(&rig), quarantined(&rig).len()), (vec![2; 3], 0));
    }
}

#[test]
fn restored_version_does_not_start_while_agents_are_still_reporting() {
    let mut rig = cluster();
    let on = |host: &str| json!({"volumes": [], "count": 2, "constraints": [host]});
    store(&mut rig, 1, &on("hostname == host1"));
    let snapshot = rig.snapshot();
    store(&mut rig, 2, &on("hostname == host2"));
    rig.run(60.0);
    rig.late.insert(1);
    rig.restore(&snapshot, Restart::Restore);
    rig.run(10.0);
    rig.rejoin(1);
    roll(&mut rig);
}

#[test]
fn instances_on_every_agent_are_quarantined_and_updated() {
    let fields = json!({"volumes": [], "count": 1, "every_agent": true});
    for is_known in [true, false] {
        let mut rig = cluster();
        if is_known {
            store(&mut rig, 1, &fields);
        }
        let snapshot = rig.snapshot();
        store(&mut rig, 2, &fields);
        rig.run(60.0);
        rig.late.insert(0);
        rig.restore(&snapshot, Restart::Restore);
        rig.run(5.0);
        rig.rejoin(0);
        roll(&mut rig);
        store(&mut rig, 3, &fields);
        rig.run(60.0);
        assert_eq!((releases(&rig), quarantined(&rig).len()), (vec![3; 2], 0));
    }
}

#[test]
fn scaling_since_the_snapshot_is_kept_until_a_user_scales_again() {
    let mut rig = cluster();
    let id = store(&mut rig, 2, &json!({"count": 1}));
    let snapshot = rig.snapshot();
    store(&mut rig, 2, &json!({}));
    let before = running(&rig);
    rig.restore(&snapshot, Restart::Restore);
    rig.run(100.0);
    assert_eq!((running(&rig), quarantined(&rig).len()), (before, 0));
    rig.request(|jobs, now| jobs.act(now, id, Action::Scale(1), "").unwrap());
    rig.fail_over();
    rig.run(100.0);
    assert_eq!(releases(&rig), [2]);
}

#[test]
fn lost_run_keeps_its_successor_from_overlapping() {
    for fields in [json!({"overlap": false}), json!({"schedule": "* * * * *"})] {
        for is_early in [false, true] {
            let mut rig = cluster();
            let snapshot = rig.snapshot();
            submit(&mut rig, "migrate", "300", fields.clone());
            rig.run(60.0);
            let agent = rig.processes[0].agent;
            rig.late.extend(is_early.then_some(agent));
            rig.restore(&snapshot, Restart::Restore);
            submit(&mut rig, "migrate", "300", fields.clone());
            rig.late.clear();
            rig.fail_over();
            rig.run(400.0);
            assert!(!rig.processes[0].is_stopped);
            assert!(rig.processes[0].ends_at <= rig.processes[1].started_at);
        }
    }
}

#[test]
fn lost_array_collects_its_tasks_from_all_agents() {
    for late in 0..2 {
        let mut rig = cluster();
        let snapshot = rig.snapshot();
        let id = submit(
            &mut rig,
            "sweep",
            "100",
            json!({"array": "7,900", "cpus": 3}),
        );
        rig.late.insert(late);
        rig.restore(&snapshot, Restart::Restore);
        rig.run(20.0);
        rig.rejoin(late);
        rig.run(20.0);
        assert_eq!(rig.runner.jobs.list(false)[0].tasks.running, 2);
        rig.run(100.0);
        assert_eq!(
            (state(&rig, id), starts(&rig, "sweep")),
            (State::Succeeded, 2)
        );
        assert_eq!(quarantined(&rig), [""; 0]);
    }
}

#[test]
fn job_that_has_succeeded_without_masters_is_not_quarantined() {
    let mut rig = cluster();
    submit(&mut rig, "first", "10", json!({}));
    submit(&mut rig, "second", "1", json!({"after": "first"}));
    let third = submit(&mut rig, "third", "50", json!({"after": "second"}));
    let snapshot = rig.snapshot();
    rig.run(30.0);
    rig.late.extend(0..2);
    rig.restore(&snapshot, Restart::Restore);
    rig.run(50.0);
    rig.late.clear();
    rig.fail_over();
    rig.run(30.0);
    assert_eq!(state(&rig, third), State::Succeeded);
    assert_eq!(quarantined(&rig), ["run second"]);
}

#[test]
fn job_that_is_declared_done_lets_its_successor_run() {
    let mut rig = cluster();
    submit(&mut rig, "gate", "10", json!({}));
    let charge = submit(
        &mut rig,
        "charge",
        "1",
        json!({"after": "gate", "count": 3}),
    );
    let ship = submit(&mut rig, "ship", "1", json!({"after": "charge"}));
    let snapshot = rig.snapshot();
    rig.request(|jobs, now| jobs.cancel_id(now, ship, false));
    rig.run(30.0);
    rig.restore(&snapshot, Restart::Restore);
    let mut items = rig.quarantined();
    items.retain(|it| it.name == "charge");
    rig.request(|jobs, now| jobs.declare_done(now, &items).unwrap());
    rig.run(30.0);
    assert_eq!(quarantined(&rig), ["run ship"]);
    resolve(&mut rig, "ship", false);
    assert_eq!(
        [charge, ship].map(|id| state(&rig, id)),
        [State::Succeeded; 2]
    );
    assert_eq!(["charge", "ship"].map(|it| starts(&rig, it)), [3, 1]);
}

/// Submits or cancels one of a few jobs, and lets some time pass.
fn act(rig: &mut ClusterRig, (kind, number, seconds): (u8, u32, u32)) {
    let (name, count) = (format!("j{kind}-{}", number % 2), 1 + number % 3);
    let mut fields = match kind {
        0 => json!({"count": count, "max_running": 2}),
        1 => json!({"count": count, "gang": true}),
        2 | 3 => json!({"count": count, "service": {}}),
        4 => database(&[]),
        _ => {
            let jobs = rig.runner.jobs.list(false);
            if let Some(job) = jobs.get(number as usize) {
                rig.request(|jobs, now| jobs.cancel_id(now, job.id, false));
            }
            return rig.run(seconds.into());
        }
    };
    fields["cpus"] = 0.25.into();
    let duration = if kind < 2 { 20 } else { 1_000_000 } * (1 + number);
    submit(rig, &name, &duration.to_string(), fields);
    rig.run(seconds.into());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Whatever has happened since the snapshot, no batch task starts, and a task is stopped only
    /// in favour of an equal instance. Once all is resolved, no unknown task is left.
    #[test]
    fn nothing_is_killed_or_repeated_before_the_operator_agrees(
        before in prop::collection::vec((0u8..6, 0u32..6, 0u32..20), 0..6),
        after in prop::collection::vec((0u8..6, 0u32..6, 0u32..40), 1..8),
        late in prop::option::of(0usize..2),
        fails_over in any::<bool>(),
    ) {
        let mut rig = cluster();
        before.into_iter().for_each(|it| act(&mut rig, it));
        let snapshot = rig.snapshot();
        after.into_iter().for_each(|it| act(&mut rig, it));
        rig.run(60.0);
        let was_stopped = Vec::from_iter(rig.processes.iter().map(|it| it.is_stopped));

        rig.late.extend(late);
        rig.restore(&snapshot, Restart::Restore);
        rig.run(20.0);
        if fails_over {
            rig.fail_over();
        }
        late.into_iter().for_each(|agent| rig.rejoin(agent));
        rig.run(120.0);
        for new in &rig.processes[was_stopped.len()..] {
            prop_assert!(!new.task.starts_with("j0") && !new.task.starts_with("j1"), "{new:?}");
        }
        for (old, was_stopped) in rig.processes.iter().zip(was_stopped) {
            let (run, _) = old.task.rsplit_once('.').unwrap();
            let has_successor = rig.running().any(|it| it.task.starts_with(run));
            let is_replaced = late.is_some() && !old.task.starts_with("j4") && has_successor;
            prop_assert!(old.is_stopped == was_stopped || is_replaced, "{old:?}");
        }
        let agents = rig.leader.registry.agents();
        let ids = agents.flat_map(|it| it.total.iter().filter_map(|it| it.persistence_id()));
        prop_assert_eq!(std::collections::BTreeSet::from_iter(ids).len(), volumes(&rig));

        let items = rig.quarantined();
        rig.request(|jobs, now| jobs.resolve_quarantined(now, &items, false).unwrap());
        rig.run(400.0);
        let known = rig.runner.jobs.list(false).iter().map(|it| it.tasks.running).sum::<usize>();
        prop_assert_eq!((rig.running().count(), quarantined(&rig).len()), (known, 0));
    }
}

#[test]
fn restore_at_any_moment_of_a_list_repeats_no_task_before_the_release() {
    const COUNT: usize = 40;
    for snapshot_ms in (0..200).step_by(15) {
        let mut rig = cluster();
        let fields = json!({
            "name": "short", "user": "ann", "command": "0.01", "count": COUNT, "cpus": 4,
        });
        let id = rig.submit(serde_json::from_value(fields).unwrap());
        rig.run(f64::from(snapshot_ms) / 1000.0);
        let snapshot = rig.snapshot();
        rig.run(0.045);

        rig.restore(&snapshot, Restart::Restore);
        rig.run(100.0);
        let mut indexes = Vec::from_iter(rig.processes.iter().map(|it| it.task.split('.').nth(2)));
        indexes.sort_unstable();
        assert!(
            indexes.is_sorted_by(|a, b| a < b),
            "{snapshot_ms}: {indexes:?}"
        );
        let before = rig.processes.len();
        if !quarantined(&rig).is_empty() {
            resolve(&mut rig, "short", false);
        }
        assert_eq!(state(&rig, id), State::Succeeded, "{snapshot_ms}");
        // The release repeats the tasks whose results the restore has lost.
        let indexes_from = |first: usize| {
            let tasks = rig.processes[first..].iter();
            std::collections::BTreeSet::from_iter(tasks.map(|it| it.task.split('.').nth(2)))
        };
        assert_eq!(indexes_from(0).len(), COUNT, "{snapshot_ms}");
        let released = rig.processes.len() - before;
        assert_eq!(indexes_from(before).len(), released, "{snapshot_ms}");
    }
    assert!(marks::take().contains("list_continues") || !cfg!(debug_assertions));
}
