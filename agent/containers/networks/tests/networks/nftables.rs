//! Firewalls that were translated from iptables to nft, and block lists.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use caprock_networks::{Error, LastTest, Peers, Request};

use super::firewall::{PEER, UPLINK};
use super::own_host::{on_own_host, run};
use super::support::{Fixture, connects, docker, inside, listen};

const HOOK: &str = "type filter hook forward priority 0;";
const FILTER: &str = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD DROP [0:0]\n\
    -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\nCOMMIT\n";

/// Replaces all rules with the translation of the output of `iptables-save`. `edit` is for `sed`.
fn translate(saved: &str, edit: &str) {
    std::fs::write("/run/rules.v4", saved).unwrap();
    let load = format!(
        "nft flush ruleset; iptables-restore-translate -f /run/rules.v4 | sed '{edit}' | nft -f -"
    );
    run("sh", &["-ec", &load]);
}

fn confined(port: u16) -> Request {
    let mut request = docker("BRIDGE", &[("publish", &format!("{port}:8080"))], "");
    request.peers = Some(Peers { team: None, uid: 0 });
    request
}

async fn serve(fixture: &Fixture, port: u16) -> TcpListener {
    let (name, request) = (format!("c{port}"), confined(port));
    let attached = fixture.networks.attach(&name, &request).await.unwrap();
    listen(&attached.namespace.unwrap(), 8080)
}

fn is_reachable(port: u16) -> bool {
    inside(Path::new(PEER), move || connects("192.0.2.1", port))
}

#[test]
fn translated_filter_table_is_reported_and_its_remedy_works() {
    let name = "nftables::translated_filter_table_is_reported_and_its_remedy_works";
    on_own_host(name, async {
        run("sh", &["-ec", UPLINK]);
        let fixture = Fixture::new();
        let (networks, mut last) = (&fixture.networks, LastTest::default());
        let _before = serve(&fixture, 31080).await;
        translate(FILTER, "");
        let _after = serve(&fixture, 31081).await;
        let mut foreign = BTreeSet::new();
        networks.restore_firewall(&mut foreign).await.unwrap();
        assert!(foreign.is_empty(), "{foreign:?}");
        assert!(!is_reachable(31081));
        let found = networks.test_published_ports(&mut last).await.unwrap();
        let found = found.unwrap();
        assert!(found.cause.contains("'ip filter FORWARD'"), "{found:?}");
        for rule in found.remedy.split('`').skip(1).step_by(2) {
            run("nft", &[&format!("insert rule ip filter FORWARD {rule}")]);
        }
        assert!(is_reachable(31080) && is_reachable(31081));
        let found = networks.test_published_ports(&mut last).await.unwrap();
        assert_eq!(found, None);
        // After any flush, the plugin first fails on its missing chain, and the agent retries.
        networks.detach("c31080").await;
        networks.detach("c31080").await;
        networks.detach("c31081").await;
        assert_eq!(fixture.states(), [""; 0]);
    });
}

#[test]
fn translated_table_that_the_bridge_needs_is_named_and_can_be_renamed() {
    let name = "nftables::translated_table_that_the_bridge_needs_is_named_and_can_be_renamed";
    on_own_host(name, async {
        run("sh", &["-ec", UPLINK]);
        let fixture = Fixture::new();
        let networks = &fixture.networks;
        for (table, target, port) in [
            ("nat", "MASQUERADE", 31080),
            ("mangle", "TCPMSS --clamp-mss-to-pmtu", 31081),
        ] {
            let rule = format!("-A POSTROUTING -o v0 -p tcp --syn -j {target}");
            let saved = format!("*{table}\n:POSTROUTING ACCEPT [0:0]\n{rule}\nCOMMIT\n");
            translate(&saved, "");
            let attached = networks.attach("refused", &confined(port)).await;
            let rehearsed = networks.rehearse_teams_and_ports().await;
            for error in [attached.unwrap_err(), rehearsed.unwrap_err()] {
                let is_named = matches!(error, Error::UnreadableTable(it) if it == table);
                assert!(is_named, "{error}");
            }
            translate(&saved, &format!("s/ ip {table}/ ip own_{table}/"));
            let _server = serve(&fixture, port).await;
            assert!(is_reachable(port));
        }
    });
}

/// Returns the CPU time of this process and its finished children, in ticks.
fn cpu_time() -> u64 {
    let stat = procfs::process::Process::myself().unwrap().stat().unwrap();
    stat.utime + stat.stime + u64::try_from(stat.cutime + stat.cstime).unwrap()
}

#[test]
fn changing_block_list_is_not_read_at_every_check() {
    let name = "nftables::changing_block_list_is_not_read_at_every_check";
    on_own_host(name, async {
        run("sh", &["-ec", UPLINK]);
        let fixture = Fixture::new();
        let (networks, mut last) = (&fixture.networks, LastTest::default());
        let _server = serve(&fixture, 31080).await;
        let address = |number: u32| Ipv4Addr::from_bits(0x0b00_0000 + 2 * number).to_string();
        let elements = (0..50_000).map(address).collect::<Vec<_>>().join(",");
        let set = format!("set blocked {{ type ipv4_addr; elements = {{ {elements} }}; }}");
        // The subnet has a zone, so the agent does not call firewalld.
        let rules = format!(
            "table inet own {{ {set}; chain forward {{ {HOOK} ip saddr @blocked drop; }}; }}
            table inet firewalld {{ {set}; chain trusted {{ }}
                chain zones {{ ip saddr 172.26.0.0/16 goto trusted; }}; }}\n"
        );
        std::fs::write("/run/rules", rules).unwrap();
        run("nft", &["-f", "/run/rules"]);
        let found = networks.test_published_ports(&mut last).await.unwrap();
        assert_eq!(found, None);

        let before = cpu_time();
        run("nft", &["list table inet own"]);
        let one_listing = cpu_time() - before;
        let mut checks = 0;
        for number in 50_000..50_004 {
            let add = format!("add element inet own blocked {{ {} }}", address(number));
            run("nft", &[&add]);
            let (before, mut foreign) = (cpu_time(), BTreeSet::new());
            networks.restore_firewall(&mut foreign).await.unwrap();
            let found = networks.test_published_ports(&mut last).await.unwrap();
            assert_eq!(found, None);
            checks += cpu_time() - before;
        }
        assert!(checks < 2 * one_listing, "{checks}, {one_listing}");

        run("nft", &["add rule inet own forward reject"]);
        let found = networks.test_published_ports(&mut last).await.unwrap();
        assert!(found.is_some());
    });
}

#[test]
fn element_that_opens_a_port_is_noticed() {
    on_own_host("nftables::element_that_opens_a_port_is_noticed", async {
        run("sh", &["-ec", UPLINK]);
        let fixture = Fixture::new();
        let (networks, mut last) = (&fixture.networks, LastTest::default());
        let _server = serve(&fixture, 31080).await;
        let rules = format!(
            "table inet own {{ set open {{ type inet_service; }}; chain forward {{ {HOOK}
                ct state established accept; tcp dport @open accept; reject; }}; }}"
        );
        run("nft", &[&rules]);
        let mut is_blocked = async || {
            let found = networks.test_published_ports(&mut last).await;
            found.unwrap().is_some()
        };
        assert!(is_blocked().await);
        run("nft", &["add element inet own open { 8080 }"]);
        let deadline = Instant::now() + Duration::from_mins(2);
        while is_blocked().await {
            assert!(Instant::now() < deadline, "the port is still reported");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });
}
