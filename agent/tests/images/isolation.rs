//! CPU and disk limits, GPUs, the namespaces of pods, mount propagation and seccomp.

use std::fs;
use std::path::Path;

use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskState, value};
use rustix::process::Signal;
use serde_json::json;

use super::super::networks::own_host::{on_own_host, run};
use super::support::{RUNTIMES, docker, log, output, serve, stop, with_resources};
use super::{
    AgentProcess, MESOS, command, command_task, container, failure, get_json, pod_of, sandbox,
    task, until, world_and,
};

#[tokio::test(flavor = "multi_thread")]
async fn cpu_limit_is_visible_inside_the_container() {
    for runtime in RUNTIMES {
        let Some((mut world, _images)) = world_and(&[runtime]).await else {
            return;
        };
        let script = "cd /sys/fs/cgroup; cat cpu/cpu.cfs_quota_us || cut -d' ' -f1 cpu.max";
        let mut task = docker("t1", "app", &[], script);
        task.limits
            .insert("cpus".into(), value::Scalar { value: 1.5 });
        assert_eq!(output(&mut world, task).await, "150000\n", "{runtime}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_usage_is_reported_and_limited() {
    let flags = [
        "--isolation=disk/du",
        "--enforce-container-disk-quota",
        "--container-disk-watch-interval=100ms",
    ];
    let Some((mut world, _images)) = world_and(&flags).await else {
        return;
    };
    let script = "cd $MESOS_SANDBOX; head -c 3000000 /dev/zero >file; echo ready
        until [ -e go ]; do sleep 0.1; done; head -c 3000000 /dev/zero >/tmp/file; sleep 1000";
    let limited = with_resources(docker("t1", "app", &[], script), "cpus:1;mem:64;disk:4");
    serve(&mut world, limited, "ready").await;
    until("the usage is reported", || {
        let statistics = &get_json(&world.agent.url("/monitor/statistics"))[0]["statistics"];
        let used = statistics["disk_used_bytes"].as_u64();
        used >= Some(3_000_000) && statistics["disk_limit_bytes"] == 4 << 20
    });
    // The limit is kept across a restart.
    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    let (master, port) = (world.master.address, world.agent.port);
    world.agent = AgentProcess::start_with(master, world.work.path(), port, &flags);
    fs::write(sandbox(world.work.path(), "t1").join("go"), "").unwrap();
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let status = update.status.unwrap();
    assert_eq!(status.reason(), Reason::ContainerLimitationDisk);
    assert!(
        status.message().ends_with("exceeds quota (4MB)"),
        "{status:?}"
    );

    let plain = command_task("t2", "head -c 3000000 /dev/zero >file; sleep 1000");
    let plain = with_resources(plain, "cpus:0.5;mem:32;disk:1");
    world
        .master
        .order(pod_of(container(r#""volumes":[]"#), vec![plain]));
    let update = world
        .master
        .receive_state("t2", TaskState::TaskFailed)
        .await;
    assert_eq!(
        update.status.unwrap().reason(),
        Reason::ContainerLimitationDisk
    );
}

/// `/dev/null` and `/dev/zero` stand in for two GPUs.
#[tokio::test(flavor = "multi_thread")]
async fn gpus_are_assigned_exclusively_across_a_restart() {
    let specs = tempfile::tempdir().unwrap();
    let directory = specs.path().display();
    fs::write(specs.path().join("driver"), "driver ").unwrap();
    let spec = format!(
        "cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
- name: '0'
  containerEdits:
    deviceNodes: [{{path: /dev/nvidia0, hostPath: /dev/null}}]
- name: '1'
  containerEdits:
    deviceNodes: [{{path: /dev/nvidia1, hostPath: /dev/zero}}]
- name: all
containerEdits:
  env: [VENDOR=test]
  mounts:
  - hostPath: {directory}/driver
    containerPath: /usr/lib/libcuda.so
    options: [ro, nosuid, nodev, bind]
  hooks:
  - hookName: createContainer
    path: /bin/sh
    args: [sh, -c, 'touch {directory}/hook']
"
    );
    fs::write(specs.path().join("gpu.yaml"), spec).unwrap();
    let cdi = format!("--cdi-spec-dirs={directory}");
    let flags = [cdi.as_str(), "--isolation=gpu/nvidia"];
    let Some((mut world, images)) = world_and(&flags).await else {
        return;
    };
    let one_gpu = |task| with_resources(task, "cpus:0.5;mem:32;gpus:1");
    let script = "cat /usr/lib/libcuda.so; echo $VENDOR /dev/nvidia* ready; sleep 1000; true";
    serve(
        &mut world,
        one_gpu(docker("t1", "app", &[], script)),
        "ready",
    )
    .await;
    assert_eq!(
        log(&world, "t1", "stdout"),
        "driver test /dev/nvidia0 ready\n"
    );
    assert!(specs.path().join("hook").exists());

    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    let (master, port) = (world.master.address, world.agent.port);
    let registry = format!("--docker-registry={}", images.path().display());
    let flags = [flags[0], flags[1], registry.as_str()];
    world.agent = AgentProcess::start_with(master, world.work.path(), port, &flags);
    let attach = world.master.receive_attach().await;
    let resources = attach.info.unwrap().resources;
    let gpus = resources.iter().find(|resource| resource.name == "gpus");
    assert_eq!(gpus.unwrap().scalar, Some(value::Scalar { value: 2.0 }));
    let plain = |id| {
        one_gpu(command_task(
            id,
            "test $CUDA_DEVICE_ORDER = PCI_BUS_ID && echo gpu $CUDA_VISIBLE_DEVICES; sleep 1000",
        ))
    };
    serve(&mut world, plain("t2"), "gpu 1\n").await;
    let status = failure(&mut world, plain("t3")).await;
    assert!(
        status.message().contains("only 0 of this agent's 2"),
        "{status:?}"
    );
    stop(&mut world, "t1").await;
    serve(&mut world, plain("t4"), "gpu 0\n").await;

    stop(&mut world, "t4").await;
    fs::write(specs.path().join("gpu.yaml"), "").unwrap();
    let status = failure(&mut world, one_gpu(docker("t5", "app", &[], "true"))).await;
    assert!(status.message().contains("CDI spec"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_tasks_share_namespaces_with_each_other_but_not_the_agent() {
    for runtime in RUNTIMES {
        let Some((mut world, _images)) = world_and(&[runtime]).await else {
            return;
        };
        let linux =
            r#""linux_info":{"share_pid_namespace":true,"ipc_mode":"SHARE_PARENT"},"mesos""#;
        let info = MESOS.replace(r#""mesos""#, linux);
        let tasks = ["t1", "t2"].map(|id| {
            let script = format!(
                "readlink /proc/self/ns/pid; readlink /proc/self/ns/ipc; touch /dev/shm/{id}
                until [ -e /dev/shm/t1 -a -e /dev/shm/t2 ]; do sleep 0.1; done"
            );
            task(id, &info, command(&script))
        });
        let pod = container(r#""linux_info":{"ipc_mode":"PRIVATE"}"#);
        world.master.order(pod_of(pod, tasks.into()));
        for id in ["t1", "t2"] {
            world
                .master
                .receive_state(id, TaskState::TaskFinished)
                .await;
        }
        let [first, second] =
            ["t1", "t2"].map(|id| log(&world, "pod", &format!("tasks/{id}/stdout")));
        assert_eq!((first.lines().count(), &first), (2, &second));
        for kind in ["pid", "ipc"] {
            let own = fs::read_link(Path::new("/proc/self/ns").join(kind)).unwrap();
            assert!(!first.contains(own.to_str().unwrap()), "{first}");
        }
        until("the pod's init process is gone", || {
            super::groups(world.work.path()).is_empty()
        });
    }
}

#[test]
fn mounts_propagate_as_requested() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    on_own_host("images::isolation::mounts_propagate_as_requested", async {
        for runtime in RUNTIMES {
            let (mut world, _images) = world_and(&[runtime]).await.unwrap();
            let host = tempfile::tempdir().unwrap();
            let path = host.path().to_str().unwrap();
            let sh = |script: &str| run("sh", &["-ec", script, path]);
            let (slave, shared) = (format!("{path}:/v:rslave"), format!("{path}:/v:rshared"));
            let privileged = [("volume", shared.as_str()), ("privileged", "true")];
            let status = failure(&mut world, docker("t0", "app", &privileged, "true")).await;
            assert!(status.message().contains("--make-shared"), "{status:?}");

            sh("mount -t tmpfs none $0; mount --make-shared $0; mkdir $0/in $0/out");
            let script = "echo ready; until [ -e /v/in/file ]; do sleep 0.1; done";
            serve(
                &mut world,
                docker("t1", "app", &[("volume", &slave)], script),
                "ready",
            )
            .await;
            sh("mount -t tmpfs none $0/in; touch $0/in/file");
            world
                .master
                .receive_state("t1", TaskState::TaskFinished)
                .await;
            let script = "mount -t tmpfs none /v/out && touch /v/out/file";
            output(&mut world, docker("t2", "app", &privileged, script)).await;
            sh("mountpoint $0/out; test -e $0/out/file; test -e $0/in/file; umount -R $0");
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn seccomp_refuses_known_calls_and_reports_unknown_ones_as_missing() {
    let profiles = tempfile::tempdir().unwrap();
    let rule = json!({"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"});
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]});
    fs::write(profiles.path().join("no-mkdir.json"), profile.to_string()).unwrap();
    let directory = format!("--seccomp-config-dir={}", profiles.path().display());
    for runtime in RUNTIMES {
        let flags = [runtime, directory.as_str()];
        let Some((mut world, _images)) = world_and(&flags).await else {
            return;
        };
        // The host's Perl tries AF_ALG, AF_VSOCK, AF_INET, and a call that does not exist.
        let script = r#"perl -e 'for $family (38, 40, 2) { print socket(S, $family,
            $family == 38 ? 5 : 1, 0) ? 0 : $! + 0, " " } syscall(600); print $! + 0, " "'
            LC_ALL=C unshare --user true 2>&1 | grep -o 'not permitted'"#;
        let own_root = r#"{"type":"MESOS","hostname":"web"}"#;
        let errors = output(&mut world, task("t1", own_root, command(script))).await;
        assert_eq!(errors, "1 1 0 38 not permitted\n", "{runtime}");
        let linux = r#""linux_info":{"seccomp":{"profile_name":"no-mkdir.json"}},"mesos""#;
        let info = MESOS.replace(r#""mesos""#, linux);
        let named = task("t2", &info, command("mkdir /tmp/x || echo refused"));
        assert_eq!(output(&mut world, named).await, "refused\n");
    }
}
