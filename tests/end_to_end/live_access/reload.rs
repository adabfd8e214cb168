//! SIGHUP reloads the files that govern access, and stops a server only if its terminal is closed.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{LOOPBACK, OPEN, Signal, signal_process};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::process::binary;
use caprock_tests::{Cluster, Process, eventually, wire};
use serde_json::{Value, json};

use super::{ANN, BEN, Login, OPS, World, acls, log_of};

/// Returns the status with which the master and the agent both answer.
async fn status(world: &World, who: Login) -> Result<u16> {
    let mut found = Vec::new();
    for process in world.cluster.masters.iter().chain(&world.cluster.agents) {
        found.push(
            wire::get_with(&process.address(), "/flags", &[who])
                .await?
                .status,
        );
    }
    ensure!(found[0] == found[1], "{found:?}");
    Ok(found[0])
}

async fn logged(process: &Process, text: &str) {
    eventually(text, async || {
        ensure!(log_of(process)?.contains(text), "{}", process.log());
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn valid_files_apply_and_invalid_ones_keep_the_previous_rules() -> Result<()> {
    let viewer = |name: &str| json!({"role": "viewer", "principals": [name]});
    let world = World::start(1, &[viewer("ann")], &[]).await?;
    let master = &world.cluster.masters[0];
    eventually("the agent", async || status(&world, ANN).await).await;
    assert_eq!(
        (status(&world, ANN).await?, status(&world, BEN).await?),
        (200, 403)
    );
    world.reload("acls", &acls(&[viewer("ben")])).await?;
    assert_eq!(
        (status(&world, ANN).await?, status(&world, BEN).await?),
        (403, 200)
    );

    for (file, text) in [
        ("acls", "{\"role_bindings\": ["),
        ("passwords", ""),
        ("limits", "["),
    ] {
        world.reload(file, text).await?;
        assert_eq!(
            (status(&world, ANN).await?, status(&world, BEN).await?),
            (403, 200)
        );
    }
    let kept = "keeping its previous content";
    assert_eq!(log_of(master)?.matches(kept).count(), 1 + 2 + 3);
    logged(&world.cluster.agents[0], "invalid --acls").await;

    let login = json!({"principal": "ben", "password": "p"});
    let session = world.ok(BEN, "POST /console/session", &login).await?;
    let bearer = format!("Bearer {}", session["token"].as_str().context("no token")?);
    let in_console = async || {
        let headers = [("Authorization", bearer.as_str())];
        anyhow::Ok(
            wire::get_with(&master.address(), "/flags", &headers)
                .await?
                .status,
        )
    };
    assert_eq!(in_console().await?, 200);
    world.reload("passwords", "ops p\nben changed\n").await?;
    assert_eq!(
        (status(&world, ANN).await?, status(&world, BEN).await?),
        (401, 401)
    );
    assert_eq!(in_console().await?, 401);
    world.reload("acls", &acls(&[])).await?;

    // The header encodes `#:monitoring`. Ann's 403 shows that the new file is in use.
    let comment: Login = ("Authorization", "Basic Izptb25pdG9yaW5n");
    world
        .reload("passwords", "# monitoring\nops p\nann p\n")
        .await?;
    assert_eq!(status(&world, ANN).await?, 403);
    assert_eq!(status(&world, comment).await?, 401);

    assert_eq!(status(&world, OPS).await?, 200);
    world.reload("acls", r#"{"role_bindings":[]}"#).await?;
    for who in [OPS, ANN] {
        assert_eq!(status(&world, who).await?, 403);
    }
    Ok(())
}

#[tokio::test]
async fn repeated_key_is_refused_by_a_reload_and_reported_after_a_start() -> Result<()> {
    let viewer = |name: &str| json!({"role": "viewer", "principals": [name]});
    let mut world = World::start(1, &[viewer("ann")], &[]).await?;
    eventually("the agent", async || status(&world, ANN).await).await;
    let correct = acls(&[viewer("ben")]);
    let repeated = correct.replacen('{', r#"{"role_bindings": [],"#, 1);
    world.reload("acls", &repeated).await?;
    assert_eq!(status(&world, BEN).await?, 403);

    let cluster = &mut world.cluster;
    for process in cluster.masters.iter_mut().chain(&mut cluster.agents) {
        process.stop().await;
        process.start_again()?;
        logged(process, "using a file despite a mistake").await;
    }
    let is_reported = async |expected: bool| {
        eventually("the verdict", async || {
            let verdict = world
                .ok(OPS, "GET /status", &Value::Null)
                .await?
                .to_string();
            ensure!(
                verdict.contains("\"file_doubtful\"") == expected,
                "{verdict}"
            );
            Ok(())
        })
        .await;
    };
    is_reported(true).await;
    assert_eq!(status(&world, BEN).await?, 200);
    world.reload("acls", &correct).await?;
    is_reported(false).await;
    Ok(())
}

#[tokio::test]
async fn inline_values_and_pipes_stay_and_a_gateway_keeps_running() -> Result<()> {
    let flags = [
        r#"--acls={"permissive": false}"#,
        "--authenticate-http-readonly",
    ];
    let mut cluster = Cluster::start_with(1, 0, &flags[..1]).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let master = &mut cluster.masters[0];
    master.stop().await;
    master.set_flag(flags[1]);
    master.set_flag("--credentials=/dev/fd/7");
    let with_pipe = r#"exec 7< <(echo ann p); exec "$0" "$@""#;
    master.spec.wrap(&["bash", "-c", with_pipe]);
    master.start_again()?;
    let denied = async || {
        let answer = wire::get_with(&gateway.address(), "/flags", &[ANN]).await?;
        ensure!(answer.status == 403, "{}", answer.text());
        Ok(())
    };
    eventually("the restarted master", &denied).await;
    master.signal(Signal::HUP);
    gateway.signal(Signal::HUP);
    logged(master, "--credentials").await;
    logged(master, "needs a restart").await;
    logged(&gateway, "received SIGHUP").await;
    denied().await
}

#[tokio::test]
async fn servers_survive_a_reload_as_soon_as_they_have_notified_systemd() -> Result<()> {
    let dir = test_dir()?;
    let masters = format!("--masters=127.0.0.1:{}", free_ports(1)?[0]);
    for (role, flags) in [
        ("master", vec!["--data-dir=master"]),
        (
            "agent",
            vec!["--work-dir=agent", "--launcher=posix", &masters],
        ),
        ("gateway", vec![&masters]),
    ] {
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let path = dir.path().join(format!("{role}.socket"));
        let systemd = tokio::net::UnixDatagram::bind(&path)?;
        let mut command = tokio::process::Command::new(std::path::absolute(binary())?);
        command.args([role, "--listen", &address]).args(flags);
        command.env(OPEN, LOOPBACK);
        command.env("NOTIFY_SOCKET", path).current_dir(dir.path());
        let mut server = command.kill_on_drop(true).spawn()?;
        let mut message = [0; 64];
        let received = tokio::time::timeout(Duration::from_secs(60), systemd.recv(&mut message));
        let length = received.await.context("no notification")??;
        assert_eq!(&message[..length], b"READY=1");
        signal_process(server.id().context("no PID")?, Signal::HUP)?;
        eventually(role, async || wire::get(&address, "/version").await).await;
        server.kill().await?;
    }
    Ok(())
}

/// Kills a process that its terminal has left behind.
struct Orphan(u32);

impl Drop for Orphan {
    fn drop(&mut self) {
        // It has usually exited.
        let _ = signal_process(self.0, Signal::KILL);
    }
}

#[tokio::test]
async fn closed_terminal_stops_a_master_unless_it_runs_under_nohup() -> Result<()> {
    for prefix in ["", "nohup"] {
        let (dir, address) = (test_dir()?, format!("127.0.0.1:{}", free_ports(1)?[0]));
        let command = format!(
            "echo $$ > pid; exec {prefix} {} master --listen {address} --data-dir data > log 2>&1",
            std::path::absolute(binary())?.display()
        );
        let mut script = tokio::process::Command::new("script");
        script
            .args(["-qc", &command, "/dev/null"])
            .env("SHELL", "/bin/sh");
        script
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::null());
        let mut terminal = script.current_dir(dir.path()).kill_on_drop(true).spawn()?;
        let is_up = async || wire::get(&address, "/health").await.map(drop);
        eventually("the master", &is_up).await;
        let read = |name| std::fs::read_to_string(dir.path().join(name));
        let master = Orphan(read("pid")?.trim().parse()?);
        let reloads = async |count| {
            eventually("a reload", async || {
                ensure!(read("log")?.matches("received SIGHUP").count() == count);
                is_up().await
            })
            .await;
        };
        signal_process(master.0, Signal::HUP)?;
        reloads(1).await;
        terminal.kill().await?;
        if prefix.is_empty() {
            eventually("the master's exit", async || {
                is_up().await.err().ok_or("it runs")
            })
            .await;
        } else {
            reloads(2).await;
        }
    }
    Ok(())
}
