//! Apache Mesos agents. The master that an agent connects to runs an adapter for it, and holds an
//! agent session with the current leader on its behalf.
//!
//! ```text
//!   Mesos agent ◄─ libprocess ─► any master: conversation ◄─ gRPC: upstream ─► leader
//! ```
//!
//! Reading order: this file, `conversation`, `upstream`, `transport`, `authentication`, `wake`,
//! `takeover`. The translation itself is in `caprock-mesos`.

mod authentication;
mod conversation;
mod takeover;
mod transport;
mod upstream;
mod wake;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use caprock_http::server::Dialled;
use caprock_http::tally::Tally;
use caprock_http::{Reply, reply};
use caprock_libprocess::scheduler::{self, FromScheduler};
use caprock_libprocess::{Letter, Message, Pid};
use caprock_master_access::openings::NEEDS_TLS;
use caprock_master_access::{Access, Authenticator};
use caprock_master_api::responses::openings::OpeningKind;
use caprock_master_api::table::AGENT_MESSAGES;
use caprock_master_driver::DriverHandle;
use caprock_master_driver::takeover::Takeover;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_mesos::agent::{self, BadMessage, FromMesos, Outgoing};
use caprock_model::opening::Purpose;
use caprock_process::supervise;
use caprock_process::threads;
use caprock_tls::Tls;
use caprock_tls::{Connector, Peer};
use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use transport::Route;
use upstream::Proof;

pub use transport::connector;

/// Messages of one agent that are queued. Further ones wait in its connection.
const QUEUE: usize = 64;
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const PACKAGE: &str = "mesos.internal.";

/// A PID with the IP address that its messages come from, so that no other machine can use it.
type Sender = (Pid, IpAddr);

/// The parts of the master that the sessions of Mesos agents use.
#[derive(Debug)]
pub struct Host {
    pub config: Arc<MasterConfig>,
    pub member: MemberInfo,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub tls: Tls,
    pub authenticator: Arc<Authenticator>,
    pub access: Arc<Access>,
    pub driver: DriverHandle,
    pub takeover: Arc<Takeover>,
}

/// The Mesos agents that are connected to this master.
#[derive(Debug)]
pub struct MesosAgents {
    host: Arc<Host>,
    advertised: Option<SocketAddr>,
    connector: Connector,
    conversations: Mutex<BTreeMap<Sender, mpsc::Sender<FromMesos>>>,
    authentications: Mutex<BTreeMap<Sender, mpsc::Sender<FromScheduler>>>,
    /// The proofs of agents that have just authenticated.
    proofs: Mutex<BTreeMap<Sender, String>>,
    per_address: Tally<IpAddr>,
    stopping: CancellationToken,
    running: TaskTracker,
}

impl MesosAgents {
    /// Starts to accept Mesos agents.
    pub fn start(host: Arc<Host>, advertised: Option<SocketAddr>) -> Arc<Self> {
        let agents = Arc::new(Self {
            connector: connector(&host.tls),
            host,
            advertised,
            conversations: Mutex::default(),
            authentications: Mutex::default(),
            proofs: Mutex::default(),
            per_address: Tally::default(),
            stopping: CancellationToken::new(),
            running: TaskTracker::new(),
        });
        let waking = Arc::clone(&agents);
        let wake = move || wake::run(Arc::clone(&waking));
        agents.spawn(supervise::restarting("Mesos agents", wake));
        let host = Arc::clone(&agents.host);
        let takeover = move || takeover::run(Arc::clone(&host));
        agents.spawn(supervise::restarting("takeover from Mesos", takeover));
        agents
    }

    /// Ends all sessions, and prompts the agents to look for their next master.
    pub async fn stop(&self) {
        self.stopping.cancel();
        self.running.close();
        if tokio::time::timeout(STOP_TIMEOUT, self.running.wait())
            .await
            .is_err()
        {
            tracing::warn!("some Mesos agents were not notified of this master's shutdown");
        }
    }

    /// Returns whether a message is from an agent. Scheduler drivers authenticate with the same
    /// messages.
    pub fn is_from_agent(&self, letter: &Letter) -> bool {
        match letter.message.name.trim_start_matches(PACKAGE) {
            "AuthenticateMessage" => {
                let read = scheduler::read(&letter.message, &self.host.config.limits);
                matches!(read, Ok(FromScheduler::Authenticate(pid)) if pid.is_agent())
            }
            "AuthenticationStartMessage" | "AuthenticationStepMessage" => {
                let sender = peer_of(letter).map(|peer| (letter.from.clone(), peer.address.ip()));
                sender.is_ok_and(|sender| self.authentications.lock().contains_key(&sender))
            }
            name => AGENT_MESSAGES.iter().any(|row| row.name == name),
        }
    }

    /// Handles a message from an agent.
    ///
    /// # Errors
    /// Fails if the message is rejected. The agent does not read the response, and retries.
    pub async fn take(self: Arc<Self>, letter: Letter) -> Result<(), Box<Reply>> {
        letter.admit(AGENT_MESSAGES)?;
        let (peer, from) = (peer_of(&letter)?, &letter.from);
        let refusal = |error| reply::text(StatusCode::FORBIDDEN, format!("{from}: {error}"));
        self.check_transport(peer).map_err(refusal)?;
        let sender = (from.clone(), peer.address.ip());
        let name = letter.message.name.trim_start_matches(PACKAGE);
        if name.starts_with("Authenticat") {
            return authentication::take(&self, sender, &letter).await;
        }
        let mut inbox = self.conversations.lock().get(&sender).cloned();
        let is_registration = matches!(name, "RegisterSlaveMessage" | "ReregisterSlaveMessage");
        if inbox.is_none() && !is_registration {
            return Ok(());
        }
        let proof = is_registration
            .then(|| self.proof_of(&sender, peer.is_open()))
            .transpose()?;
        let message = self.decode(name, &letter)?;
        if let Some(proof) = proof.filter(|_| inbox.is_none()) {
            inbox = Some(self.open(sender, self.route(&letter)?, proof)?);
        }
        if let Some(inbox) = inbox
            && inbox.send(message).await.is_err()
        {
            tracing::debug!(agent = %letter.from, "dropping a message of a closed session");
        }
        Ok(())
    }

