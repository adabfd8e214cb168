//! Seccomp profiles in Docker's format, and the default profile.

mod default_profile;

use std::path::Path;

use oci_spec::runtime::{
    Arch, Capabilities, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag,
    LinuxSyscall,
};
use serde::Deserialize;

use crate::error::Error;

/// A profile whose conditions have not been evaluated yet.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: LinuxSeccompAction,
    #[serde(default)]
    default_errno_ret: Option<u32>,
    #[serde(default)]
    architectures: Option<Vec<Arch>>,
    #[serde(default)]
    arch_map: Option<Vec<ArchMap>>,
    #[serde(default)]
    flags: Option<Vec<LinuxSeccompFilterFlag>>,
    #[serde(default)]
    syscalls: Option<Vec<Rule>>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchMap {
    architecture: Arch,
    #[serde(default)]
    sub_architectures: Option<Vec<Arch>>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    #[serde(default)]
    names: Vec<String>,
    /// Old profiles have one name per rule.
    #[serde(default)]
    name: Option<String>,
    action: LinuxSeccompAction,
    #[serde(default)]
    errno_ret: Option<u32>,
    #[serde(default)]
    args: Option<Vec<LinuxSeccompArg>>,
    #[serde(default)]
    includes: Option<Condition>,
    #[serde(default)]
    excludes: Option<Condition>,
}

/// A condition under which a rule applies.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    #[serde(default)]
    caps: Option<Vec<String>>,
    /// Go's architecture names, such as `amd64`.
    #[serde(default)]
    arches: Option<Vec<String>>,
    #[serde(default)]
    min_kernel: Option<String>,
}

/// The container and host for which a profile is resolved.
#[derive(Debug, Clone)]
pub struct Target<'a> {
    pub capabilities: &'a Capabilities,
    /// The output of `uname -r`.
    pub kernel: &'a str,
    /// Rust's architecture name, such as `x86_64`.
    pub arch: &'a str,
}

/// Returns Docker's default profile.
pub fn default_profile(target: &Target<'_>) -> LinuxSeccomp {
    default_profile::profile(target).resolved(target)
}

/// Reads a profile in Docker's format or in that of `config.json`.
pub fn read(path: &Path, target: &Target<'_>) -> Result<LinuxSeccomp, Error> {
    let text = caprock_process::source::read_file(path)
        .map_err(|error| Error::io("read a seccomp profile", error))?;
    let mut profile: Profile =
        serde_json::from_str(&text).map_err(|source| Error::SeccompSyntax {
            path: path.into(),
            source,
        })?;
    profile.architectures.take_if(|all| all.is_empty());
    profile.arch_map.take_if(|all| all.is_empty());
    if profile.architectures.is_some() && profile.arch_map.is_some() {
        return Err(Error::SeccompArchitectures(path.into()));
    }
    // Runtimes skip names that they do not know, so a stray space would allow a forbidden call.
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let rules = profile.syscalls.iter().flatten();
    let mut names = rules.flat_map(|rule| rule.name.iter().chain(&rule.names));
    if let Some(name) = names.find(|name| !name.bytes().all(is_valid)) {
        return Err(Error::SeccompName {
            path: path.into(),
            name: name.clone(),
        });
    }
    Ok(profile.resolved(target))
}

impl Profile {
    fn resolved(self, target: &Target<'_>) -> LinuxSeccomp {
        let mapped = self
            .arch_map
            .into_iter()
            .flatten()
            .find(|map| Some(map.architecture) == arch_of(target.arch));
        let mapped = mapped.map(|map| {
            let others = map.sub_architectures.unwrap_or_default();
            std::iter::once(map.architecture).chain(others).collect()
        });
        let rules = self.syscalls.into_iter().flatten();
        let rules = rules
            .filter(|rule| rule.applies(target))
            .map(Rule::resolved);
        let mut seccomp = LinuxSeccomp::default();
        seccomp
            .set_default_action(self.default_action)
            .set_default_errno_ret(self.default_errno_ret)
            .set_architectures(self.architectures.or(mapped))
            .set_flags(self.flags)
            .set_syscalls(Some(rules.collect()));
        seccomp
    }
}

impl Rule {
    fn applies(&self, target: &Target<'_>) -> bool {
        let included = self
            .includes
            .as_ref()
            .is_none_or(|when| when.all_hold(target));
        included
            && !self
                .excludes
                .as_ref()
                .is_some_and(|when| when.any_holds(target))
    }

    fn resolved(self) -> LinuxSyscall {
        let names = self.name.into_iter().chain(self.names);
        let mut call = LinuxSyscall::default();
        call.set_names(names.collect())
            .set_action(self.action)
            .set_errno_ret(self.errno_ret)
            .set_args(self.args.filter(|args| !args.is_empty()));
        call
    }
}

impl Condition {
    /// Returns whether the target has all the capabilities, one of the architectures, and the
    /// kernel version.
    fn all_hold(&self, target: &Target<'_>) -> bool {
        let caps = self.caps.iter().flatten();
        let arches = self.arches.as_ref().filter(|arches| !arches.is_empty());
        caps.into_iter().all(|name| has(target, name))
            && arches.is_none_or(|arches| arches.iter().any(|arch| arch == go_arch(target.arch)))
            && self
                .min_kernel
                .as_ref()
                .is_none_or(|least| version(target.kernel) >= version(least))
    }

