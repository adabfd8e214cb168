//! Names belong to a team, a principal or a user, and others cannot add records to them.

use caprock_proto::caprock::registry::RemoveFramework;
use caprock_proto::mesos::v1::{Label, Labels};
use caprock_registry::NAMED_AT_LABEL;
use hickory_proto::rr::RecordType::{A, SRV};

use super::dns::ask;
use super::*;
use crate::view::{Services, TargetGroup};

/// The address of every scheduler that these tests add.
const SCHEDULER: &str = "10.0.0.66";

impl World {
    /// Subscribes a framework, later than all others.
    fn subscribe_as(&mut self, id: &str, name: &str, principal: &str, label: Option<(&str, &str)>) {
        let label = label.map(|(key, value)| Label {
            key: key.to_owned(),
            value: Some(value.to_owned()),
        });
        let info = FrameworkInfo {
            id: Some(id.into()),
            name: name.to_owned(),
            user: "root".to_owned(),
            principal: Some(principal.to_owned()),
            hostname: Some(SCHEDULER.to_owned()),
            labels: label.map(|it| Labels { labels: vec![it] }),
            ..FrameworkInfo::default()
        };
        self.now = Millis(self.now.0 + 1);
        self.apply(Command::SubscribeFramework(SubscribeFramework {
            info: Some(info),
            ..SubscribeFramework::default()
        }));
    }

    fn address(&self, name: &str) -> String {
        ask(self, &format!("{name}.caprock."), A)
    }

    fn task_ids(&self, name: &str, team: Option<&str>) -> Vec<String> {
        let entries = self.catalog.service(name, team);
        entries.map(|it| it.instance.task_id.clone()).collect()
    }
}

pub(super) fn in_team(mut fields: Value, team: &str) -> Value {
    let labels = fields["labels"]["labels"].as_array_mut().unwrap();
    labels.push(json!({"key": "caprock_team", "value": team}));
    fields
}

#[test]
fn each_team_has_its_own_names() {
    let mut world = World::new();
    world.run((JOBS, "1"), "a", 1, &service("web", 1));
    world.run((JOBS, "2"), "b", 2, &in_team(service("web", 2), "shop"));
    world.run((JOBS, "3"), "a", 3, &service("shop", 3));
    world.subscribe_as("f", "marathon", "ann", Some(("caprock_team", "shop")));
    world.subscribe_as("g", "web", "ann", Some(("caprock_team", "shop")));
    // The tasks of a framework cannot choose their team.
    world.run(("f", "4"), "b", 4, &in_team(service("api", 4), "blog"));
    world.run(("m", "5"), "a", 5, &in_team(service("api", 5), "shop"));
    for (name, expected) in [
        ("web.jobs", "10.0.0.1"),
        ("web.shop.jobs", "10.0.0.2"),
        ("web.shop.jobs.slave", "10.0.0.2"),
        ("shop.jobs", "10.0.0.1"),
        ("api.marathon", "10.0.0.1"),
        ("api.marathon.shop.jobs", "10.0.0.2"),
        ("marathon", "10.0.0.9"),
        ("marathon.shop.jobs", SCHEDULER),
        ("blog.jobs", "NXDomain"),
    ] {
        assert_eq!(world.address(name), expected, "{name}");
    }
    let records = ask(&world, "_http._web._tcp.shop.jobs.caprock.", SRV);
    assert_eq!(records, "0 1 2 10-0-0-2.addr.caprock.");
    for (name, team, expected) in [
        ("web", None, &["1"][..]),
        ("web", Some("shop"), &["2"]),
        ("web", Some("blog"), &[]),
        ("web.shop.jobs", None, &[]),
        ("api.marathon", None, &["5"]),
        ("api.marathon", Some("shop"), &["4"]),
    ] {
        assert_eq!(world.task_ids(name, team), expected, "{name} {team:?}");
    }
    let Services { services } = Services::of(world.catalog.entries());
    let rows = services
        .iter()
        .filter(|it| it.team.as_deref() == Some("shop"));
    let rows: Vec<_> = rows
        .map(|it| (&*it.name, &*it.dns_name, it.total))
        .collect();
    let expected = [
        ("api.marathon", "api.marathon.shop.jobs", 1),
        ("web", "web.shop.jobs", 1),
    ];
    assert_eq!(rows, expected);
    let entry = world.catalog.service("web", Some("shop")).next().unwrap();
    let labels = TargetGroup::of(entry, None).unwrap().labels;
    assert_eq!(labels["__meta_caprock_team"], "shop");
}

