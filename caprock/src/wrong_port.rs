//! Finds out whether `--masters` names an agent, or whether its default names nothing.

use std::time::Duration;

use caprock_client::http::Http;
use caprock_client::{ClientError, Failover};
use caprock_pki::IdentityError;
use http::StatusCode;
use tokio::task::JoinSet;

use crate::cli::operate::{FrameworkCommand, TaskCommand};
use crate::cli::values::LOCAL_MASTER;
use crate::cli::{AgentVerb, Command};
use crate::connection::Connection;

const TIMEOUT: Duration = Duration::from_secs(1);
/// Only agents serve this path. It takes only POST, so asking for it has no effect.
const AGENT_PATH: &str = "/api/v1/executor";
/// Only masters and gateways serve this path.
const MASTER_PATH: &str = "/redirect";
const NO_CLUSTER: &str = "no cluster runs on this machine; start one with `caprock dev`, or name \
                          yours with --masters, CAPROCK_MASTERS or `caprock context set`";

/// Returns advice for a command that an agent would answer with a plausible but wrong list. The
/// two operator APIs share their path and several call numbers.
pub fn before(command: &Command) -> Option<String> {
    let would_succeed = match command {
        Command::Agent(flags) => matches!(flags.command, Some(AgentVerb::List(_))),
        Command::Framework(flags) => matches!(flags.command, FrameworkCommand::List(_)),
        Command::Task(flags) => matches!(flags.command, TaskCommand::List(_) | TaskCommand::Top(_)),
        Command::Offer(_) | Command::Volume(_) => true,
        _ => false,
    };
    if !would_succeed || Connection::current().masters.is_empty() {
        return None;
    }
    // The command starts at the same address, and reports it if there is none.
    let masters = Connection::current().target().ok()?;
    let failover = Failover::new(masters.clone(), Http::default());
    let found = crate::block_on(async { tokio::time::timeout(TIMEOUT, failover.find()).await });
    let first = found.ok()?.ok()?.ok();
    advice(&[first.filter(|_| !masters.has_reached_a_master())?])
}

/// Returns advice if one of the masters of a failed command is an agent, or if it got no answer
/// from the default master. A command that reports the failure itself has no error.
pub fn after_failure(error: Option<&anyhow::Error>) -> Option<String> {
    if Connection::current().target().ok()?.has_reached_a_master() {
        return None;
    }
    let masters = &Connection::current().masters;
    if !masters.is_empty() {
        return advice(masters);
    }
    if_nothing_listens(LOCAL_MASTER, error)
}

fn if_nothing_listens(address: &str, error: Option<&anyhow::Error>) -> Option<String> {
    let is_about_it = error.is_none_or(|it| it.chain().any(is_unreachable));
    let address = address.parse().ok().filter(|_| is_about_it)?;
    let error = std::net::TcpStream::connect_timeout(&address, TIMEOUT).err()?;
    (error.kind() == std::io::ErrorKind::ConnectionRefused).then(|| NO_CLUSTER.to_owned())
}

fn is_unreachable(cause: &(dyn std::error::Error + 'static)) -> bool {
    matches!(
        cause.downcast_ref(),
        Some(ClientError::Unreachable { .. } | ClientError::Broken { .. })
    ) || matches!(cause.downcast_ref(), Some(IdentityError::Unreachable(_)))
}

fn advice(addresses: &[String]) -> Option<String> {
    let agent = crate::block_on(async {
        let mut probes = JoinSet::new();
        for address in addresses.iter().cloned() {
            probes.spawn(tokio::time::timeout(TIMEOUT, if_agent(address)));
        }
        probes
            .join_all()
            .await
            .into_iter()
            .flatten()
            .flatten()
            .min()
    });
    Some(format!(
        "{} is an agent, not a master: pass the masters' addresses to --masters, whose port is \
         5050 by default",
        agent.ok()??
    ))
}

async fn if_agent(address: String) -> Option<String> {
    let http = Http::default();
    let (_, response) = http.get(&address, MASTER_PATH).await.ok()?;
    if response.status() != StatusCode::NOT_FOUND {
        return None;
    }
    let (_, response) = http.get(&address, AGENT_PATH).await.ok()?;
    (response.status() != StatusCode::NOT_FOUND).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_cluster_is_blamed_only_for_a_failed_connection() {
        // A bound socket keeps the port, and refuses connections until it listens.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let closed = socket.local_addr().unwrap().to_string();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap().to_string();
        let unreachable = anyhow::Error::new(IdentityError::Unreachable(closed.clone()));
        let unrelated = anyhow::anyhow!("cannot read web.yaml");
        for error in [None, Some(&unreachable)] {
            assert!(
                if_nothing_listens(&closed, error)
                    .unwrap()
                    .contains("caprock dev")
            );
            assert_eq!(if_nothing_listens(&open, error), None);
        }
        assert_eq!(if_nothing_listens(&closed, Some(&unrelated)), None);
    }
}
