//! Converts a pod to a service with sidecars. The first container with an endpoint becomes the main
//! one. Each container is rewritten as an app, so that both are converted by the same rules.

use serde_json::{Value, json};

use crate::app::{self, set};
use crate::source::Source;
use crate::{Job, Service, pod_volumes, ports};

/// The fields of a converted app that a sidecar has too.
const SIDECAR: [&str; 8] = [
    "command", "image", "args", "cpus", "mem", "env", "secrets", "files",
];
/// Fields of an app, and the fields of the pod that they were rewritten from.
const FROM_POD: [(&str, &str); 11] = [
    ("secrets", "secrets"),
    ("labels", "labels"),
    ("networks", "networks"),
    ("instances", "scaling.instances"),
    ("upgradeStrategy", "scheduling.upgrade"),
    ("unreachableStrategy", "scheduling.unreachableStrategy"),
    ("killSelection", "scheduling.killSelection"),
    ("backoffFactor", "scheduling.backoff.backoffFactor"),
    ("maxLaunchDelaySeconds", "scheduling.backoff.maxLaunchDelay"),
    (
        "acceptedResourceRoles",
        "scheduling.placement.acceptedResourceRoles",
    ),
    ("constraints", "scheduling.placement.constraints"),
];
/// The same for the fields of a container.
const FROM_CONTAINER: [(&str, &str); 7] = [
    ("cpus", "resources.cpus"),
    ("mem", "resources.mem"),
    ("cmd", "exec.command.shell"),
    ("env", "environment"),
    ("fetch", "artifacts"),
    ("healthChecks[0]", "healthCheck"),
    ("container.docker", "image"),
];

/// An endpoint, as a port of an app.
struct Endpoint {
    port: Value,
    /// Its path in the pod.
    path: String,
}

pub(crate) fn convert(mut pod: Source<'_>, id: &str, name: &str) -> Option<Service> {
    let mut containers = pod.objects("containers");
    if containers.is_empty()
        || !containers
            .iter()
            .all(|it| it.has("exec") || it.has("image"))
    {
        pod.reject("every container of a pod needs 'exec' or 'image'");
        return None;
    }
    let main = containers
        .iter()
        .position(|it| it.has("endpoints"))
        .unwrap_or(0);
    let networks = pod.list("networks");
    let is_host = networks
        .first()
        .is_none_or(|network| network["mode"] == "host");
    let volumes = pod_volumes::convert(&mut pod, &mut containers);
    let endpoints = endpoints(&mut containers, is_host);
    let common = common(&mut pod, &mut containers, main);
    let mut containers: Vec<_> = containers.into_iter().zip(volumes.secrets).collect();
    let (mut container, files) = containers.remove(main);
    container.take("name");
    let mut fields = as_app(&mut container, &common, &endpoints, files);
    let ports: Vec<Value> = endpoints.iter().map(|it| it.port.clone()).collect();
    let ports_field = if is_host {
        fields.insert("portDefinitions".to_owned(), ports.into());
        "portDefinitions"
    } else {
        app::set_in(&mut fields, "container", "portMappings", ports);
        "container.portMappings"
    };
    set(&mut fields, "requirePorts", true);
    set(&mut fields, "networks", networks);
    settings(&mut pod, &mut fields);
    let mut labels = container.object("labels");
    for name in labels.names() {
        app::set_in(&mut fields, "labels", &name, labels.take(&name));
    }
    let mut service = convert_app(&container, fields, id, name);
    for (index, endpoint) in endpoints.iter().enumerate() {
        container.move_notes(&format!("{ports_field}[{index}]"), &endpoint.path);
    }
    let job = &mut service.fields;
    set(job, "volumes", volumes.shared);
    let sidecars = containers.into_iter();
    let sidecars: Vec<Value> = sidecars
        .map(|(it, files)| sidecar(it, &common, files, id, job))
        .collect();
    if !sidecars.is_empty() {
        let text = "the sidecars start before the main container, must keep running, and share one \
                    limit of CPUs and memory with it";
        pod.note("containers", text);
    }
    if !endpoints.is_empty() {
        pod.note(
            "containers",
            "ports are in $PORT_NAME instead of $ENDPOINT_NAME",
        );
    }
    set(job, "sidecars", sidecars);
    Some(service)
}

