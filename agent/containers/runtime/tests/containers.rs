//! Tests what programs in containers can see and do, with real runtimes.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod machine;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::process::Stdio;

use caprock_runtime::{ExecRequest, Mount, WindowSize, console};
use machine::{Ended, with_each_runtime};
use rustix::process::{Signal, kill_process};

const MESOS: &str = r#"{"type":"MESOS","mesos":{}}"#;

fn docker(parameters: &[(&str, &str)]) -> String {
    let parameters: Vec<String> = parameters
        .iter()
        .map(|(key, value)| format!(r#"{{"key":{key:?},"value":{value:?}}}"#))
        .collect();
    let parameters = parameters.join(",");
    format!(r#"{{"type":"DOCKER","docker":{{"image":"a","parameters":[{parameters}]}}}}"#)
}

#[test]
fn exit_status_is_reported_exactly() {
    with_each_runtime(|machine| {
        let ended = machine.container(MESOS, "exit 7").wait();
        assert_eq!(ended, Ended::Code(7));
        let running = machine.container(MESOS, "touch ready; sleep 600");
        running.wait_for("ready");
        running.kill();
        assert_eq!(running.wait(), Ended::Signal(9));
    });
}

#[test]
fn failed_start_reports_the_cause() {
    with_each_runtime(|machine| {
        let info = docker(&[("entrypoint", "/bin/absent")]);
        let error = machine
            .try_container(&info, "", |_| {})
            .unwrap_err()
            .to_string();
        assert!(error.contains("value"), "{error}");
        let error = machine
            .try_container(&info, "x", |_| {})
            .unwrap_err()
            .to_string();
        assert!(error.contains("/bin/absent"), "{error}");
        let info = docker(&[("user", "mallory")]);
        let error = machine
            .try_container(&info, "x", |_| {})
            .unwrap_err()
            .to_string();
        assert!(error.contains("no user 'mallory'"), "{error}");
        let info = docker(&[("ulimit", "nofile=9999999999")]);
        let error = machine
            .try_container(&info, "x", |_| {})
            .unwrap_err()
            .to_string();
        assert!(error.contains("RLIMIT_NOFILE"), "{error}");
    });
}

#[test]
fn default_container_cannot_change_the_host() {
    with_each_runtime(|machine| {
        for info in [MESOS, &docker(&[])] {
            let script = "grep -E 'CapEff|Seccomp:' /proc/self/status
                mknod /tmp/mem c 1 1 && (head -c1 /tmp/mem || echo no memory)
                wc -c < /proc/interrupts
                echo 1 > /proc/sys/kernel/panic || echo no setting
                mount -t tmpfs none /tmp || echo no mount
                ls /dev; hostname";
            let output = machine.output(info, script);
            assert!(output.contains("CapEff:\t00000000a80425fb"), "{output}");
            assert!(output.contains("Seccomp:\t2"), "{output}");
            for refused in ["no memory", "\n0\n", "no setting", "no mount"] {
                assert!(output.contains(refused), "{refused}: {output}");
            }
            assert!(
                output.contains("\nnull\n") && !output.contains("\nvda"),
                "{output}"
            );
        }
        let devices = "cat /sys/fs/cgroup/devices/devices.list 2>/dev/null || echo v2";
        let rules = machine.output(MESOS, devices);
        assert!(!rules.contains("a *:*"), "{rules}");
    });
}

#[test]
fn requested_privileges_are_granted() {
    with_each_runtime(|machine| {
        let info = docker(&[("privileged", "")]);
        let output = machine.output(&info, "mount -t tmpfs none /tmp && ls /dev && echo well");
        assert!(
            output.contains("kmsg") && output.contains("well"),
            "{output}"
        );
        let info = docker(&[
            ("cap-add", "SYS_ADMIN"),
            ("device", "/dev/full:/dev/brim"),
            ("security-opt", "no-new-privileges"),
        ]);
        let script =
            "mount -t tmpfs none /tmp && ls /dev/brim && grep NoNewPrivs /proc/self/status";
        let output = machine.output(&info, script);
        assert!(output.contains("NoNewPrivs:\t1"), "{output}");
    });
}

#[test]
fn docker_options_take_effect() {
    with_each_runtime(|machine| {
        let info = docker(&[
            ("user", "web"),
            ("group-add", "video"),
            ("workdir", "/tmp"),
            ("env", "LEVEL=3"),
            ("ulimit", "nofile=100:200"),
            ("shm-size", "8m"),
            ("sysctl", "kernel.msgmax=9000"),
            ("domainname", "example.com"),
            ("tmpfs", "/run:size=1m"),
            ("oom-score-adj", "500"),
            ("pids-limit", "50"),
            ("read-only", "true"),
            ("label", "a=b"),
        ]);
        let script = "id; pwd; echo $LEVEL; ulimit -n; ulimit -Hn; df -k /dev/shm | tail -n1
            cat /proc/sys/kernel/msgmax /proc/sys/kernel/domainname /proc/self/oom_score_adj
            df -k /run | tail -n1; touch /x || echo read only; touch $MESOS_SANDBOX/y";
        let output = machine.output(&info, script);
        let groups = "uid=33(web) gid=34(web) groups=29(audio),34(web),44(video)";
        for expected in [
            groups,
            "\n/tmp\n3\n100\n200\n",
            " 8192 ",
            "\n9000\nexample.com\n500\n",
            " 1024 ",
            "read only",
        ] {
            assert!(output.contains(expected), "{expected}: {output}");
        }
    });
}

#[test]
fn init_process_forwards_signals() {
    with_each_runtime(|machine| {
        let script = "touch $MESOS_SANDBOX/ready; exec sleep 600";
        let running = machine.container(&docker(&[("init", "")]), script);
        running.wait_for("ready");
        // Without an init, PID 1 would ignore this signal.
        kill_process(running.pid, Signal::TERM).unwrap();
        assert_eq!(running.wait(), Ended::Code(143));
    });
}

#[test]
fn many_layers_and_volumes_are_mounted() {
    with_each_runtime(|machine| {
        (0..60).for_each(|_| machine.add_layer());
        let dir = machine.path().join("volume");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("file"), "kept").unwrap();
        let mount = |target: &str, read_only| Mount {
            source: dir.clone(),
            target: target.into(),
            read_only,
            ..Mount::default()
        };
        let image = |target: &str, read_only| Mount {
            layers: machine.layers.clone(),
            target: target.into(),
            read_only,
            ..Mount::default()
        };
        let script = "cat /level /in-20 /data/file inner/file /some/where/file
            (echo x > /data/file) 2>/dev/null || echo kept; echo new > inner/other
            echo own > /image/level; cat /image/level /image/in-20 /closed/level
            (echo x > /closed/level) 2>/dev/null || echo closed";
        let script = format!("exec > out; {script}");
        let running = machine.try_container(MESOS, &script, |resolved| {
            let file = Mount {
                source: dir.join("file"),
                ..mount("/some/where/file", true)
            };
            resolved.mounts = vec![mount("/data", true), mount("inner", false), file];
            let images = [image("/image", false), image("/closed", true)];
            resolved.mounts.extend(images);
        });
        let running = running.unwrap();
        let sandbox = running.sandbox.clone();
        assert_eq!(running.wait(), Ended::Code(0));
        let output = fs::read_to_string(sandbox.join("out")).unwrap();
        assert_eq!(output, "6020keptkeptkeptkept\nown\n2060closed\n");
        assert!(dir.join("other").exists());
        // Writes to the root filesystem do not change the image.
        let script = "touch /written";
        machine.container(MESOS, script).wait();
        assert!(!machine.layers[0].join("written").exists());
    });
}

#[test]
fn container_without_an_image_uses_the_hosts_root() {
    with_each_runtime(|machine| {
        let info = r#"{"type":"MESOS","hostname":"web"}"#;
        let script = "hostname; pwd; test -e /etc/debian_version && ls /dev; echo $$";
        let running = machine.container(info, &format!("exec > out; {script}"));
        let sandbox = running.sandbox.clone();
        assert_eq!(running.wait(), Ended::Code(0));
        let output = fs::read_to_string(sandbox.join("out")).unwrap();
        let expected = format!("web\n{}\n", sandbox.display());
        assert!(
            output.starts_with(&expected) && output.ends_with("\n1\n"),
            "{output}"
        );
        assert!(!output.contains("\nvda"), "{output}");
        let absent = machine.try_container(info, "x", |resolved| {
            resolved.mounts = vec![Mount {
                source: "/tmp".into(),
                target: "/no-such-folder".into(),
                ..Mount::default()
            }];
        });
        let error = absent.unwrap_err().to_string();
        assert!(error.contains("/no-such-folder"), "{error}");
        assert!(!std::path::Path::new("/no-such-folder").exists());
        // The runtime's changes to '/dev' must not reach the host.
        assert!(!fs::symlink_metadata("/dev/ptmx").unwrap().is_symlink());
    });
}

#[test]
fn exec_runs_a_command_in_the_container() {
    with_each_runtime(|machine| {
        let running = machine.container(MESOS, "echo here > /tmp/mine; touch ready; sleep 600");
        running.wait_for("ready");
        let request = |script: &str| ExecRequest {
            args: ["sh", "-c", script].map(String::from).into(),
            environment: vec![("LEVEL".into(), "4".into())],
            dir: machine.path().into(),
            ..ExecRequest::default()
        };
        let script = "(cat /tmp/mine; echo $LEVEL; pwd) > out; exit 3";
        let pid = running
            .bundle
            .exec(&request(script), Stdio::null())
            .unwrap();
        assert_eq!(machine::wait_for(pid), Ended::Code(3));
        assert_eq!(running.wait_for("out"), "here\n4\n/mnt/mesos/sandbox\n");
        assert!(!machine.path().join("process.json").exists());
        let absent = ExecRequest {
            args: vec!["/bin/absent".into()],
            ..request("")
        };
        let error = running
            .bundle
            .exec(&absent, Stdio::null())
            .unwrap_err()
            .to_string();
        assert!(error.contains("/bin/absent"), "{error}");
        running.kill();
        running.wait();
    });
}

#[test]
fn exec_can_have_a_terminal() {
    with_each_runtime(|machine| {
        let running = machine.container(MESOS, "touch ready; sleep 600");
        running.wait_for("ready");
        let dir = machine.path().join("c".repeat(100));
        fs::create_dir_all(&dir).unwrap();
        let listener = console::listen(&dir).unwrap();
        let script = "read word; stty size; kill -USR1 $$";
        let request = ExecRequest {
            args: ["sh", "-c", script].map(String::from).into(),
            terminal: Some(WindowSize {
                rows: 20,
                columns: 70,
            }),
            dir,
            ..ExecRequest::default()
        };
        let pid = running.bundle.exec(&request, Stdio::null()).unwrap();
        let mut terminal = File::from(console::receive(&listener.accept().unwrap().0).unwrap());
        let size = WindowSize {
            rows: 40,
            columns: 80,
        };
        console::resize(&terminal, size).unwrap();
        terminal.write_all(b"go\n").unwrap();
        let output = read_terminal(terminal);
        assert!(output.ends_with("go\r\n40 80\r\n"), "{output}");
        assert_eq!(machine::wait_for(pid), Ended::Signal(10));
        running.kill();
        running.wait();
    });
}

/// Reads a terminal until its last process exits, which makes reading fail.
fn read_terminal(mut terminal: File) -> String {
    let mut output = Vec::new();
    let mut piece = [0; 256];
    while let Ok(length @ 1..) = terminal.read(&mut piece) {
        output.extend_from_slice(&piece[..length]);
    }
    String::from_utf8(output).unwrap()
}

#[test]
fn terminal_has_the_requested_size() {
    with_each_runtime(|machine| {
        let info = r#"{"type":"MESOS","mesos":{},
                       "tty_info":{"window_size":{"rows":30,"columns":90}}}"#;
        let mut running = machine.container(info, "test -t 0 && stty size; echo $TERM");
        let terminal = File::from(running.terminal.take().unwrap());
        assert_eq!(read_terminal(terminal), "30 90\r\nxterm\r\n");
        assert_eq!(running.wait(), Ended::Code(0));
    });
}
