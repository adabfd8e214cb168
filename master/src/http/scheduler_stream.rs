//! A scheduler's event stream. Each event is encoded as soon as the driver has queued it, so that
//! the bytes that wait for a slow scheduler are counted.

use std::sync::Arc;

use caprock_http::Reply;
use caprock_http::outbox::{Outbox, Undelivered};
use caprock_model::FrameworkId;
use caprock_model::scheduler_view::is_baseline;
use caprock_proto::MediaType;
use http::request::Parts;

use crate::config::MasterConfig;
use crate::driver::EventStream;
use crate::framework_metrics::FrameworkMetrics;

/// Returns the response whose body carries these events.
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
    let metrics = Arc::clone(metrics);
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = outbox.closed() => {}
            () = pass_on(&metrics, events, media, &outbox) => {}
        }
    });
    reply
}

/// Runs until either side ends the stream. Dropping `stream` notifies the driver.
async fn pass_on(
    metrics: &FrameworkMetrics,
    mut stream: EventStream,
    media: MediaType,
    outbox: &Outbox,
) {
    let mut framework = None;
    while let Some(event) = stream.events.recv().await {
        if let Some(subscribed) = &event.subscribed {
            framework = Some(FrameworkId::from(&subscribed.framework_id));
        }
        if let Some(framework) = framework.as_ref().filter(|_| !is_baseline(&event)) {
            metrics.count_event(framework, &event);
        }
        let mut record = Vec::new();
        caprock_proto::encode(media, &*event, &mut record);
        match outbox.send(&record) {
            Ok(()) => {}
            Err(Undelivered::Gone) => return,
            Err(Undelivered::TooSlow) => {
                let session = stream.session();
                return tracing::warn!(
                    ?session,
                    "scheduler is not reading its events; closing its stream"
                );
            }
        }
    }
}
