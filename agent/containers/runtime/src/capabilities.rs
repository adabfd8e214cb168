//! Computes a container's Linux capabilities.

use caprock_proto::mesos::v1::{CapabilityInfo, LinuxInfo};
use oci_spec::runtime::{Capabilities, Capability, LinuxCapabilities};

use crate::describe::Defaults;
use crate::error::{DescribeError, ValueError};

/// All capabilities, in the order of the kernel's bits.
const ALL: [Capability; 41] = [
    Capability::Chown,
    Capability::DacOverride,
    Capability::DacReadSearch,
    Capability::Fowner,
    Capability::Fsetid,
    Capability::Kill,
    Capability::Setgid,
    Capability::Setuid,
    Capability::Setpcap,
    Capability::LinuxImmutable,
    Capability::NetBindService,
    Capability::NetBroadcast,
    Capability::NetAdmin,
    Capability::NetRaw,
    Capability::IpcLock,
    Capability::IpcOwner,
    Capability::SysModule,
    Capability::SysRawio,
    Capability::SysChroot,
    Capability::SysPtrace,
    Capability::SysPacct,
    Capability::SysAdmin,
    Capability::SysBoot,
    Capability::SysNice,
    Capability::SysResource,
    Capability::SysTime,
    Capability::SysTtyConfig,
    Capability::Mknod,
    Capability::Lease,
    Capability::AuditWrite,
    Capability::AuditControl,
    Capability::Setfcap,
    Capability::MacOverride,
    Capability::MacAdmin,
    Capability::Syslog,
    Capability::WakeAlarm,
    Capability::BlockSuspend,
    Capability::AuditRead,
    Capability::Perfmon,
    Capability::Bpf,
    Capability::CheckpointRestore,
];

/// Docker's default set, mask `a80425fb`.
const DOCKER: [Capability; 14] = [
    Capability::Chown,
    Capability::DacOverride,
    Capability::Fowner,
    Capability::Fsetid,
    Capability::Kill,
    Capability::Setgid,
    Capability::Setuid,
    Capability::Setpcap,
    Capability::NetBindService,
    Capability::NetRaw,
    Capability::SysChroot,
    Capability::Mknod,
    Capability::AuditWrite,
    Capability::Setfcap,
];

/// Converts a bit mask, as in `/proc/PID/status`.
pub fn of_mask(mask: u64) -> Capabilities {
    let bits = ALL.iter().enumerate();
    bits.filter(|(bit, _)| mask >> bit & 1 == 1)
        .map(|(_, capability)| *capability)
        .collect()
}

/// Returns the sets of a login shell: root has all capabilities, and other users have none.
pub fn unrestricted() -> LinuxCapabilities {
    sets(ALL.into(), &Capabilities::new())
}

/// `--cap-add` and `--cap-drop`. Docker applies `ALL` first, then the names.
#[derive(Debug, Default)]
pub struct Changes {
    pub added: Vec<String>,
    pub dropped: Vec<String>,
}

/// The capability sets, and the explicitly requested capabilities, which must be available.
pub type Granted = (LinuxCapabilities, Capabilities);

/// Computes the capabilities as Docker does: processes of non-root users inherit no capabilities.
pub fn docker(changes: &Changes, privileged: bool) -> Result<Granted, ValueError> {
    let is_all = |name: &String| name.trim().eq_ignore_ascii_case("ALL");
    let named = |names: &[String]| -> Result<Capabilities, ValueError> {
        let names = names.iter().filter(|name| !is_all(name));
        names.map(|name| parse(name)).collect()
    };
    let (added, dropped) = (named(&changes.added)?, named(&changes.dropped)?);
    if privileged {
        return Ok((unrestricted(), Capabilities::new()));
    }
    let mut granted: Capabilities = if changes.added.iter().any(is_all) {
        ALL.into()
    } else if changes.dropped.iter().any(is_all) {
        Capabilities::new()
    } else {
        DOCKER.into()
    };
    granted.retain(|capability| !dropped.contains(capability));
    granted.extend(&added);
    Ok((sets(granted, &Capabilities::new()), added))
}

/// Computes the capabilities as Mesos' `linux/capabilities` isolator does: non-root users get the
/// effective capabilities too. A container that requests none gets Docker's default set.
pub fn mesos(info: Option<&LinuxInfo>, defaults: &Defaults) -> Result<Granted, DescribeError> {
    let flag = |names: &Option<Vec<String>>| -> Result<Option<Capabilities>, ValueError> {
        let names = names.as_ref();
        names
            .map(|names| names.iter().map(|name| parse(name)).collect())
            .transpose()
    };
    let given = |info: Option<&CapabilityInfo>| -> Result<Option<Capabilities>, ValueError> {
        let info = info.map(|info| info.capabilities().map(|one| parse(one.as_str_name())));
        info.map(Iterator::collect).transpose()
    };
    let allowed = flag(&defaults.bounding_capabilities)?;
    let asked = info.and_then(|info| {
        // `capability_info` is the deprecated name of the field.
        let older = info.capability_info.as_ref();
        info.effective_capabilities.as_ref().or(older)
    });
    let asked = given(asked)?;
    let bounding = given(info.and_then(|info| info.bounding_capabilities.as_ref()))?;
    let named = asked.iter().chain(&bounding).flatten().copied().collect();
    if let (Some(bounding), Some(allowed)) = (&bounding, &allowed) {
        within("bounding_capabilities", bounding, allowed)?;
    }
    let effective = asked.or(flag(&defaults.effective_capabilities)?);
    let bounding = bounding.or(allowed);
    let (effective, bounding) = match (effective, bounding) {
        (None, None) => {
            let granted = sets(DOCKER.into(), &Capabilities::new());
            return Ok((granted, Capabilities::new()));
        }
        (Some(effective), None) => (effective.clone(), effective),
        (None, Some(bounding)) => (bounding.clone(), bounding),
        (Some(effective), Some(bounding)) => {
            within("effective_capabilities", &effective, &bounding)?;
            (effective, bounding)
        }
    };
    let mut granted = sets(bounding, &effective);
    granted.set_effective(Some(effective.clone()));
    granted.set_permitted(Some(effective));
    Ok((granted, named))
}

