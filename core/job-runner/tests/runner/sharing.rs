//! Guarantees and revocable resources, with the real job runner, leader and agents.

use caprock_core_testing::ClusterRig;
use caprock_core_testing::agent::{task, with_capabilities};
use caprock_core_testing::leader::Scheduler;
use caprock_jobs::spec::Span;
use caprock_jobs::view::{Detail, State};
use caprock_jobs::{JobId, Order, Rules, Spec};
use caprock_model::lending::Lending;
use caprock_model::{Quantities, Resources};
use caprock_proto::mesos::v1::framework_info::capability::Type;
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{FrameworkInfo, Offer};
use proptest::prelude::*;

const AGENT: &str = "cpus:4;mem:4096";
/// The grace period, all of which the rig's processes use, plus one second.
const RECLAIM: f64 = 4.0;

fn idle() -> Lending {
    Lending {
        lends_idle: true,
        ..Lending::default()
    }
}

fn fixed(amounts: &str) -> Lending {
    Lending {
        oversubscribed: Quantities::parse(amounts).unwrap(),
        lends_idle: false,
    }
}

/// Describes a job of long tasks that is named after its role.
fn firm(role: &str, count: u32, cpus: f64) -> Spec {
    Spec {
        role: Some(role.to_owned()),
        user: role.to_owned(),
        count,
        cpus,
        stop_grace: Some(Span::secs(3)),
        ..Spec::new(role, "1000")
    }
}

fn spot(role: &str, count: u32, cpus: f64) -> Spec {
    Spec {
        preemptible: true,
        ..firm(role, count, cpus)
    }
}

fn start(rig: &mut ClusterRig, spec: Spec) -> JobId {
    let id = rig.submit(spec);
    rig.run(RECLAIM);
    id
}

fn detail(rig: &ClusterRig, id: JobId) -> Detail {
    rig.runner.jobs.detail(&id.to_string()).unwrap()
}

/// Returns the CPUs of a role's processes.
fn cpus(rig: &ClusterRig, role: &str) -> f64 {
    let own = rig
        .running()
        .filter(|it| it.task.split('.').next() == Some(role));
    own.map(|it| it.cpus).sum()
}

fn stopped(rig: &ClusterRig) -> Vec<&str> {
    let stopped = rig.processes.iter().filter(|it| it.is_stopped);
    stopped.map(|it| it.task.as_str()).collect()
}

fn framework(rig: &mut ClusterRig, role: &str, capabilities: &[Type]) -> (Scheduler, Offer) {
    let info = with_capabilities(&[&[Type::MultiRole], capabilities].concat());
    let scheduler = rig.leader.subscribe(FrameworkInfo {
        id: None,
        roles: vec![role.to_owned()],
        ..info
    });
    rig.run(RECLAIM);
    let offers = rig.events.drain(..).filter_map(|it| it.offers.clone());
    let mut offers: Vec<Offer> = offers.flat_map(|it| it.offers).collect();
    assert_eq!(offers.len(), 1, "{offers:?}");
    (scheduler, offers.remove(0))
}

/// Launches one task on all of an offer's CPUs, and asks for no more offers.
fn launch(rig: &mut ClusterRig, (scheduler, offer): &(Scheduler, Offer), id: &str) {
    let mut info = task(id);
    (info.agent_id, info.resources) = (offer.agent_id.clone(), offer.resources.clone());
    info.resources.retain(|it| it.name == "cpus");
    info.command.as_mut().unwrap().value = Some("1000".to_owned());
    let operation = Operation {
        r#type: Some(operation::Type::Launch as i32),
        launch: Some(operation::Launch {
            task_infos: vec![info],
        }),
        ..Operation::default()
    };
    rig.leader
        .call(scheduler, call::Type::Suppress, Call::default());
    rig.leader.accept(scheduler, &[offer], vec![operation]);
    rig.run(RECLAIM);
}

/// Returns the regular and the revocable CPUs of an offer.
fn offered(offer: &Offer) -> (f64, f64) {
    let all = Resources::from_protos(&offer.resources).unwrap();
    (
        all.non_revocable().cpus().to_f64(),
        all.revocable().cpus().to_f64(),
    )
}

