//! The container settings of job files on a real cluster.

use std::fs;

use anyhow::Result;
use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_tests::cluster::free_ports;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

use crate::cli::stderr;
use crate::jobs::{job, try_job};

fn write(cluster: &Cluster, name: &str, contents: &str) -> Result<String> {
    let path = cluster.dir.path().join(name);
    fs::write(&path, contents)?;
    Ok(path.display().to_string())
}

fn submit(cluster: &Cluster, spec: &Value) -> Result<Result<(), String>> {
    let file = write(cluster, "job.json", &spec.to_string())?;
    let ended = try_job(cluster, &["submit", "--wait", &file]);
    Ok(ended.status.success().then_some(()).ok_or(stderr(&ended)))
}

#[tokio::test]
async fn plain_task_gets_files_checksums_a_role_and_its_stop_signal() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let script = "#!/bin/sh\ncat etc/greeting > host/seen; \
                  echo $MESOS_ALLOCATION_ROLE >> host/seen\n\
                  trap 'echo USR1 >> host/seen; exit' USR1; sleep 900 & wait\n";
    let uri = write(&cluster, "start.sh", script)?;
    let sum = std::process::Command::new("sha256sum").arg(&uri).output()?;
    let sum = String::from_utf8(sum.stdout[..64].to_vec())?;
    let mut spec = json!({
        "name": "web", "command": "exec ./start.sh", "role": "shop", "stop_signal": "USR1",
        "fetch": {"uri": uri, "executable": true, "sha256": "0".repeat(64)},
        "files": {"etc/greeting": "hello\n"},
        "volumes": {"host_path": cluster.dir.path(), "path": "host"},
    });
    let refused = submit(&cluster, &spec)?.unwrap_err();
    assert!(refused.contains(&sum), "{refused}");
    spec["fetch"]["sha256"] = sum.to_uppercase().into();
    spec["service"] = json!({"min_healthy_time": "1s"});
    assert_eq!(submit(&cluster, &spec)?, Ok(()));
    job(&cluster, &["cancel", "web"]);
    eventually("the stop signal", async || {
        let seen = fs::read_to_string(cluster.dir.path().join("seen")).unwrap_or_default();
        (seen == "hello\nshop\nUSR1\n").then_some(()).ok_or(seen)
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn private_image_runs_on_the_bridge_and_keeps_its_volume() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: containers need root");
        return Ok(());
    }
    let registry = TestRegistry::start(Access::Password("alice".into(), "s3cret".into()));
    let image = registry.push("web/server:1", &TestImage::busybox());
    let mut cluster = Cluster::start(1, 0).await?;
    // Port mappings apply to the whole host, so no other test may use this port.
    let port = free_ports(1)?[0];
    cluster.start_agent(&[&format!(
        "--resources=cpus:2;mem:1024;disk:100;ports:[{port}-{port}]"
    )])?;
    cluster.wait_for_agents(1).await;
    // The login encodes `alice:s3cret`.
    let login = json!({"auths": {registry.address(): {"auth": "YWxpY2U6czNjcmV0"}}});
    let (login, masters) = (
        write(&cluster, "login", &login.to_string())?,
        cluster.addresses(),
    );
    let set = [
        "secret",
        "set",
        "login",
        "--file",
        &login,
        "--masters",
        &masters,
    ];
    crate::command::output(&set).await?;
    let spec = json!({
        "name": "web", "image": image, "image_secret": "login", "user": "nobody",
        "command": "cat /etc/greeting >> /srv/www/log; exec httpd -f -p $PORT_HTTP -h /srv/www",
        "network": "bridge", "named_ports": {"http": "auto"}, "container_ports": {"http": 80},
        "files": {"/etc/greeting": "hello\n"},
        "volumes": {"name": "www", "path": "/srv/www", "size": 10},
        "stop_grace": "1s",
        "service": {"min_healthy_time": "0s", "health": {"http": "/log", "interval": "200ms"}},
    });
    assert_eq!(submit(&cluster, &spec)?, Ok(()));
    job(&cluster, &["restart", "web", "--wait"]);
    let log = wire::get(&format!("127.0.0.1:{port}"), "/log").await?;
    assert_eq!(log.text(), "hello\nhello\n");
    // The mapping is removed when the task ends, even if the agent is then killed.
    job(&cluster, &["cancel", "web"]);
    try_job(&cluster, &["wait", "web"]);
    Ok(())
}
