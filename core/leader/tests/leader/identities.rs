//! A scheduler or an agent cannot take what is another's by its choice of an ID or a name.

use std::collections::VecDeque;

use caprock_leader::{Caller, Input, MigrationStep, Reply, RequestId, SubscribeError};
use caprock_model::{AgentId, DurationMs, Millis};
use caprock_proto::caprock::registry::Import;
use caprock_proto::caprock::session::{Attach, ReportedFramework, ReportedTask, order::Order};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{FrameworkInfo, Label, Labels, Offer};
use caprock_registry::NAMED_AT_LABEL;

use crate::harness::*;

fn info(principal: &str, id: Option<&str>) -> FrameworkInfo {
    FrameworkInfo {
        id: id.map(Into::into),
        principal: Some(principal.to_owned()),
        ..framework_info(&[])
    }
}

/// Sends a SUBSCRIBE without waiting for its reply.
fn send(harness: &mut Harness, principal: &str, id: Option<&str>) -> RequestId {
    let subscribe = call::Subscribe {
        framework_info: info(principal, id),
        ..call::Subscribe::default()
    };
    let id = id.map(str::to_owned);
    harness.send_subscribe(Caller::default(), id, subscribe).0
}

fn principals(harness: &Harness) -> Vec<(&str, &str)> {
    let frameworks = harness.registry.frameworks();
    frameworks
        .map(|it| (it.id.as_str(), it.info.principal()))
        .collect()
}

#[test]
fn id_of_this_leader_cannot_be_chosen_before_or_while_it_is_assigned() {
    let mut harness = Harness::new();
    harness.held = Some(VecDeque::new());
    send(&mut harness, "ops", None);
    for id in ["m1-0000", "m1-0001", &format!("m1-{}", u64::MAX)] {
        let request = send(&mut harness, "ben", Some(id));
        let reply = harness.reply_to(request);
        assert!(
            matches!(reply, Reply::Refused(_, SubscribeError::FrameworkRemoved)),
            "{reply:?}"
        );
    }
    harness.let_go();
    harness.held = None;
    assert_eq!(principals(&harness), [("m1-0000", "ops")]);
    assert_eq!(harness.subscribe(info("ops", None)).id, "m1-0002");
    assert_eq!(
        harness.subscribe(info("ops", Some("m1-0000"))).id,
        "m1-0000"
    );
}

#[test]
fn generated_id_is_not_that_of_an_existing_or_a_completed_framework() {
    let mut harness = Harness::new();
    harness.subscribe(info("ben", Some("m2-0000")));
    let removed = harness.subscribe(info("ben", Some("m2-0001")));
    harness.call(&removed, call::Type::Teardown, Call::default());
    harness.elect();
    assert_eq!(harness.subscribe(info("ops", None)).id, "m2-0002");
}

#[test]
fn id_from_mesos_belongs_to_the_first_principal_before_it_is_committed() {
    let (mut harness, id) = (Harness::new(), "0b1c7e52-93d4-4f0a-8c57-2f1e6d3a9b44-0007");
    harness.held = Some(VecDeque::new());
    send(&mut harness, "ops", Some(id));
    let rival = send(&mut harness, "ben", Some(id));
    assert!(matches!(harness.reply_to(rival), Reply::Unavailable(_)));
    send(&mut harness, "ops", Some(id));
    harness.let_go();
    harness.let_go();
    assert_eq!(principals(&harness), [(id, "ops")]);
}

#[test]
fn id_is_held_until_an_unknown_outcome_is_resolved() {
    let mut harness = Harness::new();
    harness.held = Some(VecDeque::new());
    send(&mut harness, "ops", Some("chosen"));
    let (proposal, _) = harness.held.take().unwrap().pop_front().unwrap();
    let result = Err(caprock_leader::ProposalFailure::Unknown);
    harness.step(Input::Applied { proposal, result });
    let rival = send(&mut harness, "ben", Some("chosen"));
    assert!(matches!(harness.reply_to(rival), Reply::Unavailable(_)));
    harness.pass(10_000);
    assert_eq!(harness.subscribe(info("ben", Some("chosen"))).id, "chosen");
}

