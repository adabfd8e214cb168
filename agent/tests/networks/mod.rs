//! Tests of Docker networks and volumes, each in its own simulated host. They need root.

#[path = "../../containers/networks/tests/networks/own_host.rs"]
pub mod own_host;

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use caprock_images::testing::TestImage;
use caprock_model::Resources;
use caprock_networks::Request;
use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::{Kill, order};
use caprock_proto::mesos::v1::{ContainerInfo, NetworkInfo, TaskInfo, TaskState, TaskStatus};
use caprock_runtime::docker::options::{Handling, OPTIONS};

use super::fake::{AgentProcess, command_task};
use super::pods::pod_of;
use super::{World, command, container, sandbox, text_of, until, world_with};
use own_host::{on_own_host, run};

async fn world() -> (World, tempfile::TempDir) {
    let images = tempfile::tempdir().unwrap();
    TestImage::busybox().write_layout(&images.path().join("app"), "latest");
    let registry = format!("--docker-registry={}", images.path().display());
    (world_with(&[&registry]).await, images)
}

/// Builds a task with `DockerInfo` and one port of the offer.
fn task(id: &str, script: &str, docker: &str) -> TaskInfo {
    let docker = match docker {
        "" => String::new(),
        docker => format!(",{docker}"),
    };
    let info = format!(r#"{{"type":"DOCKER","docker":{{"image":"app"{docker}}}}}"#);
    let resources = Resources::parse("cpus:0.5;mem:32;ports:[31080-31080]", "*").unwrap();
    TaskInfo {
        resources: resources.allocated_to("eng").to_protos(),
        command: Some(command(script)),
        container: Some(ContainerInfo::from_json(info.as_bytes()).unwrap()),
        ..command_task(id, "")
    }
}

fn networks(status: Option<TaskStatus>) -> Vec<NetworkInfo> {
    status.unwrap().container_status.unwrap().network_infos
}

fn page(port: u16) -> std::io::Result<String> {
    let mut connection = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    connection.write_all(b"GET /page HTTP/1.0\r\n\r\n")?;
    let mut page = String::new();
    connection.read_to_string(&mut page)?;
    Ok(page)
}

#[test]
fn a_server_on_a_bridge_answers_at_its_mapped_port() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let name = "networks::a_server_on_a_bridge_answers_at_its_mapped_port";
    on_own_host(name, async {
        let (mut world, _images) = world().await;
        let ports =
            r#""network":"BRIDGE","port_mappings":[{"host_port":31080,"container_port":80}]"#;
        let script = "mkdir /www; echo hello > /www/page; exec httpd -f -p 80 -h /www";
        world.master.launch(task("t1", script, ports));
        let update = world
            .master
            .receive_state("t1", TaskState::TaskRunning)
            .await;
        let networks = networks(update.status);
        assert_eq!(networks[0].port_mappings[0].host_port, 31080);
        assert!(
            networks[0].ip_addresses[0]
                .ip_address()
                .starts_with("172.26.")
        );
        until("the server answers", || {
            page(31080).is_ok_and(|page| page.ends_with("hello\n"))
        });
        let kill = Kill {
            framework_id: "F0".into(),
            task_id: "t1".into(),
            ..Kill::default()
        };
        world.master.order(order::Order::Kill(kill));
        world
            .master
            .receive_state("t1", TaskState::TaskKilled)
            .await;
        let links = run("ip", &["-o", "link"]);
        assert!(
            links.contains("caprock0") && !links.contains("veth"),
            "{links}"
        );
        let left = fs::read_dir(world.work.path().join("networks")).unwrap();
        assert_eq!(left.count(), 0);

        let wrong = ports.replace("31080", "31081");
        world.master.launch(task("t2", script, &wrong));
        let update = world
            .master
            .receive_state("t2", TaskState::TaskFailed)
            .await;
        let message = update.status.unwrap().message().to_string();
        assert!(message.contains("Port [31081] not included"), "{message}");
    });
}

