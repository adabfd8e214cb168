//! Tests for each scheduler call, from the scheduler's point of view.

use std::collections::VecDeque;

use caprock_leader::{Caller, Effect, Input, Reply, RequestId, SubscribeError};
use caprock_proto::caprock::session::order::Order;
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::scheduler::{Call, call, event::Type};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    ExecutorId, ExecutorInfo, Filters, FrameworkId, OfferId, OperationId, OperationState,
    TaskGroupInfo, TaskId, TaskState, executor_info,
};

use crate::harness::{AGENT, Harness, Scheduler, framework_info, launch, pair, resources, task};

fn bad(text: &str) -> Reply {
    Reply::BadRequest(text.to_owned())
}

#[test]
fn a_stream_begins_with_subscribed_and_a_heartbeat() {
    let mut harness = Harness::new();
    let scheduler = harness.subscribe(framework_info(&[]));
    assert_eq!(scheduler.id, "m1-0000");
    assert_eq!(
        harness.kinds(scheduler.session),
        [Type::Subscribed, Type::Heartbeat]
    );
    let events = harness.events(scheduler.session);
    let subscribed = events[0].subscribed.as_ref().unwrap();
    assert_eq!(subscribed.heartbeat_interval_seconds, Some(15.0));
    assert_eq!(subscribed.master_info.as_ref().unwrap().id, "m1");
    harness.take();
    harness.pass(15_000);
    assert_eq!(harness.kinds(scheduler.session), [Type::Heartbeat]);
}

#[test]
fn invalid_subscription_gets_a_stream_with_one_error() {
    let mut harness = Harness::new();
    let mut info = framework_info(&[Capability::MultiRole]);
    info.roles = vec!["a".to_owned(), "a/".to_owned()];
    let scheduler = harness.subscribe(info);
    assert_eq!(harness.kinds(scheduler.session), [Type::Error]);
    assert!(harness.is_closed(scheduler.session));
}

#[test]
fn a_subscription_is_checked_by_the_leader() {
    let mut harness = Harness::new();
    let subscribe = |harness: &mut Harness, caller: Caller, claimed: &str| {
        let mut info = framework_info(&[]);
        info.principal = Some(claimed.to_owned());
        harness.take();
        let scheduler = harness.subscribe_by(
            caller,
            call::Subscribe {
                framework_info: info,
                ..call::Subscribe::default()
            },
        );
        let replies = harness.effects.iter().filter_map(|effect| match effect {
            Effect::Reply { reply, .. } => Some(reply.clone()),
            _ => None,
        });
        (scheduler, replies.collect::<Vec<Reply>>())
    };
    let alice = || Caller {
        principal: Some("alice".to_owned()),
        ..Caller::default()
    };
    let (_, replies) = subscribe(&mut harness, alice(), "bob");
    let text = "Failed to validate scheduler::Call: Authenticated principal 'alice' does not match \
                principal 'bob' set in `FrameworkInfo`";
    assert_eq!(replies, [bad(text)]);
    let caller = Caller {
        stream_id: Some("s".to_owned()),
        ..alice()
    };
    let (_, replies) = subscribe(&mut harness, caller, "alice");
    let text = "Subscribe calls should not include the 'Mesos-Stream-Id' header";
    assert_eq!(replies, [bad(text)]);
    let caller = Caller {
        denied_subscription: Some("no".to_owned()),
        ..alice()
    };
    let (denied, replies) = subscribe(&mut harness, caller, "alice");
    let refused = Reply::Refused(denied.session, SubscribeError::Invalid);
    assert_eq!(replies, [refused]);
    assert_eq!(harness.kinds(denied.session), [Type::Error]);
    let (taken, replies) = subscribe(&mut harness, alice(), "alice");
    assert_eq!(replies, [Reply::Stream(taken.session)]);
}

