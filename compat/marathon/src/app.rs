//! Converts one app to a service.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::ports::Ports;
use crate::routes::Routes;
use crate::source::{Source, text_of};
use crate::variables::Variables;
use crate::{Job, Service, container, health, placement, ports};

pub(crate) const DEPENDENCIES: &str =
    "to make a service wait for another one, name that one in 'after' in the converted file";

/// Fields of Marathon's responses that describe the state of an app, not its definition.
const STATUS: [&str; 12] = [
    "version",
    "versionInfo",
    "deployments",
    "tasks",
    "tasksStaged",
    "tasksRunning",
    "tasksHealthy",
    "tasksUnhealthy",
    "taskStats",
    "tasksStats",
    "lastTaskFailure",
    "readinessCheckResults",
];
const ARCHIVES: [&str; 7] = [".tar", ".tgz", ".gz", ".tbz2", ".bz2", "xz", ".zip"];

/// The names of Caprock's secrets, by the aliases that the app uses for them.
pub(crate) type Secrets = BTreeMap<String, String>;

/// Sets a field unless its value is null or an empty list or map.
pub(crate) fn set(job: &mut Job, field: &str, value: impl Into<Value>) {
    let value = value.into();
    if !value.is_null() && value != json!([]) && value != json!({}) {
        job.insert(field.to_owned(), value);
    }
}

/// Sets one entry of a map such as `env`.
pub(crate) fn set_in(job: &mut Job, field: &str, key: &str, value: impl Into<Value>) {
    job.entry(field).or_insert_with(|| json!({}))[key] = value.into();
}

pub(crate) fn seconds(seconds: f64) -> String {
    format!("{seconds}s")
}

pub(crate) fn convert(mut app: Source<'_>, id: &str, name: &str) -> Service {
    let mut job = Job::new();
    set(&mut job, "name", name);
    set(&mut job, "user", app.text("user"));
    let count = resources(&mut app, &mut job);
    let secrets = secrets(&mut app);
    environment(&mut app, &secrets, &mut job);
    fetch(&mut app, &mut job);
    placement::convert(&mut app, &mut job);

    let mut container = app.object("container");
    let mut docker = container.object("docker");
    let ports = ports::read(&mut app, &mut container, &mut docker, &mut job);
    let routes = labels(&mut app, &ports, &mut job);
    container::convert(container, docker, &secrets, &mut job);
    let mut service = rollout(&mut app, count);
    let check = health::read(&mut app, &ports);
    let needs_names = check.as_ref().is_some_and(health::Check::needs_port_name);
    let needs_names = needs_names || routes.needs_names;
    let mut variables = Variables::new(id, &ports, ports.write(needs_names, &mut job), &job);
    routes.write(&ports, variables.has_port_names, &mut service);
    if let Some(check) = check {
        check.write(&mut variables, &mut service);
    }
    command(&mut app, &variables, &mut job);
    job.insert("service".to_owned(), service.into());
    lifecycle(&mut app, &mut job);
    warn(&app, &job);
    for field in STATUS {
        app.take(field);
    }
    Service {
        fields: job,
        port_order: ports.all.into_iter().map(|port| port.name).collect(),
    }
}

/// Converts the app's resources, and returns its number of instances.
fn resources(app: &mut Source<'_>, job: &mut Job) -> u32 {
    for (field, default, least) in [("cpus", 1.0, 0.01), ("mem", 128.0, 1.0)] {
        let mut amount = app.number(field).unwrap_or(default);
        if amount < least {
            amount = if field == "cpus" { least } else { default };
            app.note(
                field,
                format!("raised to {amount}: a job needs at least {least}"),
            );
        }
        set(job, field, amount);
    }
    set(job, "disk", app.number("disk").filter(|mb| *mb > 0.0));
    set(job, "gpus", app.integer("gpus").filter(|n: &u32| *n > 0));
    let count = app.integer("instances").unwrap_or(1);
    set(job, "count", count);
    count
}

fn secrets(app: &mut Source<'_>) -> Secrets {
    let mut declared = app.object("secrets");
    let mut secrets = Secrets::new();
    for alias in declared.names() {
        if let Some(source) = declared.object(&alias).text("source") {
            let name = source.trim_start_matches('/').to_owned();
            let text = format!("the value is not copied: run 'caprock secret set {name}'");
            declared.note(&alias, text);
            secrets.insert(alias, name);
        }
    }
    secrets
}

