//! Serves schedulers that use the libmesos driver. Each gets a session that acts as a v1 scheduler
//! towards the gateway, even on the leader, so failover, fencing and idempotency keys work as for
//! any scheduler.
//!
//! Reading order: this file, `driver_session`, `upstream`, `offers`, `view`, `authentication`.

mod authentication;
mod driver_session;
mod offers;
mod upstream;
mod view;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use caprock_http::server::Dialled;
use caprock_http::tally::Tally;
use caprock_http::{Reply, reply};
use caprock_libprocess::scheduler::{self, FromScheduler};
use caprock_libprocess::{Letter, Pid, Records};
use caprock_master_api::table::MESSAGES;
use caprock_pki::names::host_of;
use caprock_process::own_address::means_this_machine;
use caprock_proto::caprock::drivers::SchedulerRecord;
use caprock_tls::Peer;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Gateway;
use super::outage::Delayed;

/// The number of messages queued for one driver. Further messages wait in its connection.
const QUEUE: usize = 64;

type Inbox = mpsc::Receiver<FromScheduler>;
/// A libprocess PID with its source IP, so that another machine cannot impersonate it.
type Sender = (Pid, IpAddr);

/// The drivers of this master or gateway.
#[derive(Debug)]
pub struct Drivers {
    gateway: Gateway,
    records: Records,
    advertised: Option<SocketAddr>,
    /// Whether drivers are told the address that they connected to, instead of the leader's.
    stands_in: bool,
    inboxes: Mutex<BTreeMap<Sender, mpsc::Sender<FromScheduler>>>,
    /// The proofs of schedulers that have just authenticated.
    proofs: Mutex<BTreeMap<Sender, String>>,
    per_address: Tally<IpAddr>,
    stopping: CancellationToken,
}

/// Resolves `--advertise` to the address that drivers connect to. `own` is the IP address that this
/// process publishes, and replaces the loopback address of the machine's own name.
pub fn advertised(flag: Option<&str>, own: IpAddr) -> Option<SocketAddr> {
    let flag = flag?;
    let found = caprock_resolver::resolve_blocking(flag).inspect_err(|error| {
        tracing::warn!(%error, "cannot resolve --advertise; drivers must connect to --listen");
    });
    let for_others = |found: SocketAddr| {
        let is_open = found.ip().is_unspecified() || means_this_machine(host_of(flag), found.ip());
        SocketAddr::new(if is_open { own } else { found.ip() }, found.port())
    };
    let found = found.ok()?.into_iter();
    found.map(for_others).find(SocketAddr::is_ipv4)
}

impl Drivers {
    /// Resumes the sessions that are recorded in the directory. Dropping the guard ends all
    /// sessions.
    pub fn start(
        gateway: Gateway,
        directory: PathBuf,
        advertised: Option<SocketAddr>,
        stands_in: bool,
    ) -> anyhow::Result<(Arc<Self>, DropGuard)> {
        let drivers = Arc::new(Self {
            gateway,
            records: Records(directory),
            advertised,
            stands_in,
            inboxes: Mutex::default(),
            proofs: Mutex::default(),
            per_address: Tally::default(),
            stopping: CancellationToken::new(),
        });
        let records = drivers.records.load::<SchedulerRecord>();
        let directory = drivers.records.0.display();
        for record in records.with_context(|| format!("cannot read {directory}"))? {
            let (Ok(pid), Ok(address)) = (record.pid.parse(), record.address.parse::<SocketAddr>())
            else {
                tracing::warn!(%directory, "skipping a corrupted driver record");
                continue;
            };
            if drivers
                .open((pid, address.ip()), record, driver_session::run)
                .is_err()
            {
                tracing::warn!(%address, "driver not resumed (--max-connections-per-address)");
            }
        }
        let guard = drivers.stopping.clone().drop_guard();
        Ok((drivers, guard))
    }

    /// Handles a libprocess message.
    pub async fn handle(self: &Arc<Self>, request: Request<Incoming>) -> Reply {
        let (drivers, limits) = (Arc::clone(self), self.gateway.settings.limits.clone());
        caprock_libprocess::receive(request, limits, |letter| drivers.take(letter)).await
    }

    /// Handles a message that has been read.
    ///
    /// # Errors
    /// Fails if the message is rejected.
    pub async fn take(self: Arc<Self>, letter: Letter) -> Result<(), Box<Reply>> {
        letter.admit(MESSAGES)?;
        let message = scheduler::read(&letter.message, &self.gateway.settings.limits)?;
        let extensions = &letter.parts.extensions;
        let (Some(peer), Some(Dialled(dialled))) = (extensions.get::<Peer>(), extensions.get())
        else {
            return Err(reply::status_line(StatusCode::INTERNAL_SERVER_ERROR).into());
        };
        let dialled = SocketAddr::new(dialled.ip().to_canonical(), dialled.port());
        let record = || SchedulerRecord {
            pid: letter.from.to_string(),
            master_pid: format!("master@{}", self.advertised.unwrap_or(dialled)),
            address: peer.address.to_string(),
            is_closed: !peer.is_open(),
            ..SchedulerRecord::default()
        };
        let sender = (letter.from.clone(), peer.address.ip());
        let inbox = match message {
            // The driver may have moved on, and would ignore this process. Otherwise it retries.
            FromScheduler::Subscribe { .. } if Delayed::now().is_some() => {
                tracing::info!(from = %peer.address, "ignoring a subscription from before a pause");
                return Ok(());
            }
            FromScheduler::Subscribe { .. } => {
                Some(self.open(sender, record(), driver_session::run)?)
            }
            FromScheduler::Authenticate(_) => {
                Some(self.open(sender, record(), authentication::run)?)
            }
            _ => self.inboxes.lock().get(&sender).cloned(),
        };
        if let Some(inbox) = inbox
            && inbox.send(message).await.is_ok()
        {
            return Ok(());
        }
        // Mesos also ignores these. A driver sends one more message after it receives an error.
        tracing::info!(from = %peer.address, "ignoring a message from an unsubscribed driver");
        Ok(())
    }

    /// Returns a sender's inbox. If it has none, this creates one and spawns `converse` to read it.
    fn open<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        sender: Sender,
        record: SchedulerRecord,
        converse: impl FnOnce(Arc<Self>, Sender, SchedulerRecord, Inbox) -> F,
    ) -> Result<mpsc::Sender<FromScheduler>, Box<Reply>> {
        let mut inboxes = self.inboxes.lock();
        if let Some(inbox) = inboxes.get(&sender) {
            return Ok(inbox.clone());
        }
        let limit = self.gateway.settings.limits.max_connections_per_address;
        let Some(place) = self.per_address.take(sender.1, limit) else {
            let text = "Too many drivers at this address (--max-connections-per-address)";
            return Err(reply::too_many(text).into());
        };
        let (inbox, messages) = mpsc::channel(QUEUE);
        inboxes.insert(sender.clone(), inbox.clone());
        let conversation = Box::pin(converse(Arc::clone(self), sender.clone(), record, messages));
        let drivers = Arc::clone(self);
        tokio::spawn(async move {
            drivers.stopping.run_until_cancelled(conversation).await;
            drivers.inboxes.lock().remove(&sender);
            drop(place);
        });
        Ok(inbox)
    }
}
