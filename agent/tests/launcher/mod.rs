//! Tests of the launcher with real processes. They check the files that it writes, and that it
//! leaves no process running.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use caprock_agent::launcher::{CHECK, FORK_SERVER, Order, SESSION, Work};
use procfs::FromRead;
use procfs::process::{Stat, Status};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process};
use serde_json::json;
use tempfile::TempDir;

const DEADLINE: Duration = Duration::from_secs(20);

struct Run {
    dir: TempDir,
    server: Child,
    /// The agent's end of the socket for orders.
    orders: Option<OwnedFd>,
    reply: BufReader<UnixStream>,
    /// The launcher's reply to the agent.
    answer: String,
}

/// Returns `caprock launch` with ignored signals, as under `nohup caprock agent &`.
fn launch(mode: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", r#"trap '' HUP INT QUIT ALRM; exec "$@""#, "sh"]);
    command.args([env!("CARGO_BIN_EXE_agent-under-test"), "launch", mode]);
    command
}

/// Runs a shell command under a launcher.
fn run(script: &str) -> Run {
    run_spec(&json!(["sh", "-c", script]), "/bin/sh")
}

fn run_spec(arguments: &serde_json::Value, program: &str) -> Run {
    run_as(arguments, program, &serde_json::Value::Null)
}

fn run_as(arguments: &serde_json::Value, program: &str, account: &serde_json::Value) -> Run {
    run_with(arguments, program, |spec| spec["account"] = account.clone())
}

fn run_with(
    arguments: &serde_json::Value,
    program: &str,
    change: impl FnOnce(&mut serde_json::Value),
) -> Run {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let spec = dir.path().join("spec.json");
    let mut text = json!({
        "program": program,
        "arguments": arguments,
        "environment": [["PATH", "/usr/bin:/bin"], ["GREETING", "hello"]],
        "directory": dir.path(),
        "account": null,
        "launcher_arguments": ["launch"],
    });
    change(&mut text);
    fs::write(&spec, text.to_string()).unwrap();
    let (orders, server) = Order::channel().unwrap();
    let server = launch(FORK_SERVER).stdin(server).spawn().unwrap();
    let (reply, theirs) = UnixStream::pair().unwrap();
    let output = fs::File::create(dir.path().join("stdout")).unwrap();
    let order = Order {
        reply: theirs.into(),
        work: Work::Container {
            spec_path: spec,
            stdout: output.try_clone().unwrap().into(),
            stderr: output.into(),
        },
    };
    order.send(&orders).unwrap();
    drop(order);
    reply.set_read_timeout(Some(DEADLINE)).unwrap();
    let (mut reply, mut answer) = (BufReader::new(reply), String::new());
    reply.read_line(&mut answer).unwrap();
    Run {
        dir,
        server,
        orders: Some(orders),
        reply,
        answer: answer.trim().to_string(),
    }
}

impl Run {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command_pid(&self) -> Pid {
        assert!(self.answer.starts_with("started "), "{}", self.answer);
        let (_, pid) = self.answer.rsplit_once(' ').unwrap();
        Pid::from_raw(pid.parse().unwrap()).unwrap()
    }

    /// Waits until the launcher has exited.
    fn wait(&mut self) {
        self.reply.read_to_end(&mut Vec::new()).unwrap();
    }

    /// Waits for the launcher and returns the raw status that it wrote.
    fn status(&mut self) -> i32 {
        self.wait();
        fs::read_to_string(self.path("status"))
            .unwrap()
            .trim()
            .parse()
            .unwrap()
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < DEADLINE, "not in time: {what}");
        std::thread::yield_now();
    }
}

/// Reads the PID that a script has written. It is complete when it ends in a newline.
fn pid_in(path: &Path) -> Pid {
    let mut pid = None;
    until("the script writes a pid", || {
        let text = fs::read_to_string(path).unwrap_or_default();
        pid = text
            .strip_suffix('\n')
            .and_then(|text| text.trim().parse().ok());
        pid.is_some()
    });
    Pid::from_raw(pid.unwrap()).unwrap()
}

/// Returns whether the process is gone or a zombie.
fn has_exited(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid()));
    match stat {
        Err(_) => true,
        Ok(stat) => stat
            .rsplit(')')
            .next()
            .is_some_and(|rest| rest.trim().starts_with(['Z', 'X'])),
    }
}

#[test]
fn exit_code_is_recorded() {
    assert_eq!(run("exit 0").status(), 0);
    assert_eq!(run("exit 7").status(), 7 << 8);
}

#[test]
fn the_command_gets_its_environment_and_directory_only() {
    let mut done = run("echo $GREETING; pwd; env | wc -l");
    assert_eq!(done.status(), 0);
    let text = done.text("stdout");
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[0], "hello");
    assert_eq!(Path::new(lines[1]), done.dir.path().canonicalize().unwrap());
    // The environment has PATH and GREETING. The shell adds PWD, and may add OLDPWD, SHLVL and `_`.
    assert!(lines[2].trim().parse::<u32>().unwrap() <= 6, "{text}");
}

