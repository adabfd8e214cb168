//! Checks that terminated containers leave nothing behind.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use caprock_images::testing::TestImage;
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::{ContainerInfo, TaskState};

use super::fake::command_task;
use super::{World, until, world_with};

/// The number of containers, of which one in four has an image. `CAPROCK_TEST_CONTAINERS` overrides
/// it.
const CONTAINERS: usize = 40;
/// The number of concurrent containers.
const AT_ONCE: usize = 10;

/// What a container can leave behind.
#[derive(Debug, PartialEq, Eq)]
struct Traces {
    groups: Vec<PathBuf>,
    mounts: Vec<String>,
    processes: usize,
    files: Vec<PathBuf>,
    networks: Vec<PathBuf>,
    /// The agent's open files, except those of its database.
    open_files: usize,
}

impl Traces {
    fn find(world: &World, root: &str) -> Self {
        let work_dir = world.work.path();
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let own = |line: &&str| line.contains(work_dir.to_str().unwrap());
        let agent = PathBuf::from(format!("/proc/{}", world.agent.child.id()));
        let sandboxes = work_dir.join("slaves/S0/frameworks");
        let dirs = [work_dir.join("containers"), sandboxes];
        Self {
            groups: groups(&mounts, root),
            mounts: mounts.lines().filter(own).map(str::to_owned).collect(),
            processes: processes(work_dir.to_str().unwrap()),
            files: dirs.iter().flat_map(|dir| below(dir)).collect(),
            networks: below(&work_dir.join("networks")),
            open_files: below(&agent.join("fd"))
                .iter()
                .filter(|file| !is_of_database(file))
                .count(),
        }
    }
}

/// Returns the cgroups below the agent's root, in all hierarchies.
fn groups(mounts: &str, root: &str) -> Vec<PathBuf> {
    let points = mounts.lines().filter(|line| line.contains(" - cgroup"));
    let roots = points.map(|line| Path::new(line.split(' ').nth(4).unwrap()).join(root));
    let below = roots.flat_map(|root| below(&root));
    below.filter(|path| path.is_dir()).collect()
}

fn is_of_database(file: &Path) -> bool {
    let target = fs::read_link(file).unwrap_or_default();
    target.components().any(|part| part.as_os_str() == "meta")
}

/// Counts the processes whose command line or environment refers to the work directory.
fn processes(work_dir: &str) -> usize {
    let names = |path: PathBuf| {
        let text = fs::read(path).unwrap_or_default();
        String::from_utf8_lossy(&text).contains(work_dir)
    };
    let all = below(Path::new("/proc"));
    let own = all
        .iter()
        .filter(|process| names(process.join("environ")) || names(process.join("cmdline")));
    own.count()
}

fn below(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

#[tokio::test(flavor = "multi_thread")]
async fn many_containers_leave_nothing_behind() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let images = tempfile::tempdir().unwrap();
    TestImage::busybox().write_layout(&images.path().join("app"), "latest");
    let root = format!("caprock-test-{}", std::process::id());
    let flags = [
        format!("--docker-registry={}", images.path().display()),
        format!("--cgroups-root={root}"),
        "--gc-delay=1ms".to_string(),
        "--resources=cpus:1000;mem:100000".to_string(),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let mut world = world_with(&flags).await;
    let image = r#"{"type":"DOCKER","docker":{"image":"app"}}"#;
    let image = ContainerInfo::from_json(image.as_bytes()).unwrap();

    let containers = std::env::var("CAPROCK_TEST_CONTAINERS");
    let containers = containers.map_or(CONTAINERS, |number| number.parse().unwrap());
    // The first container of each kind opens files that stay open.
    let mut before = None;
    for (round, containers) in [4, containers].into_iter().enumerate() {
        let mut in_flight = VecDeque::new();
        for number in 0..containers {
            if in_flight.len() == AT_ONCE {
                let id: String = in_flight.pop_front().unwrap();
                world
                    .master
                    .receive_state(&id, TaskState::TaskFinished)
                    .await;
            }
            let id = format!("t{round}-{number}");
            // One container in three leaves a process behind in a separate session.
            let script = match number % 3 {
                0 => "setsid sleep 1000 &",
                _ => "true",
            };
            let mut task = command_task(&id, script);
            task.container = (number % 4 == 3).then(|| image.clone());
            world.master.launch(task);
            in_flight.push_back(id);
        }
        for id in in_flight {
            world
                .master
                .receive_state(&id, TaskState::TaskFinished)
                .await;
        }
        let found = || Traces::find(&world, &root);
        match &before {
            None => {
                until("the first containers are removed", || {
                    found().files.is_empty()
                });
                before = Some(found());
            }
            Some(before) => {
                let start = std::time::Instant::now();
                until("all containers are removed", || {
                    let mut now = found();
                    // The first count may include files that were about to be closed, and a
                    // launcher that was about to exit.
                    now.open_files = now.open_files.max(before.open_files);
                    now.processes = now.processes.max(before.processes);
                    let late = start.elapsed() > super::DEADLINE / 2;
                    assert!(!late || now == *before, "{now:?} instead of {before:?}");
                    now == *before
                });
            }
        }
    }
    world.agent.signal(rustix::process::Signal::KILL);
    world.agent.child.wait().unwrap();
    let hierarchies = caprock_cgroups::Hierarchies::detect().unwrap();
    hierarchies.group(root).remove().unwrap();
}