#[test]
fn network_is_recovered_in_a_new_mount_namespace() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let name = "networks::network_is_recovered_in_a_new_mount_namespace";
    on_own_host(name, async {
        let (mut world, _images) = world().await;
        world
            .master
            .launch(task("t1", "exec sleep 1000", r#""network":"BRIDGE""#));
        let update = world
            .master
            .receive_state("t1", TaskState::TaskRunning)
            .await;
        let address = networks(update.status)[0].ip_addresses[0]
            .ip_address()
            .to_owned();
        let has_rules = || run("iptables", &["-t", "nat", "-S"]).contains(&format!("{address}/32"));
        assert!(has_rules());

        world.agent.signal(rustix::process::Signal::KILL);
        world.agent.child.wait().unwrap();
        let mut attached = fs::read_dir(world.work.path().join("networks")).unwrap();
        let file = attached.next().unwrap().unwrap().path().join("ns");
        run("umount", &["--lazy", file.to_str().unwrap()]);
        let port = world.agent.port;
        world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
        world.master.receive_attach().await;

        let entered = format!("--net={}", file.display());
        assert!(run("nsenter", &[&entered, "ip", "address"]).contains(&address));
        world.master.order(order::Order::Kill(Kill {
            framework_id: "F0".into(),
            task_id: "t1".into(),
            ..Kill::default()
        }));
        world
            .master
            .receive_state("t1", TaskState::TaskKilled)
            .await;
        assert!(!has_rules());
    });
}

/// Installs the real plugins in a directory, with a `portmap` that is slow to remove a mapping.
fn install_slow_portmap(dir: &Path) {
    let mut installed = caprock_networks::PLUGIN_DIRS.map(Path::new).into_iter();
    let real = installed.find(|it| it.join("portmap").exists()).unwrap();
    for name in ["bridge", "host-local", "loopback"] {
        symlink(real.join(name), dir.join(name)).unwrap();
    }
    let real = real.display();
    let script = format!("#!/bin/sh\n[ $CNI_COMMAND = DEL ] && sleep 3\nexec {real}/portmap\n");
    fs::write(dir.join("portmap"), script).unwrap();
    fs::set_permissions(dir.join("portmap"), fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn port_of_a_finished_pod_reaches_the_next_task() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    on_own_host(
        "networks::port_of_a_finished_pod_reaches_the_next_task",
        async {
            let plugins = tempfile::tempdir().unwrap();
            install_slow_portmap(plugins.path());
            let flag = format!("--network-cni-plugins-dir={}", plugins.path().display());
            let (mut world, _images) = super::images::world_and(&[&flag]).await.unwrap();
            let mappings = r#""port_mappings":[{"host_port":31080,"container_port":80}]"#;
            let network = format!(r#""network_infos":[{{"name":"bridge",{mappings}}}]"#);
            let member = TaskInfo {
                resources: task("", "", "").resources,
                ..command_task("t1", "true")
            };
            world
                .master
                .order(pod_of(container(&network), vec![member]));
            world
                .master
                .receive_state("t1", TaskState::TaskFinished)
                .await;

            let script = "mkdir /www; echo hello > /www/page; httpd -p 80 -h /www; \
                      echo yes > $MESOS_SANDBOX/listens; exec sleep 1000";
            let docker = format!(r#""network":"BRIDGE",{mappings}"#);
            world.master.launch(task("t2", script, &docker));
            world
                .master
                .receive_state("t2", TaskState::TaskRunning)
                .await;
            text_of(&sandbox(world.work.path(), "t2").join("listens"));
            assert!(page(31080).unwrap().ends_with("hello\n"));
        },
    );
}

#[test]
fn named_volume_is_initialized_from_the_image_and_outlives_its_container() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let name = "networks::named_volume_is_initialized_from_the_image_and_outlives_its_container";
    on_own_host(name, async {
        let (mut world, _images) = world().await;
        let host = tempfile::tempdir().unwrap();
        fs::write(host.path().join("file"), "of the host\n").unwrap();
        let parameters = |volumes: &[&str]| {
            let volumes: Vec<String> = volumes
                .iter()
                .map(|volume| format!(r#"{{"key":"volume","value":"{volume}"}}"#))
                .collect();
            format!(r#""parameters":[{}]"#, volumes.join(","))
        };
        let bound = format!("{}:/host:ro", host.path().display());
        for (id, volume, script) in [
            (
                "t1",
                "tools:/bin",
                "echo text > /bin/new; cat /host/file; ! touch /host/x",
            ),
            ("t2", "tools:/tools", "test -e /tools/sh && cat /tools/new"),
            ("t3", "other:/bin:nocopy", "true"),
        ] {
            let docker = parameters(&[volume, &bound]);
            world.master.launch(task(id, script, &docker));
            if id == "t3" {
                // The task fails, because the empty volume hides the image's programs.
                world.master.receive_state(id, TaskState::TaskFailed).await;
                continue;
            }
            world
                .master
                .receive_state(id, TaskState::TaskFinished)
                .await;
        }
        let output = |id| fs::read_to_string(sandbox(world.work.path(), id).join("stdout"));
        assert_eq!(output("t1").unwrap(), "of the host\n");
        assert_eq!(output("t2").unwrap(), "text\n");
    });
}

#[test]
fn images_and_file_systems_can_be_volumes() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let name = "networks::images_and_file_systems_can_be_volumes";
    on_own_host(name, async {
        let (mut world, _images) = world().await;
        let image = r#""image":{"type":"DOCKER","docker":{"name":"app"}}"#;
        let memory = r#""source":{"type":"DOCKER_VOLUME","docker_volume":{"name":"m",
            "driver_options":{"parameter":[{"key":"type","value":"tmpfs"},
            {"key":"device","value":"scratch"},{"key":"o","value":"size=1m"}]}}}"#;
        let volumes = format!(
            r#"{{"type":"MESOS","volumes":[
                {{"mode":"RO","container_path":"/read",{image}}},
                {{"mode":"RW","container_path":"/written",{image}}},
                {{"mode":"RW","container_path":"/memory",{memory}}}],
                "mesos":{{"image":{{"type":"DOCKER","docker":{{"name":"app"}}}}}}}}"#
        );
        let script = "set -e; test -e /read/bin/sh; ! touch /read/new; test -e /written/bin/sh
            echo text > /written/new; cat /written/new; ! test -e /read/new
            grep -o '^scratch /memory tmpfs' /proc/mounts";
        let mut task = task("t1", script, "");
        task.container = Some(ContainerInfo::from_json(volumes.as_bytes()).unwrap());
        world.master.launch(task);
        world
            .master
            .receive_state("t1", TaskState::TaskFinished)
            .await;
        let output = fs::read_to_string(sandbox(world.work.path(), "t1").join("stdout"));
        assert_eq!(output.unwrap(), "text\nscratch /memory tmpfs\n");
    });
}

#[test]
fn each_docker_network_option_changes_the_request() {
    let wanted = |parameters: &str| {
        let info = format!(
            r#"{{"type":"DOCKER","docker":{{"image":"a","network":"BRIDGE",
                "parameters":[{parameters}]}}}}"#
        );
        Request::of(&ContainerInfo::from_json(info.as_bytes()).unwrap()).unwrap()
    };
    let mut count = 0;
    for option in OPTIONS {
        let Handling::Network(example, _) = option.handling else {
            continue;
        };
        for name in [&[option.name], option.aliases].concat() {
            let changed = wanted(&format!(r#"{{"key":"{name}","value":"{example}"}}"#));
            // Only `expose` changes nothing, as in Docker.
            assert_eq!(changed == wanted(""), name == "expose", "{name}");
            count += 1;
        }
    }
    assert!(count > 10);
}