#[test]
fn calls_are_validated_in_the_same_order_as_in_mesos() {
    let mut harness = Harness::new();
    let mut info = framework_info(&[]);
    info.principal = Some("alice".to_owned());
    let scheduler = harness.subscribe(info);
    let stranger = Scheduler {
        id: "x".to_owned(),
        ..scheduler.clone()
    };
    let revive = call::Type::Revive;
    let reply = harness.call(&stranger, revive, Call::default());
    assert_eq!(reply, bad("Framework cannot be found"));
    let caller = Caller {
        principal: Some("bob".to_owned()),
        ..Caller::default()
    };
    let Reply::BadRequest(text) = harness.call_as(&scheduler, caller, revive, Call::default())
    else {
        panic!("bad principal");
    };
    assert!(
        text.contains("'bob' does not match principal 'alice'"),
        "{text}"
    );
    let reply = harness.call_as(&scheduler, Caller::default(), revive, Call::default());
    assert_eq!(
        reply,
        bad("All non-subscribe calls should include the 'Mesos-Stream-Id' header")
    );
    let caller = Caller {
        stream_id: Some("other".to_owned()),
        ..Caller::default()
    };
    let Reply::BadRequest(text) = harness.call_as(&scheduler, caller, revive, Call::default())
    else {
        panic!("bad stream id");
    };
    assert!(text.starts_with("The stream ID 'other' included in this request didn't match"));
    assert_eq!(
        harness.call(&scheduler, revive, Call::default()),
        Reply::Accepted
    );
    harness.step(Input::SessionClosed(scheduler.session));
    let reply = harness.call(&scheduler, revive, Call::default());
    assert_eq!(
        reply,
        Reply::Forbidden("Framework is not subscribed".to_owned())
    );
    let reply = harness.call(&scheduler, call::Type::Kill, Call::default());
    assert_eq!(
        reply,
        bad("Failed to validate scheduler::Call: Expecting 'kill' to be present")
    );
    let reply = harness.call(&scheduler, call::Type::Unknown, Call::default());
    assert!(matches!(
        reply,
        Reply::NotImplemented | Reply::BadRequest(_) | Reply::Forbidden(_)
    ));
}

#[test]
fn offers_use_the_format_of_each_framework() {
    let (mut harness, _, old) = pair(&[]);
    let offer = &harness.offers(old.session)[0];
    assert_eq!(offer.id.value, "m1-O0");
    assert!(offer.allocation_info.is_none());
    assert!(
        offer
            .resources
            .iter()
            .all(|r| r.role.as_deref() == Some("*"))
    );
    let url = offer.url.as_ref().unwrap();
    assert_eq!(
        (url.path.as_deref(), url.address.port),
        (Some("/slave(1)"), 5051)
    );

    let mut info = framework_info(&[Capability::MultiRole, Capability::ReservationRefinement]);
    info.roles = vec!["eng".to_owned()];
    harness.agent("cpus:1;mem:64");
    let new = harness.subscribe(info);
    harness.pass(5);
    let offer = &harness.offers(new.session)[0];
    let role = offer
        .allocation_info
        .as_ref()
        .and_then(|info| info.role.as_deref());
    assert_eq!(role, Some("eng"));
    assert!(
        offer
            .resources
            .iter()
            .all(|r| r.role.is_none() && r.allocation_info.is_some())
    );
}

