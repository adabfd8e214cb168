//! The connection behind `V1Mesos` and `V0Mesos`. These classes expose the calls and events of the
//! v1 API, and the framework itself subscribes again after every `connected`.

use std::fmt::Display;
use std::io;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use caprock_client::{EventStream, Scheduler};
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_proto::mesos::v1::{Credential, FrameworkInfo};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::address::Address;
use crate::connect;
use crate::life::Listener;
use crate::threads::{catch_panic, run_event_loop};

/// The delay before `connected`, so that a framework that is refused does not spin.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// A method of `org.apache.mesos.v1.scheduler.Scheduler`.
#[derive(Debug)]
pub enum Callback {
    Connected,
    Disconnected,
    Received(Box<Event>),
}

/// A method of `org.apache.mesos.v1.scheduler.Mesos`.
#[derive(Debug)]
pub enum Request {
    Send(Box<Call>),
    Reconnect,
}

/// A connection that has not been started.
#[derive(Debug)]
pub struct Connection {
    address: Address,
    credential: Option<Credential>,
    /// The `FrameworkInfo` passed to the constructor of `V0Mesos`, which subscribes with it
    /// regardless of what SUBSCRIBE contains.
    framework: Option<FrameworkInfo>,
    requests: UnboundedReceiver<Request>,
}

/// Why a subscription ended.
#[derive(Debug, PartialEq, Eq)]
enum End {
    Disconnected,
    Stopped,
}

impl Connection {
    /// Creates a connection, and the queue for the framework's requests.
    pub fn new(
        address: Address,
        credential: Option<Credential>,
        framework: Option<FrameworkInfo>,
    ) -> (Self, UnboundedSender<Request>) {
        let (sender, requests) = unbounded_channel();
        let connection = Self {
            address,
            credential,
            framework,
            requests,
        };
        (connection, sender)
    }

    /// Starts one thread for the masters and one for the callbacks. Both exit if a callback throws.
    pub fn start(mut self, listener: impl Listener<Callback>) -> io::Result<()> {
        let (sender, callbacks) = mpsc::channel();
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        named("caprock-calls").spawn(move || {
            let tell_all = || callbacks.into_iter().try_for_each(|it| listener.tell(it));
            if let Err(error) = catch_panic(tell_all) {
                // This is the final callback, so a failure in it has no further effect.
                drop(listener.tell(Callback::Received(Box::new(error_event(&error)))));
            }
        })?;
        named("caprock-driver").spawn(move || {
            let outcome = run_event_loop(async {
                while sender.send(Callback::Connected).is_ok()
                    && self.serve(&sender).await == End::Disconnected
                    && sender.send(Callback::Disconnected).is_ok()
                {
                    tokio::time::sleep(RECONNECT_DELAY).await;
                }
            });
            if let Err(error) = outcome {
                deliver(&sender, error_event(&error));
            }
        })?;
        Ok(())
    }

    /// Serves one connection, from the `connected` callback to `disconnected`.
    async fn serve(&mut self, callbacks: &mpsc::Sender<Callback>) -> End {
        let subscribe = loop {
            match self.requests.recv().await {
                Some(Request::Send(mut call)) => match call.subscribe.take() {
                    Some(subscribe) => break subscribe,
                    None => drop_unsubscribed(&call),
                },
                Some(Request::Reconnect) => return End::Disconnected,
                None => return End::Stopped,
            }
        };
        let mut scheduler = self.scheduler(subscribe);
        let mut tore_down = false;
        let attempt = async |it: &mut Scheduler| it.subscribe().await;
        let opened = tokio::select! {
            opened = connect::subscribe(&mut scheduler, &mut self.address, attempt) => opened,
            end = send_all(&mut self.requests, None, &mut tore_down) => return end,
        };
        let mut stream = match opened {
            Ok(stream) => stream,
            Err(error) => {
                return deliver(callbacks, error_event(&error)).unwrap_or(End::Disconnected);
            }
        };
        let Ok(Some(first)) = stream.next().await else {
            return End::Disconnected;
        };
        if let Some(subscribed) = &first.subscribed {
            scheduler.set_framework_id(subscribed.framework_id.clone());
            if let Some(framework) = &mut self.framework {
                framework.id = Some(subscribed.framework_id.clone());
            }
        }
        if let Some(end) = deliver(callbacks, first) {
            return end;
        }
        let end = tokio::select! {
            end = send_all(&mut self.requests, Some(&scheduler), &mut tore_down) => end,
            end = receive_all(&mut stream, callbacks) => end,
        };
        // `V0Mesos` stops its driver at TEARDOWN.
        match tore_down && self.framework.is_some() {
            true => End::Stopped,
            false => end,
        }
    }

    fn scheduler(&self, subscribe: call::Subscribe) -> Scheduler {
        let info = self.framework.clone().unwrap_or(subscribe.framework_info);
        let mut scheduler = Scheduler::new(self.address.masters(), info);
        scheduler.set_suppressed_roles(subscribe.suppressed_roles);
        scheduler.set_offer_constraints(subscribe.offer_constraints);
        if let Some(credential) = &self.credential {
            scheduler.set_credential(credential);
        }
        scheduler
    }
}

/// Sends calls in order. As in libmesos, a call that fails is logged and not repeated.
async fn send_all(
    requests: &mut UnboundedReceiver<Request>,
    scheduler: Option<&Scheduler>,
    tore_down: &mut bool,
) -> End {
    loop {
        let call = match requests.recv().await {
            Some(Request::Send(call)) => call,
            Some(Request::Reconnect) => return End::Disconnected,
            None => return End::Stopped,
        };
        let kind = call.r#type();
        match scheduler {
            // Frameworks repeat SUBSCRIBE until they receive SUBSCRIBED.
            _ if kind == call::Type::Subscribe => {}
            None => drop_unsubscribed(&call),
            Some(scheduler) => {
                *tore_down |= kind == call::Type::Teardown;
                if let Err(error) = scheduler.call(*call).await {
                    tracing::warn!(call = kind.as_str_name(), %error, "a call failed");
                }
            }
        }
    }
}

async fn receive_all(stream: &mut EventStream<Event>, callbacks: &mpsc::Sender<Callback>) -> End {
    loop {
        match stream.next().await {
            Ok(Some(event)) => {
                if let Some(end) = deliver(callbacks, event) {
                    return end;
                }
            }
            Ok(None) => return End::Disconnected,
            Err(error) => {
                tracing::warn!(%error, "lost the connection to the master");
                return End::Disconnected;
            }
        }
    }
}

/// Queues an event for the framework. Returns `End::Stopped` if it no longer accepts callbacks.
fn deliver(callbacks: &mpsc::Sender<Callback>, event: Event) -> Option<End> {
    let sent = callbacks.send(Callback::Received(Box::new(event)));
    sent.is_err().then_some(End::Stopped)
}

fn drop_unsubscribed(call: &Call) {
    let call = call.r#type().as_str_name();
    tracing::warn!(call, "dropping a call: the framework is not subscribed");
}

fn error_event(error: &impl Display) -> Event {
    let message = format!("{error:#}");
    Event {
        r#type: Some(event::Type::Error.into()),
        error: Some(event::Error { message }),
        ..Event::default()
    }
}
