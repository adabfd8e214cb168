//! Ends a streamed response early, for example when its reader loses a permission.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::{Body, Reply, download};

/// Returns whether a response is a stream of unknown length.
pub fn is_stream(reply: &Reply) -> bool {
    reply.body().size_hint().exact().is_none()
}

/// Ends the body when `end` completes. Its producer is disconnected at that moment, even if the
/// client is not reading.
pub fn until(reply: Reply, end: impl Future<Output = ()> + Send + 'static) -> Reply {
    let is_archive = download::is_archive(reply.headers());
    reply.map(|body| {
        let (body, reader) = (Some(body), Waker::noop().clone());
        let shared = Arc::new(Mutex::new(Shared { body, reader }));
        let cut = Arc::clone(&shared);
        let watcher = tokio::spawn(async move {
            end.await;
            let mut shared = cut.lock();
            shared.body = None;
            shared.reader.wake_by_ref();
        });
        let watcher = watcher.abort_handle();
        Body::new(Cutoff {
            shared,
            watcher,
            is_archive,
        })
    })
}

struct Shared {
    body: Option<Body>,
    reader: Waker,
}

struct Cutoff {
    shared: Arc<Mutex<Shared>>,
    watcher: AbortHandle,
    is_archive: bool,
}

impl Drop for Cutoff {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

impl http_body::Body for Cutoff {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let mut shared = self.shared.lock();
        shared.reader.clone_from(context.waker());
        match &mut shared.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(self.is_archive.then(|| Ok(download::interruption()))),
        }
    }

    fn size_hint(&self) -> SizeHint {
        let shared = self.shared.lock();
        let hint = shared.body.as_ref().map(Body::size_hint);
        hint.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use tokio::sync::oneshot;

    use super::*;
    use crate::stream;

    #[tokio::test]
    async fn producer_is_disconnected_although_the_client_does_not_read() {
        let (sender, reply) = stream::open("x/y", 4);
        let (end, ended) = oneshot::channel::<()>();
        let mut reply = until(reply, async { drop(ended.await) });
        for record in ["read", "unread"] {
            sender.send(record.into()).await.unwrap();
        }
        assert!(reply.body_mut().frame().await.is_some());
        drop(end);
        sender.closed().await;
        assert!(reply.body_mut().frame().await.is_none());
    }
}
