//! The peer of a connection, and the check of its role.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::certificate::Certificate;
use crate::handle::Mode;
use crate::identity::{Identity, Role};
use crate::trust::VerifiedChain;

/// The peer of an accepted connection. It is attached to each request as an extension.
#[derive(Debug, Clone)]
pub struct Peer {
    pub address: SocketAddr,
    /// Whether it is a process on this machine.
    pub is_local: bool,
    /// Whether it uses TLS.
    pub is_encrypted: bool,
    /// Its certificate, signed by a CA that this process trusts.
    pub certificate: Option<Arc<Certificate>>,
    /// The chain of that certificate.
    pub chain: Option<Arc<VerifiedChain>>,
    /// The mode that applies to it: [`Mode::Require`], unless it comes from the wide opening.
    pub mode: Mode,
    /// Whether it is open only because of the Unix user who owns its socket.
    pub is_open_by_user: bool,
}

/// The reason why a peer's request is denied. Both sides see the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotAllowed {
    #[error("only {allowed} may do this, but the caller is {who}")]
    Role { who: String, allowed: String },
    #[error("only {allowed} may do this, but the caller presented no certificate with such a role")]
    Nobody { allowed: String },
    #[error("{who} may act only for itself, not for '{other}'")]
    Other { who: String, other: String },
}

impl Peer {
    /// Creates a peer that uses plaintext.
    pub fn plain(address: SocketAddr, own: IpAddr, mode: Mode) -> Self {
        let ip = address.ip().to_canonical();
        Self {
            address,
            is_local: ip.is_loopback() || ip == own.to_canonical(),
            is_encrypted: false,
            certificate: None,
            chain: None,
            mode,
            is_open_by_user: false,
        }
    }

    /// Returns whether it comes from the wide opening, so that it needs neither TLS nor an
    /// identity.
    pub fn is_open(&self) -> bool {
        self.mode != Mode::Require
    }

    /// Returns whether a request with this `Host` must be refused. The browser of an open user
    /// also connects for web pages whose name resolves to this machine.
    pub fn is_misdirected(&self, host: &str) -> bool {
        self.is_open_by_user && !host.is_empty() && !crate::sources::is_loopback_host(host)
    }

    /// Returns its authenticated identity in the cluster.
    pub fn identity(&self) -> Option<&Identity> {
        self.certificate.as_ref()?.identity.as_ref()
    }

    /// Returns the principal that its certificate authenticates: an operator, the subject of an
    /// external certificate without a role, or the holder of a master's certificate.
    pub fn principal(&self) -> Option<String> {
        let certificate = self.certificate.as_ref()?;
        let Some(identity) = &certificate.identity else {
            return Some(certificate.name.clone()).filter(|name| !is_master_principal(name));
        };
        match identity.role() {
            Role::Operator if is_master_principal(identity.id()) => None,
            Role::Operator => Some(identity.id().to_owned()),
            Role::Master => Some(format!("master-{}", identity.id())),
            Role::Agent | Role::Gateway => None,
        }
    }

    /// Checks that it has one of these roles. A peer without a role passes only if it is open.
    ///
    /// # Errors
    /// Fails if it has another role, or has none when one is required.
    pub fn check_role(&self, roles: &[Role]) -> Result<(), NotAllowed> {
        match self.identity() {
            Some(identity) if roles.contains(&identity.role()) => Ok(()),
            None if self.is_open() => Ok(()),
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

/// Returns whether this is the principal of a master's certificate, which no other certificate can
/// prove.
pub fn is_master_principal(name: &str) -> bool {
    let id = name.strip_prefix("master-");
    id.is_some_and(|id| id.parse::<u64>().is_ok())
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
    fn wrong_role_is_rejected_and_missing_role_only_if_tls_is_required() {
        let allowed = |identity, mode| peer(identity, mode).check_role(&[Role::Master]).is_ok();
        let (master, agent) = (Some("caprock://c/master/1"), Some("caprock://c/agent/1"));
        for mode in [Mode::Allow, Mode::Require] {
            assert!(allowed(master, mode));
            assert!(!allowed(agent, mode), "a presented role is always checked");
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
    fn only_a_master_has_the_principal_of_a_master() {
        let principal = |identity| peer(Some(identity), Mode::Require).principal();
        let of_master = principal("caprock://c/master/1");
        assert!(of_master.is_some_and(|it| is_master_principal(&it)));
        assert_eq!(principal("caprock://c/operator/master-1"), None);
        assert!(principal("caprock://c/operator/master-of-ceremonies").is_some());
    }

    #[test]
    fn peer_on_any_address_of_this_machine_is_local() {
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
