//! Tasks in containers, on whole clusters: images from a registry, networks, and limits.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use caprock_images::testing::{Access, Files, TestImage, TestRegistry};
use caprock_proto::mesos::v1::container_info::docker_info::{Network, PortMapping};
use caprock_proto::mesos::v1::container_info::{DockerInfo, Type};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{ContainerInfo, Offer, TaskInfo, TaskState, TaskStatus, value};
use caprock_tests::framework::command_task;
use caprock_tests::{Cluster, Framework, eventually};

/// Returns why this machine cannot run these tests, if it cannot. Packages that `script/test`
/// installs must be present.
fn missing() -> Option<&'static str> {
    let is_root = rustix::process::geteuid().is_root();
    (!is_root).then_some("containers need root")
}

fn docker(image: &str, network: Network, ports: &[(u32, u32)]) -> ContainerInfo {
    let ports = ports.iter().map(|(host_port, container_port)| PortMapping {
        host_port: *host_port,
        container_port: *container_port,
        protocol: Some("tcp".to_owned()),
    });
    ContainerInfo {
        r#type: Type::Docker as i32,
        docker: Some(DockerInfo {
            image: image.to_owned(),
            network: Some(network as i32),
            port_mappings: ports.collect(),
            ..DockerInfo::default()
        }),
        ..ContainerInfo::default()
    }
}

/// Gives a task one port of the offer.
fn with_port(mut task: TaskInfo, offer: &Offer) -> (TaskInfo, u32) {
    let ports = offer
        .resources
        .iter()
        .find(|resource| resource.name == "ports");
    let mut resource = ports.cloned().expect("the offer has ports");
    let first = resource.ranges.as_ref().expect("as ranges").range[0].begin;
    resource.ranges = Some(value::Ranges {
        range: vec![value::Range {
            begin: first,
            end: first,
        }],
    });
    task.resources.push(resource);
    (task, u32::try_from(first).expect("a port"))
}

async fn get(port: u32, path: &str) -> Result<String> {
    let address = format!("http://127.0.0.1:{port}/{path}");
    let fetched = tokio::process::Command::new("curl")
        .args(["--silent", "--fail", "--max-time", "5", &address])
        .output();
    let fetched = fetched.await?;
    anyhow::ensure!(fetched.status.success(), "{}", fetched.status);
    Ok(String::from_utf8_lossy(&fetched.stdout).into_owned())
}

fn address_of(status: &TaskStatus) -> &str {
    let container = status
        .container_status
        .as_ref()
        .expect("a container status");
    let network = container.network_infos.first().expect("a network");
    network.ip_addresses[0].ip_address()
}

