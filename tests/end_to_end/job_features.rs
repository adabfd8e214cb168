//! Starts a job for every pair of job features, because each is built without the others in mind.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_tests::{Cluster, eventually};
use serde_json::{Value, json};

use crate::cli::{caprock, stderr};
use crate::jobs::job;
use crate::own_machines::with_own_processes;

/// A name, the fields of a job, and a command that succeeds if they have taken effect.
type Feature = (&'static str, Value, &'static str);

fn features(image: &str, host: &Path) -> Vec<Feature> {
    let volume = |name, path| {
        let volume = json!({"name": name, "path": path, "size": 1});
        json!({"service": {}, "volumes": [volume]})
    };
    let host_path = json!({"host_path": host, "path": "host", "read_only": true});
    let health = json!({"command": "touch $MESOS_SANDBOX/checked", "interval": "200ms"});
    let init = json!({"name": "init", "init": true, "image": image, "command": "true"});
    let peer = json!({"name": "peer", "init": true, "command": "touch shared/row"});
    vec![
        ("image", json!({"image": image}), "test ! -e /var/lib/dpkg"),
        (
            "bridge",
            json!({"network": "bridge", "ports": 1}),
            "test -n \"$PORT0\"",
        ),
        ("user", json!({"user": "nobody"}), "test $(id -u) != 0"),
        ("gang", json!({"gang": true}), "true"),
        (
            "sidecar",
            json!({"sidecars": [{"name": "side", "command": "exec sleep 900"}]}),
            "true",
        ),
        ("init", json!({"sidecars": [init]}), "true"),
        (
            "check",
            json!({"service": {"health": health}}),
            "until test -e checked; do sleep 0.1; done",
        ),
        ("volume", volume("near", "data"), "touch data/row"),
        ("mount", volume("far", "/mnt"), "touch /mnt/row"),
        (
            "shared",
            json!({"volumes": [{"path": "shared"}], "sidecars": [peer]}),
            "test -e shared/row",
        ),
        (
            "host",
            json!({"volumes": [host_path]}),
            "test -e host/fetched",
        ),
        (
            "file",
            json!({"files": {"etc/file": "text"}}),
            "grep -q text etc/file",
        ),
        (
            "secret",
            json!({"secrets": {"WORD": "word"}}),
            "test $WORD = sesame",
        ),
        (
            "fetch",
            json!({"fetch": [host.join("fetched")]}),
            "test -e fetched",
        ),
    ]
}

/// Combines the fields of two features.
fn merge(into: &mut Value, from: &Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (key, value) in from {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(into), Value::Array(from)) => into.extend_from_slice(from),
        (into, from) => *into = from.clone(),
    }
}

fn job_of(first: &Feature, second: &Feature) -> Value {
    let command = format!(
        "cd $MESOS_SANDBOX && {} && {} && echo works && exec sleep 900",
        first.2, second.2
    );
    let mut spec = json!({
        "name": format!("{}-{}", first.0, second.0), "command": command, "stop_grace": "1s",
    });
    merge(&mut spec, &first.1);
    merge(&mut spec, &second.1);
    spec
}

#[test]
fn every_pair_of_features_starts() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    with_own_processes("job_features::every_pair_of_features_starts", async {
        let registry = TestRegistry::start(Access::Everybody);
        let image = registry.push("app:1", &TestImage::busybox());
        let mut cluster = Cluster::start(1, 0).await?;
        cluster.start_agent(&["--resources=cpus:64;mem:64000;disk:10000;ports:[31000-31099]"])?;
        let (host, masters) = (cluster.dir.path().join("host"), cluster.addresses());
        fs::create_dir(&host)?;
        let (fetched, file) = (host.join("fetched"), cluster.dir.path().join("jobs.json"));
        fs::write(&fetched, "sesame")?;
        let fetched = fetched.to_string_lossy();
        crate::command::output(&[
            "secret",
            "set",
            "word",
            "--file",
            &fetched,
            "--masters",
            &masters,
        ])
        .await?;

        let all = features(&image, &host);
        for (index, first) in all.iter().enumerate().skip(1) {
            let jobs = all[..index].iter().map(|second| job_of(first, second));
            // A service cannot be a gang.
            let jobs = jobs.filter(|it| it.get("gang").and(it.get("service")).is_none());
            let jobs: Vec<Value> = jobs.collect();
            fs::write(&file, serde_json::to_vec(&jobs)?)?;
            job(&cluster, &["submit", &file.to_string_lossy()]);
            for name in jobs.iter().filter_map(|it| it["name"].as_str()) {
                eventually(&format!("the output of {name}"), async || {
                    let logs = caprock(&["job", "logs", name, "--masters", &masters]);
                    let works = String::from_utf8_lossy(&logs.stdout).contains("works");
                    ensure!(
                        works,
                        "{}{}",
                        stderr(&logs),
                        job(&cluster, &["status", name])
                    );
                    Ok(())
                })
                .await;
                job(&cluster, &["cancel", name]);
            }
        }
        Ok(())
    })
}
