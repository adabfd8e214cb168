//! The fields of a job file with their forms and log revisions, and the JSON Schema that is
//! generated from them.
//!
//! The schema accepts every form that the parser accepts. It also accepts some values that
//! [`crate::check`] rejects, because only that module knows the rules between fields.

use caprock_registry::{
    JOB_ROUTES_REVISION as R6, JOBS_REVISION as R2, JOBS_SCHEMA_2_REVISION as R5,
    TEAMS_REVISION as R7,
};
use serde_json::{Map, Value, json};

use crate::spec::{Health, Service, Spec};
use Form::*;

/// How the value of a field is written.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Form {
    Text,
    Flag,
    Count,
    Signed,
    Cpus,
    Size,
    Duration,
    Port,
    /// A list of this form, or a single value.
    List(&'static Form),
    /// A map from names to values of this form.
    Named(&'static Form),
    /// A map with the fields of the named schema definition.
    Fields(&'static str),
    Either(&'static Form, &'static Form),
}

/// A field's name, the first log revision whose members understand it, its form and its
/// description.
pub(crate) type Field = (&'static str, u32, Form, &'static str);

/// YAML 1.2 reads these as text, but the parser also accepts them as booleans.
const FLAG: &str = "([Yy](es|ES)?|[Nn][Oo]?|[Oo](n|N|ff|FF)|[Tt](rue|RUE)|[Ff](alse|ALSE))";
const TEXTS: Form = List(&Text);
/// A map, or a list of `NAME=value`.
const PAIRS: Form = Either(&Named(&Text), &TEXTS);
const ENV: Form = Either(&Named(&Either(&Text, &Fields("Template"))), &TEXTS);
const FILES: Form = Named(&Either(&Text, &Fields("File")));

#[rustfmt::skip]
pub(crate) const JOB: &[Field] = &[
    ("name", R2, Text, "Letters, digits, '-' and '_'."),
    ("command", R2, TEXTS, "A shell command, or a program and its arguments as a list."),
    ("image", R2, Text, "The container image, such as debian:13."),
    ("user", R2, Text, "The user that runs the tasks. The default is the submitter."),
    ("cpus", R2, Cpus, "CPUs per task, such as 2, 0.5 or 500m."),
    ("mem", R2, Size, "Memory per task, in MB or with a unit."),
    ("disk", R2, Size, "Disk space per task, in MB or with a unit."),
    ("gpus", R2, Count, "GPUs per task."),
    ("ports", R2, Count, "The number of unnamed ports, available as $PORT0, $PORT1."),
    ("count", R2, Count, "The number of tasks of a batch job, or of instances of a service."),
    ("env", R2, ENV, "Environment variables: text or a template."),
    ("fetch", R2, List(&Either(&Text, &Fields("Fetch"))), "URIs to download into the sandbox."),
    ("labels", R2, PAIRS, "Labels of the tasks."),
    ("priority", R2, Signed, "Higher values go first."),
    ("retries", R2, Count, "The number of retries for a failed task."),
    ("backoff", R2, Duration, "The delay before the first retry. It doubles with each failure."),
    ("time_limit", R2, Duration, "A task that runs longer fails."),
    ("duration", R2, Duration, "The expected run time of a task, used to order the queue."),
    ("lost_after", R2, Duration,
        "A task is replaced after this long without contact with its agent."),
    ("after", R2, TEXTS, "Jobs that must succeed first. NAME:any only has to finish."),
    ("schedule", R2, Text, "A cron expression, such as '0 3 * * *'."),
    ("time_zone", R2, Text, "The time zone of the schedule. The default is UTC."),
    ("overlap", R2, Flag, "Starts a scheduled run even if the previous one has not finished."),
    ("service", R2, Either(&Flag, &Fields("Service")), "Keeps the tasks running."),
    ("args", R5, TEXTS, "Arguments for the entrypoint of the image."),
    ("named_ports", R5, Named(&Port), "Ports of the agent, in order, available as $PORT_NAME."),
    ("stop_grace", R5, Duration, "The time between the stop signal and SIGKILL."),
    ("max_running", R5, Count, "The maximum number of tasks of a batch job that run concurrently."),
    ("constraints", R5, TEXTS, "Conditions on the agent, such as 'rack == r1, r2'."),
    ("spread", R5, Text, "The agent attribute over whose values the tasks are distributed."),
    ("one_per_agent", R5, Flag, "Never runs two tasks of the job on one agent."),
    ("every_agent", R5, Flag, "Runs one instance of a service on each suitable agent."),
    ("team", R7, Text, "The team that owns the job. The default is the selected team."),
    ("role", R5, Text, "The role whose share and quota the tasks use; by default the team's."),
    ("secrets", R5, PAIRS, "Environment variables, each with the name of its secret."),
    ("image_secret", R5, Text, "The secret with the Docker configuration for pulling the image."),
    ("files", R5, FILES, "Files by path: text, a secret or a template."),
    ("volumes", R5, List(&Fields("Volume")), "Persistent volumes and directories of the host."),
    ("network", R5, Text, "host (the default), bridge, or the name of a CNI network."),
    ("container_ports", R5, Named(&Count), "The ports in the container that named ports map to."),
    ("stop_signal", R5, Text, "The signal that stops a task instead of SIGTERM, such as SIGINT."),
    ("force_pull", R6, Flag, "Asks the registry for the image each time that a task starts."),
    ("image_user", R6, Flag, "Runs the tasks as the USER of the image, which may be root."),
    ("resource_pool", R6, Text, "reserved or unreserved: the only resources that the tasks use."),
    ("port_variables", R6, PAIRS, "Further variables for ports, such as {PORT: http}."),
    ("sidecars", R6, List(&Fields("Sidecar")), "Containers that start before each task."),
    ("gang", R6, Flag, "Starts all tasks together or not at all, and retries them together."),
    ("preemptible", R6, Flag, "Lets the tasks borrow idle resources and be evicted."),
    ("work_dir", R7, Text, "The directory in which the command starts, instead of the sandbox."),
    ("output", R7, Text, "The file to which standard output and standard error are appended."),
    ("ends_with_rank_0", R7, Flag,
        "The result of task 0 is the result of the gang, and stops the other tasks."),
    ("identity", R7, Either(&Flag, &Fields("Identity")),
        "Gives each task a short-lived token that names its team, job and task."),
];

#[rustfmt::skip]
pub(crate) const SIDECAR: &[Field] = &[
    ("name", R6, Text, "A letter, followed by letters, digits, '-' and '_'."),
    ("command", R6, TEXTS, "A shell command, or a program and its arguments as a list."),
    ("image", R6, Text, "The container image."),
    ("args", R6, TEXTS, "Arguments for the entrypoint of the image."),
    ("cpus", R6, Cpus, "CPUs, in addition to those of the task."),
    ("mem", R6, Size, "Memory, in addition to that of the task."),
    ("env", R6, ENV, "Environment variables: text or a template."),
    ("secrets", R6, PAIRS, "Environment variables, each with the name of its secret."),
    ("files", R6, FILES, "Files by path."),
    ("health", R6, Fields("Health"), "The next container starts when this check has passed."),
    ("init", R6, Flag, "The next container starts when this one has exited with 0."),
];

#[rustfmt::skip]
const ROUTE: &[Field] = &[
    ("host", R6, Text, "The host name of HTTP requests."),
    ("path", R6, Text, "The path prefix of HTTP requests, such as /api."),
    ("strip_path", R6, Flag, "Removes the prefix before a request is forwarded."),
    ("tcp", R6, Count, "The port on which proxies accept TCP connections for the service."),
    ("port", R6, Text, "The named port that receives the traffic instead of the first port."),
    ("protocol", R7, Text, "What the instances speak: http, https, or h2c, which is also grpc."),
    ("ca", R7, Text, "The PEM text of the CAs that issue the certificates of HTTPS instances."),
    ("server_name", R7, Text, "The name in the instances' certificates, if it is not the host."),
    ("insecure_skip_verify", R7, Flag, "Accepts any certificate from HTTPS instances."),
];

#[rustfmt::skip]
pub(crate) const SERVICE: &[Field] = &[
    ("health", R2, Fields("Health"),
        "The health check. Without one, a running instance is healthy."),
    ("parallel", R2, Count, "The number of instances that an update replaces at a time."),
    ("stop_first", R2, Flag, "Stops an old instance before its replacement starts."),
    ("min_healthy_time", R5, Duration,
        "How long a new instance must stay healthy to count as ready."),
    ("progress_deadline", R5, Duration, "An update without progress for this long is rolled back."),
    ("stop_delay", R5, Duration, "The time between leaving service discovery and being stopped."),
    ("canaries", R5, Count, "An update starts this many instances, then waits to be promoted."),
    ("auto_promote", R7, Flag, "Promotes the canaries as soon as all of them are ready."),
    ("keep_count", R7, Flag, "An update keeps the current number of instances and ignores count."),
    ("routes", R6, List(&Either(&Text, &Fields("Route"))), "What proxies send to the service."),
];

#[rustfmt::skip]
pub(crate) const HEALTH: &[Field] = &[
    ("http", R2, Text, "A path that must respond with 2xx or 3xx."),
    ("tls", R7, Flag, "Requests the path over HTTPS, without verifying the certificate."),
    ("tcp", R2, Flag, "The port must accept connections."),
    ("command", R2, Text, "A shell command that must exit with 0."),
    ("interval", R2, Duration, "The time between two checks."),
    ("timeout", R2, Duration, "A check that takes longer fails."),
    ("grace", R2, Duration, "Failures are ignored for this long, or until the first success."),
    ("failures", R2, Count,
        "The number of consecutive failures after which an instance is replaced."),
    ("port", R5, Text, "The name or number of the port to check instead of the first port."),
    ("restart", R7, Flag, "With false, an instance that fails the check only gets no traffic."),
];

#[rustfmt::skip]
const FETCH: &[Field] = &[
    ("uri", R2, Text, "The URI of a file or an archive."),
    ("executable", R5, Flag, "Makes the file executable."),
    ("sha256", R5, Text, "The task fails unless the file has this checksum."),
    ("destination", R7, Text, "The file in the sandbox, or a directory if it ends with '/'."),
];

#[rustfmt::skip]
const IDENTITY: &[Field] = &[
    ("audiences", R7, PAIRS, "The audiences of tokens for outside services, by file name."),
    ("ttl", R7, Duration, "How long a token is valid. The default is 10 minutes."),
    ("all_teams", R7, Flag, "Lets the tasks discover the services of all teams."),
];

#[rustfmt::skip]
const VOLUME: &[Field] = &[
    ("path", R5, Text, "The path in the sandbox, or the absolute path in the container."),
    ("name", R5, Text, "Identifies a persistent volume across the versions of a service."),
    ("size", R5, Size, "The size of a persistent volume, in MB or with a unit."),
    ("host_path", R5, Text, "An existing absolute path on the agent."),
    ("read_only", R5, Flag, "Prevents writes to a directory of the host."),
];

#[rustfmt::skip]
const TEMPLATE: Field =
    ("template", R7, Text, "Text with placeholders such as {{ port.http }} or {{ secret.NAME }}.");

#[rustfmt::skip]
const FILE: &[Field] = &[("secret", R5, Text, "The secret that holds the contents."), TEMPLATE];

/// The fields that [`Form::Fields`] refers to, by the name of their definition.
pub(crate) const DEFINITIONS: &[(&str, &[Field])] = &[
    ("Job", JOB),
    ("Service", SERVICE),
    ("Health", HEALTH),
    ("Sidecar", SIDECAR),
    ("Route", ROUTE),
    ("Fetch", FETCH),
    ("Volume", VOLUME),
    ("Identity", IDENTITY),
    ("File", FILE),
    ("Template", &[TEMPLATE]),
];

/// Returns the JSON Schema of one document of a job file. It uses draft 7, which editors support.
pub fn json_schema() -> Value {
    let mut job = definition(JOB, &["name"], &json!(Spec::new("", "")));
    job["anyOf"] = json!([{"required": ["command"]}, {"required": ["image"]}]);
    let mut file = definition(FILE, &[], &Value::Null);
    file["oneOf"] = json!([{"required": ["secret"]}, {"required": ["template"]}]);
    let one = Fields("Job").schema();
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Caprock job file",
        "description": "A job or a list of jobs. Generated by `caprock job schema`.",
        "anyOf": [one, {"type": "array", "items": one}, {"type": "null"}],
        "definitions": {
            "Job": job,
            "Service": definition(SERVICE, &[], &json!(Service::default())),
            "Health": definition(HEALTH, &[], &json!(Health::default())),
            "Sidecar": definition(SIDECAR, &["name"], &Value::Null),
            "Route": definition(ROUTE, &[], &Value::Null),
            "Fetch": definition(FETCH, &["uri"], &Value::Null),
            "Volume": definition(VOLUME, &["path"], &Value::Null),
            "Identity": definition(IDENTITY, &[], &Value::Null),
            "File": file,
            "Template": definition(&[TEMPLATE], &["template"], &Value::Null),
            "Text": {"type": ["string", "number", "boolean"]},
            "Flag": with_text("boolean", FLAG),
            "Count": with_text("integer", r"\+?[0-9]+"),
            "Signed": with_text("integer", "[-+]?[0-9]+"),
            "Cpus": with_text("number", r"[-+0-9.eE]+\s*m?"),
            "Size": with_text("number", r"[+0-9.]+\s*([KkMmGgTt][Ii]?[Bb]?)?"),
            "Duration": {
                "type": "string",
                "pattern": r"^\s*(([0-9]+-)?[0-9]+:[0-9]+:[0-9]+\s*|([+0-9.]+\s*[A-Za-z]+\s*)+)$",
                "examples": ["90s", "1h30m", "01:30:00"],
            },
            "Port": with_text("integer", r"(auto|\+?[0-9]+)"),
        },
    })
}