#[test]
fn task_runs_from_launch_to_acknowledgement() {
    let (mut harness, agent, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    harness.take();
    let reply = harness.accept(
        &scheduler,
        &[&offer],
        vec![launch(vec![task("t", &offer, "cpus:1")])],
    );
    assert_eq!(reply, Reply::Accepted);
    let orders = harness.orders(agent);
    let [Order::Launch(order)] = &orders[..] else {
        panic!("{orders:?}")
    };
    assert!(order.launch_index > 0 && order.new_executor);
    assert_eq!(harness.kinds(scheduler.session), [], "no event for STAGING");
    harness.pass(2);
    let rest = harness.offers(scheduler.session)[0].clone();
    let cpus = rest.resources.iter().find(|r| r.name == "cpus").unwrap();
    assert_eq!(cpus.scalar.as_ref().unwrap().value, 3.0);

    harness.take();
    harness.update(
        agent,
        (&scheduler.id, "t"),
        TaskState::TaskRunning,
        "uuid-of-16-bytes",
    );
    assert_eq!(
        harness.statuses(scheduler.session)[0].state(),
        TaskState::TaskRunning
    );
    harness.update(
        agent,
        (&scheduler.id, "t"),
        TaskState::TaskFinished,
        "uuid-at-the-end.",
    );
    assert_eq!(
        harness.statuses(scheduler.session)[1].state(),
        TaskState::TaskFinished
    );
    let id = scheduler.id.as_str().into();
    assert!(
        harness.registry.task(&id, &"t".into()).is_some(),
        "until acknowledged"
    );
    let ends = harness.leader.view().framework_task_ends;
    assert_eq!(ends.get(&(id.clone(), TaskState::TaskFinished)), Some(&1));
    let uuid = [7, 7, 7, 7, 7, 7, 0x40, 7, 0x80, 7, 7, 7, 7, 7, 7, 7];
    let acknowledge = call::Acknowledge {
        agent_id: offer.agent_id.clone(),
        task_id: TaskId {
            value: "t".to_owned(),
        },
        uuid: uuid.to_vec().into(),
    };
    let call = Call {
        acknowledge: Some(acknowledge),
        ..Call::default()
    };
    assert_eq!(
        harness.call(&scheduler, call::Type::Acknowledge, call),
        Reply::Accepted
    );
    assert!(
        harness.registry.task(&id, &"t".into()).is_some(),
        "another uuid"
    );
}

#[test]
fn invalid_offers_drop_tasks_and_fail_operations() {
    let (mut harness, _, scheduler) = pair(&[Capability::PartitionAware]);
    let offer = harness.offers(scheduler.session)[0].clone();
    harness.take();
    let mut fake = offer.clone();
    fake.id = OfferId {
        value: "x".to_owned(),
    };
    let reserve = Operation {
        r#type: Some(operation::Type::Reserve as i32),
        id: Some(OperationId {
            value: "op".to_owned(),
        }),
        reserve: Some(operation::Reserve::default()),
        ..Operation::default()
    };
    let operations = vec![launch(vec![task("t", &offer, "cpus:1")]), reserve];
    let reply = harness.accept(&scheduler, &[&offer, &fake], operations);
    assert_eq!(reply, Reply::Accepted);
    let status = &harness.statuses(scheduler.session)[0];
    assert_eq!(status.state(), TaskState::TaskDropped);
    assert_eq!(status.reason(), Reason::InvalidOffers);
    assert!(status.uuid.is_none());
    assert_eq!(
        status.message(),
        "Task launched with invalid offers: Offer x is no longer valid"
    );
    let events = harness.events(scheduler.session);
    let failed = events[1].update_operation_status.as_ref().unwrap();
    assert_eq!(failed.status.state(), OperationState::OperationError);
    assert!(failed.status.uuid.is_none() && failed.status.agent_id.is_none());
    harness.pass(2);
    assert_eq!(
        harness.offers(scheduler.session).len(),
        1,
        "the good offer came back unfiltered"
    );
}

#[test]
fn invalid_task_does_not_affect_the_others() {
    let (mut harness, agent, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    harness.take();
    let mut nothing = task("nothing", &offer, "cpus:1");
    nothing.resources.clear();
    let tasks = vec![
        nothing,
        task("good", &offer, "cpus:1"),
        task("much", &offer, "cpus:9"),
        {
            let mut twice = task("good", &offer, "cpus:1");
            twice.name = "twice".to_owned();
            twice
        },
    ];
    assert_eq!(
        harness.accept(&scheduler, &[&offer], vec![launch(tasks)]),
        Reply::Accepted
    );
    let reported: Vec<(String, String)> = harness
        .statuses(scheduler.session)
        .iter()
        .map(|status| (status.task_id.value.clone(), status.message().to_owned()))
        .collect();
    assert_eq!(
        reported[0],
        ("nothing".to_owned(), "Task uses no resources".to_owned())
    );
    assert!(
        reported[1].1.contains("is more than available"),
        "{reported:?}"
    );
    assert_eq!(
        reported[2],
        ("good".to_owned(), "Task has duplicate ID: good".to_owned())
    );
    assert_eq!(harness.orders(agent).len(), 1);
}

fn group(scheduler: &Scheduler, tasks: Vec<caprock_proto::mesos::v1::TaskInfo>) -> Operation {
    Operation {
        r#type: Some(operation::Type::LaunchGroup as i32),
        launch_group: Some(operation::LaunchGroup {
            executor: ExecutorInfo {
                r#type: Some(executor_info::Type::Default as i32),
                executor_id: ExecutorId {
                    value: "pod".to_owned(),
                },
                framework_id: Some(FrameworkId {
                    value: scheduler.id.clone(),
                }),
                resources: resources("cpus:0.1;mem:32;disk:1"),
                ..ExecutorInfo::default()
            },
            task_group: TaskGroupInfo { tasks },
        }),
        ..Operation::default()
    }
}

#[test]
fn a_group_is_launched_as_a_whole_or_not_at_all() {
    let (mut harness, agent, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    harness.take();
    let tasks = vec![
        task("a", &offer, "cpus:1;mem:32"),
        task("b", &offer, "cpus:1;mem:32"),
    ];
    harness.accept(&scheduler, &[&offer], vec![group(&scheduler, tasks)]);
    let orders = harness.orders(agent);
    let [Order::LaunchGroup(order)] = &orders[..] else {
        panic!("{orders:?}")
    };
    let launched = &order.group.as_ref().unwrap().tasks;
    assert!(order.new_executor && launched.iter().all(|task| task.executor.is_some()));
    harness.pass(2);
    let offer = harness.offers(scheduler.session)[0].clone();
    assert_eq!(
        offer.executor_ids,
        [ExecutorId {
            value: "pod".to_owned()
        }]
    );
    harness.take();
    let mut bad = task("c", &offer, "cpus:1;mem:32");
    bad.resources.clear();
    let tasks = vec![task("d", &offer, "cpus:1;mem:32"), bad];
    harness.accept(&scheduler, &[&offer], vec![group(&scheduler, tasks)]);
    let statuses = harness.statuses(scheduler.session);
    assert_eq!(statuses.len(), 2);
    for status in statuses {
        assert_eq!(status.reason(), Reason::TaskGroupInvalid);
        assert_eq!(
            status.message(),
            "Task 'c' is invalid: Task uses no resources"
        );
    }
}

/// Found by simulation (seed 8385): the executor's resources were offered, and the launch allocated
/// them again.
#[test]
fn executor_that_exits_during_a_launch_is_charged_again() {
    let (mut harness, agent, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    let first = group(&scheduler, vec![task("a", &offer, "cpus:1;mem:32")]);
    harness.accept(&scheduler, &[&offer], vec![first]);
    harness.take();
    harness.update(agent, (&scheduler.id, "a"), TaskState::TaskFinished, "u1");
    harness.pass(2);
    let offer = harness.offers(scheduler.session)[0].clone();
    harness.held = Some(VecDeque::new());
    // The agent has rebooted, so its executor is gone, but the log does not know that yet.
    harness.agent_as("registration1", &offer.agent_id.value, AGENT);
    let second = group(&scheduler, vec![task("b", &offer, "cpus:1;mem:32")]);
    let accept = call::Accept {
        offer_ids: vec![offer.id.clone()],
        operations: vec![second],
        filters: Some(Filters {
            refuse_seconds: Some(0.0),
        }),
    };
    let call = Call {
        r#type: Some(call::Type::Accept as i32),
        framework_id: Some(FrameworkId {
            value: scheduler.id.clone(),
        }),
        accept: Some(accept),
        ..Call::default()
    };
    let request = RequestId(harness.fresh());
    let caller = Caller {
        stream_id: Some(format!("s{}", scheduler.session.0)),
        ..Caller::default()
    };
    harness.step(Input::Call {
        request,
        caller,
        call,
    });
    harness.let_go();
    harness.pass(5);
    harness.take();
    harness.let_go();
    // Every step checks that nothing is both used and offered. The offer has shrunk, and is
    // rescinded unless it is used soon.
    harness.pass(1_000);
    assert!(harness.kinds(scheduler.session).contains(&Type::Rescind));
}

#[test]
fn declined_resources_are_filtered_for_the_requested_time() {
    let (mut harness, _, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    harness.take();
    let decline = call::Decline {
        offer_ids: vec![
            offer.id,
            OfferId {
                value: "x".to_owned(),
            },
        ],
        filters: Some(Filters {
            refuse_seconds: Some(3.0),
        }),
    };
    let call = Call {
        decline: Some(decline),
        ..Call::default()
    };
    assert_eq!(
        harness.call(&scheduler, call::Type::Decline, call),
        Reply::Accepted
    );
    harness.pass(2_990);
    assert!(harness.offers(scheduler.session).is_empty());
    harness.pass(20);
    assert_eq!(harness.offers(scheduler.session).len(), 1);
}

#[test]
fn suppress_stops_offers_and_revive_resumes_them() {
    let (mut harness, _, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    harness.call(&scheduler, call::Type::Suppress, Call::default());
    harness.take();
    let decline = call::Decline {
        offer_ids: vec![offer.id],
        ..call::Decline::default()
    };
    harness.call(
        &scheduler,
        call::Type::Decline,
        Call {
            decline: Some(decline),
            ..Call::default()
        },
    );
    harness.pass(20_000);
    assert!(harness.offers(scheduler.session).is_empty());
    let foreign = call::Revive {
        roles: vec!["x".to_owned()],
    };
    harness.call(
        &scheduler,
        call::Type::Revive,
        Call {
            revive: Some(foreign),
            ..Call::default()
        },
    );
    harness.pass(2_000);
    assert!(harness.offers(scheduler.session).is_empty());
    harness.call(&scheduler, call::Type::Revive, Call::default());
    harness.pass(2);
    assert_eq!(harness.offers(scheduler.session).len(), 1);
}

#[test]
fn update_framework_reports_its_result() {
    let (mut harness, _, scheduler) = pair(&[]);
    let update = |harness: &mut Harness, user: &str, suppressed: Vec<String>| {
        let mut info = framework_info(&[]);
        info.user = user.to_owned();
        info.id = Some(FrameworkId {
            value: scheduler.id.clone(),
        });
        let update = call::UpdateFramework {
            framework_info: info,
            suppressed_roles: suppressed,
            ..call::UpdateFramework::default()
        };
        let call = Call {
            update_framework: Some(update),
            ..Call::default()
        };
        harness.call(&scheduler, call::Type::UpdateFramework, call)
    };
    assert_eq!(update(&mut harness, "user", Vec::new()), Reply::Ok);
    assert_eq!(
        update(&mut harness, "other", Vec::new()),
        bad(
            "FrameworkInfo update is not valid: Updating 'FrameworkInfo.user' is unsupported; \
             attempted to update from 'user' to 'other'"
        )
    );
    assert_eq!(
        update(&mut harness, "user", vec!["x".to_owned()]),
        bad(
            "'UpdateFramework' call is not valid: Suppressed roles { x } are not contained in \
             the set of roles"
        )
    );
}
