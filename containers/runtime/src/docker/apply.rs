//! What each option does to a container that is described already.

use std::path::PathBuf;

use oci_spec::runtime::{LinuxCpu, LinuxDeviceCgroup, LinuxPids, PosixRlimit};

use super::values;
use super::volumes::{self, Mounted};
use super::{Parameter, options::Handling};
use crate::capabilities::Changes;
use crate::container::{Container, Device, LogOptions, Mount, Namespace, Seccomp, User};
use crate::describe::rlimit;

/// The options whose effect depends on others.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    pub capabilities: Changes,
    pub entrypoint: Option<String>,
}

impl Applied {
    /// Applies all options in order: a later one wins, as on a command line.
    pub fn new(
        parameters: &[Parameter],
        container: &mut Container,
        memory_bytes: Option<u64>,
    ) -> Result<Self, String> {
        let mut applied = Self::default();
        for one in parameters {
            applied
                .apply(one, container, memory_bytes)
                .map_err(|why| one.failed(&why))?;
        }
        Ok(applied)
    }

    fn apply(
        &mut self,
        parameter: &Parameter,
        container: &mut Container,
        memory_bytes: Option<u64>,
    ) -> Result<(), String> {
        let value = parameter.value.trim();
        if let Some(rest) = self.program(parameter.name, value, container)? {
            return isolation(rest, value, container, memory_bytes);
        }
        Ok(())
    }

    /// What the program is and knows; gives the name back if that is something else.
    fn program<'p>(
        &mut self,
        name: &'p str,
        value: &str,
        container: &mut Container,
    ) -> Result<Option<&'p str>, String> {
        match name {
            "annotation" | "label" => {
                let (name, value) = values::pair(value).unwrap_or((value.into(), String::new()));
                container.labels.insert(name, value);
            }
            "cap-add" => self.capabilities.added.extend(words(value)),
            "cap-drop" => self.capabilities.dropped.extend(words(value)),
            "entrypoint" => self.entrypoint = Some(value.into()),
            "env" => {
                let (name, value) = values::pair(value)
                    .map_err(|why| format!("{why}: tasks do not inherit variables of the agent"))?;
                container.environment.retain(|(known, _)| *known != name);
                container.environment.push((name, value));
            }
            "gpus" => gpus(value, container)?,
            "group-add" => container.extra_groups.extend(words(value)),
            "init" => container.init = values::is_on(value)?,
            "runtime" => container.runtime = Some(value.into()),
            "stop-signal" => container.stop_signal = Some(values::signal(value)?),
            "tty" => {
                let terminal = container.terminal.unwrap_or_default();
                container.terminal = values::is_on(value)?.then_some(terminal);
            }
            "user" => container.user = User::Named(value.into()),
            "workdir" => {
                if !value.starts_with('/') {
                    return Err(format!("'{value}' is no absolute path"));
                }
                container.working_dir = value.into();
            }
            // All containers are so.
            "no-healthcheck" | "rm" => {
                if !values::is_on(value)? {
                    return Err("it cannot be switched off".into());
                }
            }
            other => return Ok(Some(other)),
        }
        Ok(None)
    }
}

