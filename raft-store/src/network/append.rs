//! The leader's side of a stream of entries. It sends openraft's requests at the pace of `flow`,
//! and fails only if the member confirms nothing for too long.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use caprock_model::marks;
use caprock_proto::caprock::raft as pb;
use futures::channel::mpsc::{self, UnboundedSender};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use prost::Message;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Streaming;

use super::client::{Failure, Outcome, Peer, Request, Responses, Stamp};
use super::flow::{Flow, SMALL_BYTES_MAX};
use super::{Lane, batching};
use crate::faults::{self, Fault};

/// Opens a stream, and returns one response per request. Requests are read only while the responses
/// are being polled, so dropping the responses releases `rest`.
pub(super) async fn open(
    peer: Peer,
    first: Request,
    rest: impl Stream<Item = Request> + Send + Unpin + 'static,
) -> Result<Responses<'static>, Failure> {
    let (out, messages) = mpsc::unbounded();
    let mut client = peer.client(Lane::Entries)?;
    let (limit, progress) = (peer.timeout(), batching::Progress::default());
    let mut requests = batching::batches(rest, progress.clone(), peer.spare_check()).boxed();
    let mut sender = Sender {
        header: Some(peer.header()),
        flow: Flow::new(&peer.network.uplink, Instant::now()),
        peer,
        out,
        has_responded: false,
        rest: Bytes::new(),
        unanswered: VecDeque::new(),
    };
    // A large request waits for the response to an empty one, which shows whether the member can
    // append the entries at all.
    let has_preamble = batching::bytes_of(&first) > SMALL_BYTES_MAX;
    if has_preamble {
        sender.send(&Request {
            vote: first.vote,
            prev_log_id: first.prev_log_id,
            entries: Vec::new(),
            leader_commit: None,
        });
        requests = stream::iter([first]).chain(requests).boxed();
    } else {
        sender.send(&first);
    }
    let opened = timeout(limit, client.append(messages)).await;
    let session = Session {
        responses: opened.map_err(|_| Failure::Silent(limit))??.into_inner(),
        sender,
        requests,
        progress,
        has_preamble,
        results: 0,
    };
    let responses = stream::try_unfold(session, |mut session| async move {
        match session.next().await {
            Ok(outcome) => Ok(outcome.map(|outcome| (outcome, session))),
            Err(failure) => Err(session.sender.peer.transfer_failed(failure)),
        }
    });
    Ok(responses.boxed())
}

struct Sender {
    peer: Peer,
    /// The header, until the first message is sent.
    header: Option<pb::Header>,
    out: UnboundedSender<pb::AppendRequest>,
    has_responded: bool,
    flow: Flow,
    /// The unsent part of the request that is being cut into pieces.
    rest: Bytes,
    /// Results arrive in the same order, one per request.
    unanswered: VecDeque<Stamp>,
}

impl Sender {
    fn is_ready(&self) -> bool {
        self.has_responded && self.rest.is_empty() && self.flow.has_room() && !self.out.is_closed()
    }

    fn send(&mut self, request: &Request) {
        let (mut message, stamp) = self.peer.append_message(request);
        self.unanswered.push_back(stamp);
        let bytes = message.encoded_len();
        if self.has_responded && bytes > self.flow.piece_bytes(stamp.sent_at) {
            self.rest = message.encode_to_vec().into();
            return self.send_pieces();
        }
        message.header = self.header.take();
        message.wants_receipts = message.header.is_some();
        self.flow.note_whole(bytes, stamp.sent_at);
        self.write(message);
    }

    fn send_pieces(&mut self) {
        while self.flow.has_room() && !self.rest.is_empty() {
            let piece = Some(self.flow.next_piece(&mut self.rest, Instant::now()));
            self.write(pb::AppendRequest {
                piece,
                ..pb::AppendRequest::default()
            });
        }
    }

    fn write(&self, message: pb::AppendRequest) {
        // If the stream has ended, its response has the reason.
        drop(self.out.unbounded_send(message));
    }

