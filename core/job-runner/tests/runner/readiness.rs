//! The instances of a service whose agent stops answering or whose leader changes, with a real
//! leader and default timers.

use caprock_core_testing::ClusterRig;
use caprock_jobs::Spec;
use caprock_jobs::spec::{Health, Service};
use caprock_model::lending::Lending;

fn cluster() -> ClusterRig {
    let mut rig = ClusterRig::new(&["cpus:1;mem:4096"; 2], &Lending::default());
    rig.submit(Spec {
        user: "user".to_owned(),
        cpus: 1.0,
        count: 2,
        service: Some(Service::default()),
        ..Spec::new("web", "1000")
    });
    rig.run(20.0);
    assert_eq!(rig.running().count(), 2);
    rig
}

/// Returns the reasons of the instances that are not ready. Each has a record for its agent.
fn unready(rig: &ClusterRig) -> Vec<String> {
    let runs = rig.runner.jobs.detail("web").unwrap().runs;
    let reasons: Vec<_> = runs
        .into_iter()
        .filter_map(|it| it.unready_reason)
        .collect();
    let records = rig.record_keys().filter(|key| key.starts_with("silent/"));
    assert_eq!(records.count(), reasons.len());
    reasons
}

#[test]
fn instance_is_withdrawn_within_five_seconds_and_returns_without_a_restart() {
    let mut rig = cluster();
    rig.deaf.insert(0);
    rig.run(5.0);
    assert_eq!(unready(&rig), ["no_contact"]);
    rig.deaf.clear();
    rig.run(2.5);
    assert_eq!(unready(&rig), [""; 0]);
    assert_eq!(rig.processes.len(), 2);
}

#[test]
fn short_silences_withdraw_nothing() {
    let mut rig = cluster();
    for tenth in 0..200 {
        rig.deaf = (tenth % 30 < 19).then_some(0).into_iter().collect();
        rig.run(0.1);
        assert_eq!(unready(&rig), [""; 0]);
    }
}

#[test]
fn next_leader_deletes_the_record_of_an_agent_that_has_returned() {
    let mut rig = cluster();
    rig.deaf.insert(0);
    rig.run(5.0);
    assert_eq!(unready(&rig), ["no_contact"]);
    rig.deaf.clear();
    rig.fail_over();
    rig.run(2.5);
    assert_eq!(unready(&rig), [""; 0]);
}

fn checked_service(command: &str) -> Spec {
    let health = Health {
        command: Some("true".to_owned()),
        ..Health::default()
    };
    let service = Service {
        health: Some(health),
        ..Service::default()
    };
    Spec {
        user: "user".to_owned(),
        cpus: 1.0,
        count: 2,
        service: Some(service),
        ..Spec::new("web", command)
    }
}

/// Returns a cluster whose service has been deployed, with one instance on each agent.
fn checked_cluster() -> ClusterRig {
    let mut rig = ClusterRig::new(&["cpus:1;mem:4096"; 2], &Lending::default());
    rig.submit(checked_service("1000"));
    rig.run(1.0);
    rig.check_health(true);
    rig.run(20.0);
    assert_eq!(ready(&rig), 2);
    rig
}

fn ready(rig: &ClusterRig) -> usize {
    let detail = rig.runner.jobs.detail("web").unwrap();
    detail.rollout.unwrap().ready
}

#[test]
fn instance_that_has_proved_itself_still_counts_after_an_election() {
    let mut rig = checked_cluster();
    for _ in 0..2 {
        rig.fail_over();
        assert_eq!(ready(&rig), 2);
    }
}

#[test]
fn instance_counts_as_soon_as_its_agent_has_found_the_new_leader() {
    let mut rig = checked_cluster();
    rig.late.insert(0);
    rig.fail_over();
    rig.run(1.0);
    assert_eq!(ready(&rig), 1);
    rig.rejoin(0);
    rig.run(1.1);
    assert_eq!(ready(&rig), 2);
}

#[test]
fn instance_that_was_cut_off_proves_itself_again() {
    let mut rig = checked_cluster();
    rig.late.insert(0);
    rig.fail_over();
    rig.run(6.0);
    rig.rejoin(0);
    rig.run(5.0);
    assert_eq!(ready(&rig), 1);
    rig.run(10.0);
    assert_eq!(ready(&rig), 2);
}

#[test]
fn election_does_not_shorten_the_proof_of_an_instance_that_has_just_recovered() {
    let mut rig = checked_cluster();
    rig.check_health(false);
    rig.run(1.0);
    rig.check_health(true);
    rig.run(4.0);
    rig.fail_over();
    rig.run(5.0);
    assert_eq!(ready(&rig), 0);
    rig.run(1.5);
    assert_eq!(ready(&rig), 2);
}

#[test]
fn new_version_proves_itself_to_the_new_leader() {
    let mut rig = ClusterRig::new(&["cpus:4;mem:4096"; 2], &Lending::default());
    for command in ["1000", "2000"] {
        rig.submit(checked_service(command));
        rig.run(1.0);
        rig.check_health(true);
        rig.run(8.0);
        rig.fail_over();
        rig.run(9.0);
        assert_eq!(ready(&rig), 0, "{command}");
        rig.run(2.0);
        assert_ne!(ready(&rig), 0, "{command}");
    }
}

#[test]
fn job_that_arrives_just_after_a_machine_has_died_runs_on_the_others() {
    let mut rig = ClusterRig::new(&["cpus:1;mem:4096"; 3], &Lending::default());
    rig.run(1.0);
    rig.deaf.insert(1);
    rig.submit(Spec {
        user: "user".to_owned(),
        cpus: 1.0,
        count: 6,
        ..Spec::new("sweep", "1")
    });
    rig.run(6.0);
    assert_eq!((rig.processes.len(), rig.running().count()), (6, 0));
    assert!(rig.processes.iter().all(|it| it.agent != 1));
}
