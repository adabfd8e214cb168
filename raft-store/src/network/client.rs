//! Implements openraft's network, which sends its messages to one member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caprock_model::DurationMs;
use caprock_proto::caprock::raft as pb;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use openraft::RaftNetworkFactory;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse,
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::Channel;

use super::channels::{Channels, Lane};
use super::pieces::RECEIPT_INTERVAL;
use super::snapshot::send_snapshot;
use super::{Uplink, append, batching, header};
use crate::MemberId;
use crate::disk::identity::MemberIdentity;
use crate::disk::rollback::Rollback;
use crate::election::timeouts::Timeouts;
use crate::engine::convert::{
    ConvertError, entry_to_proto, log_id_from_proto, log_id_to_proto, vote_from_proto,
    vote_to_proto,
};
use crate::engine::types::{ClusterState, MemberRecord, TypeConfig, Vote};
use crate::health::divergence::Differing;
use crate::health::replication::{Heartbeat, Replicas};
use crate::lease::acks::Acks;
use crate::peers::addresses::Addresses;
use crate::peers::keys::KeyReports;
use crate::peers::stops::Stops;
use crate::snapshot::Generation;
use pb::raft_client::RaftClient;

type Error = RPCError<TypeConfig>;
pub(super) type Request = AppendEntriesRequest<TypeConfig>;
pub(super) type Outcome = AppendResult<TypeConfig>;
type Response = Result<Outcome, Error>;
pub(super) type Responses<'s> = BoxStream<'s, Response>;
type Snapshot = openraft::alias::SnapshotOf<TypeConfig, Arc<Generation>>;

/// The delay between attempts to reach a member. There is no backoff, because attempts are cheap
/// and a returning member should be found quickly.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Creates a client for each member.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) channels: Arc<Channels>,
    pub(crate) addresses: Arc<Addresses>,
    pub(crate) cluster: watch::Receiver<ClusterState>,
    /// The longest lease, from which the timeouts of requests are derived.
    pub(crate) lease: Duration,
    /// While this is set, no entries are sent either, because followers treat them as heartbeats.
    pub(crate) paused: Arc<AtomicBool>,
    pub(crate) acks: Arc<Acks>,
    pub(crate) timeouts: Arc<Timeouts>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) keys: Arc<KeyReports>,
    pub(crate) stops: Arc<Stops>,
    pub(crate) rollback: Arc<Rollback>,
    pub(crate) differing: Arc<Differing>,
    pub(crate) uplink: Uplink,
}

/// The client for one member.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(super) network: Network,
    pub(super) target: MemberId,
    /// The member's address in the log.
    logged_address: String,
    lane: Lane,
}

impl Network {
    /// Fails while this leader's heartbeats are paused.
    fn check_not_paused(&self) -> Result<(), Error> {
        if self.paused.load(Ordering::Relaxed) {
            return Err(Failure::Paused.into());
        }
        Ok(())
    }

