//! Mapped ports on a host whose firewall drops forwarded packets and is reloaded.

use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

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
        ] {
            run("sh", &["-ec", reload]);
            assert!(!connects("192.0.2.1", 31080));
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
                "for t in filter nat; do ip6tables -t $t -F; ip6tables -t $t -X; done",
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
