//! Every option of `docker run`, and what becomes of it here. docs/guides/containers.md has the
//! same table.

use Handling::{Done, Network, OnlyOff, Refused, Volume};

/// One option.
#[derive(Debug)]
pub struct Known {
    /// As Docker's manual has it, without dashes.
    pub name: &'static str,
    pub aliases: &'static [&'static str],
    pub handling: Handling,
}

/// What happens with an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handling {
    /// A value that it takes, and what is to be known beside Docker's manual.
    Done(&'static str, &'static str),
    /// The same; the networks of the agent do it.
    Network(&'static str, &'static str),
    /// The same; it becomes one of the container's volumes.
    Volume(&'static str, &'static str),
    /// It is off, and may be said to be. Why, and what to use instead.
    OnlyOff(&'static str),
    /// Why, and what to use instead.
    Refused(&'static str),
}

const HEALTH: Handling = Refused("use `TaskInfo.health_check`");
const OUTPUT: Handling = Refused("output is kept in `stdout` and `stderr` of the sandbox");
const BANDWIDTH: Handling = Refused("an agent does not share out the bandwidth of its disks");
const OF_CLIENT: Handling = Refused("it is for the client of Docker, and there is none");
const WINDOWS: Handling = Refused("it is for Windows");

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

/// In the order of the manual.
pub const OPTIONS: &[Known] = &[
    known(
        "add-host",
        Network("db:10.0.0.9", "`host-gateway` is the agent"),
    ),
    known("annotation", Done("a=b", "")),
    also("attach", &["a"], OUTPUT),
    known("blkio-weight", BANDWIDTH),
    known("blkio-weight-device", BANDWIDTH),
    known(
        "cap-add",
        Done("NET_ADMIN", "with or without `CAP_`; `ALL`"),
    ),
    known("cap-drop", Done("CHOWN", "as above")),
    known(
        "cgroup-parent",
        Refused("it is the agent's `--cgroups-root`"),
    ),
    known("cgroupns", Done("host", "or `private`, the default")),
    known("cidfile", OF_CLIENT),
    known("cpu-count", WINDOWS),
    known("cpu-percent", WINDOWS),
    known(
        "cpu-period",
        Done("50000", "microseconds in which `cpu-quota` can be used"),
    ),
    known(
        "cpu-quota",
        Done("100000", "on top of what limits the task's `cpus`"),
    ),
    known(
        "cpu-rt-period",
        Refused("an agent does not share out real time"),
    ),
    known(
        "cpu-rt-runtime",
        Refused("an agent does not share out real time"),
    ),
    also("cpu-shares", &["c"], Refused("they are the task's `cpus`")),
    known("cpus", Done("1.5", "as above")),
    known("cpuset-cpus", Done("0", "")),
    known("cpuset-mems", Done("0", "")),
    also("detach", &["d"], OF_CLIENT),
    known("detach-keys", OF_CLIENT),
    known(
        "device",
        Done(
            "/dev/fuse:/dev/fuse:rw",
            "a folder stands for all devices in it",
        ),
    ),
    known("device-cgroup-rule", Done("c 10:229 rwm", "")),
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
    known("domainname", Done("example.com", "")),
    known(
        "entrypoint",
        Done(
            "/bin/bash",
            "with `shell: true` it is the shell that gets the command",
        ),
    ),
    also(
        "env",
        &["e"],
        Done("A=b", "wins over `CommandInfo.environment`"),
    ),
    known("env-file", Refused("use `CommandInfo.environment`")),
    known("expose", Network("80", "changes nothing, as in Docker")),
    known("gpus", Done("all", "see [GPUs](#gpus)")),
    known(
        "group-add",
        Done("audio", "a name of the image, or a number"),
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
        Done("true", "needs `tini-static` or `docker-init` on the agent"),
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
        Done("host", "or `private`, the default, `shareable`, `none`"),
    ),
    known("isolation", WINDOWS),
    known("kernel-memory", Refused("it is part of the task's `mem`")),
    also("label", &["l"], Done("a=b", "")),
    known("label-file", Refused("use `label`")),
    known("link", Refused("use `net-alias`")),
    known("link-local-ip", Refused("use `ip`")),
    known(
        "log-driver",
        Done(
            "json-file",
            "or `local`: output is kept in `stdout` and `stderr` of the sandbox",
        ),
    ),
    known(
        "log-opt",
        Done(
            "max-size=10m",
            "`max-size` and `max-file` set [log rotation](#logs); other options have no effect",
        ),
    ),
    known("mac-address", Network("02:42:ac:11:00:02", "")),
    also(
        "memory",
        &["m"],
        Refused("it is the task's `mem`, and its limit"),
    ),
    known(
        "memory-reservation",
        Refused("it is the task's `mem`; the limit may be higher"),
    ),
    known(
        "memory-swap",
        Done(
            "-1",
            "memory and swap together; with cgroup v1 a line in `stderr` says that it is \
                    not counted",
        ),
    ),
    known(
        "memory-swappiness",
        Refused("it is a setting of the agent's kernel"),
    ),
    known(
        "mount",
        Volume(
            "type=bind,source=/srv,target=/srv,readonly",
            "also `volume`, `tmpfs`",
        ),
    ),
    known("name", Refused("containers have the names of their tasks")),
    also(
        "network",
        &["net"],
        Network("weave", "wins over `DockerInfo.network`"),
    ),
    also("network-alias", &["net-alias"], Network("db", "")),
    known(
        "no-healthcheck",
        Done("true", "those of images are never run"),
    ),
    known(
        "oom-kill-disable",
        OnlyOff("containers that exceed their memory limit are OOM-killed"),
    ),
    known("oom-score-adj", Done("500", "")),
    known("pid", Done("host", "")),
    known("pids-limit", Done("100", "-1 and 0 are no limit")),
    known(
        "platform",
        Refused("an agent runs images of its own platform"),
    ),
    known("privileged", Done("true", "as `DockerInfo.privileged`")),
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
        Done("true", "volumes and the sandbox can be written to"),
    ),
    known("restart", Refused("frameworks start tasks again")),
    known("rm", Done("true", "all are removed when their sandbox is")),
    known(
        "runtime",
        Done("runc", "a program of the agent, by name or path"),
    ),
    known(
        "security-opt",
        Done(
            "no-new-privileges",
            "also `seccomp=unconfined` or a profile on the agent, `apparmor=`, `label=`, \
             `systempaths=unconfined`",
        ),
    ),
    known("shm-size", Done("128m", "")),
    known("sig-proxy", OF_CLIENT),
    known("stop-signal", Done("SIGQUIT", "")),
    known("stop-timeout", Refused("use `TaskInfo.kill_policy`")),
    known(
        "storage-opt",
        Refused("the size of the root file system cannot be limited"),
    ),
    known("sysctl", Done("kernel.msgmax=9000", "")),
    known("tmpfs", Done("/run:size=64m", "")),
    also("tty", &["t"], Done("true", "as `ContainerInfo.tty_info`")),
    known(
        "ulimit",
        Done("nofile=1024:2048", "at most the hard limit of the agent"),
    ),
    known("use-api-socket", OF_CLIENT),
    also(
        "user",
        &["u"],
        Done("daemon", "names are those of the image"),
    ),
    known("userns", Done("host", "there is no other")),
    known("uts", Done("host", "")),
    also("volume", &["v"], Volume("/srv:/srv:ro", "")),
    known(
        "volume-driver",
        Volume("local", "as `DockerInfo.volume_driver`"),
    ),
    known("volumes-from", Refused("name the volumes")),
    also("workdir", &["w"], Done("/srv", "")),
];

