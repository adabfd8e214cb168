//! The names that Kubernetes, Compose, Nomad and Marathon use for the fields of a job.

use super::schema::field_names;
use super::{Service, Spec};

/// A field, and its names elsewhere in lower case without separators.
const SYNONYMS: [(&str, &[&str]); 22] = [
    ("count", &["replicas", "instances", "scale", "completions"]),
    ("mem", &["memory", "ram", "memlimit", "memorymb"]),
    ("cpus", &["cpu", "cores"]),
    ("disk", &["storage", "ephemeraldisk", "ephemeralstorage"]),
    ("env", &["environment", "envvars", "variables"]),
    ("command", &["cmd", "entrypoint", "script", "run"]),
    ("after", &["dependson", "dependencies", "needs"]),
    ("schedule", &["cron", "periodic"]),
    ("retries", &["backofflimit", "maxretries"]),
    ("time_limit", &["timeout", "activedeadlineseconds"]),
    ("max_running", &["parallelism"]),
    ("max_failures", &["maxfailedindexes", "failfast"]),
    ("values", &["withitems", "matrix", "foreach"]),
    ("inputs", &["inputfrom"]),
    ("results", &["outputs"]),
    ("constraints", &["nodeselector", "affinity", "placement"]),
    ("fetch", &["uris", "artifact", "artifacts"]),
    (
        "work_dir",
        &["workdir", "workingdir", "workingdirectory", "cwd", "chdir"],
    ),
    ("output", &["stdout", "outputfile", "logfile"]),
    ("parallel", &["maxparallel", "maxsurge"]),
    ("http", &["path", "httpget", "url"]),
    (
        "health",
        &["healthcheck", "healthchecks", "check", "livenessprobe"],
    ),
];

/// Returns advice on a field that is not among the `known` ones at its place.
pub(crate) fn advice(name: &str, known: &[&str]) -> Option<String> {
    let plain = name.to_lowercase().replace(['_', '-'], "");
    let synonym = SYNONYMS.iter().find(|(_, all)| all.contains(&&*plain));
    let meant = synonym.map_or(name, |(field, _)| field);
    let is_top_level = known.contains(&"service");
    if known.contains(&meant) {
        Some(format!("did you mean '{meant}'?"))
    } else if is_top_level && field_names::<Service>().contains(&meant) {
        Some(format!("write '{meant}' below 'service:'"))
    } else if !is_top_level && field_names::<Spec>().contains(&meant) {
        Some(format!("write '{meant}' at the top level of the job"))
    } else if matches!(&*plain, "resources" | "limits" | "requests") {
        Some("write 'cpus' and 'mem' at the top level of the job".to_owned())
    } else if matches!(&*plain, "restart" | "restartpolicy") {
        Some("write 'service: true' to keep a task running, or set 'retries'".to_owned())
    } else {
        None
    }
}