#[test]
fn idle_guarantee_is_lent_only_by_and_to_those_who_agree() {
    for (lending, job, expected) in [
        (idle(), spot("b", 4, 1.0), 4.0),
        (idle(), firm("b", 4, 1.0), 1.0),
        (Lending::default(), spot("b", 4, 1.0), 1.0),
    ] {
        let mut rig = ClusterRig::new(&[AGENT], &lending);
        rig.guarantee("a", "cpus:3");
        let id = start(&mut rig, job);
        assert_eq!(cpus(&rig, "b"), expected);
        let reason = detail(&rig, id).summary.reason;
        assert_eq!(
            reason.contains("guarantee of role 'a'"),
            expected < 4.0,
            "{reason}"
        );
    }
}

#[test]
fn task_that_exceeds_the_regular_resources_borrows_all_of_its_own() {
    let mut rig = ClusterRig::new(&[AGENT], &idle());
    rig.guarantee("a", "cpus:2");
    start(&mut rig, spot("b", 1, 4.0));
    assert_eq!(cpus(&rig, "b"), 4.0);
}

/// Two queues that both borrowed evicted each other indefinitely (kubernetes-sigs/kueue#4588).
#[test]
fn role_takes_back_its_guarantee_and_no_more() {
    let mut rig = ClusterRig::new(&[AGENT; 4], &idle());
    rig.guarantee("a", "cpus:8");
    rig.guarantee("b", "cpus:8");
    let victim = start(&mut rig, spot("b", 30, 1.0));
    let dry_run = rig
        .runner
        .jobs
        .clone()
        .dry_run(rig.now(), vec![spot("a", 30, 1.0)])
        .unwrap();
    assert_eq!((dry_run[0].evicts[0].tasks, dry_run[0].unplaced), (8, 22));
    start(&mut rig, spot("a", 30, 1.0));
    assert_eq!((cpus(&rig, "a"), cpus(&rig, "b")), (8.0, 8.0));
    rig.fail_over();
    rig.run(40.0);
    assert_eq!(stopped(&rig).len(), 8);
    assert!(
        detail(&rig, victim)
            .runs
            .iter()
            .all(|run| run.failures == 0)
    );
}

#[test]
fn guarantee_that_is_set_on_a_full_cluster_is_met_across_a_failover() {
    let mut rig = ClusterRig::new(&[AGENT], &Lending::default());
    start(&mut rig, firm("c", 1, 1.0));
    start(&mut rig, spot("b", 9, 1.0));
    rig.guarantee("a", "cpus:4");
    rig.submit(firm("a", 4, 1.0));
    rig.run(1.0);
    rig.fail_over();
    rig.run(RECLAIM - 1.0);
    assert_eq!(
        (cpus(&rig, "a"), cpus(&rig, "c"), stopped(&rig).len()),
        (3.0, 1.0, 3)
    );
}

#[test]
fn owner_uses_an_idle_agent_before_it_evicts() {
    let mut rig = ClusterRig::new(&[AGENT; 6], &idle());
    rig.guarantee("a", "cpus:4");
    rig.guarantee("c", "cpus:20");
    start(&mut rig, spot("b", 5, 4.0));
    rig.submit(firm("a", 1, 4.0));
    rig.run(0.5);
    assert_eq!((cpus(&rig, "a"), stopped(&rig).len()), (4.0, 0));
}

/// Workloads were evicted for one that could have borrowed (kubernetes-sigs/kueue#1561).
#[test]
fn urgent_job_borrows_before_it_evicts() {
    let mut rig = ClusterRig::new(&[AGENT], &fixed("cpus:2"));
    start(&mut rig, spot("b", 4, 1.0));
    start(
        &mut rig,
        Spec {
            priority: 5,
            ..spot("a", 3, 1.0)
        },
    );
    assert_eq!((cpus(&rig, "a"), stopped(&rig).len()), (3.0, 1));
}

/// A priority pushed another queue below its quota (kubernetes-sigs/kueue#10211).
#[test]
fn priority_takes_only_what_exceeds_another_roles_guarantee() {
    let mut rig = ClusterRig::new(&[AGENT], &idle());
    rig.guarantee("b", "cpus:3");
    start(&mut rig, spot("b", 4, 1.0));
    start(
        &mut rig,
        Spec {
            priority: 5,
            ..spot("a", 4, 1.0)
        },
    );
    rig.run(30.0);
    assert_eq!((cpus(&rig, "a"), stopped(&rig).len()), (1.0, 1));
}

#[test]
fn nothing_is_evicted_if_a_guarantee_would_keep_the_freed_resources() {
    let mut rig = ClusterRig::new(&[AGENT], &idle());
    rig.guarantee("a", "cpus:4");
    start(&mut rig, spot("b", 4, 1.0));
    start(
        &mut rig,
        Spec {
            priority: 5,
            ..firm("b", 1, 1.0)
        },
    );
    assert_eq!((cpus(&rig, "b"), stopped(&rig).len()), (4.0, 0));
}

