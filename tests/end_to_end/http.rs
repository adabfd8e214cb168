//! Tests the HTTP wire format that browsers, scripts and simple clients see at each kind of
//! process.

use anyhow::{Context, Result, bail, ensure};
use caprock_tests::wire::{self, Answer};
use caprock_tests::{Cluster, Process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const JSON: [(&str, &str); 2] = [
    ("Content-Type", "application/json"),
    ("Accept", "application/json"),
];
/// The path prefix under which the test's reverse proxy serves a server.
const BELOW: &str = "/mesos";
const UI: &str = "https://ui.example.com";

/// A leader, a follower, an agent, and a gateway.
struct World {
    cluster: Cluster,
    gateway: Process,
    leader: String,
    follower: String,
}

impl World {
    async fn start(flags: &[&str]) -> Result<Self> {
        // The tests address the leader and the follower by their roles at the start.
        let lasting = caprock_tests::cluster::LASTING_LEADER;
        let mut cluster = Cluster::start_with(2, 0, &[flags, &lasting].concat()).await?;
        cluster.start_agent(flags)?;
        cluster.wait_for_agents(1).await;
        Ok(Self {
            gateway: cluster.start_gateway(flags).await?,
            leader: cluster.masters[cluster.leader().await].address(),
            follower: cluster.masters[cluster.follower().await].address(),
            cluster,
        })
    }

    /// Returns the addresses of the leader and of the processes that forward to it.
    fn masters(&self) -> [String; 3] {
        let gateway = self.gateway.address();
        [self.leader.clone(), self.follower.clone(), gateway]
    }

    fn agent(&self) -> String {
        self.cluster.agents[0].address()
    }
}

fn subscribe(labels: &str) -> String {
    format!(
        r#"{{"type":"SUBSCRIBE","subscribe":{{"framework_info":{{"user":"root","name":"wire",
            "roles":["a/b","a-b"],"capabilities":[{{"type":"MULTI_ROLE"}}],
            "failover_timeout":3600,"labels":{{"labels":[{{"key":"{labels}"}}]}}}}}}}}"#
    )
}

/// Returns the declared length of the first record in a chunk, and the length of the chunk's
/// remainder.
fn record(chunk: &[u8]) -> Result<(usize, usize)> {
    let end = chunk.iter().position(|byte| *byte == b'\n');
    let (length, rest) = chunk.split_at(end.context("no RecordIO")? + 1);
    Ok((std::str::from_utf8(length)?.trim().parse()?, rest.len()))
}

fn names(answer: &Answer) -> Vec<&str> {
    let names = answer.headers.iter().map(|(name, _)| name.as_str());
    names.collect()
}

#[tokio::test]
async fn paths_headers_and_records_are_as_in_mesos() -> Result<()> {
    let world = World::start(&[]).await?;
    for address in world.masters() {
        for path in ["//state", "/state/", "//master//state", "/master/state"] {
            let answer = wire::get(&address, path).await?;
            let content_type = answer.header("content-type");
            assert_eq!(content_type, Some("application/json"), "{address}{path}");
            assert!(names(&answer).contains(&"Content-Length"), "{answer:?}");
            assert!(names(&answer).contains(&"Content-Type"), "{answer:?}");
        }
        let called = wire::get(&address, "/version?jsonp=f").await?;
        assert!(called.text().starts_with("f({"), "{}", called.text());
        assert!(called.text().ends_with("})"), "{}", called.text());

        let large = subscribe(&"x".repeat(100_000));
        let path = "//api/v1/scheduler";
        let asked = wire::ask(&address, path, &JSON, large.as_bytes()).await?;
        let stream = asked.first_chunk().await?;
        assert_eq!(stream.status, 200, "{}", stream.text());
        assert!(names(&stream).contains(&"Mesos-Stream-Id"), "{stream:?}");
        let (length, rest) = record(&stream.body)?;
        assert_eq!(length, rest, "a record is one chunk");
    }
    // The response lists all frameworks, so that it is larger than any read buffer.
    for address in world.masters() {
        let body = br#"{"type":"SUBSCRIBE"}"#;
        let asked = wire::ask(&address, "/api/v1", &JSON, body).await?;
        let (length, rest) = record(&asked.first_chunk().await?.body)?;
        assert!(length > 300_000, "only {length} bytes at {address}");
        assert_eq!(length, rest, "a record is one chunk at {address}");
    }
    for path in ["//state", "/slave(1)//state/", "/slave%281%29/state"] {
        let answer = wire::get(&world.agent(), path).await?;
        let content_type = answer.header("content-type");
        assert_eq!(content_type, Some("application/json"), "{path}");
    }
    Ok(())
}

