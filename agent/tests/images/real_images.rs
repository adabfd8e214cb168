//! What real images rely on: their logs, users, volumes, layers, logins and stop signals.

use std::fs;
use std::time::{Duration, Instant};

use caprock_images::testing::{Access, Files, Packing, TestImage, TestRegistry};
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::command_info::Uri;
use rustix::fs::Mode;
use serde_json::json;

use super::super::{command_task, send, wait_for};
use super::support::{RUNTIMES, docker, kill, log, output, serve, stop, world_of};
use super::{MESOS, command, is_clean, sandbox, task, world_and};

#[tokio::test(flavor = "multi_thread")]
async fn image_user_can_log_and_use_the_sandbox_under_a_strict_umask() {
    // The layer has no entry for the directory `etc/app`, which is created implicitly.
    let files = Files::default().file("etc/app/name", b"app\n");
    let mut image = TestImage::busybox().layer(files, Packing::Gzip);
    image.config["User"] = json!("nobody");
    let source = tempfile::NamedTempFile::new().unwrap();
    fs::write(&source, "fetched\n").unwrap();
    for runtime in RUNTIMES {
        let umask = rustix::process::umask(Mode::from_raw_mode(0o077));
        let world = world_of(&image, &[runtime]).await;
        rustix::process::umask(umask);
        let Some((mut world, _images)) = world else {
            return;
        };
        let script = "set -e; echo one; echo two >/dev/stdout; echo error >/dev/stderr
            cat $MESOS_SANDBOX/input /etc/app/name >/proc/1/fd/1; touch $MESOS_SANDBOX/result
            stat -c %a / /etc/hosts /etc/resolv.conf";
        let mut task = docker("t1", "custom", &[("network", "none")], script);
        task.command.as_mut().unwrap().uris = vec![Uri {
            value: source.path().display().to_string(),
            output_file: Some("input".into()),
            ..Uri::default()
        }];
        let stdout = output(&mut world, task).await;
        assert_eq!(
            stdout, "one\ntwo\nfetched\napp\n755\n644\n644\n",
            "{runtime}"
        );
        assert!(log(&world, "t1", "stderr").ends_with("error\n"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn user_id_without_a_host_account_gets_its_groups_from_the_image() {
    let files = Files::default()
        .file("etc/passwd", b"app:x:41500:41501::/:\n41600:x:0:0::/:\n")
        .file("etc/group", b"app:x:41501:\nextra:x:41502:app\n");
    let image = TestImage::busybox().layer(files, Packing::Gzip);
    let Some((mut world, _images)) = world_of(&image, &["--switch-user=true"]).await else {
        return;
    };
    for (id, user, expected) in [
        ("t1", "41500", "41500 41501 41502\n"),
        ("t2", "41500:0", "41500 0\n"),
        ("t3", "41600", "41600 0\n"),
    ] {
        let mut command = command("touch $MESOS_SANDBOX/file && echo $(id -u) $(id -G)");
        command.user = Some(user.into());
        let task = task(id, &MESOS.replace("app", "custom"), command);
        assert_eq!(output(&mut world, task).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_layers_and_declared_volumes_work() {
    let add = || {
        Files::default()
            .file("data/seed", b"seed\n")
            .link("alias", "/srv")
    };
    let remove = Files::default()
        .file("data/.wh.seed", b"")
        .dir("srv", 0o755);
    let mut image = TestImage::busybox()
        .layer(add(), Packing::Gzip)
        .layer(remove, Packing::Gzip)
        .layer(add(), Packing::Gzip);
    image.config["Volumes"] = json!({"/data": {}, "cache/": {}, "/alias/db": {}, "/bin/sh": {}});
    for runtime in RUNTIMES {
        let Some((mut world, _images)) = world_of(&image, &[runtime]).await else {
            return;
        };
        let host = tempfile::tempdir().unwrap();
        let volume = format!("{}:/srv", host.path().display());
        let script = "set -e; cat /data/seed; touch /data/new /cache/new
            mkdir -p /alias/db; touch /alias/db/row";
        let parameters = [("read-only", "true"), ("volume", volume.as_str())];
        let task = docker("t1", "custom", &parameters, script);
        assert_eq!(output(&mut world, task).await, "seed\n");
        assert!(
            host.path().join("db/row").exists(),
            "a VOLUME hides the task's volume"
        );
        is_clean(world.work.path());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_login_is_read_from_the_sandbox() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let mut world = super::world_with(&[]).await;
    let registry = TestRegistry::start(Access::Password("alice".into(), "secret".into()));
    let name = registry.push("team/app:1", &TestImage::busybox());
    let login = json!({"username": "alice", "password": "secret"});
    let config = directory.path().join("login");
    fs::write(
        &config,
        json!({"auths": {registry.address(): login}}).to_string(),
    )
    .unwrap();
    let mut task = docker("t1", &name, &[], "echo pulled");
    task.command.as_mut().unwrap().uris = vec![Uri {
        value: config.display().to_string(),
        output_file: Some(".docker/config.json".into()),
        ..Uri::default()
    }];
    assert_eq!(output(&mut world, task).await, "pulled\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_signal_reaches_pid_1_and_programs_behind_wrappers_once() {
    let server = "#!/bin/sh\ntrap 'echo signal; stop=1' $1; echo ready
        until [ $stop ]; do sleep 0.1; done; sleep 0.5; echo drained";
    let files = Files::default()
        .program("server", server.as_bytes())
        .program("wrapper", b"#!/bin/sh\n\"$@\"\necho after");
    let image = TestImage::busybox().layer(files, Packing::Gzip);
    let Some((mut world, _images)) = world_of(&image, &[]).await else {
        return;
    };
    let manager = "trap 'sleep 0.3; echo forward; kill $!' TERM; /server TERM & wait; wait";
    let once = "ready\nsignal\ndrained\n";
    for (id, parameters, script, expected) in [
        (
            "manager",
            &[][..],
            manager,
            "ready\nforward\nsignal\ndrained\n",
        ),
        ("init", &[("init", "true")], "exec /server TERM", once),
        (
            "real-time",
            &[("stop-signal", "SIGRTMIN+3")],
            "exec /server 37",
            once,
        ),
        (
            "wrapped",
            &[("stop-signal", "SIGUSR1")],
            "exec /wrapper /wrapper /server USR1",
            "ready\nsignal\ndrained\nafter\nafter\n",
        ),
    ] {
        serve(
            &mut world,
            docker(id, "custom", parameters, script),
            "ready",
        )
        .await;
        assert_eq!(stop(&mut world, id).await, expected, "{id}");
    }
    let task = docker("unhandled", "custom", &[], "echo ready; exec sleep 1000");
    serve(&mut world, task, "ready").await;
    let began = Instant::now();
    kill(&world, "unhandled", 2);
    world
        .master
        .receive_state("unhandled", TaskState::TaskKilled)
        .await;
    assert!(began.elapsed() >= Duration::from_millis(1900));
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_are_rotated_and_can_be_read_across_files() {
    let flags = [
        "--container-log-max-size=16KB",
        "--container-log-max-files=3",
    ];
    let Some((mut world, _images)) = world_and(&flags).await else {
        return;
    };
    let all: String = (1..=20_000).map(|number| format!("{number}\n")).collect();
    let options = [("log-opt", "max-size=4k"), ("log-opt", "max-file=2")];
    for (task, size, files) in [
        (command_task("plain", "seq 20000"), 16 << 10, 3),
        (docker("options", "app", &options, "seq 20000"), 4 << 10, 2),
    ] {
        let id = task.task_id.value.clone();
        output(&mut world, task).await;
        let names = ["stdout.3", "stdout.2", "stdout.1", "stdout"];
        let kept = names.map(|name| log(&world, &id, name));
        assert_eq!(kept.iter().filter(|text| !text.is_empty()).count(), files);
        let most = size + "20000".len();
        assert!(kept.iter().all(|text| text.len() <= most) && all.ends_with(&kept.concat()));

        let path = sandbox(world.work.path(), &id).join("stdout");
        let url = format!("/files/download?rotated=true&path={}", path.display());
        let (mut offset, mut read) = (0, String::new());
        loop {
            let range = format!("bytes={offset}-{}", offset + 2999);
            let response = send("GET", world.agent.url(&url), &[("Range", &range)], "");
            if response.status() == 416 {
                break;
            }
            let range = response.headers()["Content-Range"].to_str().unwrap();
            offset = range
                .split(['-', '/'])
                .nth(1)
                .unwrap()
                .parse::<usize>()
                .unwrap()
                + 1;
            read += &wait_for(response.text());
        }
        assert!(offset == all.len() && read == kept.concat(), "{id}");
    }
}
