//! What each field of a job affects. The code has a default for every effect, which a new field
//! would get without anyone deciding it, so each field states its effects here.

use std::sync::Arc;

use Effect::*;
use caprock_jobs::check;
use caprock_jobs::record::Stored;
use caprock_jobs::spec::schema::field_names;
use caprock_jobs::spec::{self, Spec};
use serde_json::{Value, json};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Effect {
    /// A change replaces the instances of a service: see `Spec::has_same_tasks`.
    Replaces,
    /// The container of a sidecar has the value: see `Spec::of_sidecar`.
    Sidecar,
    /// The value names a secret: see `Spec::secret_names`.
    Secret,
}

/// Stands for the invalid value of a field whose parsed values are all valid in [`job`].
const ANY: &str = "";

/// The path of each field, a value that differs from that in [`job`], a value that `check` rejects
/// there, and the effects.
#[rustfmt::skip]
const FIELDS: &[(&str, &str, &str, &[Effect])] = &[
    ("name", r#""b""#, r#""1""#, &[Replaces, Sidecar]),
    ("command", r#""y""#, r#"" ""#, &[Replaces]),
    ("image", r#""j""#, ANY, &[Replaces]),
    ("user", r#""you""#, r#""""#, &[Replaces, Sidecar]),
    ("cpus", "2", "0", &[Replaces]),
    ("mem", "64", "0", &[Replaces]),
    ("disk", "64", "2e12", &[Replaces]),
    ("gpus", "1", ANY, &[Replaces]),
    ("ports", "2", "101", &[Replaces, Sidecar]),
    ("count", "3", "100001", &[Sidecar]),
    ("array", r#""1-2""#, r#""1-2""#, &[Replaces, Sidecar]),
    ("env", r#"{"A":"b"}"#, r#"{"":"b"}"#, &[Replaces]),
    ("fetch", r#""a""#, r#"{"uri":"a","sha256":"0"}"#, &[Replaces]),
    ("labels", r#"{"a":"b"}"#, ANY, &[Replaces]),
    ("priority", "1", ANY, &[]),
    ("retries", "1", "1", &[Replaces]),
    ("backoff", r#""1s""#, ANY, &[]),
    ("time_limit", r#""1s""#, r#""1s""#, &[Replaces]),
    ("duration", r#""1s""#, r#""0s""#, &[]),
    ("lost_after", r#""1s""#, r#""0s""#, &[]),
    ("after", r#""b""#, ANY, &[]),
    ("schedule", r#""0 3 * * *""#, r#""0 3 * * *""#, &[Replaces]),
    ("time_zone", r#""UTC""#, r#""UTC""#, &[Replaces]),
    ("overlap", "true", "true", &[Replaces]),
    ("service", "null", r#"{"parallel":0}"#, &[Replaces]),
    ("args", r#""-v""#, r#""-v""#, &[Replaces]),
    ("named_ports", r#"{"a":0}"#, r#"{"":0}"#, &[Replaces, Sidecar]),
    ("stop_grace", r#""1s""#, ANY, &[Replaces]),
    ("max_running", "1", "1", &[Replaces]),
    ("max_failures", "1", "1", &[Replaces]),
    ("values", r#"["a","b"]"#, r#"["a","b"]"#, &[Replaces, Sidecar]),
    ("constraints", r#""a == b""#, r#""a""#, &[Replaces]),
    ("spread", r#""rack""#, r#"" ""#, &[]),
    ("one_per_agent", "true", ANY, &[Replaces]),
    ("every_agent", "true", "true", &[Replaces]),
    ("team", r#""shop""#, r#""Shop""#, &[Replaces, Sidecar]),
    ("role", r#""ml""#, r#""..""#, &[Replaces]),
    ("secrets", r#"{"A":"b"}"#, r#"{"A":".."}"#, &[Replaces, Secret]),
    ("image_secret", r#""b""#, r#""..""#, &[Replaces, Sidecar, Secret]),
    ("files", r#"{"a":{"secret":"b"}}"#, r#"{"..":"a"}"#, &[Replaces, Secret]),
    ("volumes", r#"{"path":"a","host_path":"/a"}"#, r#"{"path":".."}"#, &[Replaces]),
    ("network", r#""bridge""#, r#"" ""#, &[Replaces, Sidecar]),
    ("container_ports", r#"{"a":80}"#, r#"{"a":80}"#, &[Replaces, Sidecar]),
    ("stop_signal", r#""int""#, r#""none""#, &[Replaces]),
    ("force_pull", "true", ANY, &[Replaces, Sidecar]),
    ("image_user", "true", "true", &[Replaces]),
    ("resource_pool", r#""reserved""#, ANY, &[Replaces]),
    ("port_variables", r#"{"A":"PORT0"}"#, r#"{"A":"PORT9"}"#, &[Replaces, Sidecar]),
    ("sidecars", "[]", r#"[{"name":"1"}]"#, &[Replaces]),
    ("gang", "true", "true", &[Replaces]),
    ("preemptible", "true", "true", &[Replaces]),
    ("work_dir", r#""/a""#, r#""~""#, &[Replaces]),
    ("output", r#""a""#, r#""%""#, &[Replaces]),
    ("ends_with_rank_0", "true", "true", &[Replaces]),
    ("identity", "true", r#"{"ttl":"1s"}"#, &[Replaces, Sidecar]),
    ("slurm", r#"{"ntasks":2}"#, r#"{"umask":"8"}"#, &[Replaces]),
    ("warn_before", r#""1s""#, r#""1s""#, &[Replaces]),
    ("warn_signal", r#""usr2""#, r#""usr2""#, &[Replaces]),
    ("stop_main_only", "true", ANY, &[Replaces]),
    ("workspace", r#""a""#, r#""""#, &[Replaces]),
    ("commit", r#""abcd""#, r#""main""#, &[]),
    ("dirty", "true", ANY, &[]),
    ("results", r#""a""#, r#""a""#, &[Replaces]),
    ("inputs", r#""b""#, r#""b:any""#, &[Replaces]),
    ("service.health", "null", "{}", &[Replaces]),
    ("service.parallel", "2", "0", &[]),
    ("service.stop_first", "true", ANY, &[]),
    ("service.min_healthy_time", r#""1s""#, ANY, &[]),
    ("service.progress_deadline", r#""1h""#, r#""1s""#, &[]),
    ("service.stop_delay", r#""1s""#, r#""1000h""#, &[Replaces]),
    ("service.canaries", "1", ANY, &[]),
    ("service.auto_promote", "true", ANY, &[]),
    ("service.keep_count", "true", ANY, &[]),
    ("service.routes", r#"{"host":"a"}"#, r#"{"tcp":0}"#, &[]),
    ("service.health.http", r#""/b""#, r#""b""#, &[Replaces]),
    ("service.health.tls", "true", ANY, &[Replaces]),
    ("service.health.tcp", "true", "true", &[Replaces]),
    ("service.health.command", r#""x""#, r#""x""#, &[Replaces]),
    ("service.health.interval", r#""1s""#, r#""0s""#, &[Replaces]),
    ("service.health.timeout", r#""1s""#, r#""0s""#, &[Replaces]),
    ("service.health.grace", r#""1s""#, ANY, &[Replaces]),
    ("service.health.failures", "1", "0", &[Replaces]),
    ("service.health.port", "80", r#""none""#, &[Replaces]),
    ("service.health.restart", "false", ANY, &[Replaces]),
    ("sidecars.name", r#""b""#, r#""1""#, &[Replaces]),
    ("sidecars.command", r#""y""#, r#"" ""#, &[Replaces, Sidecar]),
    ("sidecars.image", r#""j""#, ANY, &[Replaces, Sidecar]),
    ("sidecars.args", r#""-v""#, r#""-v""#, &[Replaces, Sidecar]),
    ("sidecars.cpus", "2", "0", &[Replaces, Sidecar]),
    ("sidecars.mem", "64", "0", &[Replaces, Sidecar]),
    ("sidecars.env", r#"{"A":"b"}"#, r#"{"":"b"}"#, &[Replaces, Sidecar]),
    ("sidecars.secrets", r#"{"A":"b"}"#, r#"{"A":".."}"#, &[Replaces, Sidecar, Secret]),
    ("sidecars.files", r#"{"a":{"secret":"b"}}"#, r#"{"..":"a"}"#, &[Replaces, Sidecar, Secret]),
    ("sidecars.health", r#"{"command":"x"}"#, "{}", &[Replaces]),
    ("sidecars.init", "true", ANY, &[Replaces]),
];

/// Returns a valid job that has every section.
fn job() -> Value {
    json!({
        "name": "a", "user": "me", "command": "x", "image": "i", "ports": 1, "count": 2,
        "service": {"health": {"http": "/"}},
        "sidecars": [{"name": "a", "command": "x", "image": "i"}],
    })
}

fn job_with(path: &str, value: &str) -> Spec {
    let mut job = job();
    let place = path
        .split('.')
        .fold(&mut job, |section, name| match section {
            Value::Array(items) => &mut items[0][name],
            _ => &mut section[name],
        });
    *place = serde_json::from_str(value).expect(path);
    serde_json::from_str(&job.to_string()).expect(path)
}

#[test]
fn every_field_has_a_row() {
    let tables = [
        ("", field_names::<Spec>()),
        ("service.", field_names::<spec::Service>()),
        ("service.health.", field_names::<spec::Health>()),
        ("sidecars.", field_names::<spec::Sidecar>()),
    ];
    for (section, fields) in tables {
        for name in fields {
            let path = format!("{section}{name}");
            let has_row = FIELDS.iter().any(|row| row.0 == path);
            assert!(has_row, "add a row for '{path}' to FIELDS in this file");
        }
    }
}

#[test]
fn every_field_has_its_stated_effects() {
    let before: Spec = serde_json::from_str(&job().to_string()).unwrap();
    let sidecar =
        |spec: &Spec| spec.of_sidecar(spec.sidecars.first().unwrap_or(&before.sidecars[0]));
    for (path, value, _, stated) in FIELDS {
        let after = job_with(path, value);
        assert_ne!(after, before, "{path}");
        let effects = [
            (!before.has_same_tasks(&after)).then_some(Replaces),
            (sidecar(&after) != sidecar(&before)).then_some(Sidecar),
            after.secret_names().next().map(|_| Secret),
        ];
        let effects: Vec<Effect> = effects.into_iter().flatten().collect();
        assert_eq!(effects, *stated, "{path}");
    }
}

#[test]
fn invalid_value_of_every_field_is_rejected() {
    assert_eq!(check(&job_with("name", r#""a""#)), Ok(()));
    for (path, _, invalid, _) in FIELDS.iter().filter(|row| row.2 != ANY) {
        let checked = check(&job_with(path, invalid));
        assert!(checked.is_err(), "{path}: {invalid} is accepted");
    }
}

#[test]
fn every_field_is_stored() {
    for (path, value, ..) in FIELDS {
        let spec = Arc::new(job_with(path, value));
        let stored = Arc::<Spec>::decode(&spec.encode()).expect(path);
        assert_eq!(stored, spec, "store '{path}' in record/spec.rs");
    }
}
