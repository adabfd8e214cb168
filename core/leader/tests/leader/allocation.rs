//! Tests for each allocation rule, from a scheduler's calls to the offers that it receives.

use std::collections::BTreeMap;

use caprock_leader::config::{Placement, Sorter};
use caprock_leader::{Config, Input, TimerKey};
use caprock_model::{DurationMs, Quantities, Resources};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::{Hello, from_agent};
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::scheduler::{Call, OfferConstraints, call};
use caprock_proto::mesos::v1::{Attribute, DomainInfo, Filters, FrameworkInfo, MasterInfo, Offer};

use crate::harness::*;

fn config() -> Config {
    Config {
        batch_delay: DurationMs(1),
        return_delay: DurationMs(1),
        ..Config::default()
    }
}

fn in_roles(roles: &[&str], capabilities: &[Capability]) -> FrameworkInfo {
    let mut all = vec![Capability::MultiRole, Capability::ReservationRefinement];
    all.extend_from_slice(capabilities);
    FrameworkInfo {
        roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        ..framework_info(&all)
    }
}

fn domain(region: &str, zone: &str) -> DomainInfo {
    let text = format!(
        r#"{{"fault_domain":{{"region":{{"name":"{region}"}},"zone":{{"name":"{zone}"}}}}}}"#
    );
    DomainInfo::from_json(text.as_bytes()).unwrap()
}

/// Registers an agent with the given name, resources and attributes.
fn agent(
    harness: &mut Harness,
    name: &str,
    text: &str,
    attributes: &[(&str, &str)],
    at: Option<&str>,
) {
    let session = caprock_leader::AgentSessionId(harness.fresh());
    let hello = Hello::default();
    harness.step(Input::AgentConnected { session, hello });
    let mut attach = harness.attach(name, "", "");
    let info = attach.info.as_mut().unwrap();
    info.resources = Resources::parse(text, "*").unwrap().to_protos();
    info.domain = at.map(|region| domain(region, "z"));
    info.attributes = attributes
        .iter()
        .map(|(name, value)| Attribute {
            name: (*name).to_owned(),
            r#type: caprock_proto::mesos::v1::value::Type::Text as i32,
            text: Some(caprock_proto::mesos::v1::value::Text {
                value: (*value).to_owned(),
            }),
            ..Attribute::default()
        })
        .collect();
    harness.receive(session, from_agent::Message::Attach(attach));
}

/// Returns the hosts and roles offered to a framework since the effects were last taken.
fn hosts(harness: &Harness, scheduler: &Scheduler) -> Vec<(String, String)> {
    let offers = harness.offers(scheduler.session);
    let mut hosts: Vec<_> = offers
        .iter()
        .map(|offer| (offer.hostname.clone(), role_of(offer)))
        .collect();
    hosts.sort();
    hosts
}

fn role_of(offer: &Offer) -> String {
    let info = offer.allocation_info.as_ref();
    info.and_then(|info| info.role.clone()).unwrap_or_default()
}

fn names(hosts: &[(String, String)]) -> Vec<&str> {
    let names = hosts.iter().map(|(name, _)| name.as_str());
    names.map(|name| name.trim_start_matches("host-")).collect()
}

fn decline(harness: &mut Harness, scheduler: &Scheduler, offers: &[Offer], refuse_seconds: f64) {
    let decline = call::Decline {
        offer_ids: offers.iter().map(|offer| offer.id.clone()).collect(),
        filters: Some(Filters {
            refuse_seconds: Some(refuse_seconds),
        }),
    };
    let call = Call {
        decline: Some(decline),
        ..Call::default()
    };
    harness.call(scheduler, call::Type::Decline, call);
}

fn suppress(harness: &mut Harness, scheduler: &Scheduler, role: &str) {
    let roles = vec![role.to_owned()];
    let call = Call {
        suppress: Some(call::Suppress { roles }),
        ..Call::default()
    };
    harness.call(scheduler, call::Type::Suppress, call);
}

fn revive(harness: &mut Harness, scheduler: &Scheduler, roles: &[&str]) {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    let call = Call {
        revive: Some(call::Revive { roles }),
        ..Call::default()
    };
    harness.call(scheduler, call::Type::Revive, call);
}

fn runs(harness: &Harness) -> f64 {
    let view = harness.leader.view();
    let runs = view.metrics.get(&"allocator/mesos/allocation_runs");
    runs.copied().unwrap_or_default()
}

