//! `ID@IP:PORT`: the name and address of a process.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use sha2::{Digest, Sha256};

const ID_BYTES_MAX: usize = 256;

/// The address of a libprocess actor.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pid {
    pub(crate) id: String,
    pub(crate) address: SocketAddr,
}

impl Pid {
    /// Returns the address of its process.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns whether this is a Mesos agent, such as `slave(1)`.
    pub fn is_agent(&self) -> bool {
        self.id.starts_with("slave(")
    }

    /// Returns a hash for use in file names and keys. The PID itself would let others impersonate
    /// its owner.
    pub fn fingerprint(&self) -> String {
        hex::encode(&Sha256::digest(self.to_string())[..16])
    }
}

/// A text that is not a [`Pid`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("Invalid PID: expected ID@IP:PORT")]
pub struct BadPid;

impl FromStr for Pid {
    type Err = BadPid;

    fn from_str(text: &str) -> Result<Self, BadPid> {
        let (id, address) = text.split_once('@').ok_or(BadPid)?;
        // The ID becomes part of request paths.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_()".contains(c);
        if id.is_empty() || id.len() > ID_BYTES_MAX || !id.chars().all(is_plain) {
            return Err(BadPid);
        }
        Ok(Self {
            id: id.to_owned(),
            address: address.parse().map_err(|_| BadPid)?,
        })
    }
}

impl fmt::Display for Pid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.id, self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_is_stable_because_it_is_stored() {
        let pid: Pid = "slave(1)@10.0.0.1:5051".parse().unwrap();
        assert_eq!(pid.fingerprint(), "046523a1b3d00e6039777bfd3ecbd45c");
    }

    #[test]
    fn id_must_be_a_single_path_segment() {
        let text = "executor(1)@127.0.0.1:34907";
        assert_eq!(text.parse::<Pid>().unwrap().to_string(), text);
        for id in ["", "a/b", "..", "a?b", "a b"] {
            assert!(format!("{id}@127.0.0.1:1").parse::<Pid>().is_err(), "{id}");
        }
    }
}