#[test]
fn victims_for_a_large_task_come_from_one_agent() {
    let mut rig = ClusterRig::new(&[AGENT; 2], &Lending::default());
    for _ in 0..4 {
        start(
            &mut rig,
            Spec {
                one_per_agent: true,
                ..spot("b", 2, 1.0)
            },
        );
    }
    rig.guarantee("a", "cpus:4");
    rig.guarantee("b", "cpus:4");
    start(&mut rig, firm("a", 1, 4.0));
    assert_eq!((cpus(&rig, "a"), cpus(&rig, "b")), (4.0, 4.0));
}

#[test]
fn owner_of_a_reservation_evicts_a_whole_gang() {
    let mut rig = ClusterRig::new(&["cpus(a):4;mem(a):4096"; 2], &idle());
    let gang = start(
        &mut rig,
        Spec {
            gang: true,
            ..spot("b", 2, 4.0)
        },
    );
    assert_eq!(cpus(&rig, "b"), 8.0);
    start(
        &mut rig,
        Spec {
            command: "10".to_owned(),
            ..firm("a", 1, 1.0)
        },
    );
    assert_eq!((cpus(&rig, "a"), cpus(&rig, "b")), (1.0, 0.0));
    let reason = detail(&rig, gang).summary.reason;
    assert!(reason.contains("role 'a' needs its cpus back"), "{reason}");
    rig.run(12.0);
    assert_eq!(cpus(&rig, "b"), 8.0);
}

#[test]
fn agent_evicts_the_lower_priority_although_it_loses_more_work() {
    let mut rig = ClusterRig::new(&["cpus(a):4;mem(a):4096"], &idle());
    for (role, priority) in [("low", -5), ("high", 50)] {
        start(
            &mut rig,
            Spec {
                priority,
                ..spot(role, 1, 2.0)
            },
        );
    }
    start(&mut rig, firm("a", 1, 2.0));
    assert_eq!(stopped(&rig), ["low.1.0.1"]);
}

#[test]
fn role_that_borrows_beyond_its_limit_gives_way_to_a_preemptible_job() {
    let mut rig = ClusterRig::new(&[AGENT], &idle());
    rig.set_quota("b", "", "cpus:1");
    start(&mut rig, spot("b", 9, 1.0));
    start(&mut rig, spot("a", 9, 1.0));
    rig.run(30.0);
    assert_eq!((cpus(&rig, "a"), stopped(&rig).len()), (3.0, 3));
}

#[test]
fn dry_run_applies_the_limit_of_a_role_without_jobs() {
    let mut rig = ClusterRig::new(&[AGENT], &Lending::default());
    rig.set_quota("b", "", "cpus:2");
    start(&mut rig, firm("a", 1, 1.0));
    let dry_run = rig
        .runner
        .jobs
        .clone()
        .dry_run(rig.now(), vec![firm("b", 3, 1.0)]);
    assert_eq!(dry_run.unwrap()[0].unplaced, 1);
}

#[test]
fn guarantee_costs_one_victim_for_each_task() {
    let mut rig = ClusterRig::new(&[AGENT; 2], &idle());
    rig.guarantee("a", "cpus:4");
    start(&mut rig, spot("b", 10, 1.0));
    start(&mut rig, firm("a", 4, 1.0));
    rig.run(20.0);
    assert_eq!((cpus(&rig, "a"), stopped(&rig).len()), (4.0, 4));
}

#[test]
fn framework_is_offered_its_guarantee_while_jobs_borrow_it() {
    let mut rig = ClusterRig::new(&[AGENT], &idle());
    rig.guarantee("a", "cpus:3");
    start(&mut rig, spot("b", 9, 1.0));
    let owner = framework(&mut rig, "a", &[]);
    assert_eq!((offered(&owner.1), stopped(&rig).len()), ((3.0, 0.0), 0));
    launch(&mut rig, &owner, "a");
    assert_eq!(
        (cpus(&rig, "a"), cpus(&rig, "b"), stopped(&rig).len()),
        (3.0, 1.0, 3)
    );
}

#[test]
fn framework_is_offered_each_cpu_in_one_form() {
    let both = Lending {
        lends_idle: true,
        ..fixed("cpus:2")
    };
    for (lending, capabilities, expected) in [
        (idle(), &[Type::RevocableResources][..], (1.0, 3.0)),
        (fixed("cpus:2"), &[Type::RevocableResources], (1.0, 2.0)),
        (both.clone(), &[Type::RevocableResources], (1.0, 5.0)),
        (both, &[], (1.0, 0.0)),
    ] {
        let mut rig = ClusterRig::new(&[AGENT], &lending);
        rig.guarantee("a", "cpus:3");
        assert_eq!(offered(&framework(&mut rig, "b", capabilities).1), expected);
    }
}