/// What the program sees and may do.
fn isolation(
    name: &str,
    value: &str,
    container: &mut Container,
    memory_bytes: Option<u64>,
) -> Result<(), String> {
    let namespaces = &mut container.namespaces;
    match name {
        "cgroupns" => namespaces.cgroup = private_or_host(value)?,
        "ipc" => match value {
            "none" => container.shm_size_bytes = 0,
            "shareable" => namespaces.ipc = Namespace::Private,
            _ => namespaces.ipc = private_or_host(value)?,
        },
        "pid" => namespaces.pid = private_or_host(value)?,
        "uts" => namespaces.uts = private_or_host(value)?,
        "userns" => {
            if value != "host" {
                return Err(format!("'{value}' is not supported, only 'host'"));
            }
        }
        "cpus" | "cpu-period" | "cpu-quota" | "cpuset-cpus" | "cpuset-mems" => {
            let mut cpu = container.resources.cpu().clone().unwrap_or_default();
            processors(name, value, &mut cpu)?;
            container.resources.set_cpu(Some(cpu));
        }
        "device" => container.devices.push(device(value)?),
        "device-cgroup-rule" => container.device_rules.push(device_rule(value)?),
        "domainname" => {
            let name = "kernel.domainname".to_string();
            container.sysctls.insert(name, value.into());
        }
        "log-driver" => {
            if !["json-file", "local"].contains(&value) {
                return Err(format!(
                    "'{value}' is not supported: output is kept in the sandbox"
                ));
            }
        }
        "log-opt" => log_option(value, &mut container.log)?,
        "memory-swap" => container.swap_bytes = swap(value, memory_bytes)?,
        "mount" => {
            if let Mounted::Tmpfs(tmpfs) = volumes::mount(value, None)? {
                container.mounts.push(tmpfs);
            }
        }
        "oom-score-adj" => {
            let score: i32 = number(value)?;
            if !(-1000..=1000).contains(&score) {
                return Err(format!("{score} is not between -1000 and 1000"));
            }
            container.oom_score_adj = Some(score);
        }
        "pids-limit" => {
            let limit: i64 = number(value)?;
            let mut pids = LinuxPids::default();
            pids.set_limit(limit);
            container.resources.set_pids((limit > 0).then_some(pids));
        }
        "privileged" => container.privileged = values::is_on(value)?,
        "read-only" => container.read_only_root = values::is_on(value)?,
        "security-opt" => security(value, container)?,
        "shm-size" => container.shm_size_bytes = values::bytes(value)?,
        "sysctl" => {
            let (name, value) = values::pair(value)?;
            container.sysctls.insert(name, value);
        }
        "tmpfs" => container.mounts.push(tmpfs(value)?),
        "ulimit" => {
            let limit = ulimit(value)?;
            container.rlimits.retain(|known| known.typ() != limit.typ());
            container.rlimits.push(limit);
        }
        other => {
            let known = super::options::find(other).map(|option| option.handling);
            match known {
                // The agent resolves volumes, and its networks do what is theirs.
                Some(Handling::Network(..) | Handling::Volume(..) | Handling::OnlyOff(_)) => {}
                _ => return Err("nothing does it".into()),
            }
        }
    }
    Ok(())
}

fn processors(name: &str, value: &str, cpu: &mut LinuxCpu) -> Result<(), String> {
    const PERIOD_MICROS: u32 = 100_000;
    match name {
        "cpus" => {
            let cpus: f64 = number(value)?;
            if !(0.01..=10_000.0).contains(&cpus) {
                return Err(format!("'{value}' is not between 0.01 and 10000"));
            }
            let quota = cpus * f64::from(PERIOD_MICROS);
            cpu.set_period(Some(PERIOD_MICROS.into()))
                .set_quota(Some(quota as i64))
        }
        "cpu-period" => cpu.set_period(Some(number(value)?)),
        "cpu-quota" => cpu.set_quota(Some(number(value)?)),
        "cpuset-cpus" => cpu.set_cpus(Some(value.into())),
        _ => cpu.set_mems(Some(value.into())),
    };
    Ok(())
}

fn words(text: &str) -> impl Iterator<Item = String> {
    let words = text.split([',', ' ']).filter(|word| !word.is_empty());
    words.map(str::to_string)
}

fn number<N: std::str::FromStr>(text: &str) -> Result<N, String> {
    text.parse()
        .map_err(|_| format!("'{text}' is no such number"))
}

fn private_or_host(value: &str) -> Result<Namespace, String> {
    match value {
        "" | "private" => Ok(Namespace::Private),
        "host" => Ok(Namespace::Host),
        other => Err(format!(
            "'{other}' is not supported: containers that share belong into one pod"
        )),
    }
}

fn log_option(text: &str, log: &mut LogOptions) -> Result<(), String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    match (name.trim(), value.trim()) {
        ("max-size", "-1") => log.max_bytes = Some(0),
        ("max-size", size) => log.max_bytes = Some(values::bytes(size)?),
        ("max-file", count) => match number(count)? {
            count @ 1..=LogOptions::MAX_FILES => log.max_files = Some(count),
            _ => {
                let most = LogOptions::MAX_FILES;
                return Err(format!("'max-file' must be between 1 and {most}"));
            }
        },
        // The others configure Docker's file format or remote drivers.
        _ => {}
    }
    Ok(())
}

