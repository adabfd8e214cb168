//! Implements openraft's network, which sends its messages to one member.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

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
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::Channel;

use super::channels::{Channels, Lane};
use super::heartbeats::{Answer, Heartbeats};
use super::snapshot::send_snapshot;
use super::{batching, header};
use crate::MemberId;
use crate::acks::Acks;
use crate::addresses::Addresses;
use crate::convert::{
    entry_to_proto, log_id_from_proto, log_id_to_proto, vote_from_proto, vote_to_proto,
};
use crate::identity::MemberIdentity;
use crate::match_index::MatchIndexes;
use crate::rollback::Rollback;
use crate::snapshot::Generation;
use crate::timeouts::Timeouts;
use crate::types::{ClusterState, LogId, Node, TypeConfig, Vote};
use pb::raft_client::RaftClient;

type Error = RPCError<TypeConfig>;
type Response = Result<StreamAppendResult<TypeConfig>, Error>;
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
    /// How long a stream may take to be set up.
    pub(crate) setup: Duration,
    /// While this is set, no entries are sent either, because followers treat them as heartbeats.
    pub(crate) paused: Arc<AtomicBool>,
    pub(crate) acks: Arc<Acks>,
    pub(crate) timeouts: Arc<Timeouts>,
    pub(crate) match_indexes: Arc<MatchIndexes>,
    pub(crate) rollback: Arc<Rollback>,
}

/// The client for one member.
#[derive(Clone)]
pub(crate) struct Peer {
    network: Network,
    target: MemberId,
    /// The member's address in the log.
    logged_address: String,
    lane: Lane,
    heartbeats: Heartbeats<Response>,
}

impl Network {
    /// Fails while this leader's heartbeats are paused.
    fn check_not_paused(&self) -> Result<(), Error> {
        if self.paused.load(Ordering::Relaxed) {
            let text =
                "heartbeats are paused because no quorum is responding to this leader".to_owned();
            return Err(Unreachable::from_string(text).into());
        }
        Ok(())
    }

    fn peer(&self, target: MemberId, node: &Node, lane: Lane) -> Peer {
        Peer {
            network: self.clone(),
            target,
            logged_address: node.addr.clone(),
            lane,
            heartbeats: Heartbeats::new(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: MemberId, node: &Node) -> Peer {
        self.peer(target, node, Lane::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &Node) -> Peer {
        self.peer(target, node, Lane::Control)
    }

    async fn new_snapshot_client(&mut self, target: MemberId, node: &Node) -> Peer {
        self.peer(target, node, Lane::Snapshot)
    }
}

impl Peer {
    /// Returns the last of these entries if a vote has shown that the member has it. In that case
    /// openraft is only searching for the match index, and no message is needed.
    fn has_already(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        let last = request.entries.last()?.log_id;
        let term = request.vote.leader_id.term;
        let match_indexes = &self.network.match_indexes;
        match_indexes
            .covers(term, self.target, last)
            .then_some(last)
    }

    /// Returns a check for whether commits can proceed without this member. Membership can change
    /// during a stream.
    fn spare_check(&self) -> impl Fn() -> bool + use<> {
        let (target, leader) = (self.target, self.network.identity.member_id());
        let cluster = self.network.cluster.clone();
        move || batching::is_spare(target, leader, cluster.borrow().members.iter())
    }

    fn header(&self) -> pb::Header {
        pb::Header {
            acknowledged: self.network.rollback.acknowledged(),
            ..header(&self.network.identity, self.target)
        }
    }

    /// Returns the member's address. It is looked up for each connection, because the member may
    /// have moved since this client was created.
    fn address(&self) -> String {
        let addresses = &self.network.addresses;
        addresses.of(self.target, &self.logged_address)
    }

    fn client(&self, lane: Lane) -> Result<RaftClient<Channel>, Error> {
        let client = self.network.channels.client(&self.address(), lane);
        client.map_err(|error| Unreachable::new(&error).into())
    }

    fn vote_message(&self, request: &VoteRequest<TypeConfig>) -> pb::VoteRequest {
        pb::VoteRequest {
            header: Some(self.header()),
            vote: Some(vote_to_proto(&request.vote)),
            last_log_id: request.last_log_id.as_ref().map(log_id_to_proto),
            leadership_transfer: request.leadership_transfer,
        }
    }
}

/// Reports every failure as unreachable, so that openraft waits before it retries. Its other error
/// type is retried immediately, in a loop.
fn unreachable(error: &(impl std::error::Error + 'static)) -> Error {
    Unreachable::new(error).into()
}

impl Peer {
    /// Awaits a response on `lane`, but not longer than `limit`.
    async fn within<T>(
        &self,
        lane: Lane,
        limit: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, Error> {
        match tokio::time::timeout(limit, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                // The remote process may have closed and reopened its store while keeping the
                // connection.
                if status.code() == Code::FailedPrecondition {
                    self.network.channels.forget(&self.address(), lane);
                }
                Err(unreachable(&status))
            }
            Err(elapsed) => Err(unreachable(&elapsed)),
        }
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
        if !request.leadership_transfer && !self.network.timeouts.may_vote(term) {
            return Err(too_early());
        }
        let mut client = self.client(Lane::Control)?;
        let message = self.vote_message(&request);
        let call = client.vote(message);
        let response = self.within(Lane::Control, option.hard_ttl(), call).await?;
        let response = vote_response(&response)?;
        self.network
            .match_indexes
            .note_vote(self.target, &request, &response);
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
        vote_response(&self.within(Lane::Control, option.hard_ttl(), call).await?)
    }
}

impl NetBackoff<TypeConfig> for Peer {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_AFTER)))
    }
}

