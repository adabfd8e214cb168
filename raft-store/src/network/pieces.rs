//! The receiver's side of `flow`: joins pieces into messages, and confirms what has arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use caprock_proto::caprock::raft as pb;
use futures::{Stream, StreamExt, future, stream};
use tokio::sync::Notify;

use super::MESSAGE_BYTES_MAX;
use crate::engine::convert::ConvertError;

/// The interval between receipts while no pieces arrive. They let the sender distinguish a slow
/// disk from a broken connection.
pub(super) const RECEIPT_INTERVAL: Duration = Duration::from_millis(250);

/// The pieces of one message.
#[derive(Debug, Default)]
pub(super) struct Assembly(BytesMut);

impl Assembly {
    /// Adds a piece, and returns the message if it is complete.
    pub(super) fn add<M>(&mut self, piece: &pb::Piece) -> Result<Option<M>, ConvertError>
    where
        M: prost::Message + Default,
    {
        if self.0.len() + piece.bytes.len() > MESSAGE_BYTES_MAX {
            return Err(ConvertError::TooLarge(MESSAGE_BYTES_MAX));
        }
        self.0.extend_from_slice(&piece.bytes);
        match piece.is_last {
            true => Ok(Some(M::decode(std::mem::take(&mut self.0).freeze())?)),
            false => Ok(None),
        }
    }
}

/// Counts the messages that have arrived on one stream.
#[derive(Clone, Debug, Default)]
pub(super) struct Arrivals(Arc<(AtomicU64, Notify)>);

impl Arrivals {
    pub(super) fn note(&self, is_piece: bool) {
        let (count, due) = &*self.0;
        count.fetch_add(1, Ordering::AcqRel);
        if is_piece {
            due.notify_one();
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.0.0.load(Ordering::Acquire)
    }

    /// Yields the count after each piece, and regularly in between.
    pub(super) fn receipts(&self) -> impl Stream<Item = u64> + use<> {
        stream::unfold(self.clone(), |arrivals| async {
            let _regular = tokio::time::timeout(RECEIPT_INTERVAL, arrivals.0.1.notified()).await;
            Some((arrivals.count(), arrivals))
        })
    }
}

/// Interleaves receipts with results, until the results end.
pub(super) fn with_receipts<T>(
    results: impl Stream<Item = T>,
    receipts: impl Stream<Item = T>,
) -> impl Stream<Item = T> {
    let results = results.map(Some).chain(stream::iter([None]));
    stream::select(results, receipts.map(Some)).scan((), |(), item| future::ready(item))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_message_is_rejected() {
        let piece = pb::Piece {
            bytes: vec![0; MESSAGE_BYTES_MAX / 2 + 1].into(),
            is_last: false,
        };
        let mut assembly = Assembly::default();
        assert_eq!(assembly.add::<pb::AppendRequest>(&piece), Ok(None));
        let too_large = Err(ConvertError::TooLarge(MESSAGE_BYTES_MAX));
        assert_eq!(assembly.add::<pb::AppendRequest>(&piece), too_large);
    }
}
