//! Calls the stores of the other members. These connections are separate from those of Raft, so a
//! chunk never queues in front of a heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_master_state::machine::RegistryStore;
use caprock_proto::caprock::store::replicas_client::ReplicasClient;
use caprock_proto::caprock::store::store_client::StoreClient;
use caprock_proto::caprock::store::{ChunkName, MemberReport, ReportRequest};
use caprock_store_core::{Key, Seat, is_majority};
use caprock_tls::{Role, Tls};
use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::StoreError;
use crate::grpc::{MESSAGE_BYTES_MAX, RESPONSE_BYTES_MAX};
use crate::upload::verified;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A member looks at every file that it has.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for one chunk to travel between two masters and reach the disk.
pub(crate) const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// The request bytes on their way to one member. A slower member catches up by fetching.
const BACKLOG_BYTES: usize = 24 << 20;
/// What a request counts at least, so that the number of waiting calls is bounded too.
const CALL_BYTES: usize = 64 << 10;

/// Another member.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub id: u64,
    address: String,
    channel: Channel,
    backlog: Arc<Semaphore>,
    /// Its last report, which stays while it does not answer.
    pub report: Option<Arc<MemberReport>>,
    /// That report is at least as new as this.
    reported_at: Option<Instant>,
    /// Whether it has failed to answer since that report.
    pub is_silent: bool,
}

impl Peer {
    pub fn replicas(&self) -> ReplicasClient<Channel> {
        ReplicasClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}

#[derive(Debug)]
pub(crate) struct Peers {
    raft: RegistryStore,
    tls: Tls,
    known: Mutex<BTreeMap<u64, Peer>>,
}

impl Peers {
    pub fn new(raft: RegistryStore, tls: Tls) -> Self {
        let known = Mutex::default();
        Self { raft, tls, known }
    }

    /// Returns the other members, including spares and those that are joining.
    pub fn all(&self) -> Vec<Peer> {
        let (mut members, own) = (self.raft.status().members, self.raft.id());
        members.retain(|member| member.id != own);
        let mut known = self.known.lock();
        known.retain(|id, peer| {
            (members.iter()).any(|it| it.id == *id && it.address == peer.address)
        });
        members.retain(|member| !known.contains_key(&member.id));
        for member in members {
            match self.connect(member.id, member.address) {
                Ok(peer) => drop(known.insert(peer.id, peer)),
                Err(error) => tracing::debug!(member.id, %error, "invalid address of a member"),
            }
        }
        known.values().cloned().collect()
    }

