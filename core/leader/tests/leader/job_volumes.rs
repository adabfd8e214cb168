//! The volumes of services are for the job runner and operators, and not for frameworks.

use caprock_core_testing::leader::caller;
use caprock_explain::{Answer, Question, explain};
use caprock_leader::{Caller, Reply};
use caprock_model::{Resource, Resources};
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{self, FrameworkInfo, Offer, master};

use crate::harness::*;

const ID: &str = "jobs.db@shop.0.data";
const DISK: &str =
    r#""name":"disk","type":"SCALAR","reservations":[{"type":"STATIC","role":"eng"}]"#;

fn disk(size: u32) -> String {
    format!(r#"{{{DISK},"scalar":{{"value":{size}}}}}"#)
}

fn volume(id: &str, size: u32) -> String {
    format!(
        r#"{{{DISK},"scalar":{{"value":{size}}},"disk":{{
        "persistence":{{"id":"{id}","principal":"ann"}},
        "volume":{{"container_path":"data","mode":"RW"}}}}}}"#
    )
}

fn operation(kind: &str, fields: &str) -> Operation {
    let json = format!(
        r#"{{"type":"{kind}","{}":{{{fields}}}}}"#,
        kind.to_lowercase()
    );
    Operation::from_json(json.as_bytes()).unwrap()
}

fn operate(harness: &mut Harness, kind: &str, fields: &str) {
    let (agent, field) = (harness.only_agent(), kind.to_lowercase());
    let json =
        format!(r#"{{"type":"{kind}","{field}":{{"agent_id":{{"value":"{agent}"}},{fields}}}}}"#);
    let call = master::Call::from_json(json.as_bytes()).unwrap();
    assert_eq!(harness.operate(None, call), Reply::Accepted, "{kind}");
}

/// Creates an agent with the volume of a service, and a framework in the role of that volume.
fn cluster(resources: &str) -> (Harness, Scheduler) {
    let mut harness = Harness::new();
    harness.answers_pings = true;
    harness.agent(resources);
    operate(
        &mut harness,
        "CREATE_VOLUMES",
        &format!(r#""volumes":[{}]"#, volume(ID, 10)),
    );
    let scheduler = harness.subscribe(in_role());
    harness.pass(1_100);
    (harness, scheduler)
}

fn in_role() -> FrameworkInfo {
    FrameworkInfo {
        roles: vec!["eng".to_owned()],
        ..framework_info(&[Capability::MultiRole, Capability::ReservationRefinement])
    }
}

fn total(harness: &Harness) -> Resources {
    harness.registry.agents().next().unwrap().total.clone()
}

fn last_offer(harness: &Harness, scheduler: &Scheduler) -> Offer {
    harness.offers(scheduler.session).pop().unwrap()
}

#[test]
fn volume_of_a_service_is_in_the_supply_of_jobs_but_in_no_offer() {
    let (harness, scheduler) = cluster("cpus:4;mem:1024;disk(eng):100");
    let offered = Resources::from_protos(&last_offer(&harness, &scheduler).resources).unwrap();
    let volumes = total(&harness).persistent_volumes();
    assert_eq!(offered.unallocated(), total(&harness) - &volumes);
    let supply = harness.leader.view().supply;
    assert_eq!(supply.agents[&harness.only_agent()].vacancy.unused, volumes);
}

#[test]
fn agent_with_only_such_a_volume_is_not_offered_and_says_why() {
    let (mut harness, scheduler) = cluster("disk(eng):10");
    harness.pass(10_000);
    assert_eq!(harness.offers(scheduler.session), []);
    let view = harness.leader.cluster_view(&harness.registry, harness.now);
    let question = Question::Agent(harness.only_agent());
    let Some(Answer::Agent(answer)) = explain(&view.unwrap(), &question) else {
        panic!("the agent is not explained");
    };
    let expected = "The agent has no free resources for frameworks. It keeps 1 unused volume(s) \
                    for services, and never offers them.";
    assert_eq!(answer.summary, expected);
}

#[test]
fn framework_cannot_use_the_volume_with_an_offer_of_a_previous_leader() {
    let (mut harness, scheduler) = cluster("cpus:4;mem:1024;disk(eng):100");
    let mut offer = last_offer(&harness, &scheduler);
    let json = volume(ID, 10);
    let resource = v1::Resource::from_json(json.as_bytes()).unwrap();
    offer.resources.push(resource.clone());
    let mut reader = task("reader", &offer, "cpus:1;mem:32");
    reader.resources.push(resource);
    let before = total(&harness);
    harness.elect();
    let scheduler = harness.resubscribe(&scheduler, in_role());
    for operation in [
        operation("DESTROY", &format!(r#""volumes":[{json}]"#)),
        operation(
            "GROW_VOLUME",
            &format!(r#""volume":{json},"addition":{}"#, disk(5)),
        ),
        operation(
            "SHRINK_VOLUME",
            &format!(r#""volume":{json},"subtract":{{"value":5}}"#),
        ),
        launch(vec![reader]),
    ] {
        let caller = Caller {
            previous_offers: vec![offer.clone()],
            ..caller(scheduler.session)
        };
        let accept = Some(call::Accept {
            offer_ids: vec![offer.id.clone()],
            operations: vec![operation],
            filters: None,
        });
        let call = Call {
            accept,
            ..Call::default()
        };
        let reply = harness.call_as(&scheduler, caller, call::Type::Accept, call);
        assert_eq!(reply, Reply::Accepted);
        assert_eq!(total(&harness), before);
    }
    assert!(harness.registry.agents().all(|it| it.tasks.is_empty()));
}

#[test]
fn framework_cannot_create_a_volume_with_the_id_of_a_service() {
    let (mut harness, scheduler) = cluster("cpus:4;mem:1024;disk(eng):100");
    let offer = last_offer(&harness, &scheduler);
    let create = |id| operation("CREATE", &format!(r#""volumes":[{}]"#, volume(id, 10)));
    let operations = ["jobs.db.1.data", "jobs.mine"].map(create).to_vec();
    harness.accept(&scheduler, &[&offer], operations);
    let total = total(&harness);
    let ids: Vec<&str> = total.iter().filter_map(Resource::persistence_id).collect();
    assert_eq!(ids, [ID, "jobs.mine"]);
}

#[test]
fn operator_grows_and_destroys_the_volume() {
    let (mut harness, _) = cluster("cpus:4;mem:1024;disk(eng):100");
    let grow = format!(r#""volume":{},"addition":{}"#, volume(ID, 10), disk(5));
    operate(&mut harness, "GROW_VOLUME", &grow);
    assert!(total(&harness).iter().any(Resource::is_job_volume));
    operate(
        &mut harness,
        "DESTROY_VOLUMES",
        &format!(r#""volumes":[{}]"#, volume(ID, 15)),
    );
    assert!(total(&harness).persistent_volumes().is_empty());
}
