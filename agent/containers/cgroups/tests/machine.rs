//! Tests with real processes in this host's hierarchies. They are skipped, with the reason, if
//! cgroups are unavailable. `script/suites/cgroup2` runs them with v2.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use caprock_cgroups::{
    Cgroup, Controller, Hierarchies, Kept, LAUNCHERS, Limits, Orphans, UNLIMITED,
};
use rustix::process::Signal;
use rustix::thread::CpuSet;

/// A timeout that is generous even for an emulated machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A script that fills its cgroup with processes, and replaces those that are killed. A shell exits
/// when a fork fails, unless `command` catches the error.
const KEEP_FORKING: &str = "trap '' TERM; while :; do command eval 'sleep 100 &'; done";

/// A cgroup whose processes are killed when the test ends.
struct Group {
    group: Cgroup,
    children: Vec<Child>,
}

impl Group {
    /// Returns `None` if this process cannot create cgroups.
    fn new(name: &str) -> Option<Self> {
        let path = format!("caprock-test-{}-{name}", std::process::id());
        let made = Hierarchies::detect().and_then(|hierarchies| {
            let group = hierarchies.group(path);
            group.create().map(|()| group)
        });
        match made {
            Ok(group) => Some(Self {
                group,
                children: Vec::new(),
            }),
            Err(error) if std::env::var_os("CAPROCK_TEST_CGROUPS").is_none() => {
                let none = [
                    ErrorKind::Unsupported,
                    ErrorKind::PermissionDenied,
                    ErrorKind::ReadOnlyFilesystem,
                ];
                assert!(none.contains(&error.kind()), "{error}");
                caprock_process::prerequisites::skip(&error.to_string());
                None
            }
            Err(error) => panic!("{error}"),
        }
    }

    /// Runs a script in the group or in one below it.
    fn run_in(&mut self, group: &Cgroup, script: &str) -> u32 {
        let mut child = waiting_shell(script);
        group.add(child.id()).unwrap();
        child.stdin.take().unwrap().write_all(b"go\n").unwrap();
        self.children.push(child);
        self.children.last().unwrap().id()
    }

    fn run(&mut self, script: &str) -> u32 {
        let group = self.group.clone();
        self.run_in(&group, script)
    }

