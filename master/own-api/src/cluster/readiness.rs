//! `GET /ready`: whether a client should use this master, and whether it should leave another one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_http::{Body, Reply, reply};
use caprock_master_monitoring::metrics::MetricSources;
use caprock_quorum::directory::{WATCH_HEADER, WATCHED_IS_LOST};
use caprock_raft_store::{MemberId, NotReady};
use futures::{StreamExt, stream};
use http::StatusCode;
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::sync::oneshot;

use crate::api::{Answer, Head, State, Text};

/// How long a watch lasts. The client's next one shows that this master still runs.
const WATCH_MAX: Duration = Duration::from_secs(30);

/// Responds with 200 if this member is in contact with a leader, is caught up and has the keys, and
/// otherwise with 503 and the reason. A request with `Caprock-Watch` starts a [`watch`] instead.
pub(crate) async fn ready(State(from): State<Arc<MetricSources>>, head: Head) -> Answer<Text> {
    let watched = head.headers.get(WATCH_HEADER);
    let watched = watched.and_then(|it| it.to_str().ok()?.parse().ok());
    let problem = match watched {
        _ if from.gateway.is_stopping() => Some(NotReady::Stopping.to_string()),
        Some(member) => return Ok(Text(watch(from, member))),
        None => from.store.why_not_ready(),
    };
    Ok(Text(match problem {
        None => reply::text(StatusCode::OK, "ready\n"),
        Some(reason) => reply::text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }))
}

/// Returns a response whose body arrives when `member` has fallen silent as the leader, and has a
/// successor. It ends without a body if that does not happen in time.
fn watch(from: Arc<MetricSources>, member: MemberId) -> Reply {
    let (mut sender, news) = oneshot::channel();
    tokio::spawn(async move {
        tokio::select! {
            () = from.store.silent_leader_replaced(member) => {
                // This fails only if the client has left.
                sender.send(Bytes::from_static(WATCHED_IS_LOST)).ok();
            }
            () = sender.closed() => {}
            () = from.gateway.closed() => {}
            () = tokio::time::sleep(WATCH_MAX) => {}
        }
    });
    let frames = stream::once(news).flat_map(stream::iter);
    let frames = frames.map(|it| Ok::<_, Infallible>(Frame::data(it)));
    reply::text(StatusCode::OK, "").map(|_| Body::new(StreamBody::new(frames)))
}
