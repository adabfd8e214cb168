//! Tests the cache and its connections against a system resolver that the test operates.

use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::future::join_all;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use crate::address::{Address, Host};
use crate::names::{Names, Timing};
use crate::{Trouble, dial};

const DEADLINE: Duration = Duration::from_secs(60);
const NAME: &str = "master";
/// Every use starts a lookup, and none waits for it.
const EAGER: Timing = Timing {
    fresh: Duration::ZERO,
    prefetch: Duration::ZERO,
    grace: Duration::ZERO,
    slow: DEADLINE,
};

/// Each lookup blocks until the test answers it.
struct Rig {
    names: Names,
    answers: mpsc::Sender<io::Result<Vec<SocketAddr>>>,
    lookups: Arc<AtomicUsize>,
}

impl Rig {
    fn new(timing: Timing) -> Self {
        let (answers, answered) = mpsc::channel();
        let answered = Mutex::new(answered);
        let lookups = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&lookups);
        let system = move |_: &str| {
            counted.fetch_add(1, Ordering::Relaxed);
            answered.lock().unwrap().recv().map_err(io::Error::other)?
        };
        Self {
            names: Names::new(system, timing),
            answers,
            lookups,
        }
    }

    fn answer(&self, hosts: &[u8]) {
        let found = hosts.iter().map(|host| loopback(*host, 0));
        self.answers.send(Ok(found.collect())).unwrap();
    }

    fn fail(&self) {
        let error = io::Error::other("no such name");
        self.answers.send(Err(error)).unwrap();
    }

    async fn connect(&self, port: u16, limit: Duration) -> io::Result<SocketAddr> {
        let host = Host::Name(NAME);
        let connecting = dial::connect(&self.names, Address { host, port }, limit);
        timeout(DEADLINE, connecting).await.unwrap()?.peer_addr()
    }

    async fn until(&self, condition: impl Fn(&Names) -> bool) {
        let waiting = async {
            while !condition(&self.names) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(DEADLINE, waiting).await.unwrap();
    }
}

fn loopback(host: u8, port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, host], port))
}

async fn listen(host: u8, port: u16) -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind(loopback(host, port)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Returns a socket whose queue is full, so that it ignores connections as a dead machine does.
async fn silent(address: SocketAddr) -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(0).unwrap();
    (listener, TcpStream::connect(address).await.unwrap())
}

#[tokio::test]
async fn known_name_connects_while_its_lookup_hangs_and_after_it_fails() {
    let (_listener, server) = listen(71, 0).await;
    let rig = Rig::new(EAGER);
    rig.answer(&[71]);
    for _ in 0..5 {
        assert_eq!(rig.connect(server.port(), DEADLINE).await.unwrap(), server);
    }
    rig.fail();
    rig.until(|names| names.trouble(NAME) == Some(Trouble::Failed))
        .await;
    assert_eq!(rig.lookups.load(Ordering::Relaxed), 2);
    assert_eq!(rig.connect(server.port(), DEADLINE).await.unwrap(), server);
}

#[tokio::test]
async fn first_lookup_is_shared_and_outside_the_timeout_for_connecting() {
    let (_listener, server) = listen(71, 0).await;
    let limit = Duration::from_secs(1);
    let rig = Rig::new(Timing {
        slow: limit,
        ..Timing::DEFAULT
    });
    let connections = join_all((0..10).map(|_| rig.connect(server.port(), limit)));
    let answer_late = async {
        rig.until(|names| names.trouble(NAME) == Some(Trouble::Slow))
            .await;
        rig.answer(&[71]);
    };
    let (connected, ()) = tokio::join!(connections, answer_late);
    assert!(connected.iter().all(Result::is_ok), "{connected:?}");
    assert_eq!(rig.lookups.load(Ordering::Relaxed), 1);
    assert_eq!(rig.names.trouble(NAME), Some(Trouble::Slow));
}

#[tokio::test]
async fn name_that_resolves_late_works_from_then_on() {
    let (_listener, server) = listen(71, 0).await;
    let rig = Rig::new(EAGER);
    rig.fail();
    let error = rig.connect(server.port(), DEADLINE).await.unwrap_err();
    assert_eq!(error.to_string(), "cannot resolve master: no such name");
    rig.answer(&[71]);
    assert_eq!(rig.connect(server.port(), DEADLINE).await.unwrap(), server);
    assert_eq!(rig.names.trouble(NAME), None);
}

#[tokio::test]
async fn prompt_name_server_wins_over_an_old_address_that_still_accepts() {
    let (_old, old) = listen(71, 0).await;
    let (_new, new) = listen(72, old.port()).await;
    let rig = Rig::new(Timing {
        grace: DEADLINE,
        ..EAGER
    });
    rig.names.record(NAME, Ok(vec![old]));
    rig.answer(&[72]);
    assert_eq!(rig.connect(new.port(), DEADLINE).await.unwrap(), new);
}

#[tokio::test]
async fn connection_follows_a_move_that_a_slow_lookup_reports() {
    let (_new, new) = listen(72, 0).await;
    let old = loopback(71, new.port());
    let _old = silent(old).await;
    let rig = Rig::new(EAGER);
    rig.names.record(NAME, Ok(vec![old]));
    let connecting = rig.connect(new.port(), Duration::from_secs(3));
    let (connected, ()) = tokio::join!(biased; connecting, async { rig.answer(&[72]) });
    assert_eq!(connected.unwrap(), new);
}

#[tokio::test]
async fn silent_and_refusing_addresses_do_not_use_up_the_timeout() {
    let (_listener, server) = listen(73, 0).await;
    let _first = silent(loopback(71, server.port())).await;
    let rig = Rig::new(Timing::DEFAULT);
    rig.answer(&[71, 72, 73]);
    let connected = rig.connect(server.port(), DEADLINE * 10).await;
    assert_eq!(connected.unwrap(), server);
}

#[test]
fn runtime_shuts_down_while_a_lookup_hangs() {
    let rig = Rig::new(EAGER);
    let names = rig.names;
    let (done, finished) = mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            timeout(Duration::ZERO, names.refresh(NAME))
                .await
                .unwrap_err()
        });
        drop(runtime);
        done.send(()).unwrap();
    });
    finished.recv_timeout(DEADLINE).unwrap();
}
