//! `GET /events`: one page, or with `follow` a stream of pages, one per line.
//!
//! A stream polls the published registry instead of being notified. Applying entries therefore
//! costs the same with any number of streams, and a slow client holds no backlog.

mod query;
mod visibility;

use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_http::{Reply, reply, stream};
use caprock_master_access::Caller;
use caprock_master_api::responses::events::Page;
use caprock_master_state::machine::{Leading, RegistryStore};
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_process::clock;
use caprock_raft_store::Leadership;
use http::{HeaderMap, StatusCode};
use tokio::sync::Semaphore;

use crate::api::{self, Answer, Json, Operation, Output, State};
use query::{Parameters, Query};
use visibility::Reader;

const LINES: &str = "application/x-ndjson";
const POLL: Duration = Duration::from_millis(200);
const HEARTBEAT: Duration = Duration::from_secs(2);
/// A member that is cut off ends its streams after this time, so that clients try another one.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);
/// The time after which a client that is not reading is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
const STREAMS_MAX: usize = 1_000;

static STREAMS: Semaphore = Semaphore::const_new(STREAMS_MAX);

/// What `GET /events` reads.
#[derive(Debug)]
pub struct Timeline {
    pub member: MemberInfo,
    pub store: RegistryStore,
    pub published: Arc<Published>,
}

/// The response to a request for events.
pub(crate) enum Events {
    Page(Json<Page>),
    Stream(Reply),
}

impl Output for Events {
    const STREAMS: bool = true;

    fn into_reply(self, request: &HeaderMap) -> Reply {
        match self {
            Self::Page(page) => page.into_reply(request),
            Self::Stream(stream) => stream,
        }
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.returns::<Page>().returns_as::<String>(LINES)
    }
}

pub(crate) async fn list(
    State(timeline): State<Arc<Timeline>>,
    caller: Caller,
    api::Query(parameters): api::Query<Parameters>,
) -> Answer<Events> {
    let query = Query::new(parameters, clock::wall());
    let query = query.map_err(|error| reply::bad_request(error.to_string()))?;
    let epoch = timeline.store.epoch();
    if epoch == 0 {
        let text = "This member has not joined the cluster yet";
        return Err(reply::text(StatusCode::SERVICE_UNAVAILABLE, text).into());
    }
    if let Some(wanted) = query.epoch.filter(|wanted| *wanted != epoch) {
        let text = format!(
            "The cluster is in epoch {epoch}, not {wanted}: it was restored or recovered, so \
             indexes may have been reused. Start again without 'after'"
        );
        return Err(reply::text(StatusCode::CONFLICT, text).into());
    }
    if !query.follow {
        let page = read(&timeline, &caller, &query);
        return Ok(Events::Page(Json::of(&page)));
    }
    let Ok(permit) = STREAMS.try_acquire() else {
        let text = format!("This member already serves {STREAMS_MAX} event streams");
        return Err(reply::text(StatusCode::SERVICE_UNAVAILABLE, text).into());
    };
    let (sender, reply) = stream::open(LINES, 1);
    tokio::spawn(async move {
        follow(&timeline, &caller, query, &sender).await;
        drop(permit);
    });
    Ok(Events::Stream(reply))
}

fn encode(page: &Page) -> String {
    serde_json::to_string(page).expect("a page is plain data")
}

fn read(timeline: &Timeline, caller: &Caller, query: &Query) -> Page {
    let reader = Reader::new(caller);
    Page {
        epoch: timeline.store.epoch(),
        member: timeline.member.id,
        has_leader: timeline.store.readiness().is_ok(),
        ..query.page(&timeline.published.registry_to_keep(), &reader)
    }
}

async fn follow(timeline: &Timeline, caller: &Caller, mut query: Query, to: &stream::Sender) {
    let mut led_at = Instant::now();
    let mut sent: Option<(Instant, bool)> = None;
    while !to.is_closed() && timeline.store.current_leadership() != Leadership::Stopped {
        let page = read(timeline, &caller.current(), &query);
        let is_behind = page.more && query.after.is_some();
        query.after = Some(page.index);
        let is_due = |(at, had_leader): (Instant, bool)| {
            at.elapsed() >= HEARTBEAT || had_leader != page.has_leader
        };
        if !page.events.is_empty() || !page.incomplete.is_empty() || sent.is_none_or(is_due) {
            let line = encode(&page) + "\n";
            if to.send_timeout(line.into(), SEND_TIMEOUT).await.is_err() {
                return;
            }
            sent = Some((Instant::now(), page.has_leader));
        }
        if page.has_leader {
            led_at = Instant::now();
        } else if led_at.elapsed() >= LEADERLESS_MAX {
            return;
        }
        if !is_behind {
            tokio::time::sleep(POLL).await;
        }
    }
}
