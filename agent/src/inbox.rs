//! The driver's input queue, through which every event reaches the agent.

use std::sync::Arc;

use caprock_agent_core::view::AgentView;
use caprock_agent_core::{Agent, Input, LinkId, Reply};
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::executor::Call;
use futures::FutureExt;
use tokio::sync::{mpsc, oneshot};

use crate::master_link::Outbox;

/// The number of inputs that can be queued. Senders wait when the queue is full.
const CAPACITY: usize = 4096;

/// A message to the driver.
#[derive(Debug)]
pub enum Message {
    /// An input for the state machine. It is boxed because master messages are large and the queue
    /// is long.
    Input(Box<Input>),
    /// A master can be reached.
    LinkUp { link: LinkId, outbox: Outbox },
    /// The connection to a master was lost.
    LinkDown(LinkId),
    /// A call from an executor. A SUBSCRIBE call also carries an event stream.
    Call(Box<PendingCall>),
    /// A reader requests the agent's current state.
    View(oneshot::Sender<Arc<AgentView>>),
    /// A reader needs only a small part of it.
    Read(Read),
    /// The agent received SIGTERM and must stop, leaving the containers running.
    Stop,
}

/// A function that the driver calls between two steps.
pub struct Read(pub Box<dyn FnOnce(&Agent) + Send>);

impl std::fmt::Debug for Read {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Read").finish_non_exhaustive()
    }
}

/// A call that waits for its response.
#[derive(Debug)]
pub struct PendingCall {
    pub call: Call,
    pub stream: Option<EventStream>,
    pub reply: oneshot::Sender<Reply>,
}

/// Where the events for an executor go.
#[derive(Debug)]
pub struct EventStream {
    pub media: MediaType,
    pub outbox: caprock_http::outbox::Outbox,
}

/// A cheaply cloneable handle to the driver's input queue.
#[derive(Debug, Clone)]
pub struct Inbox {
    sender: mpsc::Sender<Message>,
}

impl Inbox {
    /// Creates the handle and the driver's receiver.
    pub fn new() -> (Self, mpsc::Receiver<Message>) {
        let (sender, receiver) = mpsc::channel(CAPACITY);
        (Self { sender }, receiver)
    }

    /// Queues an input.
    pub fn input(&self, input: Input) -> impl Future<Output = ()> + Send + '_ {
        self.boxed_input(Box::new(input))
    }

    pub(crate) async fn boxed_input(&self, input: Box<Input>) {
        self.send(Message::Input(input)).await;
    }

    /// Reports that a session with a master has opened.
    pub async fn link_up(&self, link: LinkId, outbox: Outbox) {
        self.send(Message::LinkUp { link, outbox }).await;
    }

    /// Reports that a session with a master has closed.
    pub async fn link_down(&self, link: LinkId) {
        self.send(Message::LinkDown(link)).await;
    }

    /// Asks the driver to stop.
    pub async fn stop(&self) {
        self.send(Message::Stop).await;
    }

    /// Queues a call and waits for the reply. Returns `None` if the process is exiting.
    pub fn call(
        &self,
        call: Call,
        stream: Option<EventStream>,
    ) -> impl Future<Output = Option<Reply>> + Send + '_ {
        let submitted = self.submit(call, stream);
        async { submitted.await.await.ok() }
    }

    /// Queues a call and returns the receiver for its reply.
    pub fn submit(
        &self,
        call: Call,
        stream: Option<EventStream>,
    ) -> impl Future<Output = oneshot::Receiver<Reply>> + Send + '_ {
        let (reply, answer) = oneshot::channel();
        let pending = PendingCall {
            call,
            stream,
            reply,
        };
        let sent = self.send(Message::Call(Box::new(pending)));
        sent.map(|()| answer)
    }

    /// Returns the agent's state after the steps so far, or `None` if the process is exiting.
    pub async fn view(&self) -> Option<Arc<AgentView>> {
        let (sender, view) = oneshot::channel();
        self.send(Message::View(sender)).await;
        view.await.ok()
    }

    /// Returns what a function reads from the agent's state, or `None` if the process is exiting.
    /// The agent waits for the function, so it must be quick.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Agent) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, answer) = oneshot::channel();
        let read = Read(Box::new(move |agent| {
            // The reader may have gone away.
            let _ = sender.send(read(agent));
        }));
        self.send(Message::Read(read)).await;
        answer.await.ok()
    }

    async fn send(&self, message: Message) {
        // Messages are dropped once the driver has stopped.
        let _ = self.sender.send(message).await;
    }
}