/// Resolves the `secret` field of an object.
pub(crate) fn secret(user: &mut Source<'_>, secrets: &Secrets) -> Option<String> {
    let alias = user.text("secret")?;
    if !secrets.contains_key(&alias) {
        user.note(
            "secret",
            format!("not translated: 'secrets' has no '{alias}'"),
        );
    }
    secrets.get(&alias).cloned()
}

fn environment(app: &mut Source<'_>, secrets: &Secrets, job: &mut Job) {
    let mut env = app.object("env");
    for name in env.names() {
        let value = env.take(&name).unwrap_or_else(|| "".into());
        if let Some(text) = text_of(&value) {
            set_in(job, "env", &name, text);
        } else if let Some(secret) = secret(&mut env.child(&name, value), secrets) {
            set_in(job, "secrets", &name, secret);
        }
    }
}

/// Copies the labels, except those of marathon-lb that become routes.
fn labels(app: &mut Source<'_>, ports: &Ports, job: &mut Job) -> Routes {
    let mut labels = app.object("labels");
    let routes = Routes::read(&mut labels, ports);
    for name in labels.names() {
        if name.starts_with("HAPROXY_") {
            labels.note(
                &name,
                "copied, but it has no effect: configure this in the proxy",
            );
        }
        set_in(job, "labels", &name, labels.text(&name).unwrap_or_default());
    }
    routes
}

fn fetch(app: &mut Source<'_>, job: &mut Job) {
    let (mut fetched, mut uris) = (Vec::new(), Vec::new());
    for mut artifact in app.objects("fetch") {
        let Some(uri) = artifact.text("uri") else {
            artifact.reject("it has no 'uri'");
            continue;
        };
        let is_executable = artifact.flag("executable") == Some(true);
        let destination = destination(&mut artifact, &uri, is_executable);
        artifact.unsupported("cache", "each task downloads the file");
        let mut options = Job::new();
        set(&mut options, "executable", is_executable.then_some(true));
        set(&mut options, "destination", destination);
        fetched.push(if options.is_empty() {
            json!(uri)
        } else {
            set(&mut options, "uri", uri.as_str());
            options.into()
        });
        uris.push(uri);
    }
    // Responses of Marathon 1.4 list every URI in both fields.
    let others = app
        .texts("uris")
        .into_iter()
        .filter(|it| !uris.contains(it));
    fetched.extend(others.map(Value::from));
    set(job, "fetch", fetched);
}

/// Returns the name under which a job stores a download. A job never extracts such a file, while
/// Mesos extracts it into the sandbox if its name is that of an archive.
fn destination(artifact: &mut Source<'_>, uri: &str, is_executable: bool) -> Option<String> {
    let is_archive = |name: &str| !is_executable && ARCHIVES.iter().any(|end| name.ends_with(end));
    let extracts = artifact.flag("extract") != Some(false);
    let mut path = artifact.text("destPath");
    let is_outside =
        |path: &mut String| path.starts_with('/') || path.split('/').any(|it| it == "..");
    if path.take_if(is_outside).is_some() {
        let text = "not translated: a 'destination' must be a relative path in the sandbox";
        artifact.note("destPath", text);
    }
    let Some(path) = path else {
        let name = uri.rsplit('/').next().map(str::to_owned);
        return name.filter(|name| !extracts && is_archive(name));
    };
    if extracts && is_archive(&path) {
        if is_archive(uri) {
            let text = "not translated: the archive is extracted, but keeps the name in its URI";
            artifact.note("destPath", text);
            return None;
        }
        artifact.note(
            "destPath",
            "the archive is no longer extracted: do that in the command",
        );
    }
    Some(path)
}

fn command(app: &mut Source<'_>, variables: &Variables, job: &mut Job) {
    let args = app.texts("args");
    if let Some(command) = app.text("cmd") {
        if !args.is_empty() {
            app.note("args", "not translated: the app also has 'cmd'");
        }
        return set(job, "command", variables.for_task(app, &command));
    }
    variables.without_shell(job);
    match job.contains_key("image") {
        true => set(job, "args", args),
        false => set(job, "command", args),
    }
}

