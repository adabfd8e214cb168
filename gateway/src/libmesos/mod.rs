//! Schedulers on the driver of libmesos. Each gets a session that is a v1 scheduler to the gateway,
//! also on the leader: failovers, fences and keys work for it as for any other.
//!
//! Reading order: this file, `session`, `upstream`, `offers`, `view`, `authentication`.

mod authentication;
mod offers;
mod session;
mod upstream;
mod view;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use caprock_http::server::Dialled;
use caprock_http::tally::Tally;
use caprock_http::{Reply, reply};
use caprock_libprocess::scheduler::{self, FromScheduler};
use caprock_libprocess::{Letter, Pid, Records};
use caprock_master_api::table::MESSAGES;
use caprock_proto::caprock::drivers::SchedulerRecord;
use caprock_tls::Peer;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Gateway;

/// Messages of one driver that wait; further ones wait in its connection.
const QUEUE: usize = 64;

type Inbox = mpsc::Receiver<FromScheduler>;
/// A pid with the IP that it speaks from: no other machine can speak for it.
type Sender = (Pid, IpAddr);

/// The drivers of this master or gateway.
#[derive(Debug)]
pub struct Drivers {
    gateway: Gateway,
    records: Records,
    advertised: Option<SocketAddr>,
    inboxes: Mutex<BTreeMap<Sender, mpsc::Sender<FromScheduler>>>,
    /// Of schedulers that have just authenticated.
    proofs: Mutex<BTreeMap<Sender, String>>,
    per_address: Tally<IpAddr>,
    stopping: CancellationToken,
}

/// The address that drivers dial when they are told `--advertise`.
pub fn advertised(flag: Option<&str>) -> Option<SocketAddr> {
    let found = flag?.to_socket_addrs().inspect_err(|error| {
        tracing::warn!(%error, "--advertise has no address: libmesos has to dial --listen");
    });
    found.ok()?.find(SocketAddr::is_ipv4)
}

impl Drivers {
    /// Goes on with the drivers that the folder knows. All sessions end with the guard.
    pub fn start(
        gateway: Gateway,
        folder: PathBuf,
        advertised: Option<SocketAddr>,
    ) -> anyhow::Result<(Arc<Self>, DropGuard)> {
        let drivers = Arc::new(Self {
            gateway,
            records: Records(folder),
            advertised,
            inboxes: Mutex::default(),
            proofs: Mutex::default(),
            per_address: Tally::default(),
            stopping: CancellationToken::new(),
        });
        let records = drivers.records.load::<SchedulerRecord>();
        let folder = drivers.records.0.display();
        for record in records.with_context(|| format!("cannot read {folder}"))? {
            let (Ok(pid), Ok(address)) = (record.pid.parse(), record.address.parse::<SocketAddr>())
            else {
                tracing::warn!(%folder, "a damaged record is left out");
                continue;
            };
            if drivers
                .open((pid, address.ip()), record, session::run)
                .is_err()
            {
                tracing::warn!(%address, "a driver is left out (--max-connections-per-address)");
            }
        }
        let guard = drivers.stopping.clone().drop_guard();
        Ok((drivers, guard))
    }

    /// Answers a request that is a message.
    pub async fn handle(self: &Arc<Self>, request: Request<Incoming>) -> Reply {
        let (drivers, limits) = (Arc::clone(self), self.gateway.settings.limits.clone());
        caprock_libprocess::receive(request, limits, |letter| drivers.take(letter)).await
    }

    async fn take(self: Arc<Self>, letter: Letter) -> Result<(), Box<Reply>> {
        letter.admit(MESSAGES)?;
        let said = scheduler::read(&letter.message, &self.gateway.settings.limits)?;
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
            ..SchedulerRecord::default()
        };
        let sender = (letter.from.clone(), peer.address.ip());
        let inbox = match said {
            FromScheduler::Subscribe { .. } => Some(self.open(sender, record(), session::run)?),
            FromScheduler::Authenticate(_) => {
                Some(self.open(sender, record(), authentication::run)?)
            }
            _ => lock(&self.inboxes).get(&sender).cloned(),
        };
        if let Some(inbox) = inbox
            && inbox.send(said).await.is_ok()
        {
            return Ok(());
        }
        // As in Mesos. Every driver that was sent an error has a last word.
        tracing::info!(from = %peer.address, "a driver that is not subscribed here is ignored");
        Ok(())
    }

    /// The inbox of a sender. If it has none, `converse` begins to read a new one.
    fn open<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        sender: Sender,
        record: SchedulerRecord,
        converse: impl FnOnce(Arc<Self>, Sender, SchedulerRecord, Inbox) -> F,
    ) -> Result<mpsc::Sender<FromScheduler>, Box<Reply>> {
        let mut inboxes = lock(&self.inboxes);
        if let Some(inbox) = inboxes.get(&sender) {
            return Ok(inbox.clone());
        }
        let limit = self.gateway.settings.limits.max_connections_per_address;
        let Some(place) = self.per_address.take(sender.1, limit) else {
            let text = "Too many drivers at this address (--max-connections-per-address)";
            return Err(reply::text(StatusCode::TOO_MANY_REQUESTS, text).into());
        };
        let (inbox, messages) = mpsc::channel(QUEUE);
        inboxes.insert(sender.clone(), inbox.clone());
        let conversation = Box::pin(converse(Arc::clone(self), sender.clone(), record, messages));
        let drivers = Arc::clone(self);
        tokio::spawn(async move {
            drivers.stopping.run_until_cancelled(conversation).await;
            lock(&drivers.inboxes).remove(&sender);
            drop(place);
        });
        Ok(inbox)
    }
}

/// Every change under these locks is one call, so a panic leaves nothing half done.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