#[test]
fn revocable_task_uses_no_quota_and_survives_a_failover_until_the_owner_returns() {
    let mut rig = ClusterRig::new(&[AGENT], &idle());
    rig.guarantee("a", "cpus:4");
    let borrower = framework(&mut rig, "b", &[Type::RevocableResources]);
    launch(&mut rig, &borrower, "b");
    assert!(rig.leader.registry.consumed_quota(&"b".into()).is_empty());
    rig.fail_over();
    assert_eq!((cpus(&rig, "b"), stopped(&rig).len()), (4.0, 0));
    start(&mut rig, firm("a", 1, 1.0));
    assert_eq!((cpus(&rig, "a"), stopped(&rig)), (1.0, vec!["b"]));
}

#[test]
fn revocable_offer_is_rescinded_when_the_owner_uses_the_resources() {
    let mut rig = ClusterRig::new(&[AGENT], &idle());
    rig.guarantee("a", "cpus:4;mem:4096");
    let (_, offer) = framework(&mut rig, "b", &[Type::RevocableResources]);
    start(&mut rig, firm("a", 1, 1.0));
    let mut rescinded = rig.events.iter().flat_map(|it| &it.rescind);
    assert!(cpus(&rig, "a") == 1.0 && rescinded.any(|it| it.offer_id == offer.id));
}

fn gang(role: &str, count: u32, cpus: f64) -> Spec {
    Spec {
        gang: true,
        ..firm(role, count, cpus)
    }
}

#[test]
fn gang_that_fits_its_quota_or_guarantee_starts_as_planned() {
    type Case = (
        &'static [(&'static str, &'static str, &'static str)],
        u32,
        f64,
    );
    let cases: [Case; 3] = [
        (&[("a", "cpus:8", "cpus:8")], 2, 4.0),
        (&[("a", "", "cpus:10")], 2, 5.0),
        (&[("a", "cpus:16", ""), ("b", "cpus:16", "")], 3, 5.0),
    ];
    for (quotas, count, each) in cases {
        let mut rig = ClusterRig::new(&["cpus:8;mem:4096"; 4], &Lending::default());
        for (role, guarantees, limits) in quotas {
            rig.set_quota(role, guarantees, limits);
        }
        start(&mut rig, firm("c", 1, 99.0));
        let job = Spec {
            one_per_agent: true,
            ..gang("a", count, each)
        };
        let dry_run = rig
            .runner
            .jobs
            .clone()
            .dry_run(rig.now(), vec![job.clone()]);
        start(&mut rig, job);
        assert_eq!(dry_run.unwrap()[0].unplaced, 0);
        assert_eq!(cpus(&rig, "a"), f64::from(count) * each);
    }
}

#[test]
fn gang_takes_back_a_guarantee_of_gpus_that_was_lent() {
    let mut rig = ClusterRig::new(&["cpus:8;mem:4096;gpus:4"; 2], &idle());
    rig.guarantee("a", "gpus:6");
    start(
        &mut rig,
        Spec {
            gpus: 1,
            ..spot("b", 16, 0.5)
        },
    );
    start(
        &mut rig,
        Spec {
            gpus: 3,
            ..gang("a", 2, 1.0)
        },
    );
    rig.run(30.0);
    assert_eq!((cpus(&rig, "a"), stopped(&rig).len()), (2.0, 6));
}

#[test]
fn urgent_gang_within_its_limit_evicts_once() {
    let mut rig = ClusterRig::new(&["cpus:8;mem:4096"; 2], &Lending::default());
    rig.set_quota("a", "", "cpus:10");
    start(&mut rig, spot("b", 2, 8.0));
    start(
        &mut rig,
        Spec {
            priority: 10,
            ..gang("a", 2, 5.0)
        },
    );
    rig.run(60.0);
    assert_eq!((cpus(&rig, "a"), rig.processes.len()), (10.0, 4));
}

