//! `ContainerInfo.rlimit_info`: the resource limits of each process in a container (Mesos:
//! src/slave/containerizer/mesos/isolators/posix/rlimits.cpp).

use std::io;

use caprock_proto::mesos::v1::RLimitInfo;
use caprock_proto::mesos::v1::r_limit_info::r_limit::Type;
use caprock_runtime::DescribeError;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

/// A resource limit cannot be applied.
#[derive(Debug, thiserror::Error)]
#[error("Failed to set the limit {name}: {source}")]
pub struct RlimitError {
    name: String,
    source: io::Error,
}

/// One limit, in which `None` means unlimited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceLimit {
    /// Mesos' name, such as `RLMT_NOFILE`.
    name: String,
    soft: Option<u64>,
    hard: Option<u64>,
}

/// Validates the limits that a container requests.
pub fn limits_of(info: Option<&RLimitInfo>) -> Result<Vec<ResourceLimit>, DescribeError> {
    let requested = info.into_iter().flat_map(|info| &info.rlimits);
    let checked = requested.map(|limit| {
        let name = limit.r#type().as_str_name();
        if resource_of(limit.r#type()).is_none() {
            return Err(DescribeError::UnknownRlimit);
        }
        let (soft, hard) = (limit.soft, limit.hard);
        if soft.is_some() != hard.is_some() {
            return Err(DescribeError::IncompleteRlimit(name));
        }
        if soft > hard {
            return Err(DescribeError::RlimitSoftAboveHard(name));
        }
        Ok(ResourceLimit {
            name: name.into(),
            soft,
            hard,
        })
    });
    checked.collect()
}

impl ResourceLimit {
    /// Raises this process's hard limit if needed, so that its children can set the limit.
    pub fn allow(&self) -> Result<(), RlimitError> {
        let resource = self.resource()?;
        let mut own = getrlimit(resource);
        let is_higher = match (self.hard, own.maximum) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(requested), Some(allowed)) => requested > allowed,
        };
        if !is_higher {
            return Ok(());
        }
        own.maximum = self.hard;
        setrlimit(resource, own).map_err(|error| self.failed(error))
    }

    /// Sets the limit for this process and its future children.
    pub fn set(&self) -> Result<(), RlimitError> {
        let limit = Rlimit {
            current: self.soft,
            maximum: self.hard,
        };
        setrlimit(self.resource()?, limit).map_err(|error| self.failed(error))
    }

    fn resource(&self) -> Result<Resource, RlimitError> {
        let kind = Type::from_str_name(&self.name).and_then(resource_of);
        kind.ok_or_else(|| self.failed(rustix::io::Errno::INVAL))
    }

    fn failed(&self, error: rustix::io::Errno) -> RlimitError {
        RlimitError {
            name: self.name.clone(),
            source: error.into(),
        }
    }
}

fn resource_of(kind: Type) -> Option<Resource> {
    Some(match kind {
        Type::Unknown => return None,
        Type::RlmtAs => Resource::As,
        Type::RlmtCore => Resource::Core,
        Type::RlmtCpu => Resource::Cpu,
        Type::RlmtData => Resource::Data,
        Type::RlmtFsize => Resource::Fsize,
        Type::RlmtLocks => Resource::Locks,
        Type::RlmtMemlock => Resource::Memlock,
        Type::RlmtMsgqueue => Resource::Msgqueue,
        Type::RlmtNice => Resource::Nice,
        Type::RlmtNofile => Resource::Nofile,
        Type::RlmtNproc => Resource::Nproc,
        Type::RlmtRss => Resource::Rss,
        Type::RlmtRtprio => Resource::Rtprio,
        Type::RlmtRttime => Resource::Rttime,
        Type::RlmtSigpending => Resource::Sigpending,
        Type::RlmtStack => Resource::Stack,
    })
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    fn limits(json: &str) -> Result<Vec<ResourceLimit>, DescribeError> {
        let info = RLimitInfo::from_json(format!(r#"{{"rlimits":[{json}]}}"#).as_bytes()).unwrap();
        limits_of(Some(&info))
    }

    #[test]
    fn every_mesos_rlimit_maps_to_a_resource() {
        for number in 1..=16 {
            let kind = Type::try_from(number).unwrap();
            let json = format!(r#"{{"type":"{}"}}"#, kind.as_str_name());
            assert!(limits(&json).unwrap()[0].resource().is_ok(), "{json}");
        }
    }

    #[test]
    fn inconsistent_limits_are_rejected() {
        for (json, text) in [
            (r#"{"soft":1,"hard":2}"#, "unknown"),
            (r#"{"type":"RLMT_CPU","soft":1}"#, "needs both"),
            (r#"{"type":"RLMT_CPU","soft":3,"hard":2}"#, "higher"),
        ] {
            let error = limits(json).unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
    }
}