    fn wait(&mut self) {
        for child in &mut self.children {
            child.wait().unwrap();
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let removed = self.group.remove();
        self.wait();
        if !thread::panicking() {
            removed.unwrap();
            assert_eq!(dirs(&self.group), Vec::<PathBuf>::new());
        }
    }
}

/// Starts a shell that waits for a line before it runs the script.
fn waiting_shell(script: &str) -> Child {
    Command::new("setsid")
        .args(["sh", "-c", &format!("read go; {script}")])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

/// Returns the cgroup's directory in each hierarchy.
fn dirs(group: &Cgroup) -> Vec<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let groups = mounts.lines().filter(|line| line.contains(" - cgroup"));
    let points = groups.map(|line| line.split(' ').nth(4).unwrap());
    let dirs = points.map(|point| Path::new(point).join(group.path()));
    dirs.filter(|dir| dir.exists()).collect()
}

fn until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[test]
fn a_process_is_in_every_hierarchy() {
    let Some(mut test) = Group::new("everywhere") else {
        return;
    };
    let pid = test.run("sleep 100");
    let own = test.group.path().join("leaf").display().to_string();
    let memberships = read(format!("/proc/{pid}/cgroup"));
    assert!(!memberships.is_empty());
    // On a hybrid host, v2 may be used only for services.
    let is_hybrid = memberships.lines().count() > 1;
    for line in memberships
        .lines()
        .filter(|line| !is_hybrid || *line != "0::/")
    {
        assert!(line.ends_with(&own), "{line}");
    }
    assert!(test.group.processes().unwrap().contains(&pid));
    // Creating it again is harmless.
    test.group.create().unwrap();
    assert!(test.group.processes().unwrap().contains(&pid));
    let ended = test.group.add(0x3fff_ffff).unwrap_err().to_string();
    assert!(ended.contains("No such process"), "{ended}");
}

#[test]
fn kernel_enforces_the_limits() {
    let Some(mut test) = Group::new("limits") else {
        return;
    };
    let mut limits = Limits {
        cpus: Some(0.5),
        // The quota is low enough to be reached on a busy machine.
        cpu_quota: Some(0.01),
        memory_soft_bytes: Some(40 << 20),
        memory_bytes: Some(64 << 20),
        pids: Some(9),
        ..Limits::default()
    };
    test.group.set(&limits).unwrap();
    let read = |group: &Cgroup| {
        let usage = group.usage().unwrap();
        let found = usage.statistics;
        let memory = [found.mem_soft_limit_bytes, found.mem_limit_bytes];
        (
            found.cpus_limit,
            memory.map(|m| m.map(|m| m >> 20)),
            usage.pids_limit,
        )
    };
    assert_eq!(
        read(&test.group),
        (Some(0.01), [Some(40), Some(64)], Some(9))
    );

    // Memory that was allocated before the move stays charged to the previous cgroup. Under the
    // quota, allocating it would take minutes in an emulated machine.
    limits.cpu_quota = Some(f64::INFINITY);
    test.group.set(&limits).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let ready = directory.path().join("ready");
    test.run(&format!(
        "text=$(head -c 1000000 /dev/zero | tr '\\0' x); : >{}; while :; do :; done",
        ready.display()
    ));
    until("the memory is allocated", || ready.exists());
    limits.cpu_quota = Some(0.01);
    test.group.set(&limits).unwrap();
    until("it is throttled", || {
        let found = test.group.usage().unwrap().statistics;
        found.cpus_nr_throttled > Some(0)
            && found.cpus_throttled_time_secs > Some(0.0)
            && found.cpus_user_time_secs > Some(0.0)
            && found.processes == Some(1)
            && found.threads == Some(1)
            && found.mem_rss_bytes > Some(0)
    });

    limits.cpu_quota = Some(f64::INFINITY);
    limits.memory_bytes = Some(UNLIMITED);
    limits.pids = Some(UNLIMITED);
    test.group.set(&limits).unwrap();
    assert_eq!(read(&test.group), (None, [Some(40), None], None));
}

#[test]
fn memory_with_swap_is_limited_in_any_order() {
    let Some(test) = Group::new("swap") else {
        return;
    };
    let set = |memory: u64, both: Option<u64>| {
        let limits = Limits {
            memory_bytes: Some(memory << 20),
            memory_and_swap_bytes: both.map(|both| both << 20),
            ..Limits::default()
        };
        test.group.set(&limits)?;
        Ok::<_, io::Error>(
            test.group
                .usage()?
                .statistics
                .mem_limit_bytes
                .map(|limit| limit >> 20),
        )
    };
    assert_eq!(set(64, Some(64)).unwrap(), Some(64));
    assert_eq!(set(128, Some(160)).unwrap(), Some(128));
    assert_eq!(set(256, None).unwrap(), Some(256));
    assert_eq!(set(48, Some(48)).unwrap(), Some(48));
    assert_eq!(
        set(64, Some(32)).unwrap_err().kind(),
        ErrorKind::InvalidInput
    );
}

#[test]
fn process_above_the_memory_limit_is_killed_and_counted() {
    let Some(mut test) = Group::new("oom") else {
        return;
    };
    let memory_bytes = Some(32 << 20);
    test.group
        .set(&Limits {
            memory_bytes,
            ..Limits::default()
        })
        .unwrap();
    let group = test.group.clone();
    let waiting = thread::spawn(move || wait_for_oom(&group));
    test.run("tail /dev/zero; sleep 100");
    until("the waiting thread is notified", || waiting.is_finished());
    assert!(waiting.join().unwrap().unwrap());
    // Cgroup v2 also kills the shell, and counts one of the processes twice.
    assert!(test.group.oom_kills().unwrap() > 0);
    // A later call reports the kill too.
    assert!(wait_for_oom(&test.group).unwrap());
    let message = test.group.oom_message().unwrap();
    let first = "Memory limit exceeded: Requested: 32MB Maximum Used: 3";
    assert!(message.starts_with(first), "{message}");
    assert!(message.contains("\n\nMEMORY STATISTICS: \n"), "{message}");
    assert!(test.group.usage().unwrap().memory_peak_bytes > Some(30 << 20));
}

fn wait_for_oom(group: &Cgroup) -> io::Result<bool> {
    let (stopped, _stop) = io::pipe()?;
    group.wait_for_oom(stopped.as_fd())
}

#[test]
fn oom_wait_ends_when_it_is_stopped() {
    let Some(mut test) = Group::new("stopped") else {
        return;
    };
    let group = test.group.clone();
    test.run("exec sleep 100");
    let (stopped, stop) = io::pipe().unwrap();
    let waiting = thread::spawn(move || group.wait_for_oom(stopped.as_fd()));
    drop(stop);
    until("the waiting thread ends", || waiting.is_finished());
    assert!(!waiting.join().unwrap().unwrap());
}

#[test]
fn oom_wait_ends_when_the_cgroup_is_removed() {
    let Some(mut test) = Group::new("peace") else {
        return;
    };
    let group = test.group.clone();
    test.run("exec sleep 100");
    let waiting = thread::spawn(move || wait_for_oom(&group));
    test.group.remove().unwrap();
    until("the waiting thread ends", || waiting.is_finished());
    assert!(!waiting.join().unwrap().unwrap());
    assert!(!wait_for_oom(&test.group).unwrap(), "a group that is gone");
}

#[test]
fn kill_reaches_daemons_stopped_and_forking_processes() {
    let Some(mut test) = Group::new("kill") else {
        return;
    };
    let pids = Some(200);
    test.group
        .set(&Limits {
            pids,
            ..Limits::default()
        })
        .unwrap();
    // One process has its own session, one is an orphan, one ignores signals, one is stopped, and
    // one keeps forking.
    test.run("setsid sleep 100 & (sleep 101 &) ; exec sleep 102");
    test.run("trap '' TERM HUP INT; while :; do sleep 100; done");
    let stopped = test.run("kill -STOP $$; sleep 100");
    let running = |group: &Cgroup| group.processes().unwrap().len();
    // The others must have forked before the limit is reached.
    until("the first six processes have started", || {
        running(&test.group) == 6 && read(format!("/proc/{stopped}/stat")).contains(") T ")
    });
    test.run(KEEP_FORKING);
    until("the forks have filled the cgroup", || {
        running(&test.group) >= 190
    });
    test.group.signal(Signal::TERM).unwrap();
    assert!(!test.group.processes().unwrap().is_empty());
    test.group.kill().unwrap();
    assert_eq!(test.group.processes().unwrap().len(), 0);
    // The previous limit is restored, and the cgroup can be used again.
    assert_eq!(test.group.usage().unwrap().pids_limit, Some(200));
    let pid = test.run("exec sleep 100");
    assert!(test.group.processes().unwrap().contains(&pid));
}

#[test]
fn frozen_processes_are_killed() {
    let Some(mut test) = Group::new("frozen") else {
        return;
    };
    test.run("exec sleep 100");
    let mut frozen = false;
    for dir in dirs(&test.group) {
        for (file, word) in [("freezer.state", "FROZEN"), ("cgroup.freeze", "1")] {
            // Where both versions are mounted, one is enough.
            if !frozen && dir.join(file).exists() {
                fs::write(dir.join(file), word).unwrap();
                frozen = true;
            }
        }
    }
    assert!(frozen);
    test.group.kill().unwrap();
    assert_eq!(test.group.processes().unwrap().len(), 0);
}

#[test]
fn plain_layout_limits_and_kills_without_the_other_hierarchies() {
    let Some(mut test) = Group::new("plain") else {
        return;
    };
    let plain = test.group.child("command").plain();
    plain.create().unwrap();
    let limits = Limits {
        memory_bytes: Some(64 << 20),
        ..Limits::default()
    };
    plain.set(&limits).unwrap();
    let pid = test.run_in(&plain, "exec sleep 100");
    assert!(
        !dirs(&plain)
            .iter()
            .any(|dir| dir.join("devices.list").exists())
    );
    // Readers do not need to know the layout.
    let group = test.group.child("command");
    assert!(group.processes().unwrap().contains(&pid));
    let statistics = group.usage().unwrap().statistics;
    assert_eq!(statistics.mem_limit_bytes, Some(64 << 20));
    group.remove().unwrap();
    assert!(!group.exists());
}

#[test]
fn kept_cgroup_measures_each_command_and_notices_a_child_cgroup() {
    let Some(mut test) = Group::new("kept") else {
        return;
    };
    let [group, home] = ["command", "home"].map(|name| test.group.child(name).plain());
    for it in [&group, &home] {
        it.create().unwrap();
    }
    let kept = Kept::open(&group, &home).unwrap();
    let mut measure = |script: &str, resident: u64| {
        test.run_in(&group, script);
        test.wait();
        kept.note_resident(resident);
        let memory = kept.memory().unwrap().unwrap();
        let cpu = kept.cpu_time().unwrap().unwrap();
        kept.reset().unwrap();
        (cpu, memory.peak.unwrap().saturating_sub(memory.cache))
    };
    let heavy = "for i in 1 2 3 4; do dd if=/dev/zero of=/dev/null bs=64M count=4; done";
    let (heavy_cpu, heavy_peak) = measure(heavy, 64 << 20);
    let (light_cpu, light_peak) = measure("true", 2 << 20);
    assert!(light_cpu < heavy_cpu, "{light_cpu:?} and {heavy_cpu:?}");
    assert!(heavy_peak >= 60 << 20, "{heavy_peak}");
    assert!(light_peak < 16 << 20, "{light_peak}");

    assert!(kept.is_intact().unwrap());
    let own = dirs(&group).swap_remove(0);
    let inner = [own.join("leaf"), own].into_iter().find(|it| it.exists());
    fs::create_dir(inner.unwrap().join("inner")).unwrap();
    assert!(!kept.is_intact().unwrap());
}

#[test]
fn kept_cgroup_is_not_empty_with_charged_memory_that_its_statistics_omit() {
    let Some(mut test) = Group::new("left") else {
        return;
    };
    let [group, home] = ["command", "home"].map(|name| test.group.child(name).plain());
    for it in [&group, &home] {
        it.create().unwrap();
    }
    let kept = Kept::open(&group, &home).unwrap();
    // With many CPUs, the kernel may still report these statistics after the command.
    let before = kept.memory().unwrap().unwrap();
    assert!(kept.is_empty(before).unwrap());
    let file = tempfile::NamedTempFile::new_in("/dev/shm").unwrap();
    let script = format!("head -c 12000000 /dev/zero >{}", file.path().display());
    test.run_in(&group, &script);
    test.wait();
    assert!(!kept.is_empty(before).unwrap());
    drop(file);
    until("the memory is free", || kept.is_empty(before).unwrap());
}

#[test]
fn cgroups_that_a_container_created_are_removed_with_it() {
    let Some(mut test) = Group::new("below") else {
        return;
    };
    let below = test.group.child("run").child("deep/er");
    below.create().unwrap();
    test.run_in(&below, "exec sleep 100");
    test.run("exec sleep 100");
    assert_eq!(test.group.processes().unwrap().len(), 2);
    test.group.remove().unwrap();
    assert!(!test.group.exists());
    // Removing it again is harmless.
    test.group.remove().unwrap();
    test.group.kill().unwrap();
}

#[test]
fn many_cgroups_are_removed_without_leftovers() {
    let Some(test) = Group::new("many") else {
        return;
    };
    thread::scope(|scope| {
        for worker in 0..4 {
            let group = &test.group;
            scope.spawn(move || {
                for number in 0..25 {
                    let one = group.child(format!("{worker}-{number}"));
                    one.create().unwrap();
                    let mut child = waiting_shell("exec sleep 100");
                    one.add(child.id()).unwrap();
                    one.remove().unwrap();
                    child.wait().unwrap();
                }
            });
        }
    });
    let left: Vec<PathBuf> = dirs(&test.group)
        .iter()
        .flat_map(|dir| fs::read_dir(dir).unwrap())
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir() && !path.ends_with("leaf"))
        .collect();
    assert_eq!(left, Vec::<PathBuf>::new());
}

