//! Tests for volumes that tasks of several frameworks use concurrently.

use caprock_leader::{AgentSessionId, Reply};
use caprock_model::{Resources, Role};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::order::Order;
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::scheduler::event;
use caprock_proto::mesos::v1::{Offer, Resource, TaskInfo, TaskState};

use crate::harness::*;

const VOLUME: &str = r#"{"name":"disk","type":"SCALAR","scalar":{"value":10},
    "reservations":[{"type":"STATIC","role":"eng"}],"shared":{},
    "disk":{"persistence":{"id":"v"},"volume":{"container_path":"data","mode":"RW"}}}"#;

fn volume() -> Resource {
    Resource::from_json(VOLUME.as_bytes()).unwrap()
}

fn create() -> Operation {
    let volumes = vec![volume()];
    Operation {
        r#type: Some(operation::Type::Create as i32),
        create: Some(operation::Create { volumes }),
        ..Operation::default()
    }
}

fn destroy() -> Operation {
    let volumes = vec![volume()];
    Operation {
        r#type: Some(operation::Type::Destroy as i32),
        destroy: Some(operation::Destroy { volumes }),
        ..Operation::default()
    }
}

fn user(id: &str, offer: &Offer) -> TaskInfo {
    let mut user = task(id, offer, "cpus:1;mem:32");
    user.resources.push(volume());
    user
}

fn subscribe(harness: &mut Harness) -> Scheduler {
    let mut info = framework_info(&[
        Capability::MultiRole,
        Capability::ReservationRefinement,
        Capability::SharedResources,
    ]);
    info.roles = vec!["eng".to_owned()];
    harness.subscribe(info)
}

fn has_volume(offer: &Offer) -> bool {
    offer
        .resources
        .iter()
        .any(|resource| resource.shared.is_some())
}

/// Runs the allocator, and returns the scheduler's last offer.
fn offer_of(harness: &mut Harness, scheduler: &Scheduler) -> Offer {
    harness.pass(1_100);
    harness.offers(scheduler.session).pop().unwrap()
}

fn launches(harness: &Harness, agent: AgentSessionId) -> usize {
    let orders = harness.orders(agent);
    orders
        .iter()
        .filter(|order| matches!(order, Order::Launch(_)))
        .count()
}

fn total(harness: &Harness) -> Resources {
    harness.registry.agents().next().unwrap().total.clone()
}

/// Creates two frameworks in one role. The first holds an offer for the whole agent.
fn trio() -> (Harness, AgentSessionId, Scheduler, Scheduler, Offer) {
    let mut harness = Harness::new();
    let agent = harness.agent("cpus:6;mem:1024;disk(eng):100");
    let first = subscribe(&mut harness);
    let offer = offer_of(&mut harness, &first);
    let second = subscribe(&mut harness);
    harness.take();
    (harness, agent, first, second, offer)
}

#[test]
fn tasks_of_two_frameworks_use_one_volume() {
    let (mut harness, agent, first, second, offer) = trio();
    let tasks = vec![user("t1", &offer), user("t2", &offer)];
    harness.accept(&first, &[&offer], vec![create(), launch(tasks)]);
    assert_eq!(launches(&harness, agent), 2, "both use it");
    assert_eq!(total(&harness).shared().len(), 1);
    let offer = offer_of(&mut harness, &second);
    assert!(has_volume(&offer), "it is in use, and offered all the same");
    harness.take();
    harness.accept(&second, &[&offer], vec![launch(vec![user("t3", &offer)])]);
    assert_eq!(launches(&harness, agent), 1);
    let used = harness.registry.agents().next().unwrap().used.clone();
    assert_eq!(used.shared().iter().next().unwrap().copies(), 3);
    assert_eq!(used.cpus().to_f64(), 3.0);
    let known = harness
        .registry
        .framework(&first.id.as_str().into())
        .unwrap();
    let disk = known.used.get(&Role::from("eng")).unwrap().get("disk");
    assert_eq!(disk.to_f64(), 10.0, "two copies count once in a share");
}

#[test]
fn a_volume_in_use_is_not_destroyed() {
    let (mut harness, agent, first, second, offer) = trio();
    // A launch earlier in the same call already counts as a use.
    let operations = vec![create(), launch(vec![user("t1", &offer)]), destroy()];
    harness.accept(&first, &[&offer], operations);
    assert_eq!(total(&harness).shared().len(), 1);
    let offer = offer_of(&mut harness, &second);
    harness.take();
    harness.accept(&second, &[&offer], vec![destroy()]);
    assert_eq!(
        total(&harness).shared().len(),
        1,
        "the task of the other uses it"
    );
    harness.take();
    harness.update(agent, (&first.id, "t1"), TaskState::TaskFinished, "u1");
    harness.pass(1_100);
    // Both frameworks now have no allocation, so either may get the offer.
    let offers = [&first, &second].map(|owner| (owner, harness.offers(owner.session).pop()));
    let mut offers = offers
        .into_iter()
        .filter_map(|(owner, offer)| Some((owner, offer?)));
    let (owner, offer) = offers.find(|(_, offer)| has_volume(offer)).unwrap();
    harness.accept(owner, &[&offer], vec![destroy()]);
    assert!(total(&harness).shared().is_empty());
}

#[test]
fn offers_of_a_destroyed_volume_are_rescinded() {
    let (mut harness, agent, first, second, offer) = trio();
    let tasks = vec![task("t", &offer, "cpus:3;mem:32")];
    harness.accept(&first, &[&offer], vec![create(), launch(tasks)]);
    let theirs = offer_of(&mut harness, &second);
    harness.take();
    harness.update(agent, (&first.id, "t"), TaskState::TaskFinished, "u1");
    let mine = offer_of(&mut harness, &first);
    assert!(
        has_volume(&theirs) && has_volume(&mine),
        "both are offered it"
    );
    harness.take();
    harness.accept(&first, &[&mine], vec![destroy()]);
    assert!(total(&harness).shared().is_empty());
    assert!(
        harness
            .kinds(second.session)
            .contains(&event::Type::Rescind)
    );
    let held = harness.leader.view().offers;
    assert!(!held.values().any(|offer| has_volume(&offer.to_proto())));
}

#[test]
fn only_the_volume_itself_is_shared() {
    let (mut harness, agent, first, _, offer) = trio();
    let mut large = user("t2", &offer);
    large.resources[0] = resources("cpus:6").remove(0);
    harness.accept(
        &first,
        &[&offer],
        vec![create(), launch(vec![user("t1", &offer), large])],
    );
    assert_eq!(launches(&harness, agent), 1);
    assert!(
        harness
            .registry
            .task(&first.id.as_str().into(), &"t1".into())
            .is_some()
    );
    assert!(
        harness
            .registry
            .task(&first.id.as_str().into(), &"t2".into())
            .is_none()
    );
    let reply = harness.accept(&first, &[&offer], vec![destroy()]);
    assert!(
        matches!(reply, Reply::Accepted),
        "an invalid offer drops operations"
    );
    assert_eq!(total(&harness).shared().len(), 1);
}
