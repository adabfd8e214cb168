//! Streams the leader's response to the client.

use std::convert::Infallible;
use std::fmt::Display;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use caprock_http::{Reply, download, stream};
use caprock_master_api::headers::TERM;
use caprock_proto::recordio::Decoder;
use http::Response;
use http_body::{Body, Frame, SizeHint};

use super::forward::remove_hop_by_hop;

/// The maximum size of a record from the leader.
pub const RECORD_BYTES_MAX: usize = 256 << 20;

/// Streams a response as it arrives. A body of unknown length is an event stream, whose records are
/// kept whole.
pub fn pass_on<B>(response: Response<B>) -> Reply
where
    B: Body<Data = Bytes, Error: Display> + Send + Sync + Unpin + 'static,
{
    let (mut parts, body) = response.into_parts();
    remove_hop_by_hop(&mut parts.headers);
    parts.headers.remove(TERM);
    let content_type = parts.headers.get(http::header::CONTENT_TYPE);
    let is_lines = content_type.is_some_and(|it| it == "application/x-ndjson");
    let body = match body.size_hint().exact() {
        Some(_) => caprock_http::Body::new(FixedLength(body)),
        None if download::is_archive(&parts.headers) => caprock_http::Body::new(Archive(body)),
        None if is_lines => caprock_http::Body::new(FixedLength(body)),
        None => caprock_http::Body::new(Records {
            body,
            decoder: Decoder::new(RECORD_BYTES_MAX),
        }),
    };
    Response::from_parts(parts, body)
}

/// Polls the next frame of the leader's response. An error ends the body.
fn poll_data<B>(body: &mut B, context: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>>
where
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    Poll::Ready(match ready!(Pin::new(body).poll_frame(context)) {
        Some(Ok(frame)) => Some(frame),
        Some(Err(error)) => {
            tracing::info!(%error, "the leader's response was interrupted");
            None
        }
        None => None,
    })
}

/// A body that keeps its declared length, so that the client detects truncation.
struct FixedLength<B>(B);

impl<B: Body<Data = Bytes, Error: Display> + Unpin> Body for FixedLength<B> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        poll_data(&mut self.0, context).map(|frame| frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// A body of unknown length, whose interruption must reach the client.
struct Archive<B>(B);

impl<B: Body<Data = Bytes, Error: Display> + Unpin> Body for Archive<B> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = ready!(Pin::new(&mut self.0).poll_frame(context));
        Poll::Ready(frame.map(|frame| {
            Ok(frame.unwrap_or_else(|error| {
                tracing::info!(%error, "a download was interrupted");
                download::interruption()
            }))
        }))
    }
}

/// An event stream. A large record arrives in pieces but is sent as one chunk, because some clients
/// treat each chunk as a record.
struct Records<B> {
    body: B,
    decoder: Decoder,
}

impl<B: Body<Data = Bytes, Error: Display> + Unpin> Body for Records<B> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        loop {
            match self.decoder.next() {
                Ok(Some(record)) => {
                    return Poll::Ready(Some(Ok(Frame::data(stream::frame(&record)))));
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%error, "invalid RecordIO from the leader");
                    return Poll::Ready(None);
                }
            }
            match ready!(poll_data(&mut self.body, context)) {
                Some(frame) => self
                    .decoder
                    .feed(frame.data_ref().map_or(&[][..], |data| data)),
                None => return Poll::Ready(None),
            }
        }
    }
}
