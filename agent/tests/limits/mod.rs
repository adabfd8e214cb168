//! Tests of limits and of killing all processes, which need root.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use caprock_cgroups::{Cgroup, Controller};
use caprock_model::{Confinement, Protection};
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{ContainerInfo, TaskState, value};
use rustix::process::Signal;

use super::fake::{AgentProcess, command_task};
use super::pods::pod_of;
use super::{
    World, container, get_json, groups, has_exited, sandbox, text_of, until, world, world_with,
};

fn group_of_only_container(world: &World) -> Cgroup {
    let mut all = groups(world.work.path());
    assert_eq!(all.len(), 1);
    all.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn oom_kills_the_whole_container_and_is_reported() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world_with(&["--isolation=cgroups/cpu,cgroups/mem"]).await;
    // The shell itself uses little memory, and would keep running.
    let script = "sleep 1000 & echo $! > other; tail /dev/zero; sleep 1000";
    world.master.launch(command_task("t1", script));
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let status = update.status.unwrap();
    assert_eq!(status.reason(), Reason::ContainerLimitationMemory);
    let message = "Memory limit exceeded: Requested: 32MB Maximum Used: 32MB";
    assert!(status.message().starts_with(message), "{status:?}");
    let used = &status.limitation.unwrap().resources[0];
    let megabytes = used.scalar.unwrap().value;
    assert!(
        used.name == "mem" && (30.0..=32.0).contains(&megabytes),
        "{used:?}"
    );
    assert!(has_exited(&text_of(
        &sandbox(world.work.path(), "t1").join("other")
    )));
    until("the group is gone", || groups(world.work.path()).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn task_is_charged_for_its_output_and_its_launcher_survives_its_oom_kill() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let flags = [
        "--isolation=cgroups/cpu,cgroups/mem",
        "--container-log-max-size=1MB",
    ];
    let mut world = world_with(&flags).await;
    let script = "echo $PPID > launcher; yes & until [ -e go ]; do sleep 0.1; done
        kill $!; tail /dev/zero; sleep 1000";
    world.master.launch(command_task("t1", script));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let dir = sandbox(world.work.path(), "t1");
    let launcher: u32 = text_of(&dir.join("launcher")).trim().parse().unwrap();
    let group = group_of_only_container(&world);
    until("the launcher is in the task's cgroup", || {
        group.processes().unwrap().contains(&launcher)
    });
    fs::write(dir.join("go"), "").unwrap();
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let reason = update.status.unwrap().reason();
    assert_eq!(reason, Reason::ContainerLimitationMemory);
    until("the group is gone", || !group.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn confined_task_has_limits_without_isolation_and_learns_of_the_one_on_processes() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world_with(&["--isolation=posix/cpu,posix/mem"]).await;
    let script = "until [ -e go ]; do sleep 0.1; done; for n in 1 2 3 4 5 6; do sleep 1000 & done
        exit 1";
    let limits = Confinement::from_iter([Protection::Limits]);
    world
        .master
        .launch_confined(command_task("t1", script), limits);
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let group = group_of_only_container(&world);
    let memory = group.usage().unwrap().statistics.mem_limit_bytes;
    assert_eq!(memory, Some(32 << 20));
    let allowed = group.allowances(Controller::Pids).unwrap();
    assert!(allowed[0].limit <= allowed[1].limit / 8, "{allowed:?}");

    // Thousands of processes would slow down the other tests.
    let few = caprock_cgroups::Limits {
        pids: Some(4),
        ..Default::default()
    };
    group.set(&few).unwrap();
    let dir = sandbox(world.work.path(), "t1");
    fs::write(dir.join("go"), "").unwrap();
    let failed = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    assert_eq!(failed.status.unwrap().reason(), Reason::ContainerLimitation);
    let stderr = fs::read_to_string(dir.join("stderr")).unwrap();
    assert!(stderr.contains("its limit of 4 processes"), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn explicit_limits_apply_without_isolation() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world().await;
    let mut task = command_task("t1", "sleep 1000");
    let limits = [("cpus", 1.5), ("mem", f64::INFINITY)];
    let limits = limits.map(|(name, value)| (name.to_string(), value::Scalar { value }));
    task.limits = BTreeMap::from(limits).into_iter().collect();
    world.master.launch(task);
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let used = group_of_only_container(&world).usage().unwrap().statistics;
    assert_eq!(used.cpus_limit, Some(1.5));
    assert_eq!(used.mem_limit_bytes, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_task_finds_its_limits_in_its_own_cgroup() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world().await;
    // The JVM and Go find their limits in this way, for cgroup v1 and v2.
    let script = r#"own() { sed -nE "s/^[0-9]+:$1://p" /proc/self/cgroup; }; cd /sys/fs/cgroup
        if [ -e cgroup.controllers ]; then
            cat .$(own '')/memory.max; cut -d' ' -f1 .$(own '')/cpu.max
        else
            cat memory$(own memory)/memory.limit_in_bytes
            cat cpu$(own 'cpu(,cpuacct)?')/cpu.cfs_quota_us
        fi"#;
    let mut task = command_task("t1", script);
    let limits = [("cpus", 1.5), ("mem", 64.0)];
    task.limits = limits
        .map(|(name, value)| (name.to_string(), value::Scalar { value }))
        .into();
    world.master.launch(task);
    world
        .master
        .receive_state("t1", TaskState::TaskFinished)
        .await;
    let output = fs::read_to_string(super::sandbox(world.work.path(), "t1").join("stdout"));
    // In v2, the task is in a child cgroup whose limit is slightly higher.
    let is_v2 = fs::exists("/sys/fs/cgroup/cgroup.controllers").unwrap();
    let megabytes = if is_v2 { 65 } else { 64 };
    assert_eq!(output.unwrap(), format!("{}\n150000\n", megabytes << 20));
}

#[tokio::test(flavor = "multi_thread")]
async fn session_of_a_plain_task_runs_below_its_cgroup() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let (world, container) = super::world_with_container().await;
    let processes = group_of_only_container(&world).processes().unwrap();
    let task = processes.first().unwrap();
    let command = r#""command":{"value":"cat /proc/self/cgroup"}"#;
    let session = super::open_session(&world.agent, &container, "s1", command);
    let expected = fs::read_to_string(format!("/proc/{task}/cgroup")).unwrap();
    let found = super::output_of(session, "STDOUT");
    let mut pairs = found.lines().zip(expected.lines());
    let is_below = pairs.all(|(own, task)| own.starts_with(task));
    assert!(is_below && found.contains("/exec-0"), "{found}{expected}");
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_reaches_a_command_that_has_left_its_cgroup() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world().await;
    // The command moves into the cgroups of its launcher.
    let script = "trap 'echo yes > told; exit' TERM; \
                  path=$(grep -m 1 /launchers /proc/$PPID/cgroup | cut -d: -f3); \
                  for dir in /sys/fs/cgroup$path /sys/fs/cgroup/*$path; do \
                  echo $$ > $dir/cgroup.procs; done; echo $$ > ready; sleep 1000 & wait";
    world.master.launch(command_task("t1", script));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let sandbox = sandbox(world.work.path(), "t1");
    let command = text_of(&sandbox.join("ready"));
    let members = group_of_only_container(&world).processes().unwrap();
    assert!(!members.contains(&command.parse().unwrap()));
    world.master.order(super::order::Order::Kill(super::Kill {
        framework_id: "F0".into(),
        task_id: "t1".into(),
        ..super::Kill::default()
    }));
    assert_eq!(text_of(&sandbox.join("told")), "yes");
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_are_not_in_the_agents_cgroup() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world().await;
    // Only its cgroup still identifies this process.
    let script = "setsid env -i sh -c 'sh -c \"echo \\$\\$ > stray; exec sleep 1000\" &' \
                  & sleep 1000";
    world.master.launch(command_task("t1", script));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let stray = text_of(&sandbox(world.work.path(), "t1").join("stray"));
    let group = group_of_only_container(&world);
    let members = group.processes().unwrap();
    assert!(members.contains(&stray.parse().unwrap()));
    let files = fs::read_dir(world.work.path().join("containers")).unwrap();
    let run = files.flatten().next().unwrap().path();
    let processes = fs::read_to_string(run.join("processes")).unwrap();
    let launcher = processes.split_whitespace().next().unwrap();
    let group_of = |pid: &str| fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let agent = world.agent.child.id().to_string();
    assert!(!members.contains(&launcher.parse().unwrap()));
    // On a hybrid host, v2 may be used only for services.
    for (pid, expected) in [(launcher, "/caprock/launchers"), (&stray, "/caprock/")] {
        let memberships = group_of(pid);
        let is_hybrid = memberships.lines().count() > 1;
        let mut lines = memberships.lines();
        let is_right = |line: &str| line.contains(expected) || (is_hybrid && line == "0::/");
        assert!(lines.all(is_right), "{memberships}");
    }
    assert!(!group_of(&agent).contains("/launchers"));
    // A service manager stops a service in this way.
    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    let port = world.agent.port;
    world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
    world.master.receive_attach().await;
    until("the container is watched again", || {
        get_json(&world.agent.url("/containers"))[0]["container_id"].is_string()
    });
    let launcher = rustix::process::Pid::from_raw(launcher.parse().unwrap()).unwrap();
    rustix::process::kill_process(launcher, Signal::KILL).unwrap();
    world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    assert!(has_exited(&stray));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tasks_of_a_pod_share_its_limits() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world_with(&["--isolation=cgroups/mem"]).await;
    // This exceeds the task's own memory, but not the pod's.
    let hold = "while ! test -e go; do sleep 0.01; done; \
                dd if=/dev/zero of=/dev/null bs=40M count=1";
    let tasks = [("t1", "sleep 1000"), ("t2", hold)];
    let tasks = tasks.map(|(id, script)| command_task(id, script));
    let nothing = container(r#""volumes":[]"#);
    world.master.order(pod_of(nothing.clone(), tasks.into()));
    world
        .master
        .receive_state("t2", TaskState::TaskRunning)
        .await;
    let limit = |group: &Cgroup| group.usage().unwrap().statistics.mem_limit_bytes;
    let mut limits = groups(world.work.path())
        .iter()
        .map(limit)
        .collect::<Vec<_>>();
    limits.sort();
    assert_eq!(limits, [None, None, Some(64 << 20)]);
    fs::write(sandbox(world.work.path(), "pod").join("tasks/t2/go"), "").unwrap();
    world
        .master
        .receive_state("t2", TaskState::TaskFinished)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_of_a_pod_falls_with_each_task_that_finishes() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let world = world_with(&["--isolation=cgroups/mem"]).await;
    let hold = "while ! test -e go; do sleep 0.01; done";
    let tasks = ["t1", "t2", "t3"].map(|id| command_task(id, hold));
    let nothing = container(r#""volumes":[]"#);
    world.master.order(pod_of(nothing, tasks.into()));
    let work = world.work.path();
    let has_limit = |megabytes: u64| {
        let mut usages = groups(work).into_iter().filter_map(|it| it.usage().ok());
        usages.any(|it| it.statistics.mem_limit_bytes == Some(megabytes << 20))
    };
    until("all tasks have a cgroup", || groups(work).len() == 4);
    until("the pod has the limit of three tasks", || has_limit(96));
    for (task, megabytes) in [("t3", 64), ("t2", 32)] {
        let task_sandbox = sandbox(work, "pod").join("tasks").join(task);
        until("the task has a sandbox", || task_sandbox.exists());
        fs::write(task_sandbox.join("go"), "").unwrap();
        until("the limit is lower", || has_limit(megabytes));
    }
}

/// Earlier versions did not create cgroups either.
#[tokio::test(flavor = "multi_thread")]
async fn containers_without_a_cgroup_are_recovered() {
    let mut world = world_with(&["--launcher=posix"]).await;
    let script = "while ! test -e go; do sleep 0.01; done; exit 3";
    world.master.launch(command_task("t1", script));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    assert!(groups(world.work.path()).is_empty());
    let mut task = command_task("t2", "true");
    let image = r#"{"type":"DOCKER","docker":{"image":"app"}}"#;
    task.container = Some(ContainerInfo::from_json(image.as_bytes()).unwrap());
    world.master.launch(task);
    let update = world
        .master
        .receive_state("t2", TaskState::TaskFailed)
        .await;
    let message = update.status.unwrap().message().to_string();
    let reasons = ["--launcher=posix", "runs as root"];
    assert!(
        reasons.iter().any(|reason| message.contains(reason)),
        "{message}"
    );
    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    let port = world.agent.port;
    world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
    world.master.receive_attach().await;
    fs::write(sandbox(world.work.path(), "t1").join("go"), "").unwrap();
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    assert_eq!(
        update.status.unwrap().message(),
        "Command exited with status 3"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn parent_cgroup_protects_the_requested_memory_of_a_new_task() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world_with(&["--isolation=cgroups/cpu,cgroups/mem"]).await;
    world.master.launch(command_task("t1", "sleep 1000"));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let task = group_of_only_container(&world);
    let hierarchies = caprock_cgroups::Hierarchies::detect().unwrap();
    let all = hierarchies.group(task.path().parent().unwrap());
    let protected = |group: &Cgroup| group.usage().unwrap().statistics.mem_soft_limit_bytes;
    assert_eq!(protected(&task), Some(32 << 20));
    if all.bounds_protection() {
        until("the request is protected", || {
            protected(&all) >= protected(&task)
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unavailable_isolation_prevents_startup() {
    let work = tempfile::tempdir().unwrap();
    let address = "127.0.0.1:9".parse().unwrap();
    let flags = ["--isolation=cgroups/mem", "--launcher=posix"];
    let mut agent = AgentProcess::start(address, work.path(), &flags);
    let ended = tokio::task::spawn_blocking(move || agent.child.wait().unwrap().code());
    let code = tokio::time::timeout(Duration::from_secs(30), ended).await;
    assert_eq!(code.expect("it ends").unwrap(), Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn oom_message_of_a_task_in_a_pod_names_the_limit_of_the_pod() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world_with(&["--isolation=cgroups/cpu,cgroups/mem"]).await;
    let tasks = vec![command_task("t1", "tail /dev/zero")];
    world
        .master
        .order(pod_of(container(r#""volumes":[]"#), tasks));
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let status = update.status.unwrap();
    assert!(status.message().contains("Requested: 32MB"), "{status:?}");
}
