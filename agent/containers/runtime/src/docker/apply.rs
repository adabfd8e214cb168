//! Applies Docker options to a container description.

use std::path::PathBuf;

use oci_spec::runtime::{LinuxCpu, LinuxDeviceCgroup, LinuxPids, PosixRlimit};

use super::values;
use super::volumes::{self, Mounted};
use super::{Parameter, options::Handling};
use crate::capabilities::Changes;
use crate::container::{Container, Device, LogOptions, Mount, Namespace, Seccomp, User};
use crate::describe::rlimit;
use crate::error::{DescribeError, ValueError};

/// The options whose effect depends on others.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    pub capabilities: Changes,
    pub entrypoint: Option<String>,
}

impl Applied {
    /// Applies the options in order. A later one overrides an earlier one, as on a command line.
    pub fn new(
        parameters: &[Parameter],
        container: &mut Container,
        memory_bytes: Option<u64>,
    ) -> Result<Self, DescribeError> {
        let mut applied = Self::default();
        for one in parameters {
            applied
                .apply(one, container, memory_bytes)
                .map_err(|error| error.in_parameter(one.name))?;
        }
        Ok(applied)
    }

    fn apply(
        &mut self,
        parameter: &Parameter,
        container: &mut Container,
        memory_bytes: Option<u64>,
    ) -> Result<(), ValueError> {
        let value = parameter.value.trim();
        if let Some(rest) = self.program(parameter.name, value, container)? {
            return isolation(rest, value, container, memory_bytes);
        }
        Ok(())
    }

    /// Applies an option that concerns the process. Returns the name of any other option.
    fn program<'p>(
        &mut self,
        name: &'p str,
        value: &str,
        container: &mut Container,
    ) -> Result<Option<&'p str>, ValueError> {
        match name {
            "annotation" | "label" => {
                let (name, value) = values::pair(value).unwrap_or((value.into(), String::new()));
                container.labels.insert(name, value);
            }
            "cap-add" => self.capabilities.added.extend(words(value)),
            "cap-drop" => self.capabilities.dropped.extend(words(value)),
            "entrypoint" => self.entrypoint = Some(value.into()),
            "env" => {
                let (name, value) = values::pair(value).map_err(|_| {
                    ValueError::invalid(
                        value,
                        "NAME=VALUE, because tasks do not inherit the agent's variables",
                    )
                })?;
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
                    return Err(ValueError::invalid(value, "an absolute path"));
                }
                container.working_dir = value.into();
            }
            // These apply to every container.
            "no-healthcheck" | "rm" => {
                if !values::is_on(value)? {
                    return Err(ValueError::Unsupported {
                        advice: "this option is always on",
                    });
                }
            }
            other => return Ok(Some(other)),
        }
        Ok(None)
    }
}

/// Applies an option that concerns isolation or limits.
fn isolation(
    name: &str,
    value: &str,
    container: &mut Container,
    memory_bytes: Option<u64>,
) -> Result<(), ValueError> {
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
                return Err(ValueError::invalid(value, "'host'"));
            }
        }
        "cpus" | "cpu-period" | "cpu-quota" | "cpuset-cpus" | "cpuset-mems" => {
            let mut cpu = container.resources.cpu().clone().unwrap_or_default();
            cpu_option(name, value, &mut cpu)?;
            container.resources.set_cpu(Some(cpu));
        }
        "device" => container.devices.push(device(value)?),
        "device-cgroup-rule" => container.device_rules.push(device_rule(value)?),
        "domainname" => {
            let name = "kernel.domainname".to_string();
            container.sysctls.insert(name, value.into());
        }
        "log-driver" => check_log_driver(value)?,
        "log-opt" => log_option(value, &mut container.log)?,
        "memory-swap" => container.swap_bytes = swap(value, memory_bytes)?,
        "mount" => {
            if let Mounted::Tmpfs(tmpfs) = volumes::mount(value, None)? {
                container.mounts.push(tmpfs);
            }
        }
        "oom-score-adj" => container.oom_score_adj = Some(oom_score(value)?),
        "pids-limit" => {
            container.resources.set_pids(pids_limit(value)?);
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
                // The agent applies volume and network options.
                Some(Handling::Network(..) | Handling::Volume(..) | Handling::OnlyOff(_)) => {}
                _ => return Err(ValueError::UnknownOption),
            }
        }
    }
    Ok(())
}

