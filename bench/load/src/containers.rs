//! Measures how fast a container with a cached image starts and exits, compared with the bare
//! runtime and podman, and the memory of an idle container.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use caprock_bench::figures::{Figures, Times};
use caprock_bench::{Cluster, Options};
use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_tests::wire;
use serde_json::{Value, json};
use tokio::process::Command;

/// The first containers pull the image, and fill the caches of the system.
const WARM_UP: usize = 5;
/// The number of concurrent idle containers.
const IDLE: usize = 20;
/// The cgroup v2 mount point on a hybrid host, which crun rejects.
const UNIFIED: &str = "/sys/fs/cgroup/unified";

/// Runs `true` this many times with each method, alternating between them.
pub async fn measure(base: &Options, rounds: usize) -> Result<Figures> {
    let cluster = Cluster::with_agents(&base.sized(1, 1)).await?;
    let registry = TestRegistry::start(Access::Everybody);
    let image = registry.push("bench/busybox:1", &TestImage::busybox());
    let agent = Agent {
        address: cluster.agent_addresses[0].clone(),
    };
    let peers = Peers::prepare(cluster.dir(), &image).await?;
    let in_image = json!({"type": "MESOS", "mesos": {
        "image": {"type": "DOCKER", "docker": {"name": image}},
    }});
    let plain = json!({"type": "MESOS"});
    let mut times: [Times; 4] = Default::default();
    for round in 0..rounds + WARM_UP {
        let started = Instant::now();
        agent.run(&format!("image-{round}"), &in_image).await?;
        let of_image = started.elapsed();
        let started = Instant::now();
        agent.run(&format!("plain-{round}"), &plain).await?;
        let of_plain = started.elapsed();
        let started = Instant::now();
        peers.crun(round).await?;
        let of_crun = started.elapsed();
        let started = Instant::now();
        peers.podman(&image).await?;
        let of_podman = started.elapsed();
        if round >= WARM_UP {
            let all = [of_image, of_plain, of_crun, of_podman];
            for (times, took) in times.iter_mut().zip(all) {
                times.record(took);
            }
        }
    }
    let mut figures = Figures::default();
    let names = [
        "container of a warm image, start to end",
        "container without an image, start to end",
        "`crun run`",
        "`podman run`",
    ];
    for (name, times) in names.iter().zip(&times) {
        figures.push_times(name, times);
    }
    let median = |place: usize| times[place].at(50);
    figures.push(
        "container of a warm image / `crun run`",
        median(0) / median(2),
        "",
    );
    figures.push(
        "`podman run` / container of a warm image",
        median(3) / median(0),
        "",
    );

    for number in 0..IDLE {
        agent
            .launch(&format!("idle-{number}"), "sleep 1000", &in_image)
            .await?;
    }
    let agent_pid = cluster.agents[0].pid().context("the agent has exited")?;
    let supervisors = proportional_kb(agent_pid)? as f64 / 1000.0;
    figures.push(
        "memory of a container that waits, without its command",
        supervisors / IDLE as f64,
        "MB",
    );
    for number in 0..IDLE {
        agent.end(&format!("idle-{number}")).await?;
    }
    Ok(figures)
}

/// An agent's API, used to launch standalone containers.
struct Agent {
    address: String,
}

impl Agent {
    async fn call(&self, call: Value) -> Result<()> {
        let body = call.to_string();
        let headers = [
            ("Content-Type", "application/json"),
            ("Accept", "application/json"),
        ];
        let answer = wire::post(&self.address, "/api/v1", &headers, body.as_bytes()).await?;
        ensure!(
            answer.status == 200,
            "{call}: {} {}",
            answer.status,
            answer.text()
        );
        Ok(())
    }

    async fn launch(&self, id: &str, command: &str, container: &Value) -> Result<()> {
        self.call(json!({"type": "LAUNCH_CONTAINER", "launch_container": {
            "container_id": {"value": id},
            "command": {"value": command},
            "container": container,
        }}))
        .await
    }

    async fn run(&self, id: &str, container: &Value) -> Result<()> {
        self.launch(id, "true", container).await?;
        let wait =
            json!({"type": "WAIT_CONTAINER", "wait_container": {"container_id": {"value": id}}});
        self.call(wait).await
    }

    async fn end(&self, id: &str) -> Result<()> {
        let id = json!({"container_id": {"value": id}});
        self.call(json!({"type": "KILL_CONTAINER", "kill_container": id}))
            .await?;
        self.call(json!({"type": "WAIT_CONTAINER", "wait_container": id}))
            .await
    }
}

/// The same image, prepared for crun and podman.
struct Peers {
    bundle: PathBuf,
    /// A mount namespace in which crun works.
    namespace: PathBuf,
    podman: Vec<String>,
    /// The configuration that podman uses instead of the machine's.
    settings: PathBuf,
}