#[test]
fn role_keeps_the_gpus_of_its_guarantee_although_it_exceeds_its_cpus() {
    let mut rig = ClusterRig::new(&["cpus:8;mem:8192;gpus:6"], &idle());
    rig.guarantee("a", "gpus:2;cpus:2");
    rig.guarantee("b", "gpus:2;cpus:2");
    start(
        &mut rig,
        Spec {
            gpus: 1,
            ..spot("c", 4, 0.5)
        },
    );
    start(&mut rig, spot("a", 1, 2.0));
    start(
        &mut rig,
        Spec {
            gpus: 1,
            ..spot("a", 2, 0.5)
        },
    );
    start(
        &mut rig,
        Spec {
            gpus: 1,
            ..firm("b", 2, 0.5)
        },
    );
    rig.run(20.0);
    assert_eq!(cpus(&rig, "b"), 1.0);
    assert!(
        stopped(&rig).iter().all(|task| !task.starts_with("a.3.")),
        "{:?}",
        stopped(&rig)
    );
}

#[test]
fn job_in_a_subrole_has_the_guarantee_and_the_limit_of_its_parent() {
    let mut rig = ClusterRig::new(&[AGENT], &Lending::default());
    start(&mut rig, spot("b", 4, 1.0));
    rig.set_quota("a", "cpus:3", "cpus:3");
    let role = Some("a/team".to_owned());
    let id = start(
        &mut rig,
        Spec {
            role,
            ..firm("a", 4, 1.0)
        },
    );
    assert_eq!((cpus(&rig, "a"), cpus(&rig, "b")), (3.0, 1.0));
    let reason = detail(&rig, id).summary.reason;
    assert!(
        reason.contains("quota of role 'a' limits cpus to 3"),
        "{reason}"
    );
}

#[test]
fn borrower_stays_if_the_eviction_for_a_limit_also_makes_room() {
    let mut rig = ClusterRig::new(&[AGENT], &idle());
    rig.set_quota("a", "", "cpus:2");
    start(&mut rig, spot("a", 1, 2.0));
    start(&mut rig, spot("a", 1, 2.0));
    let borrows: Vec<bool> = rig.processes.iter().map(|it| it.is_revocable).collect();
    assert_eq!(borrows, [false, true]);
    let mut urgent = firm("a", 1, 2.0);
    urgent.priority = 9;
    let id = start(&mut rig, urgent);
    rig.run(20.0);
    assert_eq!(detail(&rig, id).summary.state, State::Running);
    assert_eq!(stopped(&rig), ["a.1.0.1"]);
}

#[test]
fn preemptible_tasks_yield_to_the_guarantee_of_a_framework() {
    let mut rig = ClusterRig::new(&[AGENT], &Lending::default());
    let id = start(&mut rig, spot("b", 4, 1.0));
    rig.guarantee("a", "cpus:2");
    rig.run(10.0);
    assert_eq!(
        stopped(&rig).len(),
        0,
        "no framework wants the guarantee yet"
    );
    let info = with_capabilities(&[Type::MultiRole]);
    let roles = vec!["a".to_owned()];
    rig.leader.subscribe(FrameworkInfo {
        id: None,
        roles,
        ..info
    });
    rig.run(30.0);
    let offers = rig
        .events
        .iter()
        .flat_map(|it| &it.offers)
        .flat_map(|it| &it.offers);
    let cpus_offered: f64 = offers.map(|it| offered(it).0).sum();
    assert_eq!(cpus_offered, 2.0, "{:#?}", rig.processes);
    assert_eq!(rig.leader.metric("caprock/jobs/claims_refused"), 0.0);
    assert_eq!((cpus(&rig, "b"), stopped(&rig).len()), (2.0, 2));
    assert!(
        detail(&rig, id)
            .summary
            .reason
            .contains("guarantee of role 'a'")
    );
}

#[test]
fn framework_that_keeps_an_offer_does_not_get_what_was_freed_for_a_job() {
    let mut rig = ClusterRig::new(&[AGENT], &Lending::default());
    start(&mut rig, spot("b", 3, 1.0));
    framework(&mut rig, "keeper", &[]);
    let role = Some("b".to_owned());
    start(
        &mut rig,
        Spec {
            priority: 10,
            role,
            ..firm("urgent", 1, 2.0)
        },
    );
    rig.run(30.0);
    assert_eq!(cpus(&rig, "urgent"), 2.0);
    assert_eq!(rig.processes.len(), 4, "{:#?}", rig.processes);
}

#[test]
fn framework_keeps_its_fair_share_of_offers_against_a_busy_queue() {
    let mut rig = ClusterRig::new(&["cpus:8;mem:65536;disk:1000"], &Lending::default());
    framework(&mut rig, "a", &[]);
    start(
        &mut rig,
        Spec {
            command: "3".to_owned(),
            ..firm("b", 100, 1.0)
        },
    );
    for _ in 0..20 {
        rig.run(1.5);
        assert_eq!(cpus(&rig, "b"), 4.0);
    }
    let view = rig.leader.leader.view();
    let held: f64 = view
        .offers
        .values()
        .map(|it| it.resources.cpus().to_f64())
        .sum();
    assert_eq!(held, 4.0);
}