fn append_message(
    header: Option<pb::Header>,
    request: &AppendEntriesRequest<TypeConfig>,
    timeouts: &Timeouts,
) -> pb::AppendRequest {
    pb::AppendRequest {
        header,
        vote: Some(vote_to_proto(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_proto),
        entries: request.entries.iter().map(entry_to_proto).collect(),
        leader_commit: request.leader_commit.as_ref().map(log_id_to_proto),
        election_timeout_ms: timeouts.stated_ms(),
    }
}

fn append_result(response: Result<pb::AppendResponse, tonic::Status>) -> Response {
    use pb::append_response::Result as Got;
    let response = response.map_err(|status| unreachable(&status))?;
    match response.result {
        Some(Got::Matched(matched)) => Ok(Ok(matched.last.as_ref().map(log_id_from_proto))),
        Some(Got::Conflict(id)) => Ok(Err(StreamAppendError::Conflict(log_id_from_proto(&id)))),
        Some(Got::HigherVote(vote)) => {
            let vote = vote_from_proto(Some(&vote)).map_err(|error| unreachable(&error))?;
            Ok(Err(StreamAppendError::HigherVote(vote)))
        }
        None => {
            let text = "the member's response to an append has an unknown type".to_owned();
            Err(Unreachable::from_string(text).into())
        }
    }
}

/// The term, send time and stated timeout of each unanswered message. Responses arrive in the same
/// order, one per message.
type Unanswered = Arc<Mutex<VecDeque<(u64, Instant, u64)>>>;

/// Records that the message is being sent now.
fn sent(unanswered: &Unanswered, message: pb::AppendRequest) -> pb::AppendRequest {
    let term = message.vote.as_ref().map_or(0, |vote| vote.term);
    let mut queue = unanswered.lock().unwrap_or_else(PoisonError::into_inner);
    queue.push_back((term, Instant::now(), message.election_timeout_ms));
    message
}

type Responses<'s> = BoxStream<'s, Response>;

impl Peer {
    /// Opens a stream, and records the responses as they are read.
    fn append(
        self,
        first: &AppendEntriesRequest<TypeConfig>,
        rest: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    ) -> BoxFuture<'static, Result<Responses<'static>, Error>> {
        let unanswered = Unanswered::default();
        let timeouts = self.network.timeouts.clone();
        let first = append_message(Some(self.header()), first, &timeouts);
        let first = sent(&unanswered, first);
        let (paused, queue) = (self.network.paused.clone(), unanswered.clone());
        let progress = batching::Progress::default();
        let rest = batching::batches(rest, progress.clone(), self.spare_check())
            .take_while(move |_| std::future::ready(!paused.load(Ordering::Relaxed)))
            .map(move |request| sent(&queue, append_message(None, &request, &timeouts)));
        let requests = stream::once(std::future::ready(first)).chain(rest);
        let (acks, timeouts) = (self.network.acks.clone(), self.network.timeouts.clone());
        let target = self.target;
        let answered = move |response: Result<pb::AppendResponse, tonic::Status>| {
            let mut queue = unanswered.lock().unwrap_or_else(PoisonError::into_inner);
            let message = queue.pop_front();
            let guaranteed_ms = response.as_ref().map_or(0, |it| it.guaranteed_ms);
            let result = append_result(response);
            if let Ok(Ok(matched)) = result {
                progress.note_answer(matched);
            }
            if let (Some((term, at, stated_ms)), Ok(Ok(_) | Err(StreamAppendError::Conflict(_)))) =
                (message, &result)
            {
                let lease = timeouts.lease_from(stated_ms, guaranteed_ms);
                acks.note(term, target, at, lease);
            }
            result
        };
        Box::pin(async move {
            let mut client = self.client(self.lane)?;
            let call = client.append(requests);
            let responses = self.within(self.lane, self.network.setup, call).await?;
            Ok(responses.map(answered).boxed())
        })
    }

    /// Sends a heartbeat, and returns a response within `limit` if there is one.
    async fn heartbeat(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        limit: Duration,
    ) -> Option<Response> {
        let opened = self.clone().append(request, stream::empty());
        let exchange = tokio::time::timeout(self.network.setup, async move {
            // Reading the stream to its end closes it cleanly.
            let mut responses: Vec<Response> = opened.await?.collect().await;
            responses.truncate(1);
            responses.pop().unwrap_or_else(|| {
                let text = "the member did not respond to a heartbeat".to_owned();
                Err(Unreachable::from_string(text).into())
            })
        });
        let exchange = async move {
            let response = exchange.await;
            response.unwrap_or_else(|elapsed| Err(unreachable(&elapsed)))
        };
        match self.heartbeats.send(exchange, limit).await? {
            // A conflict refers to the log position in its own request.
            Answer::Earlier(Ok(Err(StreamAppendError::Conflict(_)))) => None,
            Answer::Own(response) | Answer::Earlier(response) => Some(response),
        }
    }
}

impl NetStreamAppend<TypeConfig> for Peer {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Responses<'s>, Error>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            // Wait for the first request before connecting. The engine pauses after a failure by
            // delaying the request stream; if nothing polled that stream, the engine would retry a
            // dead member in a loop without a pause.
            let Some(first) = input.next().await else {
                return Ok(stream::empty().boxed());
            };
            self.network.check_not_paused()?;
            if let Some(last) = self.has_already(&first) {
                return Ok(stream::once(std::future::ready(Ok(Ok(Some(last))))).boxed());
            }
            if self.lane == Lane::Control {
                let response = self.heartbeat(&first, option.soft_ttl()).await;
                return Ok(stream::iter(response).boxed());
            }
            let responses: Responses<'s> = self.clone().append(&first, input).await?;
            Ok(responses)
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
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.network.check_not_paused()?;
        let client = self.client(Lane::Snapshot)?;
        let start = pb::SnapshotStart {
            header: Some(self.header()),
            vote: Some(vote_to_proto(&vote)),
            meta: Some(snapshot.snapshot.meta().clone()),
        };
        let call = send_snapshot(client, start, snapshot.snapshot);
        let sent = self.within(Lane::Snapshot, option.soft_ttl(), call);
        tokio::select! {
            closed = cancel => Err(closed.into()),
            response = sent => {
                let response = response?;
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
        let mut client = self.client(Lane::Control)?;
        let message = pb::TransferLeaderRequest {
            header: Some(self.header()),
            from_leader: Some(vote_to_proto(request.from_leader())),
            to: *request.to_node_id(),
            last_log_id: request.last_log_id().map(log_id_to_proto),
        };
        let call = client.transfer_leader(message);
        let response = self.within(Lane::Control, option.soft_ttl(), call).await?;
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