#[test]
fn terminating_signal_is_recorded() {
    let mut running = run("echo $$ > ready; sleep 1000 & wait");
    let command = pid_in(&running.path("ready"));
    assert_eq!(command, running.command_pid());
    kill_process_group(command, Signal::TERM).unwrap();
    assert_eq!(running.status(), Signal::TERM.as_raw());
}

#[test]
fn the_command_has_a_process_group_of_its_own() {
    let mut running = run("sleep 1000 & echo $! > child; wait");
    let child = pid_in(&running.path("child"));
    let group = rustix::process::getpgid(Some(child)).unwrap();
    assert_eq!(group, running.command_pid());
    assert_ne!(rustix::process::getpgid(None).unwrap(), group);
    kill_process_group(group, Signal::KILL).unwrap();
    assert_eq!(running.status(), Signal::KILL.as_raw());
    until("the child is gone", || has_exited(child));
}

#[test]
fn leftover_processes_are_killed() {
    // The process has its own session and ignores SIGTERM, so it is found only because the launcher
    // adopts orphans.
    let script = "setsid sh -c 'trap \"\" TERM; echo $$ > stray; exec sleep 1000' & \
                  while ! test -s stray; do :; done; exit 3";
    let mut running = run(script);
    assert_eq!(running.status(), 3 << 8);
    let stray = pid_in(&running.path("stray"));
    until("the stray process is gone", || has_exited(stray));
}

#[test]
fn other_processes_may_clean_up_during_the_grace_period() {
    let script = "sh -c 'trap \"echo bye > bye; exit\" TERM; echo $$ > stray; \
                  while :; do sleep 0.01; done' & while ! test -e go; do :; done";
    let mut running = run(script);
    let stray = pid_in(&running.path("stray"));
    fs::write(running.path("grace"), "when the command ends").unwrap();
    fs::write(running.path("go"), "").unwrap();
    assert_eq!(running.status(), 0);
    assert!(has_exited(stray));
    assert_eq!(running.text("bye"), "bye\n");
    assert!(!running.path("processes").exists());
}

#[test]
fn rlimits_apply_to_the_command() {
    let limit = |soft| json!([{"name": "RLMT_NOFILE", "soft": soft, "hard": 99}]);
    let mut done = run_with(
        &json!(["sh", "-c", "ulimit -n; ulimit -Hn"]),
        "/bin/sh",
        |spec| {
            spec["rlimits"] = limit(77);
        },
    );
    assert_eq!(
        (done.status(), done.text("stdout").as_str()),
        (0, "77\n99\n")
    );
}

#[test]
fn a_program_that_cannot_start_is_reported() {
    let mut failed = run_spec(&json!(["no-such-program"]), "no-such-program");
    assert!(
        failed
            .answer
            .starts_with("error Failed to execute 'no-such-program'")
    );
    failed.wait();
    assert!(!failed.path("status").exists());
}

#[test]
fn a_program_is_found_in_the_path_and_in_the_sandbox() {
    let mut done = run_spec(&json!(["printf", "%s", "one"]), "printf");
    assert_eq!((done.status(), done.text("stdout").as_str()), (0, "one"));
    let mut failed = run_spec(&json!(["./tool"]), "./tool");
    assert!(failed.answer.starts_with("error "), "{}", failed.answer);
    failed.wait();
}

#[test]
fn the_status_survives_the_death_of_the_agent() {
    let mut running = run("while ! test -e go; do sleep 0.01; done; exit 5");
    running.orders = None;
    until("the fork server exits", || {
        running.server.try_wait().unwrap().is_some()
    });
    test_kill_process(running.command_pid()).expect("the command keeps running");
    fs::write(running.path("go"), "").unwrap();
    assert_eq!(running.status(), 5 << 8);
}

#[test]
fn switch_to_another_user_is_permanent() {
    if caprock_process::prerequisites::skip_without_root() {
        // Only root can switch users.
        return;
    }
    let script = "id -u; id -g; id -G; touch mine 2>/dev/null && echo wrote; \
                  cat spec.json >/dev/null 2>&1 && echo read; exit 6";
    for (groups, shown) in [(json!([65533, 7]), "65533 7"), (json!([65533]), "65533")] {
        let account = json!({"uid": 65534, "gid": 65533, "groups": groups});
        let mut done = run_as(&json!(["sh", "-c", script]), "/bin/sh", &account);
        assert_eq!(done.status(), 6 << 8);
        // The spec file in this test is world-readable, unlike one that an agent writes.
        let expected = format!("65534\n65533\n{shown}\nread\n");
        assert_eq!(done.text("stdout"), expected);
    }
}