#[test]
fn hold_of_another_role_does_not_block_a_higher_priority() {
    let mut rig = ClusterRig::new(&[AGENT; 2], &Lending::default());
    rig.set_quota("a", "", "cpus:4");
    start(
        &mut rig,
        Spec {
            priority: 5,
            ..spot("a", 1, 4.0)
        },
    );
    start(
        &mut rig,
        Spec {
            gang: true,
            ..firm("b", 2, 4.0)
        },
    );
    let role = Some("a".to_owned());
    start(
        &mut rig,
        Spec {
            priority: 9,
            role,
            ..firm("urgent", 1, 4.0)
        },
    );
    assert_eq!((cpus(&rig, "urgent"), stopped(&rig).len()), (4.0, 1));
}

#[test]
fn preemptible_task_cannot_outlast_the_grace_period_of_evictions() {
    let mut rig = ClusterRig::new(&[AGENT], &Lending::default());
    let stop_grace = Some(Span::secs(3_600_000));
    start(
        &mut rig,
        Spec {
            stop_grace,
            ..spot("b", 4, 1.0)
        },
    );
    rig.guarantee("a", "cpus:2");
    start(&mut rig, firm("a", 2, 1.0));
    rig.run(30.0);
    assert_eq!(cpus(&rig, "a"), 2.0);
}

/// Returns the offers that frameworks have received since the last call.
fn new_offers(rig: &mut ClusterRig) -> Vec<Offer> {
    let offers = rig.events.drain(..).filter_map(|it| it.offers.clone());
    offers.flat_map(|it| it.offers).collect()
}

fn subscribe(rig: &mut ClusterRig, role: &str) -> Scheduler {
    rig.leader.subscribe(FrameworkInfo {
        id: None,
        roles: vec![role.to_owned()],
        ..with_capabilities(&[Type::MultiRole])
    })
}

/// Acknowledges the status updates that a framework has received. Until then, its agents withhold
/// the ends of its tasks.
fn acknowledge(rig: &mut ClusterRig, scheduler: &Scheduler) {
    let updates = rig.events.iter().filter_map(|it| it.update.clone());
    for status in updates.map(|it| it.status).collect::<Vec<_>>() {
        if let (Some(uuid), Some(agent_id)) = (status.uuid, status.agent_id) {
            let acknowledge = Some(call::Acknowledge {
                agent_id,
                task_id: status.task_id,
                uuid,
            });
            let call = Call {
                acknowledge,
                ..Call::default()
            };
            rig.leader.call(scheduler, call::Type::Acknowledge, call);
        }
    }
}

/// Lets a framework answer each offer for some seconds, with a task of one CPU if that fits. Its
/// tasks take `first` seconds and then one more each, so that no two end at the same time.
fn keep_busy(rig: &mut ClusterRig, scheduler: &Scheduler, first: usize, seconds: usize) {
    for _ in 0..seconds * 10 {
        rig.run(0.1);
        acknowledge(rig, scheduler);
        for offer in new_offers(rig) {
            let number = rig.processes.len();
            let mut info = task(&format!("busy.{}", rig.leader.fresh()));
            let one = Resources::parse("cpus:1", "*")
                .unwrap()
                .allocated_to("busy");
            (info.agent_id, info.resources) = (offer.agent_id.clone(), one.to_protos());
            info.command.as_mut().unwrap().value = Some((first + number % 4).to_string());
            let operation = Operation {
                r#type: Some(operation::Type::Launch as i32),
                launch: Some(operation::Launch {
                    task_infos: vec![info],
                }),
                ..Operation::default()
            };
            let operations = Vec::from_iter((offered(&offer).0 >= 1.0).then_some(operation));
            rig.leader.accept(scheduler, &[&offer], operations);
        }
    }
}

#[test]
fn large_job_starts_beside_a_framework_that_keeps_the_cluster_busy() {
    for job in [firm("lab", 1, 3.0), gang("lab", 4, 1.0)] {
        let mut rig = ClusterRig::new(&[AGENT], &Lending::default());
        let scheduler = subscribe(&mut rig, "busy");
        keep_busy(&mut rig, &scheduler, 30, 60);
        rig.submit(job);
        keep_busy(&mut rig, &scheduler, 30, 40);
        assert!(cpus(&rig, "lab") >= 3.0, "{:#?}", rig.processes);
    }
}

