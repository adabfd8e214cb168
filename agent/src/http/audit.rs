//! Reports the sessions that users open in containers to the masters' audit trail. A session does
//! not wait for its record, which is kept in memory until a leader has committed it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_auth::containers::{self, ContainerUse, Verb};
use caprock_auth::proxied::{RECORDED, Requester};
use caprock_http::Reply;
use caprock_process::clock;
use caprock_proto::caprock::access::SessionRecord;
use caprock_proto::caprock::registry::Origin;
use caprock_proto::mesos::v1::ContainerId;
use caprock_proto::mesos::v1::agent::Call;
use caprock_proto::mesos::v1::agent::call::Type;
use caprock_tls::Peer;
use http::{Extensions, HeaderValue, StatusCode};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::Context;
use crate::access_link::AccessLink;
use crate::auth::Caller;
use crate::containerizer::ContainerPath;
use crate::inbox::Inbox;

/// The maximum number of records that wait for a leader.
const WAITING_MAX: usize = 10_000;
/// A browser opens hundreds of connections, whose records would displace the rest of the trail. A
/// record therefore stands for a client's connections to one port during this time.
const FORWARD_INTERVAL: Duration = Duration::from_secs(600);

/// The queue of records.
#[derive(Debug)]
pub struct Audit {
    records: mpsc::Sender<SessionRecord>,
    /// The principal that opened each session. Its input is part of the same session.
    openers: Mutex<BTreeMap<ContainerPath, Option<String>>>,
    /// When each recent record of a forwarded port was queued.
    forwards: Mutex<BTreeMap<Forward, Instant>>,
}

/// What the connections of one record have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Forward {
    principal: String,
    host: String,
    container: Vec<String>,
    port: u16,
}

impl Audit {
    /// Returns the queue, and the task that delivers its records in order.
    pub fn new(link: Arc<AccessLink>, inbox: Inbox) -> (Self, impl Future<Output = ()>) {
        let (records, mut waiting) = mpsc::channel::<SessionRecord>(WAITING_MAX);
        let delivery = async move {
            while let Some(mut record) = waiting.recv().await {
                let agent = inbox.view().await.and_then(|view| view.agent_id.clone());
                record.agent_id = agent.map(|id| id.to_string()).unwrap_or_default();
                if let Err(status) = Box::pin(link.deliver(&record)).await {
                    let (id, error) = (record.id, status.message());
                    tracing::warn!(id, error, "a session is missing from the audit trail");
                }
            }
        };
        let audit = Self {
            records,
            openers: Mutex::default(),
            forwards: Mutex::default(),
        };
        (audit, delivery)
    }
}

/// Remembers who opened a session, until it is dropped.
#[derive(Debug)]
pub struct Opener(Arc<Audit>, ContainerPath);

impl Opener {
    pub fn new(context: &Context, session: ContainerPath) -> Self {
        let principal = context.permission.principal().map(str::to_owned);
        context
            .audit
            .openers
            .lock()
            .insert(session.clone(), principal);
        Self(Arc::clone(&context.audit), session)
    }
}

impl Drop for Opener {
    fn drop(&mut self) {
        self.0.openers.lock().remove(&self.1);
    }
}

/// Returns the record that a call leaves if it succeeds. Executors launch containers too, and
/// without tokens they cannot be told from anonymous users.
pub fn of_call(caller: &Caller, extensions: &Extensions, call: &Call) -> Option<SessionRecord> {
    let usage = ContainerUse::of(call)?;
    let is_session = matches!(usage.verb, Verb::LaunchSession | Verb::AttachOutput);
    if !(is_session || usage.verb == Verb::Launch && caller.principal().is_some()) {
        return None;
    }
    let mut record = describe(caller, extensions, call.r#type(), usage.container?)?;
    record.terminal = containers::opens_terminal(call);
    Some(record)
}

/// Queues the record of a call that has started a session, and tells a master's proxy so.
pub fn note_call(context: &Context, record: Option<SessionRecord>, reply: &mut Reply) {
    if let Some(record) = record.filter(|_| reply.status() == StatusCode::OK) {
        queue(context, record);
        let headers = reply.headers_mut();
        headers.insert(RECORDED, HeaderValue::from_static("1"));
    }
}

/// Queues the record of an attached input, unless it belongs to the caller's own session.
pub fn note_input(context: &Context, caller: &Caller, extensions: &Extensions, id: &ContainerId) {
    let Some(record) = describe(caller, extensions, Type::AttachContainerInput, id) else {
        return;
    };
    let opener = context.audit.openers.lock().get(&record.container).cloned();
    if opener.is_none_or(|opener| opener.as_deref() != caller.principal()) {
        queue(context, record);
    }
}

/// Queues the record of a connection to a task's port, unless a recent one stands for it.
pub fn note_forward(
    context: &Context,
    caller: &Caller,
    extensions: &Extensions,
    (container, port): (&ContainerId, u16),
) {
    let kind = Type::LaunchNestedContainerSession;
    let Some(mut record) = describe(caller, extensions, kind, container) else {
        return;
    };
    record.port = port.into();
    let address = record.origin.as_ref().map_or("", |it| it.address.as_str());
    let host = address.parse::<SocketAddr>().map(|it| it.ip().to_string());
    let forward = Forward {
        principal: record.principal.clone(),
        host: host.unwrap_or_else(|_| address.to_owned()),
        container: record.container.clone(),
        port,
    };
    let mut recent = context.audit.forwards.lock();
    recent.retain(|_, queued_at| queued_at.elapsed() < FORWARD_INTERVAL);
    if let Entry::Vacant(entry) = recent.entry(forward) {
        entry.insert(Instant::now());
        queue(context, record);
    }
}

fn describe(
    caller: &Caller,
    extensions: &Extensions,
    kind: Type,
    container: &ContainerId,
) -> Option<SessionRecord> {
    let Caller::Operator(authenticated) = caller else {
        return None;
    };
    let peer = extensions.get::<Peer>();
    let proxied = extensions.get::<Requester>().cloned();
    let Requester { principal, origin } = proxied.unwrap_or_else(|| Requester {
        principal: peer.and_then(Peer::principal).unwrap_or_default(),
        origin: Origin {
            address: peer.map(|it| it.address.to_string()).unwrap_or_default(),
            through: "agent".to_owned(),
            ..Origin::default()
        },
    });
    let ids = containers::lineage(container).into_iter();
    Some(SessionRecord {
        id: format!("{:032x}", rand::random::<u128>()),
        principal: authenticated.clone().unwrap_or(principal),
        origin: Some(origin),
        container: ids.map(str::to_owned).collect(),
        call: kind.as_str_name().to_owned(),
        time_ms: clock::wall().0,
        ..SessionRecord::default()
    })
}

fn queue(context: &Context, record: SessionRecord) {
    let (id, container) = (record.id.clone(), record.container.join("."));
    let (principal, call) = (&record.principal, &record.call);
    let from = record.origin.as_ref().map(|origin| &origin.address);
    tracing::info!(id, principal, from, call, container, "session opened");
    if let Err(error) = context.audit.records.try_send(record) {
        tracing::warn!(id, %error, "a session is missing from the audit trail");
    }
}