/// A CSV record of `all` or a number, `count=`, `device=`, `driver=` and `capabilities=`. Lists
/// such as `"device=0,1"` work with and without their quotes.
fn gpus(text: &str, container: &mut Container) -> Result<(), String> {
    const CAPABILITIES: &str = "NVIDIA_DRIVER_CAPABILITIES";
    let (mut devices, mut capabilities) = (Vec::new(), Vec::new());
    // The list that a field without a name continues.
    let mut list = "";
    for field in text.trim_matches('\'').split(',').map(str::trim) {
        let bare = field.trim_matches('"');
        let (name, value) = bare.split_once('=').unwrap_or((list, bare));
        match name {
            "device" => devices.push(value.to_string()),
            "capabilities" if value == "gpu" => {}
            "capabilities" => capabilities.push(value),
            "driver" if value == "nvidia" => {}
            "" | "count" => devices.push(counted(value)?),
            _ => return Err(format!("'{bare}' is not supported")),
        }
        let is_open = matches!(name, "device" | "capabilities") && !field.ends_with('"');
        list = if is_open { name } else { "" };
    }
    container.gpus = true;
    let environment = &mut container.environment;
    if capabilities.is_empty() && environment.iter().all(|(name, _)| name != CAPABILITIES) {
        capabilities = vec!["compute", "utility"];
    }
    // Docker's default is one GPU.
    let devices = if devices.is_empty() {
        "0".into()
    } else {
        devices.join(",")
    };
    let variables = [
        ("NVIDIA_VISIBLE_DEVICES", devices),
        (CAPABILITIES, capabilities.join(",")),
    ];
    for (name, value) in variables.into_iter().filter(|(_, value)| !value.is_empty()) {
        environment.retain(|(known, _)| known != name);
        environment.push((name.into(), value));
    }
    Ok(())
}

fn counted(text: &str) -> Result<String, String> {
    if text == "all" || text == "-1" {
        return Ok("all".into());
    }
    let count: u32 = number(text)?;
    let numbers: Vec<String> = (0..count.min(64)).map(|one| one.to_string()).collect();
    Ok(if numbers.is_empty() {
        "none".into()
    } else {
        numbers.join(",")
    })
}

/// `SOURCE[:TARGET][:rwm]`
fn device(text: &str) -> Result<Device, String> {
    let parts: Vec<&str> = text.split(':').collect();
    let is_access = |part: &str| !part.is_empty() && part.chars().all(|one| "rwm".contains(one));
    let (source, target, access) = match parts[..] {
        [source] => (source, source, "rwm"),
        [source, access] if is_access(access) => (source, source, access),
        [source, target] => (source, target, "rwm"),
        [source, target, access] if is_access(access) => (source, target, access),
        _ => return Err(format!("'{text}' is to be SOURCE:TARGET:rwm")),
    };
    if !source.starts_with('/') || !target.starts_with('/') {
        return Err(format!(
            "'{text}' does not name devices by their absolute paths"
        ));
    }
    Ok(Device {
        source: source.into(),
        target: target.into(),
        access: access.into(),
    })
}

/// `c 10:229 rwm`, with `*` for any number.
fn device_rule(text: &str) -> Result<LinuxDeviceCgroup, String> {
    let failed = || format!("'{text}' is to be like 'c 10:229 rwm'");
    let fields: Vec<&str> = text.split_whitespace().collect();
    let [kind, numbers, access] = fields[..] else {
        return Err(failed());
    };
    let (major, minor) = numbers.split_once(':').ok_or_else(failed)?;
    let any_or = |text: &str| -> Result<Option<i64>, String> {
        let number = (text != "*").then(|| text.parse().map_err(|_| failed()));
        number.transpose()
    };
    let is_valid = ["a", "b", "c"].contains(&kind) && access.chars().all(|one| "rwm".contains(one));
    if !is_valid {
        return Err(failed());
    }
    let mut rule = LinuxDeviceCgroup::default();
    rule.set_allow(true)
        .set_typ(Some(kind.parse().map_err(|_| failed())?))
        .set_major(any_or(major)?)
        .set_minor(any_or(minor)?)
        .set_access(Some(access.into()));
    Ok(rule)
}