/// The agents have room for the job all the time, but an idle guarantee keeps that room free.
#[test]
fn large_job_behind_an_idle_guarantee_starts_beside_a_busy_framework() {
    for agents in [&["cpus:8;mem:8192"][..], &[AGENT; 2]] {
        for job in [firm("lab", 1, 3.0), gang("lab", 3, 1.0)] {
            let mut rig = ClusterRig::new(agents, &Lending::default());
            rig.guarantee("idle", "cpus:4");
            let scheduler = subscribe(&mut rig, "busy");
            keep_busy(&mut rig, &scheduler, 15, 25);
            assert!(cpus(&rig, "busy") >= 2.0, "{:#?}", rig.processes);
            rig.submit(job);
            keep_busy(&mut rig, &scheduler, 15, 45);
            assert_eq!(cpus(&rig, "lab"), 3.0, "{:#?}", rig.processes);
        }
    }
}

#[test]
fn job_that_an_idle_guarantee_always_keeps_out_takes_nothing_from_a_framework() {
    let mut rig = ClusterRig::new(&["cpus:8;mem:8192"], &Lending::default());
    rig.guarantee("idle", "cpus:4");
    let scheduler = subscribe(&mut rig, "busy");
    keep_busy(&mut rig, &scheduler, 15, 25);
    rig.submit(firm("lab", 1, 5.0));
    let before = rig.processes.len();
    keep_busy(&mut rig, &scheduler, 15, 25);
    assert_eq!(cpus(&rig, "lab"), 0.0);
    assert!(rig.processes.len() >= before + 4, "{:#?}", rig.processes);
}

#[test]
fn nothing_is_booked_beside_the_lasting_tasks_of_a_framework() {
    let mut rig = ClusterRig::new(&[AGENT], &Lending::default());
    start(
        &mut rig,
        Spec {
            command: "9".to_owned(),
            ..firm("a", 1, 3.0)
        },
    );
    let lasting = framework(&mut rig, "web", &[]);
    launch(&mut rig, &lasting, "web");
    start(&mut rig, firm("large", 1, 4.0));
    let role = Some("large".to_owned());
    start(
        &mut rig,
        Spec {
            role,
            ..firm("small", 1, 1.0)
        },
    );
    assert_eq!((cpus(&rig, "web"), cpus(&rig, "small")), (1.0, 1.0));
}

#[test]
fn long_queue_does_not_book_what_a_framework_with_a_lower_share_would_get() {
    let mut rig = ClusterRig::new(&[AGENT], &Lending::default());
    for seconds in 10..14 {
        let command = seconds.to_string();
        rig.submit(Spec {
            command,
            max_running: 1,
            ..firm("b", 100, 1.0)
        });
    }
    rig.submit(Spec {
        command: "10".to_owned(),
        ..firm("b", 100, 1.0)
    });
    rig.run(2.0);
    let scheduler = subscribe(&mut rig, "busy");
    keep_busy(&mut rig, &scheduler, 900, 40);
    assert_eq!((cpus(&rig, "busy"), cpus(&rig, "b")), (2.0, 2.0));
}

#[test]
fn guarantee_of_a_framework_is_freed_and_kept_on_an_agent_that_it_can_be_offered() {
    let agents = ["cpus:2;mem:2048", "cpus:2;mem:2048;gpus:1"];
    let mut rig = ClusterRig::new(&agents, &Lending::default());
    rig.guarantee("a", "cpus:2");
    start(&mut rig, spot("b", 4, 1.0));
    let scheduler = subscribe(&mut rig, "a");
    let mut most: f64 = 0.0;
    for _ in 0..60 {
        rig.run(1.0);
        for offer in new_offers(&mut rig) {
            most = most.max(offered(&offer).0);
            rig.leader.accept(&scheduler, &[&offer], Vec::new());
        }
    }
    assert_eq!((most, cpus(&rig, "b"), stopped(&rig).len()), (2.0, 2.0, 2));
}

