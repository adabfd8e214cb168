//! Handles requests from other members.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use caprock_proto::caprock::raft as pb;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, future};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use super::pieces::{Arrivals, Assembly, with_receipts};
use super::snapshot::{receive_snapshot, start_of};
use crate::disk::contradiction;
use crate::disk::identity::{Loss, MemberIdentity};
use crate::disk::rollback::Rollback;
use crate::election::leader_contact::Contact;
use crate::election::timeouts::Timeouts;
use crate::engine::convert::{
    ConvertError, entry_from_proto, log_id_from_proto, log_id_to_proto, vote_from_proto,
    vote_to_proto,
};
use crate::engine::state_machine::{Raft, snapshot_meta};
use crate::engine::types::{ClusterState, LogId, TypeConfig, Vote};
use crate::faults::{self, Fault};
use crate::health::divergence::Differing;
use crate::log::{LogView, Syncs};
use crate::peers::keys::KeyReports;
use crate::peers::stops::Stops;
use crate::snapshot::{Generation, SnapshotStore};
use crate::{Departure, LogIndex, MemberId, ProposeError};

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, Arc<Generation>>;

/// Answers members that look for a cluster; see `formation`.
#[tonic::async_trait]
pub(crate) trait AdmitJoin: Send + Sync + 'static {
    fn identify(&self, request: &pb::IdentifyRequest) -> pb::IdentifyResponse;
    async fn join(&self, request: pb::JoinRequest) -> pb::JoinResponse;
}

/// Confirms the reads of followers; see `reads`.
#[tonic::async_trait]
pub(crate) trait ConfirmRead: Send + Sync + 'static {
    async fn read_index(&self) -> Result<LogIndex, ProposeError>;
}

/// The member-to-member service.
pub(crate) struct Service {
    pub(crate) raft: Raft,
    pub(crate) identity: Arc<MemberIdentity>,
    /// The snapshot store. It is cleared at shutdown, so that the database can be closed while
    /// connections are still open.
    pub(crate) snapshots: Arc<Mutex<Option<Arc<SnapshotStore>>>>,
    pub(crate) formation: Arc<dyn AdmitJoin>,
    pub(crate) reads: Arc<dyn ConfirmRead>,
    /// Until this member is admitted it must neither vote nor acknowledge.
    pub(crate) admitted: Arc<AtomicBool>,
    pub(crate) contact: Arc<Contact>,
    pub(crate) timeouts: Arc<Timeouts>,
    pub(crate) rollback: Arc<Rollback>,
    pub(crate) differing: Arc<Differing>,
    pub(crate) keys: Arc<KeyReports>,
    pub(crate) stops: Arc<Stops>,
    pub(crate) syncs: Syncs,
    pub(crate) log: LogView,
    pub(crate) cluster: watch::Receiver<ClusterState>,
    pub(crate) stopping: watch::Receiver<bool>,
    pub(crate) warned: Throttle,
}

/// Limits a log message to once every ten seconds.
pub(crate) struct Throttle {
    start: Instant,
    last_ms: AtomicU64,
}

impl Default for Throttle {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            last_ms: AtomicU64::new(0),
        }
    }
}

