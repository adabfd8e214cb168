//! Tests with real CNI plugins.

use std::collections::BTreeSet;
use std::fs;

use super::own_host::{on_own_host, run};
use super::support::{Fixture, connects, docker, inside, listen, named, request, until};
use caprock_networks::Attached;

fn address(attached: &Attached, index: usize) -> &str {
    let ip = &attached.networks[index].ip_addresses[0];
    ip.ip_address.as_deref().unwrap()
}

fn hosts(attached: &Attached) -> String {
    let (file, place) = &attached.files[0];
    assert_eq!(*place, "/etc/hosts");
    fs::read_to_string(file).unwrap()
}

#[test]
fn mapped_port_reaches_a_bridged_container() {
    on_own_host("plugins::mapped_port_reaches_a_bridged_container", async {
        let fixture = Fixture::new();
        let problems = fixture.networks.problems();
        assert!(problems.is_empty(), "{problems:?}");
        // The first container creates the bridge and the iptables chains that all containers
        // share.
        let request = docker("BRIDGE", &[("publish", "31080:8080")], "");
        fixture.networks.attach("first", &request).await.unwrap();
        fixture.networks.detach("first").await;
        let before = fixture.traces();

        let attached = fixture.networks.attach("c1", &request).await.unwrap();
        let namespace = attached.namespace.clone().unwrap();
        let _server = listen(&namespace, 8080);
        assert!(connects(address(&attached, 0), 8080));
        assert!(connects("127.0.0.1", 31080));
        assert!(!connects("127.0.0.1", 31081));
        let mapping = &attached.networks[0].port_mappings[0];
        assert_eq!((mapping.host_port, mapping.container_port), (31080, 8080));
        assert_eq!(attached.hostname, "c1");
        let line = format!("{}\tc1\n", address(&attached, 0));
        assert!(hosts(&attached).contains(&line));
        assert_ne!(fixture.traces(), before);

        fixture.networks.detach("c1").await;
        assert_eq!(fixture.traces(), before);
    });
}