#[test]
fn job_within_its_guarantee_passes_the_earlier_jobs_of_its_role() {
    for backfill in [false, true] {
        let order = Order::Fcfs;
        let mut rig = ClusterRig::new(&[AGENT], &idle());
        rig.runner.jobs.set_rules(Rules { order, backfill });
        rig.guarantee("a", "cpus:2");
        start(&mut rig, spot("b", 4, 1.0));
        start(&mut rig, firm("a", 1, 3.0));
        start(&mut rig, firm("a", 1, 1.0));
        assert_eq!(cpus(&rig, "a"), 1.0);

        let mut rig = ClusterRig::new(&["cpus:1;mem:2048;gpus:1"; 2], &Lending::default());
        rig.runner.jobs.set_rules(Rules { order, backfill });
        start(
            &mut rig,
            Spec {
                gpus: 1,
                ..spot("b", 2, 1.0)
            },
        );
        rig.guarantee("a", "gpus:2");
        start(&mut rig, firm("a", 1, 1.0));
        let id = start(
            &mut rig,
            Spec {
                gpus: 1,
                ..firm("a", 1, 1.0)
            },
        );
        rig.run(RECLAIM);
        assert_eq!(
            detail(&rig, id).summary.state,
            State::Running,
            "{:#?}",
            rig.processes
        );
    }
}

/// The victims would otherwise have been evicted for a job that does not get their room.
#[test]
fn job_that_has_evicted_for_its_guarantee_goes_before_a_user_who_arrives_meanwhile() {
    let mut rig = ClusterRig::new(&[AGENT], &Lending::default());
    let (order, backfill) = (Order::Fair, false);
    rig.runner.jobs.set_rules(Rules { order, backfill });
    start(&mut rig, firm("a", 1, 2.0));
    start(&mut rig, spot("b", 1, 2.0));
    rig.guarantee("a", "cpus:4");
    rig.submit(firm("a", 1, 2.0));
    rig.run(1.0);
    assert_eq!((cpus(&rig, "a"), stopped(&rig).len()), (2.0, 1));
    let role = Some("a".to_owned());
    start(
        &mut rig,
        Spec {
            role,
            ..firm("newcomer", 1, 2.0)
        },
    );
    assert_eq!((cpus(&rig, "a"), cpus(&rig, "newcomer")), (4.0, 0.0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Whatever two roles borrow, a third gets its guarantee within the grace period. Evictions
    /// then cease, no agent is overcommitted, and every job succeeds without a retry.
    #[test]
    fn guarantee_is_met_in_time_and_evictions_come_to_an_end(
        jobs in prop::collection::vec((any::<(bool, bool)>(), 1u32..4, 1u32..5, 0i32..3), 2..8),
        order in prop::sample::select(vec![Order::Fcfs, Order::Fair]),
        (backfill, fails_over) in any::<(bool, bool)>(),
        count in prop::sample::select(vec![1u32, 2, 4]),
    ) {
        let mut rig = ClusterRig::new(&[AGENT; 3], &idle());
        rig.leader.is_checked = false;
        rig.runner.jobs.set_rules(Rules { order, backfill });
        rig.guarantee("a", "cpus:4");
        rig.guarantee("b", "cpus:2");
        let mut ids = Vec::new();
        for ((is_guaranteed, gang), count, cpus, priority) in jobs {
            let job = spot(if is_guaranteed { "b" } else { "c" }, count, cpus.into());
            ids.push(start(&mut rig, Spec { gang, priority, ..job }));
        }
        if fails_over {
            rig.fail_over();
        }
        rig.run(20.0);
        ids.push(start(&mut rig, firm("a", count, 4.0 / f64::from(count))));
        prop_assert_eq!(cpus(&rig, "a"), 4.0, "{:#?}", rig.processes);
        rig.run(20.0);
        while let Some(next) = rig.next_exit() {
            let evictions = stopped(&rig).len();
            rig.run(((next - rig.now()).seconds_f64() - 0.1).min(10.0));
            let is_quiet = rig.processes.iter().all(|it| it.is_stopped || it.ends_at > rig.now()
                || (rig.now() - it.ends_at).seconds_f64() > 29.0);
            prop_assert!(!is_quiet || stopped(&rig).len() == evictions, "{:#?}", rig.processes);
            prop_assert!(rig.processes.len() < 200, "{:#?}", rig.processes);
            if !rig.running().any(|it| it.is_stopped) {
                rig.skip_to(rig.next_exit().unwrap_or(rig.now()));
            }
            rig.run(20.0);
        }
        for id in ids {
            prop_assert_eq!(detail(&rig, id).summary.state, State::Succeeded);
        }
        for process in &rig.processes {
            let at = process.started_at;
            let beside = rig.processes.iter().filter(|it| it.agent == process.agent);
            let beside = beside.filter(|it| it.started_at <= at && at < it.ends_at);
            prop_assert!(beside.map(|it| it.cpus).sum::<f64>() <= 4.0);
        }
    }
}
