//! Open scheduler streams and the requests that wait for an answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use caprock_http::account::Account;
use caprock_http::backlog::{self, Backlog};
use caprock_leader::{Reply, RequestId, SessionId, SubscribeError};
use caprock_proto::mesos::v1::scheduler::Event;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::spool::Spool;

/// The response to a waiting HTTP request.
#[derive(Debug)]
pub enum Answer {
    /// A status with an optional text.
    Reply(Reply),
    /// The event stream of an accepted SUBSCRIBE.
    Stream(EventStream),
}

/// The receiving end of a scheduler's stream. Dropping it notifies the driver of the disconnect.
#[derive(Debug)]
pub struct EventStream {
    /// The value of the `Mesos-Stream-Id` header.
    pub stream_id: String,
    /// The error, if the stream closes after an ERROR event.
    pub error: Option<SubscribeError>,
    /// All events of the job runner. The stream of a client must be read with [`Self::poll_next`].
    pub events: mpsc::Receiver<Arc<Event>>,
    spool: Option<Arc<Mutex<Spool>>>,
    /// Set when the leadership ends, before the stream is closed because of that.
    pub is_deposed: Arc<AtomicBool>,
    guard: SessionGuard,
}

#[derive(Debug)]
struct SessionGuard {
    session: SessionId,
    closed: mpsc::UnboundedSender<SessionId>,
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        // If there is no receiver, the driver has stopped and all sessions are closed.
        let _: Result<(), _> = self.closed.send(self.session);
    }
}

impl EventStream {
    /// Returns the session that this stream belongs to.
    pub fn session(&self) -> SessionId {
        self.guard.session
    }

    /// Returns the next event, or `None` at the end of the stream.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Arc<Event>>> {
        let budget = ready!(tokio::task::coop::poll_proceed(context));
        let spooled = self.spool.as_deref().and_then(|spool| {
            let mut spool = spool.lock();
            self.events.is_empty().then(|| spool.pop())?
        });
        let Some(event) = spooled else {
            drop(budget);
            return self.events.poll_recv(context);
        };
        budget.made_progress();
        let event = event.inspect_err(|error| {
            tracing::error!(%error, "cannot decode a queued event; closing its stream");
        });
        Poll::Ready(event.ok().map(Arc::new))
    }
}

/// The sending end of a scheduler's stream.
struct Open {
    sender: mpsc::Sender<Arc<Event>>,
    backlog: Backlog,
    spool: Option<Arc<Mutex<Spool>>>,
}

/// Why an event could not be queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Undelivered {
    /// The scheduler does not read fast enough: its buffer is full.
    TooSlow,
    /// The scheduler has disconnected.
    Gone,
    /// The session no longer exists.
    Unknown,
}

struct Waiting {
    answer: oneshot::Sender<Answer>,
    stream: Option<EventStream>,
}

/// All sessions and waiting requests of this leadership.
pub struct Sessions {
    buffer: usize,
    open: BTreeMap<SessionId, Open>,
    waiting: BTreeMap<RequestId, Waiting>,
    is_deposed: Arc<AtomicBool>,
    closed: mpsc::UnboundedSender<SessionId>,
}

impl Sessions {
    /// Creates an empty set. `buffer` limits each backlog, and closed sessions are reported on
    /// `closed`.
    pub fn new(buffer: usize, closed: mpsc::UnboundedSender<SessionId>) -> Self {
        Self {
            buffer: buffer.max(1),
            open: BTreeMap::new(),
            waiting: BTreeMap::new(),
            is_deposed: Arc::default(),
            closed,
        }
    }

    /// Creates a stream for a SUBSCRIBE that the leader has yet to accept. `account` is that of
    /// the client, which the job runner does not have.
    pub fn open(
        &mut self,
        request: RequestId,
        session: SessionId,
        stream_id: String,
        account: Option<Account>,
        answer: oneshot::Sender<Answer>,
    ) {
        let (sender, events) = mpsc::channel(backlog::capacity(self.buffer));
        let spool = account.map(|account| Arc::new(Mutex::new(Spool::new(account))));
        let open = Open {
            sender,
            backlog: Backlog::default(),
            spool: spool.clone(),
        };
        self.open.insert(session, open);
        let guard = SessionGuard {
            session,
            closed: self.closed.clone(),
        };
        let stream = Some(EventStream {
            stream_id,
            error: None,
            events,
            spool,
            is_deposed: Arc::clone(&self.is_deposed),
            guard,
        });
        self.waiting.insert(request, Waiting { answer, stream });
    }

    /// Notes a request that waits for its answer.
    pub fn wait(&mut self, request: RequestId, answer: oneshot::Sender<Answer>) {
        self.waiting.insert(
            request,
            Waiting {
                answer,
                stream: None,
            },
        );
    }

    /// Replies to a request. If the client has gone, the reply is dropped, and a stream's guard
    /// then reports its session as closed.
    pub fn reply(&mut self, request: RequestId, reply: Reply) {
        let Some(Waiting { answer, stream }) = self.waiting.remove(&request) else {
            tracing::warn!(
                ?request,
                ?reply,
                "dropping reply to a request that is not pending"
            );
            return;
        };
        let ours = match (reply.session(), stream) {
            (Some(session), Some(mut stream)) if session == stream.session() => {
                if let Reply::Refused(_, error) = reply {
                    stream.error = Some(error);
                }
                Answer::Stream(stream)
            }
            _ => Answer::Reply(reply),
        };
        if answer.send(ours).is_err() {
            tracing::debug!(?request, "client disconnected before the response");
        }
    }