/// Converts a rewritten container, and reports its notes under the names that the pod uses.
fn convert_app(container: &Source<'_>, fields: Job, id: &str, name: &str) -> Service {
    let service = app::convert(container.rewritten(fields), id, name);
    for (field, path) in FROM_POD {
        container.move_notes(field, path);
    }
    for (field, path) in FROM_CONTAINER {
        container.move_notes(field, &container.path_of(path));
    }
    service
}

/// Returns the fields that all containers get. A job has one user and one grace period.
fn common(pod: &mut Source<'_>, containers: &mut [Source<'_>], main: usize) -> Job {
    let default = pod.text("user");
    let users = containers
        .iter_mut()
        .map(|it| it.text("user").or_else(|| default.clone()));
    let users: Vec<Option<String>> = users.collect();
    let user = users.get(main).cloned().flatten();
    for (container, _) in containers
        .iter()
        .zip(&users)
        .filter(|(_, own)| **own != user)
    {
        let text = "not translated: a sidecar runs as the user of the main container";
        container.note("user", text);
    }
    let periods = containers.iter_mut();
    let periods = periods.filter_map(|it| it.object("lifecycle").number("killGracePeriodSeconds"));
    let mut common = Job::new();
    set(
        &mut common,
        "taskKillGracePeriodSeconds",
        periods.reduce(f64::max),
    );
    set(&mut common, "user", user);
    set(&mut common, "secrets", pod.take("secrets"));
    set(
        &mut common,
        "env",
        pod.take("environment").filter(Value::is_object),
    );
    common
}

/// Converts a container to a sidecar, and adds its settings that only a job has to `job`.
fn sidecar(
    mut container: Source<'_>,
    common: &Job,
    files: Vec<Value>,
    id: &str,
    job: &mut Job,
) -> Value {
    let name = container.text("name");
    container.unsupported("healthCheck", "add 'health' to the sidecar");
    container.unsupported("artifacts", "a sidecar cannot fetch files");
    container.unsupported("labels", "a sidecar has no labels");
    let mut fields = as_app(&mut container, common, &[], files);
    fields.insert("ports".to_owned(), json!([]));
    let mut sidecar = convert_app(&container, fields, id, "sidecar").fields;
    set(job, "force_pull", sidecar.remove("force_pull"));
    if let Some(login) = sidecar.remove("image_secret")
        && *job.entry("image_secret").or_insert_with(|| login.clone()) != login
    {
        let text = "not translated: all containers use the job's 'image_secret'";
        container.note("image.pullConfig", text);
    }
    let disks = [job.get("disk"), sidecar.get("disk")].into_iter().flatten();
    let disk = disks
        .filter_map(Value::as_f64)
        .reduce(|one, other| one + other);
    set(job, "disk", disk);
    if sidecar.contains_key("gpus") {
        container.note("resources.gpus", "not translated: a sidecar has no GPUs");
    }
    sidecar.retain(|field, _| SIDECAR.contains(&field.as_str()));
    set(&mut sidecar, "name", name);
    sidecar.into()
}