#[test]
fn idle_cluster_runs_no_allocation_until_a_filter_expires() {
    let mut harness = Harness::with(config());
    agent(&mut harness, "a", "cpus:1;mem:64", &[], None);
    let scheduler = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(10);
    let offers = harness.offers(scheduler.session);
    decline(&mut harness, &scheduler, &offers, 12.0);
    harness.pass(2_000);
    harness.take();
    let before = runs(&harness);
    harness.pass(8_000);
    assert_eq!(runs(&harness), before);
    harness.pass(2_100);
    assert_eq!(names(&hosts(&harness, &scheduler)), ["a"]);
}

#[test]
fn offer_constraints_exclude_agents() {
    let mut harness = Harness::new();
    agent(&mut harness, "a", "cpus:1;mem:64", &[("disk", "ssd")], None);
    agent(&mut harness, "b", "cpus:1;mem:64", &[("disk", "hdd")], None);
    let text = r#"{"role_constraints":{"eng":{"groups":[{"attribute_constraints":[
        {"selector":{"attribute_name":"disk"},
         "predicate":{"text_equals":{"value":"ssd"}}}]}]}}}"#;
    let subscribe = call::Subscribe {
        framework_info: in_roles(&["eng"], &[]),
        offer_constraints: Some(OfferConstraints::from_json(text.as_bytes()).unwrap()),
        ..call::Subscribe::default()
    };
    let scheduler = harness.subscribe_as(subscribe);
    harness.pass(5);
    assert_eq!(names(&hosts(&harness, &scheduler)), ["a"]);
}

#[test]
fn remote_agents_are_offered_only_to_region_aware_frameworks() {
    let mut harness = Harness::with(config());
    let master = MasterInfo {
        id: "m2".to_owned(),
        domain: Some(domain("here", "z")),
        ..MasterInfo::default()
    };
    harness.step(Input::Elected {
        term: 2,
        serial: 2,
        master,
    });
    for (name, region) in [("a", Some("here")), ("b", Some("there")), ("c", None)] {
        agent(&mut harness, name, "cpus:1;mem:64", &[], region);
    }
    let simple = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(5);
    assert_eq!(names(&hosts(&harness, &simple)), ["a", "c"]);
    let aware = harness.subscribe(in_roles(&["eng"], &[Capability::RegionAware]));
    harness.pass(5);
    let offers = harness.offers(aware.session);
    assert_eq!(names(&hosts(&harness, &aware)), ["b"]);
    let fault_domain = offers[0].domain.as_ref().unwrap().fault_domain.as_ref();
    assert_eq!(fault_domain.unwrap().region.name, "there");
}

#[test]
fn gpus_and_revocable_resources_require_capabilities() {
    const REVOCABLE: &str = r#"[{"name":"cpus","type":"SCALAR","scalar":{"value":1}},
        {"name":"mem","type":"SCALAR","scalar":{"value":64}},
        {"name":"cpus","type":"SCALAR","scalar":{"value":2},"revocable":{}}]"#;
    let mut harness = Harness::new();
    agent(&mut harness, "g", "cpus:1;mem:64;gpus:1", &[], None);
    agent(&mut harness, "r", REVOCABLE, &[], None);
    let simple = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(5);
    let offers = harness.offers(simple.session);
    assert_eq!(names(&hosts(&harness, &simple)), ["r"]);
    let resources = Resources::from_protos(&offers[0].resources).unwrap();
    assert!(resources.revocable().is_empty());
    let asking = [Capability::GpuResources, Capability::RevocableResources];
    let asking = harness.subscribe(in_roles(&["eng"], &asking));
    harness.pass(5);
    assert_eq!(names(&hosts(&harness, &asking)), ["g", "r"]);
    let offers = harness.offers(asking.session);
    let offered = offers
        .iter()
        .map(|o| Resources::from_protos(&o.resources).unwrap());
    let revocable: Vec<_> = offered.map(|all| all.revocable().quantities()).collect();
    assert!(revocable.contains(&Quantities::parse("cpus:2").unwrap()));

    let mut harness = Harness::with(Config {
        filter_gpu_resources: false,
        ..config()
    });
    agent(&mut harness, "g", "cpus:1;mem:64;gpus:1", &[], None);
    let simple = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(5);
    assert_eq!(names(&hosts(&harness, &simple)), ["g"]);
}