/// The option that a key means: `--cap-add`, `cap_add`, `capAdd`; single letters as they are.
pub fn find(key: &str) -> Option<&'static Known> {
    let key = key.trim().trim_start_matches('-');
    let is_short = key.len() == 1;
    let letters = |text: &str| -> String {
        let letters = text.chars().filter(|letter| !matches!(letter, '-' | '_'));
        letters.flat_map(char::to_lowercase).collect()
    };
    let wanted = letters(key);
    let means = |name: &&str| {
        if is_short {
            *name == key
        } else {
            letters(name) == wanted
        }
    };
    OPTIONS.iter().find(|option| {
        let mut names = std::iter::once(&option.name).chain(option.aliases);
        !wanted.is_empty() && names.any(means)
    })
}

/// The table of the documentation.
pub fn table() -> String {
    let mut table = String::from("| Parameter | For example | |\n|---|---|---|\n");
    for option in OPTIONS {
        let names = std::iter::once(&option.name).chain(option.aliases);
        let names: Vec<String> = names.map(|name| format!("`{name}`")).collect();
        let (what, text) = match option.handling {
            Done(example, text) | Network(example, text) | Volume(example, text) => {
                (format!("`{example}`"), text)
            }
            OnlyOff(text) => ("refused, but for `false`".into(), text),
            Refused(text) => ("refused".into(), text),
        };
        table += &format!("| {} | {what} | {text} |\n", names.join(", "));
    }
    table.replace("|  |", "| |")
}