fn cpu_option(name: &str, value: &str, cpu: &mut LinuxCpu) -> Result<(), ValueError> {
    const PERIOD_MICROS: u32 = 100_000;
    match name {
        "cpus" => {
            let cpus: f64 = number(value)?;
            if !(0.01..=10_000.0).contains(&cpus) {
                return Err(ValueError::invalid(
                    value,
                    "a number between 0.01 and 10000",
                ));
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

fn number<N: std::str::FromStr>(text: &str) -> Result<N, ValueError> {
    text.parse()
        .map_err(|_| ValueError::invalid(text, "a number"))
}

fn private_or_host(value: &str) -> Result<Namespace, ValueError> {
    match value {
        "" | "private" => Ok(Namespace::Private),
        "host" => Ok(Namespace::Host),
        other => Err(ValueError::invalid(
            other,
            "'private' or 'host'; use a pod to share a namespace between containers",
        )),
    }
}

fn oom_score(value: &str) -> Result<i32, ValueError> {
    match number(value)? {
        score @ -1000..=1000 => Ok(score),
        _ => Err(ValueError::invalid(
            value,
            "a number between -1000 and 1000",
        )),
    }
}

fn pids_limit(value: &str) -> Result<Option<LinuxPids>, ValueError> {
    let limit: i64 = number(value)?;
    let mut pids = LinuxPids::default();
    pids.set_limit(limit);
    Ok((limit > 0).then_some(pids))
}

fn check_log_driver(value: &str) -> Result<(), ValueError> {
    match value {
        "json-file" | "local" => Ok(()),
        _ => Err(ValueError::invalid(
            value,
            "'json-file' or 'local', because output is kept in the sandbox",
        )),
    }
}

fn log_option(text: &str, log: &mut LogOptions) -> Result<(), ValueError> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    match (name.trim(), value.trim()) {
        ("max-size", "-1") => log.max_bytes = Some(0),
        ("max-size", size) => log.max_bytes = Some(values::bytes(size)?),
        ("max-file", count) => match number(count)? {
            count @ 1..=LogOptions::MAX_FILES => log.max_files = Some(count),
            _ => {
                return Err(ValueError::invalid(
                    count,
                    "a 'max-file' between 1 and 1000",
                ));
            }
        },
        // The other log options configure Docker's file format or remote drivers, and are ignored.
        _ => {}
    }
    Ok(())
}

/// Parses a CSV record of `all` or a number, `count=`, `device=`, `driver=` and `capabilities=`.
/// Lists such as `"device=0,1"` work with and without their quotes.
fn gpus(text: &str, container: &mut Container) -> Result<(), ValueError> {
    const CAPABILITIES: &str = "NVIDIA_DRIVER_CAPABILITIES";
    let (mut devices, mut capabilities) = (Vec::new(), Vec::new());
    // A field without a name continues the previous list, whose name is kept in `list`.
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
            _ => return Err(ValueError::UnsupportedValue(bare.into())),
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

fn counted(text: &str) -> Result<String, ValueError> {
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

/// Parses `SOURCE[:TARGET][:rwm]`.
fn device(text: &str) -> Result<Device, ValueError> {
    let parts: Vec<&str> = text.split(':').collect();
    let is_access = |part: &str| !part.is_empty() && part.chars().all(|one| "rwm".contains(one));
    let (source, target, access) = match parts[..] {
        [source] => (source, source, "rwm"),
        [source, access] if is_access(access) => (source, source, access),
        [source, target] => (source, target, "rwm"),
        [source, target, access] if is_access(access) => (source, target, access),
        _ => return Err(ValueError::invalid(text, "SOURCE:TARGET:rwm")),
    };
    if !source.starts_with('/') || !target.starts_with('/') {
        return Err(ValueError::invalid(text, "absolute device paths"));
    }
    Ok(Device {
        source: source.into(),
        target: target.into(),
        access: access.into(),
        node: Default::default(),
    })
}

/// Parses a device rule such as `c 10:229 rwm`, in which `*` matches any number.
fn device_rule(text: &str) -> Result<LinuxDeviceCgroup, ValueError> {
    let failed = || ValueError::invalid(text, "a rule such as 'c 10:229 rwm'");
    let fields: Vec<&str> = text.split_whitespace().collect();
    let [kind, numbers, access] = fields[..] else {
        return Err(failed());
    };
    let (major, minor) = numbers.split_once(':').ok_or_else(failed)?;
    let any_or = |text: &str| -> Result<Option<i64>, ValueError> {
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

/// Applies `memory-swap`, which counts memory and swap together.
fn swap(text: &str, memory_bytes: Option<u64>) -> Result<Option<u64>, ValueError> {
    // -1 and 0 leave swap unlimited.
    let both = if text == "-1" {
        0
    } else {
        values::bytes(text)?
    };
    if both == 0 {
        return Ok(None);
    }
    let Some(memory) = memory_bytes else {
        return Err(ValueError::NoMemoryLimit);
    };
    both.checked_sub(memory)
        .map(Some)
        .ok_or_else(|| ValueError::SwapBelowMemory {
            value: text.into(),
            memory_bytes: memory,
        })
}

/// Parses a tmpfs mount such as `/run:size=64m,mode=1777`.
fn tmpfs(text: &str) -> Result<Mount, ValueError> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    if !target.starts_with('/') {
        return Err(ValueError::invalid(target, "an absolute path"));
    }
    let mut all: Vec<String> = ["nosuid", "nodev", "noexec"].map(String::from).into();
    for option in options
        .split(',')
        .map(str::trim)
        .filter(|one| !one.is_empty())
    {
        // An option such as `exec` cancels the default `noexec`.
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

/// Parses a soft and a hard limit, such as `nofile=1024:2048`. -1 means no limit.
fn ulimit(text: &str) -> Result<PosixRlimit, ValueError> {
    let (name, limits) = values::pair(text)?;
    let (soft, hard) = limits.split_once(':').unwrap_or((&limits, &limits));
    let name = name.to_ascii_uppercase();
    let kind = name.strip_prefix("RLIMIT_").unwrap_or(&name);
    let kind = format!("RLIMIT_{kind}").parse();
    let kind = kind.map_err(|_| ValueError::unknown("limit", &name.to_ascii_lowercase()))?;
    let limit = |text: &str| match text.trim() {
        "-1" | "unlimited" => Ok(u64::MAX),
        digits => number(digits),
    };
    let (soft, hard) = (limit(soft)?, limit(hard)?);
    if soft > hard {
        return Err(ValueError::SoftAboveHard { soft, hard });
    }
    Ok(rlimit(kind, soft, hard))
}

/// Parses `NAME=VALUE`, or the older form `NAME:VALUE`.
fn security(text: &str, container: &mut Container) -> Result<(), ValueError> {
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
                    return Err(ValueError::invalid(
                        other,
                        "'unconfined', 'builtin' or the absolute path of a seccomp profile",
                    ));
                }
            }
        }
        "apparmor" => container.apparmor_profile = Some(value.into()),
        "label" => selinux(value, container)?,
        "systempaths" if value == "unconfined" => container.unmasked = true,
        _ => return Err(ValueError::UnsupportedValue(text.into())),
    }
    Ok(())
}

/// Applies an SELinux label option: `disable`, or one part of `user:role:type:level`.
fn selinux(value: &str, container: &mut Container) -> Result<(), ValueError> {
    const DEFAULT: &str = "system_u:system_r:container_t:s0";
    if value == "disable" {
        container.selinux_label = None;
        return Ok(());
    }
    let label = container.selinux_label.as_deref().unwrap_or(DEFAULT);
    let mut parts: Vec<&str> = label.splitn(4, ':').collect();
    let (part, text) = value.split_once(':').unwrap_or((value, ""));
    let places = ["user", "role", "type", "level"];
    let place = places.iter().position(|name| *name == part);
    let Some(place) = place.filter(|_| !text.is_empty()) else {
        return Err(ValueError::invalid(
            value,
            "'label=disable' or a part such as 'label=type:spc_t'",
        ));
    };
    parts[place] = text;
    container.selinux_label = Some(parts.join(":"));
    Ok(())
}