#[test]
fn orphan_is_removed_only_after_it_was_seen_empty_for_the_grace_period() {
    let Some(mut test) = Group::new("orphans") else {
        return;
    };
    let names = ["orphan", "known", "running", LAUNCHERS, "new"];
    let [orphan, known, running, launchers, new] = names.map(|name| test.group.child(name));
    for group in [&orphan, &known, &running, &launchers] {
        group.create().unwrap();
    }
    test.run_in(&running, "exec sleep 100");
    let mut orphans = Orphans::new(test.group.clone(), Duration::from_secs(3600));
    let start = Instant::now();
    let mut sweep_after = |seconds: u64| {
        let now = start + Duration::from_secs(seconds);
        orphans.sweep(now, |name| name == "known").unwrap()
    };
    // However far the clock has advanced, a cgroup that is seen for the first time stays.
    assert_eq!(sweep_after(1_000_000), 0);
    assert_eq!(sweep_after(1_003_000), 0);
    new.create().unwrap();
    assert_eq!(sweep_after(1_004_000), 1);
    assert!(!orphan.exists());
    assert!([known, running, launchers, new].iter().all(Cgroup::exists));
}

#[test]
fn the_agent_keeps_its_share_of_the_machine() {
    let Some(test) = Group::new("share") else {
        return;
    };
    let hierarchies = Hierarchies::detect().unwrap();
    let all = hierarchies.prepare(test.group.path().join("all")).unwrap();
    let usage = all.usage().unwrap();
    let line = read("/proc/meminfo");
    let total: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    let limit = usage.statistics.mem_limit_bytes.unwrap();
    assert!(
        limit < total * 1024 && limit >= total * 512,
        "{limit} of {total} KB"
    );
    let pids: u64 = read("/proc/sys/kernel/pid_max").trim().parse().unwrap();
    assert!(usage.pids_limit.unwrap() < pids);
    assert!(all.child(LAUNCHERS).exists());
    // A restarted agent prepares the cgroups again.
    hierarchies.prepare(all.path()).unwrap();
    assert_eq!(all.usage().unwrap().statistics.mem_limit_bytes, Some(limit));
}

