//! The gRPC session with the current leader on behalf of one Mesos agent. A leader connects to
//! itself like any other member.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context;
use caprock_gateway::LeaderAddress;
use caprock_libprocess::Pid;
use caprock_master_driver::agent_sessions::{ADDRESS, PROOF};
use caprock_proto::caprock::session::mesos_agent_session_client::MesosAgentSessionClient;
use caprock_proto::caprock::session::{FromAgent, FromMaster, Hello, from_agent};
use caprock_tls::{Connector, Role};
use futures::StreamExt;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::metadata::MetadataValue;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::Host;

/// Messages that wait for a slow leader. If there are more, the session is replaced.
const OUTBOX: usize = 8_192;
const ORDER_BYTES_MAX: usize = 256 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const LEADER_WAIT: Duration = Duration::from_secs(60);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// What the leader needs to authenticate an agent.
pub(super) struct Proof {
    /// The CRAM-MD5 proof, or empty if the agent has none.
    pub text: String,
    /// The address that its messages come from.
    pub address: IpAddr,
}

/// The current session of an agent.
pub(super) struct Upstream {
    agent: Pid,
    proof: Proof,
    /// The pause before the next session. It grows while sessions are short.
    backoff: Duration,
    session: Session,
}

struct Session {
    opened_at: Instant,
    outbox: mpsc::Sender<Box<from_agent::Message>>,
    incoming: mpsc::Receiver<Box<FromMaster>>,
    _task: AbortOnDropHandle<()>,
}

impl Upstream {
    pub fn open(host: &Host, agent: &Pid, proof: Proof, hello: Hello) -> Self {
        Self {
            session: Session::open(host, agent, &proof, hello, Duration::ZERO),
            agent: agent.clone(),
            proof,
            backoff: BACKOFF_MIN,
        }
    }

    /// Drops the session with its unread messages, and opens the next one.
    pub fn reopen(&mut self, host: &Host, hello: Hello) {
        if self.session.opened_at.elapsed() > 2 * BACKOFF_MAX {
            self.backoff = BACKOFF_MIN;
        }
        self.session = Session::open(host, &self.agent, &self.proof, hello, self.backoff);
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }

    /// Queues a message. Returns false if the session has ended or is not being read.
    pub fn send(&self, message: from_agent::Message) -> bool {
        self.session.outbox.try_send(Box::new(message)).is_ok()
    }

    /// Returns the leader's next message, or `None` when the session has ended.
    pub async fn next(&mut self) -> Option<Box<FromMaster>> {
        self.session.incoming.recv().await
    }

    /// Ends the session once its queued messages are sent.
    pub async fn finish(mut self) {
        drop(self.session.outbox);
        let ended = async { while self.session.incoming.recv().await.is_some() {} };
        if tokio::time::timeout(FLUSH_TIMEOUT, ended).await.is_err() {
            tracing::debug!(agent = %self.agent, "the leader did not close the session in time");
        }
    }
}

impl Session {
    fn open(host: &Host, agent: &Pid, proof: &Proof, hello: Hello, pause: Duration) -> Self {
        let (outbox, outgoing) = mpsc::channel(OUTBOX);
        let (received, incoming) = mpsc::channel(1);
        let hello = Box::new(from_agent::Message::Hello(hello));
        let messages = futures::stream::iter([hello]).chain(ReceiverStream::new(outgoing));
        let mut request = tonic::Request::new(messages.map(from_agent));
        for (key, value) in [(PROOF, &proof.text), (ADDRESS, &proof.address.to_string())] {
            let value = MetadataValue::from_bytes(value.as_bytes());
            request.metadata_mut().insert_bin(key, value);
        }
        let leader = LeaderAddress::new(host.store.leadership());
        let connector = host.tls.link(Role::Master).with_timeout(CONNECT_TIMEOUT);
        let agent = agent.clone();
        let task = tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            let Some(address) = leader.by(Instant::now() + LEADER_WAIT).await else {
                return;
            };
            let result = tokio::select! {
                result = Box::pin(relay(&address, connector, request, received)) => result,
                () = leader.other_than(&address) => Ok(()),
            };
            let Err(error) = result else { return };
            let code = error.downcast_ref::<Status>().map(Status::code);
            let error = format!("{error:#}");
            match code {
                Some(Code::PermissionDenied | Code::FailedPrecondition | Code::Unimplemented) => {
                    tracing::warn!(%agent, address, error, "the leader rejected a Mesos agent");
                }
                _ => tracing::debug!(%agent, address, error, "session of a Mesos agent ended"),
            }
        });
        Self {
            opened_at: Instant::now(),
            outbox,
            incoming,
            _task: AbortOnDropHandle::new(task),
        }
    }
}

fn from_agent(message: Box<from_agent::Message>) -> FromAgent {
    FromAgent {
        message: Some(*message),
    }
}

async fn relay(
    address: &str,
    connector: Connector,
    request: impl tonic::IntoStreamingRequest<Message = FromAgent>,
    received: mpsc::Sender<Box<FromMaster>>,
) -> anyhow::Result<()> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .http2_keep_alive_interval(Duration::from_secs(10))
        .keep_alive_timeout(Duration::from_secs(5));
    let channel = connector.channel(endpoint).await?;
    let mut client =
        MesosAgentSessionClient::new(channel).max_decoding_message_size(ORDER_BYTES_MAX);
    let mut incoming = client.open(request).await?.into_inner();
    while let Some(message) = incoming.message().await?.map(Box::new) {
        let sent = received.send(message).await.ok();
        sent.context("the session with the leader is closed")?;
    }
    Ok(())
}