#[test]
fn new_agent_does_not_get_an_id_that_another_has_brought_along() {
    let mut harness = Harness::new();
    harness.agent_as("first", "m1-S0", AGENT);
    harness.held = Some(VecDeque::new());
    harness.agent_as("second", "m1-S1", AGENT);
    harness.agent_as("new", "", AGENT);
    harness.let_go();
    harness.let_go();
    let agents = harness.registry.agents();
    let agents: Vec<_> = agents
        .map(|it| (it.id.as_str(), &*it.registration_id))
        .collect();
    assert_eq!(
        agents,
        [("m1-S0", "first"), ("m1-S1", "second"), ("m1-S2", "new")]
    );
}

#[test]
fn only_the_job_runner_is_adopted_with_its_id() {
    for (principal, name, is_adopted) in [
        (None, "jobs", true),
        (Some("ben"), "jobs", false),
        (None, "other", false),
    ] {
        let mut harness = Harness::new();
        let info = FrameworkInfo {
            id: Some("caprock-jobs-1".into()),
            principal: principal.map(str::to_owned),
            name: name.to_owned(),
            ..framework_info(&[])
        };
        let offer = Offer {
            agent_id: AgentId::from("m0-S0").to_proto(),
            ..Offer::default()
        };
        let attach = Attach {
            frameworks: vec![ReportedFramework { info: Some(info) }],
            tasks: vec![ReportedTask {
                info: Some(task("t", &offer, "cpus:1")),
                framework_id: "caprock-jobs-1".to_owned(),
                launch_index: 1,
                ..ReportedTask::default()
            }],
            ..harness.attach("a", "m0-S0", AGENT)
        };
        let agent = harness.connect(attach);
        let tasks: Vec<usize> = harness
            .registry
            .frameworks()
            .map(|it| it.tasks.size())
            .collect();
        assert_eq!(tasks, Vec::from_iter(is_adopted.then_some(1)));
        let orders = harness.orders(agent);
        let is_killed = orders
            .iter()
            .any(|it| matches!(it, Order::ShutdownFramework(_)));
        assert_eq!(is_killed, !is_adopted);
    }
}

#[test]
fn import_with_an_id_of_the_job_runner_is_rejected() {
    let mut harness = Harness::new();
    for (id, is_accepted) in [("caprock-jobs-1", false), ("marathon", true)] {
        let request = RequestId(harness.fresh());
        let import = Import {
            source: "10.0.0.1:5050".to_owned(),
            frameworks: vec![info("ben", Some(id))],
            ..Import::default()
        };
        harness.step(Input::Migrate {
            request,
            principal: None,
            step: MigrationStep::Import(Box::new(import)),
        });
        assert_eq!(harness.reply_to(request) == Reply::Ok, is_accepted);
    }
    assert_eq!(principals(&harness), [("marathon", "ben")]);
}

fn named_at(harness: &Harness, scheduler: &Scheduler) -> Millis {
    let framework = harness.registry.framework(&scheduler.id.as_str().into());
    framework.unwrap().named_at()
}

#[test]
fn renamed_framework_comes_after_those_that_already_have_their_names() {
    for resubscribes in [false, true] {
        let mut harness = Harness::new();
        let mut old = harness.subscribe(info("ben", None));
        harness.pass(1_000);
        let holder = harness.subscribe(info("ops", None));
        let forged = Label {
            key: NAMED_AT_LABEL.to_owned(),
            value: Some("0".to_owned()),
        };
        // The second time, the name is unchanged and the stored time has to stay.
        for labels in [vec![forged], Vec::new()] {
            let framework_info = FrameworkInfo {
                name: "renamed".to_owned(),
                labels: Some(Labels { labels }),
                ..info("ben", Some(&old.id))
            };
            if resubscribes {
                old = harness.subscribe(framework_info);
            } else {
                let update_framework = Some(call::UpdateFramework {
                    framework_info,
                    ..call::UpdateFramework::default()
                });
                let call = Call {
                    update_framework,
                    ..Call::default()
                };
                assert_eq!(
                    harness.call(&old, call::Type::UpdateFramework, call),
                    Reply::Ok
                );
            }
            assert!(named_at(&harness, &old) > named_at(&harness, &holder));
        }
    }
}

#[test]
fn new_framework_comes_last_even_if_the_new_leaders_clock_is_behind() {
    let mut harness = Harness::new();
    let holder = harness.subscribe(info("ops", None));
    harness.now = harness.now - DurationMs(500);
    harness.elect();
    let new = harness.subscribe(info("ben", None));
    assert!(named_at(&harness, &new) > named_at(&harness, &holder));
}