#[test]
fn agent_with_detected_gpus_is_offered_to_all_and_its_gpus_only_on_request() {
    let mut harness = Harness::new();
    let detected = [("gpus_detected", "true")];
    agent(&mut harness, "g", "cpus:1;mem:64;gpus:1", &detected, None);
    let offered = |harness: &mut Harness, capabilities: &[Capability]| {
        let scheduler = harness.subscribe(in_roles(&["eng"], capabilities));
        harness.pass(5);
        let offers = harness.offers(scheduler.session);
        let all = offers
            .iter()
            .map(|it| Resources::from_protos(&it.resources).unwrap());
        Vec::from_iter(all.map(|it| it.quantities()))
    };
    let amounts = |text| [Quantities::parse(text).unwrap()];
    assert_eq!(offered(&mut harness, &[]), amounts("cpus:1;mem:64"));

    let mut harness = Harness::new();
    agent(&mut harness, "g", "cpus:1;mem:64;gpus:1", &detected, None);
    let with_gpus = offered(&mut harness, &[Capability::GpuResources]);
    assert_eq!(with_gpus, amounts("cpus:1;mem:64;gpus:1"));
}

#[test]
fn offers_are_not_smaller_than_the_minimum() {
    let mut harness = Harness::new();
    agent(&mut harness, "a", "cpus:0.005;mem:16;disk:100", &[], None);
    let mut info = in_roles(&["eng"], &[]);
    let simple = harness.subscribe(info.clone());
    harness.pass(5);
    assert!(hosts(&harness, &simple).is_empty());
    let text = r#"{"min_allocatable_resources":{"quantities":[
        {"quantities":{"disk":{"value":50}}}]}}"#;
    let filters = caprock_proto::mesos::v1::OfferFilters::from_json(text.as_bytes()).unwrap();
    info.offer_filters = BTreeMap::from([("eng".to_owned(), filters)])
        .into_iter()
        .collect();
    let modest = harness.subscribe(info);
    harness.pass(5);
    assert_eq!(names(&hosts(&harness, &modest)), ["a"]);
}

/// With one agent free at a time, the recipients reveal the allocation order.
#[test]
fn random_sorter_ignores_shares() {
    let turns = |sorter| {
        let mut harness = Harness::with(Config {
            role_sorter: sorter,
            framework_sorter: sorter,
            ..config()
        });
        agent(&mut harness, "a", "cpus:1;mem:64", &[], None);
        let first = harness.subscribe(in_roles(&["r1"], &[]));
        let second = harness.subscribe(in_roles(&["r2"], &[]));
        let mut turns = String::new();
        for _ in 0..24 {
            harness.pass(5);
            for (name, scheduler) in [('1', &first), ('2', &second)] {
                let offers = harness.offers(scheduler.session);
                if !offers.is_empty() {
                    turns.push(name);
                    harness.take();
                    decline(&mut harness, scheduler, &offers, 0.0);
                }
            }
        }
        turns
    };
    // Frameworks with equal shares take turns.
    assert_eq!(turns(Sorter::Drf), "12".repeat(12));
    let random = turns(Sorter::Random);
    assert_eq!(random.len(), 24);
    assert!(random.contains("11") && random.contains("22"), "{random}");
}

#[test]
fn placement_decides_which_agents_come_first() {
    let first = |placement: &str| {
        let placement: Placement = placement.parse().unwrap();
        let mut harness = Harness::with(Config {
            placement,
            ..config()
        });
        for (name, size) in [
            ("a", "cpus:4;mem:80"),
            ("b", "cpus:4;mem:80"),
            ("c", "cpus:2;mem:40"),
        ] {
            agent(&mut harness, name, size, &[], None);
        }
        let scheduler = harness.subscribe(in_roles(&["eng"], &[]));
        harness.pass(5);
        let offers = harness.offers(scheduler.session);
        let used = offers
            .iter()
            .find(|offer| offer.hostname == "host-b")
            .unwrap();
        harness.take();
        harness.accept(
            &scheduler,
            &[used],
            vec![launch(vec![task("t", used, "cpus:1;mem:8")])],
        );
        let others: Vec<_> = offers
            .iter()
            .filter(|o| o.hostname != "host-b")
            .cloned()
            .collect();
        decline(&mut harness, &scheduler, &others, 0.0);
        harness.take();
        harness.pass(5_000);
        let mut offered = harness.offers(scheduler.session);
        offered.dedup_by_key(|offer| offer.hostname.clone());
        offered[0].hostname.clone()
    };
    assert_eq!(first("bin-pack"), "host-b");
    assert_ne!(first("spread"), "host-b");
    assert_eq!(first("weighted(0.2,cpus:2;mem:40)"), "host-c");
}

