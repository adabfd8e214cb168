//! Mapped ports on a host whose firewall drops forwarded packets and is reloaded.

use std::collections::BTreeSet;
use std::path::Path;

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