    fn peer(&self, target: MemberId, node: &MemberRecord, lane: Lane) -> Peer {
        Peer {
            network: self.clone(),
            target,
            logged_address: node.addr.clone(),
            lane,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: MemberId, node: &MemberRecord) -> Peer {
        self.peer(target, node, Lane::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &MemberRecord) -> Peer {
        self.peer(target, node, Lane::Control)
    }

    async fn new_snapshot_client(&mut self, target: MemberId, node: &MemberRecord) -> Peer {
        self.peer(target, node, Lane::Snapshot)
    }
}

impl Peer {
    /// Returns a check for whether commits can proceed without this member. Membership can change
    /// during a stream.
    pub(super) fn spare_check(&self) -> impl Fn() -> bool + use<> {
        let (target, leader) = (self.target, self.network.identity.member_id());
        let cluster = self.network.cluster.clone();
        move || batching::is_spare(target, leader, cluster.borrow().members.iter())
    }

    pub(super) fn header(&self) -> pb::Header {
        pb::Header {
            acknowledged: self.network.rollback.acknowledged(),
            voted: self.network.rollback.voted(),
            differing: self.network.differing.members(),
            ..header(&self.network.identity, self.target)
        }
    }

    /// Returns the member's address. It is looked up for each connection, because the member may
    /// have moved since this client was created.
    fn address(&self) -> String {
        let addresses = &self.network.addresses;
        addresses.of(self.target, &self.logged_address)
    }

    pub(super) fn client(&self, lane: Lane) -> Result<RaftClient<Channel>, Failure> {
        Ok(self.network.channels.client(&self.address(), lane)?)
    }

    fn vote_message(&self, request: &VoteRequest<TypeConfig>) -> pb::VoteRequest {
        pb::VoteRequest {
            header: Some(self.header()),
            vote: Some(vote_to_proto(&request.vote)),
            last_log_id: request.last_log_id.as_ref().map(log_id_to_proto),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

/// Why a request to a member failed. Operators see the text in `caprock quorum status`.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{}", cause_of(.0))]
    Status(Box<tonic::Status>),
    #[error("invalid address: {0}")]
    Address(#[from] tonic::transport::Error),
    #[error("invalid response: {0}")]
    Response(#[from] ConvertError),
    #[error("no response for {}", DurationMs::from(*.0).rounded())]
    Silent(Duration),
    #[error("the leader has paused its messages so that another one can be elected")]
    Paused,
    #[error("the member closed the stream")]
    Closed,
    #[error("the member receives the log more slowly than it grows")]
    TooSlow,
    #[error("cannot read the snapshot: {0}")]
    Disk(std::io::Error),
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// Returns the innermost cause, such as `Connection refused`, or else the member's own message.
fn cause_of(status: &tonic::Status) -> String {
    let sources = std::iter::successors(std::error::Error::source(status), |it| it.source());
    sources
        .last()
        .map_or_else(|| status.message().to_owned(), ToString::to_string)
}

/// Reports every failure as unreachable, so that openraft waits before it retries. Its other error
/// type is retried immediately, in a loop.
fn unreachable(error: &(impl std::error::Error + 'static)) -> Error {
    Unreachable::new(error).into()
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        unreachable(&failure)
    }
}

impl Peer {
    /// Awaits a response on the control connection, but not longer than `limit`.
    async fn within<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, Failure> {
        let result = match tokio::time::timeout(limit, call).await {
            Ok(result) => result
                .map(tonic::Response::into_inner)
                .map_err(Failure::from),
            Err(_) => Err(Failure::Silent(limit)),
        };
        result.inspect_err(|failure| self.check_connection(Lane::Control, failure))
    }

    /// Drops the connection if this failure shows that it may be useless.
    fn check_connection(&self, lane: Lane, failure: &Failure) {
        let is_useless = match failure {
            // The remote process may have closed and reopened its store while keeping the
            // connection.
            Failure::Status(status) => status.code() == Code::FailedPrecondition,
            // Only the control connection has keepalives that notice a dead host soon.
            Failure::Silent(_) => lane != Lane::Control,
            _ => false,
        };
        if is_useless {
            self.network.channels.forget(&self.address(), lane);
        }
    }

    /// Records that a transfer of entries or of a snapshot has failed.
    pub(super) fn transfer_failed(&self, failure: Failure) -> Error {
        self.check_connection(self.lane, &failure);
        self.network
            .replicas
            .note_failure(self.target, failure.to_string());
        failure.into()
    }

    /// Returns how long the member may take to confirm a small message. It includes the time to
    /// connect.
    pub(super) fn timeout(&self) -> Duration {
        (self.network.lease * 3).max(RECEIPT_INTERVAL * 3)
    }
}

fn vote_response(response: &pb::VoteResponse) -> Result<VoteResponse<TypeConfig>, Error> {
    let vote = vote_from_proto(response.vote.as_ref()).map_err(|error| unreachable(&error))?;
    let last = response.last_log_id.as_ref().map(log_id_from_proto);
    Ok(VoteResponse::new(vote, last, response.granted))
}

fn too_early() -> Error {
    let text = "the election timeout has not expired yet".to_owned();
    Unreachable::from_string(text).into()
}

impl NetVote<TypeConfig> for Peer {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Error> {
        // A candidate counts its own vote, so it must not win an election while its promise not to
        // vote (see `timeouts`) is still in effect.
        let term = request.vote.leader_id.term;
        if request.leadership_transfer_from.is_none() && !self.network.timeouts.may_vote(term) {
            return Err(too_early());
        }
        let mut client = self.client(Lane::Control)?;
        let message = self.vote_message(&request);
        let call = client.vote(message);
        let response = self.within(option.hard_ttl(), call).await?;
        let response = vote_response(&response)?;
        if response.vote_granted {
            self.note_vote(term);
        }
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Error> {
        let term = request.vote.leader_id.term;
        if !self.network.timeouts.may_campaign(term) {
            return Err(too_early());
        }
        let mut client = self.client(Lane::Control)?;
        let message = self.vote_message(&request);
        let call = client.pre_vote(message);
        vote_response(&self.within(option.hard_ttl(), call).await?)
    }
}

impl NetBackoff<TypeConfig> for Peer {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_AFTER)))
    }
}

/// The term, send time and stated timeout of a request, which determine the lease that its response
/// gives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    term: u64,
    pub(super) sent_at: Instant,
    stated_ms: u64,
}

impl Peer {
    /// Converts a request that is being sent now.
    pub(super) fn append_message(&self, request: &Request) -> (pb::AppendRequest, Stamp) {
        let stamp = Stamp {
            term: request.vote.leader_id.term,
            sent_at: Instant::now(),
            stated_ms: self.network.timeouts.stated_ms(),
        };
        let message = pb::AppendRequest {
            vote: Some(vote_to_proto(&request.vote)),
            previous: request.prev_log_id.as_ref().map(log_id_to_proto),
            entries: request.entries.iter().map(entry_to_proto).collect(),
            leader_commit: request.leader_commit.as_ref().map(log_id_to_proto),
            election_timeout_ms: stamp.stated_ms,
            ..pb::AppendRequest::default()
        };
        (message, stamp)
    }

    /// Converts the response to a request, and records the lease that it gives.
    pub(super) fn answered(
        &self,
        stamp: Stamp,
        response: &pb::AppendResponse,
    ) -> Result<Outcome, Failure> {
        use pb::append_response::Result as Got;
        let outcome = match &response.result {
            Some(Got::Matched(matched)) => Ok(matched.last.as_ref().map(log_id_from_proto)),
            Some(Got::Conflict(id)) => Err(AppendError::Conflict {
                log_id: log_id_from_proto(id),
                hint: response.conflict_hint.as_ref().map(|hint| {
                    ConflictHint::new(hint.log_ids.iter().map(log_id_from_proto).collect())
                }),
            }),
            Some(Got::HigherVote(vote)) => {
                return Ok(Err(AppendError::HigherVote(vote_from_proto(Some(vote))?)));
            }
            None => return Err(ConvertError::Missing("result").into()),
        };
        let network = &self.network;
        let lease = network
            .timeouts
            .lease_from(stamp.stated_ms, response.guaranteed_ms);
        network
            .acks
            .note(stamp.term, self.target, stamp.sent_at, lease);
        network
            .stops
            .note(self.target, stamp.term, stamp.sent_at, response.is_stopping);
        self.note_vote(stamp.term);
        Ok(outcome)
    }

    /// Records that the member has stored a vote. Until its ID is bound, it may change its disk.
    fn note_vote(&self, term: u64) {
        if self
            .network
            .cluster
            .borrow()
            .disks
            .contains_key(&self.target)
        {
            self.network.rollback.note_vote(self.target, term);
        }
    }

    /// Sends a heartbeat. The engine sends the next one only after this call, so it has a deadline.
    async fn heartbeat(&self, request: &Request) -> Result<Outcome, Failure> {
        let (mut message, stamp) = self.append_message(request);
        message.header = Some(self.header());
        // A heartbeat names the last entry that the member has stored.
        let (replicas, stored) = (&self.network.replicas, message.previous.map(|id| id.index));
        message.is_behind = stored < replicas.overdue(stamp.term);
        message.missing_key = self.network.keys.verdict_on(self.target);
        let sent_at = stamp.sent_at;
        let exchange = async {
            let mut client = self.client(Lane::Control)?;
            let mut responses = client.append(stream::iter([message])).await?.into_inner();
            let response = responses.message().await?.ok_or(Failure::Closed)?;
            let outcome = self.answered(stamp, &response)?;
            replicas.note_round_trip(self.target, sent_at.elapsed());
            self.network.keys.note(self.target, response.keys.as_ref());
            // Reading the stream to its end closes it cleanly.
            responses.message().await?;
            let heartbeat = Heartbeat::Answered {
                is_syncing: response.is_syncing,
            };
            replicas.note_heartbeat(self.target, heartbeat);
            Ok(outcome)
        };
        let limit = self.network.lease;
        let result = tokio::time::timeout(limit, exchange).await;
        let result = result.unwrap_or(Err(Failure::Silent(limit)));
        result.inspect_err(|failure| {
            replicas.note_heartbeat(self.target, Heartbeat::Failed(failure.to_string()));
            self.check_connection(Lane::Control, failure);
        })
    }
}

impl NetStreamAppend<TypeConfig> for Peer {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<Responses<'s>, Error>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let Some(first) = input.next().await else {
                return Ok(stream::empty().boxed());
            };
            self.network.check_not_paused()?;
            if self.lane == Lane::Control {
                let outcome = self.heartbeat(&first).await?;
                return Ok(stream::iter([Ok(outcome)]).boxed());
            }
            let opened = append::open(self.clone(), first, input).await;
            opened.map_err(|failure| self.transfer_failed(failure))
        })
    }
}