fn within(
    field: &'static str,
    asked: &Capabilities,
    allowed: &Capabilities,
) -> Result<(), DescribeError> {
    match asked.iter().find(|one| !allowed.contains(one)) {
        None => Ok(()),
        Some(&capability) => Err(DescribeError::CapabilityNotAllowed { field, capability }),
    }
}

fn sets(all: Capabilities, inherited: &Capabilities) -> LinuxCapabilities {
    let mut sets = LinuxCapabilities::default();
    sets.set_bounding(Some(all.clone()))
        .set_effective(Some(all.clone()))
        .set_permitted(Some(all))
        .set_inheritable(Some(inherited.clone()))
        .set_ambient(Some(inherited.clone()));
    sets
}

/// Parses `NET_ADMIN`, `CAP_NET_ADMIN` or `net_admin`.
fn parse(name: &str) -> Result<Capability, ValueError> {
    let upper = name.trim().to_ascii_uppercase().replace('-', "_");
    let short = upper.strip_prefix("CAP_").unwrap_or(&upper);
    short
        .parse()
        .map_err(|_| ValueError::unknown("capability", name.trim()))
}

/// Removes the capabilities that are not available on this host.
pub fn limited(sets: &LinuxCapabilities, available: &Capabilities) -> LinuxCapabilities {
    let keep = |set: &Option<Capabilities>| -> Option<Capabilities> {
        set.as_ref().map(|set| set & available)
    };
    let mut limited = LinuxCapabilities::default();
    limited
        .set_bounding(keep(sets.bounding()))
        .set_effective(keep(sets.effective()))
        .set_permitted(keep(sets.permitted()))
        .set_inheritable(keep(sets.inheritable()))
        .set_ambient(keep(sets.ambient()));
    limited
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    fn mask(set: &Option<Capabilities>) -> u64 {
        let set = set.as_ref().unwrap();
        let bits = ALL.iter().enumerate().filter(|(_, one)| set.contains(one));
        bits.fold(0, |mask, (bit, _)| mask | 1 << bit)
    }

    fn changed(added: &[&str], dropped: &[&str]) -> Result<u64, ValueError> {
        let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        let changes = Changes {
            added: owned(added),
            dropped: owned(dropped),
        };
        docker(&changes, false).map(|(sets, _)| mask(sets.effective()))
    }

    #[test]
    fn docker_defaults_can_be_added_to_and_dropped() {
        assert_eq!(changed(&[], &[]), Ok(0xa804_25fb));
        assert_eq!(of_mask(0xa804_25fb), DOCKER.into());
        assert_eq!(changed(&["net_admin"], &["CAP_CHOWN"]), Ok(0xa804_35fa));
        assert_eq!(changed(&["SYS_TIME"], &["all"]), Ok(1 << 25));
        assert_eq!(
            changed(&["ALL"], &["sys-admin"]),
            Ok((1 << 41) - 1 - (1 << 21))
        );
        let error = changed(&["FLY"], &[]).unwrap_err().to_string();
        assert_eq!(error, "unknown capability 'FLY'");
    }

    #[test]
    fn mesos_sets_effective_and_bounding_capabilities() {
        let of = |json: &str, defaults: &Defaults| {
            let info = LinuxInfo::from_json(json.as_bytes()).unwrap();
            let (sets, named) = mesos(Some(&info), defaults)?;
            let of_sets = [sets.effective(), sets.bounding(), sets.ambient()];
            Ok::<_, DescribeError>((of_sets.map(mask), named.len()))
        };
        let none = Defaults::default();
        assert_eq!(of("{}", &none), Ok(([0xa804_25fb, 0xa804_25fb, 0], 0)));
        let effective = r#"{"effective_capabilities":{"capabilities":["KILL"]}}"#;
        assert_eq!(of(effective, &none), Ok(([32, 32, 32], 1)));
        let older = r#"{"capability_info":{"capabilities":["KILL"]}}"#;
        assert_eq!(of(older, &none), Ok(([32, 32, 32], 1)));
        let operator = Defaults {
            bounding_capabilities: Some(vec!["CHOWN".into(), "CAP_KILL".into()]),
            effective_capabilities: Some(vec!["CHOWN".into()]),
            ..Defaults::default()
        };
        assert_eq!(of("{}", &operator), Ok(([1, 33, 1], 0)));
        assert_eq!(of(effective, &operator), Ok(([32, 33, 32], 1)));
        for field in ["effective_capabilities", "bounding_capabilities"] {
            let json = format!(r#"{{"{field}":{{"capabilities":["SYS_TIME"]}}}}"#);
            let error = of(&json, &operator).unwrap_err().to_string();
            assert!(
                error.contains("SYS_TIME") && error.contains(field),
                "{error}"
            );
        }
    }
}
