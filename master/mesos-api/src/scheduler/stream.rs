//! A scheduler's event stream. Events are converted to its media type as the scheduler reads.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use caprock_gateway::direct::DirectStream;
use caprock_gateway::{Gateway, tracked};
use caprock_http::Reply;
use caprock_http::outbox::{Outbox, Undelivered};
use caprock_master_access::revocation::Tenure;
use caprock_master_driver::EventStream;
use caprock_master_driver::framework_metrics::FrameworkMetrics;
use caprock_master_state::config::MasterConfig;
use caprock_model::FrameworkId;
use caprock_model::scheduler_view::is_baseline;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::scheduler::Event;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt};
use http::HeaderMap;
use http::request::Parts;

/// The events of a stream, which are counted as they are taken. Dropping it notifies the driver.
/// It ends early if the scheduler loses its tenure.
pub(super) struct Counted {
    stream: EventStream,
    metrics: Arc<FrameworkMetrics>,
    framework: Arc<OnceLock<FrameworkId>>,
    lost: BoxFuture<'static, ()>,
}

impl Counted {
    pub fn new(
        stream: EventStream,
        metrics: &Arc<FrameworkMetrics>,
        tenure: Tenure,
        headers: &HeaderMap,
    ) -> Self {
        let framework = Arc::default();
        Self {
            stream,
            metrics: Arc::clone(metrics),
            lost: tenure.lost(headers, Arc::clone(&framework)).boxed(),
            framework,
        }
    }
}

impl Stream for Counted {
    type Item = Arc<Event>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Arc<Event>>> {
        if self.lost.poll_unpin(context).is_ready() {
            return Poll::Ready(None);
        }
        let Some(event) = ready!(self.stream.poll_next(context)) else {
            return Poll::Ready(None);
        };
        if let Some(subscribed) = &event.subscribed {
            (self.framework).get_or_init(|| FrameworkId::from(&subscribed.framework_id));
        }
        if let Some(framework) = self.framework.get().filter(|_| !is_baseline(&event)) {
            self.metrics.count_event(framework, &event);
        }
        Poll::Ready(Some(event))
    }
}

/// Returns these events in the form in which the gateway keeps a stream open.
pub(super) fn direct(
    config: &MasterConfig,
    events: Counted,
    media: MediaType,
    term: u64,
) -> DirectStream {
    DirectStream {
        stream_id: events.stream.stream_id.clone(),
        term,
        media,
        is_deposed: Arc::clone(&events.stream.is_deposed),
        reconnect_grace: Duration::from_millis(config.framework_reconnect_grace_ms),
        events: events.boxed(),
    }
}

/// Returns the response whose body carries these events, and ends with the leadership.
pub(super) fn open(
    config: &MasterConfig,
    gateway: &Gateway,
    parts: &Parts,
    events: Counted,
    media: MediaType,
) -> Reply {
    let account = config.limits.account_of(&parts.extensions);
    let limit = config.scheduler_event_buffer;
    let (outbox, mut reply) = Outbox::open(account, media.as_str(), limit);
    let completion = tracked::completion_of(parts, &mut reply);
    let is_deposed = Arc::clone(&events.stream.is_deposed);
    let gateway = gateway.clone();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = outbox.closed() => {}
            // The outbox never reaches its limit, so a gateway may wait for its own scheduler.
            () = pass_on(events, media, &outbox, limit / 2) => {}
        }
        if !is_deposed.load(Ordering::Acquire) && !gateway.is_stopping() {
            completion.confirm();
        }
    });
    reply
}

/// Runs until either side ends the stream. It stays at most `ahead` events ahead of the reader.
async fn pass_on(mut events: Counted, media: MediaType, outbox: &Outbox, ahead: usize) {
    while let Some(event) = events.next().await {
        let mut record = Vec::new();
        caprock_proto::encode(media, &*event, &mut record);
        let waited = outbox.wait_for_reader(ahead).await;
        match waited.and_then(|()| outbox.send(&record)) {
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