#[test]
fn roles_are_suppressed_and_revived_one_by_one() {
    let mut harness = Harness::new();
    agent(&mut harness, "a", "cpus:1;mem:64", &[], None);
    let scheduler = harness.subscribe(in_roles(&["r1", "r2"], &[]));
    suppress(&mut harness, &scheduler, "r1");
    harness.pass(5);
    assert_eq!(hosts(&harness, &scheduler)[0].1, "r2");
    let offers = harness.offers(scheduler.session);
    harness.take();
    decline(&mut harness, &scheduler, &offers, 1_000.0);
    harness.pass(3_000);
    assert!(
        hosts(&harness, &scheduler).is_empty(),
        "refused in one, suppressed in the other"
    );
    revive(&mut harness, &scheduler, &["r1"]);
    harness.pass(50);
    let offered = hosts(&harness, &scheduler);
    assert_eq!(offered.len(), 1);
    assert_eq!(offered[0].1, "r1");
    let offers = harness.offers(scheduler.session);
    harness.take();
    suppress(&mut harness, &scheduler, "r1");
    decline(&mut harness, &scheduler, &offers, 0.0);
    harness.pass(3_000);
    assert!(
        hosts(&harness, &scheduler).is_empty(),
        "the filter of r2 still holds"
    );
    revive(&mut harness, &scheduler, &["r2"]);
    harness.pass(50);
    assert_eq!(hosts(&harness, &scheduler)[0].1, "r2");
}

#[test]
fn filter_expires_after_its_duration() {
    let mut harness = Harness::new();
    agent(&mut harness, "a", "cpus:1;mem:64", &[], None);
    let scheduler = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(5);
    let offers = harness.offers(scheduler.session);
    harness.take();
    decline(&mut harness, &scheduler, &offers, 4.0);
    harness.pass(3_990);
    assert!(hosts(&harness, &scheduler).is_empty());
    harness.pass(20);
    assert_eq!(hosts(&harness, &scheduler).len(), 1);
}

#[test]
fn offer_has_a_numeric_attribute_only_as_a_scalar() {
    let mut harness = Harness::new();
    let session = caprock_leader::AgentSessionId(harness.fresh());
    let hello = Hello::default();
    harness.step(Input::AgentConnected { session, hello });
    let mut attach = harness.attach("a", "", "");
    let info = attach.info.as_mut().unwrap();
    info.resources = Resources::parse("cpus:1;mem:64", "*").unwrap().to_protos();
    info.attributes = caprock_model::attribute::parse("python:3.10").unwrap();
    harness.receive(session, from_agent::Message::Attach(attach));
    harness.pass(2_000);
    let scheduler = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(5);
    let expected = br#"{"name":"python","type":"SCALAR","scalar":{"value":3.1}}"#;
    assert_eq!(
        harness.offers(scheduler.session)[0].attributes,
        [Attribute::from_json(expected).unwrap()]
    );
}

#[test]
fn filters_are_cleared_when_the_agent_changes() {
    let mut harness = Harness::new();
    let come = |harness: &mut Harness, attributes: &[(&str, &str)]| {
        agent(harness, "a", "cpus:1;mem:64", attributes, None);
        harness.pass(2_000);
    };
    come(&mut harness, &[("rack", "r1")]);
    let scheduler = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(5);
    let offers = harness.offers(scheduler.session);
    harness.take();
    decline(&mut harness, &scheduler, &offers, 10_000.0);
    come(&mut harness, &[("rack", "r1")]);
    assert!(hosts(&harness, &scheduler).is_empty(), "it is the same");
    come(&mut harness, &[("disk", "ssd"), ("rack", "r1")]);
    assert_eq!(
        hosts(&harness, &scheduler).len(),
        1,
        "the agent has changed"
    );
}

#[test]
fn isolated_event_allocates_immediately_but_a_burst_is_batched() {
    let mut harness = Harness::with(Config {
        batch_delay: DurationMs(2),
        ..config()
    });
    let scheduler = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(500);
    agent(&mut harness, "a", "cpus:1;mem:64", &[], None);
    harness.pass(0);
    assert_eq!(
        hosts(&harness, &scheduler).len(),
        1,
        "in the same millisecond"
    );
    let before = runs(&harness);
    for number in 0..40 {
        agent(
            &mut harness,
            &format!("b{number}"),
            "cpus:1;mem:64",
            &[],
            None,
        );
    }
    harness.pass(3);
    assert_eq!(hosts(&harness, &scheduler).len(), 41);
    assert!(runs(&harness) - before <= 2.0, "they share runs");
}

