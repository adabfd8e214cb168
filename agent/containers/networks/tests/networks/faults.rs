//! Tests with a fake plugin that fails, hangs or returns wrong results.

use std::fs;
use std::time::Duration;

use super::own_host::on_own_host;
use super::support::{Fixture, docker, named};

const GOOD: &str = r#"echo '{"cniVersion":"1.0.0","ips":[{"address":"10.0.0.2/8"}]}'"#;

#[test]
fn faulty_plugin_is_named_in_the_error_and_leaves_nothing_behind() {
    on_own_host(
        "faults::faulty_plugin_is_named_in_the_error_and_leaves_nothing_behind",
        async {
            let fixture =
                Fixture::with(|settings| settings.plugin_timeout = Duration::from_secs(2));
            fixture.configure(
                "10-fake.conf",
                r#"{"name":"a","cniVersion":"1.0.0","type":"fake"}"#,
            );
            let error_of = async |script: &str| {
                let add_only = format!("[ $CNI_COMMAND = DEL ] && exit 0\n{script}");
                fixture.install("fake", &add_only);
                let error = fixture
                    .networks
                    .attach("c1", &named(&["a"]))
                    .await
                    .unwrap_err()
                    .to_string();
                assert_eq!(fixture.states(), [""; 0], "{error}");
                assert!(
                    error.contains("network 'a'") && error.contains("'fake'"),
                    "{error}"
                );
                error
            };
            let json = r#"echo '{"code":7,"msg":"no room","details":"in 10.0.0.0/8"}'; exit 1"#;
            assert!(error_of(json).await.contains("no room: in 10.0.0.0/8"));
            assert!(
                error_of("echo out of order >&2; exit 3")
                    .await
                    .contains("out of order")
            );
            assert!(error_of("kill -9 $$").await.contains("signal: 9"));
            assert!(error_of("echo rubbish").await.contains("rubbish"));
            assert!(error_of("true").await.contains("no output"));
            let sleeper = fixture.dir.path().join("sleeper");
            let asleep = format!("sleep 1000 & echo $! > {}; wait", sleeper.display());
            assert!(error_of(&asleep).await.contains("timed out after 2s"));
            // The output exceeds the limit.
            assert!(error_of("yes").await.contains(r"y\ny"));
            let lie = r#"echo '{"ips":[{"address":"somewhere"}]}'"#;
            fixture.install("fake", lie);
            let error = fixture
                .networks
                .attach("c1", &named(&["a"]))
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains("'somewhere'"), "{error}");
            let pid = fs::read_to_string(&sleeper).unwrap();
            // The process may be a zombie that its parent has not reaped yet.
            let stat = fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
            let is_finished = stat.map_or(true, |stat| stat.contains(") Z "));
            assert!(is_finished, "what a plugin started lives on");
        },
    );
}

#[test]
fn missing_plugin_or_network_is_reported_with_advice() {
    on_own_host(
        "faults::missing_plugin_or_network_is_reported_with_advice",
        async {
            let mut fixture = Fixture::new();
            fixture.configure(
                "a.conf",
                r#"{"name":"a","type":"absent","ipam":{"type":"host-local"}}"#,
            );
            let error = fixture
                .networks
                .attach("c1", &named(&["a"]))
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains("plugins absent are not in"), "{error}");
            assert!(error.contains("containernetworking-plugins"), "{error}");
            let error = fixture
                .networks
                .attach("c1", &named(&["b"]))
                .await
                .unwrap_err()
                .to_string();
            assert!(
                error.contains("'b'") && error.contains("only for a"),
                "{error}"
            );
            fixture.settings.config_dirs.clear();
            fixture.settings.plugin_dirs.truncate(1);
            fixture.restart();
            let error = fixture
                .networks
                .attach("c1", &named(&["b"]))
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains("--network-cni-config-dir"), "{error}");
            let error = fixture
                .networks
                .attach("c1", &docker("BRIDGE", &[], ""))
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains("bridge, host-local"), "{error}");
            let rehearsed = fixture.networks.rehearse_bridge().await;
            assert_eq!(rehearsed.unwrap_err().to_string(), error);
            fixture.settings.namespace_command = vec!["false".into()];
            fixture.restart();
            let error = fixture
                .networks
                .attach("c1", &docker("NONE", &[], ""))
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains("create a network namespace"), "{error}");
            assert_eq!(fixture.states(), [""; 0]);
        },
    );
}

