//! The session with one master, which reconnects as needed. The agent keeps one with every master,
//! so that a new leader can reach it immediately.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use backon::ExponentialBuilder;
use caprock_agent_core::{Input, LinkId};
use caprock_http::backlog;
use caprock_model::Confinement;
use caprock_pki::file_certificate;
use caprock_process::supervise;
use caprock_proto::caprock::session::FromAgent;
use caprock_proto::caprock::session::agent_session_client::AgentSessionClient;
use caprock_proto::caprock::session::from_agent::Message;
use caprock_tls::{Connector, Tls, Validity};
use futures::TryStreamExt;
use rand::RngExt;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::WatchStream;
use tokio_stream::{Stream, StreamExt};
use tonic::transport::{self, Channel, Endpoint};

use crate::cluster_rules::RuleFollower;
use crate::inbox::Inbox;
use crate::store::Masters;

/// Maximum number of queued messages. A slower connection is closed.
const QUEUE_CAPACITY: usize = backlog::capacity(8192);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The pauses between the attempts of a call that no master has answered.
pub(crate) const CALL_PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(3))
    .without_max_times();
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long attempts must fail before the leader learns of it. A restart of a master is shorter.
const UNREACHED_AFTER: Duration = Duration::from_secs(5);
/// How long to wait for the last message to be sent. A master that reads it closes the session
/// sooner.
const FLUSH_TIME: Duration = Duration::from_secs(1);
/// The maximum message size. It is large, because a reregistering agent reports all of its tasks in
/// one message.
const MESSAGE_MAX_BYTES: usize = 256 * 1024 * 1024;

const PRODUCT: &str = concat!("caprock/", env!("CARGO_PKG_VERSION"));

/// The outbox of a connected master. Messages are boxed, because a channel preallocates its slots.
pub type Outbox = mpsc::Sender<Box<Message>>;

/// The error of a session. Such errors are routine, so they avoid the backtrace of `anyhow`.
pub type SessionError = Box<dyn Error + Send + Sync>;

/// Returns the HTTP user agent from which masters learn the version of an agent, whether it limits
/// the memory of every task, and which protections it provides.
pub fn user_agent(limits_memory: bool, provided: Confinement) -> String {
    let provided = provided.bits();
    format!("{PRODUCT} (limits-memory={limits_memory}; confines={provided})")
}

/// What a real agent does beside its sessions, and a simulated one does not.
#[derive(Debug, Clone)]
pub(crate) struct Extras {
    pub rules: Arc<RuleFollower>,
    /// Ends the current sessions.
    pub reconnect: Arc<Notify>,
    /// Learns from the sessions which master leads.
    pub store: Arc<Masters>,
}

/// Keeps a link to each of these masters, and to those that are added later. The link to a removed
/// master stays until the agent restarts, which costs almost nothing.
pub(crate) async fn run_all(
    user_agent: String,
    masters: Vec<String>,
    (connector, extras): (Connector, Extras),
    mut more: mpsc::UnboundedReceiver<Vec<String>>,
    inbox: Inbox,
) {
    let mut links = JoinSet::new();
    let mut known: Vec<String> = Vec::new();
    let mut named = Some(masters);
    while let Some(masters) = named {
        for address in masters {
            if known.contains(&address) {
                continue;
            }
            let link = LinkId(u32::try_from(known.len()).unwrap_or(u32::MAX));
            let (name, connector) = (user_agent.clone(), connector.clone());
            let (extras, inbox) = (Some(extras.clone()), inbox.clone());
            let run = run_as(name, link, address.clone(), connector, extras, inbox);
            links.spawn(supervise::essential("link to a master", run));
            known.push(address);
        }
        named = more.recv().await;
    }
}

/// Keeps the link to one master for as long as the process lives.
pub async fn run(link: LinkId, address: String, connector: Connector, inbox: Inbox) {
    run_as(PRODUCT.to_owned(), link, address, connector, None, inbox).await;
}

async fn run_as(
    name: String,
    link: LinkId,
    address: String,
    connector: Connector,
    extras: Option<Extras>,
    inbox: Inbox,
) {
    let attempts = AtomicUsize::new(0);
    let connect = || async {
        let attempt = attempts.fetch_add(1, Ordering::Relaxed);
        let server = caprock_resolver::server_for_attempt(&address, attempt).await;
        let connector = connector.clone().with_timeout(CONNECT_TIMEOUT);
        let endpoint = endpoint(&server)?.user_agent(name.as_str())?;
        Ok(connector.channel(endpoint).await?)
    };
    keep_link(
        link,
        &address,
        connect,
        Some(connector.tls()),
        extras,
        inbox,
    )
    .await;
}

