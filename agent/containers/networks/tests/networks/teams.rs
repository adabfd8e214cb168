//! Containers of several teams in the built-in network.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use caprock_networks::{Peers, Request};
use rustix::process::Uid;

use super::own_host::{on_own_host, run};
use super::support::{Fixture, connects, docker, inside, listen};

const SHOP: u32 = 999;
const BLOG: u32 = 998;

/// Attaches a container that publishes its port 80. Returns its namespace and its address.
async fn attach(fixture: &Fixture, port: u16, uid: Option<u32>) -> (PathBuf, String) {
    let peers = uid.map(|uid| Peers {
        team: Some(format!("team-{uid}")),
        uid,
    });
    let request = Request {
        peers,
        ..docker("BRIDGE", &[("publish", &format!("{port}:80"))], "")
    };
    let id = format!("c{port}");
    let attached = fixture.networks.attach(&id, &request).await.unwrap();
    let address = attached.networks[0].ip_addresses[0].ip_address();
    let address = address.to_owned();
    (attached.namespace.unwrap(), address)
}

/// Dropped packets cause no error, so this waits only briefly.
fn is_closed(address: &str) -> bool {
    let address = SocketAddr::new(address.parse().unwrap(), 6379);
    TcpStream::connect_timeout(&address, Duration::from_millis(200)).is_err()
}

fn as_user(uid: u32, work: impl FnOnce() -> bool + Send) -> bool {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            rustix::thread::set_thread_uid(Uid::from_raw(uid)).unwrap();
            work()
        });
        thread.join().unwrap()
    })
}

#[test]
fn unpublished_ports_are_closed_to_other_teams() {
    if caprock_process::prerequisites::skip_without_root() {
        // A user namespace has only one user.
        return;
    }
    on_own_host(
        "teams::unpublished_ports_are_closed_to_other_teams",
        async {
            let setup = "ip address add 192.0.2.1/32 dev lo; iptables -P FORWARD DROP";
            run("sh", &["-ec", setup]);
            let mut fixture = Fixture::new();
            let (cache, address) = attach(&fixture, 31001, Some(SHOP)).await;
            let (own, _) = attach(&fixture, 31002, Some(SHOP)).await;
            let (other, _) = attach(&fixture, 31003, Some(BLOG)).await;
            let (open, open_address) = attach(&fixture, 31004, None).await;
            let _servers = [&cache, &open].map(|it| (listen(it, 80), listen(it, 6379)));
            let check = || {
                assert!(inside(&own, || connects(&address, 6379)));
                assert!(connects(&address, 6379));
                assert!(as_user(SHOP, || connects(&address, 6379)));
                assert!(as_user(BLOG, || is_closed(&address)));
                assert!(inside(&other, || is_closed(&address)));
            };
            check();
            assert!(inside(&open, || is_closed(&address)));
            assert!(inside(&other, || is_closed(&open_address)));
            for port in [31001, 31004] {
                for client in [&cache, &other, &open] {
                    assert!(inside(client, || connects("192.0.2.1", port)), "{port}");
                }
                for host in ["192.0.2.1", "127.0.0.1"] {
                    assert!(as_user(BLOG, || connects(host, port)), "{host}:{port}");
                }
            }

            run(
                "sh",
                &["-ec", "iptables -t mangle -F; iptables -t mangle -X"],
            );
            assert!(inside(&other, || connects(&address, 6379)));
            fixture.restart();
            let (networks, mut foreign) = (&fixture.networks, BTreeSet::new());
            networks.restore_firewall(&mut foreign).await.unwrap();
            check();

            networks.collect(&BTreeSet::new()).await;
            networks.restore_firewall(&mut foreign).await.unwrap();
            let left = run("iptables", &["-t", "mangle", "-S"]);
            assert!(!left.contains("CAPROCK"), "{left}");
        },
    );
}
