//! Service discovery over HTTP and over DNS, with `dig` as the client.

mod addresses;

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::cluster::free_ports;
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::{Cluster, Framework, eventually, wire};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::jobs::job;

/// `free_ports` holds the UDP ports of 127.0.0.1.
const DNS_HOST: &str = "127.0.0.2";
const CREDENTIALS: &str = r#"--credentials={"credentials":[
    {"principal":"ann","secret":"a"}, {"principal":"bob","secret":"b"}]}"#;
const ANN: (&str, &str) = ("Authorization", "Basic YW5uOmE=");
const BOB: (&str, &str) = ("Authorization", "Basic Ym9iOmI=");
const ACLS: &str = r#"--acls={"view_tasks":[
    {"principals":{"values":["bob"]},"users":{"type":"NONE"}},
    {"principals":{"type":"ANY"},"users":{"type":"ANY"}}]}"#;

/// Waits until the output of `dig` for this query contains `expected`.
pub async fn dig(port: u16, query: &str, expected: &str) {
    eventually(query, async || {
        let mut dig = tokio::process::Command::new("dig");
        dig.args([&format!("@{DNS_HOST}"), "-p", &port.to_string()]);
        let output = dig.args(query.split(' ')).output().await;
        let output = output.context("install bind9-dnsutils")?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(text.contains(expected), "no {expected:?} in {text}");
        Ok(())
    })
    .await;
}

/// Waits until a master lists this many healthy instances of `web`, and returns their endpoints.
async fn endpoints(master: &str, count: usize) -> Vec<String> {
    eventually("the healthy instances", async || {
        let answer = wire::get(master, "/services/web?format=text&port=http").await?;
        let lines: Vec<String> = answer.text().lines().map(str::to_owned).collect();
        ensure!(answer.status == 200 && lines.len() == count, "{lines:?}");
        Ok(lines)
    })
    .await
}

