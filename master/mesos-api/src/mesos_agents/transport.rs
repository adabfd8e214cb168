//! Connections with Mesos agents, over TLS or in plaintext.

use std::io;
use std::time::Duration;

use caprock_libprocess::{Link, Pid, is_gone};
use caprock_tls::{Connector, Mode, NotAllowed, Peer, Role, Tls};
use tokio::net::TcpStream;
use tokio::time::timeout;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a connector that tries TLS, and then plaintext where an opening or a flag allows it.
pub fn connector(tls: &Tls) -> Connector {
    let tls = tls.clone().with_plaintext_to_narrow_sources();
    tls.link(Role::Agent).with_fallback_on_any_error()
}

/// Checks the certificate of a sender. The caller has checked a sender that uses plaintext.
pub(super) fn check(peer: &Peer) -> Result<(), NotAllowed> {
    match peer.is_encrypted {
        true => peer.check_role(&[Role::Agent]),
        false => Ok(()),
    }
}

/// How this master sends messages to an agent.
pub(super) struct Route {
    /// This master's PID as the agent knows it. The agent ignores orders from any other.
    pub master_pid: String,
    /// `None` if the agent is known to use plaintext.
    pub connector: Option<Connector>,
}

impl Route {
    /// Returns the route back to a sender. If TLS is required, the connector always decides whether
    /// plaintext is allowed, because the sender's PID may name an address outside the opening.
    pub fn back_to(peer: &Peer, master_pid: String, connector: &Connector) -> Self {
        let tries_tls = peer.is_encrypted || peer.mode == Mode::Require;
        Self {
            master_pid,
            connector: tries_tls.then(|| connector.clone()),
        }
    }

    pub async fn open(&self, agent: &Pid) -> io::Result<Link> {
        let Some(connector) = self.connector.clone() else {
            return Link::open(&self.master_pid, agent).await;
        };
        let uri = format!("http://{}", agent.address()).parse::<http::Uri>();
        let uri = uri.map_err(io::Error::other)?;
        let stream = Box::pin(connector.connect(uri)).await;
        let stream = stream.map_err(io::Error::other)?;
        Link::over(stream, &self.master_pid, agent).await
    }
}

/// Returns whether nothing listens at the agent's address. A broken connection alone does not prove
/// that the agent has exited.
pub(super) async fn has_exited(agent: &Pid) -> bool {
    let probe = timeout(PROBE_TIMEOUT, TcpStream::connect(agent.address())).await;
    matches!(probe, Ok(Err(error)) if is_gone(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_without_a_certificate_is_rejected_only_if_tls_is_required() {
        let own = std::net::IpAddr::from([10, 0, 0, 1]);
        for mode in [Mode::Allow, Mode::Require] {
            let peer = Peer {
                is_encrypted: true,
                ..Peer::plain((own, 4000).into(), own, mode)
            };
            assert_eq!(check(&peer).is_ok(), mode == Mode::Allow);
        }
    }
}