#[test]
fn consecutive_revives_share_spaced_out_runs() {
    let mut harness = Harness::with(Config {
        batch_delay: DurationMs(1),
        ..config()
    });
    // Checking the invariants after each of these steps would take quadratic time.
    harness.is_checked = false;
    for number in 0..400 {
        agent(
            &mut harness,
            &format!("a{number}"),
            "cpus:1;mem:64",
            &[],
            None,
        );
    }
    harness.is_checked = true;
    let scheduler = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(900);
    let before = runs(&harness);
    for _ in 0..80 {
        revive(&mut harness, &scheduler, &[]);
        harness.pass(1);
    }
    // A run over 400 agents costs 400 microseconds, and its pause is ten times that.
    let ran = runs(&harness) - before;
    assert!((10.0..=30.0).contains(&ran), "{ran} runs for 80 calls");
}

#[test]
fn allocation_wait_is_measured_from_the_first_request() {
    let mut harness = Harness::with(Config {
        return_delay: DurationMs(20),
        ..config()
    });
    agent(&mut harness, "a", "cpus:1;mem:64", &[], None);
    agent(&mut harness, "b", "cpus:1;mem:64", &[], None);
    let scheduler = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(100);
    assert!(harness.leader.take_allocation_wait().is_some());
    assert_eq!(harness.leader.take_allocation_wait(), None, "reported once");
    let offers = harness.offers(scheduler.session);
    decline(&mut harness, &scheduler, &offers[..1], 5.0);
    harness.pass(5);
    decline(&mut harness, &scheduler, &offers[1..], 5.0);
    assert_eq!(harness.leader.view().refusals.get("eng"), Some(&2));
    harness.pass(20);
    assert_eq!(harness.leader.take_allocation_wait(), Some(DurationMs(20)));
}

#[test]
fn unrequested_timer_does_not_run_the_allocator() {
    let mut harness = Harness::new();
    agent(&mut harness, "a", "cpus:1;mem:64", &[], None);
    let _ = harness.subscribe(in_roles(&["eng"], &[]));
    harness.pass(50);
    let before = runs(&harness);
    harness.step(Input::Timer(TimerKey::Allocate));
    assert_eq!(runs(&harness), before);
}

/// Returns which framework is offered the only agent in each round, if each one passes on it.
fn turns(roles: [&str; 3], pass: impl Fn(&mut Harness, &Scheduler, &[Offer])) -> Vec<usize> {
    let mut harness = Harness::with(config());
    agent(&mut harness, "a", "cpus:8;mem:1024", &[], None);
    let mut schedulers = vec![harness.subscribe(in_roles(&roles[..1], &[]))];
    harness.pass(1_100);
    // The later frameworks have lower shares, and the last one has none.
    for (at, used) in ["cpus:2;mem:64", "cpus:1;mem:64"].into_iter().enumerate() {
        let offer = harness.offers(schedulers[at].session).remove(0);
        schedulers.push(harness.subscribe(in_roles(&[roles[at + 1]], &[])));
        harness.take();
        let tasks = vec![launch(vec![task("t", &offer, used)])];
        harness.accept(&schedulers[at], &[&offer], tasks);
        harness.pass(1_100);
    }
    let mut round = || {
        let offered = |it: &Scheduler| !harness.offers(it.session).is_empty();
        let at = schedulers.iter().position(offered).unwrap();
        let offers = harness.offers(schedulers[at].session);
        harness.take();
        pass(&mut harness, &schedulers[at], &offers);
        harness.pass(1_100);
        at
    };
    (0..7).map(|_| round()).collect()
}

#[test]
fn frameworks_that_decline_without_a_lasting_filter_take_turns_in_share_order() {
    for roles in [["x", "x", "x"], ["x", "y", "z"]] {
        let unfiltered = turns(roles, |harness, scheduler, offers| {
            decline(harness, scheduler, offers, 0.0);
        });
        let revived = turns(roles, |harness, scheduler, offers| {
            decline(harness, scheduler, offers, 60.0);
            harness.call(scheduler, call::Type::Revive, Call::default());
        });
        assert_eq!([unfiltered, revived], [[2, 1, 0, 2, 1, 0, 2]; 2]);
    }
}