#[tokio::test]
async fn every_master_answers_over_http_and_dns_even_without_a_leader() -> Result<()> {
    let flags = [CREDENTIALS, ACLS];
    let mut cluster = Cluster::start_with(3, 0, &flags).await?;
    let ports = free_ports(4)?;
    for (at, master) in cluster.masters.iter_mut().enumerate() {
        master.kill();
        master.set_flag(&format!("--dns-listen={DNS_HOST}:{}", ports[at]));
        master.start_again()?;
    }
    let relay = [
        &*format!("--dns-listen={DNS_HOST}:{}", ports[3]),
        &format!("--dns-forward={DNS_HOST}:{}", ports[0]),
        "--dns-domains=other.example",
    ];
    let _other_cluster = Cluster::start_with(1, 0, &relay).await?;
    cluster.start_agent(&[])?;
    let web = json!({"name": "web", "command": "exec sleep 900", "count": 2,
        "named_ports": {"admin": "auto", "http": "auto"},
        "service": {"min_healthy_time": "0s", "stop_delay": "2m", "routes": "web.example"}});
    let file = cluster.dir.path().join("web.json");
    std::fs::write(&file, web.to_string())?;
    job(&cluster, &["submit", "--wait", &file.display().to_string()]);
    let mut framework = Framework::subscribe(cluster.target(), "Marathon").await?;
    framework.launch("search.prod", "exec sleep 900").await?;
    let running = TaskState::TaskRunning;
    framework.wait_for("search.prod", running).await?;
    let (master, dns) = (cluster.masters[0].address(), ports[0]);
    endpoints(&master, 2).await;
    dig(dns, "search-prod.marathon.mesos +short", "127.0.0.1").await;

    // The instance leaves discovery although it keeps running.
    job(&cluster, &["scale", "web", "1"]);
    let endpoint = endpoints(&master, 1).await.remove(0);
    let all = wire::get(&master, "/services/web?all").await?.text();
    assert!(all.contains(r#""state":"stopping""#), "{all}");
    let port = endpoint.strip_prefix("127.0.0.1:").context("an address")?;
    let record = format!("0 1 {port} 127-0-0-1.addr.caprock.\n");
    for transport in ["+notcp", "+tcp"] {
        let query = format!("_http._web._tcp.JOBS.caprock SRV +short {transport}");
        for &port in &ports[1..] {
            dig(port, &query, &record).await;
        }
    }
    dig(dns, "web.jobs.caprock AAAA", "status: NOERROR").await;
    dig(dns, "nothing.jobs.caprock", "status: NXDOMAIN").await;
    dig(dns, "example.invalid", "status: REFUSED").await;

    let targets = wire::get(&master, "/services?format=prometheus&port=http").await?;
    assert_eq!(targets.header("content-type"), Some("application/json"));
    let targets: Value = serde_json::from_slice(&targets.body)?;
    assert_eq!(targets[0]["targets"], json!([endpoint]));
    assert_eq!(targets[0]["labels"]["__meta_caprock_service"], "web");

    // ACLs apply where callers have to authenticate.
    cluster.masters[2].kill();
    cluster.masters[2].set_flag("--authenticate-http-readonly");
    cluster.masters[2].start_again()?;
    let guarded = cluster.masters[2].address();
    eventually("the restarted master", async || {
        let answer = wire::get_with(&guarded, "/services/web", &[ANN]).await?;
        assert_ne!(answer.status, 404, "it answered before it had caught up");
        ensure!(answer.status == 200, "{}", answer.text());
        Ok(())
    })
    .await;
    assert_eq!(wire::get(&guarded, "/services").await?.status, 401);
    for (caller, sees_route) in [(ANN, true), (BOB, false)] {
        let routes = wire::get_with(&guarded, "/services?format=traefik", &[caller]).await?;
        assert_eq!(routes.status, 200);
        assert_eq!(routes.text().contains("Host(`web.example`)"), sees_route);
    }
    for (path, status, text) in [
        ("/services", 200, r#"{"services":[]}"#),
        ("/services/web", 404, "No service named 'web'"),
        ("/services/web?format=prometheus", 200, "[]"),
        (
            "/services/web?format=xml",
            400,
            "use json, text or prometheus",
        ),
    ] {
        let answer = wire::get_with(&guarded, path, &[BOB]).await?;
        assert_eq!(answer.status, status, "{path}");
        assert!(answer.text().contains(text), "{path}: {}", answer.text());
    }

    cluster.masters[1].kill();
    cluster.masters[2].kill();
    eventually("the loss of the quorum", async || {
        let ready = wire::get(&master, "/ready").await?;
        ensure!(ready.status == 503, "still ready");
        Ok(())
    })
    .await;
    let listed = wire::get_with(&master, "/services/web?format=text&port=http", &[ANN]).await?;
    assert_eq!(listed.text().trim_end(), endpoint);
    dig(dns, "web.jobs.caprock +short", "127.0.0.1").await;
    Ok(())
}

/// Encodes a query for the A records of a name.
fn query(id: u8, name: &str) -> Vec<u8> {
    let mut packet = vec![0, id, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        packet.push(label.len() as u8);
        packet.extend(label.bytes());
    }
    packet.extend([0, 0, 1, 0, 1]);
    packet
}

/// Starts a name server that responds to every UDP query with this code.
async fn upstream(code: u8) -> Result<SocketAddr> {
    let socket = UdpSocket::bind((DNS_HOST, free_ports(1)?[0])).await?;
    let address = socket.local_addr()?;
    tokio::spawn(async move {
        let mut packet = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut packet).await {
            packet[2..4].copy_from_slice(&[0x81, 0x80 | code]);
            drop(socket.send_to(&packet[..length], client).await);
        }
    });
    Ok(address)
}

#[tokio::test]
async fn server_on_all_addresses_responds_from_the_one_that_was_asked() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    let master = &mut cluster.masters[0];
    // `free_ports` holds its UDP ports, so the kernel chooses one. It may be in use for TCP.
    master.set_flag("--dns-listen=0.0.0.0:0");
    let mut port = None;
    while port.is_none() {
        master.kill();
        let before = master.log().len();
        master.start_again()?;
        port = eventually("the DNS server", async || {
            let log = master.log().split_off(before);
            if log.contains("a local resolver may use this port") {
                return Ok(None);
            }
            let line = log.lines().find(|line| line.contains("serving DNS"));
            let (_, rest) = line
                .and_then(|it| it.split_once("0.0.0.0:"))
                .context("no port")?;
            let digits = rest.split(|c: char| !c.is_ascii_digit()).next();
            anyhow::Ok(Some(digits.unwrap_or_default().parse::<u16>()?))
        })
        .await;
    }
    // The route to the client has the source 127.0.0.1, from which `dig` accepts no response.
    dig(
        port.context("no port")?,
        "leader.caprock +short +notcp",
        "127.0.0.1\n",
    )
    .await;
    Ok(())
}

#[tokio::test]
async fn failing_upstream_servers_delay_neither_all_queries_nor_the_own_names() -> Result<()> {
    const REFUSED: u8 = 5;
    const NX_DOMAIN: u8 = 3;
    let ports = free_ports(2)?;
    let silent = UdpSocket::bind((DNS_HOST, ports[0])).await?;
    let _silent_on_tcp = TcpListener::bind((DNS_HOST, ports[0])).await?;
    let (refusing, working) = (upstream(REFUSED).await?, upstream(NX_DOMAIN).await?);
    let forward = format!(
        "--dns-forward={},{refusing},{working}",
        silent.local_addr()?
    );
    let listen = format!("--dns-listen={DNS_HOST}:{}", ports[1]);
    let _cluster = Cluster::start_with(1, 0, &[&listen, &forward]).await?;
    dig(ports[1], "leader.caprock +short", "127.0.0.1\n").await;

    let client = UdpSocket::bind("127.0.0.1:0").await?;
    client.connect((DNS_HOST, ports[1])).await?;
    let mut packet = [0; 512];
    for id in 0..20 {
        client.send(&query(id, "example.invalid")).await?;
        tokio::time::timeout(WAIT_TIMEOUT, client.recv(&mut packet)).await??;
        assert_eq!((packet[1], packet[3] & 0xf), (id, NX_DOMAIN));
    }
    let asked = std::iter::from_fn(|| silent.try_recv(&mut packet).ok()).count();
    assert!(
        (1..10).contains(&asked),
        "the silent server got {asked} queries"
    );

    let mut stream = TcpStream::connect((DNS_HOST, ports[1])).await?;
    for packet in [query(1, "example.invalid"), query(2, "leader.caprock")] {
        stream.write_u16(packet.len() as u16).await?;
        stream.write_all(&packet).await?;
    }
    // A client that has nothing more to ask still gets its responses.
    stream.shutdown().await?;
    for id in [2, 1] {
        let length = tokio::time::timeout(WAIT_TIMEOUT, stream.read_u16()).await??;
        stream.read_exact(&mut packet[..length.into()]).await?;
        assert_eq!(packet[1], id);
    }
    Ok(())
}

#[tokio::test]
async fn query_does_not_multiply_in_a_forwarding_loop() -> Result<()> {
    const SERVER_FAILURE: u8 = 2;
    let ports = free_ports(2)?;
    let silent = UdpSocket::bind((DNS_HOST, ports[0])).await?;
    let own = format!("{DNS_HOST}:{}", ports[1]);
    let forward = format!("--dns-forward={own},{}", silent.local_addr()?);
    let _cluster = Cluster::start_with(1, 0, &[&format!("--dns-listen={own}"), &forward]).await?;
    dig(ports[1], "leader.caprock +short", "127.0.0.1\n").await;
    let client = UdpSocket::bind("127.0.0.1:0").await?;
    client.send_to(&query(1, "example.invalid"), own).await?;
    let mut packet = [0; 512];
    tokio::time::timeout(WAIT_TIMEOUT, client.recv(&mut packet)).await??;
    assert_eq!(packet[3] & 0xf, SERVER_FAILURE);
    tokio::time::timeout(WAIT_TIMEOUT, silent.recv(&mut packet)).await??;
    assert!(silent.try_recv(&mut packet).is_err(), "it was asked twice");
    Ok(())
}