#[test]
fn another_user_starts_in_a_sandbox_below_a_private_directory() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let private = tempfile::tempdir().unwrap();
    fs::set_permissions(private.path(), fs::Permissions::from_mode(0o700)).unwrap();
    let sandbox = private.path().join("sandbox");
    fs::create_dir(&sandbox).unwrap();
    fs::write(sandbox.join("run"), "#!/bin/sh\nid -u").unwrap();
    fs::set_permissions(sandbox.join("run"), fs::Permissions::from_mode(0o755)).unwrap();
    // A user with several groups is started through a second stage.
    for groups in [json!([65534]), json!([1, 65534])] {
        let mut run = run_with(&json!(["run"]), "./run", |spec| {
            spec["directory"] = json!(sandbox);
            spec["account"] = json!({"uid": 65534, "gid": 65534, "groups": groups});
        });
        run.wait();
        let output = fs::read_to_string(run.dir.path().join("stdout")).unwrap();
        assert_eq!(output, "65534\n", "{}", run.answer);
    }
}

#[test]
fn command_does_not_inherit_ignored_signals() {
    for (name, signal) in [
        ("HUP", Signal::HUP),
        ("INT", Signal::INT),
        ("QUIT", Signal::QUIT),
        ("ALRM", Signal::ALARM),
    ] {
        let mut run = run(&format!("ulimit -c 0; kill -{name} $$"));
        assert_eq!(run.status() & 0x7f, signal.as_raw(), "{name}");
    }
}

#[test]
fn checks_and_sessions_do_not_inherit_ignored_signals() {
    let run = run("kill -HUP $$");
    let spec = run.path("spec.json");
    let check = launch(CHECK).stdin(fs::File::open(&spec).unwrap()).status();
    let session = launch(SESSION).arg(&spec).stdin(Stdio::null()).status();
    let signals = [check, session].map(|status| status.unwrap().signal());
    assert_eq!(signals, [Some(Signal::HUP.as_raw()); 2]);
}

/// Returns the signal mask, the ignored signals, the number of CPUs and the priority from the
/// output of `cat /proc/self/stat /proc/self/status`.
fn attributes(output: &str) -> (u64, u64, u32, i64) {
    let (stat, status) = output.split_once('\n').unwrap();
    let stat = Stat::from_read(stat.as_bytes()).unwrap();
    let status = Status::from_read(status.as_bytes()).unwrap();
    let cpus = status
        .cpus_allowed
        .unwrap()
        .into_iter()
        .map(u32::count_ones);
    // glibc leaves its two internal signals ignored.
    let ignored = status.sigign & !(0b11 << 31);
    (status.sigblk, ignored, cpus.sum(), stat.nice)
}

#[test]
fn commands_inherit_no_signal_mask_affinity_or_raised_priority() {
    let mut done = run_spec(
        &json!(["cat", "/proc/self/stat", "/proc/self/status"]),
        "cat",
    );
    assert_eq!(done.status(), 0);
    let (.., cpus, nice) = attributes(&done.text("stdout"));
    assert!(cpus >= rustix::thread::sched_getaffinity(None).unwrap().count());
    let spec = done.path("spec.json");
    for mode in [CHECK, SESSION] {
        let mut command = Command::new("taskset");
        command.args(["--cpu-list", &rustix::thread::sched_getcpu().to_string()]);
        // Without root, this only prints a warning.
        command.args(["nice", &format!("--adjustment={}", -1 - nice)]);
        command.args(["env", "--block-signal=TERM,USR1", "--ignore-signal=RTMAX"]);
        command.args([env!("CARGO_BIN_EXE_agent-under-test"), "launch", mode]);
        command.args((mode == SESSION).then_some(&spec));
        let output = command
            .stdin(fs::File::open(&spec).unwrap())
            .output()
            .unwrap();
        let found = attributes(&String::from_utf8(output.stdout).unwrap());
        assert_eq!((found.0, found.1, found.2), (0, 0, cpus), "{mode}");
        assert!(found.3 >= 0, "{mode}: {found:?}");
    }
}

#[test]
fn server_of_a_shell_may_save_its_data_when_all_processes_get_sigterm() {
    let script = "sh -c 'trap \"until test -e go; do sleep 0.01; done; echo saved; exit\" TERM; \
                  echo $$ > server; while :; do sleep 0.01; done' 2>/dev/null; true";
    let mut running = run(script);
    pid_in(&running.path("server"));
    let launcher = running.answer.split(' ').nth(1).unwrap().parse().unwrap();
    rustix::process::kill_process(Pid::from_raw(launcher).unwrap(), Signal::TERM).unwrap();
    kill_process_group(running.command_pid(), Signal::TERM).unwrap();
    until("the shell's exit starts a grace period", || {
        running.path("grace").exists()
    });
    fs::write(running.path("go"), "").unwrap();
    running.wait();
    assert_eq!(running.text("stdout"), "saved\n");
    assert_eq!(running.text("status").trim(), "15 sigterm");
}