    /// Returns the leader's service for agents, unless this member leads or knows no leader.
    pub fn leader(&self) -> Option<StoreClient<Channel>> {
        let leader = self.raft.status().leader?.member_id;
        let peer = self.all().into_iter().find(|peer| peer.id == leader)?;
        Some(StoreClient::new(peer.channel).max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    pub fn seats(&self) -> Vec<Seat> {
        let seats = self.raft.status().members.into_iter().map(|member| Seat {
            member: member.id,
            votes: member.voter,
            vote_changes: member.vote_changes,
        });
        seats.collect()
    }

    /// Asks all members for their reports, and returns those that arrive. With `confirm`, those
    /// that have answered last time first check that their files exist.
    pub async fn poll(&self, confirm: bool) -> BTreeMap<u64, MemberReport> {
        let timeout = if confirm {
            CONFIRMATION_TIMEOUT
        } else {
            REPORT_TIMEOUT
        };
        let ask = |peer: Peer| async move {
            let (mut client, asked_at) = (peer.replicas(), Instant::now());
            let answer = within(timeout, client.report(ReportRequest { confirm })).await;
            // An answer that was delayed must not replace a confirmation.
            let reported_at = Some(if confirm { Instant::now() } else { asked_at });
            if let Some(known) = self.known.lock().get_mut(&peer.id)
                && known.reported_at <= reported_at
            {
                known.reported_at = reported_at;
                known.is_silent = answer.is_err();
                known.report = answer.clone().ok().map(Arc::new).or(known.report.take());
            }
            Some((peer.id, answer.ok()?))
        };
        let mut peers = self.all();
        peers.retain(|peer| !(confirm && peer.is_silent));
        let answers = join_all(peers.into_iter().map(ask)).await;
        answers.into_iter().flatten().collect()
    }

    /// Makes a call of this size to all members, while this one does its `own` part. Returns the
    /// members that have succeeded as soon as they are a majority of the voters. The other calls
    /// continue.
    ///
    /// # Errors
    /// Returns the failures, if there are too many.
    pub async fn on_majority<F>(
        &self,
        bytes: usize,
        own: BoxFuture<'_, Result<(), StoreError>>,
        call: impl Fn(u64, ReplicasClient<Channel>) -> F,
    ) -> Result<BTreeSet<u64>, Vec<(u64, Status)>>
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let (mut answers, mut failures) = (FuturesUnordered::new(), Vec::new());
        for peer in self.all() {
            let (id, cost) = (peer.id, bytes.max(CALL_BYTES) as u32);
            let Ok(backlog) = Arc::clone(&peer.backlog).try_acquire_many_owned(cost) else {
                failures.push((id, Status::unavailable("it has fallen behind")));
                continue;
            };
            let running = call(id, peer.replicas());
            let task = tokio::spawn(async move {
                let _backlog = backlog;
                running.await
            });
            answers.push(async move { (id, task.await) });
        }
        let mut holders = BTreeSet::new();
        match own.await {
            Ok(()) => drop(holders.insert(self.raft.id())),
            Err(error) => failures.push((self.raft.id(), error.into())),
        }
        while !is_majority(&self.seats(), &holders) {
            match answers.next().await {
                Some((id, Ok(Ok(())))) => drop(holders.insert(id)),
                Some((id, Ok(Err(status)))) => failures.push((id, status)),
                Some((id, Err(error))) => failures.push((id, Status::internal(error.to_string()))),
                None => return Err(failures),
            }
        }
        Ok(holders)
    }

    /// Fetches a chunk from the first member that has it, and verifies it. Members that answer are
    /// asked first, and among them `preferred` or else a different one for each chunk.
    pub async fn fetch(&self, key: &Key, preferred: Option<u64>) -> Result<Bytes, StoreError> {
        let mut peers = self.all();
        let turn = usize::from(key.digest.0[0]) % peers.len().max(1);
        peers.rotate_left(turn);
        peers.sort_by_key(|peer| (Some(peer.id) != preferred, peer.is_silent));
        let mut failures = Vec::new();
        for peer in peers {
            let mut client = peer.replicas();
            let failure = match within(CHUNK_TIMEOUT, client.fetch_chunk(name_of(key))).await {
                Ok(chunk) => match verified(key.digest, chunk.data).await {
                    Ok(data) => return Ok(data),
                    Err(error) => error.into(),
                },
                Err(status) if status.code() == Code::NotFound => continue,
                Err(status) => status,
            };
            if let Some(known) = self.known.lock().get_mut(&peer.id) {
                known.is_silent = true;
            }
            failures.push((peer.id, failure));
        }
        if failures.is_empty() {
            return Err(StoreError::Gone(format!(
                "no master has the chunk {} any more: its files have expired, been cleaned or been \
                 lost",
                key.digest
            )));
        }
        Err(StoreError::Unavailable(format!(
            "cannot fetch the chunk {} from another master ({}): try again",
            key.digest,
            describe(&failures)
        )))
    }

    fn connect(&self, id: u64, address: String) -> Result<Peer, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20);
        let link = self.tls.link(Role::Master).with_timeout(CONNECT_TIMEOUT);
        Ok(Peer {
            id,
            address,
            channel: link.lazy_channel(&endpoint),
            backlog: Arc::new(Semaphore::new(BACKLOG_BYTES)),
            report: None,
            reported_at: None,
            is_silent: false,
        })
    }
}

/// Waits for the answer to a call.
pub(crate) async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    let answer = tokio::time::timeout(timeout, Box::pin(call)).await;
    let answer = answer.map_err(|_| Status::deadline_exceeded("no answer"))?;
    answer.map(Response::into_inner)
}

pub(crate) fn name_of(key: &Key) -> ChunkName {
    ChunkName {
        owner: key.owner().to_string(),
        digest: Bytes::copy_from_slice(&key.digest.0),
    }
}

pub(crate) fn describe(failures: &[(u64, Status)]) -> String {
    let text = |(id, status): &(u64, Status)| format!("member {id}: {}", status.message());
    Vec::from_iter(failures.iter().map(text)).join("; ")
}
