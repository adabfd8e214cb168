//! Tests with many connections, up to and beyond the open file limit.

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::{Cluster, Framework, Process, eventually, wire};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::TcpStream;

const CONNECTIONS: usize = 2_000;

/// Lets this process have as many connections as the tests need.
fn raise_own_limit() -> Result<()> {
    let mut limits = getrlimit(Resource::Nofile);
    limits.current = limits.maximum;
    setrlimit(Resource::Nofile, limits)?;
    let enough = limits
        .maximum
        .is_none_or(|most| most > CONNECTIONS as u64 + 100);
    ensure!(enough, "this test needs more open files: {limits:?}");
    Ok(())
}

async fn connect(address: &str, count: usize) -> Result<Vec<TcpStream>> {
    let mut connections = Vec::new();
    for number in 0..count {
        let connection = TcpStream::connect(address).await;
        connections.push(connection.with_context(|| format!("connection {number}"))?);
    }
    Ok(connections)
}

/// Starts a process again under a limit.
fn limit(process: &mut Process, limit: &str) -> Result<()> {
    process.kill();
    process.prepare_with(&format!("ulimit {limit}"));
    process.start_again()
}

#[tokio::test]
async fn soft_open_file_limit_is_raised_at_startup() -> Result<()> {
    raise_own_limit()?;
    let mut cluster = Cluster::start(1, 1).await?;
    let mut gateway = cluster.start_gateway(&[]).await?;
    for process in [
        &mut cluster.masters[0],
        &mut cluster.agents[0],
        &mut gateway,
    ] {
        limit(process, "-S -n 256")?;
    }
    cluster.wait_for_agents(1).await;
    for process in [&cluster.masters[0], &cluster.agents[0], &gateway] {
        let address = process.address();
        let idle = connect(&address, CONNECTIONS).await?;
        let answer = wire::get(&address, "/version").await?;
        assert_eq!(answer.status, 200, "{}: {answer:?}", process.name);
        assert!(process.log().contains("open files"), "{}", process.log());
        if process.name != gateway.name {
            assert!(
                wire::metric(&process.address(), "caprock/open_files").await? > CONNECTIONS as f64
            );
            assert!(
                wire::metric(&process.address(), "caprock/open_files_limit").await?
                    > CONNECTIONS as f64
            );
        }
        drop(idle);
    }
    // Tasks keep the agent's original limit, because they may use `select`, which cannot handle
    // high file descriptors.
    let mut framework = Framework::subscribe(cluster.target(), "limits").await?;
    framework.launch("t", "test $(ulimit -S -n) = 256").await?;
    framework.wait_for("t", TaskState::TaskFinished).await?;
    Ok(())
}

#[tokio::test]
async fn excess_clients_are_rejected_without_affecting_others() -> Result<()> {
    raise_own_limit()?;
    let mut cluster = Cluster::start(3, 1).await?;
    for master in &mut cluster.masters {
        limit(master, "-n 256")?;
    }
    cluster.wait_for_agents(1).await;
    let mut framework = Framework::subscribe(cluster.target(), "early").await?;
    framework.launch("before", "true").await?;
    framework
        .wait_for("before", TaskState::TaskFinished)
        .await?;
    let leader = cluster.masters[cluster.leader().await].address();
    let mut idle = connect(&leader, 300).await?;
    let refused = eventually("a refusal", async || {
        let answer = wire::get(&leader, "/state")
            .await
            .map_err(|e| e.to_string())?;
        idle.extend(connect(&leader, 10).await.map_err(|e| e.to_string())?);
        match answer.status {
            200 => Err("the connection was accepted".to_owned()),
            _ => Ok(answer),
        }
    });
    let refused = refused.await;
    assert_eq!(refused.status, 503, "{refused:?}");
    assert!(refused.text().contains("256 files"), "{}", refused.text());

    // New clients are accepted once the idle connections are closed. The log, the agents and the
    // scheduler keep working.
    eventually("a new client to be accepted", async || {
        cluster.admin().status(&leader).await
    })
    .await;
    cluster.agents[0].kill();
    cluster.agents[0].start_again()?;
    let mut number = 0;
    eventually("a task on the agent that has come back", async || {
        // Earlier offers are no longer valid.
        number += 1;
        let task = format!("after-{number}");
        framework.launch(&task, "true").await?;
        framework.wait_for(&task, TaskState::TaskFinished).await
    })
    .await;
    drop(idle);
    eventually("connections to be accepted again", async || {
        let answer = wire::get(&leader, "/state").await?;
        ensure!(answer.status == 200, "{answer:?}");
        Ok(())
    })
    .await;
    Ok(())
}