    /// Checks that a sender has an opening, or else the TLS or the flag that it needs.
    fn check_transport(&self, peer: &Peer) -> anyhow::Result<()> {
        let (host, address) = (&self.host, peer.address.ip().to_canonical());
        let purpose = Purpose::MesosAgents;
        let note = |kind| (host.authenticator.callers).note(address, None, Some(purpose), kind);
        if peer.is_open() {
            note(Some(OpeningKind::Wide));
        } else if host.authenticator.is_opened(&address.into(), purpose) {
            note(Some(OpeningKind::Narrow));
            return Ok(());
        } else if !peer.is_encrypted {
            let config = host.published.config();
            let mut networks = config.plaintext_mesos_agents.iter();
            if !networks.any(|it| it.contains(&address)) {
                note(None);
                anyhow::bail!(NEEDS_TLS);
            }
        }
        Ok(transport::check(peer)?)
    }

    /// Returns the proof of an agent's principal, after checking that the agent may register.
    fn proof_of(&self, sender: &Sender, is_open: bool) -> Result<String, Box<Reply>> {
        let proof = self.proofs.lock().get(sender).cloned().unwrap_or_default();
        let checked = caprock_master_access::check_mesos_agent(
            &self.host.access,
            &proof,
            is_open,
            Some(sender.1),
        );
        let refusal = |text| reply::text(StatusCode::FORBIDDEN, format!("{}: {text}", sender.0));
        checked.map_err(refusal)?;
        Ok(proof)
    }

    fn decode(&self, name: &str, letter: &Letter) -> Result<FromMesos, Box<Reply>> {
        let mut memory = self.host.config.limits.memory();
        let mut refusal = None;
        let mut reserve = |bytes| memory.grow(bytes).map_err(|it| refusal = Some(it)).is_ok();
        let (body, address) = (&letter.message.body, letter.from.address().to_string());
        let decoded = threads::compute(threads::is_large(body.len()), || {
            agent::decode(name, body, &address, &mut reserve)
        });
        decoded.map_err(|error| match (error, refusal) {
            (BadMessage::TooLarge, Some(refusal)) => refusal,
            (error, _) => reply::bad_request(format!("{}: {error}", letter.from)).into(),
        })
    }

    /// Returns the route to the sender of a message.
    fn route(&self, letter: &Letter) -> Result<Route, Box<Reply>> {
        let Dialled(dialled) = letter.parts.extensions.get().ok_or_else(internal_error)?;
        let dialled = SocketAddr::new(dialled.ip().to_canonical(), dialled.port());
        let actor = letter
            .parts
            .uri
            .path()
            .split('/')
            .nth(1)
            .unwrap_or_default();
        let master_pid = format!("{actor}@{}", self.advertised.unwrap_or(dialled));
        Ok(Route::back_to(
            peer_of(letter)?,
            master_pid,
            &self.connector,
        ))
    }

    fn open(
        self: &Arc<Self>,
        sender: Sender,
        route: Route,
        proof: String,
    ) -> Result<mpsc::Sender<FromMesos>, Box<Reply>> {
        let mut conversations = self.conversations.lock();
        if let Some(inbox) = conversations.get(&sender) {
            return Ok(inbox.clone());
        }
        if self.stopping.is_cancelled() {
            return Err(reply::status_line(StatusCode::SERVICE_UNAVAILABLE).into());
        }
        let place = self.place_of(sender.1)?;
        let (inbox, messages) = mpsc::channel(QUEUE);
        conversations.insert(sender.clone(), inbox.clone());
        let agents = Arc::clone(self);
        self.running.spawn(async move {
            let proof = Proof {
                text: proof,
                address: sender.1,
            };
            let run = conversation::run(&agents, &sender.0, &route, proof, messages);
            if let Err(error) = Box::pin(run).await {
                tracing::warn!(agent = %sender.0, %error, "lost the connection to a Mesos agent");
            }
            agents.conversations.lock().remove(&sender);
            drop(place);
        });
        Ok(inbox)
    }

    fn place_of(&self, address: IpAddr) -> Result<impl Send + use<>, Box<Reply>> {
        let limit = self.host.config.limits.max_connections_per_address;
        self.per_address.take(address, limit).ok_or_else(|| {
            let text = "Too many Mesos agents at this address (--max-connections-per-address)";
            reply::too_many(text).into()
        })
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(work));
    }
}

fn peer_of(letter: &Letter) -> Result<&Peer, Box<Reply>> {
    letter.parts.extensions.get().ok_or_else(internal_error)
}

fn internal_error() -> Box<Reply> {
    reply::status_line(StatusCode::INTERNAL_SERVER_ERROR).into()
}

fn message(Outgoing { name, body }: Outgoing) -> Message {
    let name = format!("{PACKAGE}{name}");
    Message { name, body }
}
