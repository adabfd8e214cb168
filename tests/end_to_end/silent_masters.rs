//! Tests that clients which were given one master continue without it, unless it is a tunnel.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Result, ensure};
use caprock_client::{Masters, Operator, Scheduler};
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::{Cluster, eventually, framework, process, scheduler};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::handover::lead;

/// Runs a command with the cluster's directory as its home, and returns all of its output.
async fn cli(cluster: &Cluster, masters: &str, command: &str) -> Result<String> {
    let output = tokio::process::Command::new(process::binary())
        .args(command.split(' '))
        .env("CAPROCK_MASTERS", masters)
        .env("XDG_CONFIG_HOME", cluster.dir.path())
        .output()
        .await?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

async fn expect(cluster: &Cluster, masters: &str, command: &str, expected: &str) {
    eventually(command, async || {
        let output = cli(cluster, masters, command).await?;
        ensure!(output.contains(expected), "{output}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn commands_continue_when_their_only_given_master_is_frozen_or_dead() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    let leader = cluster.leader().await;
    // This name is not in the list of members.
    let given = cluster.masters[leader].address();
    let given = &given.replace("127.0.0.1", "localhost");
    expect(&cluster, given, "status", "3 of 3 voters up").await;
    cluster.pause(leader);
    for (command, expected) in [
        ("status", "2 of 3 voters up"),
        ("quorum status", "follower"),
        ("job submit --name=later --command=true -o json", "[\n"),
        ("job list", "later"),
        ("cluster events", "later"),
    ] {
        expect(&cluster, given, command, expected).await;
    }
    cluster.masters[leader].kill();
    let backup = format!(
        "snapshot save --stale --no-key {}/backup",
        cluster.dir.path().display()
    );
    expect(&cluster, given, &backup, "saving the state of 127.0.0.1").await;
    expect(&cluster, given, "status", "2 of 3 voters up").await;
    Ok(())
}

#[tokio::test]
async fn clients_of_a_tunnel_or_a_gateway_keep_their_address() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let mut gateway = cluster.start_gateway(&[]).await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let addresses = [listener.local_addr()?.to_string(), gateway.address()];
    let master = cluster.masters[0].address();
    let tunnel = tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut master = TcpStream::connect(&master).await?;
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut client, &mut master).await },
            );
        }
        anyhow::Ok(())
    });
    for address in &addresses {
        expect(&cluster, address, "job list -o json", "[]").await;
    }
    tunnel.abort();
    gateway.kill();
    for address in &addresses {
        let tried = format!("(tried {address})");
        expect(&cluster, address, "job list --timeout=0s", &tried).await;
    }
    Ok(())
}

#[tokio::test]
async fn stream_of_a_scheduler_moves_away_from_its_frozen_master() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let given = cluster.masters[cluster.leader().await].address();
    let mut info = framework::info("moving");
    info.failover_timeout = None;
    let mut client = Scheduler::new(given.parse()?, info);
    let mut stream = scheduler::subscribe(&mut client).await?;
    for _ in 0..2 {
        let left = stream.address().to_owned();
        let place = cluster.masters.iter().position(|it| it.address() == left);
        let place = place.expect("the stream is at a master");
        cluster.pause(place);
        // The stream's own timeout is the deadline.
        while stream.address() == left {
            let event = stream.next().await?.expect("the stream stays open");
            assert_eq!(event.error, None);
        }
        cluster.resume(place);
        cluster.wait_until_caught_up(place).await;
    }
    eventually("a call on the moved stream", async || {
        client.decline(Vec::new(), None).await
    })
    .await;
    Ok(())
}

async fn read_until(connection: &mut TcpStream, end: &[u8]) -> Result<()> {
    let mut received = Vec::new();
    while !received.ends_with(end) {
        received.push(tokio::time::timeout(WAIT_TIMEOUT, connection.read_u8()).await??);
    }
    Ok(())
}

/// Watches one master at another one. Both are given by their indexes.
async fn watch(cluster: &Cluster, at: usize, watched: usize) -> Result<TcpStream> {
    let mut connection = TcpStream::connect(cluster.masters[at].address()).await?;
    let id = watched + 1;
    let request = format!("GET /ready HTTP/1.1\r\nHost: localhost\r\nCaprock-Watch: {id}\r\n\r\n");
    connection.write_all(request.as_bytes()).await?;
    read_until(&mut connection, b"\r\n\r\n").await?;
    Ok(connection)
}

#[tokio::test]
async fn watch_reports_a_silent_leader_and_no_transfer() -> Result<()> {
    let cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    lead(&cluster, 0).await;
    let of_first = watch(&cluster, 2, 0).await?;
    lead(&cluster, 1).await;
    let watches = [watch(&cluster, 0, 1).await?, watch(&cluster, 2, 1).await?];
    cluster.pause(1);
    for mut connection in watches {
        read_until(&mut connection, b"lost\n").await?;
    }
    let news = of_first.try_read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(news, Err(ErrorKind::WouldBlock));
    Ok(())
}

#[tokio::test]
async fn followers_and_gateways_end_the_responses_of_a_frozen_leader() -> Result<()> {
    const DEADLINE: Duration = Duration::from_secs(30);
    let cluster = Cluster::start(3, 0).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let leader = cluster.leader().await;
    let mut streams = Vec::new();
    for address in [
        cluster.masters[(leader + 1) % 3].address(),
        gateway.address(),
    ] {
        let masters = address.parse::<Masters>()?.pinned();
        streams.push(Operator::new(masters, DEADLINE).subscribe().await?);
    }
    cluster.pause(cluster.leader().await);
    for mut stream in streams {
        let end = async {
            while stream.next().await?.is_some() {}
            anyhow::Ok(())
        };
        tokio::time::timeout(DEADLINE, end).await??;
    }
    Ok(())
}
