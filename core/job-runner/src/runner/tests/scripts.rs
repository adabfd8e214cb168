//! What batch scripts ask of the queue: whole agents, singletons, and their environments.

use caprock_jobs::spec::Spec;
use caprock_jobs::spec::slurm::Slurm;
use caprock_jobs::view::State;
use caprock_model::secrets::HasSecrets;
use caprock_model::{Resources, sizes};

use super::service;
use super::world::{World, spec};

fn slurm(spec: &mut Spec) -> &mut Slurm {
    spec.slurm.get_or_insert_default()
}

fn cpus_on_node(world: &World, name: &str) -> Vec<String> {
    let tasks = world.serving(name).into_iter();
    let all = tasks
        .flat_map(|it| &it.command)
        .flat_map(|it| &it.environment);
    let named = all.flat_map(|it| &it.variables);
    let named = named.filter(|it| it.name == "SLURM_CPUS_ON_NODE");
    let mut values: Vec<String> = named.map(|it| it.value().to_owned()).collect();
    values.sort();
    values
}

#[test]
fn exclusive_tasks_take_whole_agents_of_every_size_that_is_large_enough() {
    let mut world = World::new(&[1, 4, 8]);
    world.submit("whole", "ok 900", |spec| {
        (spec.cpus, spec.count) = (2.0, 3);
        slurm(spec).all_cpus = true;
    });
    world.run(3);
    assert_eq!(cpus_on_node(&world, "whole"), ["4", "8"]);
    world.submit("small", "ok 900", |spec| spec.count = 2);
    world.run(3);
    assert!(world.places("small").iter().all(|it| it == "a1"));
}

#[test]
fn exclusive_task_waits_for_an_agent_without_services_and_is_not_overtaken() {
    let mut world = World::new(&[2, 4]);
    world.submit("web", "ok 9000", |spec| {
        service(spec);
        spec.constraints = vec!["hostname == *1*".to_owned()];
    });
    world.submit("first", "ok 20", |spec| spec.cpus = 2.0);
    world.run(2);
    let id = world.submit("whole", "ok 900", |spec| slurm(spec).all_cpus = true);
    world.submit("later", "ok 900", |spec| spec.cpus = 2.0);
    world.run(5);
    assert_eq!(world.starts("whole"), 0);
    world.elect();
    world.run(20);
    assert_eq!(cpus_on_node(&world, "whole"), ["4"], "{}", world.reason(id));
}

#[test]
fn singletons_of_one_name_run_one_after_another() {
    let mut world = World::new(&[8]);
    let ids = ["fail 5", "ok 5", "ok 5"]
        .map(|command| world.submit("chain", command, |spec| slurm(spec).singleton = true));
    for (started, id) in (1..).zip(ids) {
        world.run(2);
        assert_eq!(world.starts("chain"), started);
        world.elect();
        world.run_until_over(id);
    }
    assert_eq!(world.state(ids[2]), State::Succeeded);
}

#[test]
fn job_that_awaits_a_failure_runs_only_after_one() {
    for (command, starts) in [("fail 5", 1), ("ok 5", 0)] {
        let mut world = World::new(&[2]);
        world.submit("work", command, |_| {});
        let mut repair = spec("repair", "ok 1");
        repair.after = vec!["work:failed".to_owned()];
        let id = world.submit_all(vec![repair.clone()]).unwrap()[0];
        world.run(1);
        world.elect();
        world.run_until_over(id);
        assert_eq!(world.starts("repair"), starts, "{command}");
        assert_eq!(world.submit_all(vec![repair]).is_ok(), starts == 1);
    }
}

#[test]
fn environment_is_needed_until_its_job_has_succeeded() {
    let mut world = World::new(&[2]);
    let ids = ["ok 5", "fail 5"].map(|command| {
        let name = &command[..2];
        world.submit(name, command, |spec| {
            slurm(spec).stored_environment = Some(name.to_owned());
        })
    });
    world.run(2);
    let mut task = world.serving("ok")[0].clone();
    assert_eq!(Vec::from_iter(task.secret_names()), ["ok"]);
    assert_eq!(world.jobs.environments().unwrap().len(), 2);
    ids.into_iter().for_each(|id| world.run_until_over(id));
    assert_eq!(Vec::from_iter(world.jobs.environments().unwrap()), ["fa"]);
}

#[test]
fn task_has_placeholders_instead_of_the_shell_code() {
    let mut world = World::new(&[2]);
    world.submit("fit", "ok 900", |spec| slurm(spec).ntasks = Some(1));
    world.run(2);
    let size = sizes::of(world.serving("fit")[0]);
    assert!(size < 8000, "{size}");
}

#[test]
fn exclusive_script_gets_all_gpus_of_an_agent_in_its_partition() {
    let mut world = World::new(&[2, 2]);
    for (id, partitions) in [("a1", "short"), ("a2", "{long,gpu}")] {
        let agent = world.agent(id);
        agent.total += &Resources::parse("gpus:2", "*").unwrap();
        agent.attributes = [("partition".to_owned(), partitions.to_owned())].into();
    }
    world.run(1);
    world.submit("fit", "ok 900", |spec| {
        (spec.gpus, spec.constraints) = (1, vec!["partition == gpu".to_owned()]);
        slurm(spec).all_cpus = true;
    });
    world.run(3);
    assert_eq!(world.places("fit"), ["a2"]);
    let resources = crate::task::resources_of(world.serving("fit")[0]);
    assert_eq!(resources.gpus().to_string(), "2");
}
