//! Agent sessions. Every master accepts them, but only the leader sends orders. The other sessions
//! stay open so that the next leader can announce itself immediately.

use std::pin::Pin;
use std::sync::Arc;

use caprock_http::backlog;
use caprock_http::server::LastRead;
use caprock_leader::AgentSessionId;
use caprock_master_access::{self as access, Access};
use caprock_master_state::epochs::{NewerSession, Witness};
use caprock_master_state::file_certificates::Listing;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::published::Published;
use caprock_master_state::requests::Requests;
use caprock_proto::caprock::session::agent_session_server::{AgentSession, AgentSessionServer};
use caprock_proto::caprock::session::mesos_agent_session_server::{
    MesosAgentSession, MesosAgentSessionServer,
};
use caprock_proto::caprock::session::{FromAgent, FromMaster, Hello, from_agent};
use caprock_quorum::epochs::{Claim, may_claim_agent};
use caprock_registry::{IMPORTED_REGISTRATION, MESOS_REGISTRATION};
use caprock_tls::Peer;
use futures::{Stream, StreamExt, TryStreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use crate::DriverHandle;
use crate::agent_versions::{AgentVersions, adapt};
use crate::takeover::Takeover;

/// The metadata key of a Mesos agent's CRAM-MD5 proof, which the leader verifies again.
pub const PROOF: &str = "caprock-agent-proof-bin";
/// The metadata key of a Mesos agent's IP address, by which the leader finds its opening.
pub const ADDRESS: &str = "caprock-agent-address-bin";

/// The number of orders that are queued for an agent before its stream is closed.
const ORDER_BUFFER: usize = 4_096;

/// The maximum size of an agent's message. The largest is its full report when it attaches.
const AGENT_MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Serves `caprock.session.AgentSession`.
#[derive(Debug, Clone)]
pub struct AgentService {
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub driver: DriverHandle,
    pub access: Arc<Access>,
    pub agent_versions: Arc<AgentVersions>,
    pub requests: Arc<Requests>,
    pub takeover: Arc<Takeover>,
    pub witness: Arc<Witness>,
    /// Whether the cluster's own CA issues the certificates.
    pub manages_certificates: bool,
}

impl AgentService {
    /// Adds the services for both kinds of agents to the master's routes.
    pub fn add_to(self: &Arc<Self>, routes: Routes) -> Routes {
        let agents = AgentSessionServer::from_arc(Arc::clone(self))
            .max_decoding_message_size(AGENT_MESSAGE_BYTES_MAX);
        let mesos_agents = MesosAgentSessionServer::from_arc(Arc::clone(self))
            .max_decoding_message_size(AGENT_MESSAGE_BYTES_MAX);
        routes.add_service(agents).add_service(mesos_agents)
    }
}

type Orders = Pin<Box<dyn Stream<Item = Result<FromMaster, Status>> + Send>>;

/// The other end of a stream.
struct Origin {
    /// The agent. It is absent if a master holds the stream for a Mesos agent.
    peer: Option<Peer>,
    is_mesos: bool,
    version: Option<Arc<str>>,
    /// Set if the agent has seen a newer epoch than this master.
    _newer: Option<Box<NewerSession>>,
    hostname: Box<str>,
    certificate: Option<Listing>,
}

#[tonic::async_trait]
impl AgentSession for AgentService {
    type OpenStream = Orders;

    async fn open(
        &self,
        request: Request<Streaming<FromAgent>>,
    ) -> Result<Response<Orders>, Status> {
        let origin = Origin {
            peer: request.extensions().get::<Peer>().cloned(),
            is_mesos: false,
            version: AgentVersions::of_stream(request.metadata()),
            _newer: None,
            hostname: Box::default(),
            certificate: None,
        };
        access::check_registration(&self.access, origin.peer.as_ref())?;
        self.accept(origin, request).await
    }
}

#[tonic::async_trait]
impl MesosAgentSession for AgentService {
    type OpenStream = Orders;

    async fn open(
        &self,
        request: Request<Streaming<FromAgent>>,
    ) -> Result<Response<Orders>, Status> {
        let proof = request.metadata().get_bin(PROOF);
        let proof = proof
            .and_then(|proof| proof.to_bytes().ok())
            .unwrap_or_default();
        // The master that the agent is connected to has checked its source.
        let may_be_open = self.access.tls.has_wide_opening();
        let address = request.metadata().get_bin(ADDRESS);
        let address =
            address.and_then(|it| str::from_utf8(&it.to_bytes().ok()?).ok()?.parse().ok());
        let proof = String::from_utf8_lossy(&proof);
        access::check_mesos_agent(&self.access, &proof, may_be_open, address)
            .map_err(|error| Status::permission_denied(error.to_string()))?;
        if self.takeover.awaits_import() {
            let text = "Mesos agents are accepted after `caprock migrate import`; to do without an \
                        import, restart the masters without --await-import";
            return Err(Status::failed_precondition(text));
        }
        let origin = Origin {
            peer: None,
            is_mesos: true,
            version: None,
            _newer: None,
            hostname: Box::default(),
            certificate: None,
        };
        self.accept(origin, request).await
    }
}

impl AgentService {
    /// Refuses an agent that has a leader in an older epoch, and records one that has seen a newer
    /// epoch.
    fn compare_epochs(&self, hello: &Hello) -> Result<Option<Box<NewerSession>>, Status> {
        let own = self.store.claim();
        if self.store.cluster_id().as_ref() != Some(&hello.cluster_id) {
            return Ok(None);
        }
        if !may_claim_agent(own, Claim::plain(hello.highest_epoch, hello.has_leader)) {
            return Err(Status::unavailable(
                "this master was recovered or restored, but the agent still has a leader",
            ));
        }
        if hello.highest_epoch <= own.epoch {
            return Ok(None);
        }
        tracing::error!(
            agent = %hello.agent_id, hostname = %hello.hostname,
            agent_epoch = hello.highest_epoch, local_epoch = own.epoch,
            "agent has seen a newer epoch and rejects this master; if these masters should \
             continue, stop the others and run `caprock quorum recover` on one of these"
        );
        Ok(Some(Box::new(self.witness.note_newer(hello))))
    }

    async fn accept(
        &self,
        origin: Origin,
        request: Request<Streaming<FromAgent>>,
    ) -> Result<Response<Orders>, Status> {
        let last_read = request.extensions().get::<LastRead>().cloned();
        let mut from_agent = request.into_inner();
        let first = from_agent.message().await?.and_then(|first| first.message);
        let Some(from_agent::Message::Hello(mut hello)) = first else {
            return Err(Status::invalid_argument("the first message must be Hello"));
        };
        access::check_agent(&self.access, origin.peer.as_ref(), &hello.agent_id)?;
        let version = origin.version.as_deref().unwrap_or_default();
        hello.caprock_version = (!origin.is_mesos).then(|| version.to_owned());
        let origin = Origin {
            _newer: self.compare_epochs(&hello)?,
            hostname: hello.hostname.as_str().into(),
            ..origin
        };
        let (orders, outgoing) = mpsc::channel(backlog::capacity(ORDER_BUFFER));
        let mut expander = crate::Expander::new(&hello);
        let opened = self.driver.agent_opened(hello, orders, last_read).await;
        let Some((session, ended)) = opened else {
            return Err(Status::unavailable("this master is stopping"));
        };
        let version = origin.version.clone();
        tokio::spawn(read(
            Box::new(self.clone()),
            origin,
            session,
            ended,
            from_agent,
        ));
        Ok(Response::new(Box::pin(ReceiverStream::new(outgoing).map(
            move |order| Ok(adapt(expander.expand(*order), version.as_deref())),
        ))))
    }
}

/// Forwards the agent's messages to the driver until either side closes the stream.
async fn read(
    service: Box<AgentService>,
    mut origin: Origin,
    session: AgentSessionId,
    mut ended: oneshot::Receiver<()>,
    from_agent: Streaming<FromAgent>,
) {
    // Box immediately, because this future would reserve space for each message that it holds.
    let mut messages = from_agent.map_ok(|received| received.message.map(Box::new));
    let peer = &origin.peer;
    loop {
        let received = tokio::select! {
            _ = &mut ended => return,
            received = messages.try_next() => received,
        };
        match received {
            Ok(Some(Some(mut message))) => {
                // The driver closes the session when it is notified that the stream has ended.
                if access::check_agent(&service.access, peer.as_ref(), agent_id(&message)).is_err()
                    || !is_of_kind(&message, origin.is_mesos)
                {
                    break;
                }
                if let from_agent::Message::FileCertificate(validity) = &*message {
                    let holder = format!("agent {}", origin.hostname);
                    let listing = service.published.file_certificates.add(&holder, *validity);
                    drop(origin.certificate.replace(listing));
                    continue;
                }
                if let from_agent::Message::Attach(attach) = &mut *message {
                    attach.certified_id = certified_id(&service, peer.as_ref());
                    access::disown_references(&service.published.registry(), attach);
                }
                if let Some(version) = &origin.version {
                    note_version(&service, &message, version);
                }
                count(&service.requests, &message);
                if !service.driver.agent_message(session, message).await {
                    return;
                }
            }
            // Ignore a message from a newer agent that this master does not know.
            Ok(Some(None)) => {}
            Ok(None) => break,
            Err(status) => {
                tracing::debug!(?session, %status, "agent stream failed");
                break;
            }
        }
    }
    service.driver.agent_closed(session).await;
}

/// Returns whether a message fits its stream. Each kind of agent authenticates in its own way, so
/// neither may register as the other.
fn is_of_kind(message: &from_agent::Message, is_mesos: bool) -> bool {
    match message {
        from_agent::Message::Attach(attach) => {
            attach.registration_id.starts_with(MESOS_REGISTRATION) == is_mesos
                && !attach.registration_id.starts_with(IMPORTED_REGISTRATION)
        }
        from_agent::Message::Confirm(_) | from_agent::Message::InSync(_) => !is_mesos,
        _ => true,
    }
}

fn note_version(service: &AgentService, message: &from_agent::Message, version: &Arc<str>) {
    match message {
        from_agent::Message::Attach(attach) => {
            service.agent_versions.note(&attach.address, version);
        }
        from_agent::Message::Confirm(confirm) => {
            let registry = service.published.registry();
            if let Some(agent) = registry.agent(&confirm.agent_id.as_str().into()) {
                service.agent_versions.note(&agent.address, version);
            }
        }
        _ => {}
    }
}

/// Returns the ID that a certificate from this cluster's CA assigns to a new agent. External
/// certificates name hosts, which may run several agents.
fn certified_id(service: &AgentService, peer: Option<&Peer>) -> String {
    let identity = peer.and_then(Peer::identity);
    let identity = identity.filter(|_| service.manages_certificates);
    identity.map_or_else(String::new, |identity| identity.id().to_owned())
}

/// Returns the agent ID in a message, or an empty string.
fn agent_id(message: &from_agent::Message) -> &str {
    match message {
        from_agent::Message::Attach(attach) => &attach.agent_id,
        from_agent::Message::Confirm(confirm) => &confirm.agent_id,
        from_agent::Message::InSync(notice) => &notice.agent_id,
        _ => "",
    }
}

/// Counts a message under the name of Mesos' metric (Mesos: src/master/metrics.cpp).
fn count(requests: &Requests, message: &from_agent::Message) {
    let metric = match message {
        from_agent::Message::Attach(attach) if attach.agent_id.is_empty() => {
            "master/messages_register_slave"
        }
        from_agent::Message::Attach(_) | from_agent::Message::Confirm(_) => {
            "master/messages_reregister_slave"
        }
        from_agent::Message::Update(_) => "master/messages_status_update",
        from_agent::Message::ExecutorMessage(_) => "master/messages_executor_to_framework",
        from_agent::Message::ExecutorExited(_) => "master/messages_exited_executor",
        from_agent::Message::Unregister(_) => "master/messages_unregister_slave",
        from_agent::Message::OperationUpdate(_) => "master/messages_operation_status_update",
        _ => return,
    };
    requests.received(metric);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size_of_future<A, B, C, D, E, F>(_: impl Fn(A, B, C, D, E) -> F) -> usize {
        size_of::<F>()
    }

    /// Checks the reader's size, which matters because every master has one reader for each agent.
    #[test]
    fn reader_of_a_session_is_small() {
        let bytes = size_of_future(read);
        assert!(bytes <= 2_048, "{bytes}");
    }
}
