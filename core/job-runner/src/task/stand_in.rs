//! Describes a job from one of its tasks, after a restore has lost its definition.

use std::collections::BTreeMap;

use caprock_jobs::spec::{Megabytes, Route, Service, Sources, Spec, Volume};
use caprock_model::Resource;
use caprock_model::job_task::{JobTask, JobVolumeId};
use caprock_proto::mesos::v1::TaskInfo;

/// Every instance has a copy of the routes, so larger ones do not survive a restore.
const ROUTES_BYTES_MAX: usize = 8 * 1024;

/// Stores the routes of a service in its task, where a restore does not lose them.
pub(crate) fn add_routes(info: &mut TaskInfo, spec: &Spec) {
    if spec.routes().is_empty() {
        return;
    }
    let json = serde_json::json!(spec.routes()).to_string();
    let facts = JobTask {
        routes: (json.len() <= ROUTES_BYTES_MAX).then_some(json),
        ..JobTask::default()
    };
    let added = facts.encode(&BTreeMap::new()).unwrap_or_default();
    info.labels
        .get_or_insert_default()
        .labels
        .extend(added.labels);
}

/// Returns the owner, the resources, the volumes, the routes and the results of a task as a
/// [stand-in](Spec::is_stand_in).
pub(crate) fn stand_in(info: &TaskInfo, default_role: &str) -> Spec {
    let (facts, resources) = (
        JobTask::decode(info.labels.as_ref()),
        super::resources_of(info),
    );
    let mut allocations = info
        .resources
        .iter()
        .filter_map(|it| it.allocation_info.as_ref());
    let role = allocations.find_map(|it| it.role.clone());
    let ports = super::port_numbers(&resources.ports()).len();
    let saved = super::transfers::of(info).filter(|it| !it.results.is_empty());
    Spec {
        sources: saved.as_ref().map(|it| Sources {
            owner: it.owner.clone(),
            inputs: Vec::new(),
        }),
        results: saved.map(|it| it.results).unwrap_or_default(),
        user: info.command.as_ref().map_or("", |it| it.user()).to_owned(),
        role: role.filter(|it| it != default_role),
        cpus: resources.scalar("cpus").to_f64(),
        mem: Megabytes(resources.scalar("mem").to_f64()),
        ports: u32::try_from(ports).unwrap_or(u32::MAX),
        volumes: resources.iter().filter_map(volume).collect(),
        every_agent: facts.drains_last,
        service: facts.is_instance().then(|| Service {
            routes: facts.routes.as_deref().and_then(routes).unwrap_or_default(),
            ..Service::default()
        }),
        team: facts.team,
        ..Spec::new(&info.name, "")
    }
}

fn volume(resource: &Resource) -> Option<Volume> {
    let name = JobVolumeId::parse(resource.persistence_id()?)?.name;
    Some(Volume {
        path: name.to_owned(),
        name: Some(name.to_owned()),
        size: Some(Megabytes(resource.scalar()?.to_f64())),
        ..Volume::default()
    })
}

/// Validates the label like a submission, because earlier releases let a job set it.
fn routes(label: &str) -> Option<Vec<Route>> {
    let routes: Vec<Route> = serde_json::from_str(label).ok()?;
    let on_first_port = |route: &Route| Route {
        port: None,
        ..route.clone()
    };
    let probe = Spec {
        user: "nobody".to_owned(),
        ports: 1,
        service: Some(Service {
            routes: routes.iter().map(on_first_port).collect(),
            ..Service::default()
        }),
        ..Spec::new("probe", "true")
    };
    caprock_jobs::check(&probe).is_ok().then_some(routes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_gives_only_routes_that_could_be_submitted() {
        assert!(routes(r#"[{"host": "a.example.com", "port": "http"}, {"tcp": 80}]"#).is_some());
        for label in ["", "{}", r#"[{"host": "a`) || Host(`b"}]"#] {
            assert_eq!(routes(label), None, "{label}");
        }
    }
}
