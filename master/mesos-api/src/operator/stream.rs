//! The operator event stream (SUBSCRIBE). It begins with the state at one log index and continues
//! with the entries after it, so no change is missed or repeated.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use caprock_http::Reply;
use caprock_http::outbox::{Outbox, Undelivered};
use caprock_master_access::Caller;
use caprock_master_access::admission::{Kind, Permit};
use caprock_master_access::reads::Snapshot;
use caprock_master_state::published::change::Change;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::master::{Event, event};
use tokio::sync::broadcast::{Receiver, error::RecvError};
use tokio::time::{Instant, MissedTickBehavior};

use super::{Context, OperatorApi, events};
use crate::reads;

/// The heartbeat interval, which is also fixed in Mesos.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// The number of events buffered for a slow reader before its stream is closed.
const EVENT_BUFFER: usize = 8_192;

/// Opens a stream.
pub(super) async fn open(context: &Context<'_>) -> Reply {
    let api = Arc::clone(context.api);
    let principal = context.caller.principal();
    let permit = match api.admission.request(Kind::Read, principal, 0).await {
        Ok(permit) => permit,
        Err(refused) => return *refused,
    };
    let limit = api.config.max_operator_event_stream_subscribers;
    let dismissed = api.streams.admit(limit);
    let caller = context.caller.clone();
    let account = api.config.limits.account_of(context.extensions);
    let (outbox, opened) = Outbox::open(account, context.media.as_str(), EVENT_BUFFER);
    // Subscribe before taking the snapshot, so that no change is missed.
    let changes = api.published.watch_changes();
    let media = context.media;
    tokio::spawn(async move {
        let to_reader = ToReader {
            outbox,
            media,
            caller,
        };
        tokio::select! {
            _ = run(&api, &to_reader, changes, permit) => {}
            _ = dismissed => {}
        }
        tracing::debug!("operator event stream closed");
    });
    opened
}

struct ToReader {
    outbox: Outbox,
    media: MediaType,
    caller: Caller,
}

impl ToReader {
    fn send(&self, event: &Event) -> Option<()> {
        let mut record = Vec::new();
        caprock_proto::encode(self.media, event, &mut record);
        delivered(self.outbox.send(&record))
    }
}

/// Returns `None` if the stream has to end.
fn delivered(sent: Result<(), Undelivered>) -> Option<()> {
    if sent == Err(Undelivered::TooSlow) {
        tracing::warn!("operator is not reading its events; closing the stream");
    }
    sent.ok()
}

/// Runs until the reader disconnects or is too slow, or this member loses leadership.
async fn run(
    api: &Arc<OperatorApi>,
    to_reader: &ToReader,
    mut changes: Receiver<Arc<Change>>,
    permit: Permit,
) -> Option<()> {
    let begun_at = subscribed(api, to_reader, permit).await?;
    let heartbeat_event = Event {
        r#type: Some(event::Type::Heartbeat as i32),
        ..Event::default()
    };
    to_reader.send(&heartbeat_event)?;

    let mut heartbeat = tokio::time::interval_at(Instant::now() + HEARTBEAT, HEARTBEAT);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut leadership = api.store.leadership();
    loop {
        tokio::select! {
            () = to_reader.outbox.closed() => return None,
            _ = heartbeat.tick() => to_reader.send(&heartbeat_event)?,
            lost = leadership.wait_for(|now| now.leading_term().is_none()) => {
                drop(lost);
                return None;
            }
            change = changes.recv() => match change {
                Ok(change) if change.index <= begun_at => {}
                Ok(change) => {
                    let view = api.published.view();
                    let viewer = to_reader.caller.current().viewer();
                    let viewer = viewer.as_ref();
                    let events = events::of(&change, &view, api.published.shown, viewer);
                    let shown = |event: &Event| {
                        viewer.is_none_or(|viewer| events::is_shown(event, &change, viewer))
                    };
                    for event in events.into_iter().filter(shown) {
                        to_reader.send(&event)?;
                    }
                }
                Err(RecvError::Lagged(missed)) => {
                    tracing::warn!(missed, "operator event stream is lagging; closing it");
                    return None;
                }
                Err(RecvError::Closed) => return None,
            },
        }
    }
}

/// Sends the first event, and returns the log index of the state in it.
async fn subscribed(api: &Arc<OperatorApi>, to_reader: &ToReader, permit: Permit) -> Option<u64> {
    let api = Arc::clone(api);
    let (media, viewer) = (to_reader.media, to_reader.caller.current().viewer());
    let built = tokio::task::spawn_blocking(move || {
        api.published.wait_for_batch();
        let snapshot = Snapshot::take(&api.published).seen_by(viewer);
        let Ok(record) = api.answers.fill(&format!("Subscribed {media:?}"), |out| {
            reads::append_subscribed(media, &snapshot, HEARTBEAT.as_secs_f64(), out);
            Ok::<_, Infallible>(())
        });
        (snapshot.registry.applied(), record, permit)
    });
    let (index, record, _permit) = built.await.ok()?;
    delivered(to_reader.outbox.send_large(record))?;
    Some(index)
}
