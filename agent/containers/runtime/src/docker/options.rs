//! Every option of `docker run`, and how it is handled. The table in docs/mesos/containers.md is
//! generated from this list.

use Handling::{Network, OnlyOff, Refused, Supported, Volume};

/// An option of `docker run` and its handling.
#[derive(Debug)]
pub struct Known {
    /// The name in Docker's manual, without dashes.
    pub name: &'static str,
    pub aliases: &'static [&'static str],
    pub handling: Handling,
}

/// How an option is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handling {
    /// Supported; holds an example value and a note.
    Supported(&'static str, &'static str),
    /// Supported by the agent's networks; holds an example value and a note.
    Network(&'static str, &'static str),
    /// Supported as a volume; holds an example value and a note.
    Volume(&'static str, &'static str),
    /// Accepted only with the value `false`; holds the reason or an alternative.
    OnlyOff(&'static str),
    /// Rejected; holds the reason or an alternative.
    Refused(&'static str),
}

const HEALTH: Handling = Refused("use `TaskInfo.health_check`");
const OUTPUT: Handling = Refused("output is kept in `stdout` and `stderr` of the sandbox");
const BANDWIDTH: Handling = Refused("disk bandwidth cannot be limited");
const OF_CLIENT: Handling = Refused("applies only to the Docker client");
const WINDOWS: Handling = Refused("applies only to Windows");

const fn known(name: &'static str, handling: Handling) -> Known {
    Known {
        name,
        aliases: &[],
        handling,
    }
}

const fn also(name: &'static str, aliases: &'static [&'static str], handling: Handling) -> Known {
    Known {
        name,
        aliases,
        handling,
    }
}

/// The options in alphabetical order.
pub const OPTIONS: &[Known] = &[
    known(
        "add-host",
        Network("db:10.0.0.9", "`host-gateway` means the agent's host"),
    ),
    known("annotation", Supported("a=b", "")),
    also("attach", &["a"], OUTPUT),
    known("blkio-weight", BANDWIDTH),
    known("blkio-weight-device", BANDWIDTH),
    known(
        "cap-add",
        Supported("NET_ADMIN", "with or without `CAP_`; `ALL`"),
    ),
    known("cap-drop", Supported("CHOWN", "same syntax as `cap-add`")),
    known("cgroup-parent", Refused("use the agent's `--cgroups-root`")),
    known("cgroupns", Supported("host", "or `private`, the default")),
    known("cidfile", OF_CLIENT),
    known("cpu-count", WINDOWS),
    known("cpu-percent", WINDOWS),
    known(
        "cpu-period",
        Supported("50000", "the period of `cpu-quota`, in microseconds"),
    ),
    known(
        "cpu-quota",
        Supported("100000", "applies in addition to the task's CPU limit"),
    ),
    known(
        "cpu-rt-period",
        Refused("real-time scheduling is not available"),
    ),
    known(
        "cpu-rt-runtime",
        Refused("real-time scheduling is not available"),
    ),
    also(
        "cpu-shares",
        &["c"],
        Refused("use the task's `cpus` resource"),
    ),
    known(
        "cpus",
        Supported("1.5", "applies in addition to the task's CPU limit"),
    ),
    known("cpuset-cpus", Supported("0", "")),
    known("cpuset-mems", Supported("0", "")),
    also("detach", &["d"], OF_CLIENT),
    known("detach-keys", OF_CLIENT),
    known(
        "device",
        Supported(
            "/dev/fuse:/dev/fuse:rw",
            "a folder stands for all devices in it",
        ),
    ),
    known("device-cgroup-rule", Supported("c 10:229 rwm", "")),
    known("device-read-bps", BANDWIDTH),
    known("device-read-iops", BANDWIDTH),
    known("device-write-bps", BANDWIDTH),
    known("device-write-iops", BANDWIDTH),
    known(
        "disable-content-trust",
        Refused("name the image by its digest"),
    ),
    known("dns", Network("10.0.0.53", "")),
    also("dns-option", &["dns-opt"], Network("ndots:2", "")),
    known("dns-search", Network("example.com", "")),
    known("domainname", Supported("example.com", "")),
    known(
        "entrypoint",
        Supported("/bin/bash", "with `shell: true` it replaces `/bin/sh`"),
    ),
    also(
        "env",
        &["e"],
        Supported("A=b", "overrides `CommandInfo.environment`"),
    ),
    known("env-file", Refused("use `CommandInfo.environment`")),
    known("expose", Network("80", "has no effect, as in Docker")),
    known("gpus", Supported("all", "see [GPUs](#gpus)")),
    known(
        "group-add",
        Supported("audio", "a group in the image, or a number"),
    ),
    known("health-cmd", HEALTH),
    known("health-interval", HEALTH),
    known("health-retries", HEALTH),
    known("health-start-interval", HEALTH),
    known("health-start-period", HEALTH),
    known("health-timeout", HEALTH),
    also("hostname", &["h"], Network("web", "")),
    known(
        "init",
        Supported("true", "needs `tini-static` or `docker-init` on the agent"),
    ),
    also(
        "interactive",
        &["i"],
        OnlyOff("use `ContainerInfo.tty_info`, and attach to it"),
    ),
    known("io-maxbandwidth", WINDOWS),
    known("io-maxiops", WINDOWS),
    known("ip", Network("10.0.0.9", "")),
    known("ip6", Network("fd00::9", "")),
    known(
        "ipc",
        Supported("host", "or `private`, the default, `shareable`, `none`"),
    ),
    known("isolation", WINDOWS),
    known(
        "kernel-memory",
        Refused("kernel memory counts towards the task's `mem`"),
    ),
    also("label", &["l"], Supported("a=b", "")),
    known("label-file", Refused("use `label`")),
    known("link", Refused("use `net-alias`")),
    known("link-local-ip", Refused("use `ip`")),
    known(
        "log-driver",
        Supported(
            "json-file",
            "or `local`: output is kept in `stdout` and `stderr` of the sandbox",
        ),
    ),
    known(
        "log-opt",
        Supported(
            "max-size=10m",
            "`max-size` and `max-file` set [log rotation](#logs); other options have no effect",
        ),
    ),
    known("mac-address", Network("02:42:ac:11:00:02", "")),
    also(
        "memory",
        &["m"],
        Refused("use the task's `mem` resource and limit"),
    ),
    known(
        "memory-reservation",
        Refused("use the task's `mem` resource with a higher limit"),
    ),
    known(
        "memory-swap",
        Supported(
            "-1",
            "memory plus swap; cgroup v1 ignores it, with a warning in `stderr`",
        ),
    ),
    known(
        "memory-swappiness",
        Refused("set `vm.swappiness` on the host"),
    ),
    known(
        "mount",
        Volume(
            "type=bind,source=/srv,target=/srv,readonly",
            "also `volume`, `tmpfs`",
        ),
    ),
    known("name", Refused("the agent names containers")),
    also(
        "network",
        &["net"],
        Network("weave", "overrides `DockerInfo.network`"),
    ),
    also("network-alias", &["net-alias"], Network("db", "")),
    known(
        "no-healthcheck",
        Supported("true", "an image's `HEALTHCHECK` never runs"),
    ),
    known(
        "oom-kill-disable",
        OnlyOff("containers that exceed their memory limit are OOM-killed"),
    ),
    known("oom-score-adj", Supported("500", "")),
    known("pid", Supported("host", "")),
    known("pids-limit", Supported("100", "-1 and 0 mean unlimited")),
    known(
        "platform",
        Refused("an agent runs images only for its own platform"),
    ),
    known(
        "privileged",
        Supported("true", "as `DockerInfo.privileged`"),
    ),
    also("publish", &["p"], Network("31000:80", "")),
    also(
        "publish-all",
        &["P"],
        Refused("name the ports in `DockerInfo.port_mappings`"),
    ),
    known("pull", Refused("use `DockerInfo.force_pull_image`")),
    also("quiet", &["q"], OF_CLIENT),
    known(
        "read-only",
        Supported("true", "volumes and the sandbox stay writable"),
    ),
    known("restart", Refused("the framework restarts tasks")),
    known("rm", Supported("true", "containers are always removed")),
    known(
        "runtime",
        Supported("runc", "an OCI runtime on the agent, by name or path"),
    ),
    known(
        "security-opt",
        Supported(
            "no-new-privileges",
            "also `seccomp=unconfined` or a profile on the agent, `apparmor=`, `label=`, \
             `systempaths=unconfined`",
        ),
    ),
    known("shm-size", Supported("128m", "")),
    known("sig-proxy", OF_CLIENT),
    known("stop-signal", Supported("SIGQUIT", "")),
    known("stop-timeout", Refused("use `TaskInfo.kill_policy`")),
    known(
        "storage-opt",
        Refused("the size of the root filesystem cannot be limited"),
    ),
    known("sysctl", Supported("kernel.msgmax=9000", "")),
    known("tmpfs", Supported("/run:size=64m", "")),
    also(
        "tty",
        &["t"],
        Supported("true", "as `ContainerInfo.tty_info`"),
    ),
    known(
        "ulimit",
        Supported("nofile=1024:2048", "at most the agent's hard limit"),
    ),
    known("use-api-socket", OF_CLIENT),
    also(
        "user",
        &["u"],
        Supported("daemon", "names are resolved in the image"),
    ),
    known("userns", Supported("host", "the only supported value")),
    known("uts", Supported("host", "")),
    also("volume", &["v"], Volume("/srv:/srv:ro", "")),
    known(
        "volume-driver",
        Volume("local", "as `DockerInfo.volume_driver`"),
    ),
    known("volumes-from", Refused("use `volume` for each volume")),
    also("workdir", &["w"], Supported("/srv", "")),
];

/// Looks up an option in any spelling: `--cap-add`, `cap_add` or `capAdd`. Single letters are
/// case-sensitive.
pub fn find(key: &str) -> Option<&'static Known> {
    let key = key.trim().trim_start_matches('-');
    let is_short = key.len() == 1;
    let letters = |text: &str| -> String {
        let letters = text.chars().filter(|letter| !matches!(letter, '-' | '_'));
        letters.flat_map(char::to_lowercase).collect()
    };
    let normalized = letters(key);
    let means = |name: &&str| {
        if is_short {
            *name == key
        } else {
            letters(name) == normalized
        }
    };
    OPTIONS.iter().find(|option| {
        let mut names = std::iter::once(&option.name).chain(option.aliases);
        !normalized.is_empty() && names.any(means)
    })
}

/// Renders the table for the manual. Rejected options are only listed.
pub fn table() -> String {
    let mut table = String::from("| Parameter | Example and notes |\n|---|---|\n");
    let (mut only_off, mut refused) = (Vec::new(), Vec::new());
    for option in OPTIONS {
        match option.handling {
            Supported(example, text) | Network(example, text) | Volume(example, text) => {
                let names = std::iter::once(&option.name).chain(option.aliases);
                let names = Vec::from_iter(names.map(|name| format!("`{name}`"))).join(", ");
                let gap = if text.is_empty() { "" } else { ": " };
                table += &format!("| {names} | `{example}`{gap}{text} |\n");
            }
            // The error of such a task has the reason.
            OnlyOff(_) => only_off.push(format!("`{}`", option.name)),
            Refused(_) => refused.push(format!("`{}`", option.name)),
        }
    }
    let (only_off, refused) = (only_off.join(", "), refused.join(", "));
    format!("{table}\nAccepted only as `false`: {only_off}.\n\nRejected: {refused}.\n")
}
