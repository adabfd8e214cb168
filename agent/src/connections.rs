//! The driver's executor connections: calls that are waiting for a reply, and open event streams.

use std::collections::BTreeMap;

use caprock_agent_core::{ConnectionId, Input, Reply, RequestId};
use caprock_http::outbox::Undelivered;
use caprock_model::{ExecutorId, FrameworkId};
use caprock_proto::mesos::v1::executor::Event;
use caprock_proto::mesos::v1::executor::call::Type;
use tokio::sync::oneshot;

use crate::inbox::{EventStream, Inbox, PendingCall};

/// The pending requests and open streams, keyed by the IDs that the state machine uses.
#[derive(Debug)]
pub struct Connections {
    inbox: Inbox,
    last_id: u64,
    requests: BTreeMap<RequestId, oneshot::Sender<Reply>>,
    streams: BTreeMap<ConnectionId, Open>,
}

#[derive(Debug)]
struct Open {
    stream: EventStream,
    /// Dropping this stops the task that waits for the executor to disconnect.
    _watched: oneshot::Sender<()>,
}

impl Connections {
    /// Creates an empty set of connections.
    pub fn new(inbox: Inbox) -> Self {
        Self {
            inbox,
            last_id: 0,
            requests: BTreeMap::new(),
            streams: BTreeMap::new(),
        }
    }

    /// Assigns IDs to a call.
    pub fn admit(&mut self, pending: PendingCall) -> Input {
        self.last_id += 1;
        let request = RequestId(self.last_id);
        self.requests.insert(request, pending.reply);
        let call = pending.call;
        let Some(stream) = pending.stream.filter(|_| call.r#type() == Type::Subscribe) else {
            return Input::Call { request, call };
        };
        let connection = ConnectionId(self.last_id);
        self.open(connection, stream);
        Input::Subscribe {
            request,
            connection,
            framework_id: FrameworkId::from(&call.framework_id),
            executor_id: ExecutorId::from(&call.executor_id),
            subscribe: call.subscribe.unwrap_or_default(),
        }
    }

    fn open(&mut self, connection: ConnectionId, stream: EventStream) {
        let (watched, forgotten) = oneshot::channel();
        let (closed, inbox) = (stream.outbox.closed(), self.inbox.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = closed => inbox.input(Input::ConnectionClosed(connection)).await,
                _ = forgotten => {}
            }
        });
        self.streams.insert(
            connection,
            Open {
                stream,
                _watched: watched,
            },
        );
    }

    /// Responds to a call. If the response does not open the call's stream, the stream is dropped.
    pub fn reply(&mut self, request: RequestId, reply: Reply) {
        let connection = ConnectionId(request.0);
        if reply != Reply::Stream(connection) {
            self.streams.remove(&connection);
        }
        if let Some(waiting) = self.requests.remove(&request) {
            // If the executor has disconnected, its stream closes too.
            let _ = waiting.send(reply);
        }
    }

    /// Sends an event to an executor. An executor that does not read is disconnected, so individual
    /// events are never dropped. Returns whether the event is on the stream.
    pub fn event(&mut self, connection: ConnectionId, event: &Event) -> bool {
        let Some(open) = self.streams.get(&connection) else {
            return false;
        };
        let mut record = Vec::new();
        caprock_proto::encode(open.stream.media, event, &mut record);
        match open.stream.outbox.send(&record) {
            Ok(()) => true,
            Err(Undelivered::Gone) => false,
            Err(Undelivered::TooSlow) => {
                tracing::warn!("executor is not reading its events; closing its connection");
                self.streams.remove(&connection);
                let inbox = self.inbox.clone();
                tokio::spawn(async move { inbox.input(Input::ConnectionClosed(connection)).await });
                false
            }
        }
    }

    /// Closes a stream after sending its queued events.
    pub fn forget(&mut self, connection: ConnectionId) {
        self.streams.remove(&connection);
    }
}
