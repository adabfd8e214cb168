//! The first steps of the job runner, and those when it is behind with its events.

use std::ops::Deref;
use std::sync::Arc;

use caprock_core_testing::ClusterRig;
use caprock_job_runner::session::{Cluster, EVENTS_PER_STEP, Intervals, Session, task_ids};
use caprock_job_runner::{Jobs, Standby, Submission};
use caprock_jobs::Spec;
use caprock_jobs::spec::Service;
use caprock_leader::{LeaderView, Reply};
use caprock_model::Millis;
use caprock_model::lending::Lending;
use caprock_proto::mesos::v1::scheduler::{Event, event};
use caprock_registry::Registry;

fn job(name: &str) -> Spec {
    Spec {
        user: "user".to_owned(),
        ..Spec::new(name, "1000")
    }
}

/// Returns a cluster whose runner is subscribed and has free resources.
fn cluster() -> ClusterRig {
    let mut rig = ClusterRig::new(&["cpus:4;mem:4096"], &Lending::default());
    rig.submit(job("first"));
    rig.run(1.0);
    assert_eq!(rig.running().count(), 1);
    rig
}

/// Takes one step with this many events, and returns the tasks that it launches.
fn step(rig: &mut ClusterRig, spec: Option<Spec>, events: usize) -> Vec<String> {
    let request = spec.map(|spec| {
        let submission = Submission {
            specs: vec![spec],
            ..Submission::default()
        };
        |jobs: &mut Jobs, now: Millis| jobs.submit(now, submission).unwrap()
    });
    let heartbeat = Arc::new(Event {
        r#type: Some(event::Type::Heartbeat as i32),
        ..Event::default()
    });
    let (now, events) = (rig.now(), vec![heartbeat; events]);
    rig.runner.step(now, &rig.leader, request, events);
    let claims = rig.runner.take_effects().claims;
    claims.iter().flat_map(task_ids).collect()
}

#[test]
fn launches_wait_until_the_runner_has_caught_up_with_its_events() {
    let mut rig = cluster();
    let launched = step(&mut rig, Some(job("next")), EVENTS_PER_STEP);
    assert_eq!(launched, [""; 0]);
    assert_eq!(step(&mut rig, None, EVENTS_PER_STEP), [""; 0]);
    // The full batch may have been the last one, so the next step must not wait for an event.
    assert!(rig.runner.next_step(rig.now(), &rig.leader) <= rig.now());
    assert_eq!(step(&mut rig, None, EVENTS_PER_STEP - 1), ["next.2.0.1"]);
}

/// A cluster whose agents have not connected to its leader yet.
struct Unconnected<'a, C>(&'a C);

impl<C: Cluster> Cluster for Unconnected<'_, C> {
    fn registry(&self) -> impl Deref<Target = Registry> {
        self.0.registry()
    }

    fn view(&self) -> impl Deref<Target = LeaderView> {
        Box::new(LeaderView {
            connected_agents: LeaderView::default().connected_agents,
            ..self.0.view().clone()
        })
    }

    fn common_revision(&self) -> u32 {
        self.0.common_revision()
    }

    fn is_restored(&self) -> bool {
        self.0.is_restored()
    }
}

#[test]
fn agent_that_connects_just_after_the_runner_is_used_without_a_delay() {
    let mut rig = cluster();
    rig.runner.subscribed(rig.now(), &Unconnected(&rig.leader));
    assert_eq!(step(&mut rig, Some(job("next")), 0), ["next.2.0.1"]);
}

#[test]
fn call_on_a_closed_stream_causes_no_reconciliation() {
    let mut rig = cluster();
    let (now, text) = (rig.now(), || "refused".to_owned());
    rig.runner.answered(now, &[], &Reply::Forbidden(text()));
    assert!(!rig.runner.reconcile_if_due(now, &rig.leader));
    rig.runner.answered(now, &[], &Reply::Conflict(text()));
    assert!(rig.runner.reconcile_if_due(now, &rig.leader));
}

#[test]
fn claim_with_an_unknown_outcome_is_judged_only_after_a_later_write() {
    let mut rig = cluster();
    let (now, tasks) = (rig.now(), step(&mut rig, Some(job("next")), 0));
    assert_eq!(tasks, ["next.2.0.1"]);
    let reply = Reply::Unavailable("not committed yet".to_owned());
    rig.runner.answered(now, &tasks, &reply);
    assert!(!rig.runner.reconcile_if_due(now, &rig.leader));
    assert!(rig.runner.write_if_in_doubt());
    let written = rig.runner.take_effects().records;
    assert_eq!(Vec::from_iter(written.iter().map(|it| &it.key)), ["common"]);
    assert!(rig.runner.reconcile_if_due(now, &rig.leader));
}

#[test]
fn standby_with_prepared_tasks_reconciles_like_a_restore() {
    let mut rig = ClusterRig::new(&["cpus:8;mem:8192"; 2], &Lending::default());
    let changes: [fn(&mut Spec); 6] = [
        |_| {},
        |it| it.role = Some("ml".to_owned()),
        |it| it.count = 2,
        |it| (it.count, it.gang) = (2, true),
        |it| it.service = Some(Service::default()),
        |it| it.cpus = 99.0,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut spec = job(&format!("job{number}"));
        change(&mut spec);
        rig.submit(spec);
    }
    let cancelled = rig.submit(job("cancelled"));
    rig.run(1.0);
    assert_eq!(rig.running().count(), 8);
    let (now, mut standby) = (rig.now(), Standby::default());
    standby.follow(now, &rig.snapshot());
    rig.request(|jobs, now| jobs.cancel_id(now, cancelled, false));

    let registry = rig.snapshot();
    let records = registry.job_records().map(|(key, it)| (key, &it[..]));
    let both = [standby.promote(now, &registry), Jobs::restore(now, records)];
    let [warm, cold] = both.map(|jobs| {
        let mut session = Session::new(now, jobs.unwrap(), Intervals::default());
        session.subscription_due(now, &rig.leader);
        session.subscribed(now, &rig.leader);
        assert_eq!(session.jobs.check_invariants(), Ok(()));
        format!("{session:#?}")
    });
    let [warm, cold] = [&warm, &cold].map(|text| Vec::from_iter(text.lines()));
    for (warm, cold) in warm.chunks(30).zip(cold.chunks(30)) {
        assert_eq!(warm, cold);
    }
}