impl Throttle {
    pub(crate) fn allows(&self) -> bool {
        let now_ms = u64::try_from(self.start.elapsed().as_millis())
            .unwrap_or(u64::MAX)
            .max(1);
        let last_ms = self.last_ms.load(Ordering::Relaxed);
        let quiet = Duration::from_secs(10).as_millis() as u64;
        let due = last_ms == 0 || now_ms - last_ms.min(now_ms) >= quiet;
        due && self
            .last_ms
            .compare_exchange(last_ms, now_ms, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
    }
}

fn invalid(error: &ConvertError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::failed_precondition(format!("the member is stopping: {error}"))
}

impl Service {
    /// Checks that the message is for this member, of this cluster, and may be acted on.
    fn check(&self, header: Option<&pb::Header>) -> Result<(), Status> {
        let header = header.ok_or_else(|| Status::invalid_argument("the header is missing"))?;
        let me = self.identity.member_id();
        if header.to != me {
            self.warn_wrong_member(header, me);
            return Err(Status::failed_precondition(format!(
                "this is member {me}, not {}: the sender has a wrong address",
                header.to
            )));
        }
        let mine = self.identity.cluster_id();
        let differs = !mine.is_empty() && !header.cluster_id.is_empty();
        if differs && header.cluster_id != mine {
            if self.warned.allows() {
                tracing::warn!(
                    from = header.from,
                    peer_cluster = header.cluster_id,
                    local_cluster = mine,
                    "rejected a member of another cluster; check its --quorum and data directory"
                );
            }
            return Err(Status::permission_denied(format!(
                "this is cluster {mine}, not {}",
                header.cluster_id
            )));
        }
        self.check_epoch(header)?;
        let (acknowledged, voted) = (&header.acknowledged, &header.voted);
        self.rollback
            .merge(&header.cluster_id, header.epoch, acknowledged, voted);
        (self.differing).merge(&header.cluster_id, header.epoch, &header.differing);
        if self.differing.contains(header.from) {
            // Until it has stopped, it must neither be elected nor send its snapshot.
            return Err(Status::permission_denied(format!(
                "the state of member {} differs from that of the majority",
                header.from
            )));
        }
        match self.rollback.loss() {
            Some(Loss::Entry(_) | Loss::Vote(_)) => {
                return Err(Status::failed_precondition(format!(
                    "the disk of member {me} was rolled back"
                )));
            }
            Some(Loss::Contradicted(index)) => {
                return Err(stopped(format!(
                    "a leader contradicts committed entry {index}"
                )));
            }
            Some(Loss::State(_)) => {
                return Err(stopped("its state differs from that of the majority"));
            }
            None => {}
        }
        if !self.admitted.load(Ordering::Acquire) {
            return Err(Status::failed_precondition(format!(
                "member {me} is not admitted yet"
            )));
        }
        Ok(())
    }

    /// Rejects a message from another epoch. After a recovery without a quorum, members of the old
    /// epoch must not participate.
    fn check_epoch(&self, header: &pb::Header) -> Result<(), Status> {
        let (mine, theirs) = (self.identity.epoch(), header.epoch);
        if mine == 0 || theirs == 0 || mine == theirs {
            return Ok(());
        }
        if self.warned.allows() {
            tracing::warn!(
                from = header.from,
                peer_epoch = theirs,
                local_epoch = mine,
                "rejected a member from another epoch; one of the two was recovered or restored \
                 without the other"
            );
        }
        Err(Status::permission_denied(format!(
            "this member is in epoch {mine}, not {theirs}: the one in the higher epoch was \
             recovered or restored"
        )))
    }

    fn warn_wrong_member(&self, header: &pb::Header, me: MemberId) {
        if self.warned.allows() {
            tracing::warn!(
                from = header.from,
                expected = header.to,
                me,
                "received a message for another member; check the addresses in the sender's \
                 --quorum"
            );
        }
    }

    fn snapshots(&self) -> Result<Arc<SnapshotStore>, Status> {
        self.snapshots
            .lock()
            .clone()
            .ok_or_else(|| stopped("its store is closed"))
    }

    fn vote_request(&self, request: &pb::VoteRequest) -> Result<VoteRequest<TypeConfig>, Status> {
        let candidate = request.header.as_ref().map_or(0, |header| header.from);
        let last_index = request.last_log_id.map_or(0, |id| id.index);
        if self.rollback.lacks_entries(candidate, last_index) {
            return Err(Status::failed_precondition(format!(
                "member {candidate} lacks entries that it has acknowledged"
            )));
        }
        let vote = vote_from_proto(request.vote.as_ref()).map_err(|error| invalid(&error))?;
        let last = request.last_log_id.as_ref().map(log_id_from_proto);
        let mut engine = VoteRequest::new(vote, last);
        if request.leadership_transfer {
            // The target of a transfer campaigns in the next term. A term has one leader, so if
            // this member follows the leader of that term, it is the one that asked.
            let followed = self
                .raft
                .metrics()
                .borrow_watched()
                .vote
                .leader_id
                .voted_for;
            let term = vote.leader_id.term.saturating_sub(1);
            engine.leadership_transfer_from = Some(Vote::new_committed(term, followed));
        }
        Ok(engine)
    }

