//! The choice of ports, with the real job runner, leader and agents.

use caprock_core_testing::ClusterRig;
use caprock_jobs::Spec;
use caprock_model::lending::Lending;

/// Starts a task that runs for two seconds, and returns its ports when it has exited.
fn ports_of_a_task(rig: &mut ClusterRig, user: &str, ports: u32) -> Vec<u64> {
    let id = rig.submit(Spec {
        user: user.to_owned(),
        ports,
        ..Spec::new(user, "2")
    });
    rig.run(1.5);
    let detail = rig.runner.jobs.detail(&id.to_string()).unwrap();
    rig.run(2.0);
    assert_eq!(rig.running().count(), 0);
    detail.runs[0].ports.clone()
}

#[test]
fn freed_ports_rest_also_across_a_failover() {
    let mut rig = ClusterRig::new(&["cpus:1;mem:512;ports:[100-199]"], &Lending::default());
    assert_eq!(ports_of_a_task(&mut rig, "ann", 2), [100, 101]);
    assert_eq!(ports_of_a_task(&mut rig, "bob", 1), [102]);
    rig.fail_over();
    assert_eq!(ports_of_a_task(&mut rig, "cid", 1), [103]);
}

#[test]
fn resting_ports_are_used_if_no_others_are_free() {
    let mut rig = ClusterRig::new(&["cpus:1;mem:512;ports:[100-103]"], &Lending::default());
    assert_eq!(ports_of_a_task(&mut rig, "ann", 1), [100]);
    assert_eq!(ports_of_a_task(&mut rig, "bob", 2), [101, 102]);
    assert_eq!(ports_of_a_task(&mut rig, "cid", 2), [100, 103]);
    assert_eq!(ports_of_a_task(&mut rig, "dan", 4), [100, 101, 102, 103]);
}

#[test]
fn ports_outside_the_highest_large_range_are_used_last() {
    let agent = "cpus:1;mem:512;ports:[100-399,1000-1099,9092-9092]";
    let mut rig = ClusterRig::new(&[agent], &Lending::default());
    let all = Vec::from_iter(1000..1100);
    assert_eq!(ports_of_a_task(&mut rig, "ann", 100), all);
    assert_eq!(ports_of_a_task(&mut rig, "bob", 100), all);
}
