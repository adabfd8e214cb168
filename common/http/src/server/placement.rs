//! Moves a connection to another runtime once its first request identifies the peer. Raft
//! heartbeats must not queue behind the tasks of thousands of agents on the same port.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use caprock_tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::forward_writes::forward_writes;

/// Where the tasks of one connection run. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Placement(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Contains `None` if the connection stays on the runtime that accepted it.
    decided: OnceLock<Option<Handle>>,
    moved: Notify,
}

impl Placement {
    /// Chooses the runtime for the connection. Only the first call has an effect.
    pub fn decide(&self, runtime: impl FnOnce() -> Option<Handle>) {
        if self.0.decided.get().is_none() && self.0.decided.get_or_init(runtime).is_some() {
            self.0.moved.notify_one();
        }
    }

    fn other_runtime(&self) -> Option<&Handle> {
        self.0.decided.get()?.as_ref()
    }

    /// Runs the connection's task, and moves it to the other runtime if one is chosen.
    pub async fn run(self, mut connection: Pin<Box<impl Future<Output = ()> + Send + 'static>>) {
        tokio::select! {
            biased;
            () = self.0.moved.notified() => {}
            () = &mut connection => return,
        }
        if let Some(runtime) = self.other_runtime()
            && let Err(error) = runtime.spawn(connection).await
        {
            tracing::debug!(%error, "connection closed by runtime shutdown");
        }
    }
}

/// Starts the tasks of the connection's HTTP/2 requests.
impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Placement {
    fn execute(&self, request: F) {
        match self.other_runtime() {
            Some(runtime) => runtime.spawn(request),
            None => tokio::spawn(request),
        };
    }
}

/// A socket that moves to its connection's runtime.
pub struct Placed {
    stream: Stream,
    /// This is `None` after the move.
    placement: Option<Placement>,
}

impl Placed {
    pub fn new(stream: Stream, placement: Placement) -> Self {
        let placement = Some(placement);
        Self { stream, placement }
    }
}

impl AsyncRead for Placed {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(runtime) = this.placement.as_ref().and_then(Placement::other_runtime) {
            if let Err(error) = this.stream.move_to(runtime) {
                tracing::warn!(%error, "cannot move a member's connection to the Raft threads");
            }
            this.placement = None;
            // A pending write may be registered with the previous runtime.
            context.waker().wake_by_ref();
        }
        Pin::new(&mut this.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Placed {
    forward_writes!();
}
