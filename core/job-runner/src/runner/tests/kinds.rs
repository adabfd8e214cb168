//! No field is accepted without effect: each states what it does in each kind of job.
//!
//! A row has the name of a field, one letter for each kind, and the fields to set. `E` means that
//! the field has its effect, or that what it asks for holds anyway. `R` means that the job is
//! rejected, and `W` that it causes a warning.

use caprock_jobs::spec::schema::field_names;
use caprock_jobs::spec::{Health, Service, Sidecar, Spec};
use caprock_jobs::{check, warnings};
use serde_json::{Value, json};

type Rows = &'static [(&'static str, &'static str, &'static str)];

/// In a batch job, a gang, a schedule, a service, one on every agent, and one with volumes.
#[rustfmt::skip]
const JOB: Rows = &[
    ("name", "EEEEEE", r#"{"name":"b"}"#),
    ("command", "EEEEEE", r#"{"command":"y"}"#),
    ("image", "EEEEEE", r#"{"image":"i"}"#),
    ("user", "EEEEEE", r#"{"user":"you"}"#),
    ("cpus", "EEEEEE", r#"{"cpus":2}"#),
    ("mem", "EEEEEE", r#"{"mem":64}"#),
    ("disk", "EEEEEE", r#"{"disk":64}"#),
    ("gpus", "EEEEEE", r#"{"gpus":1}"#),
    ("ports", "EEEEEE", r#"{"ports":2}"#),
    ("count", "EEEERE", r#"{"count":3}"#),
    ("array", "ERERRR", r#"{"array":"1-2"}"#),
    ("env", "EEEEEE", r#"{"env":{"A":"b"}}"#),
    ("fetch", "EEEEEE", r#"{"fetch":"/a"}"#),
    ("labels", "EEEEEE", r#"{"labels":{"a":"b"}}"#),
    ("priority", "EEEEEE", r#"{"priority":1}"#),
    ("retries", "EEERRR", r#"{"retries":1}"#),
    ("backoff", "WWWEEE", r#"{"backoff":"1s"}"#),
    ("backoff", "EEERRR", r#"{"backoff":"1s","retries":1}"#),
    ("time_limit", "EEERRR", r#"{"time_limit":"1h"}"#),
    ("duration", "EEEWWW", r#"{"duration":"1h"}"#),
    ("lost_after", "EEEEEW", r#"{"lost_after":"1h"}"#),
    ("after", "EEEEEE", r#"{"after":"b"}"#),
    ("schedule", "EEERRR", r#"{"schedule":"@hourly"}"#),
    ("time_zone", "RRERRR", r#"{"time_zone":"UTC"}"#),
    ("overlap", "RRERRR", r#"{"overlap":true}"#),
    ("overlap", "EEERRR", r#"{"overlap":false}"#),
    ("service", "ERREEE", r#"{"service":{}}"#),
    ("args", "RRRRRR", r#"{"args":"-v"}"#),
    ("args", "EEEEEE", r#"{"args":"-v","image":"i","command":""}"#),
    ("named_ports", "EEEEEE", r#"{"named_ports":{"a":0}}"#),
    ("stop_grace", "EEEEEE", r#"{"stop_grace":"1s"}"#),
    ("max_running", "ERERRR", r#"{"max_running":1}"#),
    ("max_failures", "ERERRR", r#"{"max_failures":1,"count":3}"#),
    ("max_failures", "WRWRRR", r#"{"max_failures":3,"count":3}"#),
    ("values", "ERERRR", r#"{"values":["a","b"]}"#),
    ("constraints", "EEEEEE", r#"{"constraints":"a == b"}"#),
    ("spread", "EEEEWE", r#"{"spread":"rack"}"#),
    ("one_per_agent", "EEEEEE", r#"{"one_per_agent":true}"#),
    ("every_agent", "RRREER", r#"{"every_agent":true}"#),
    ("team", "EEEEEE", r#"{"team":"shop"}"#),
    ("role", "EEEEEE", r#"{"role":"ml"}"#),
    ("secrets", "EEEEEE", r#"{"secrets":{"A":"b"}}"#),
    ("image_secret", "RRRRRR", r#"{"image_secret":"a"}"#),
    ("image_secret", "EEEEEE", r#"{"image_secret":"a","image":"i"}"#),
    ("files", "EEEEEE", r#"{"files":{"a":"b"}}"#),
    ("volumes", "EEEEEE", r#"{"volumes":{"path":"a","host_path":"/a"}}"#),
    ("volumes", "RRRERE", r#"{"volumes":{"path":"a","name":"a","size":1}}"#),
    ("network", "EEEEEE", r#"{"network":"bridge"}"#),
    ("container_ports", "RRRRRR", r#"{"container_ports":{"a":80},"named_ports":{"a":0}}"#),
    ("stop_signal", "EEEEEE", r#"{"stop_signal":"int"}"#),
    ("force_pull", "RRRRRR", r#"{"force_pull":true}"#),
    ("force_pull", "EEEEEE", r#"{"force_pull":true,"image":"i"}"#),
    ("image_user", "RRRRRR", r#"{"image_user":true}"#),
    ("image_user", "EEEEEE", r#"{"image_user":true,"image":"i"}"#),
    ("resource_pool", "EREEEE", r#"{"resource_pool":"reserved"}"#),
    ("port_variables", "EEEEEE", r#"{"port_variables":{"A":"PORT0"}}"#),
    ("sidecars", "EEEEEE", r#"{"sidecars":[{"name":"a","command":"x"}]}"#),
    ("gang", "EEERRR", r#"{"gang":true}"#),
    ("preemptible", "EEERRR", r#"{"preemptible":true}"#),
    ("work_dir", "EEEEEE", r#"{"work_dir":"/a"}"#),
    ("output", "EEEEEE", r#"{"output":"a"}"#),
    ("ends_with_rank_0", "RERRRR", r#"{"ends_with_rank_0":true}"#),
    ("identity", "EEEEEE", r#"{"identity":true}"#),
    ("slurm", "EEEEEE", r#"{"slurm":{"ntasks":2}}"#),
    ("slurm", "EERRRR", r#"{"slurm":{"singleton":true}}"#),
    ("slurm", "EEERRR", r#"{"slurm":{"no_requeue":true}}"#),
    ("slurm", "EEERRR", r#"{"slurm":{"signal":"USR1"},"time_limit":"1h"}"#),
    ("slurm", "EEEWWW", r#"{"slurm":{"signal":"USR1"}}"#),
    ("warn_before", "EEERRR", r#"{"warn_before":"1s","time_limit":"1h"}"#),
    ("warn_signal", "RRRRRR", r#"{"warn_signal":"usr2"}"#),
    ("warn_signal", "EEERRR", r#"{"warn_signal":"usr2","warn_before":"1s","time_limit":"1h"}"#),
    ("stop_main_only", "EEEEEE", r#"{"stop_main_only":true}"#),
    ("workspace", "EEEEEE", r#"{"workspace":"."}"#),
    ("commit", "EEEEEE", r#"{"commit":"abcd"}"#),
    ("dirty", "WWWWWW", r#"{"dirty":true}"#),
    ("dirty", "EEEEEE", r#"{"dirty":true,"commit":"abcd"}"#),
    ("results", "EEERRR", r#"{"results":"out"}"#),
    ("inputs", "EEEEEE", r#"{"inputs":"b"}"#),
];

/// In the three kinds of services.
#[rustfmt::skip]
const SERVICE: Rows = &[
    ("health", "EEE", r#"{"health":{"tcp":true}}"#),
    ("parallel", "EEE", r#"{"parallel":2}"#),
    ("stop_first", "EEE", r#"{"stop_first":true}"#),
    ("min_healthy_time", "EEE", r#"{"min_healthy_time":"1s"}"#),
    ("progress_deadline", "EEE", r#"{"progress_deadline":"1h"}"#),
    ("stop_delay", "EEE", r#"{"stop_delay":"1s"}"#),
    ("canaries", "ERE", r#"{"canaries":1}"#),
    ("auto_promote", "WWW", r#"{"auto_promote":true}"#),
    ("auto_promote", "ERE", r#"{"auto_promote":true,"canaries":1}"#),
    ("keep_count", "EWE", r#"{"keep_count":true}"#),
    ("routes", "EEE", r#"{"routes":{"host":"a"}}"#),
];

/// In the check of a service, and in that of a sidecar.
#[rustfmt::skip]
const HEALTH: Rows = &[
    ("http", "EE", r#"{"http":"/"}"#),
    ("tls", "EE", r#"{"tls":true,"http":"/"}"#),
    ("tls", "RR", r#"{"tls":true,"tcp":true}"#),
    ("tcp", "EE", r#"{"tcp":true}"#),
    ("command", "EE", r#"{"command":"x"}"#),
    ("interval", "EE", r#"{"interval":"1s","tcp":true}"#),
    ("timeout", "EE", r#"{"timeout":"1s","tcp":true}"#),
    ("grace", "EE", r#"{"grace":"1s","tcp":true}"#),
    ("failures", "EE", r#"{"failures":1,"tcp":true}"#),
    ("failures", "WW", r#"{"failures":1,"tcp":true,"restart":false}"#),
    ("port", "EE", r#"{"port":80,"tcp":true}"#),
    ("port", "WW", r#"{"port":80,"command":"x"}"#),
    ("restart", "EE", r#"{"restart":false,"tcp":true}"#),
];

/// In a sidecar that keeps running, and in one with `init`.
#[rustfmt::skip]
const SIDECAR: Rows = &[
    ("name", "EE", r#"{"name":"b"}"#),
    ("command", "EE", r#"{"command":"y"}"#),
    ("image", "EE", r#"{"image":"i"}"#),
    ("args", "RR", r#"{"args":"-v"}"#),
    ("args", "EE", r#"{"args":"-v","image":"i","command":""}"#),
    ("cpus", "EE", r#"{"cpus":2}"#),
    ("mem", "EE", r#"{"mem":64}"#),
    ("env", "EE", r#"{"env":{"A":"b"}}"#),
    ("secrets", "EE", r#"{"secrets":{"A":"b"}}"#),
    ("files", "EE", r#"{"files":{"a":"b"}}"#),
    ("health", "ER", r#"{"health":{"tcp":true}}"#),
    ("init", "EE", r#"{"init":true}"#),
];

/// The rows of one section of a job file, and a job of each kind with the pointer to that section.
struct Table {
    rows: Rows,
    fields: &'static [&'static str],
    kinds: Vec<(Value, &'static str)>,
}

fn tables() -> [Table; 4] {
    let volume = json!({"path": "data", "name": "data", "size": 1});
    let services = [
        json!({"service": {}}),
        json!({"service": {}, "every_agent": true}),
        json!({"service": {}, "volumes": volume}),
    ];
    let others = [
        json!({}),
        json!({"gang": true}),
        json!({"schedule": "@daily"}),
    ];
    let sidecar = |init: bool| json!({"sidecars": [{"name": "a", "command": "x", "init": init}]});
    let checked = json!({"sidecars": [{"name": "a", "command": "x", "health": {}}]});
    [
        Table {
            rows: JOB,
            fields: field_names::<Spec>(),
            kinds: others
                .iter()
                .chain(&services)
                .map(|it| (it.clone(), ""))
                .collect(),
        },
        Table {
            rows: SERVICE,
            fields: field_names::<Service>(),
            kinds: services.iter().map(|it| (it.clone(), "/service")).collect(),
        },
        Table {
            rows: HEALTH,
            fields: field_names::<Health>(),
            kinds: vec![
                (json!({"service": {"health": {}}}), "/service/health"),
                (checked, "/sidecars/0/health"),
            ],
        },
        Table {
            rows: SIDECAR,
            fields: field_names::<Sidecar>(),
            kinds: [false, true]
                .map(|init| (sidecar(init), "/sidecars/0"))
                .into(),
        },
    ]
}

fn set(section: &mut Value, fields: &Value) {
    for (name, value) in fields.as_object().unwrap() {
        section[name] = value.clone();
    }
}

fn verdict((kind, pointer): &(Value, &str), fields: &Value) -> char {
    let mut job = json!({"name": "a", "user": "me", "command": "x", "ports": 1});
    set(&mut job, kind);
    set(job.pointer_mut(pointer).unwrap(), fields);
    let spec: Spec = serde_json::from_str(&job.to_string()).unwrap();
    match check(&spec) {
        Err(_) => 'R',
        Ok(()) if warnings(&spec).is_empty() => 'E',
        Ok(()) => 'W',
    }
}

#[test]
fn every_field_is_classified() {
    for Table { rows, fields, .. } in tables() {
        for field in fields {
            assert!(
                rows.iter().any(|row| row.0 == *field),
                "add a row for '{field}' to this file, and reject it where it has no effect"
            );
        }
    }
}

#[test]
fn field_without_effect_is_rejected_or_causes_a_warning() {
    let mut wrong = Vec::new();
    for Table { rows, kinds, .. } in tables() {
        for (field, stated, text) in rows {
            let fields: Value = serde_json::from_str(text).unwrap();
            assert!(fields.get(field).is_some(), "{text} does not set '{field}'");
            let found: String = kinds.iter().map(|kind| verdict(kind, &fields)).collect();
            wrong.extend((found != *stated).then(|| format!("{text} is {found}, not {stated}")));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
