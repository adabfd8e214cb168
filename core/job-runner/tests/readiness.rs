//! The instances of a service whose agent stops answering, with a real leader and default timers.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

use caprock_core_testing::ClusterRig;
use caprock_jobs::Spec;
use caprock_jobs::spec::Service;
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