    /// Queues an event without ever waiting for the scheduler.
    pub fn deliver(&mut self, session: SessionId, event: Arc<Event>) -> Result<(), Undelivered> {
        let open = self.open.get(&session).ok_or(Undelivered::Unknown)?;
        let sender = &open.sender;
        let event = match open.spool.as_deref().map(Mutex::lock) {
            None => event,
            Some(spool) if spool.is_evicted() => return Err(Undelivered::TooSlow),
            Some(mut spool) => {
                match spool.push(event, sender.capacity() == sender.max_capacity()) {
                    Some(event) => event,
                    None => return Ok(()),
                }
            }
        };
        match open.backlog.try_send(sender, event) {
            Ok(()) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => Err(Undelivered::TooSlow),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(Undelivered::Gone),
        }
    }

    /// Closes a stream after its queued events. Returns false if it does not exist.
    pub fn close(&mut self, session: SessionId) -> bool {
        self.open.remove(&session).is_some()
    }

    /// Marks all existing streams as belonging to a leadership that has ended.
    pub fn mark_deposed(&mut self) {
        std::mem::take(&mut self.is_deposed).store(true, Ordering::Release);
    }

    /// Closes all streams and answers all requests with `reply`.
    pub fn end_all(&mut self, reply: &Reply) {
        self.open.clear();
        for (_, waiting) in std::mem::take(&mut self.waiting) {
            if waiting.answer.send(Answer::Reply(reply.clone())).is_err() {
                tracing::debug!("client disconnected before leadership was lost");
            }
        }
    }

    /// Returns the number of open streams.
    pub fn len(&self) -> usize {
        self.open.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sessions(buffer: usize) -> (Sessions, mpsc::UnboundedReceiver<SessionId>) {
        let (closed, reports) = mpsc::unbounded_channel();
        (Sessions::new(buffer, closed), reports)
    }

    fn open(sessions: &mut Sessions) -> oneshot::Receiver<Answer> {
        let (answer, receiver) = oneshot::channel();
        sessions.open(RequestId(1), SessionId(7), String::new(), None, answer);
        receiver
    }

    #[test]
    fn slow_scheduler_cannot_exceed_its_buffer() {
        let (mut sessions, mut reports) = sessions(2);
        let mut receiver = open(&mut sessions);
        sessions.reply(RequestId(1), Reply::Stream(SessionId(7)));
        let Ok(Answer::Stream(mut stream)) = receiver.try_recv() else {
            panic!("no stream")
        };
        let event = Arc::new(Event::default());
        for _ in 0..backlog::capacity(2) {
            assert_eq!(sessions.deliver(SessionId(7), event.clone()), Ok(()));
        }
        assert_eq!(
            sessions.deliver(SessionId(7), event.clone()),
            Err(Undelivered::TooSlow)
        );
        assert!(sessions.close(SessionId(7)));
        assert_eq!(
            sessions.deliver(SessionId(7), event),
            Err(Undelivered::Unknown)
        );
        // Events that were queued before the disconnect are still delivered, and then the stream
        // ends.
        for _ in 0..backlog::capacity(2) {
            assert!(stream.events.try_recv().is_ok());
        }
        assert_eq!(
            stream.events.try_recv(),
            Err(mpsc::error::TryRecvError::Disconnected)
        );
        drop(stream);
        assert_eq!(reports.try_recv(), Ok(SessionId(7)));
    }

    #[test]
    fn disconnect_closes_the_session() {
        let (mut sessions, mut reports) = sessions(2);
        drop(open(&mut sessions));
        sessions.reply(RequestId(1), Reply::Stream(SessionId(7)));
        assert_eq!(reports.try_recv(), Ok(SessionId(7)));
        assert_eq!(
            sessions.deliver(SessionId(7), Arc::new(Event::default())),
            Err(Undelivered::Gone)
        );
    }

    #[test]
    fn losing_leadership_answers_all_waiting_requests() {
        let (mut sessions, _reports) = sessions(2);
        let mut receiver = open(&mut sessions);
        sessions.end_all(&Reply::Unavailable("No leader elected".to_owned()));
        assert!(matches!(
            receiver.try_recv(),
            Ok(Answer::Reply(Reply::Unavailable(_)))
        ));
        assert_eq!(sessions.len(), 0);
    }

    #[tokio::test]
    async fn burst_for_a_client_keeps_its_order_and_is_limited_in_bytes() {
        let mut limits = caprock_http::limits::Limits::default();
        limits.max_response_memory_per_client = 2 << 20;
        let account = Some(limits.account([10, 0, 0, 1].into()));
        let ((mut sessions, _reports), (answer, receiver)) = (sessions(8_192), oneshot::channel());
        sessions.open(RequestId(1), SessionId(7), String::new(), account, answer);
        sessions.reply(RequestId(1), Reply::Stream(SessionId(7)));
        let Ok(Answer::Stream(mut stream)) = receiver.await else {
            panic!("no stream")
        };
        let event = |number| {
            Arc::new(Event {
                r#type: Some(number),
                ..Event::default()
            })
        };
        let (mut sent, mut read) = (0..i32::MAX, 0..i32::MAX);
        for (burst, reads) in [(100_000, 60_000), (5, 40_005), (3, 3)] {
            for number in sent.by_ref().take(burst) {
                assert_eq!(sessions.deliver(SessionId(7), event(number)), Ok(()));
            }
            for number in read.by_ref().take(reads) {
                let next = std::future::poll_fn(|context| stream.poll_next(context));
                assert_eq!(next.await, Some(event(number)));
            }
        }
        assert_eq!(limits.responses().bytes(), 0);
        let mut unread = sent.take(1_000_000);
        let refusal = unread.find_map(|it| sessions.deliver(SessionId(7), event(it)).err());
        assert_eq!(refusal, Some(Undelivered::TooSlow));
    }
}