impl Peers {
    async fn prepare(dir: &Path, image: &str) -> Result<Self> {
        let text = |path: &Path| path.display().to_string();
        let bundle = dir.join("bundle");
        let layout = text(&dir.join("layout"));
        let source = format!("docker://{image}");
        let copied = format!("oci:{layout}:bench");
        run(
            "skopeo",
            &[
                "copy",
                "--quiet",
                "--src-tls-verify=false",
                &source,
                &copied,
            ],
        )
        .await?;
        run(
            "umoci",
            &[
                "unpack",
                "--image",
                &format!("{layout}:bench"),
                &text(&bundle),
            ],
        )
        .await?;
        let config = bundle.join("config.json");
        let mut spec: Value = serde_json::from_slice(&std::fs::read(&config)?)?;
        spec["process"]["terminal"] = json!(false);
        spec["process"]["args"] = json!(["sh", "-c", "true"]);
        std::fs::write(&config, spec.to_string())?;

        let namespaces = dir.join("namespaces");
        std::fs::create_dir(&namespaces)?;
        let namespace = namespaces.join("mount");
        std::fs::write(&namespace, "")?;
        // A namespace can only be bound where mounts are private.
        run("mount", &["--bind", &text(&namespaces), &text(&namespaces)]).await?;
        run("mount", &["--make-private", &text(&namespaces)]).await?;
        let of_file = format!("--mount={}", text(&namespace));
        let leave = format!("! mountpoint -q {UNIFIED} || umount {UNIFIED}");
        run("unshare", &[&of_file, "sh", "-c", &leave]).await?;

        let podman = [
            "--root".to_owned(),
            text(&dir.join("podman")),
            "--runroot".to_owned(),
            text(&dir.join("podman.run")),
            "--storage-driver=overlay".to_owned(),
            "--cgroup-manager=cgroupfs".to_owned(),
            "--events-backend=none".to_owned(),
            "--runtime=runc".to_owned(),
        ];
        let settings = dir.join("containers.conf");
        // podman's default ulimits need privileges that some containers lack.
        std::fs::write(&settings, "[containers]\ndefault_ulimits=[]\n")?;
        let peers = Self {
            settings,
            bundle,
            namespace,
            podman: podman.to_vec(),
        };
        peers
            .run_podman(&["pull", "--quiet", "--tls-verify=false", image])
            .await?;
        Ok(peers)
    }

    async fn crun(&self, number: usize) -> Result<()> {
        let namespace = format!("--mount={}", self.namespace.display());
        let bundle = self.bundle.display().to_string();
        let id = format!("caprock-load-{number}");
        run(
            "nsenter",
            &[&namespace, "crun", "run", "--bundle", &bundle, &id],
        )
        .await
    }

    async fn podman(&self, image: &str) -> Result<()> {
        let arguments = ["run", "--rm", "--network=host", image, "sh", "-c", "true"];
        self.run_podman(&arguments).await
    }

    async fn run_podman(&self, arguments: &[&str]) -> Result<()> {
        let mut command = Command::new("podman");
        command
            .env("CONTAINERS_CONF", &self.settings)
            .args(&self.podman)
            .args(arguments);
        finish(&mut command).await
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        let directory = self
            .namespace
            .parent()
            .map(Path::to_path_buf)
            .unwrap_or_default();
        let overlay = self.podman[1].clone() + "/overlay";
        for mount in [&self.namespace, &directory, Path::new(&overlay)] {
            // Some paths are mounted more than once, and others not at all.
            let unmount = || {
                let mut command = std::process::Command::new("umount");
                command.arg(mount).stderr(Stdio::null()).status()
            };
            while unmount().is_ok_and(|status| status.success()) {}
        }
    }
}

async fn run(program: &str, arguments: &[&str]) -> Result<()> {
    finish(Command::new(program).args(arguments)).await
}

async fn finish(command: &mut Command) -> Result<()> {
    let name = command.as_std().get_program().to_owned();
    let name = name.display();
    let output = command.stdin(Stdio::null()).output().await;
    let output = output.with_context(|| format!("{name}: is its package installed?"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{name}: {}: {said}", output.status);
    Ok(())
}

/// Returns the proportional set size of an agent's descendants that run its binary: the fork server
/// and the launchers.
fn proportional_kb(agent: u32) -> Result<u64> {
    let agent = procfs::process::Process::new(i32::try_from(agent)?)?;
    let (binary, mut parents) = (agent.exe()?, vec![agent.pid]);
    let mut found = Vec::new();
    for _generation in 0..2 {
        // A process may exit at any point, so errors are skipped.
        let all = procfs::process::all_processes()?.flatten();
        let children: Vec<_> = all
            .filter(|it| it.stat().is_ok_and(|stat| parents.contains(&stat.ppid)))
            .filter(|it| it.exe().is_ok_and(|exe| exe == binary))
            .collect();
        parents = children.iter().map(|it| it.pid).collect();
        found.extend(children);
    }
    let rollups = found.iter().filter_map(|it| it.smaps_rollup().ok());
    let maps = rollups.flat_map(|rollup| rollup.memory_map_rollup.0);
    let bytes = maps.filter_map(|map| map.extension.map.get("Pss").copied());
    Ok(bytes.sum::<u64>() / 1024)
}