#[test]
fn framework_names_do_not_reach_into_reserved_names() {
    let mut world = World::new();
    world.run((JOBS, "1"), "a", 1, &service("web", 1));
    world.run((JOBS, "2"), "a", 2, &in_team(service("web", 2), "shop"));
    for (port, top) in (10..).zip([
        "jobs",
        "slave",
        "addr",
        "leader",
        "master",
        "master7",
        "ns1",
        "by-principal",
    ]) {
        for (port, name) in [(port, top.to_owned()), (port + 100, format!("Shop.{top}."))] {
            let id = port.to_string();
            world.subscribe_as(&id, &name, "ben", None);
            world.run((&id, "t"), "b", port, &service("web", port));
        }
        assert_eq!(world.address(&format!("web.{top}-framework")), "10.0.0.2");
        assert_eq!(world.address(&format!("shop.{top}-framework")), SCHEDULER);
        for below in ["", "web.", "shop.", "web.shop."] {
            let found = world.address(&format!("{below}{top}"));
            let is_agent = below.is_empty() && top == "slave";
            assert!(!found.contains(SCHEDULER), "{below}{top}");
            assert!(is_agent || !found.contains("10.0.0.2"), "{below}{top}");
        }
    }
    world.subscribe_as("caprock-jobs-7", "jobs", "ben", None);
    world.run(("caprock-jobs-7", "t"), "b", 9, &service("web", 9));
    assert_eq!(world.task_ids("web", None), ["1"]);
}

#[test]
fn first_principal_keeps_a_name_and_those_above_and_below_it() {
    let mut world = World::new();
    world.subscribe_as("z", "spark.eu", "ann", None);
    world.run(("z", "1"), "a", 1, &json!({"name": "ui"}));
    for (port, name, task) in [
        (2, "Spark.EU", "ui"),
        (3, "eu", "spark"),
        (4, "ui.spark.eu", "x"),
    ] {
        world.subscribe_as(name, name, "ben", None);
        world.run((name, "t"), "b", port, &json!({"name": task}));
    }
    assert_eq!(world.address("ui.spark.eu"), "10.0.0.1");
    assert_eq!(world.address("spark.eu"), SCHEDULER);
    assert_eq!(world.address("x.ui.spark.eu"), "NXDomain");
    assert_eq!(world.address("x.ui.spark.eu.ben.by-principal"), "10.0.0.2");
    // The same principal shares its name, and a sibling is not in conflict.
    world.subscribe_as("y", "spark.eu", "ann", None);
    world.run(("y", "5"), "a", 5, &json!({"name": "ui"}));
    assert_eq!(world.task_ids("ui.spark.eu", None), ["5", "1"]);
    world.subscribe_as("x", "flink.eu", "ben", None);
    assert_eq!(world.address("flink.eu"), SCHEDULER);
    world.apply(Command::RemoveFramework(RemoveFramework {
        framework_id: "z".to_owned(),
        ..RemoveFramework::default()
    }));
    assert_eq!(world.task_ids("ui.spark.eu", None), ["t"]);
    assert_eq!(world.task_ids("ui.spark.eu.ann.by-principal", None), ["5"]);
}

#[test]
fn stored_time_of_a_name_counts_unless_it_precedes_the_registration() {
    let mut world = World::new();
    world.subscribe_as("old", "other", "ben", None);
    world.subscribe_as("holder", "spark", "ann", None);
    world.subscribe_as("new", "spark", "cat", Some((NAMED_AT_LABEL, "0")));
    world.subscribe_as("old", "spark", "ben", Some((NAMED_AT_LABEL, "9")));
    for (port, id) in (1..).zip(["old", "holder", "new"]) {
        world.run((id, id), "a", port, &json!({"name": "ui"}));
    }
    assert_eq!(world.task_ids("ui.spark", None), ["holder"]);
}

#[test]
fn oldest_service_keeps_a_label_that_another_users_service_shares() {
    let mut world = World::new();
    for (port, name, job, user) in [
        (1, "web", 9, "ann"),
        (2, "Web", 10, "ben"),
        (3, "web_", 11, "ann"),
    ] {
        let mut fields = service(name, port);
        fields["command"] = json!({"value": "true", "user": user});
        world.run((JOBS, &format!("{name}.{job}.0.1")), "a", port, &fields);
    }
    let expected = "0 1 1 10-0-0-1.addr.caprock., 0 1 3 10-0-0-1.addr.caprock.";
    assert_eq!(ask(&world, "_web._tcp.jobs.caprock.", SRV), expected);
    assert_eq!(world.task_ids("Web", None), ["Web.10.0.1"]);
}