/// Builds a schema for a value of this type, or text that matches the pattern.
fn with_text(kind: &str, pattern: &str) -> Value {
    json!({"type": [kind, "string"], "pattern": format!(r"^\s*{pattern}\s*$")})
}

fn definition(fields: &[Field], required: &[&str], defaults: &Value) -> Value {
    let property = |(name, _, form, description): &Field| {
        let mut schema = json!({"description": description, "anyOf": form.or_null()});
        if let Some(default) = defaults.get(name).filter(|default| *default != "") {
            schema["default"] = default.clone();
        }
        ((*name).to_owned(), schema)
    };
    json!({
        "type": "object",
        "properties": fields.iter().map(property).collect::<Map<_, _>>(),
        "required": required,
        "additionalProperties": false,
    })
}

impl Form {
    fn schema(self) -> Value {
        let reference = |name: &str| json!({"$ref": format!("#/definitions/{name}")});
        match self {
            Text | Flag | Count | Signed | Cpus | Size | Duration | Port => {
                reference(&format!("{self:?}"))
            }
            Fields(name) => reference(name),
            Named(value) => {
                json!({"type": "object", "additionalProperties": {"anyOf": value.or_null()}})
            }
            List(_) | Either(..) => json!({"anyOf": self.alternatives()}),
        }
    }

