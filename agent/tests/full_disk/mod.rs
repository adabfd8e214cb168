//! Tests with a work directory on a small disk that tasks fill.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use caprock_model::job_task::list;
use caprock_model::{Confinement, Protection, job_runner};
use caprock_proto::caprock::session::{Launch, order::Order};
use caprock_proto::mesos::v1::command_info::Uri;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{FrameworkInfo, TaskState};
use rustix::process::Signal;

use super::{AgentProcess, FakeMaster, command_task, end_containers, text_of, until};

/// A small disk in a private mount namespace, which disappears with its holder process.
struct Disk {
    holder: Child,
    place: tempfile::TempDir,
}

impl Disk {
    fn new() -> Self {
        let place = tempfile::tempdir().unwrap();
        let script = "mount -t tmpfs -o size=96m none \"$0\" && echo yes > \"$0/mounted\" && \
                      exec sleep 1000";
        let holder = Command::new("unshare")
            .args(["--mount", "sh", "-c", script])
            .arg(place.path())
            .spawn()
            .unwrap();
        let disk = Self { holder, place };
        text_of(&disk.path().join("mounted"));
        disk
    }

    /// Returns the disk as this process can reach it.
    fn path(&self) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.holder.id()));
        root.join(self.place.path().strip_prefix("/").unwrap())
    }

    fn start_agent(&self, master: &FakeMaster, port: u16, flags: &[&str]) -> AgentProcess {
        self.start_agent_in(self.place.path(), master, port, flags)
    }

    fn start_agent_in(
        &self,
        work: &Path,
        master: &FakeMaster,
        port: u16,
        flags: &[&str],
    ) -> AgentProcess {
        let child = Command::new("nsenter")
            .arg(format!("--mount=/proc/{}/ns/mnt", self.holder.id()))
            .arg(env!("CARGO_BIN_EXE_agent-under-test"))
            .args(["agent", &master.address.to_string(), &port.to_string()])
            .arg(work)
            .args(flags)
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        AgentProcess { port, child }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        end_containers(self.place.path());
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

/// Writes until the disk is full.
fn fill(path: &Path) {
    let mut file = File::create(path).unwrap();
    for size in [1 << 20, 1 << 12, 1] {
        while file.write_all(&vec![1; size]).is_ok() {}
    }
    assert_eq!(
        file.write(&[1]).unwrap_err().kind(),
        io::ErrorKind::StorageFull
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_keeps_running_when_tasks_fill_its_disk() {
    if caprock_process::prerequisites::skip_without_root() {
        // Only root can mount.
        return;
    }
    let disk = Disk::new();
    let mut master = FakeMaster::start().await;
    let port = caprock_local_cluster::free_ports(1).unwrap()[0];
    let mut agent = disk.start_agent(&master, port, &[]);
    master.receive_attach().await;
    let reserve = fs::metadata(disk.path().join("disk-reserve")).unwrap();
    assert_eq!(reserve.len(), 16 << 20, "the reserve precedes any task");

    master.launch(command_task("t1", "dd if=/dev/zero of=big bs=64k; exit 7"));
    let update = master.receive_state("t1", TaskState::TaskFailed).await;
    assert_eq!(
        update.status.unwrap().message(),
        "Command exited with status 7"
    );
    let executors = disk.path().join("slaves/S0/frameworks/F0/executors");
    until("the sandbox that has filled the disk is gone", || {
        !executors.join("t1").exists()
    });
    master.launch(command_task("t2", "true"));
    master.receive_state("t2", TaskState::TaskFinished).await;

    // On a disk that is already full, the agent starts by using its reserve.
    agent.signal(Signal::KILL);
    agent.child.wait().unwrap();
    let filler = disk.path().join("filler");
    fill(&filler);
    agent = disk.start_agent(&master, port, &[]);
    master.receive_attach().await;
    fs::remove_file(filler).unwrap();
    master.launch(command_task("t3", "true"));
    master.receive_state("t3", TaskState::TaskFinished).await;
    drop(agent);
}

#[tokio::test(flavor = "multi_thread")]
async fn short_task_gets_its_run_directory_on_a_full_disk() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let mut master = FakeMaster::start().await;
    let port = caprock_local_cluster::free_ports(1).unwrap()[0];
    let _agent = disk.start_agent(&master, port, &[]);
    master.receive_attach().await;
    // The launcher is stopped, so that it needs the directory only when the disk is full.
    let script = format!(
        "kill -STOP $PPID; cd {}; cat /dev/zero > filler 2> /dev/null; kill -CONT $PPID
         sleep 0.3; rm filler",
        disk.place.path().display()
    );
    let mut task = command_task("t1", &script);
    list::add_task(&mut task, "t1");
    master.order(Order::Launch(Launch {
        framework: Some(FrameworkInfo {
            id: Some(job_runner::id(1).into()),
            name: job_runner::NAME.to_owned(),
            ..super::fake::framework()
        }),
        task: Some(task),
        launch_index: 7,
        new_executor: false,
        confinement: Some(Confinement::NONE.bits()),
    }));
    master.receive_state("t1", TaskState::TaskFinished).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn task_that_fills_the_disk_is_stopped_before_the_output_of_others_is_deleted() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let mut master = FakeMaster::start().await;
    let port = caprock_local_cluster::free_ports(1).unwrap()[0];
    let _agent = disk.start_agent(&master, port, &["--min-free-disk=50MB"]);
    master.receive_attach().await;
    master.launch(command_task("done", "head -c 5M /dev/zero > result"));
    master.receive_state("done", TaskState::TaskFinished).await;
    let executors = disk.path().join("slaves/S0/frameworks/F0/executors");
    let free = || free_on(&disk);
    let before = free();
    for (id, script) in [
        ("visible", "head -c 30M /dev/zero > big"),
        ("deleted", "exec 3> big; rm big; head -c 30M /dev/zero >&3"),
    ] {
        launch_limited(&master, id, script);
        let update = master.receive_state(id, TaskState::TaskFailed).await;
        let reason = update.status.unwrap().reason();
        assert_eq!(reason, Reason::ContainerLimitationDisk);
        until("its space is free", || free() + (2 << 20) > before);
        assert!(executors.join("done/runs/latest/result").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn launch_waits_for_a_full_disk_but_not_for_a_download_that_can_never_fit() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let (mut master, _agent) = beside_a_home(&disk).await;
    let source = tempfile::tempdir().unwrap();
    let launch = |master: &FakeMaster, id: &str, megabytes: usize| {
        let path = source.path().join(id);
        fs::write(&path, vec![1; megabytes << 20]).unwrap();
        let mut task = command_task(id, &format!("cmp {id} {}", path.display()));
        task.command.as_mut().unwrap().uris.push(Uri {
            value: path.display().to_string(),
            ..Uri::default()
        });
        master.launch(task);
    };
    let syslog = disk.path().join("home/syslog");
    fs::write(&syslog, vec![1; free_on(&disk) - (4 << 20)]).unwrap();
    launch(&master, "small", 24);
    let runs = disk
        .path()
        .join("work/slaves/S0/frameworks/F0/executors/small/runs");
    let latest = runs.join("latest");
    until("an attempt has failed", || {
        latest.is_symlink() && !latest.exists()
    });
    fs::remove_file(syslog).unwrap();
    master.receive_state("small", TaskState::TaskFinished).await;

    launch(&master, "large", 120);
    master.receive_state("large", TaskState::TaskFailed).await;
}

/// Starts an agent that needs 40 MB, and has its work directory beside a directory `home`.
async fn beside_a_home(disk: &Disk) -> (FakeMaster, AgentProcess) {
    fs::create_dir(disk.path().join("home")).unwrap();
    let mut master = FakeMaster::start().await;
    let port = caprock_local_cluster::free_ports(1).unwrap()[0];
    let flags = ["--min-free-disk=40MB", "--container-log-max-size=4MB"];
    let agent = disk.start_agent_in(&disk.place.path().join("work"), &master, port, &flags);
    master.receive_attach().await;
    (master, agent)
}

fn launch_limited(master: &FakeMaster, id: &str, script: &str) {
    let mut task = command_task(id, &format!("{script}; echo $$ > pid; exec sleep 1000"));
    // The files of a tmpfs count as memory.
    let memory = caprock_proto::mesos::v1::value::Scalar { value: 128.0 };
    task.limits.insert("mem".into(), memory);
    master.launch_confined(task, Confinement::from_iter([Protection::Limits]));
}

#[tokio::test(flavor = "multi_thread")]
async fn task_that_has_filled_the_disk_while_the_agent_was_down_is_stopped() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let (mut master, mut agent) = beside_a_home(&disk).await;
    let work = disk.path().join("work");
    let script = "until [ -e go ]; do sleep 0.1; done; head -c 40M /dev/zero > big";
    launch_limited(&master, "filler", script);
    launch_limited(&master, "idle", "head -c 12M /dev/zero > own");
    let (filler, idle) = (
        super::sandbox(&work, "filler"),
        super::sandbox(&work, "idle"),
    );
    let pid = text_of(&idle.join("pid"));
    master.receive_state("filler", TaskState::TaskRunning).await;
    agent.signal(Signal::KILL);
    agent.child.wait().unwrap();
    File::create(filler.join("go")).unwrap();
    text_of(&filler.join("pid"));

    let work = disk.place.path().join("work");
    let _agent = disk.start_agent_in(&work, &master, agent.port, &["--min-free-disk=40MB"]);
    master.receive_attach().await;
    let update = master.receive_state("filler", TaskState::TaskFailed).await;
    let reason = update.status.unwrap().reason();
    assert_eq!(reason, Reason::ContainerLimitationDisk);
    assert!(!super::has_exited(pid.trim()));
}

/// Returns the free bytes of a disk.
fn free_on(disk: &Disk) -> usize {
    let space = rustix::fs::statvfs(disk.path()).unwrap();
    usize::try_from(space.f_bavail * space.f_frsize).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_task_that_holds_the_disk_is_stopped_and_its_sandbox_goes_before_larger_results() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let mut master = FakeMaster::start().await;
    let port = caprock_local_cluster::free_ports(1).unwrap()[0];
    let _agent = disk.start_agent(&master, port, &["--min-free-disk=20MB"]);
    master.receive_attach().await;
    master.launch(command_task("done", "head -c 30M /dev/zero > result"));
    master.receive_state("done", TaskState::TaskFinished).await;
    let sandbox = |id| super::sandbox(&disk.path(), id);
    launch_limited(&master, "hoard", "head -c 22M /dev/zero > own");
    text_of(&sandbox("hoard").join("pid"));

    launch_limited(&master, "last", "head -c 12M /dev/zero > scratch");
    let update = master.receive_state("hoard", TaskState::TaskFailed).await;
    let reason = update.status.unwrap().reason();
    assert_eq!(reason, Reason::ContainerLimitationDisk);
    let pid = text_of(&sandbox("last").join("pid"));
    until("its space is free", || free_on(&disk) > 30 << 20);
    assert!(!super::has_exited(pid.trim()) && sandbox("done").join("result").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_and_results_stay_if_deleting_them_would_not_end_the_shortage() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let (mut master, _agent) = beside_a_home(&disk).await;
    let sandbox = |id| super::sandbox(&disk.path().join("work"), id);
    master.launch(command_task("done", "head -c 2M /dev/zero > result"));
    master.receive_state("done", TaskState::TaskFinished).await;
    launch_limited(&master, "quiet", "head -c 2M /dev/zero");
    let script = "until [ -e go ]; do sleep 0.1; done; \
                  while :; do head -c 1M /dev/zero >> big; sleep 0.5; done";
    launch_limited(&master, "writer", script);
    master.receive_state("writer", TaskState::TaskRunning).await;
    let pid = text_of(&sandbox("quiet").join("pid"));
    let logged = || fs::metadata(sandbox("quiet").join("stdout")).unwrap().len();
    until("it has logged", || logged() == 2 << 20);

    let excess = free_on(&disk) - (20 << 20);
    fs::write(disk.path().join("home/syslog"), vec![1; excess]).unwrap();
    File::create(sandbox("writer").join("go")).unwrap();
    master.receive_state("writer", TaskState::TaskFailed).await;
    until("its space is free", || free_on(&disk) > 18 << 20);
    assert!(!super::has_exited(pid.trim()) && sandbox("done").join("result").exists());
    assert_eq!(logged(), 2 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_current_log_is_emptied_and_its_task_keeps_logging() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let mut master = FakeMaster::start().await;
    let port = caprock_local_cluster::free_ports(1).unwrap()[0];
    let _agent = disk.start_agent(&master, port, &["--min-free-disk=40MB"]);
    master.receive_attach().await;
    let script = "echo quiet >&2; head -c 30M /dev/zero; \
                  until [ -e go ]; do sleep 0.1; done; echo later";
    launch_limited(&master, "web", script);
    master.receive_state("web", TaskState::TaskRunning).await;
    let sandbox = super::sandbox(&disk.path(), "web");
    let size = || fs::metadata(sandbox.join("stdout")).unwrap().len();
    until("it has logged", || size() == 30 << 20);

    let excess = free_on(&disk) - (30 << 20);
    fs::write(disk.path().join("backup"), vec![1; excess]).unwrap();
    until("the log is emptied", || (1..1000).contains(&size()));
    assert!(text_of(&sandbox.join("stdout")).contains("output was deleted"));
    assert_eq!(text_of(&sandbox.join("stderr")).trim(), "quiet");
    File::create(sandbox.join("go")).unwrap();
    text_of(&sandbox.join("pid"));
    until("it has logged again", || {
        text_of(&sandbox.join("stdout")).ends_with("later")
    });
    let index = text_of(&sandbox.join(".stdout.index"));
    let start: u64 = index.split_once(' ').unwrap().1.parse().unwrap();
    assert_eq!(start + size(), (30 << 20) + 6, "offsets keep growing");
}

#[tokio::test(flavor = "multi_thread")]
async fn rotated_logs_are_deleted_and_their_task_keeps_running() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let (master, _agent) = beside_a_home(&disk).await;
    launch_limited(&master, "web", "echo own > stderr.1; head -c 17M /dev/zero");
    let sandbox = super::sandbox(&disk.path().join("work"), "web");
    let pid = text_of(&sandbox.join("pid"));
    let excess = free_on(&disk) - (39 << 20);
    assert!(sandbox.join("stdout.4").exists());
    fs::write(disk.path().join("home/backup"), vec![1; excess]).unwrap();
    until("the oldest logs are deleted", || {
        (2..=4).all(|it| !sandbox.join(format!("stdout.{it}")).exists())
    });
    assert!(sandbox.join("stdout.1").exists() && sandbox.join("stderr.1").exists());
    assert!(!super::has_exited(pid.trim()));
}

/// Idle pods were evicted for one that wrote to a directory of the host (kubernetes#127548).
#[tokio::test(flavor = "multi_thread")]
async fn files_outside_the_work_directory_count_for_no_task() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let (master, _agent) = beside_a_home(&disk).await;
    let log = disk.place.path().join("home/log").display().to_string();
    let script = format!(
        "exec 3>>{log}; head -c 41M /dev/zero >&3; \
         for i in $(seq 25); do head -c 1M /dev/zero >&3; sleep 0.2; done"
    );
    launch_limited(&master, "script", &script);
    let pid = text_of(&super::sandbox(&disk.path().join("work"), "script").join("pid"));
    assert!(!super::has_exited(pid.trim()));
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_file_counts_for_the_session_that_writes_it_and_not_for_a_reader() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let (mut master, agent) = beside_a_home(&disk).await;
    let pid_of = |id| text_of(&super::sandbox(&disk.path().join("work"), id).join("pid"));
    launch_limited(&master, "writer", "true");
    master.receive_state("writer", TaskState::TaskRunning).await;
    let container = super::get_json(&agent.url("/containers"))[0]["container_id"].clone();
    let (log, home) = (disk.path().join("home/log"), disk.place.path().join("home"));
    fs::write(&log, vec![1; 8 << 20]).unwrap();
    std::os::unix::fs::chown(&log, Some(1), None).unwrap();
    launch_limited(
        &master,
        "reader",
        &format!("exec 3< {}/log", home.display()),
    );
    let reader = pid_of("reader");
    fs::remove_file(log).unwrap();
    let used_by = |task: &str| {
        let usage = super::get_json(&agent.url("/disk"));
        let mut entries = usage["entries"].as_array().unwrap().iter();
        let entry = entries.find(|it| it["name"] == task);
        entry.unwrap()["bytes"].as_u64().unwrap()
    };
    let script = "exec 3> big; rm big; head -c 4M /dev/zero >&3; echo yes > written; sleep 1000";
    let command = format!(r#""command":{{"value":"{script}"}}"#);
    let _session = super::open_session(&agent, container.as_str().unwrap(), "s1", &command);
    text_of(&super::sandbox(&disk.path().join("work"), "writer").join("written"));
    assert!(used_by("writer") >= 4 << 20 && used_by("reader") < 1 << 20);
    assert!(!super::has_exited(reader.trim()));
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_learns_why_a_log_is_gone_although_a_mount_keeps_its_sandbox() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let mut master = FakeMaster::start().await;
    let port = caprock_local_cluster::free_ports(1).unwrap()[0];
    let agent = disk.start_agent(&master, port, &["--gc-delay=100ms"]);
    master.receive_attach().await;
    master.launch(command_task("t1", "mkdir share; mount -t tmpfs none share"));
    master.receive_state("t1", TaskState::TaskFinished).await;
    let sandbox = super::sandbox(&disk.path(), "t1");
    until("the log is deleted", || !sandbox.join("stdout").exists());
    assert!(sandbox.join("share").exists());
    let url = agent.url("/files/read?path=/frameworks/F0/executors/t1/runs/latest/stdout");
    let (status, text) = super::request("GET", &url, None, "");
    assert!(status == 404 && text.contains("--gc-delay"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn largest_sandbox_is_removed_for_a_low_disk_and_its_reader_learns_why() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let disk = Disk::new();
    let mut master = FakeMaster::start().await;
    let port = caprock_local_cluster::free_ports(1).unwrap()[0];
    let agent = disk.start_agent(&master, port, &["--min-free-disk=28MB"]);
    master.receive_attach().await;
    for (id, script) in [("small", "true"), ("large", "head -c 25M /dev/zero > big")] {
        master.launch(command_task(id, script));
        master.receive_state(id, TaskState::TaskFinished).await;
    }
    let executors = disk.path().join("slaves/S0/frameworks/F0/executors");
    assert!(executors.join("large").exists());

    let space = rustix::fs::statvfs(disk.path()).unwrap();
    let excess = usize::try_from(space.f_bavail * space.f_frsize).unwrap() - (24 << 20);
    fs::write(disk.path().join("filler"), vec![1; excess]).unwrap();
    until("the largest sandbox is removed", || {
        !executors.join("large").exists()
    });
    master.launch(command_task("last", "true"));
    master.receive_state("last", TaskState::TaskFinished).await;
    assert!(executors.join("small").exists());
    let url = agent.url("/files/read?path=/frameworks/F0/executors/large/runs/latest/stdout");
    let (status, text) = super::request("GET", &url, None, "");
    assert!(status == 404 && text.contains("too full"), "{text}");
}