    fn any_holds(&self, target: &Target<'_>) -> bool {
        let arches = self.arches.iter().flatten();
        self.caps.iter().flatten().any(|name| has(target, name))
            || arches.into_iter().any(|arch| arch == go_arch(target.arch))
            || self
                .min_kernel
                .as_ref()
                .is_some_and(|least| version(target.kernel) >= version(least))
    }
}

fn has(target: &Target<'_>, name: &str) -> bool {
    let short = name.strip_prefix("CAP_").unwrap_or(name);
    short
        .parse()
        .is_ok_and(|one| target.capabilities.contains(&one))
}

/// Returns the major and minor version of a release such as `6.1.0-18-amd64`.
pub fn version(release: &str) -> (u32, u32) {
    let mut numbers = release
        .split(|letter: char| !letter.is_ascii_digit())
        .map(|digits| digits.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

fn arch_of(rust: &str) -> Option<Arch> {
    Some(match rust {
        "x86_64" => Arch::ScmpArchX86_64,
        "aarch64" => Arch::ScmpArchAarch64,
        "riscv64" => Arch::ScmpArchRiscv64,
        "s390x" => Arch::ScmpArchS390x,
        "powerpc64" => Arch::ScmpArchPpc64le,
        "loongarch64" => Arch::ScmpArchLoongarch64,
        _ => return None,
    })
}

fn go_arch(rust: &str) -> &str {
    match rust {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capabilities::of_mask;

    fn allowed(seccomp: &LinuxSeccomp, name: &str) -> bool {
        let calls = seccomp.syscalls().iter().flatten();
        calls
            .into_iter()
            .filter(|call| call.names().iter().any(|one| one == name))
            .any(|call| call.action() == LinuxSeccompAction::ScmpActAllow)
    }

    #[test]
    fn default_profile_depends_on_capabilities() {
        let docker = of_mask(0xa804_25fb);
        let all = of_mask(u64::MAX);
        let of = |capabilities, arch| {
            default_profile(&Target {
                capabilities,
                kernel: "6.1.0-18-amd64",
                arch,
            })
        };
        let usual = of(&docker, "x86_64");
        let more = of(&all, "x86_64");
        for name in ["read", "futex", "ptrace", "chroot", "arch_prctl", "clone"] {
            assert!(allowed(&usual, name), "{name}");
        }
        for name in [
            "mount",
            "reboot",
            "bpf",
            "settimeofday",
            "init_module",
            "unshare",
        ] {
            assert!(!allowed(&usual, name), "{name}");
            assert!(allowed(&more, name), "{name}");
        }
        for name in ["kexec_load", "add_key", "io_uring_setup", "userfaultfd"] {
            assert!(!allowed(&more, name), "{name}");
        }
        assert_eq!(usual.default_action(), LinuxSeccompAction::ScmpActErrno);
        let arches = usual.architectures().as_ref().unwrap();
        assert!(
            arches.contains(&Arch::ScmpArchX86),
            "32-bit programs run, too"
        );
        assert!(!allowed(&of(&docker, "aarch64"), "arch_prctl"));
    }

    #[test]
    fn profiles_are_read_in_docker_and_oci_formats() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("profile.json");
        let capabilities = of_mask(1);
        let target = Target {
            capabilities: &capabilities,
            kernel: "5.10.0",
            arch: "x86_64",
        };
        let docker = r#"{"defaultAction":"SCMP_ACT_ERRNO","architectures":[],"archMap":[
            {"architecture":"SCMP_ARCH_X86_64","subArchitectures":["SCMP_ARCH_X86"]}],"syscalls":[
            {"names":["read"],"action":"SCMP_ACT_ALLOW","args":[],"comment":"","includes":{}},
            {"names":["chown"],"action":"SCMP_ACT_ALLOW","includes":{"caps":["CAP_CHOWN"]}},
            {"names":["kcmp"],"action":"SCMP_ACT_ALLOW","includes":{"minKernel":"5.12"}},
            {"name":"write","action":"SCMP_ACT_ALLOW","excludes":{"arches":["arm64"]}}]}"#;
        std::fs::write(&path, format!("\u{feff}{docker}")).unwrap();
        let profile = read(&path, &target).unwrap();
        let names = ["read", "chown", "kcmp", "write"].map(|name| allowed(&profile, name));
        assert_eq!(names, [true, true, false, true]);
        assert_eq!(profile.architectures().as_ref().unwrap().len(), 2);
        std::fs::write(&path, docker.replace("chown", "chown ")).unwrap();
        let error = read(&path, &target).unwrap_err().to_string();
        assert!(error.contains(r#""chown ""#), "{error}");
        std::fs::write(&path, r#"{"syscalls":[]}"#).unwrap();
        let error = read(&path, &target).unwrap_err().to_string();
        assert!(
            error.contains("profile.json") && error.contains("defaultAction"),
            "{error}"
        );
    }
}