/// Works like [`run`], but over the connections that `connect` returns.
pub async fn run_over<F>(link: LinkId, address: &str, connect: impl Fn() -> F, inbox: Inbox)
where
    F: Future<Output = Result<Channel, SessionError>>,
{
    keep_link(link, address, connect, None, None, inbox).await;
}

async fn keep_link<F>(
    link: LinkId,
    address: &str,
    connect: impl Fn() -> F,
    tls: Option<&Tls>,
    extras: Option<Extras>,
    inbox: Inbox,
) where
    F: Future<Output = Result<Channel, SessionError>>,
{
    let mut backoff = BACKOFF_MIN;
    let mut has_warned = false;
    let mut last_denial = None;
    let mut reach = Reach::new(address);
    loop {
        match session(link, connect(), tls, extras.as_ref(), &inbox, &mut reach).await {
            Ok(true) => {
                backoff = BACKOFF_MIN;
                last_denial = None;
            }
            Ok(false) => {}
            Err(error) => {
                tracing::debug!(%address, error = &*error, "no session with the master");
                // A name that has resolved once keeps its addresses, so one warning is enough.
                if !has_warned && let Some(error) = caprock_resolver::unresolved(address) {
                    tracing::warn!(%address, %error, "cannot resolve a master's name; retrying");
                    has_warned = true;
                }
                if let Some(reason) = denial(&*error, tls)
                    && last_denial.as_ref() != Some(&reason)
                {
                    tracing::warn!(%address, reason, "the master does not admit this agent");
                    last_denial = Some(reason);
                }
                if is_refused(&*error) {
                    backoff = BACKOFF_MAX;
                }
            }
        }
        reach.session_ended(&inbox).await;
        let pause = rand::rng().random_range(backoff / 2..=backoff);
        tokio::time::sleep(pause).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// Tracks whether a master responds, and notifies the agent when that changes.
struct Reach<'a> {
    address: &'a str,
    /// The end of the last session in which the master responded, or else of the first attempt.
    silent_since: Option<Instant>,
    is_reached: bool,
}

impl<'a> Reach<'a> {
    fn new(address: &'a str) -> Self {
        Self {
            address,
            silent_since: None,
            is_reached: true,
        }
    }

    async fn master_responded(&mut self, inbox: &Inbox) {
        self.silent_since = None;
        self.set(true, inbox).await;
    }

    async fn session_ended(&mut self, inbox: &Inbox) {
        if self.silent_since.get_or_insert_with(Instant::now).elapsed() >= UNREACHED_AFTER {
            self.set(false, inbox).await;
        }
    }

    async fn set(&mut self, is_reached: bool, inbox: &Inbox) {
        if std::mem::replace(&mut self.is_reached, is_reached) != is_reached {
            let address = self.address.to_owned();
            let tried = inbox.input(Input::MasterTried {
                address,
                is_reached,
            });
            tried.await;
        }
    }
}

/// Returns whether the connection was refused, which means that the master is down. The agent then
/// backs off, because reconnects from thousands of agents would slow down the next leader.
fn is_refused(error: &(dyn Error + 'static)) -> bool {
    let mut causes = anyhow::Chain::new(error).filter_map(|e| e.downcast_ref::<io::Error>());
    causes.any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Says why a running master has denied a session, as it does when the agent's opening ends.
fn denial(error: &(dyn Error + 'static), tls: Option<&Tls>) -> Option<String> {
    let status = error.downcast_ref::<tonic::Status>()?;
    let is_anonymous = tls.is_some_and(|it| it.material().own.is_none());
    let remedy = if is_anonymous {
        "; an agent without a certificate needs the wide opening (--open of the masters), or a \
         token from `caprock token create --role agent` in --join-token-file"
    } else {
        ""
    };
    let is_denied = status.code() == tonic::Code::PermissionDenied;
    // A master refuses plaintext by closing the connection, whose error says nothing.
    let reason = (status.source()).map_or(status.message(), |_| "it accepts only TLS");
    is_denied.then(|| format!("{reason}{remedy}"))
}

/// Runs one session, and returns whether the master sent anything.
async fn session(
    link: LinkId,
    channel: impl Future<Output = Result<Channel, SessionError>>,
    tls: Option<&Tls>,
    extras: Option<&Extras>,
    inbox: &Inbox,
    reach: &mut Reach<'_>,
) -> Result<bool, SessionError> {
    // This also notices a certificate that arrives during the handshake.
    let reconnect = extras.map(|it| it.reconnect.notified());
    let channel = channel.await?;
    let for_rules = channel.clone();
    let beside = async {
        let Some((extras, reconnect)) = extras.zip(reconnect) else {
            return std::future::pending().await;
        };
        tokio::select! {
            () = Box::pin(extras.rules.follow(for_rules)) => {}
            () = reconnect => {}
        }
    };
    let (outbox, messages) = mpsc::channel(QUEUE_CAPACITY);
    // Report the link first, because a master may respond only after it has received Hello.
    inbox.link_up(link, outbox).await;
    let outcome = tokio::select! {
        outcome = Box::pin(converse(channel, messages, link, tls, extras, inbox, reach)) => outcome,
        () = beside => Ok(true),
    };
    inbox.link_down(link).await;
    outcome
}

/// Returns the endpoint through which agents connect to the master at this address.
pub fn endpoint(address: &str) -> Result<Endpoint, transport::Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .user_agent(PRODUCT)?
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    Ok(endpoint)
}

async fn converse(
    channel: Channel,
    messages: mpsc::Receiver<Box<Message>>,
    link: LinkId,
    tls: Option<&Tls>,
    extras: Option<&Extras>,
    inbox: &Inbox,
    reach: &mut Reach<'_>,
) -> Result<bool, SessionError> {
    let mut client = AgentSessionClient::new(channel)
        .max_decoding_message_size(MESSAGE_MAX_BYTES)
        .max_encoding_message_size(MESSAGE_MAX_BYTES);
    let (outgoing, sent) = Outgoing::new(messages, tls);
    let incoming = client.open(outgoing).await?.into_inner();
    let address = reach.address;
    let incoming = incoming.inspect_ok(|message| {
        if let Some(extras) = extras {
            extras.store.note(address, message);
        }
    });
    // Box immediately, because this future would reserve 7 kB for each message that it holds.
    let mut incoming = incoming.map_ok(|message| Box::new(Input::Master { link, message }));
    let farewell = async {
        // This fails only if the stream was dropped unread, in which case the connection is already
        // dead.
        let _ = sent.await;
        tokio::time::sleep(FLUSH_TIME).await;
    };
    tokio::pin!(farewell);
    let mut spoke = false;
    loop {
        tokio::select! {
            received = incoming.next() => match received.transpose()? {
                Some(input) => {
                    spoke = true;
                    inbox.boxed_input(input).await;
                    reach.master_responded(inbox).await;
                }
                None => return Ok(spoke),
            },
            () = &mut farewell => return Ok(spoke),
        }
    }
}

/// The outgoing stream, which signals its own end. A session that the agent closes ends when
/// everything is sent, even if the master keeps its side open.
struct Outgoing {
    messages: mpsc::Receiver<Box<Message>>,
    sent: Option<oneshot::Sender<()>>,
    /// The reports about `--tls-cert`, which wait for Hello because that must be the first message.
    validities: Option<WatchStream<Option<Validity>>>,
    has_greeted: bool,
}

impl Outgoing {
    fn new(
        messages: mpsc::Receiver<Box<Message>>,
        tls: Option<&Tls>,
    ) -> (Self, oneshot::Receiver<()>) {
        let (sender, sent) = oneshot::channel();
        (
            Self {
                messages,
                sent: Some(sender),
                validities: tls.map(|it| WatchStream::new(it.file_validity())),
                has_greeted: false,
            },
            sent,
        )
    }
}

impl Stream for Outgoing {
    type Item = FromAgent;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<FromAgent>> {
        while self.has_greeted
            && let Some(validities) = &mut self.validities
            && let Poll::Ready(Some(validity)) = Pin::new(validities).poll_next(context)
        {
            if let Some(validity) = validity.map(file_certificate::to_proto) {
                let message = Some(Message::FileCertificate(validity));
                return Poll::Ready(Some(FromAgent { message }));
            }
        }
        let next = std::task::ready!(self.messages.poll_recv(context));
        self.has_greeted = true;
        if next.is_none()
            && let Some(sent) = self.sent.take()
        {
            // The session may have ended already.
            let _ = sent.send(());
        }
        Poll::Ready(next.map(|message| FromAgent {
            message: Some(*message),
        }))
    }
}