#[test]
fn bridge_skips_the_addresses_of_a_network_info_that_it_cannot_assign() {
    let name = "plugins::bridge_skips_the_addresses_of_a_network_info_that_it_cannot_assign";
    on_own_host(name, async {
        let fixture = Fixture::new();
        let networks = &fixture.networks;
        let asking = |network: &str, addresses: &[&str]| {
            let entry = |it: &&str| format!(r#"{{"ip_address":"{it}"}}"#);
            let entries = addresses.iter().map(entry).collect::<Vec<_>>().join(",");
            let infos = format!(r#"[{{"name":"bridge","ip_addresses":[{entries}]}}]"#);
            docker(network, &[], &format!(r#","network_infos":{infos}"#))
        };
        let first = networks.attach("first", &asking("BRIDGE", &[])).await;
        let first = first.unwrap();
        let taken = address(&first, 0);
        let (subnet, _) = taken.rsplit_once('.').unwrap();
        let free = format!("{subnet}.77");
        let before = fixture.traces();
        for (addresses, is_honoured) in [
            (vec![free.as_str()], true),
            (vec!["fd00::1", taken, &free], true),
            (vec![taken], false),
            (vec!["192.0.2.1"], false),
            (vec![""], false),
        ] {
            let attached = networks.attach("c", &asking("BRIDGE", &addresses)).await;
            let attached = attached.unwrap();
            assert_eq!(address(&attached, 0) == free, is_honoured, "{addresses:?}");
            assert_ne!(address(&attached, 0), taken);
            networks.detach("c").await;
            assert_eq!(fixture.traces(), before, "{addresses:?}");
        }
        for required in [
            asking("USER", &[taken]),
            docker("BRIDGE", &[("ip", taken)], ""),
        ] {
            assert!(networks.attach("c", &required).await.is_err());
        }
    });
}

#[test]
fn containers_find_each_other_by_alias() {
    on_own_host("plugins::containers_find_each_other_by_alias", async {
        let fixture = Fixture::new();
        let networks = &fixture.networks;
        let plain = networks
            .attach("web", &docker("BRIDGE", &[], ""))
            .await
            .unwrap();
        let aliased = docker("BRIDGE", &[("net-alias", "db"), ("net-alias", "sql")], "");
        let aliased = networks.attach("db1", &aliased).await.unwrap();
        let line = format!("{}\tdb sql\n", address(&aliased, 0));
        assert!(hosts(&plain).contains(&line), "{}", hosts(&plain));
        // The alias is also known to later containers, even after a restart.
        let later = networks
            .attach("later", &named(&["default"]))
            .await
            .unwrap();
        assert!(hosts(&later).contains(&line));
        let _server = listen(aliased.namespace.as_deref().unwrap(), 5432);
        let reached = inside(plain.namespace.as_deref().unwrap(), || {
            connects(address(&aliased, 0), 5432)
        });
        assert!(reached);
        let mut fixture = fixture;
        fixture.restart();
        fixture.networks.detach("db1").await;
        assert!(!hosts(&plain).contains("sql") && !hosts(&later).contains("sql"));
    });
}

#[test]
fn configured_networks_work_with_old_and_new_cni_versions() {
    on_own_host(
        "plugins::configured_networks_work_with_old_and_new_cni_versions",
        async {
            let fixture = Fixture::new();
            let ipam = |subnet: &str| {
                let leases = fixture.dir.path().join("leases");
                let leases = leases.display();
                format!(
                    r#""ipam":{{"type":"host-local","subnet":"{subnet}","dataDir":"{leases}"}}"#
                )
            };
            let old = ipam("10.1.0.0/24");
            let old = format!(r#"{{"name":"old","cniVersion":"0.2.0","type":"ptp",{old}}}"#);
            fixture.configure("old.conf", &old);
            let none = ipam("10.2.0.0/24");
            let none = format!(
                r#"{{"name":"none","type":"bridge","bridge":"b1","isGateway":true,{none}}}"#
            );
            fixture.configure("none.json", &none);
            let new = ipam("10.3.0.0/24");
            let new = format!(
                r#"{{"name":"new","cniVersion":"0.4.0","plugins":[
                {{"type":"bridge","bridge":"b2","isGateway":true,{new}}},
                {{"type":"tuning","sysctl":{{"net.core.somaxconn":"500"}}}}]}}"#
            );
            fixture.configure("new.conflist", &new);
            let before = fixture.traces();

            let mut all = named(&["old", "none", "new"]);
            if let caprock_networks::Network::Joined(joined) = &mut all.network {
                // Ports are mapped although the configuration has no plugin for that.
                joined[1].ports = vec![caprock_networks::PortMapping {
                    host_address: None,
                    host_port: 31080,
                    container_port: 80,
                    protocol: caprock_networks::Protocol::Tcp,
                }];
            }
            let attached = fixture.networks.attach("c1", &all).await.unwrap();
            let addresses = [0, 1, 2].map(|index| address(&attached, index));
            assert!(addresses[0].starts_with("10.1.0."), "{addresses:?}");
            assert!(addresses[1].starts_with("10.2.0."), "{addresses:?}");
            assert!(addresses[2].starts_with("10.3.0."), "{addresses:?}");
            let namespace = attached.namespace.as_deref().unwrap();
            let links = inside(namespace, || run("ip", &["-o", "addr"]));
            assert!(
                ["eth0", "eth1", "eth2"]
                    .iter()
                    .all(|name| links.contains(name))
            );
            let _server = listen(namespace, 80);
            assert!(connects("127.0.0.1", 31080));

            // Detaching uses the recorded configuration, not the current files.
            fixture.configure("old.conf", "rubbish");
            fixture.configure("new.conflist", &new.replace("b2", "b3"));
            fs::remove_file(fixture.dir.path().join("config/none.json")).unwrap();
            fixture.networks.detach("c1").await;
            let after = fixture.traces();
            for trace in ["veth", "eth0", "10.1.0", "10.2.0", "10.3.0", "c1"] {
                assert!(!after.contains(trace), "{trace} of {before}\nin {after}");
            }
            let error = fixture
                .networks
                .attach("c2", &named(&["old"]))
                .await
                .unwrap_err()
                .to_string();
            assert!(
                error.contains("only for new") && error.contains("old.conf"),
                "{error}"
            );
        },
    );
}

#[test]
fn leftovers_of_a_crash_or_reboot_are_collected() {
    on_own_host(
        "plugins::leftovers_of_a_crash_or_reboot_are_collected",
        async {
            let mut fixture = Fixture::new();
            let request = docker("BRIDGE", &[("publish", "31080:8080")], "");
            fixture.networks.attach("first", &request).await.unwrap();
            fixture.networks.detach("first").await;
            let before = fixture.traces();
            let plain = docker("BRIDGE", &[], "");
            let kept = fixture.networks.attach("kept", &plain).await.unwrap();
            fixture.networks.attach("lost", &request).await.unwrap();

            fixture.restart();
            fixture
                .networks
                .collect(&BTreeSet::from(["kept".to_string()]))
                .await;
            assert_eq!(fixture.states(), ["kept"]);
            assert_eq!(fixture.leases(), [address(&kept, 0)]);
            assert_eq!(fixture.networks.attached("kept"), Some(kept.clone()));

            // A reboot ends all namespaces; the files on disk stay.
            run("umount", &[kept.namespace.unwrap().to_str().unwrap()]);
            // The kernel removes a namespace's interfaces asynchronously.
            let links = || run("ip", &["-o", "link"]);
            until(links, |links| !links.contains("veth")).await;
            fixture.restart();
            assert_eq!(fixture.networks.attached("kept").unwrap().namespace, None);
            fixture.networks.collect(&BTreeSet::new()).await;
            assert_eq!(fixture.leases(), [""; 0]);
            assert_eq!(fixture.states(), [""; 0]);
            assert!(before.contains("states []"), "{before}");
        },
    );
}

#[test]
fn concurrent_containers_get_distinct_addresses() {
    on_own_host(
        "plugins::concurrent_containers_get_distinct_addresses",
        async {
            let fixture = Fixture::new();
            let first = docker("BRIDGE", &[("publish", "31000:80")], "");
            fixture.networks.attach("first", &first).await.unwrap();
            fixture.networks.detach("first").await;
            let before = fixture.traces();
            let mut attaching = tokio::task::JoinSet::new();
            for index in 0..12 {
                let networks = fixture.networks.clone();
                attaching.spawn(async move {
                    let port = format!("{}:80", 31000 + index);
                    let request = docker("BRIDGE", &[("publish", &port)], "");
                    let attached = networks
                        .attach(&format!("c{index}"), &request)
                        .await
                        .unwrap();
                    address(&attached, 0).to_string()
                });
            }
            let addresses = attaching.join_all().await;
            let different: BTreeSet<&String> = addresses.iter().collect();
            assert_eq!(different.len(), 12, "{addresses:?}");
            fixture.networks.collect(&BTreeSet::new()).await;
            assert_eq!(fixture.traces(), before);
        },
    );
}

#[test]
fn requested_address_is_assigned_or_the_attach_fails() {
    on_own_host(
        "plugins::requested_address_is_assigned_or_the_attach_fails",
        async {
            let fixture = Fixture::new();
            let mac = ("mac-address", "02:42:ac:11:00:02");
            let wish = docker("BRIDGE", &[("ip", "172.26.0.77"), mac], "");
            let attached = fixture.networks.attach("c1", &wish).await.unwrap();
            assert_eq!(address(&attached, 0), "172.26.0.77");
            let taken = fixture
                .networks
                .attach("c2", &wish)
                .await
                .unwrap_err()
                .to_string();
            assert!(taken.contains("172.26.0.77"), "{taken}");
            let outside = docker("BRIDGE", &[("ip", "10.0.0.9")], "");
            let outside = fixture
                .networks
                .attach("c2", &outside)
                .await
                .unwrap_err()
                .to_string();
            assert!(outside.contains("10.0.0.9"), "{outside}");
            // This plugin ignores the requested address.
            fixture.install(
                "deaf",
                r#"echo '{"cniVersion":"1.0.0","ips":[{"address":"10.0.0.2/8"}]}'"#,
            );
            fixture.configure("deaf.conf", r#"{"name":"deaf","type":"deaf"}"#);
            let deaf = r#"{"type":"MESOS","network_infos":[{"name":"deaf","ip_addresses":[
            {"ip_address":"10.0.0.9"}]}]}"#;
            let deaf = fixture
                .networks
                .attach("c2", &request(deaf))
                .await
                .unwrap_err()
                .to_string();
            assert!(
                deaf.contains("10.0.0.9") && deaf.contains("10.0.0.2"),
                "{deaf}"
            );
            assert_eq!(fixture.states(), ["c1"]);
        },
    );
}

#[test]
fn rehearsal_runs_the_plugins_and_leaves_no_trace() {
    let name = "plugins::rehearsal_runs_the_plugins_and_leaves_no_trace";
    on_own_host(name, async {
        let fixture = Fixture::new();
        let before = fixture.traces();
        fixture.networks.rehearse_teams_and_ports().await.unwrap();
        // Plugins before 1.0 refuse that version of the specification.
        fixture.install("firewall", r#"! grep -q '"cniVersion":"1' && echo {}"#);
        fixture.networks.rehearse_bridge().await.unwrap();
        fixture.install("bridge", "echo no such module; exit 1");
        let error = fixture.networks.rehearse_bridge().await.unwrap_err();
        assert!(error.to_string().contains("no such module"), "{error}");
        assert_eq!(fixture.traces(), before);
    });
}