    /// Builds the response that rejects a candidate while this member's promise to the leader not
    /// to vote is still in effect.
    fn not_granted(&self) -> Response<pb::VoteResponse> {
        let vote = self.raft.metrics().borrow_watched().vote;
        Response::new(vote_message(&VoteResponse::new(vote, None, false)))
    }
}

fn vote_message(response: &VoteResponse<TypeConfig>) -> pb::VoteResponse {
    pb::VoteResponse {
        vote: Some(vote_to_proto(&response.vote)),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(log_id_to_proto),
    }
}

fn append_request(
    message: pb::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, ConvertError> {
    Ok(AppendEntriesRequest {
        vote: vote_from_proto(message.vote.as_ref())?,
        prev_log_id: message.previous.as_ref().map(log_id_from_proto),
        entries: message
            .entries
            .into_iter()
            .map(entry_from_proto)
            .collect::<Result<_, _>>()?,
        leader_commit: message.leader_commit.as_ref().map(log_id_from_proto),
    })
}

/// Returns a response that has only the result.
fn append_response(result: AppendResult<TypeConfig>) -> pb::AppendResponse {
    use pb::append_response::Result as Out;
    let mut response = pb::AppendResponse::default();
    response.result = Some(match result {
        Ok(last) => Out::Matched(pb::Matched {
            last: last.as_ref().map(log_id_to_proto),
        }),
        Err(AppendError::Conflict { log_id, hint }) => {
            response.conflict_hint = hint.map(|hint| pb::ConflictHint {
                log_ids: hint.log_ids.iter().map(log_id_to_proto).collect(),
            });
            Out::Conflict(log_id_to_proto(&log_id))
        }
        Err(AppendError::HigherVote(vote)) => Out::HigherVote(vote_to_proto(&vote)),
    });
    response
}

/// Decodes the messages of a stream. The first one that is lost or unknown ends the stream, and the
/// leader opens another one.
fn decode_stream(
    first: pb::AppendRequest,
    rest: Streaming<pb::AppendRequest>,
    arrivals: Arrivals,
    service: &Service,
) -> BoxStream<'static, AppendEntriesRequest<TypeConfig>> {
    let (contact, timeouts) = (service.contact.clone(), service.timeouts.clone());
    let (log, rollback) = (service.log.clone(), service.rollback.clone());
    let metrics = service.raft.metrics();
    let mut assembly = Assembly::default();
    let mut decode = move |mut message: pb::AppendRequest| {
        arrivals.note(message.piece.is_some());
        if let Some(piece) = message.piece.take() {
            match assembly.add(&piece)? {
                Some(whole) => message = whole,
                None => return Ok(None),
            }
        }
        contact.heard();
        // openraft rejects a deposed leader, which must not delay the next election.
        let term = metrics.borrow_watched().current_term;
        if let Some(vote) = message.vote.filter(|vote| vote.term >= term) {
            timeouts.heard(vote.term, vote.voted_for, message.election_timeout_ms);
        }
        if let Some(committed) = message.leader_commit {
            let catch_up = &contact.catch_up;
            catch_up.note_committed(committed.index, Instant::now());
        }
        append_request(message).map(Some)
    };
    let messages = stream::once(future::ready(Ok(first))).chain(rest);
    let requests = messages.map(move |message| {
        let message =
            message.map_err(|status| tracing::debug!(%status, "the leader's stream ended"))?;
        let request = decode(message).map_err(|error: ConvertError| {
            tracing::error!(%error, "rejected entries from the leader that cannot be decoded");
        })?;
        if let Some(request) = &request {
            let entries = request.entries.iter().map(|entry| entry.log_id);
            let ids = entries
                .chain(request.prev_log_id)
                .chain(request.leader_commit);
            check_leader(&log, &rollback, &request.vote, ids).map_err(drop)?;
        }
        Ok::<_, ()>(request)
    });
    requests
        .take_while(|request| future::ready(request.is_ok()))
        .filter_map(|request| future::ready(request.ok().flatten()))
        .boxed()
}

/// Stops this member if a leader with these entries contradicts a committed one.
fn check_leader(
    log: &LogView,
    rollback: &Rollback,
    leader: &Vote,
    entries: impl IntoIterator<Item = LogId>,
) -> Result<(), Status> {
    let Some(index) = contradiction::find(&log.bounds(), leader, entries) else {
        return Ok(());
    };
    rollback.note_loss(Loss::Contradicted(index));
    Err(stopped(format!(
        "the leader contradicts committed entry {index}"
    )))
}

impl Service {
    /// Reads and checks the first message of a snapshot transfer.
    async fn start_snapshot(
        &self,
        messages: &mut Streaming<pb::SnapshotRequest>,
    ) -> Result<Installation, Status> {
        if faults::is(Fault::SnapshotRefused) {
            return Err(Status::unavailable("this build is broken on purpose"));
        }
        let first = messages.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("the stream is empty"))?;
        let start = start_of(first).map_err(|error| invalid(&error))?;
        self.check(start.header.as_ref())?;
        let vote = vote_from_proto(start.vote.as_ref()).map_err(|error| invalid(&error))?;
        let meta = start
            .meta
            .ok_or_else(|| invalid(&ConvertError::Missing("meta")))?;
        let last = meta.last_log_id.as_ref().map(log_id_from_proto);
        check_leader(&self.log, &self.rollback, &vote, last)?;
        Ok(Installation {
            raft: self.raft.clone(),
            rollback: self.rollback.clone(),
            vote,
            meta,
        })
    }
}

