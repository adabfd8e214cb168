//! Tests that a client over a limit is rejected with the flag's name while others are unaffected.

use anyhow::{Result, ensure};
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_tests::framework::info;
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::wire::{self, Answer, WireScheduler};
use caprock_tests::{Cluster, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

const JSON: [(&str, &str); 1] = [("Content-Type", "application/json")];
const HEALTH: &[u8] = b"GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";

fn refuses(answer: &Answer, status: u16, flag: &str) -> Result<()> {
    let text = answer.text();
    ensure!(
        answer.status == status && text.contains(flag),
        "{flag}: {} {text}",
        answer.status
    );
    Ok(())
}

/// Sends a request, and reads everything until the server closes the connection.
async fn exchange(mut connection: TcpStream, request: &[u8]) -> Result<String> {
    connection.write_all(request).await?;
    let mut answer = String::new();
    tokio::time::timeout(WAIT_TIMEOUT, connection.read_to_string(&mut answer)).await??;
    Ok(answer)
}

#[tokio::test]
async fn masters_gateways_and_agents_bound_each_request() -> Result<()> {
    let flags = [
        "--max-request-body=8KB",
        "--max-request-header=2KB",
        "--max-json-depth=9",
        "--request-header-timeout=2secs",
        "--tls-handshake-timeout=2secs",
    ];
    let mut cluster = Cluster::start_with(1, 0, &flags).await?;
    let agent = cluster.start_agent(&flags)?.address();
    cluster.wait_for_agents(1).await;
    let gateway = cluster.start_gateway(&flags).await?;
    let check = async |address: String| {
        let idle = TcpStream::connect(&address).await?;
        let post = async |body: &[u8]| wire::post(&address, "/api/v1", &JSON, body).await;
        refuses(&post(&[b' '; 9_000]).await?, 413, "--max-request-body")?;
        refuses(&post(&[b'['; 10]).await?, 400, "--max-json-depth")?;
        let long = wire::get_with(&address, "/health", &[("X", &"x".repeat(3_000))]).await?;
        refuses(&long, 431, "--max-request-header")?;
        let slow = exchange(TcpStream::connect(&address).await?, &HEALTH[..30]).await?;
        ensure!(
            slow.contains(" 408 ") && slow.contains("--request-header-timeout"),
            slow
        );
        exchange(TcpStream::connect(&address).await?, &[22]).await?;
        ensure!(exchange(idle, HEALTH).await?.contains(" 200 "));
        Ok(())
    };
    tokio::try_join!(
        check(cluster.addresses()),
        check(gateway.address()),
        check(agent)
    )?;
    Ok(())
}

#[tokio::test]
async fn connection_flood_from_one_address_does_not_block_others() -> Result<()> {
    let mut cluster = Cluster::start_with(1, 0, &["--max-connections-per-address=8"]).await?;
    let address = cluster.addresses();
    let mut crowd = Vec::new();
    eventually("a refusal", async || {
        crowd.push(TcpStream::connect(&address).await?);
        refuses(
            &wire::get(&address, "/health").await?,
            429,
            "--max-connections-per-address",
        )
    })
    .await;
    cluster.start_agent(&[])?;
    eventually("the agent, seen from another address", async || {
        let other = TcpSocket::new_v4()?;
        other.bind("127.0.0.2:0".parse()?)?;
        let agents = exchange(
            other.connect(address.parse()?).await?,
            b"GET /slaves HTTP/1.0\r\n\r\n",
        )
        .await?;
        ensure!(agents.contains(r#""active":true"#), agents);
        Ok(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn framework_streams_and_calls_are_limited() -> Result<()> {
    let flags = ["--max-scheduler-streams=1", "--max-calls-per-framework=1"];
    let cluster = Cluster::start_with(1, 0, &flags).await?;
    let address = cluster.addresses();
    let first = WireScheduler::subscribe(&address, MediaType::Json, info("first")).await?;
    let call = |kind: call::Type| {
        first.call(Call {
            r#type: Some(kind.into()),
            ..Call::default()
        })
    };
    eventually("calls that meet", async || {
        let (one, other) = tokio::try_join!(call(call::Type::Suppress), call(call::Type::Revive))?;
        refuses(
            if one.status == 202 { &other } else { &one },
            429,
            "--max-calls-per-framework",
        )
    })
    .await;
    let second = br#"{"type":"SUBSCRIBE","subscribe":{"framework_info":{"user":"u","name":"n"}}}"#;
    refuses(
        &wire::post(&address, "/api/v1/scheduler", &JSON, second).await?,
        429,
        "--max-scheduler-streams",
    )
}

/// Without a limit, the incomplete request bodies would take 1 GB, and decoding the empty
/// operations would take even more.
#[tokio::test]
async fn large_requests_stay_within_their_memory() -> Result<()> {
    let cluster = Cluster::start_with(1, 0, &["--max-request-memory=64MB"]).await?;
    let address = cluster.addresses();
    // This is an ACCEPT of 2 MB.
    let operations = [
        &[0x22, 0x80, 0x80, 0x80, 0x01][..],
        &[0x12, 0].repeat(1 << 20),
    ]
    .concat();
    let protobuf = [("Content-Type", "application/x-protobuf")];
    refuses(
        &wire::post(&address, "/api/v1/scheduler", &protobuf, &operations).await?,
        413,
        "--max-request-memory",
    )?;
    let mut request = b"POST /reserve HTTP/1.1\r\nContent-Length: 60000000\r\n\r\n".to_vec();
    request.resize(20 << 20, b' ');
    let mut unfinished = Vec::new();
    for _ in 0..50 {
        let mut connection = TcpStream::connect(&address).await?;
        if connection.write_all(&request).await.is_ok() {
            unfinished.push(connection);
        }
    }
    let small = wire::post(&address, "/api/v1", &JSON, br#"{"type":"GET_HEALTH"}"#).await?;
    assert_eq!(small.status, 200);
    let status = std::fs::read_to_string(format!(
        "/proc/{}/status",
        cluster.masters[0].pid().unwrap_or(0)
    ))?;
    let peak = status
        .split_whitespace()
        .skip_while(|word| *word != "VmHWM:")
        .nth(1);
    let peak_mb = peak.unwrap_or_default().parse::<u64>()? >> 10;
    println!("the master had {peak_mb} MB at most");
    assert!(peak_mb < 400, "{peak_mb} MB");
    Ok(())
}
