//! Turns a task with sidecars into a task group.
//!
//! The executor has the ID of the main task, and holds what must last until the last container has
//! exited: the ports, the network and the persistent volumes. Its label makes the agent start the
//! containers in order and end them together, so the runner only has to follow the main task.

use caprock_jobs::Index;
use caprock_jobs::spec::{Sidecar, Spec, Volume};
use caprock_model::job_task::{JobTask, JobTaskId, StartOrder};
use caprock_model::{Name, Quantities, Resources, Scalar, TaskId};
use caprock_proto::mesos::v1::offer::operation::LaunchGroup;
use caprock_proto::mesos::v1::volume::{Mode, Source, source};
use caprock_proto::mesos::v1::{
    self, ContainerInfo, ExecutorInfo, TaskGroupInfo, TaskInfo, container_info, executor_info,
};

use super::resources::select_scalars;
use super::templates::Values;
use super::{AssignedPorts, Place, Site, container, volumes};
use crate::job::Job;

/// The least CPUs and memory that an executor may have, and disk space for a job that names none.
const EXECUTOR: [(&str, f64); 3] = [("cpus", 0.01), ("mem", 32.0), ("disk", 32.0)];

fn quantities<const N: usize>(amounts: [(&str, f64); N]) -> Quantities {
    let amounts = amounts.map(|(name, amount)| (Name::from(name), Scalar::from_f64(amount)));
    amounts.into_iter().collect()
}

fn demand_of(sidecar: &Sidecar) -> Quantities {
    quantities([("cpus", sidecar.cpus), ("mem", sidecar.mem.0)])
}

/// Returns the resources that a job needs in addition to those of its main container.
pub(super) fn overhead(spec: &Spec) -> Quantities {
    match spec.sidecars.is_empty() {
        true => Quantities::new(),
        false => spec
            .sidecars
            .iter()
            .fold(quantities(EXECUTOR), |sum, it| sum + &demand_of(it)),
    }
}

/// Builds the group of a task that holds all of the group's `resources`, and its `volumes`. The
/// main task is the last one.
pub(crate) fn launch(
    (job, place, framework): (&Job, &Place, String),
    mut main: TaskInfo,
    resources: &Resources,
    volumes: Vec<v1::Resource>,
    site: Site<'_>,
) -> Option<LaunchGroup> {
    let spec = job.target(place.index).0;
    let ports = super::assign_ports(spec, resources);
    let values = Values {
        index: Index(spec.task_index(place.index)),
        ports: &ports,
        site,
    };
    let (mut shared, mut rest) = resources.partition(|entry| entry.name().as_str() == "ports");
    let mut take = |amounts: &Quantities| {
        let part = select_scalars(&rest, amounts)?;
        rest -= &part;
        Some(part)
    };
    shared += &take(&quantities(EXECUTOR))?;
    let mut tasks = Vec::new();
    for sidecar in &spec.sidecars {
        let resources = take(&demand_of(sidecar))?;
        tasks.push(sidecar_task(
            (spec, place),
            sidecar,
            &main,
            &resources,
            values,
        ));
    }
    let members = tasks.iter().chain([&main]);
    let order = StartOrder(members.map(|it| TaskId::from(&it.task_id)).collect());
    let executor = ExecutorInfo {
        r#type: Some(executor_info::Type::Default as i32),
        executor_id: main.task_id.value.clone().into(),
        framework_id: Some(framework.into()),
        resources: [shared.to_protos(), volumes].concat(),
        container: network(spec, &ports),
        labels: Some(order.encode(spec.team())),
        ..ExecutorInfo::default()
    };
    main.resources = rest.to_protos();
    main.container = Some(nested(Spec::clone(spec), &spec.volumes, values));
    main.discovery = (!ports.is_empty()).then(|| super::discovery(spec, &ports));
    main.executor = Some(executor.clone());
    tasks.push(main);
    let task_group = TaskGroupInfo { tasks };
    Some(LaunchGroup {
        executor,
        task_group,
    })
}

/// Builds the task of a sidecar, which takes its ID, its agent and its limits from the main task.
fn sidecar_task(
    (spec, place): (&Spec, &Place),
    sidecar: &Sidecar,
    main: &TaskInfo,
    resources: &Resources,
    values: Values<'_>,
) -> TaskInfo {
    let alone = spec.of_sidecar(sidecar);
    let facts = JobTask {
        is_init: sidecar.init,
        ..super::shared_facts(spec)
    };
    let mut info = TaskInfo {
        name: format!("{}.{}", spec.name, sidecar.name),
        task_id: JobTaskId::of_sidecar(&main.task_id.value, &sidecar.name).into(),
        agent_id: main.agent_id.clone(),
        resources: resources.to_protos(),
        command: Some(super::command(&alone, place.job, values)),
        container: Some(nested(alone.clone(), &spec.volumes, values)),
        health_check: sidecar
            .health
            .as_ref()
            .map(|it| super::health_check(&alone, it, values.ports)),
        labels: Some(facts.encode_sidecar()),
        max_completion_time: main.max_completion_time.filter(|_| sidecar.init),
        kill_policy: main.kill_policy,
        ..TaskInfo::default()
    };
    super::transfers::add_to_sidecar(&mut info, spec, sidecar);
    info
}

fn plain() -> ContainerInfo {
    ContainerInfo {
        r#type: container_info::Type::Mesos as i32,
        ..ContainerInfo::default()
    }
}

fn network(spec: &Spec, ports: &AssignedPorts) -> Option<ContainerInfo> {
    Some(ContainerInfo {
        network_infos: vec![container::network(spec, spec.own_network()?, ports)],
        ..plain()
    })
}

/// Builds a container that has the executor's network, and mounts the job's volumes from it.
fn nested(mut spec: Spec, shared: &[Volume], values: Values<'_>) -> ContainerInfo {
    (spec.network, spec.volumes) = (None, Vec::new());
    let mut info = container::info(&spec, values).unwrap_or_else(plain);
    let mounts = shared.iter().enumerate().filter_map(|(number, volume)| {
        let path = match (&volume.host_path, &volume.name) {
            (Some(_), _) => return container::mount(volume),
            (None, Some(_)) => volumes::sandbox_path(volume),
            (None, None) => format!("shared-{number}"),
        };
        let r#type = Some(source::sandbox_path::Type::Parent as i32);
        Some(v1::Volume {
            mode: Mode::Rw as i32,
            container_path: volume.path.clone(),
            source: Some(Source {
                r#type: Some(source::Type::SandboxPath as i32),
                sandbox_path: Some(source::SandboxPath { r#type, path }),
                ..Source::default()
            }),
            ..v1::Volume::default()
        })
    });
    // Files may be inside a volume, so they are mounted after it.
    info.volumes.splice(..0, mounts);
    info
}