/// A snapshot that is installed once it has arrived.
struct Installation {
    raft: Raft,
    rollback: Arc<Rollback>,
    vote: Vote,
    meta: pb::SnapshotMeta,
}

impl Installation {
    async fn finish(self, snapshot: Arc<Generation>) -> Result<pb::SnapshotResponse, Status> {
        let meta = snapshot_meta(&self.meta).map_err(|error| invalid(&error))?;
        let last_index = meta.last_log_id.map_or(0, |id| id.index());
        let snapshot = Snapshot { meta, snapshot };
        let installed = self.raft.install_full_snapshot(self.vote, snapshot).await;
        let response = installed.map_err(stopped)?;
        self.rollback.note_snapshot(last_index);
        Ok(pb::SnapshotResponse {
            vote: Some(vote_to_proto(&response.vote)),
        })
    }
}

#[tonic::async_trait]
impl pb::raft_server::Raft for Service {
    type AppendStream = BoxStream<'static, Result<pb::AppendResponse, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let mut messages = request.into_inner();
        let first = messages.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("the stream is empty"))?;
        self.check(first.header.as_ref())?;
        if let Ok(Vote { leader_id, .. }) = vote_from_proto(first.vote.as_ref()) {
            let departures = &self.contact.departures;
            departures.arrived(leader_id.term, leader_id.voted_for);
        }
        let (arrivals, wants_receipts) = (Arrivals::default(), first.wants_receipts);
        let mut keys = None;
        if !wants_receipts {
            // Only a heartbeat reports this, and only a stream of entries wants receipts.
            self.contact.set_behind(first.is_behind);
            keys = self.keys.answer(&first.missing_key);
        }
        let receipts = arrivals.receipts();
        let requests = decode_stream(first, messages, arrivals.clone(), self);
        let guaranteed_ms = self.timeouts.guaranteed_ms();
        let (syncs, stops) = (self.syncs.clone(), self.stops.clone());
        let results = self.raft.stream_append(requests).map(move |result| {
            Ok(pb::AppendResponse {
                guaranteed_ms,
                received_messages: arrivals.count(),
                is_syncing: !wants_receipts && syncs.in_flight().is_some(),
                keys: keys.take(),
                is_stopping: stops.is_announced(),
                ..append_response(result.map_err(stopped)?)
            })
        });
        if !wants_receipts {
            return Ok(Response::new(results.boxed()));
        }
        let receipts = receipts.map(move |received_messages| {
            Ok(pb::AppendResponse {
                guaranteed_ms,
                received_messages,
                ..pb::AppendResponse::default()
            })
        });
        Ok(Response::new(with_receipts(results, receipts).boxed()))
    }

    async fn vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let is_transfer = request.leadership_transfer;
        let request = self.vote_request(&request)?;
        let term = request.vote.leader_id.term;
        // A candidate stores its own vote before it asks for others.
        let candidate = request.vote.leader_id.voted_for;
        if self.cluster.borrow().disks.contains_key(&candidate) {
            self.rollback.note_vote(candidate, term);
        }
        if !is_transfer && !self.timeouts.may_vote_soon(term).await {
            return Ok(self.not_granted());
        }
        let ended = self.timeouts.end_engine_lease(&self.raft).await;
        ended.map_err(stopped)?;
        let mut response = self.raft.vote(request).await.map_err(stopped)?;
        // Check the promise again, because a heartbeat may have overtaken this request and been
        // acknowledged. No such heartbeat can be acknowledged after the vote.
        response.vote_granted &= is_transfer || self.timeouts.may_vote(term);
        Ok(Response::new(vote_message(&response)))
    }

    async fn pre_vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let request = self.vote_request(&request)?;
        let term = request.vote.leader_id.term;
        if !self.timeouts.may_vote_soon(term).await {
            return Ok(self.not_granted());
        }
        self.timeouts.defer_to_candidate();
        let ended = self.timeouts.end_engine_lease(&self.raft).await;
        ended.map_err(stopped)?;
        let response = self.raft.pre_vote(request).await.map_err(stopped)?;
        Ok(Response::new(vote_message(&response)))
    }

    type SendSnapshotStream = BoxStream<'static, Result<pb::SnapshotReceipt, Status>>;

    async fn send_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotRequest>>,
    ) -> Result<Response<Self::SendSnapshotStream>, Status> {
        let mut messages = request.into_inner();
        let installation = self.start_snapshot(&mut messages).await?;
        let (meta, snapshots) = (installation.meta.clone(), self.snapshots()?);
        let (stored_chunks, stored_bytes) = snapshots.resume(&meta);
        let first = pb::SnapshotReceipt {
            stored_chunks,
            stored_bytes,
            ..pb::SnapshotReceipt::default()
        };
        let arrivals = Arrivals::default();
        let receipts = arrivals.receipts().map(|received_pieces| {
            Ok(pb::SnapshotReceipt {
                received_pieces,
                ..pb::SnapshotReceipt::default()
            })
        });
        let last = stream::once(async move {
            let snapshot =
                receive_snapshot(messages, meta, stored_chunks, snapshots, &arrivals).await?;
            Ok(pb::SnapshotReceipt {
                installed: Some(installation.finish(snapshot).await?),
                ..pb::SnapshotReceipt::default()
            })
        });
        let responses = stream::iter([Ok(first)]).chain(with_receipts(last, receipts));
        Ok(Response::new(responses.boxed()))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let from =
            vote_from_proto(request.from_leader.as_ref()).map_err(|error| invalid(&error))?;
        let last = request.last_log_id.as_ref().map(log_id_from_proto);
        let engine = TransferLeaderRequest::new(from, request.to, last);
        self.timeouts.released(from.leader_id.term);
        let resigns = request.to == from.leader_id.voted_for;
        self.contact.departures.left(
            from.leader_id.voted_for,
            match resigns {
                true => Departure::Exited,
                false => Departure::Transferred,
            },
        );
        let result = self
            .raft
            .handle_transfer_leader(engine)
            .await
            .map_err(stopped)?;
        if resigns {
            self.contact.resigned(from.leader_id.term);
        }
        let refusal = result
            .err()
            .map_or_else(String::new, |error| error.to_string());
        Ok(Response::new(pb::TransferLeaderResponse { refusal }))
    }

    type PresenceStream = BoxStream<'static, Result<pb::Gone, Status>>;

    async fn presence(
        &self,
        request: Request<pb::Header>,
    ) -> Result<Response<Self::PresenceStream>, Status> {
        self.check(Some(request.get_ref()))?;
        let mut stopping = self.stopping.clone();
        let gone = async move {
            // This fails if the member was dropped, which also means that it has stopped.
            let _ended = stopping.wait_for(|stopping| *stopping).await;
            Ok(pb::Gone {})
        };
        Ok(Response::new(stream::once(gone).boxed()))
    }

    async fn read_index(
        &self,
        request: Request<pb::Header>,
    ) -> Result<Response<pb::ReadIndexResponse>, Status> {
        self.check(Some(request.get_ref()))?;
        let confirmed = self.reads.read_index().await;
        let LogIndex(index) =
            confirmed.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(pb::ReadIndexResponse { index }))
    }

    async fn identify(
        &self,
        request: Request<pb::IdentifyRequest>,
    ) -> Result<Response<pb::IdentifyResponse>, Status> {
        Ok(Response::new(self.formation.identify(request.get_ref())))
    }

    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        Ok(Response::new(
            self.formation.join(request.into_inner()).await,
        ))
    }
}