#[tokio::test]
async fn containerized_server_survives_leader_and_agent_restarts() -> Result<()> {
    if let Some(reason) = missing() {
        caprock_process::prerequisites::skip(reason);
        return Ok(());
    }
    let registry = TestRegistry::start(Access::Password("alice".into(), "s3cret".into()));
    let image = registry.push("web/server:1", &TestImage::busybox());
    let mut cluster = Cluster::start(3, 0).await?;
    // The login encodes `alice:s3cret`.
    let logins = format!(
        r#"{{"auths":{{"{}":{{"auth":"YWxpY2U6czNjcmV0"}}}}}}"#,
        registry.address()
    );
    cluster.start_agent(&[&format!("--docker-config={logins}")])?;
    cluster.wait_for_agents(1).await;
    let follower = cluster.follower().await;
    let through = cluster.masters[follower].address().parse()?;
    let mut framework = Framework::subscribe(through, "web").await?;

    let offer = framework.offer(0.1).await?;
    let command = "httpd -f -p 8080 -h /etc";
    let (mut task, port) = with_port(command_task("server", command, &offer), &offer);
    task.container = Some(docker(&image, Network::Bridge, &[(port, 8080)]));
    framework.accept(&offer, vec![task]).await?;
    let running = framework.wait_for("server", TaskState::TaskRunning).await?;
    // The port is mapped before RUNNING is reported, and the server starts shortly afterwards.
    let served = eventually("the server", async || get(port, "passwd").await).await;
    assert!(served.starts_with("root:x:0:0::/:/bin/sh"), "{served}");
    let starting = framework
        .wait_for("server", TaskState::TaskStarting)
        .await?;
    assert_eq!(address_of(&starting), address_of(&running));
    assert_ne!(address_of(&running), "127.0.0.1");

    cluster.kill_leader_but(Some(follower)).await;
    cluster.agents[0].kill();
    cluster.agents[0].start_again()?;
    cluster.wait_for_agents(1).await;
    assert_eq!(get(port, "group").await?, "root:x:0:\nnogroup:x:65534:\n");
    let known = framework.reconcile("server").await?;
    assert_eq!(known.state(), TaskState::TaskRunning);

    framework.scheduler().kill("server", None).await?;
    framework.wait_for("server", TaskState::TaskKilled).await?;
    eventually("the end of the port", async || match get(port, "").await {
        Ok(_) => Err("the port still responds"),
        Err(_) => Ok(()),
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn only_the_container_over_its_memory_limit_is_killed() -> Result<()> {
    if let Some(reason) = missing() {
        caprock_process::prerequisites::skip(reason);
        return Ok(());
    }
    let mut cluster = Cluster::start(1, 0).await?;
    cluster.start_agent(&["--isolation=cgroups/cpu,cgroups/mem"])?;
    cluster.wait_for_agents(1).await;
    let mut framework = Framework::subscribe(cluster.target(), "greedy").await?;
    framework.launch("modest", "sleep 1000").await?;
    framework.wait_for("modest", TaskState::TaskRunning).await?;
    // The shell alone would survive, but the whole container is killed.
    framework
        .launch("greedy", "tail /dev/zero; sleep 1000")
        .await?;
    framework.wait_for("greedy", TaskState::TaskRunning).await?;
    let failed = framework.wait_for("greedy", TaskState::TaskFailed).await?;
    assert_eq!(failed.reason(), Reason::ContainerLimitationMemory);
    let message = failed.message();
    assert!(
        message.starts_with("Memory limit exceeded: Requested: 32MB"),
        "{message}"
    );
    assert!(failed.limitation.is_some());
    let other = framework.reconcile("modest").await?;
    assert_eq!(other.state(), TaskState::TaskRunning);
    Ok(())
}

/// Runs a script of `clients/` with the Python that `script/test` makes.
fn client(name: &str, arguments: &[&str], variables: &[(&str, &str)], dir: &Path) -> Result<()> {
    let Ok(python) = std::env::var("CAPROCK_TEST_PYTHON") else {
        caprock_process::prerequisites::skip(
            "CAPROCK_TEST_PYTHON names no Python with the clients (see script/test)",
        );
        return Ok(());
    };
    let script = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("clients")
        .join(name);
    let log = dir.join(format!("{name}.log"));
    let output = fs::File::create(&log)?;
    let status = Command::new(python)
        .arg(script)
        .args(arguments)
        .envs(variables.iter().copied())
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        .status()
        .context("python cannot be started")?;
    assert!(status.success(), "{status}: {}", fs::read_to_string(log)?);
    Ok(())
}

#[tokio::test]
async fn unchanged_frameworks_run_docker_containers_through_a_follower() -> Result<()> {
    if let Some(reason) = missing() {
        caprock_process::prerequisites::skip(reason);
        return Ok(());
    }
    let registry = TestRegistry::start(Access::Everybody);
    let plain = registry.push("test/plain:1", &TestImage::busybox());
    // The program that tfmesos2 starts in its image reports the worker's port to the scheduler.
    let worker = "#!/bin/sh\n\
        scheduler=$4\n\
        printf 'PUT /v0/task/%s/port/2222 HTTP/1.1\\r\\nHost: x\\r\\nContent-Length: 0\\r\\n\
        Connection: close\\r\\n\\r\\n' \"$3\" | nc \"${scheduler%:*}\" \"${scheduler#*:}\"\n\
        exec sleep 1000\n";
    let files = Files::default()
        .dir("usr", 0o755)
        .dir("usr/bin", 0o755)
        .program("usr/bin/python3", worker.as_bytes());
    let image = TestImage::busybox().layer(files, caprock_images::testing::Packing::Zstd);
    let tensorflow = registry.push("test/tensorflow:1", &image);

    let cluster = Cluster::start(3, 1).await?;
    let follower = cluster.masters[cluster.follower().await].address();
    let dir = cluster.dir.path().to_owned();
    let port = caprock_tests::cluster::free_ports(1)?[0].to_string();
    // Run them concurrently, because avmesos processes an event only when the next one arrives.
    let avmesos = {
        let (follower, dir) = (follower.clone(), dir.clone());
        tokio::task::spawn_blocking(move || {
            client("avmesos_docker.py", &[&follower, &plain], &[], &dir)
        })
    };
    let tfmesos = tokio::task::spawn_blocking(move || {
        let variables = [("MESOS_MASTER", &*follower), ("DOCKER_IMAGE", &*tensorflow)];
        client("tfmesos_cluster.py", &[&port], &variables, &dir)
    });
    avmesos.await??;
    tfmesos.await??;
    Ok(())
}
