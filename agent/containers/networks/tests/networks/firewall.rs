//! Mapped ports on a host whose firewall drops forwarded packets and is reloaded.

use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use caprock_networks::{LastTest, Peers};
use serde_json::json;

use super::own_host::{on_own_host, run};
use super::support::{Fixture, connects, docker, inside, listen};

#[test]
fn mapped_ports_survive_a_drop_policy_and_a_reload() {
    let name = "firewall::mapped_ports_survive_a_drop_policy_and_a_reload";
    on_own_host(name, async {
        let setup = "ip netns add peer; ip link add v0 type veth peer name v1 netns peer
            ip address add 192.0.2.1/24 dev v0; ip link set v0 up
            ip -n peer address add 192.0.2.2/24 dev v1; ip -n peer link set v1 up
            iptables -P FORWARD DROP";
        run("sh", &["-ec", setup]);
        let peer = Path::new("/run/netns/peer");
        let fixture = Fixture::new();
        let request = docker("BRIDGE", &[("publish", "31080:8080")], "");
        let attached = fixture.networks.attach("c1", &request).await.unwrap();
        let container = attached.namespace.unwrap();
        let _servers = (listen(&container, 8080), listen(peer, 9000));
        let check = || {
            assert!(inside(peer, || connects("192.0.2.1", 31080)));
            // The peer has no route to the bridge, so this needs masquerading.
            assert!(inside(&container, || connects("192.0.2.2", 9000)));
        };
        check();
        let rules = || run("sh", &["-ec", "iptables -S; iptables -t nat -S"]);
        let mut foreign = BTreeSet::new();
        for reload in [
            "iptables -t nat -F",
            "iptables -F; iptables -X; iptables -t nat -F; iptables -t nat -X",
            "echo 0 > /proc/sys/net/ipv4/ip_forward",
        ] {
            run("sh", &["-ec", reload]);
            assert!(!inside(peer, || connects("192.0.2.1", 31080)));
            fixture
                .networks
                .restore_firewall(&mut foreign)
                .await
                .unwrap();
            check();
            let restored = rules();
            fixture
                .networks
                .restore_firewall(&mut foreign)
                .await
                .unwrap();
            assert_eq!(rules(), restored);
            assert!(foreign.is_empty());
        }
        fixture.networks.detach("c1").await;
        assert!(!rules().contains("31080"), "{}", rules());
    });
}