/// The test's cgroup stands for the machine, because the kernel applies the same rules below the
/// cgroup that is short of memory.
#[test]
fn requested_memory_is_protected_from_the_rest_of_the_machine() {
    let Some(mut test) = Group::new("protected") else {
        return;
    };
    let hierarchies = Hierarchies::detect().unwrap();
    let all = hierarchies.prepare(test.group.path().join("all")).unwrap();
    // V1 has only a soft limit, which protects nothing.
    if !all.bounds_protection() {
        return;
    }
    let machine = Limits {
        memory_bytes: Some(80 << 20),
        ..Limits::default()
    };
    test.group.set(&machine).unwrap();
    let (task, other) = (all.child("task"), test.group.child("other"));
    task.create().unwrap();
    other.create().unwrap();
    let request = Limits {
        memory_soft_bytes: Some(40 << 20),
        ..Limits::default()
    };
    task.set(&request).unwrap();
    // This is how an agent finds the containers that were running before it.
    hierarchies.prepare(all.path()).unwrap();

    // Reading a sparse file fills the cache without using the disk.
    let directory = tempfile::tempdir_in("/var/tmp").unwrap();
    for (group, megabytes) in [(&task, 24), (&other, 240)] {
        let file = directory.path().join(megabytes.to_string());
        let created = fs::File::create(&file).unwrap();
        created.set_len(megabytes << 20).unwrap();
        test.run_in(group, &format!("exec cat {}", file.display()));
        test.wait();
    }
    let cached = task.memory().unwrap().unwrap().cache;
    assert!(cached >= 22 << 20, "{cached}");

    task.remove().unwrap();
    all.protect_children().unwrap();
    assert_eq!(all.usage().unwrap().statistics.mem_soft_limit_bytes, None);
}

