//! The operator event stream (SUBSCRIBE). It begins with the state at one log index and continues
//! with the entries after it, so no change is missed or repeated.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_http::backlog::{self, Backlog};
use caprock_http::{Reply, stream};
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::master::{Event, event};
use tokio::sync::broadcast::{Receiver, error::RecvError};
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::time::{Instant, MissedTickBehavior};

use super::{Context, events};
use crate::acl::Viewer;
use crate::change::Change;
use crate::context::Master;
use crate::reads::{self, Snapshot};

/// The heartbeat interval, which is also fixed in Mesos.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// The number of events buffered for a slow reader before its stream is closed.
const EVENT_BUFFER: usize = 8_192;

/// Opens a stream.
pub(super) fn open(context: &Context<'_>) -> Reply {
    let master = Arc::clone(context.master);
    let limit = master.config.max_operator_event_stream_subscribers;
    let dismissed = master.operator_streams.admit(limit);
    let viewer = context.viewer();
    let (sender, opened) = stream::open(context.media.as_str(), backlog::capacity(EVENT_BUFFER));
    // Subscribe before taking the snapshot, so that no change is missed.
    let changes = master.published.watch_changes();
    let media = context.media;
    tokio::spawn(async move {
        let to_reader = ToReader {
            sender,
            backlog: Backlog::default(),
            media,
            viewer,
        };
        tokio::select! {
            _ = run(&master, &to_reader, changes) => {}
            _ = dismissed => {}
        }
        tracing::debug!("operator event stream closed");
    });
    opened
}

struct ToReader {
    sender: mpsc::Sender<Bytes>,
    backlog: Backlog,
    media: MediaType,
    /// The reader, if ACLs hide anything from it.
    viewer: Option<Viewer>,
}

impl ToReader {
    fn send(&self, event: &Event) -> Option<()> {
        let mut record = Vec::new();
        caprock_proto::encode(self.media, event, &mut record);
        self.send_record(&record)
    }

    fn send_record(&self, record: &[u8]) -> Option<()> {
        match self.backlog.try_send(&self.sender, stream::frame(record)) {
            Ok(()) => Some(()),
            Err(TrySendError::Closed(_)) => None,
            Err(TrySendError::Full(_)) => {
                tracing::warn!("operator is not reading its events; closing the stream");
                None
            }
        }
    }
}

/// Runs until the reader disconnects or is too slow, or this member loses leadership.
async fn run(
    master: &Arc<Master>,
    to_reader: &ToReader,
    mut changes: Receiver<Arc<Change>>,
) -> Option<()> {
    let begun_at = subscribed(master, to_reader).await?;
    let heartbeat_event = Event {
        r#type: Some(event::Type::Heartbeat as i32),
        ..Event::default()
    };
    to_reader.send(&heartbeat_event)?;

    let mut heartbeat = tokio::time::interval_at(Instant::now() + HEARTBEAT, HEARTBEAT);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut leadership = master.store.leadership();
    loop {
        tokio::select! {
            () = to_reader.sender.closed() => return None,
            _ = heartbeat.tick() => to_reader.send(&heartbeat_event)?,
            lost = leadership.wait_for(|now| now.leading_term().is_none()) => {
                drop(lost);
                return None;
            }
            change = changes.recv() => match change {
                Ok(change) if change.index <= begun_at => {}
                Ok(change) => {
                    let view = master.published.view();
                    let viewer = to_reader.viewer.as_ref();
                    let events = events::of(&change, &view, master.published.shown);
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
async fn subscribed(master: &Arc<Master>, to_reader: &ToReader) -> Option<u64> {
    let master = Arc::clone(master);
    let (media, viewer) = (to_reader.media, to_reader.viewer.clone());
    let built = tokio::task::spawn_blocking(move || {
        let snapshot = Snapshot::take(&master.published).seen_by(viewer);
        (
            snapshot.registry.applied(),
            subscribed_record(&snapshot, media),
        )
    });
    let (index, record) = built.await.ok()?;
    to_reader.send_record(&record)?;
    Some(index)
}

fn subscribed_record(snapshot: &Snapshot, media: MediaType) -> Vec<u8> {
    let state = reads::state(snapshot);
    let seconds = HEARTBEAT.as_secs_f64();
    match media {
        MediaType::Json => {
            let mut record = br#"{"type":"SUBSCRIBED","subscribed":{"get_state":"#.to_vec();
            record.extend_from_slice(&reads::write_state(&state));
            record.extend_from_slice(
                format!(",\"heartbeat_interval_seconds\":{seconds:?}}}}}").as_bytes(),
            );
            record
        }
        MediaType::Protobuf => {
            let event = Event {
                r#type: Some(event::Type::Subscribed as i32),
                subscribed: Some(event::Subscribed {
                    get_state: Some(state),
                    heartbeat_interval_seconds: Some(seconds),
                }),
                ..Event::default()
            };
            let mut record = Vec::new();
            caprock_proto::encode(media, &event, &mut record);
            record
        }
    }
}