    /// Returns when the stream counts as stalled, and the timeout that applies.
    fn deadline(&self, heard_at: Instant) -> Option<(Instant, Duration)> {
        let limit = self.peer.timeout();
        let oldest = self.unanswered.front();
        if faults::is(Fault::TransferDeadline) {
            let lease = self.peer.network.lease;
            return oldest.map(|stamp| (stamp.sent_at + lease, lease));
        }
        // A member that has received everything keeps sending receipts while it writes.
        let is_waiting = oldest.is_some() || self.out.is_closed();
        let silence = is_waiting.then_some((heard_at + limit, limit));
        self.flow.deadline(limit).or(silence)
    }
}

struct Session {
    sender: Sender,
    requests: BoxStream<'static, Request>,
    responses: Streaming<pb::AppendResponse>,
    progress: batching::Progress,
    /// Whether the next result belongs to a request that openraft does not know.
    has_preamble: bool,
    results: u64,
}

impl Session {
    /// Sends requests until the next result arrives. Returns `None` at the end of the stream.
    async fn next(&mut self) -> Result<Option<Outcome>, Failure> {
        let mut heard_at = Instant::now();
        loop {
            // A member whose disk hangs sends receipts forever, and the stream holds the log open.
            if self.sender.peer.network.paused.load(Ordering::Relaxed) {
                return Err(Failure::Paused);
            }
            let deadline = self.sender.deadline(heard_at);
            let (stalled_at, limit) = deadline.unwrap_or((heard_at, Duration::ZERO));
            tokio::select! {
                biased;
                response = self.responses.message() => {
                    // Receipts also continue if the end of the requests has not reached the member.
                    if !self.sender.unanswered.is_empty() {
                        heard_at = Instant::now();
                    }
                    let Some(response) = response? else {
                        return match self.sender.unanswered.is_empty() {
                            true => Ok(None),
                            false => Err(Failure::Closed),
                        };
                    };
                    let sender = &self.sender;
                    let has_ended = sender.unanswered.is_empty() && sender.out.is_closed();
                    marks::reach_if("receipt_arrives_after_the_end_of_the_requests", has_ended);
                    if let Some(outcome) = self.receive(&response)? {
                        return Ok(Some(outcome));
                    }
                }
                request = self.requests.next(), if self.sender.is_ready() => {
                    heard_at = Instant::now();
                    let is_paused = self.sender.peer.network.paused.load(Ordering::Relaxed);
                    match request.filter(|_| !is_paused) {
                        Some(request) => self.sender.send(&request),
                        None => self.sender.out.close_channel(),
                    }
                }
                () = sleep_until(stalled_at), if deadline.is_some() => {
                    return Err(Failure::Silent(limit));
                }
            }
        }
    }

    /// Handles a response, and returns the outcome that openraft is waiting for, if it has one.
    fn receive(&mut self, response: &pb::AppendResponse) -> Result<Option<Outcome>, Failure> {
        let sender = &mut self.sender;
        sender.has_responded = true;
        self.results += u64::from(response.result.is_some());
        let received = response.received_messages.max(self.results);
        let confirmed = sender.flow.confirm(received, Instant::now());
        sender.send_pieces();
        let (replicas, target) = (&sender.peer.network.replicas, sender.peer.target);
        if confirmed.bytes > 0 && !self.has_preamble {
            replicas.note_progress(target, confirmed.bytes, confirmed.is_bulk);
        }
        if response.result.is_none() {
            return Ok(None);
        }
        let stamp = sender.unanswered.pop_front().ok_or(Failure::Closed)?;
        let outcome = sender.peer.answered(stamp, response)?;
        if let Ok(matched) = outcome {
            if std::mem::take(&mut self.has_preamble) {
                return Ok(None);
            }
            if replicas.is_abandoned(matched.map_or(0, |id| id.index())) {
                return Err(Failure::TooSlow);
            }
            self.progress.note_answer(matched);
        }
        Ok(Some(outcome))
    }
}
