//! In-process masters, each on its own runtime so that it can be stopped abruptly, and a minimal
//! HTTP client that exposes the wire format.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use caprock_local_cluster::raw_http::Connection;
use caprock_master::{FollowerMode, MasterConfig};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

pub const TIMEOUT: Duration = Duration::from_secs(20);

pub struct Master {
    pub id: u64,
    pub address: SocketAddr,
    runtime: Option<Runtime>,
    stop: Option<oneshot::Sender<()>>,
    ended: Option<oneshot::Receiver<anyhow::Result<()>>>,
}

pub struct Cluster {
    pub masters: Vec<Master>,
    ending: Vec<JoinHandle<()>>,
    _data: tempfile::TempDir,
}

impl Cluster {
    pub fn start(members: u64, change: impl Fn(&mut MasterConfig)) -> Self {
        let data = tempfile::tempdir().unwrap();
        let addresses: Vec<SocketAddr> = (0..members).map(|_| free_address()).collect();
        let quorum: BTreeMap<u64, String> = (1..)
            .zip(&addresses)
            .map(|(id, address)| (id, address.to_string()))
            .collect();
        let masters = (1..).zip(&addresses).map(|(id, address)| {
            let mut config = MasterConfig {
                id,
                listen: *address,
                data_dir: data.path().join(format!("member{id}")),
                quorum: if members > 1 {
                    quorum.clone()
                } else {
                    BTreeMap::new()
                },
                follower_mode: FollowerMode::Gateway,
                // A busy machine may stall the leader for two seconds, and leadership should change
                // only when a test changes it.
                election_timeout_min_ms: Some(1_500),
                election_timeout_max_ms: Some(2_500),
                ..MasterConfig::default()
            };
            config.tls.open = vec!["127.0.0.0/8".parse().unwrap()];
            change(&mut config);
            Master::start(config)
        });
        Self {
            masters: masters.collect(),
            ending: Vec::new(),
            _data: data,
        }
    }

    /// Waits for a master other than `but` to report that it is elected.
    pub async fn leader(&self, but: Option<u64>) -> &Master {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            for master in self
                .masters
                .iter()
                .filter(|m| m.runs() && Some(m.id) != but)
            {
                let Ok(answer) = master.get("/metrics/snapshot").await else {
                    continue;
                };
                let metrics: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
                if metrics["master/elected"] == 1.0 {
                    return master;
                }
            }
            assert!(Instant::now() < deadline, "no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub fn master(&self, id: u64) -> &Master {
        self.masters.iter().find(|master| master.id == id).unwrap()
    }

    pub fn lose(&mut self, id: u64) {
        let master = self
            .masters
            .iter_mut()
            .find(|master| master.id == id)
            .unwrap();
        if let Some(runtime) = master.runtime.take() {
            // Use a separate thread, because the test's own runtime must not block.
            let end = move || runtime.shutdown_timeout(TIMEOUT);
            self.ending.push(std::thread::spawn(end));
        }
    }

    pub async fn stop(&mut self, id: u64) {
        let master = self
            .masters
            .iter_mut()
            .find(|master| master.id == id)
            .unwrap();
        drop(master.stop.take());
        let ended = master.ended.take().unwrap();
        tokio::time::timeout(TIMEOUT, ended)
            .await
            .unwrap()
            .unwrap()
            .unwrap();
    }
}

/// Returns an unused address that no other test receives.
pub fn free_address() -> SocketAddr {
    let port = caprock_local_cluster::free_ports(1).unwrap()[0];
    SocketAddr::from(([127, 0, 0, 1], port))
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // RocksDB has to be closed before the process ends, or its own clean-up aborts it.
        for master in &mut self.masters {
            drop(master.stop.take());
            let (runtime, ended) = (master.runtime.take(), master.ended.take());
            self.ending.push(std::thread::spawn(move || {
                let Some(runtime) = runtime else { return };
                if let Some(ended) = ended {
                    let ended = async { tokio::time::timeout(TIMEOUT, ended).await };
                    let in_time = runtime.block_on(ended).is_ok();
                    assert!(in_time, "the master did not stop in time");
                }
                runtime.shutdown_timeout(TIMEOUT);
            }));
        }
        for thread in self.ending.drain(..) {
            let ended = thread.join().is_ok();
            assert!(ended || std::thread::panicking(), "a master did not end");
        }
    }
}

