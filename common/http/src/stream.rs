//! The body of an event stream. Each record is sent as one HTTP chunk, because some clients split
//! the stream at chunk boundaries.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_TYPE, HeaderValue};
use http_body::Frame;
use http_body_util::BodyExt;
use tokio::sync::mpsc;

use crate::Reply;

/// Sends records to a stream. Dropping it ends the stream, and it is closed when the client
/// disconnects.
pub type Sender = mpsc::Sender<Bytes>;

/// Opens a stream that buffers at most `capacity` records.
pub fn open(content_type: &'static str, capacity: usize) -> (Sender, Reply) {
    let (sender, receiver) = mpsc::channel(capacity);
    let mut reply = Reply::new(RecordBody { receiver }.boxed());
    reply
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    (sender, reply)
}

/// Frames a record as RecordIO: its decimal length, a newline and the record (Mesos:
/// 3rdparty/stout/include/stout/recordio.hpp).
pub fn frame(record: &[u8]) -> Bytes {
    let length = record.len().to_string();
    let mut framed = BytesMut::with_capacity(length.len() + 1 + record.len());
    framed.extend_from_slice(length.as_bytes());
    framed.extend_from_slice(b"\n");
    framed.extend_from_slice(record);
    framed.freeze()
}

/// Frames a record like [`frame`], but in its own buffer, which saves the memory of a copy.
pub(crate) fn frame_in_place(mut record: Vec<u8>) -> Bytes {
    let length = format!("{}\n", record.len());
    record.reserve_exact(length.len());
    record.splice(0..0, length.into_bytes());
    record.into()
}

/// Returns the record in one chunk of a stream.
pub fn unframe(chunk: &Bytes) -> Bytes {
    let start = chunk.iter().position(|byte| *byte == b'\n');
    chunk.slice(start.map_or(0, |newline| newline + 1)..)
}

struct RecordBody {
    receiver: mpsc::Receiver<Bytes>,
}

impl http_body::Body for RecordBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.receiver
            .poll_recv(context)
            .map(|record| record.map(|bytes| Ok(Frame::data(bytes))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_record_is_one_frame() {
        let (sender, reply) = open("application/json", 4);
        sender.send(frame(b"{}")).await.unwrap();
        sender.send(frame(b"hello world")).await.unwrap();
        drop(sender);
        let mut body = reply.into_body();
        let mut frames = Vec::new();
        while let Some(next) = body.frame().await {
            frames.push(next.unwrap().into_data().unwrap());
        }
        assert_eq!(
            frames,
            [Bytes::from("2\n{}"), Bytes::from("11\nhello world")]
        );
    }

    #[test]
    fn record_with_spare_capacity_is_framed_without_another_buffer() {
        let mut record = Vec::with_capacity(14);
        record.extend(b"hello world");
        let buffer = record.as_ptr();
        let framed = frame_in_place(record);
        assert_eq!((framed.as_ptr(), framed), (buffer, frame(b"hello world")));
    }

    #[tokio::test]
    async fn the_sender_sees_that_the_client_left() {
        let (sender, reply) = open("application/json", 4);
        drop(reply);
        sender.closed().await;
        assert!(sender.send(frame(b"x")).await.is_err());
    }
}