#[test]
fn ipv6_rules_are_restored_after_a_reload() {
    on_own_host("firewall::ipv6_rules_are_restored_after_a_reload", async {
        let setup = "ip netns add peer; ip link add v0 type veth peer name v1 netns peer
            echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad
            ip address add 2001:db8::1/64 dev v0 nodad; ip link set v0 up
            ip -n peer address add 2001:db8::2/64 dev v1 nodad; ip -n peer link set v1 up
            ip6tables -P FORWARD DROP";
        run("sh", &["-ec", setup]);
        let peer = Path::new("/run/netns/peer");
        let fixture = Fixture::new();
        let ipam = json!({"type": "host-local", "dataDir": fixture.dir.path().join("dual"),
            "ranges": [[{"subnet": "10.7.0.0/24"}], [{"subnet": "fd00:7::/64"}]],
            "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}]});
        let network = json!({"cniVersion": "1.0.0", "name": "dual", "plugins": [
            {"type": "bridge", "bridge": "dual0", "isGateway": true, "ipMasq": true, "ipam": ipam},
            {"type": "portmap", "capabilities": {"portMappings": true}},
            {"type": "firewall", "backend": "iptables"},
        ]});
        fixture.configure("dual.conflist", &network.to_string());
        let request = docker(
            "USER",
            &[("network", "dual"), ("publish", "31080:8080")],
            "",
        );
        let attached = fixture.networks.attach("c1", &request).await.unwrap();
        let container = attached.namespace.unwrap();
        // This port has no IPv6 rules, which must not count as missing.
        let request = docker(
            "USER",
            &[("network", "dual"), ("publish", "127.0.0.1:31081:80")],
            "",
        );
        fixture.networks.attach("c2", &request).await.unwrap();
        let listen =
            |namespace, port| inside(namespace, || TcpListener::bind(("::", port)).unwrap());
        let _servers = (listen(&container, 8080), listen(peer, 9000));
        let connects = |namespace: &Path, address: &str| {
            let address = address.parse().unwrap();
            inside(namespace, || {
                TcpStream::connect_timeout(&address, Duration::from_secs(30)).is_ok()
            })
        };
        assert!(connects(peer, "[2001:db8::1]:31080"));
        run(
            "sh",
            &[
                "-ec",
                "for t in filter nat; do ip6tables -t $t -F; ip6tables -t $t -X; done
                echo 0 > /proc/sys/net/ipv6/conf/all/forwarding",
            ],
        );
        assert!(!connects(peer, "[2001:db8::1]:31080"));
        let mut foreign = BTreeSet::new();
        fixture
            .networks
            .restore_firewall(&mut foreign)
            .await
            .unwrap();
        assert!(foreign.is_empty(), "{foreign:?}");
        assert!(connects(peer, "[2001:db8::1]:31080"));
        // The peer has no route to the bridge, so this needs masquerading.
        assert!(connects(&container, "[2001:db8::2]:9000"));
        fixture.networks.detach("c1").await;
        fixture.networks.detach("c2").await;
        assert!(!run("ip6tables", &["-t", "nat", "-S"]).contains("31080"));
    });
}

/// Links the host, 192.0.2.1, to its gateway in the namespace [`PEER`].
pub const UPLINK: &str = "ip netns add peer; ip link add v0 type veth peer name v1 netns peer
    ip address add 192.0.2.1/24 dev v0; ip link set v0 up
    ip -n peer address add 192.0.2.2/24 dev v1; ip -n peer link set v1 up
    ip route add default via 192.0.2.2";
pub const PEER: &str = "/run/netns/peer";

#[test]
fn container_gets_the_mtu_of_the_link() {
    on_own_host("firewall::container_gets_the_mtu_of_the_link", async {
        run("sh", &["-ec", UPLINK]);
        let master = "198.51.100.7".parse().unwrap();
        let fixture = Fixture::with(|settings| settings.bridge.reachable = vec![master]);
        let vpn = "ip link add vpn mtu 1300 type veth; ip link set vpn up
            ip address add 198.51.100.1/24 dev vpn";
        let changes = [
            ("ip link set v0 mtu 9000", 9000),
            ("ip link set v0 mtu 1400", 1400),
            ("ip route delete default; ip link set v0 mtu 1450", 1450),
            (vpn, 1300),
        ];
        for (change, mtu) in changes {
            run("sh", &["-ec", change]);
            for peers in [None, Some(Peers { team: None, uid: 0 })] {
                let name = format!("c{mtu}-{}", peers.is_some());
                let mut request = docker("BRIDGE", &[], "");
                request.peers = peers;
                let attached = fixture.networks.attach(&name, &request).await.unwrap();
                let show = || run("ip", &["link", "show", "eth0"]);
                let link = inside(&attached.namespace.unwrap(), show);
                assert!(link.contains(&format!(" mtu {mtu} ")), "{name}: {link}");
            }
        }
    });
}

#[test]
fn nft_firewall_is_reported_exactly_if_it_blocks_and_its_remedy_works() {
    let name = "firewall::nft_firewall_is_reported_exactly_if_it_blocks_and_its_remedy_works";
    on_own_host(name, async {
        run("sh", &["-ec", UPLINK]);
        run("ip", &["link", "add", "other", "type", "veth"]);
        let (fixture, peer) = (Fixture::new(), Path::new(PEER));
        let networks = &fixture.networks;
        let mut request = docker("BRIDGE", &[("publish", "31080:8080")], "");
        request.peers = Some(Peers { team: None, uid: 0 });
        let attached = networks.attach("c1", &request).await.unwrap();
        let container = attached.namespace.unwrap();
        let _servers = (listen(&container, 8080), listen(peer, 443));
        let is_reachable = || inside(peer, || connects("192.0.2.1", 31080));
        let mut last = LastTest::default();
        let replies = "policy drop; ct state established accept;";
        for (table, rules, is_open) in [
            ("inet filter", "policy accept;", true),
            ("inet filter", "policy drop;", false),
            ("ip filter", "policy accept; reject;", false),
            (
                "inet own",
                &format!("{replies} iif v0 tcp dport 8080 accept;"),
                true,
            ),
            (
                "inet own",
                &format!("{replies} iif other accept; reject;"),
                false,
            ),
        ] {
            let hook = "type filter hook forward priority 0;";
            let chain = format!("table {table} {{ chain forward {{ {hook} {rules} }}; }}");
            run("nft", &[&chain]);
            assert_eq!(is_reachable(), is_open, "{chain}");
            let found = networks.test_published_ports(&mut last).await.unwrap();
            assert_eq!(found.is_none(), is_open, "{chain}: {found:?}");
            if let Some(found) = found {
                assert!(
                    found.cause.contains(&format!("'{table} forward'")),
                    "{found:?}"
                );
                let complete = networks.test_firewall().await.unwrap();
                assert!(complete.is_some_and(|it| !it.is_only_outbound), "{chain}");
                for rule in found.remedy.split('`').skip(1).step_by(2) {
                    run("nft", &[&format!("insert rule {table} forward {rule}")]);
                }
                assert!(is_reachable() && inside(&container, || connects("192.0.2.2", 443)));
                assert_eq!(
                    networks.test_published_ports(&mut last).await.unwrap(),
                    None
                );
                assert_eq!(networks.test_firewall().await.unwrap(), None, "{chain}");
            }
            run("nft", &[&format!("delete chain {table} forward")]);
        }
        let inbound = "type filter hook forward priority 0; ct status dnat accept; reject;";
        let chain = format!("table inet own {{ chain forward {{ {inbound} }}; }}");
        run("nft", &[&chain]);
        let found = networks.test_firewall().await.unwrap();
        assert!(found.is_some_and(|it| it.is_only_outbound));
    });
}