impl NetSnapshot<TypeConfig> for Peer {
    type SnapshotData = Arc<Generation>;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.network.check_not_paused()?;
        let start = pb::SnapshotStart {
            header: Some(self.header()),
            vote: Some(vote_to_proto(&vote)),
            meta: Some(snapshot.snapshot.meta().clone()),
        };
        let sent = send_snapshot(self, start, snapshot.snapshot);
        tokio::select! {
            closed = cancel => Err(closed.into()),
            response = sent => {
                let response = response.map_err(|failure| self.transfer_failed(failure))?;
                let vote = vote_from_proto(response.vote.as_ref())
                    .map_err(|error| unreachable(&error))?;
                Ok(SnapshotResponse::new(vote))
            }
        }
    }
}

impl NetTransferLeader<TypeConfig> for Peer {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Error> {
        // Only the message says for which term the engine has begun the transfer.
        let term = request.from_leader().leader_id.term;
        self.network.acks.release(term);
        let mut client = self.client(Lane::Control)?;
        let message = pb::TransferLeaderRequest {
            header: Some(self.header()),
            from_leader: Some(vote_to_proto(request.from_leader())),
            to: *request.to_node_id(),
            last_log_id: request.last_log_id().map(log_id_to_proto),
        };
        let call = client.transfer_leader(message);
        let response = self.within(option.soft_ttl(), call).await?;
        if response.refusal.is_empty() {
            return Ok(Ok(()));
        }
        tracing::warn!(
            member = self.target,
            refusal = response.refusal,
            "the member did not accept the leadership transfer"
        );
        let expected = request.last_log_id().copied();
        Ok(Err(TransferLeaderError::LogNotFlushed {
            expected,
            actual: None,
        }))
    }
}
