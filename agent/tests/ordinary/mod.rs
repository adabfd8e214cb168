//! Runs two copies of `probes.sh` directly on the machine and as confined tasks, and checks that
//! the differences are those in the manual's table.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use caprock_images::testing::{Access, Files, Packing, TestImage, TestRegistry};
use caprock_model::Confinement;
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo};
use rustix::mount::{UnmountFlags, unmount};
use serde_json::{Value, json};

use super::engine::Engine;
use super::fake::{DEADLINE, command_task};
use super::images::support::{log, with_resources, world_of};
use super::{World, until};

const MANUAL: &str = include_str!("../../../docs/reference/containers.md");
const NOBODY: u32 = 65534;
/// These rows need a bridge or devices, and have tests of their own.
const NOT_PROBED: [&str; 2] = ["GPUs", "Host name"];
/// Whether these differ depends on the machine or the engine, which may have a read-only `/sys`.
const MAY_BE_SAME: [(&str, &str); 4] = [
    ("Machine's root", "`/sys`"),
    ("Image", "`/sys`"),
    ("Docker engine", "`/sys`"),
    ("Docker engine", "User namespaces"),
];

/// The results of both copies, by topic.
type Results = BTreeMap<String, Vec<String>>;

/// The directory that two copies share, and another process of their user.
struct Site {
    dir: tempfile::TempDir,
    login: Child,
}