impl Master {
    fn start(config: MasterConfig) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build();
        let runtime = runtime.unwrap();
        let (id, address) = (config.id, config.listen);
        let (stop, stopped) = oneshot::channel::<()>();
        let (end, ended) = oneshot::channel();
        runtime.spawn(async move {
            let shutdown = async {
                let _: Result<(), _> = stopped.await;
            };
            let result = caprock_master::run(config, shutdown).await;
            if let Err(error) = &result {
                eprintln!("master {id} ended: {error:#}");
            }
            let _: Result<(), _> = end.send(result);
        });
        Self {
            id,
            address,
            runtime: Some(runtime),
            stop: Some(stop),
            ended: Some(ended),
        }
    }

    pub fn runs(&self) -> bool {
        self.runtime.is_some() && self.stop.is_some()
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Answer> {
        request(self.address, "GET", path, &[], b"").await
    }

    pub async fn post(&self, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        let mut all = vec![
            ("Content-Type", "application/json"),
            ("Accept", "application/json"),
        ];
        all.extend_from_slice(headers);
        request(self.address, "POST", path, &all, body.as_bytes())
            .await
            .unwrap()
    }

    pub async fn scheduler(&self, stream_id: &str, body: &str) -> Answer {
        self.post("/api/v1/scheduler", &[("Mesos-Stream-Id", stream_id)], body)
            .await
    }
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}

/// Indexes headers by their names in lower case.
fn by_name(headers: Vec<(String, String)>) -> BTreeMap<String, String> {
    let headers = headers.into_iter();
    headers
        .map(|(name, value)| (name.to_ascii_lowercase(), value))
        .collect()
}

/// Sends one request on a new connection.
pub async fn request(
    to: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> anyhow::Result<Answer> {
    let exchange = async {
        let (address, request) = (to.to_string(), format!("{method} {path}"));
        let mut connection = Connection::open(&address, &request, headers, body).await?;
        let head = connection.head().await?;
        let body = if head.header("transfer-encoding") == Some("chunked") {
            connection.chunks().await?
        } else {
            let length = head.header("content-length").unwrap_or("0");
            connection.exactly(length.parse()?).await?
        };
        let (status, headers) = (head.status, by_name(head.headers));
        Ok(Answer {
            status,
            headers,
            body,
        })
    };
    tokio::time::timeout(TIMEOUT, exchange).await?
}

/// A scheduler's event stream.
pub struct Stream {
    pub status: u16,
    pub headers: BTreeMap<String, String>,
    connection: Connection,
}

impl Stream {
    /// Subscribes with this `FrameworkInfo`.
    pub async fn subscribe(to: SocketAddr, call: &str) -> Self {
        Self::open(to, "POST /api/v1/scheduler", call).await
    }

    async fn open(to: SocketAddr, request: &str, call: &str) -> Self {
        let headers = [
            ("Content-Type", "application/json"),
            ("Accept", "application/json"),
            ("Connection", "close"),
        ];
        let sent = Connection::open(&to.to_string(), request, &headers, call.as_bytes()).await;
        let mut connection = sent.unwrap();
        let head = tokio::time::timeout(TIMEOUT, connection.head())
            .await
            .unwrap();
        let head = head.unwrap();
        let (status, headers) = (head.status, by_name(head.headers));
        Self {
            status,
            headers,
            connection,
        }
    }

    pub fn stream_id(&self) -> &str {
        &self.headers["mesos-stream-id"]
    }

    /// Returns the next event, which must be one record in one chunk, or `None` at the end.
    pub async fn next(&mut self) -> Option<serde_json::Value> {
        let chunk = tokio::time::timeout(TIMEOUT, self.connection.chunk()).await;
        let chunk = chunk.expect("an event in time").ok()??;
        let newline = chunk.iter().position(|byte| *byte == b'\n').unwrap();
        let length: usize = std::str::from_utf8(&chunk[..newline])
            .unwrap()
            .parse()
            .unwrap();
        assert_eq!(length, chunk.len() - newline - 1, "one record is one chunk");
        Some(serde_json::from_slice(&chunk[newline + 1..]).unwrap())
    }

    /// Waits for the next event of this type.
    pub async fn event(&mut self, kind: &str) -> serde_json::Value {
        loop {
            let event = self
                .next()
                .await
                .unwrap_or_else(|| panic!("the stream ended: no {kind}"));
            if event["type"] == kind {
                return event;
            }
        }
    }
}

pub fn subscribe(name: &str, id: Option<&str>, failover_timeout: f64) -> String {
    let mut info = serde_json::json!({
        "user": "root", "name": name, "failover_timeout": failover_timeout,
    });
    let mut call = serde_json::json!({"type": "SUBSCRIBE"});
    if let Some(id) = id {
        info["id"] = serde_json::json!({"value": id});
        call["framework_id"] = info["id"].clone();
    }
    call["subscribe"] = serde_json::json!({"framework_info": info});
    call.to_string()
}

pub fn call(kind: &str, framework_id: &str) -> String {
    serde_json::json!({"type": kind, "framework_id": {"value": framework_id}}).to_string()
}

/// Opens the operator's event stream.
pub async fn events(to: SocketAddr) -> Stream {
    Stream::open(to, "POST /api/v1", r#"{"type":"SUBSCRIBE"}"#).await
}
