//! The checks of this machine: its disk, its limits, and its support for containers.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use caprock_agent::AgentConfig;
use rustix::process::{Resource, getrlimit};

use super::{Check, Health, grade};

const SYNCS: usize = 200;
const SYNC_TIME_MAX: Duration = Duration::from_secs(3);
/// The fsync latencies above which the check reports a warning and a critical result. Every launch
/// waits for a sync, and by default a leader steps down at the second limit.
const SYNC_LIMITS: [Duration; 2] = [Duration::from_millis(25), Duration::from_millis(500)];
/// The free space in MB below which the check reports a warning and a critical result.
const SPACE_LIMITS_MB: [u64; 2] = [10_000, 1_000];
/// The hard open file limits below which the check reports a warning and a critical result.
const FILE_LIMITS: [u64; 2] = [16_384, 1_025];
/// The `f_type` of tmpfs and of ramfs.
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// Grades a measurement for which more is better.
fn at_least(value: u64, limits: [u64; 2]) -> Health {
    grade(u64::MAX - value, limits.map(|limit| u64::MAX - limit + 1))
}

/// Checks the filesystem that holds the directory, or will hold it.
pub(super) fn disk(wanted: &Path, is_for_master: bool) -> Vec<Check> {
    let absolute = std::path::absolute(wanted).unwrap_or_else(|_| PathBuf::from(wanted));
    let dir = absolute
        .ancestors()
        .find(|it| it.exists())
        .unwrap_or(wanted);
    let failed = |name: &str, error: std::io::Error| {
        let detail = format!("cannot use {}: {error}", dir.display());
        let advice = "run this as the user of the service, or pass its --data-dir";
        Check::new(name, Health::Unknown, detail, advice)
    };
    let mut checks = vec![space(dir).unwrap_or_else(|error| failed("disk space", error))];
    if is_for_master {
        checks.push(fsync(dir).unwrap_or_else(|error| failed("fsync", error)));
    }
    checks
}

fn space(dir: &Path) -> std::io::Result<Check> {
    let stat = rustix::fs::statvfs(dir)?;
    let free_mb = stat.f_bavail.saturating_mul(stat.f_frsize) / 1_000_000;
    let detail = format!("{:.1} GB free in {}", free_mb as f64 / 1e3, dir.display());
    let advice = "keep at least 10 GB free. A master with a full disk is suspended, and an agent \
                  cannot start tasks";
    Ok(Check::new(
        "disk space",
        at_least(free_mb, SPACE_LIMITS_MB),
        detail,
        advice,
    ))
}

/// Appends and syncs small blocks, as the log does.
fn fsync(dir: &Path) -> std::io::Result<Check> {
    // The width of the field depends on the architecture; the values have 32 bits.
    if IN_MEMORY.contains(&(rustix::fs::statfs(dir)?.f_type as u32)) {
        let detail = format!("{} is in memory, and is lost at a reboot", dir.display());
        let advice = "put the master's --data-dir on a local disk";
        return Ok(Check::new("fsync", Health::Critical, detail, advice));
    }
    let mut file = tempfile::tempfile_in(dir)?;
    let (started, mut times) = (Instant::now(), Vec::new());
    while times.is_empty() || times.len() < SYNCS && started.elapsed() < SYNC_TIME_MAX {
        let begun = Instant::now();
        file.write_all(&[0xa5; 4096])?;
        file.sync_data()?;
        times.push(begun.elapsed());
    }
    times.sort();
    let [median, p99] = [50, 99].map(|percent| times[(times.len() - 1) * percent / 100]);
    let detail = format!("median {median:.1?}, p99 {p99:.1?} in {}", dir.display());
    let advice = "every launch waits for an fsync. Put the master's --data-dir on a local SSD that \
                  tasks do not write to";
    Ok(Check::new("fsync", grade(p99, SYNC_LIMITS), detail, advice))
}

pub(super) fn open_files() -> Check {
    let limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let detail = format!("the hard limit of this shell is {limit}");
    let advice = "each agent, scheduler and executor needs a file. Raise the limit to at least \
                  16384 with ulimit -Hn, or with LimitNOFILE= in a systemd unit";
    Check::new("open files", at_least(limit, FILE_LIMITS), detail, advice)
}

pub(super) fn cgroups() -> Check {
    let (status, detail) = match caprock_agent::can_limit_containers() {
        true => (Health::Ok, "CPU and memory limits can be enforced"),
        false => (Health::Warning, "this user cannot create cgroups"),
    };
    let advice = "tasks would run without CPU and memory limits. Run the agent and this check as \
                  root, with a writable /sys/fs/cgroup that has the cpu and memory controllers";
    Check::new("cgroups", status, detail.to_owned(), advice)
}

/// Returns no check on a machine without swap. Unlimited swap is only a note, because it is the
/// agent's default, and tasks may rely on it.
pub(super) fn swap(agent: &AgentConfig) -> Option<Check> {
    // A kernel without swap has no such file. Its first line is a header.
    let devices = std::fs::read_to_string("/proc/swaps").ok()?;
    devices.lines().nth(1)?;
    if agent.containers.cgroups_limit_swap {
        let detail = "counts against the memory limits of tasks".to_owned();
        return Some(Check::new("swap", Health::Ok, detail, ""));
    }
    let detail = "tasks can exceed their memory limits by using swap".to_owned();
    let advice = "to have such tasks killed, set `cgroups-limit-swap = true` in the agent's \
                  configuration. Check first that jobs request the memory that they use";
    Some(Check::note("swap", detail, advice))
}

/// Returns a note if tasks cannot execute the files in their sandboxes, which may be intended.
pub(super) fn programs(work_dir: &Path) -> Option<Check> {
    let detail = caprock_agent::node::forbids_programs(work_dir)?;
    let advice = "tasks cannot run programs that they download or get from `files`. Move \
                  --work-dir, or give it a mount of its own with the option exec";
    Some(Check::note("programs", detail, advice))
}
