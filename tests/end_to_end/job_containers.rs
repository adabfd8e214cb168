//! The container settings of job files on a real cluster.

use std::fs;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use anyhow::Result;
use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_tests::cluster::free_ports;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

use crate::cli::{caprock, stderr};
use crate::jobs::{job, try_job};
use crate::own_machines::on_own_machines;

fn write(cluster: &Cluster, name: &str, contents: &str) -> Result<String> {
    let path = cluster.dir.path().join(name);
    fs::write(&path, contents)?;
    Ok(path.display().to_string())
}

/// Runs `caprock job` with its default output.
fn as_text(cluster: &Cluster, arguments: &[&str]) -> std::process::Output {
    let masters = format!("--masters={}", cluster.addresses());
    caprock(&[&["job"], arguments, &[&masters, "--timeout=60secs"]].concat())
}

fn submit(cluster: &Cluster, spec: &Value) -> Result<Result<(), String>> {
    let file = write(cluster, "job.json", &spec.to_string())?;
    let ended = try_job(cluster, &["submit", "--wait", &file]);
    Ok(ended.status.success().then_some(()).ok_or(stderr(&ended)))
}

async fn wait_until_unmapped(port: u16) {
    eventually("the port mapping to be removed", async || {
        let mut iptables = std::process::Command::new("iptables");
        let listed = iptables.args(["-t", "nat", "-S"]).output()?;
        anyhow::ensure!(listed.status.success(), "{}", stderr(&listed));
        let rules = String::from_utf8(listed.stdout)?;
        anyhow::ensure!(!rules.contains(&format!("--dport {port} ")), "{rules}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn plain_task_gets_files_checksums_a_role_and_its_stop_signal() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let script = "#!/bin/sh\ncat etc/greeting > host/seen; \
                  echo $MESOS_ALLOCATION_ROLE >> host/seen\n\
                  trap 'echo USR1 >> host/seen; exit' USR1; sleep 900 & : > host/ready; wait\n";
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
    eventually("the script to set its trap", async || {
        fs::metadata(cluster.dir.path().join("ready"))
    })
    .await;
    job(&cluster, &["cancel", "web"]);
    eventually("the stop signal", async || {
        let seen = fs::read_to_string(cluster.dir.path().join("seen")).unwrap_or_default();
        (seen == "hello\nshop\nUSR1\n").then_some(()).ok_or(seen)
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn steady_download_outlasts_the_registration_timeout() -> Result<()> {
    const BYTES: usize = 50;
    let mut cluster = Cluster::start(1, 0).await?;
    cluster.start_agent(&["--executor-registration-timeout=5secs"])?;
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let uri = format!("http://{}/model.bin?sig=1", listener.local_addr()?);
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept()?;
        let mut lines = std::io::BufRead::lines(std::io::BufReader::new(&stream));
        while lines.next().transpose()?.is_some_and(|it| !it.is_empty()) {}
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {BYTES}\r\n\r\n")?;
        (0..BYTES).try_for_each(|_| {
            std::thread::sleep(std::time::Duration::from_millis(150));
            stream.write_all(b"x")
        })
    });
    let command = format!("test $(cat model* | wc -c) = {BYTES}");
    let spec = json!({"name": "score", "command": command, "fetch": [uri]});
    assert_eq!(submit(&cluster, &spec)?, Ok(()));
    Ok(server.join().expect("the server does not panic")?)
}

#[tokio::test]
async fn main_program_saves_its_state_before_its_helpers_are_stopped() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let helper = "trap 'echo helper >> host/$1; exit' TERM; : > host/$1; sleep 900 & wait";
    let main = "trap 'sleep 1; echo saving; echo saved >> host/$1; exit' TERM; sh helper $1 & wait";
    for (name, command) in [
        ("direct", "exec sh main direct"),
        ("wrapped", "sh main wrapped\necho next >> host/wrapped"),
        ("nested", "(sh main nested; echo next >> host/nested); true"),
        ("piped", "sh main piped | tee log"),
        ("tidy", "exec bash -c 'trap true EXIT; sh main tidy; true'"),
    ] {
        let spec = json!({
            "name": name, "command": command, "stop_main_only": true, "stop_grace": "10m",
            "files": {"main": main, "helper": helper}, "service": {"min_healthy_time": "1s"},
            "volumes": {"host_path": cluster.dir.path(), "path": "host"},
        });
        assert_eq!(submit(&cluster, &spec)?, Ok(()));
        let path = cluster.dir.path().join(name);
        eventually("the helper to set its trap", async || fs::metadata(&path)).await;
        job(&cluster, &["cancel", name]);
        eventually("both programs to exit in order", async || {
            let seen = fs::read_to_string(&path).unwrap_or_default();
            (seen == "saved\nhelper\n").then_some(()).ok_or(seen)
        })
        .await;
    }
    Ok(())
}

#[test]
fn private_image_runs_on_the_bridge_and_keeps_its_volume() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "job_containers::private_image_runs_on_the_bridge_and_keeps_its_volume";
    on_own_machines(name, async {
        let registry = TestRegistry::start(Access::Password("alice".into(), "s3cret".into()));
        let image = registry.push("web/server:1", &TestImage::busybox());
        let mut cluster = Cluster::start(1, 0).await?;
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
        job(&cluster, &["cancel", "web"]);
        wait_until_unmapped(port).await;
        Ok(())
    })
}

#[test]
fn default_variables_yield_to_the_job_and_to_its_image() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "job_containers::default_variables_yield_to_the_job_and_to_its_image";
    on_own_machines(name, async {
        let registry = TestRegistry::start(Access::Everybody);
        let mut busybox = TestImage::busybox();
        let image = registry.push("app:1", &busybox);
        busybox.config["Env"] = json!(["PATH=/bin", "OMP_NUM_THREADS=5"]);
        let own = registry.push("own:1", &busybox);
        let cluster = Cluster::start(1, 1).await?;
        for (mut spec, expected) in [
            (json!({}), "1/"),
            (json!({"cpus": 1.2}), "1/2"),
            (json!({"env": {"PYTHONUNBUFFERED": ""}}), "/"),
            (json!({"cpus": 1, "env": {"OMP_NUM_THREADS": "7"}}), "1/7"),
            (json!({"cpus": 1, "image": image}), "1/1"),
            (json!({"cpus": 1, "image": own}), "1/5"),
        ] {
            (spec["name"], spec["user"]) = ("fit".into(), "nobody".into());
            spec["command"] = "echo $PYTHONUNBUFFERED/$OMP_NUM_THREADS".into();
            assert_eq!(submit(&cluster, &spec)?, Ok(()));
            let logs = String::from_utf8(as_text(&cluster, &["logs", "fit"]).stdout)?;
            assert_eq!(logs.trim(), expected, "{spec}");
        }
        Ok(())
    })
}

#[tokio::test]
async fn sidecars_start_in_order_share_a_volume_and_end_with_their_task() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let mut spec = json!({
        "name": "report", "command": "cat shared/log", "volumes": {"path": "shared"},
        "sidecars": [
            {"name": "setup", "init": true, "command": "sleep 1; echo setup >> shared/log"},
            {"name": "cache", "health": {"command": "test -e ready", "interval": "200ms"},
                "command": "echo up; sleep 1; echo cache >> shared/log; touch ready; sleep 900"},
        ],
    });
    assert_eq!(submit(&cluster, &spec)?, Ok(()));
    let masters = cluster.addresses();
    for (flag, expected) in [("--index=0", "setup\ncache\n"), ("--sidecar=cache", "up\n")] {
        let logs = crate::cli::caprock(&["job", "logs", "report", flag, "--masters", &masters]);
        assert_eq!(String::from_utf8(logs.stdout)?, expected);
    }
    spec["command"] = "until test -e shared/back; do sleep 0.1; done".into();
    let crash_once = "echo up; mkdir shared/once && exit 3; touch shared/back; sleep 900";
    spec["sidecars"][1] = json!({"name": "cache", "command": crash_once});
    assert_eq!(submit(&cluster, &spec)?, Ok(()));
    let logs = as_text(&cluster, &["logs", "report", "--sidecar=cache"]);
    assert_eq!(String::from_utf8(logs.stdout)?, "up\nup\n");
    spec["command"] = "sleep 900".into();
    spec["sidecars"][1] = json!({"name": "cache", "command": "sleep 1; exit 3"});
    let failure = submit(&cluster, &spec)?.unwrap_err();
    assert!(
        failure.contains(".cache ended: Command exited with status 3; it has failed 3 times"),
        "{failure}"
    );
    eventually("all resources to be free", async || {
        let agents: Value = serde_json::from_slice(&wire::get(&masters, "/slaves").await?.body)?;
        let used = &agents["slaves"][0]["used_resources"];
        anyhow::ensure!(used["cpus"] == 0.0, "{used}");
        Ok(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn failed_init_sidecar_of_a_rolled_back_update_keeps_its_output() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let mut spec = json!({
        "name": "web", "command": "sleep 900", "backoff": "100ms",
        "service": {"min_healthy_time": "1s"},
    });
    assert_eq!(submit(&cluster, &spec)?, Ok(()));
    spec["sidecars"] = json!({"name": "setup", "init": true, "command": "echo no db; exit 3"});
    let failure = submit(&cluster, &spec)?.unwrap_err();
    assert!(failure.contains("rolled back"), "{failure}");
    let hint = stderr(&as_text(&cluster, &["logs", "web", "--sidecar=setup"]));
    assert!(hint.contains("add --previous"), "{hint}");
    let hint = stderr(&as_text(&cluster, &["logs", "web", "--previous"]));
    assert!(hint.contains("--sidecar setup"), "{hint}");
    let logs = as_text(&cluster, &["logs", "web", "--previous", "--sidecar=setup"]);
    assert_eq!(String::from_utf8(logs.stdout)?, "no db\n");
    Ok(())
}

#[tokio::test]
async fn wait_for_a_cancelled_service_returns_when_its_instances_have_exited() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let spec = json!({
        "name": "web", "command": "trap '' TERM; sleep 900", "stop_grace": "2s",
        "service": {"min_healthy_time": "1s"},
    });
    assert_eq!(submit(&cluster, &spec)?, Ok(()));
    job(&cluster, &["cancel", "web"]);
    let result = stderr(&try_job(&cluster, &["wait", "web"]));
    assert!(result.contains("(web) cancelled"), "{result}");
    Ok(())
}

#[tokio::test]
async fn status_counts_canaries_separately() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    for command in ["sleep 900", "sleep 901"] {
        let spec = json!({
            "name": "web", "command": command, "count": 2,
            "service": {"min_healthy_time": "0s", "canaries": 1},
        });
        assert_eq!(submit(&cluster, &spec)?, Ok(()));
    }
    let status = String::from_utf8(as_text(&cluster, &["status", "web"]).stdout)?;
    for part in [
        "version 1, 2 running",
        "version 2, 1 running",
        "canary (version 2)",
    ] {
        assert!(status.contains(part), "{status}");
    }
    assert!(!status.contains("being replaced"), "{status}");
    Ok(())
}

#[test]
fn job_files_are_read_from_a_socket() -> Result<()> {
    for (arguments, text) in [
        (&["submit", "--dry-run"][..], "{name: web, command: serve}"),
        (&["convert"], r#"{"id": "web", "cmd": "serve"}"#),
    ] {
        let (mut ours, theirs) = UnixStream::pair()?;
        ours.write_all(text.as_bytes())?;
        drop(ours);
        let mut command = std::process::Command::new(caprock_tests::process::binary());
        command.arg("job").args(arguments).arg("-");
        let ended = command.stdin(OwnedFd::from(theirs)).output()?;
        let stdout = String::from_utf8_lossy(&ended.stdout);
        assert!(stdout.contains("serve"), "{}", stderr(&ended));
    }
    Ok(())
}

#[test]
fn sidecar_shares_the_bridge_network_and_the_persistent_volume() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "job_containers::sidecar_shares_the_bridge_network_and_the_persistent_volume";
    on_own_machines(name, async {
        let registry = TestRegistry::start(Access::Everybody);
        let image = registry.push("web/server:1", &TestImage::busybox());
        let mut cluster = Cluster::start(1, 0).await?;
        let port = free_ports(1)?[0];
        cluster.start_agent(&[&format!(
            "--resources=cpus:2;mem:1024;disk:100;ports:[{port}-{port}]"
        )])?;
        let spec = json!({
            "name": "web", "image": image, "user": "nobody", "force_pull": true, "stop_grace": "1s",
            "command": "wget -qO- 127.0.0.1/hello >> /www/log; exec sleep 900",
            "network": "bridge", "named_ports": {"http": "auto"}, "container_ports": {"http": 80},
            "volumes": {"name": "www", "path": "/www", "size": 10},
            "sidecars": {"name": "server", "image": image,
                "health": {"tcp": true, "interval": "200ms"},
                "command": "echo hello > /www/hello; exec httpd -f -p $PORT_HTTP -h /www"},
            "service": {"min_healthy_time": "0s",
                "health": {"http": "/log", "port": 80, "interval": "200ms"}},
        });
        assert_eq!(submit(&cluster, &spec)?, Ok(()));
        job(&cluster, &["restart", "web", "--wait"]);
        let endpoint = wire::get(&cluster.addresses(), "/services/web?format=text")
            .await?
            .text();
        assert_eq!(endpoint.trim(), format!("127.0.0.1:{port}"));
        eventually("the lines of both instances", async || {
            let log = wire::get(endpoint.trim(), "/log").await?.text();
            anyhow::ensure!(log == "hello\nhello\n", "{log}");
            Ok(())
        })
        .await;
        job(&cluster, &["cancel", "web"]);
        wait_until_unmapped(port).await;
        Ok(())
    })
}

#[test]
fn task_can_run_as_the_user_of_its_image() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "job_containers::task_can_run_as_the_user_of_its_image";
    on_own_machines(name, async {
        let registry = TestRegistry::start(Access::Everybody);
        let mut image = TestImage::busybox();
        image.config["User"] = "4321".into();
        let image = registry.push("tool:1", &image);
        let mut cluster = Cluster::start(1, 1).await?;
        let spec = json!({"name": "id", "image": image, "image_user": true, "user": "nobody",
            "network": "bridge", "files": {"/etc/uid": "4321"},
            "command": "test $(id -u) = $(cat /etc/uid)"});
        assert_eq!(submit(&cluster, &spec)?, Ok(()));
        cluster.masters[0].kill();
        cluster.masters[0].set_flag("--root-submissions=false");
        cluster.masters[0].start_again()?;
        let refusal = submit(&cluster, &spec)?.unwrap_err();
        assert!(
            refusal.contains("Not authorized to use 'image_user'"),
            "{refusal}"
        );
        Ok(())
    })
}

