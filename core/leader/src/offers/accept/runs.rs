//! Divides the operations of an ACCEPT into runs, each of which becomes one log entry. Consecutive
//! LAUNCH operations share a run until it is full.
//!
//! The numbers of the runs are part of idempotency keys, and a stored key may stand for a whole
//! block of 4 MB, or for all consecutive launches. A call is therefore divided into blocks first,
//! and the first run of a block has the number of that block.

use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::scheduler::call::Accept;
use prost::Message;

const BLOCK_BYTES: usize = 4 << 20;
/// The size of the tasks in one run, unless a single task is larger. A large entry delays all
/// others.
const RUN_BYTES: usize = 256 << 10;
/// The runs that do not begin a block are numbered from here, above all blocks.
const FIRST_INNER_RUN: usize = 1 << 30;

/// An operation, or some of the tasks of a LAUNCH.
#[derive(Debug)]
pub(super) struct Piece {
    pub operation: Operation,
    /// The index of the operation with which the consecutive launches begin.
    pub first: usize,
    /// The number of the block: `first`, or a number above all indexes if an earlier one was full.
    pub block: usize,
    pub run: usize,
}

/// Iterates over all numbers that [`divide`] can assign to the runs of this call.
pub(super) fn numbers(accept: &Accept) -> impl Iterator<Item = usize> + use<> {
    // Two neighbouring parts together exceed the limit.
    let twice = 2 * accept.encoded_len();
    let blocks = 0..=accept.operations.len() + twice / BLOCK_BYTES;
    blocks.chain((FIRST_INNER_RUN..).take(twice / RUN_BYTES))
}

pub(super) fn divide(operations: Vec<Operation>) -> Vec<Piece> {
    let (count, mut first, mut launching) = (operations.len(), 0, false);
    let whole = operations
        .into_iter()
        .enumerate()
        .map(|(place, operation)| {
            let is_launch = operation.r#type() == operation::Type::Launch;
            if !(is_launch && launching) {
                first = place;
            }
            launching = is_launch;
            Piece {
                operation,
                first,
                block: first,
                run: first,
            }
        });
    let blocks = cut(whole, BLOCK_BYTES, count).into_iter();
    let blocks = blocks.map(|piece| Piece {
        block: piece.run,
        ..piece
    });
    cut(blocks, RUN_BYTES, FIRST_INNER_RUN)
}

/// Cuts the runs that exceed `limit`. The first part of each keeps its number, and the others are
/// numbered from `unused`.
fn cut(pieces: impl Iterator<Item = Piece>, limit: usize, mut unused: usize) -> Vec<Piece> {
    let mut parts = Vec::with_capacity(pieces.size_hint().0);
    let (mut uncut, mut run, mut bytes) = (None, 0, 0);
    for mut piece in pieces {
        if uncut.replace(piece.run) != Some(piece.run) {
            (run, bytes) = (piece.run, 0);
        }
        let launch = piece.operation.launch.as_ref();
        let size = launch.map_or(0, Message::encoded_len);
        if piece.operation.r#type() != operation::Type::Launch || bytes + size <= limit {
            bytes += size;
            parts.push(Piece { run, ..piece });
            continue;
        }
        let all = piece.operation.launch.take().unwrap_or_default();
        let mut add = |task_infos: Vec<_>, run| {
            if !task_infos.is_empty() {
                let operation = Operation {
                    launch: Some(operation::Launch { task_infos }),
                    ..piece.operation.clone()
                };
                parts.push(Piece {
                    operation,
                    run,
                    ..piece
                });
            }
        };
        let mut tasks = Vec::new();
        for task in all.task_infos {
            let size = task.encoded_len();
            if bytes > 0 && bytes + size > limit {
                add(std::mem::take(&mut tasks), run);
                (run, unused, bytes) = (unused, unused + 1, 0);
            }
            bytes += size;
            tasks.push(task);
        }
        add(tasks, run);
    }
    parts
}
