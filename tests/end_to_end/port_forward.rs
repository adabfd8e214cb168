//! `caprock job port-forward`, through masters and a gateway of a cluster with default settings.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_tests::eventually;
use caprock_tests::process::binary;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::secure_cluster::SecureCluster;

const DEADLINE: Duration = Duration::from_secs(90);

/// Listens on the loopback address only. It greets first, and echoes until the input ends. After
/// the input `close`, it closes its own side instead, and saves the rest of the input.
const SERVER: &str = r#"
import os, socket, threading

def serve(peer, name):
    with peer:
        peer.sendall(f"{name} {os.environ['CAPROCK_JOB_INDEX']} {os.getpid()}\n".encode())
        while data := peer.recv(65536):
            if data == b"close":
                peer.shutdown(socket.SHUT_WR)
                print("received", peer.makefile().read(), flush=True)
                return
            peer.sendall(data)
        peer.sendall(b"bye")

def listen(name):
    port = int(os.environ["PORT_" + name.upper()])
    server = socket.create_server(("127.0.0.1", port), backlog=256)
    # One write keeps the lines of the two threads apart.
    os.write(1, f"listening on {name} {os.environ['CAPROCK_JOB_INDEX']}\n".encode())
    while True:
        threading.Thread(target=serve, args=(server.accept()[0], name)).start()

for name in "web", "admin":
    threading.Thread(target=listen, args=(name,)).start()
"#;

struct Forwarder {
    address: SocketAddr,
    _process: Child,
}

impl Forwarder {
    async fn start(cluster: &SecureCluster, arguments: &str) -> Result<Self> {
        let arguments = cluster.output(&format!("echo {arguments}")).await?;
        let mut process = Command::new(std::path::absolute(binary())?)
            .args(["job", "port-forward"])
            .args(arguments.split_whitespace())
            .current_dir(cluster.dir.path())
            .env("XDG_CONFIG_HOME", cluster.path("config"))
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut lines = BufReader::new(process.stdout.take().context("a pipe")?).lines();
        let line = timeout(DEADLINE, lines.next_line()).await??;
        let line = line.context("the command has exited")?;
        let address: SocketAddr = line.split(' ').nth(1).context("an address")?.parse()?;
        ensure!(address.ip().is_loopback(), line);
        Ok(Self {
            address,
            _process: process,
        })
    }
}

/// Returns a new connection with the server's greeting.
async fn connect(address: SocketAddr) -> Result<(TcpStream, String)> {
    let mut reader = BufReader::new(TcpStream::connect(address).await?);
    let mut greeting = String::new();
    timeout(DEADLINE, reader.read_line(&mut greeting)).await??;
    Ok((reader.into_inner(), greeting))
}

/// Sends bytes and closes that direction, while it reads the echo and the farewell.
async fn echo(mut socket: TcpStream, sent: &[u8]) -> Result<()> {
    let (mut reader, mut writer) = socket.split();
    let send = async {
        writer.write_all(sent).await?;
        writer.shutdown().await
    };
    let mut received = Vec::new();
    let both = async { tokio::try_join!(send, reader.read_to_end(&mut received)) };
    timeout(DEADLINE, both).await??;
    ensure!(received == [sent, b"bye"].concat(), "the echo differs");
    Ok(())
}

async fn submit(cluster: &SecureCluster, name: &str, flags: &str) -> Result<()> {
    let job = serde_json::json!({
        "name": name, "count": 2, "cpus": 0.1, "command": "exec python3 server.py",
        "files": {"server.py": {"text": SERVER}}, "service": {"stop_delay": "0s"},
    });
    // The order of the ports matters, and a JSON value would sort them.
    let job = job.to_string();
    let job = format!(
        r#"{{"named_ports": {{"web": "auto", "admin": "auto"}}, {}"#,
        &job[1..]
    );
    std::fs::write(cluster.path("job.json"), job)?;
    let script = format!("caprock job submit job.json {flags}");
    cluster.output(&script).await?;
    for port in ["web 0", "web 1", "admin 0", "admin 1"] {
        let script = format!("caprock job logs {name}");
        cluster.until(&script, port).await;
    }
    let script = format!("caprock job status {name} -o json | grep -c '\"state\": \"running\"'");
    cluster.until(&script, "3").await;
    Ok(())
}

