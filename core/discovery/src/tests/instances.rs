//! The names of single instances.

use hickory_proto::rr::RecordType::A;

use super::dns::ask;
use super::owners::in_team;
use super::*;

pub(super) fn address(world: &World, name: &str) -> String {
    ask(world, &format!("{name}.jobs.caprock."), A)
}

#[test]
fn instance_has_its_name_before_it_is_ready_and_passes_it_to_its_successor() {
    let mut world = World::new();
    let fields = service("my_db", 1);
    world.launch((JOBS, "my_db.7.0.9"), "a", 1, &fields);
    world.launch((JOBS, "my_db.7.1.1"), "b", 1, &fields);
    let answers = ["0.my-db", "1.my_db", "2.my-db", "my-db"].map(|it| address(&world, it));
    assert_eq!(answers, ["10.0.0.1", "10.0.0.2", "NXDomain", ""]);
    let first = world.catalog.service("my_db", None).next().unwrap();
    assert_eq!(first.instance.dns_name.as_deref(), Some("0.my-db.jobs"));

    world.update((JOBS, "my_db.7.0.9"), &json!({}));
    world.launch((JOBS, "my_db.7.0.10"), "b", 2, &fields);
    assert_eq!(address(&world, "0.my-db"), "10.0.0.2");
    // A rollback stops the successor.
    world.kill((JOBS, "my_db.7.0.10"));
    assert_eq!(address(&world, "0.my-db"), "10.0.0.1");
    world.kill((JOBS, "my_db.7.1.1"));
    assert_eq!(address(&world, "1.my-db"), "10.0.0.2");
}

#[test]
fn team_cannot_take_the_name_of_an_instance_of_another_team() {
    let mut world = World::new();
    let of_team = |name, team| in_team(service(name, 1), team);
    world.run((JOBS, "db.1.0.1"), "b", 1, &of_team("db", "shop"));
    // The label of this service is `0`, in a team with the name of the default team's service.
    world.run((JOBS, "0_.2.0.1"), "b", 2, &of_team("0_", "db"));
    let answers = |world: &World| ["0.db", "0.db.shop", "0.db.blog"].map(|it| address(world, it));
    assert_eq!(answers(&world), ["NXDomain", "10.0.0.2", "NXDomain"]);
    world.run((JOBS, "db.3.0.1"), "a", 1, &service("db", 1));
    assert_eq!(answers(&world), ["10.0.0.1", "10.0.0.2", "NXDomain"]);
}

#[test]
fn instance_in_a_routed_network_never_has_the_address_of_its_agent() {
    let mut world = World::new();
    let mut fields = service("db", 1);
    fields["container"] = json!({"type": "MESOS", "network_infos": [{"name": "overlay"}]});
    world.launch((JOBS, "db.1.0.1"), "a", 1, &fields);
    assert_eq!(address(&world, "0.db"), "");
    let network = json!({"name": "overlay", "ip_addresses": [{"ip_address": "192.168.0.5"}]});
    let status = json!({"container_status": {"network_infos": [network]}});
    world.update((JOBS, "db.1.0.1"), &status);
    assert_eq!(address(&world, "0.db"), "192.168.0.5");
}

#[test]
fn lookup_of_an_instance_considers_only_the_tasks_of_its_index() {
    let mut world = World::new();
    world.is_checked = false;
    for index in 0..100 {
        let (id, port) = (format!("web.7.{index}.1"), index + 1);
        let agent = if index == 10 { "b" } else { "a" };
        world.run((JOBS, &id), agent, port, &service("web", port));
    }
    world.run((JOBS, "web.5.10.1"), "a", 200, &service("web", 200));
    let key = crate::name::job_key("web", None);
    let kind = crate::ordinals::Kind::Instance;
    let considered = world.catalog.ordinals.at(&key, kind, 10);
    let considered = Vec::from_iter(considered.iter().map(|it| it.instance.task_id.as_str()));
    assert_eq!(considered, ["web.5.10.1", "web.7.10.1"]);
    assert_eq!(address(&world, "10.web"), "10.0.0.2");
}
