//! The committed log revision, its pin, and the CLI with an older master.
//! `script/rolling-upgrade` runs the released binaries.

use anyhow::{Result, ensure};
use caprock_registry::REVISION;
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::{Cluster, fixtures};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::command::{failure, output, run};
use crate::quorum_faults::{shows, succeeds};

#[tokio::test]
async fn released_cluster_keeps_its_revision_until_the_last_pin_is_lifted() -> Result<()> {
    let (release, dir) = (fixtures::release("b59d11f"), test_dir()?);
    fixtures::unpack(&release.join("masters.tar.gz"), dir.path())?;
    let members = fixtures::expected(&release)?["members"]
        .as_array()
        .map_or(0, Vec::len);
    let mut cluster = Cluster::start_masters(dir, &free_ports(members)?, &["--pin-revision=8"])?;
    for place in 0..members {
        succeeds(&cluster, &format!("weight set role{place} 2")).await;
        shows(&cluster, "quorum status", "Log revision: 8 of").await;
        shows(&cluster, "quorum status", "without --pin-revision").await;
        restart(&mut cluster, place, &format!("--pin-revision={REVISION}"))?;
    }
    shows(&cluster, "quorum status", "(final;").await;
    cluster.assert_members_agree().await;

    for place in 0..members {
        restart(&mut cluster, place, "--pin-revision=8")?;
    }
    shows(&cluster, "quorum status", "cannot lower the revision").await;
    Ok(())
}

fn restart(cluster: &mut Cluster, place: usize, flag: &str) -> Result<()> {
    let master = &mut cluster.masters[place];
    master.kill();
    master.set_flag(flag);
    master.start_again()
}

#[tokio::test]
async fn new_cluster_has_the_newest_revision_as_soon_as_it_serves() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let status = succeeds(&cluster, "quorum status").await;
    ensure!(status.contains("(final;"), "{status}");
    Ok(())
}

#[tokio::test]
async fn pin_must_be_a_revision_that_this_version_can_keep() -> Result<()> {
    for value in ["7", "1000", "0.6.0"] {
        let ended = run(&["master", "--pin-revision", value]).await?;
        ensure!(ended.stderr.contains("a log revision from 8"), "{ended:?}");
    }
    Ok(())
}

/// Answers service lookups as 0.6.0 does, which rejects the parameters that it does not know.
async fn serve_released_lookups(listener: TcpListener) -> Result<()> {
    let summary = json!({
        "name": "web", "framework": "jobs", "dns_name": "web.test", "healthy": 1, "total": 1,
    });
    let instance = json!({
        "task_id": "web.0", "framework": "jobs", "agent_id": "a", "hostname": "a",
        "address": "127.0.0.1", "ports": [{"number": 31000}], "state": "healthy", "labels": {},
    });
    let (list, web) = (
        json!({"services": [summary]}).to_string(),
        json!({"name": "web", "instances": [instance]}).to_string(),
    );
    loop {
        let (mut stream, _) = listener.accept().await?;
        let mut lines = BufReader::new(&mut stream).lines();
        let request = lines.next_line().await?.unwrap_or_default();
        while lines.next_line().await?.is_some_and(|it| !it.is_empty()) {}
        let target = request.split(' ').nth(1).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let is_known = query
            .split('&')
            .filter_map(|it| it.split('=').next())
            .all(|it| ["", "all", "format", "port", "team"].contains(&it));
        let (status, body) = match path {
            _ if !is_known => ("400 Bad Request", "Unknown parameter"),
            "/services" => ("200 OK", list.as_str()),
            "/services/web" => ("200 OK", web.as_str()),
            _ => ("404 Not Found", "Unknown service"),
        };
        let length = body.len();
        let answer = format!(
            "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
        );
        stream.write_all(answer.as_bytes()).await?;
    }
}

#[tokio::test]
async fn service_commands_work_with_a_master_that_rejects_newer_parameters() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let masters = format!("--masters={}", listener.local_addr()?);
    let server = tokio::spawn(serve_released_lookups(listener));
    let arguments = |line: &'static str| {
        let flags = [masters.as_str(), "--identity=none"];
        Vec::from_iter(line.split(' ').chain(flags))
    };
    for (line, expected) in [
        ("service list", "web.test"),
        ("service show web", "web.0"),
        ("service resolve web", "127.0.0.1:31000"),
    ] {
        let printed = output(&arguments(line)).await?;
        ensure!(printed.contains(expected), "{line}: {printed}");
    }
    let error = failure(&arguments("service resolve db")).await?;
    ensure!(error.contains("Unknown service"), "{error}");
    server.abort();
    Ok(())
}