/// This test is like that of the agent's share, but with limits that are safe to reach.
#[test]
fn containers_cannot_exhaust_the_hosts_memory_or_processes() {
    let Some(mut test) = Group::new("greedy") else {
        return;
    };
    let all = Limits {
        memory_bytes: Some(64 << 20),
        pids: Some(40),
        ..Limits::default()
    };
    test.group.set(&all).unwrap();
    let greedy = test.group.child("greedy");
    greedy.create().unwrap();
    let unlimited = Limits {
        cpus: Some(64.0),
        memory_bytes: Some(UNLIMITED),
        pids: Some(UNLIMITED),
        ..Limits::default()
    };
    greedy.set(&unlimited).unwrap();

    let mut bystander = waiting_shell("exit 7");
    test.run_in(&greedy, KEEP_FORKING);
    until("it has all processes that it can have", || {
        test.group.usage().unwrap().statistics.threads >= Some(39)
    });
    // Processes outside the containers can still fork.
    assert!(Command::new("true").status().unwrap().success());
    greedy.kill().unwrap();

    // Avoid forking, because a killed process counts until it is reaped.
    test.run_in(&greedy, "exec tail /dev/zero");
    until("it was killed", || greedy.oom_kills().unwrap() > 0);
    let message = greedy.oom_message().unwrap();
    assert!(
        message.starts_with("Out of memory, together with other containers: "),
        "{message}"
    );
    bystander.stdin.take().unwrap().write_all(b"go\n").unwrap();
    assert_eq!(bystander.wait().unwrap().code(), Some(7));
}