#[tokio::test]
async fn connections_carry_any_bytes_and_half_closes_in_parallel() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    submit(&cluster, "echo", "--user $ME").await?;
    for at in ["", "--masters $GATEWAY $ANN"] {
        let forwarder = Forwarder::start(&cluster, &format!("echo 0 {at}")).await?;
        let address = forwarder.address;
        let (idle, greeting) = connect(address).await?;
        ensure!(greeting.starts_with("web 0 "), greeting);

        let large = Vec::from_iter((0..2_000_000_u32).flat_map(u32::to_le_bytes));
        echo(connect(address).await?.0, &large).await?;

        // All connections are open at the same time before any of them finishes.
        let opened: JoinSet<_> = (0..60).map(|_| connect(address)).collect();
        for (number, opened) in opened.join_all().await.into_iter().enumerate() {
            echo(opened?.0, number.to_string().as_bytes()).await?;
        }

        let (mut socket, _) = connect(address).await?;
        socket.write_all(b"close").await?;
        assert_eq!(timeout(DEADLINE, socket.read(&mut [0])).await??, 0);
        let late = format!("late input at {address}");
        socket.write_all(late.as_bytes()).await?;
        socket.shutdown().await?;
        cluster.until("caprock job logs echo", &late).await;

        echo(idle, b"still open").await?;
    }
    let script = "caprock audit --who ann --job echo | grep -c 'connected to port'";
    cluster.until(script, "1").await;
    assert_eq!(cluster.output(script).await?, "1\n");
    Ok(())
}

#[tokio::test]
async fn new_connections_follow_the_task_after_a_restart_and_a_failover() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    submit(&cluster, "echo", "--user $ME").await?;
    let forwarder = Forwarder::start(&cluster, "echo 0 --port admin --index 1").await?;
    let (_, first) = connect(forwarder.address).await?;
    ensure!(first.starts_with("admin 1 "), first);
    cluster.masters[0].kill();
    cluster.until("caprock task kill echo.1.1 --yes", "").await;
    eventually("the successor to answer", async || {
        let (socket, greeting) = connect(forwarder.address).await?;
        ensure!(greeting.starts_with("admin 1 ") && greeting != first);
        echo(socket, b"again").await
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn only_the_team_reaches_a_task_and_only_at_its_ports() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    let script = "caprock team create shop --users $ME && caprock team create blog --users $ME && \
                  for name in member viewer stranger; do \
                      caprock token create --role operator > token && \
                      caprock login --identity $name --join-token-file token --name $name; \
                  done && \
                  caprock team add shop member && caprock team add shop viewer --as viewer && \
                  caprock team add blog stranger";
    cluster.output(script).await?;
    submit(&cluster, "echo", "--user $ME").await?;
    let script = "caprock job submit job.json --team shop --wait && caprock job logs echo@shop";
    cluster.until(script, "admin 0").await;

    let port_of = async |job: &str, index: usize| -> Result<u64> {
        let script = format!("caprock job status {job} -o json");
        let status: serde_json::Value = serde_json::from_str(&cluster.output(&script).await?)?;
        let port = status["runs"][index]["named_ports"]["admin"].as_u64();
        port.context("a port")
    };
    let own = port_of("echo@shop", 0).await?;
    let arguments = format!("echo@shop 0 --identity member --port {own}");
    let forwarder = Forwarder::start(&cluster, &arguments).await?;
    let (_, greeting) = connect(forwarder.address).await?;
    ensure!(greeting.starts_with("admin 0 "), greeting);

    let forward = "caprock job port-forward echo@shop 0";
    for other in [
        port_of("echo@shop", 1).await?,
        port_of("echo@default", 0).await?,
    ] {
        let script = format!("{forward} --identity member --index 0 --port {other}");
        cluster.fails(&script, "does not belong to task").await?;
    }
    for (flags, error) in [
        ("--identity viewer", "launch_nested_container_sessions"),
        ("--identity stranger", "'view_tasks' needs"),
        ("--port ssh", "use web, admin"),
        ("--index 2", "no task with the index 2"),
    ] {
        cluster.fails(&format!("{forward} {flags}"), error).await?;
    }
    Ok(())
}