fn endpoints(containers: &mut [Source<'_>], is_host: bool) -> Vec<Endpoint> {
    let mut endpoints = Vec::new();
    for mut source in containers.iter_mut().flat_map(|it| it.objects("endpoints")) {
        let mut port = Job::new();
        set(&mut port, "name", source.take("name"));
        set(&mut port, "labels", source.take("labels"));
        let protocols = source.texts("protocol").join(",");
        set(
            &mut port,
            "protocol",
            Some(protocols).filter(|it| !it.is_empty()),
        );
        if is_host {
            set(&mut port, "port", source.take("hostPort"));
        } else {
            // Unlike an app, a pod gets no port on the agent by default, even on the bridge.
            if !source.has("hostPort") {
                source.note("", ports::PUBLISHED);
            }
            set(
                &mut port,
                "hostPort",
                source.take("hostPort").unwrap_or(json!(0)),
            );
            set(&mut port, "containerPort", source.take("containerPort"));
        }
        endpoints.push(Endpoint {
            port: port.into(),
            path: source.path_of(""),
        });
    }
    endpoints
}

/// Rewrites the fields of one container as those of an app. `files` are its secret volumes.
fn as_app(
    container: &mut Source<'_>,
    common: &Job,
    endpoints: &[Endpoint],
    files: Vec<Value>,
) -> Job {
    let mut app = common.clone();
    let mut resources = container.object("resources");
    for field in ["cpus", "mem", "disk", "gpus"] {
        set(&mut app, field, resources.take(field));
    }
    let mut exec = container.object("exec");
    let mut command = exec.object("command");
    set(&mut app, "cmd", command.take("shell"));
    set(&mut app, "args", command.take("argv"));
    let mut image = container.object("image");
    image.ignore_default("kind", &[json!("DOCKER")]);
    let docker = json!({"image": image.take("id"), "forcePullImage": image.take("forcePull"),
        "pullConfig": image.take("pullConfig")});
    set(
        &mut app,
        "container",
        json!({"type": "MESOS", "docker": docker}),
    );
    app::set_in(&mut app, "container", "volumes", files);
    let mut environment = container.object("environment");
    for name in environment.names() {
        app::set_in(&mut app, "env", &name, environment.take(&name));
    }
    set(&mut app, "fetch", container.take("artifacts"));
    if container.has("healthCheck") {
        let check = health_check(container.object("healthCheck"), endpoints);
        set(&mut app, "healthChecks", vec![check]);
    }
    app
}

fn health_check(mut source: Source<'_>, endpoints: &[Endpoint]) -> Value {
    let mut check = Job::new();
    for protocol in ["http", "tcp"] {
        if source.has(protocol) {
            let mut probe = source.object(protocol);
            let endpoint = probe.text("endpoint").unwrap_or_default();
            let index = endpoints
                .iter()
                .position(|it| it.port["name"] == endpoint.as_str());
            set(&mut check, "portIndex", index.unwrap_or(endpoints.len()));
            set(&mut check, "path", probe.take("path"));
            set(
                &mut check,
                "protocol",
                probe.text("scheme").unwrap_or(protocol.to_owned()),
            );
        }
    }
    if source.has("exec") {
        let mut exec = source.object("exec");
        let mut command = exec.object("command");
        let argv = command.texts("argv");
        let words = Vec::from_iter(argv.iter().map(|word| caprock_model::shell::quote(word)));
        let shell = command.text("shell").unwrap_or_else(|| words.join(" "));
        set(&mut check, "protocol", "COMMAND");
        set(&mut check, "command", json!({ "value": shell }));
    }
    // The timers have the same names in apps.
    for name in source.names() {
        set(&mut check, &name, source.take(&name));
    }
    check.into()
}

/// Adds the settings of the whole pod to the app of its main container.
fn settings(pod: &mut Source<'_>, app: &mut Job) {
    set(app, "labels", pod.take("labels"));
    set(app, "role", pod.take("role"));
    let mut scaling = pod.object("scaling");
    scaling.ignore_default("kind", &[json!("fixed")]);
    set(app, "instances", scaling.take("instances"));
    let mut scheduling = pod.object("scheduling");
    set(app, "upgradeStrategy", scheduling.take("upgrade"));
    set(
        app,
        "unreachableStrategy",
        scheduling.take("unreachableStrategy"),
    );
    set(app, "killSelection", scheduling.take("killSelection"));
    let mut backoff = scheduling.object("backoff");
    set(app, "backoffSeconds", backoff.take("backoff"));
    set(app, "backoffFactor", backoff.take("backoffFactor"));
    set(app, "maxLaunchDelaySeconds", backoff.take("maxLaunchDelay"));
    let mut placement = scheduling.object("placement");
    set(
        app,
        "acceptedResourceRoles",
        placement.take("acceptedResourceRoles"),
    );
    let constraints = placement.list("constraints").into_iter().map(|constraint| {
        let words = ["fieldName", "operator", "value"].map(|field| constraint[field].clone());
        words
            .into_iter()
            .filter(|word| !word.is_null())
            .collect::<Value>()
    });
    set(app, "constraints", constraints.collect::<Vec<_>>());
    // These resources were for Mesos' executor. A job adds what its own needs.
    pod.take("executorResources");
    pod.take("version");
}
