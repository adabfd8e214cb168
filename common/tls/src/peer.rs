//! Who is at the other end of a connection, and whether they may ask for something.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::certificate::Certificate;
use crate::handle::Mode;
use crate::identity::{Identity, Role};
use crate::trust::VerifiedChain;

/// The other end of a connection that was accepted. It is an extension of each of its requests.
#[derive(Debug, Clone)]
pub struct Peer {
    pub address: SocketAddr,
    /// Whether it is a process on this machine.
    pub is_local: bool,
    /// Whether it speaks TLS.
    pub is_encrypted: bool,
    /// Its certificate, which an authority of this process has signed.
    pub certificate: Option<Arc<Certificate>>,
    /// The chain of that certificate.
    pub chain: Option<Arc<VerifiedChain>>,
    /// The TLS mode of this process.
    pub mode: Mode,
}

/// Why a peer may not do something, in a line for both sides.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotAllowed {
    #[error("only {allowed} may do this, and {who} is none")]
    Role { who: String, allowed: String },
    #[error("only {allowed} may do this: a certificate is needed that says so, and none was shown")]
    Nobody { allowed: String },
    #[error("{who} may speak only for itself, not for '{other}'")]
    Other { who: String, other: String },
}

impl Peer {
    /// Somebody who speaks plain text.
    pub fn plain(address: SocketAddr, own: IpAddr, mode: Mode) -> Self {
        let ip = address.ip().to_canonical();
        Self {
            address,
            is_local: ip.is_loopback() || ip == own.to_canonical(),
            is_encrypted: false,
            certificate: None,
            chain: None,
            mode,
        }
    }

    /// Who it has proved to be in a cluster.
    pub fn identity(&self) -> Option<&Identity> {
        self.certificate.as_ref()?.identity.as_ref()
    }

    /// The principal that its certificate proves: an operator, somebody of a PKI that knows no
    /// roles, or whoever may use the certificate of a master.
    pub fn principal(&self) -> Option<String> {
        let certificate = self.certificate.as_ref()?;
        let Some(identity) = &certificate.identity else {
            return Some(certificate.name.clone());
        };
        match identity.role() {
            Role::Operator => Some(identity.id().to_owned()),
            Role::Master => Some(format!("master-{}", identity.id())),
            Role::Agent | Role::Gateway => None,
        }
    }

    /// Checks that it has one of these roles. Whoever shows none may pass, as long as this process
    /// does not require it.
    ///
    /// # Errors
    /// It has another role, or none where one is needed.
    pub fn check_role(&self, roles: &[Role]) -> Result<(), NotAllowed> {
        match self.identity() {
            Some(identity) if roles.contains(&identity.role()) => Ok(()),
            None if self.mode != Mode::Require => Ok(()),
            Some(identity) => Err(NotAllowed::Role {
                who: identity.to_string(),
                allowed: list(roles),
            }),
            None => Err(NotAllowed::Nobody {
                allowed: list(roles),
            }),
        }
    }
}

fn list(roles: &[Role]) -> String {
    let names: Vec<String> = roles.iter().map(|role| format!("{role}s")).collect();
    match names.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
        None => "nobody".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(identity: Option<&str>, mode: Mode) -> Peer {
        let certificate = identity.map(|identity| {
            Arc::new(Certificate {
                identity: identity.parse().ok(),
                ..Certificate::of_hosts(&[])
            })
        });
        let own = IpAddr::from([10, 0, 0, 1]);
        Peer {
            certificate,
            ..Peer::plain(SocketAddr::new(own, 4000), own, mode)
        }
    }

    #[test]
    fn a_role_is_asked_for_where_it_matters() {
        let allowed = |identity, mode| peer(identity, mode).check_role(&[Role::Master]).is_ok();
        let (master, agent) = (Some("caprock://c/master/1"), Some("caprock://c/agent/1"));
        for mode in [Mode::Allow, Mode::Require] {
            assert!(allowed(master, mode));
            assert!(!allowed(agent, mode), "whoever shows a role is held to it");
            assert_eq!(allowed(Some("alice"), mode), mode == Mode::Allow);
            assert_eq!(allowed(None, mode), mode == Mode::Allow);
        }
        let error = peer(agent, Mode::Allow).check_role(&[Role::Master, Role::Gateway]);
        let error = error.unwrap_err().to_string();
        assert!(
            error.starts_with("only masters and gateways may do this"),
            "{error}"
        );
    }

    #[test]
    fn this_machine_has_more_than_one_address() {
        assert!(peer(None, Mode::Allow).is_local);
        let own = IpAddr::from([10, 0, 0, 1]);
        for (address, local) in [
            ("[::1]:1", true),
            ("10.0.0.2:1", false),
            ("[::ffff:10.0.0.1]:1", true),
        ] {
            let peer = Peer::plain(address.parse().unwrap(), own, Mode::Allow);
            assert_eq!(peer.is_local, local, "{address}");
        }
    }
}