/// The option counts memory and swap together.
fn swap(text: &str, memory_bytes: Option<u64>) -> Result<Option<u64>, String> {
    // Nothing, or `0g` after rounding, is what Docker does by itself.
    let both = if text == "-1" {
        0
    } else {
        values::bytes(text)?
    };
    if both == 0 {
        return Ok(None);
    }
    let Some(memory) = memory_bytes else {
        return Err("it needs a task with a limit of memory".into());
    };
    both.checked_sub(memory).map(Some).ok_or_else(|| {
        format!("{text} is less than the {memory} bytes of memory alone, and it counts both")
    })
}

/// `/run:size=64m,mode=1777`
fn tmpfs(text: &str) -> Result<Mount, String> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    if !target.starts_with('/') {
        return Err(format!("'{target}' is no absolute path"));
    }
    let mut all: Vec<String> = ["nosuid", "nodev", "noexec"].map(String::from).into();
    for option in options
        .split(',')
        .map(str::trim)
        .filter(|one| !one.is_empty())
    {
        // `exec` takes `noexec` back.
        all.retain(|known| known.strip_prefix("no") != Some(option));
        match option.split_once('=') {
            Some(("size", size)) if !size.ends_with('%') => {
                all.push(format!("size={}", values::bytes(size)?));
            }
            _ => all.push(option.into()),
        }
    }
    Ok(Mount {
        target: target.into(),
        options: all,
        file_system: Some("tmpfs".into()),
        ..Mount::default()
    })
}

/// `nofile=1024:2048`, soft and hard; -1 is no limit.
fn ulimit(text: &str) -> Result<PosixRlimit, String> {
    let (name, limits) = values::pair(text)?;
    let (soft, hard) = limits.split_once(':').unwrap_or((&limits, &limits));
    let name = name.to_ascii_uppercase();
    let kind = name.strip_prefix("RLIMIT_").unwrap_or(&name);
    let kind = format!("RLIMIT_{kind}").parse();
    let kind = kind.map_err(|_| format!("there is no limit '{}'", name.to_ascii_lowercase()))?;
    let limit = |text: &str| match text.trim() {
        "-1" | "unlimited" => Ok(u64::MAX),
        digits => number(digits),
    };
    let (soft, hard) = (limit(soft)?, limit(hard)?);
    if soft > hard {
        return Err(format!(
            "the soft limit {soft} is higher than the hard one, {hard}"
        ));
    }
    Ok(rlimit(kind, soft, hard))
}

/// `NAME=VALUE`, or with a colon as older versions of Docker had it.
fn security(text: &str, container: &mut Container) -> Result<(), String> {
    let (name, value) = text.split_once(['=', ':']).unwrap_or((text, ""));
    let value = value.trim();
    match name.trim() {
        "no-new-privileges" => container.no_new_privileges = values::is_on(value)?,
        "seccomp" => {
            container.seccomp = match value {
                "unconfined" => Seccomp::Unconfined,
                "builtin" => Seccomp::Default,
                path if path.starts_with('/') => Seccomp::Profile(PathBuf::from(path)),
                other => {
                    return Err(format!(
                        "seccomp is 'unconfined', 'builtin' or the absolute path of a profile on \
                         the agent, not '{other}'"
                    ));
                }
            }
        }
        "apparmor" => container.apparmor_profile = Some(value.into()),
        "label" => selinux(value, container)?,
        "systempaths" if value == "unconfined" => container.unmasked = true,
        _ => return Err(format!("'{text}' is not supported")),
    }
    Ok(())
}

/// `disable`, or one part of `user:role:type:level`.
fn selinux(value: &str, container: &mut Container) -> Result<(), String> {
    const USUAL: &str = "system_u:system_r:container_t:s0";
    if value == "disable" {
        container.selinux_label = None;
        return Ok(());
    }
    let label = container.selinux_label.as_deref().unwrap_or(USUAL);
    let mut parts: Vec<&str> = label.splitn(4, ':').collect();
    let (part, text) = value.split_once(':').unwrap_or((value, ""));
    let places = ["user", "role", "type", "level"];
    let place = places.iter().position(|name| *name == part);
    let Some(place) = place.filter(|_| !text.is_empty()) else {
        return Err(format!(
            "'label={value}' is to be 'label=disable' or like 'label=type:spc_t'"
        ));
    };
    parts[place] = text;
    container.selinux_label = Some(parts.join(":"));
    Ok(())
}
