//! Tests that ZooKeeper clients find the leader, and find the next one when their server
//! disconnects them.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use caprock_zookeeper::wire::{Reader, Writer};
use caprock_zookeeper::{Entry, serve};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

const TIMEOUT: Duration = Duration::from_secs(60);
const SESSION: i64 = 77;

/// Starts a server whose entry has this port. The returned sender controls whether it is usable.
async fn server(port: u16) -> (String, watch::Sender<bool>) {
    server_with(port, watch::channel(Vec::new()).1).await
}

async fn server_with(
    port: u16,
    others: watch::Receiver<Vec<Entry>>,
) -> (String, watch::Sender<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (usable, watched) = watch::channel(true);
    let own = move |dialled| {
        assert_eq!(dialled, IpAddr::V4(Ipv4Addr::LOCALHOST));
        entry(port)
    };
    tokio::spawn(serve(listener, watched, own, others));
    (address, usable)
}

fn entry(port: u16) -> Entry {
    Entry {
        id: "x".to_owned(),
        ip: Ipv4Addr::LOCALHOST,
        port,
        hostname: "localhost".to_owned(),
        version: "1.11.0".to_owned(),
    }
}

/// A connection of the session.
struct Client(TcpStream);

impl Client {
    async fn connect(address: &str) -> Self {
        let mut client = Client(TcpStream::connect(address).await.unwrap());
        let hello = Writer::default().int(0).long(0).int(10_000).long(SESSION);
        let answer = client.exchange(hello.buffer(&[5; 16]).bool(false)).await;
        let wanted = Writer::default().int(0).int(10_000).long(SESSION);
        assert_eq!(answer, wanted.buffer(&[5; 16]).bool(false).framed()[4..]);
        client
    }

    async fn next(&mut self) -> Vec<u8> {
        let reading = async {
            let length = self.0.read_i32().await.unwrap();
            let mut message = vec![0; length.try_into().unwrap()];
            self.0.read_exact(&mut message).await.unwrap();
            message
        };
        tokio::time::timeout(TIMEOUT, reading).await.unwrap()
    }

    async fn exchange(&mut self, message: Writer) -> Vec<u8> {
        self.0.write_all(&message.framed()).await.unwrap();
        self.next().await
    }

    /// Returns a response's transaction ID, error code and body.
    async fn ask(&mut self, operation: i32, path: &str) -> (i64, i32, Vec<u8>) {
        let request = Writer::default()
            .int(9)
            .int(operation)
            .buffer(path.as_bytes());
        let answer = self.exchange(request.bool(true)).await;
        let mut reader = Reader(&answer);
        assert_eq!(reader.int(), Ok(9));
        let (change, error) = (reader.long().unwrap(), reader.int().unwrap());
        (change, error, reader.0.to_vec())
    }

    /// Returns the name and port of the only entry, and the last transaction ID.
    async fn leader(&mut self) -> (String, u64, i64) {
        let (entries, change) = self.entries().await;
        let [(name, port)] = entries.try_into().unwrap();
        (name, port, change)
    }

    /// Returns the names and ports of all entries in their order, and the last transaction ID.
    async fn entries(&mut self) -> (Vec<(String, u64)>, i64) {
        let (change, error, children) = self.ask(8, "/mesos").await;
        assert_eq!(error, 0);
        let mut entries = Vec::new();
        for name in Reader(&children).texts().unwrap() {
            let (_, error, data) = self.ask(4, &format!("/mesos/{name}")).await;
            assert_eq!(error, 0);
            let entry = Reader(&data).buffer().unwrap();
            let entry: serde_json::Value = serde_json::from_slice(entry).unwrap();
            entries.push((name.to_owned(), entry["port"].as_u64().unwrap()));
        }
        entries.sort();
        (entries, change)
    }
}

#[tokio::test]
async fn other_masters_follow_the_own_entry_and_their_changes_fire_watches() {
    let (others, watched) = watch::channel(vec![entry(1), entry(3)]);
    let (address, _usable) = server_with(2, watched).await;
    let mut client = Client::connect(&address).await;
    let (before, seen) = client.entries().await;
    let ports = |entries: &[(String, u64)]| Vec::from_iter(entries.iter().map(|it| it.1));
    assert_eq!(ports(&before), [2, 1, 3]);

    others.send_replace(vec![entry(4)]);
    assert!(client.next().await.ends_with(b"/mesos"));
    let (after, change) = client.entries().await;
    assert_eq!(ports(&after), [2, 4]);
    assert_eq!(after[0], before[0], "the client sees no new leader");
    assert!(after[1].0 > before[2].0, "a name is used again");
    assert!(change > seen);
}

#[tokio::test]
async fn session_resumes_on_the_next_server() {
    let (first, usable) = server(1).await;
    let (second, _usable) = server(2).await;
    let mut client = Client::connect(&first).await;
    let (name, port, seen) = client.leader().await;
    assert!(name.starts_with("json.info_") && name.len() == 20, "{name}");
    assert_eq!(port, 1);

    usable.send_replace(false);
    let ended = tokio::time::timeout(TIMEOUT, client.0.read(&mut [0; 1])).await;
    assert_eq!(ended.unwrap().unwrap(), 0, "it is sent away");

    // The leader has changed, so the client's watch fires.
    let mut client = Client::connect(&second).await;
    let watches = Writer::default().int(-8).int(101).long(seen).int(0).int(0);
    let answer = client.exchange(watches.int(1).buffer(b"/mesos")).await;
    assert_eq!(Reader(&answer).int(), Ok(-8));
    let event = client.next().await;
    assert!(event.ends_with(b"/mesos"), "{event:?}");
    let (next_name, port, seen) = client.leader().await;
    assert_ne!(next_name, name);
    assert_eq!(port, 2);
    assert_eq!(
        client.ask(4, &format!("/mesos/{name}")).await.1,
        -101,
        "it is gone"
    );

    // After reconnecting to the same server, nothing has changed.
    let mut client = Client::connect(&second).await;
    let watches = Writer::default().int(-8).int(101).long(seen).int(0).int(0);
    client.exchange(watches.int(1).buffer(b"/mesos")).await;
    assert_eq!(client.leader().await.0, next_name);
}

#[tokio::test]
async fn nothing_can_be_stored() {
    let (address, _usable) = server(1).await;
    let mut client = Client::connect(&address).await;
    // Detectors create their directory if it is missing.
    assert_eq!(client.ask(1, "/mesos").await.1, -110, "it is there");
    assert_eq!(client.ask(1, "/mesos/json.info_").await.1, -102);
    for write in [2, 5, 7, 14] {
        assert_eq!(client.ask(write, "/mesos").await.1, -6, "{write}");
    }
    assert_eq!(client.leader().await.1, 1);
}

#[tokio::test]
async fn other_protocols_are_disconnected_and_health_checks_are_answered() {
    let (address, _usable) = server(1).await;
    for (sent, wanted) in [
        (&b"ruok"[..], &b"imok"[..]),
        (b"GET / HTTP/1.1\r\n\r\n", b""),
        (&[0xff; 64], b""),
        // This message ends within its first field.
        (&[0, 0, 0, 2, 0, 0], b""),
    ] {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        stream.write_all(sent).await.unwrap();
        let mut answer = Vec::new();
        // Unread data can turn the server's close into a connection error.
        let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut answer));
        drop(read.await.unwrap());
        assert_eq!(answer, wanted);
    }
}