    fn alternatives(self) -> Vec<Value> {
        match self {
            List(item) => {
                let list = json!({"type": "array", "items": {"anyOf": item.or_null()}});
                [item.alternatives(), vec![list]].concat()
            }
            Either(one, other) => [one.alternatives(), other.alternatives()].concat(),
            _ => vec![self.schema()],
        }
    }

    /// Returns the schemas of this form and of null, because in YAML a name without a value is
    /// null.
    fn or_null(self) -> Vec<Value> {
        [self.alternatives(), vec![json!({"type": "null"})]].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Serde lists the fields of a strict type when it meets an unknown one.
    #[test]
    fn nested_definitions_have_the_fields_of_the_parser() {
        for (field, value, fields) in [
            ("fetch", json!([{"?": 1}]), FETCH),
            ("volumes", json!([{"?": 1}]), VOLUME),
            ("service", json!({"routes": [{"?": 1}]}), ROUTE),
            ("identity", json!({"?": 1}), IDENTITY),
            ("files", json!({"a": {"?": 1}}), FILE),
            ("env", json!({"a": {"?": 1}}), &[TEMPLATE]),
        ] {
            let error = crate::read(json!({ field: value }))
                .unwrap_err()
                .to_string();
            let expected: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
            let names: Vec<&str> = fields.iter().map(|(name, ..)| *name).collect();
            assert_eq!(names, expected, "{error}");
        }
    }
}
