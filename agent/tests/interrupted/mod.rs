//! Interrupted sessions and timed-out checks leave no processes, with and without an image.

use std::collections::BTreeSet;
use std::fs;

use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::{Kill, order};
use caprock_proto::mesos::v1::{ContainerInfo, HealthCheck, TaskInfo, TaskState, health_check};

use super::fake::command_task;
use super::images::{DOCKER, world_and};
use super::{World, command, get_json, has_exited, open_session, sandbox, until};

/// The agent's flag and the task's container.
const PLAIN: (&str, Option<&str>) = ("--oci-runtime=crun", None);
const IMAGES: [(&str, Option<&str>); 2] = [
    ("--oci-runtime=crun", Some(DOCKER)),
    ("--oci-runtime=runc", Some(DOCKER)),
];

/// Builds a task whose PID 1 reaps no orphans.
fn task(container: Option<&str>) -> TaskInfo {
    let parse = |text: &str| ContainerInfo::from_json(text.as_bytes()).unwrap();
    TaskInfo {
        container: container.map(parse),
        ..command_task("t1", "exec /bin/sleep 1000")
    }
}

/// Launches the task, and returns the ID of its container and the PID of its command.
async fn launch(world: &mut World, task: TaskInfo) -> (String, String) {
    world.master.launch(task);
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let found = &get_json(&world.agent.url("/containers"))[0];
    let id = found["container_id"].as_str().unwrap();
    (id.to_owned(), found["status"]["executor_pid"].to_string())
}

/// A `sleep` command whose argument no other test uses.
pub struct Sleep(String);

impl Sleep {
    pub fn unique() -> Self {
        Self((1_000_000 + rand::random::<u32>() / 4).to_string())
    }

    /// Replaces `SLEEP` with the command.
    pub fn in_script(&self, script: &str) -> String {
        script.replace("SLEEP", &format!("/bin/sleep {}", self.0))
    }

    fn pids(&self) -> BTreeSet<String> {
        let expected = format!("/bin/sleep\0{}\0", self.0).into_bytes();
        let all = fs::read_dir("/proc").unwrap().flatten();
        let own =
            all.filter(|it| fs::read(it.path().join("cmdline")).is_ok_and(|it| it == expected));
        own.map(|it| it.file_name().into_string().unwrap())
            .collect()
    }

    /// Waits until this many run, and returns their PIDs.
    pub fn started(&self, count: usize) -> BTreeSet<String> {
        let mut pids = BTreeSet::new();
        until("all processes run", || {
            pids = self.pids();
            pids.len() >= count
        });
        pids
    }
}

/// Builds a health check that keeps timing out without killing its task.
pub fn hanging_check(script: &str) -> HealthCheck {
    HealthCheck {
        r#type: Some(health_check::Type::Command.into()),
        command: Some(command(script)),
        delay_seconds: Some(0.0),
        interval_seconds: Some(1.0),
        timeout_seconds: Some(2.0),
        grace_period_seconds: Some(1000.0),
        ..HealthCheck::default()
    }
}

pub fn until_exited(pids: &BTreeSet<String>) {
    until("all processes are killed", || {
        pids.iter().all(|pid| has_exited(pid))
    });
}

fn until_reaped(pids: &BTreeSet<String>) {
    let is_gone = |pid: &String| fs::metadata(format!("/proc/{pid}")).is_err();
    until("all processes are reaped", || pids.iter().all(is_gone));
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_session_is_killed_with_its_background_processes() {
    for (flag, container) in IMAGES.into_iter().chain([PLAIN]) {
        let Some((mut world, _images)) = world_and(&[flag]).await else {
            return;
        };
        let (id, main) = launch(&mut world, task(container)).await;
        let next = sandbox(world.work.path(), "t1").join("next");
        let cases = [
            ("SLEEP & setsid SLEEP & (SLEEP &); SLEEP", 4, false),
            ("SLEEP & SLEEP & wait", 2, false),
            ("SLEEP & SLEEP | SLEEP", 3, container.is_some()),
        ];
        for (number, (script, count, is_reaped)) in cases.into_iter().enumerate() {
            let sleep = Sleep::unique();
            let script = sleep.in_script(script) + "; touch $MESOS_SANDBOX/next";
            let rest = format!(r#""command":{{"value":"{script}"}}"#);
            let session = open_session(&world.agent, &id, &format!("s{number}"), &rest);
            let pids = sleep.started(count);
            drop(session);
            until_exited(&pids);
            if is_reaped {
                until_reaped(&pids);
            }
            assert!(!next.exists(), "{flag}: {script}");
        }
        assert!(!has_exited(&main));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_out_check_is_killed_with_its_daemons() {
    for (flag, container) in IMAGES.into_iter().chain([PLAIN]) {
        let Some((mut world, _images)) = world_and(&[flag]).await else {
            return;
        };
        let sleep = Sleep::unique();
        let script =
            "SLEEP & env -i setsid SLEEP & (env -i SLEEP &); (setsid SLEEP &); SLEEP; true";
        let mut task = task(container);
        task.health_check = Some(hanging_check(&sleep.in_script(script)));
        let (_, main) = launch(&mut world, task).await;
        until_exited(&sleep.started(5));
        assert!(!has_exited(&main));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_out_check_leaves_no_zombies_of_background_processes() {
    for (flag, container) in IMAGES {
        let Some((mut world, _images)) = world_and(&[flag]).await else {
            return;
        };
        let sleep = Sleep::unique();
        let mut task = task(container);
        task.health_check = Some(hanging_check(&sleep.in_script("SLEEP & SLEEP & wait")));
        launch(&mut world, task).await;
        until_reaped(&sleep.started(2));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn finished_check_of_a_plain_task_leaves_no_background_process() {
    let mut world = super::world().await;
    let mut task = task(None);
    let script = Sleep::unique().in_script("SLEEP & echo $! > pid");
    task.health_check = Some(hanging_check(&script));
    launch(&mut world, task).await;
    let pid = super::text_of(&sandbox(world.work.path(), "t1").join("pid"));
    until_exited(&[pid].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn check_is_in_the_cgroup_of_its_task_and_its_daemon_ends_with_the_task() {
    for (flag, container) in IMAGES.into_iter().chain([PLAIN]) {
        let Some((mut world, _images)) = world_and(&[flag]).await else {
            return;
        };
        let sleep = Sleep::unique();
        let mut task = task(container);
        let check = hanging_check(&sleep.in_script("(setsid SLEEP &); /bin/sleep 1000"));
        task.health_check = Some(HealthCheck {
            timeout_seconds: Some(1000.0),
            ..check
        });
        let (id, _) = launch(&mut world, task).await;
        let pids = sleep.started(1);
        let groups = fs::read_to_string(format!("/proc/{}/cgroup", pids.first().unwrap())).unwrap();
        let memory = groups.lines().find(|line| line.contains(":memory:"));
        assert!(memory.unwrap_or(&groups).contains(&id), "{flag}: {groups}");
        world.master.order(order::Order::Kill(Kill {
            framework_id: "F0".into(),
            task_id: "t1".into(),
            ..Kill::default()
        }));
        until_exited(&pids);
    }
}
