//! Network tests, each in its own simulated host.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod faults;
mod firewall;
mod nftables;
mod own_host;
mod plugins;
mod support;
mod teams;

use std::path::Path;

use caprock_networks::namespace;
use own_host::{on_own_host, run};
use support::{Fixture, docker, inside};

/// This test also serves as the child process of the other tests, which pass the namespace file as
/// the last argument.
#[test]
fn namespaces_are_files() {
    let last = std::env::args().next_back().unwrap();
    if Path::new(&last)
        .file_name()
        .is_some_and(|name| name == "ns")
    {
        return namespace::make(Path::new(&last)).unwrap();
    }
    on_own_host("namespaces_are_files", async {
        let fixture = Fixture::new();
        let request = docker("NONE", &[], "");
        let attached = fixture.networks.attach("c1", &request).await.unwrap();
        assert!(attached.networks.is_empty());
        let namespace = attached.namespace.clone().unwrap();
        let links = inside(&namespace, || run("ip", &["-o", "link"]));
        assert_eq!(links.lines().count(), 1, "{links}");
        assert!(links.contains("lo: <LOOPBACK,UP,LOWER_UP>"), "{links}");
        assert_eq!(fixture.networks.attached("c1"), Some(attached));
        fixture.networks.detach("c1").await;
        assert!(!namespace.exists());
        assert_eq!(fixture.states(), [""; 0]);
    });
}
