//! Moves an event stream away from a lost master. The masters take a closed stream for the
//! departure of its scheduler, so the old stream stays open until its successor is subscribed.

use std::time::Duration;

use futures::future::BoxFuture;
use http::{HeaderValue, Response};
use hyper::body::Incoming;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use super::source::Source;
use super::{Failover, PAUSE};
use crate::ClientError;

pub(crate) const STREAM_ID: &str = "mesos-stream-id";
/// The delay after the masters have refused a successor, for example because a login has expired.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// A successful response to SUBSCRIBE, and the address that sent it.
pub(crate) type Opened = (String, Response<Incoming>);

/// Where a stream currently is.
#[derive(Debug, Clone)]
pub(crate) struct Position {
    pub address: String,
    pub stream_id: Option<HeaderValue>,
    /// Whether a successor has been requested, which may replace the stream at any moment.
    pub is_moving: bool,
}

impl Position {
    pub fn of((address, response): &Opened) -> Self {
        Self {
            address: address.clone(),
            stream_id: response.headers().get(STREAM_ID).cloned(),
            is_moving: false,
        }
    }
}

/// The task that watches a stream's master. It is a task of its own, because a scheduler does not
/// read its stream while it waits for a call.
#[derive(Debug)]
pub(crate) struct Handover {
    pub position: watch::Receiver<Position>,
    pub successors: mpsc::UnboundedReceiver<Source>,
    task: AbortHandle,
}

impl Handover {
    /// Starts to watch the master of `first`. `reopen` subscribes at any master.
    pub fn start(
        failover: Failover,
        first: Opened,
        reopen: impl Fn() -> BoxFuture<'static, Result<Opened, ClientError>> + Send + 'static,
    ) -> (Source, Self) {
        let (published, position) = watch::channel(Position::of(&first));
        let first = Source::new(first.0, first.1.into_body());
        let mut current = first.clone();
        let (opened, successors) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            loop {
                failover.lost(&current.server).await;
                // A closed stream ends, and the application decides whether to subscribe again.
                if current.has_ended().await {
                    return;
                }
                published.send_modify(|it| it.is_moving = true);
                let mut result = reopen().await;
                while result.as_ref().is_err_and(is_temporary) {
                    tokio::time::sleep(PAUSE).await;
                    result = reopen().await;
                }
                // After a refusal the old stream may still recover. Otherwise it times out, and
                // the application receives the same refusal when it subscribes.
                let Ok(successor) = result else {
                    published.send_modify(|it| it.is_moving = false);
                    tokio::time::sleep(REFUSED_PAUSE).await;
                    continue;
                };
                let next = Position::of(&successor);
                current = Source::new(successor.0, successor.1.into_body());
                // The reader must see the successor and its position together.
                published.send_modify(|position| {
                    if opened.send(current.clone()).is_ok() {
                        *position = next;
                    }
                });
            }
        });
        let handover = Self {
            position,
            successors,
            task: task.abort_handle(),
        };
        (first, handover)
    }

    /// Waits for a move that is in progress, and returns the stream's successor if it has one.
    pub async fn outcome(&mut self) -> Option<Source> {
        self.position.wait_for(|it| !it.is_moving).await.ok()?;
        self.successors.try_recv().ok()
    }
}

fn is_temporary(error: &ClientError) -> bool {
    error.is_retryable() && error.access_problem().is_none()
}

impl Drop for Handover {
    fn drop(&mut self) {
        self.task.abort();
    }
}
