//! A scheduler's event stream. Each event is encoded as soon as the driver has queued it, so that
//! the bytes that wait for a slow scheduler are counted.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use caprock_gateway::direct::DirectStream;
use caprock_http::Reply;
use caprock_http::outbox::{Outbox, Undelivered};
use caprock_model::FrameworkId;
use caprock_model::scheduler_view::is_baseline;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::scheduler::Event;
use futures::{Stream, StreamExt};
use http::request::Parts;

use crate::config::MasterConfig;
use crate::driver::EventStream;
use crate::framework_metrics::FrameworkMetrics;

/// The events of a stream, which are counted as they are taken. Dropping it notifies the driver.
struct Counted {
    stream: EventStream,
    metrics: Arc<FrameworkMetrics>,
    framework: Option<FrameworkId>,
}

impl Counted {
    fn new(stream: EventStream, metrics: &Arc<FrameworkMetrics>) -> Self {
        Self {
            stream,
            metrics: Arc::clone(metrics),
            framework: None,
        }
    }
}

impl Stream for Counted {
    type Item = Arc<Event>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Arc<Event>>> {
        let Some(event) = ready!(self.stream.events.poll_recv(context)) else {
            return Poll::Ready(None);
        };
        if let Some(subscribed) = &event.subscribed {
            self.framework = Some(FrameworkId::from(&subscribed.framework_id));
        }
        if let Some(framework) = self.framework.as_ref().filter(|_| !is_baseline(&event)) {
            self.metrics.count_event(framework, &event);
        }
        Poll::Ready(Some(event))
    }
}

/// Returns these events in the form in which the gateway keeps a stream open.
pub fn direct(
    config: &MasterConfig,
    metrics: &Arc<FrameworkMetrics>,
    events: EventStream,
    media: MediaType,
    term: u64,
) -> DirectStream {
    DirectStream {
        stream_id: events.stream_id.clone(),
        term,
        media,
        is_deposed: Arc::clone(&events.is_deposed),
        reconnect_grace: Duration::from_millis(config.framework_reconnect_grace_ms),
        events: Counted::new(events, metrics).boxed(),
    }
}

/// Returns the response whose body carries these events, and ends with the leadership.
pub fn open(
    config: &MasterConfig,
    metrics: &Arc<FrameworkMetrics>,
    parts: &Parts,
    events: EventStream,
    media: MediaType,
) -> Reply {
    let account = config.limits.account_of(&parts.extensions);
    let limit = config.scheduler_event_buffer;
    let (outbox, reply) = Outbox::open(account, media.as_str(), limit);
    let events = Counted::new(events, metrics);
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = outbox.closed() => {}
            () = pass_on(events, media, &outbox) => {}
        }
    });
    reply
}

/// Runs until either side ends the stream.
async fn pass_on(mut events: Counted, media: MediaType, outbox: &Outbox) {
    while let Some(event) = events.next().await {
        let mut record = Vec::new();
        caprock_proto::encode(media, &*event, &mut record);
        match outbox.send(&record) {
            Ok(()) => {}
            Err(Undelivered::Gone) => return,
            Err(Undelivered::TooSlow) => {
                let session = events.stream.session();
                return tracing::warn!(
                    ?session,
                    "scheduler is not reading its events; closing its stream"
                );
            }
        }
    }
}