#[test]
fn container_above_its_request_is_killed_first() {
    let Some(mut test) = Group::new("first") else {
        return;
    };
    let all = Limits {
        memory_bytes: Some(120 << 20),
        ..Limits::default()
    };
    test.group.set(&all).unwrap();
    // With this setting, v2 would kill the whole parent, as it does for a pod.
    for dir in dirs(&test.group) {
        let together = dir.join("memory.oom.group");
        if together.exists() {
            fs::write(together, "0").unwrap();
        }
    }
    let (modest, greedy) = (test.group.child("modest"), test.group.child("greedy"));
    for (group, megabytes, most) in [(&modest, 80, 80 << 20), (&greedy, 32, UNLIMITED)] {
        group.create().unwrap();
        let limits = Limits {
            memory_soft_bytes: Some(megabytes << 20),
            memory_bytes: Some(most),
            ..Limits::default()
        };
        group.set(&limits).unwrap();
    }
    // The data for a pipe without a reader stays in memory.
    let hold = "head -c 70000000 /dev/zero | tail -c 70000000 | sleep 1000";
    test.run_in(&modest, hold);
    until("one uses what it was promised", || {
        modest.usage().unwrap().statistics.mem_total_bytes > Some(70_000_000)
    });
    // This container never uses as much memory as the other one.
    test.run_in(&greedy, "exec tail /dev/zero");
    until("one of them is killed", || {
        greedy.oom_kills().unwrap() + modest.oom_kills().unwrap() > 0
    });
    assert_eq!(modest.oom_kills().unwrap(), 0);
}

#[test]
fn containers_cannot_starve_the_host_of_cpu() {
    let Some(mut test) = Group::new("busy") else {
        return;
    };
    let busy = test.group.child("busy");
    busy.create().unwrap();
    busy.set(&Limits {
        cpus: Some(64.0),
        ..Limits::default()
    })
    .unwrap();
    // Pin everything to one CPU. The children of this thread inherit the affinity.
    let mut one = CpuSet::new();
    let allowed = rustix::thread::sched_getaffinity(None).unwrap();
    one.set(
        (0..CpuSet::MAX_CPU)
            .find(|cpu| allowed.is_set(*cpu))
            .unwrap(),
    );
    rustix::thread::sched_setaffinity(None, &one).unwrap();

    let script = "while :; do :; done";
    let mut other = waiting_shell(script);
    for _ in 0..8 {
        test.run_in(&busy, script);
    }
    until("they run", || used_by(&busy) > 0.0);
    let before = used_by(&busy);
    other.stdin.take().unwrap().write_all(b"go\n").unwrap();
    // Measure CPU time, which does not depend on other load.
    until("both have worked", || {
        used_by(&busy) - before + used_by_process(other.id()) > 1.0
    });
    let (theirs, own) = (used_by(&busy) - before, used_by_process(other.id()));
    other.kill().unwrap();
    other.wait().unwrap();
    // Expect half of the CPU. Competing with the container directly would give 1/65.
    assert!(
        own > theirs / 4.0,
        "{own} s beside {theirs} s of the container"
    );
}

fn used_by(group: &Cgroup) -> f64 {
    let found = group.usage().unwrap().statistics;
    found.cpus_user_time_secs.unwrap() + found.cpus_system_time_secs.unwrap()
}

fn used_by_process(pid: u32) -> f64 {
    let stat = read(format!("/proc/{pid}/stat"));
    let after_name = stat.rsplit(") ").next().unwrap();
    let ticks = after_name.split(' ').skip(11).take(2);
    let ticks: u64 = ticks.map(|ticks| ticks.parse::<u64>().unwrap()).sum();
    ticks as f64 / rustix::param::clock_ticks_per_second() as f64
}

#[test]
fn available_controllers_are_reported() {
    let Ok(hierarchies) = Hierarchies::detect() else {
        caprock_process::prerequisites::skip("no cgroup hierarchy is mounted");
        return;
    };
    for controller in [Controller::Cpu, Controller::Memory, Controller::Pids] {
        let reported = hierarchies.require(controller);
        assert_eq!(
            reported.is_ok(),
            hierarchies.controls(controller),
            "{reported:?}"
        );
    }
}