#[test]
fn plugins_receive_the_containers_settings() {
    on_own_host("faults::plugins_receive_the_containers_settings", async {
        let fixture = Fixture::new();
        let log = fixture.dir.path().join("log");
        let log = log.display();
        fixture.install(
            "fake",
            &format!(
                "echo $CNI_COMMAND $CNI_CONTAINERID $CNI_IFNAME ${{CNI_NETNS##*/}} >> {log}\n\
                 cat >> {log}; echo >> {log}\n{GOOD}"
            ),
        );
        fixture.configure(
            "a.conflist",
            r#"{"name":"a","cniVersion":"1.0.0","plugins":[
                {"type":"fake","capabilities":{"portMappings":true,"aliases":true},"own":1},
                {"type":"fake"}]}"#,
        );
        let request = docker(
            "USER",
            &[("publish", "31080:80"), ("net-alias", "db")],
            r#","network_infos":[{"name":"a","labels":{"labels":[{"key":"k","value":"v"}]}}]"#,
        );
        fixture.networks.attach("c1", &request).await.unwrap();
        fixture.networks.detach("c1").await;
        let reported = fs::read_to_string(fixture.dir.path().join("log")).unwrap();
        let lines: Vec<&str> = reported.lines().collect();
        let orders: Vec<&str> = lines.iter().copied().step_by(2).collect();
        let (add, delete) = ("ADD c1 eth0 ns", "DEL c1 eth0 ns");
        assert_eq!(orders, [add, add, delete, delete]);
        let json = |index: usize| -> serde_json::Value {
            serde_json::from_str(lines[2 * index + 1]).unwrap()
        };
        let (first, second) = (json(0), json(1));
        assert_eq!(first["runtimeConfig"]["portMappings"][0]["hostPort"], 31080);
        assert_eq!(first["runtimeConfig"]["aliases"][0], "db");
        assert_eq!(first["args"]["cni"]["labels"][0]["key"], "k");
        let info = &first["args"]["org.apache.mesos"]["network_info"];
        assert_eq!(info["port_mappings"][0]["container_port"], 80);
        assert!(first["capabilities"].is_null() && first["prevResult"].is_null());
        assert_eq!((&first["own"], &first["name"]), (&1.into(), &"a".into()));
        assert!(second["runtimeConfig"].is_null());
        assert_eq!(second["prevResult"]["ips"][0]["address"], "10.0.0.2/8");
        // DEL runs the plugins in reverse order.
        assert!(json(2)["own"].is_null() && json(2)["prevResult"].is_object());
        assert_eq!(json(3)["own"], 1);
    });
}

#[test]
fn failed_detach_is_retried_a_limited_number_of_times() {
    on_own_host(
        "faults::failed_detach_is_retried_a_limited_number_of_times",
        async {
            let fixture = Fixture::with(|settings| {
                settings.retry_delay = Duration::from_millis(100);
            });
            let log = fixture.dir.path().join("log");
            fixture.configure(
                "a.conf",
                r#"{"name":"a","cniVersion":"1.0.0","type":"fake"}"#,
            );
            // Detaching is retried until it succeeds, for at most three attempts.
            for (failures, attempts) in [(1, 2), (9, 3)] {
                let log_path = log.display();
                fixture.install(
                    "fake",
                    &format!(
                        "if [ $CNI_COMMAND = DEL ]; then\n\
                     echo $CNI_CONTAINERID >> {log_path}\n\
                     [ $(wc -l < {log_path}) -gt {failures} ] || exit 1\nfi\n{GOOD}"
                    ),
                );
                let networks = &fixture.networks;
                networks.attach("c1", &named(&["a"])).await.unwrap();
                networks.detach("c1").await;
                assert_eq!(fixture.states(), ["c1"]);
                fixture.until_nothing_is_left().await;
                let log_text = fs::read_to_string(&log).unwrap();
                assert_eq!(log_text.lines().count(), attempts);
                fs::remove_file(&log).unwrap();
            }
            assert_eq!(fixture.mounts(), [""; 0]);
        },
    );
}

#[test]
fn port_that_stays_mapped_is_reported_with_its_container() {
    on_own_host(
        "faults::port_that_stays_mapped_is_reported_with_its_container",
        async {
            let fixture =
                Fixture::with(|settings| settings.retry_delay = Duration::from_millis(10));
            let networks = &fixture.networks;
            let mapping = |publish| docker("BRIDGE", &[("publish", publish)], "");
            let request = mapping("31080:80");
            networks.attach("c1", &request).await.unwrap();
            let error = networks
                .wait_for_ports("c2", &request)
                .await
                .unwrap_err()
                .to_string();
            assert!(
                error.contains("31080 is still mapped to the container c1"),
                "{error}"
            );
            for (container, publish) in [
                ("c1", "31080:80"),
                ("c2", "31080:80/udp"),
                ("c2", "31081:80"),
            ] {
                networks
                    .wait_for_ports(container, &mapping(publish))
                    .await
                    .unwrap();
            }
            networks.detach("c1").await;
            networks.wait_for_ports("c2", &request).await.unwrap();
        },
    );
}
