//! A snapshot on the wire: its description, then its chunks, several to a message. The messages
//! travel as pieces at the pace of `flow`, and the receiver keeps the chunks after a break.

use std::sync::Arc;

use bytes::Bytes;
use caprock_proto::caprock::raft as pb;
use futures::channel::mpsc;
use futures::{StreamExt, stream};
use prost::Message;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status, Streaming};

use super::Lane;
use super::client::{Failure, Peer};
use super::flow::{BULK_TIMEOUT, Flow};
use super::pieces::{Arrivals, Assembly};
use crate::disk::blocking::blocking;
use crate::engine::convert::ConvertError;
use crate::snapshot::{Generation, SnapshotStore};
use pb::snapshot_request::Part;

/// Small chunks travel together up to this size.
const MESSAGE_BYTES: usize = 256 * 1024;

fn request(part: Part) -> pb::SnapshotRequest {
    pb::SnapshotRequest { part: Some(part) }
}

/// Sends a snapshot and waits until it is installed.
pub(super) async fn send_snapshot(
    peer: &Peer,
    start: pb::SnapshotStart,
    snapshot: Arc<Generation>,
) -> Result<pb::SnapshotResponse, Failure> {
    let result = send_in_pieces(peer, request(Part::Start(start)), &snapshot).await;
    if matches!(&result, Err(Failure::Status(status)) if status.code() == Code::Aborted) {
        // The member may have found a wrong checksum, and would find it again in every attempt.
        snapshot.verify().await.map_err(Failure::Disk)?;
    }
    let response = result?;
    peer.network.replicas.note_snapshot(peer.target, None);
    Ok(response)
}

async fn send_in_pieces(
    peer: &Peer,
    start: pb::SnapshotRequest,
    snapshot: &Arc<Generation>,
) -> Result<pb::SnapshotResponse, Failure> {
    let (replicas, meta) = (&peer.network.replicas, snapshot.meta());
    let (out, requests) = mpsc::unbounded();
    let opened = async {
        let mut client = peer.client(Lane::Snapshot)?;
        let requests = stream::iter([start]).chain(requests);
        let mut receipts = client.send_snapshot(requests).await?.into_inner();
        let first = receipts.message().await?.ok_or(Failure::Closed)?;
        Ok::<_, Failure>((first, receipts))
    };
    let opened = timeout(peer.timeout(), opened).await;
    let (first, mut receipts) = opened.map_err(|_| Failure::Silent(peer.timeout()))??;
    let (mut next, mut rest) = (first.stored_chunks, Bytes::new());
    replicas.note_snapshot(peer.target, Some((first.stored_bytes, meta.byte_count)));
    let mut flow = Flow::new(&peer.network.uplink, Instant::now());
    loop {
        if rest.is_empty() && next < meta.chunk_count {
            rest = read(snapshot, &mut next).await?.encode_to_vec().into();
        }
        while flow.has_room() && !rest.is_empty() {
            let piece = flow.next_piece(&mut rest, Instant::now());
            // If the stream has ended, its response has the reason.
            drop(out.unbounded_send(request(Part::Piece(piece))));
        }
        if rest.is_empty() && next < meta.chunk_count && flow.has_room() {
            continue;
        }
        let is_sent = rest.is_empty() && next >= meta.chunk_count;
        if is_sent {
            out.close_channel();
        }
        let deadline = flow.deadline(peer.timeout());
        let (deadline, limit) = deadline.unwrap_or((Instant::now() + BULK_TIMEOUT, BULK_TIMEOUT));
        let receipt = timeout_at(deadline, receipts.message()).await;
        let receipt = receipt
            .map_err(|_| Failure::Silent(limit))??
            .ok_or(Failure::Closed)?;
        if let Some(response) = receipt.installed {
            return Ok(response);
        }
        let confirmed = flow.confirm(receipt.received_pieces, Instant::now());
        // Receipts without new pieces show that the member is installing the snapshot.
        if confirmed.bytes > 0 || (is_sent && flow.is_idle()) {
            replicas.note_progress(peer.target, confirmed.bytes, true);
        }
    }
}

/// Reads the chunks of one message from disk, and advances `next`.
async fn read(snapshot: &Arc<Generation>, next: &mut u64) -> Result<pb::SnapshotChunks, Failure> {
    let (snapshot, first) = (snapshot.clone(), *next);
    let chunks = blocking(move || read_some(&snapshot, first)).await;
    let chunks = chunks.map_err(Failure::Disk)?;
    *next += chunks.len() as u64;
    Ok(pb::SnapshotChunks { chunks })
}

fn read_some(snapshot: &Generation, first: u64) -> anyhow::Result<Vec<Bytes>> {
    let mut chunks = Vec::new();
    let mut bytes = 0;
    for index in first..snapshot.meta().chunk_count {
        let chunk = snapshot.chunk(index)?;
        bytes += chunk.len();
        if !chunks.is_empty() && bytes > MESSAGE_BYTES {
            break;
        }
        chunks.push(chunk);
    }
    Ok(chunks)
}

/// Unwraps the first message of a snapshot transfer.
pub(super) fn start_of(request: pb::SnapshotRequest) -> Result<pb::SnapshotStart, ConvertError> {
    match request.part {
        Some(Part::Start(start)) => Ok(start),
        Some(Part::Piece(_)) | None => Err(ConvertError::Missing("start")),
    }
}

/// Writes the chunks from index `next` on as a new generation, next to the current one.
pub(super) async fn receive_snapshot(
    mut requests: Streaming<pb::SnapshotRequest>,
    meta: pb::SnapshotMeta,
    mut next: u64,
    snapshots: Arc<SnapshotStore>,
    arrivals: &Arrivals,
) -> Result<Arc<Generation>, Status> {
    snapshots.resume(&meta);
    // A stream from a dead leader may stay open, and must not keep the database open.
    let (weak, meta) = (Arc::downgrade(&snapshots), Arc::new(meta));
    drop(snapshots);
    let store = || {
        weak.upgrade()
            .ok_or_else(|| Status::failed_precondition("the store is closed"))
    };
    let mut assembly = Assembly::default();
    while let Some(request) = requests.message().await? {
        let Some(Part::Piece(piece)) = request.part else {
            return Err(Status::invalid_argument("expected snapshot chunks"));
        };
        arrivals.note(true);
        let whole = assembly.add(&piece);
        let chunks = whole.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let Some(pb::SnapshotChunks { chunks }) = chunks else {
            continue;
        };
        let (snapshots, meta, first) = (store()?, meta.clone(), next);
        next += chunks.len() as u64;
        let written = blocking(move || snapshots.receive(&meta, first, &chunks)).await;
        written.map_err(|error| Status::internal(error.to_string()))?;
    }
    if next < meta.chunk_count {
        return Err(Status::aborted("the snapshot transfer was interrupted"));
    }
    let snapshot = store()?.finish_receiving(&meta);
    snapshot.map_err(|error| Status::aborted(format!("{error:#}")))
}