/// Returns the update settings of the service.
fn rollout(app: &mut Source<'_>, count: u32) -> Job {
    let mut service = Job::new();
    if !app.has("upgradeStrategy") {
        return service;
    }
    let mut strategy = app.object("upgradeStrategy");
    let share = |number: Option<f64>| number.unwrap_or(1.0).min(1.0) * f64::from(count);
    let healthy = share(strategy.number("minimumHealthCapacity")).ceil() as u32;
    let spare = share(strategy.number("maximumOverCapacity")).floor() as u32;
    // Marathon adds one instance if the settings allow neither adding nor removing any.
    let stops_first = spare == 0 && healthy < count;
    let parallel = if stops_first { count - healthy } else { spare };
    set(&mut service, "stop_first", stops_first.then_some(true));
    set(&mut service, "parallel", (parallel > 1).then_some(parallel));
    service
}

fn lifecycle(app: &mut Source<'_>, job: &mut Job) {
    let grace = app.number("taskKillGracePeriodSeconds");
    set(job, "stop_grace", grace.map(seconds));
    let backoff = app.number("backoffSeconds").filter(|it| *it != 1.0);
    set(job, "backoff", backoff.map(seconds));
    app.ignore_default("backoffFactor", &[json!(1.15), json!(2)]);
    app.unsupported("backoffFactor", "the delay doubles with each failure");
    app.ignore_default("maxLaunchDelaySeconds", &[json!(300), json!(3600)]);
    app.unsupported("maxLaunchDelaySeconds", "the delay grows to 5 minutes");
    app.ignore_default("killSelection", &[json!("YOUNGEST_FIRST")]);
    app.unsupported("killSelection", "scaling down stops the highest indexes");
    app.ignore_default("executor", &[json!("//cmd")]);
    app.unsupported("dependencies", DEPENDENCIES);

    let volumes = job.get("volumes").and_then(Value::as_array);
    let is_resident = volumes.is_some_and(|all| all.iter().any(|it| it.get("name").is_some()));
    if is_resident {
        // An instance with a persistent volume always waits for its agent.
        app.take("residency");
        app.ignore_default("unreachableStrategy", &[json!("disabled")]);
    }
    // Marathon replaces an unreachable instance, but `stop_first` alone would wait for its agent.
    let stops_first = job
        .get("service")
        .is_some_and(|it| it["stop_first"] == true);
    let failover = (stops_first && !is_resident).then(|| json!("1m"));
    match app.take("unreachableStrategy") {
        Some(Value::String(_)) if stops_first => {}
        Some(Value::String(_)) => {
            let text = "not translated: set a long 'lost_after' to keep unreachable instances";
            app.note("unreachableStrategy", text);
        }
        Some(strategy) => {
            let mut strategy = app.child("unreachableStrategy", strategy);
            let inactive = strategy.number("inactiveAfterSeconds");
            let inactive = inactive.filter(|it| *it > 0.0).map(|it| json!(seconds(it)));
            set(job, "lost_after", inactive.or(failover));
            strategy.ignore_default("expungeAfterSeconds", &[json!(0), json!(600)]);
            strategy.unsupported(
                "expungeAfterSeconds",
                "a replaced task is killed if it returns",
            );
        }
        None => set(job, "lost_after", failover),
    }
}

/// Adds notes for settings that were copied but behave differently without Marathon.
fn warn(app: &Source<'_>, job: &Job) {
    if job.contains_key("image_user") {
        let text = "not set, so the job runs as the image's user ('image_user'), which needs the \
                    permission to run jobs as root";
        app.note("user", text);
    } else if job.contains_key("image") && !job.contains_key("user") {
        let text = "not set, so the job runs as the user who submits it: add 'user: root' if the \
                    image needs that";
        app.note("user", text);
    }
    for (field, source) in [("command", "cmd"), ("args", "args"), ("env", "env")] {
        let text = job.get(field).map(Value::to_string).unwrap_or_default();
        if text.contains(".marathon.") || text.contains(".thisdcos.directory") {
            let text = "copied with a DNS name of Marathon: a converted app is NAME.jobs.caprock";
            app.note(source, text);
        }
    }
}