#[tokio::test]
async fn plan_reports_a_network_that_the_agent_does_not_have() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let spec = json!({"name": "a", "command": "true", "network": "overlay"});
    let file = write(&cluster, "job.json", &spec.to_string())?;
    let planned = try_job(&cluster, &["plan", &file]);
    let text = String::from_utf8_lossy(&planned.stdout);
    assert!(text.contains("has no network 'overlay'"), "{text}");
    assert_eq!(planned.status.code(), Some(3));
    Ok(())
}

#[tokio::test]
async fn plan_and_failure_say_that_no_agent_can_run_an_image() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    cluster.start_agent(&["--launcher=posix"])?;
    cluster.wait_for_agents(1).await;
    let spec = json!({"name": "app", "image": "localhost/app", "command": "true"});
    let file = write(&cluster, "job.json", &spec.to_string())?;
    eventually("the plan to name the agent's lack", async || {
        let plan = String::from_utf8(as_text(&cluster, &["plan", &file]).stdout)?;
        anyhow::ensure!(plan.contains("would fail on localhost"), "{plan}");
        Ok(())
    })
    .await;
    assert!(submit(&cluster, &spec)?.is_err());
    let status = job(&cluster, &["status", "app"]).to_string();
    assert!(
        status.contains("cannot run a task with an image"),
        "{status}"
    );
    Ok(())
}

#[test]
fn job_is_placed_only_where_its_network_is_configured() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "job_containers::job_is_placed_only_where_its_network_is_configured";
    on_own_machines(name, async {
        let mut cluster = Cluster::start(1, 0).await?;
        let networks = cluster.dir.path().join("networks");
        fs::create_dir(&networks)?;
        let overlay = json!({"name": "overlay", "cniVersion": "0.3.1", "type": "bridge"});
        fs::write(networks.join("overlay.conf"), overlay.to_string())?;
        let flag = format!("--network-cni-config-dir={}", networks.display());
        cluster.start_agent(&["--resources=cpus:1;mem:512", &flag])?;
        cluster.start_agent(&["--resources=cpus:1;mem:512"])?;
        cluster.wait_for_agents(2).await;
        let spec =
            json!({"name": "a", "command": "true", "network": "overlay", "count": 2, "cpus": 1});
        let file = write(&cluster, "job.json", &spec.to_string())?;
        eventually("the second task to wait for the first agent", async || {
            let plan = String::from_utf8(as_text(&cluster, &["plan", &file]).stdout)?;
            anyhow::ensure!(plan.contains("not enough free cpus"), "{plan}");
            Ok(())
        })
        .await;
        Ok(())
    })
}