impl Site {
    fn new() -> Self {
        let site = Self {
            dir: tempfile::tempdir().unwrap(),
            login: as_nobody("sleep").arg("987654").spawn().unwrap(),
        };
        fs::write(site.path("probes.sh"), include_str!("probes.sh")).unwrap();
        site.run(
            "install -d -o nobody -m 700 . 0 1; install -o daemon -m 4755 /usr/bin/id id
             for dir in writable read-only; do
               mkdir $dir; mount -t tmpfs none $dir; mount --make-shared $dir; mkdir $dir/late
             done",
        );
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn run(&self, script: &str) {
        let status = Command::new("sh")
            .args(["-ec", script])
            .current_dir(&self.dir)
            .status();
        assert!(status.unwrap().success(), "{script}");
    }

    fn command(&self, copy: u8) -> String {
        let (dir, login) = (self.dir.path().display(), self.login.id());
        format!("exec /usr/bin/bash {dir}/probes.sh {dir} {copy} {login}")
    }

    /// Mounts file systems once both copies run, and waits for their last probe.
    async fn accompany(&self, errors: impl Fn() -> String) {
        let deadline = Instant::now() + 4 * DEADLINE;
        let reach = async |step: &str| {
            while !(0..2).all(|copy| self.path(&format!("{step}.{copy}")).exists()) {
                assert!(Instant::now() < deadline, "not {step}: {}", errors());
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        reach("started").await;
        self.run("for d in */late; do mount -t tmpfs none $d; echo a >$d/file; done; >mounted");
        reach("done").await;
    }

    fn results(&self) -> Results {
        let mut results = Results::new();
        for name in ["results.0", "results.1"] {
            for line in fs::read_to_string(self.path(name)).unwrap().lines() {
                let (topic, result) = line.split_once('|').unwrap();
                results.entry(topic.into()).or_default().push(result.into());
            }
        }
        results
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        drop(self.login.kill().and_then(|()| self.login.wait()));
        for name in ["writable", "read-only"] {
            let _ = unmount(self.path(name), UnmountFlags::DETACH);
        }
    }
}

fn as_nobody(program: &str) -> Command {
    let mut command = Command::new(program);
    command
        .uid(NOBODY)
        .gid(NOBODY)
        .env_clear()
        .env("HOME", "/nonexistent");
    command
}

async fn on_the_machine() -> Results {
    let site = Site::new();
    let copies = [0, 1].map(|copy| {
        let dir = site.path(&copy.to_string());
        as_nobody("sh")
            .args(["-c", &site.command(copy)])
            .current_dir(dir)
            .spawn()
    });
    site.accompany(String::new).await;
    for copy in copies {
        copy.unwrap().wait().unwrap();
    }
    let results = site.results();
    for result in results.values().flatten() {
        assert!(
            result.contains("|status 0 "),
            "it fails on the machine: {result}"
        );
    }
    results
}

/// Returns the results, and what the tasks have written to `stderr`.
async fn as_tasks(world: &World, name: &str, mut container: Value) -> (Results, String) {
    let site = Site::new();
    let volume =
        |path: &Path, mode| json!({"host_path": path, "container_path": path, "mode": mode});
    let mut volumes = vec![
        volume(site.dir.path(), "RW"),
        volume(&site.path("writable"), "RW"),
    ];
    if container.get("docker").or(container.get("mesos")).is_some() {
        volumes.extend([&site.path("read-only"), Path::new("/usr")].map(|it| volume(it, "RO")));
    }
    volumes.extend(container["volumes"].as_array().cloned().unwrap_or_default());
    container["volumes"] = volumes.into();
    let ids = [0, 1].map(|copy| {
        let id = format!("{name}-{copy}");
        let mut task = with_resources(command_task(&id, ""), "cpus:1;mem:400");
        let command = json!({"value": site.command(copy), "user": "nobody",
            "environment": {"variables": [{"name": "LOGNAME", "value": "nobody"}]}});
        task.command = Some(CommandInfo::from_json(command.to_string().as_bytes()).unwrap());
        task.container = Some(ContainerInfo::from_json(container.to_string().as_bytes()).unwrap());
        world.master.launch_confined(task, Confinement::FULL);
        id
    });
    let errors = || ids.iter().map(|id| log(world, id, "stderr")).collect();
    site.accompany(errors).await;
    let script = site.path("probes.sh");
    until("both copies exit", || {
        Command::new("pgrep")
            .arg("-f")
            .arg(&script)
            .output()
            .unwrap()
            .stdout
            .is_empty()
    });
    (site.results(), errors())
}

/// Returns whether the manual names a difference in this column, by topic.
fn documented(column: &str) -> BTreeMap<&'static str, bool> {
    let lines = MANUAL
        .lines()
        .skip_while(|line| !line.starts_with("| Topic |"));
    let mut rows = lines
        .take_while(|line| line.starts_with('|'))
        .map(|line| Vec::from_iter(line.split('|').map(str::trim)));
    let at = rows
        .next()
        .unwrap()
        .iter()
        .position(|it| *it == column)
        .unwrap();
    rows.skip(1)
        .map(|row| (row[1], row[at] != "same"))
        .collect()
}

/// Builds an image that runs the machine's programs, once `/usr` is mounted in it.
fn image() -> TestImage {
    let files = Files::default()
        .link("lib", "usr/lib")
        .link("lib64", "usr/lib64");
    let files = files.dir("var", 0o755).dir("var/tmp", 0o1777);
    let mut image = TestImage::busybox().layer(files, Packing::Plain);
    image.config["User"] = json!("nobody");
    image
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_differ_from_programs_on_the_machine_only_as_the_manual_says() {
    let (registry, image) = (TestRegistry::start(Access::Everybody), image());
    let Some(engine) = Engine::start(&registry) else {
        return;
    };
    let (world, _images) = world_of(&image, &["--switch-user=true", &engine.flag()])
        .await
        .unwrap();
    fs::set_permissions(world.work.path(), Permissions::from_mode(0o755)).unwrap();
    let elsewhere = json!({"host_path": "/usr/share", "container_path": "/mnt", "mode": "RO"});
    let local = json!({"image": {"type": "DOCKER", "docker": {"name": "custom"}}});
    let pushed = json!({"image": registry.push("test/app:1", &image)});
    let (direct, mut problems) = (on_the_machine().await, Vec::new());
    for (column, container) in [
        ("Plain", json!({"type": "MESOS"})),
        (
            "Machine's root",
            json!({"type": "MESOS", "volumes": [elsewhere]}),
        ),
        ("Image", json!({"type": "MESOS", "mesos": local})),
        ("Docker engine", json!({"type": "DOCKER", "docker": pushed})),
    ] {
        let (found, errors) = as_tasks(&world, &column[..5], container).await;
        println!("{column}:\n{errors}");
        let table = documented(column);
        let unprobed = table.keys().copied().filter(|it| !direct.contains_key(*it));
        assert_eq!(BTreeSet::from_iter(unprobed), NOT_PROBED.into());
        for (topic, expected) in &direct {
            let is_documented = table.get(topic.as_str()) == Some(&true);
            if found[topic] != *expected && !is_documented {
                let new = Vec::from_iter(found[topic].iter().filter(|it| !expected.contains(it)));
                problems.push(format!("{column}, {topic}: not in the manual: {new:#?}"));
            } else if found[topic] == *expected
                && is_documented
                && !MAY_BE_SAME.contains(&(column, topic))
            {
                problems.push(format!("{column}, {topic}: it does not differ"));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