/// Starts a reverse proxy that serves a server under a path prefix.
async fn proxy(to: String) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let to = to.clone();
            tokio::spawn(async move { pass(client, &to).await });
        }
    });
    Ok(address)
}

async fn pass(mut client: TcpStream, to: &str) -> Result<()> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(client.read_u8().await?);
    }
    let request = String::from_utf8(request)?;
    let (method, path) = request.split_once(' ').context("no request")?;
    let Some(path) = path.strip_prefix(BELOW) else {
        client
            .write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
            .await?;
        bail!("{path} is not below {BELOW}");
    };
    let mut server = TcpStream::connect(to).await?;
    server
        .write_all(format!("{method} {path}").as_bytes())
        .await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}

/// Extracts the paths that a page fetches, such as `get("state-summary")` and
/// get(`files/browse?path=...`).
fn read_by(page: &str) -> Vec<&str> {
    let calls = page.split("get(").skip(1);
    let names = calls.filter_map(|call| call.strip_prefix(['"', '`']));
    let ends = ['"', '`', '?', '$'];
    names.filter_map(|name| name.split(ends).next()).collect()
}

#[tokio::test]
async fn pages_work_behind_a_reverse_proxy_with_a_path_prefix() -> Result<()> {
    let world = World::start(&[]).await?;
    for address in world.masters() {
        let proxy = proxy(address).await?;
        for path in ["", "console/assets/main.js", "console/agents"] {
            let answer = wire::get(&proxy, &format!("{BELOW}/{path}")).await?;
            ensure!(answer.status == 200, "{path}: {answer:?}");
        }
    }
    let proxy = proxy(world.agent()).await?;
    let page = wire::get(&proxy, &format!("{BELOW}/")).await?;
    ensure!(page.status == 200, "{page:?}");
    let page = page.text();
    // Requests start at the path of the page.
    assert!(page.contains("fetch(base + path)"), "{page}");
    assert!(
        !page.contains("fetch(\"/") && !page.contains("fetch(`/"),
        "{page}"
    );
    let read = read_by(&page);
    assert!(read.len() >= 3, "{read:?}");
    for name in read {
        let answer = wire::get(&proxy, &format!("{BELOW}/{name}")).await?;
        // Some endpoints need parameters, such as a file name.
        assert!([200, 400].contains(&answer.status), "{name}: {answer:?}");
        assert!(
            !answer.text().starts_with("<!doctype"),
            "{name} is the page"
        );
    }
    Ok(())
}

#[tokio::test]
async fn cross_origin_reads_follow_the_cors_flag() -> Result<()> {
    let world = World::start(&[&format!("--cors-allow-origin={UI}")]).await?;
    for address in world.masters().into_iter().chain([world.agent()]) {
        let answer = wire::get_with(&address, "/state", &[("Origin", UI)]).await?;
        let allowed: Vec<_> = answer
            .headers
            .iter()
            .filter(|(name, _)| name == "Access-Control-Allow-Origin")
            .collect();
        assert_eq!(allowed.len(), 1, "{answer:?}");
        assert_eq!(allowed[0].1, UI);
        let other = [("Origin", "https://other.example.com")];
        let answer = wire::get_with(&address, "/state", &other).await?;
        assert_eq!(answer.header("access-control-allow-origin"), None);
    }
    Ok(())
}
