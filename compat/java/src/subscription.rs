//! The connection of a driver: subscribes, delivers events, and resubscribes when the stream ends.
//! Short interruptions are hidden, because many frameworks exit in `disconnected`. The leader sends
//! the events that were missed; if it cannot, the framework receives `reregistered`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caprock_client::{ClientError, EventStream, Scheduler};
use caprock_model::scheduler_view::{MOVED, is_baseline};
use caprock_proto::caprock::gateway::SchedulerView;
use caprock_proto::mesos::v1::scheduler::{Event, event};
use caprock_proto::mesos::v1::{FrameworkInfo, Offer};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::address::Address;
use crate::callback::Callback;
use crate::calls::{self, Link};
use crate::connect;
use crate::driver::{Config, Request, Shared};
use crate::life::{End, Status};
use crate::threads::run_event_loop;

/// How long a lost master is hidden from the framework. This equals libmesos' ZooKeeper session
/// timeout.
const UNNOTICED: Duration = Duration::from_secs(10);

/// The state of a running driver's connection.
#[derive(Debug)]
pub struct Subscription {
    scheduler: Scheduler,
    address: Address,
    roles: BTreeSet<String>,
    shared: Arc<Shared>,
    link: watch::Sender<Link>,
    state: State,
}

/// The connection state as the framework sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    Connected,
    /// The framework received `disconnected`, or may have missed events. `reregistered` comes next.
    Disconnected,
}

impl Subscription {
    pub fn new(config: &Config, address: Address, shared: &Arc<Shared>) -> Self {
        let mut scheduler = Scheduler::new(address.masters(), config.framework.clone());
        if let Some(credential) = &config.credential {
            scheduler.set_credential(credential);
        }
        Subscription {
            scheduler,
            address,
            roles: roles(&config.framework),
            shared: Arc::clone(shared),
            link: watch::Sender::new(Link::default()),
            state: State::New,
        }
    }

    /// Runs until the framework stops it or an error occurs, blocking its thread.
    pub fn run(mut self, requests: UnboundedReceiver<Request>) {
        let shared = Arc::clone(&self.shared);
        let _end = End(&shared.life);
        let outcome = run_event_loop(async {
            let calls = calls::send_all(&shared, requests, self.link.subscribe());
            tokio::select! {
                () = calls => {}
                () = self.follow() => {}
            }
        });
        if let Err(error) = outcome {
            shared.fail(format!("{error:#}"));
        }
    }

    /// Reads event streams, and opens a new one whenever the current one ends.
    async fn follow(&mut self) {
        let Some(mut current) = self.connect().await else {
            return;
        };
        loop {
            let (stream, is_tracked) = &mut current;
            let (address, failover) = (
                stream.address().to_owned(),
                self.scheduler.failover().clone(),
            );
            let reason = tokio::select! {
                reason = self.read(stream) => reason,
                // A stream without a view moves by itself.
                error = failover.lost(&address), if *is_tracked => Some(error.to_string()),
            };
            let Some(reason) = reason else {
                return;
            };
            self.link.send_modify(|link| link.scheduler = None);
            // A stopped driver may still have to send TEARDOWN.
            if self.shared.life.status() == Status::Aborted {
                return;
            }
            tracing::warn!(%address, %reason, "lost the connection to the master");
            self.rescind_offers();
            // The old stream stays open until then, or a slow master would report a departure.
            match self.connect().await {
                Some(successor) => current = successor,
                None => return,
            }
        }
    }

    /// Rescinds the offers of a previous stream. Their leader is gone, or discards them itself.
    fn rescind_offers(&self) {
        for offer in std::mem::take(&mut self.shared.offers().open) {
            self.shared
                .life
                .tell(Callback::OfferRescinded(offer.into()));
        }
    }

    /// Opens a stream, however long it takes, and returns whether the leader has received the view.
    /// Returns `None` if the masters refuse the framework, or if the driver is stopped for a
    /// failover.
    async fn connect(&mut self) -> Option<(EventStream<Event>, bool)> {
        let reported_at = Instant::now() + UNNOTICED;
        self.apply_settings();
        let shared = Arc::clone(&self.shared);
        let mut state = self.state;
        let view = shared.view().as_proto().clone();
        let resumes = state != State::New;
        let attempt = async |it: &mut Scheduler| subscribe_once(it, view.clone(), resumes).await;
        let attempts = connect::subscribe(&mut self.scheduler, &mut self.address, attempt);
        tokio::pin!(attempts);
        let result = loop {
            tokio::select! {
                biased;
                () = shared.retired.notified() => return None,
                result = &mut attempts => break result,
                () = sleep_until(reported_at), if state == State::Connected => {
                    shared.life.tell(Callback::Disconnected);
                    state = State::Disconnected;
                }
            }
        };
        self.state = state;
        match result {
            Ok((stream, is_tracked)) => {
                if resumes && !is_tracked {
                    self.state = State::Disconnected;
                }
                Some((stream, is_tracked))
            }
            Err(error) => {
                self.shared.fail(error.to_string());
                None
            }
        }
    }

    /// Makes the next SUBSCRIBE reflect the framework's calls since the last one.
    fn apply_settings(&mut self) {
        let offers = self.shared.offers();
        if let Some(info) = &offers.updated {
            self.roles = roles(info);
            self.scheduler.set_framework_info(info.clone());
        }
        let suppressed = offers.suppressed.intersection(&self.roles).cloned();
        self.scheduler.set_suppressed_roles(suppressed.collect());
        self.scheduler
            .set_offer_constraints(offers.constraints.clone());
    }

    /// Forwards events until the stream closes, and returns the reason, or `None` after an ERROR
    /// event.
    async fn read(&mut self, stream: &mut EventStream<Event>) -> Option<String> {
        loop {
            match stream.next().await {
                Ok(Some(event)) => {
                    if let Some(error) = &event.error {
                        if error.message == MOVED {
                            // An earlier SUBSCRIBE that this driver abandoned has reached the
                            // leader late.
                            return Some(error.message.clone());
                        }
                        self.shared.fail(error.message.clone());
                        return None;
                    }
                    self.take(event, stream.address());
                }
                Ok(None) => return Some("the master closed the stream".to_owned()),
                Err(error) => return Some(error.to_string()),
            }
        }
    }

    fn take(&mut self, event: Event, address: &str) {
        self.shared.view().note_event(&event);
        if is_baseline(&event) {
            return;
        }
        if let Some(subscribed) = event.subscribed {
            return self.subscribed(subscribed, address);
        }
        if let Some(offers) = event.offers {
            return self.offered(offers.offers);
        }
        let callback = if let Some(rescind) = event.rescind {
            // Offers from an earlier stream are already rescinded.
            let known = self.shared.offers().open.remove(&rescind.offer_id.value);
            known.then_some(Callback::OfferRescinded(rescind.offer_id))
        } else if let Some(update) = event.update {
            Some(Callback::StatusUpdate(Box::new(update.status)))
        } else if let Some(message) = event.message {
            Some(Callback::FrameworkMessage {
                executor_id: message.executor_id,
                agent_id: message.agent_id,
                data: message.data.to_vec(),
            })
        } else if let Some(failure) = event.failure {
            failed(failure)
        } else {
            // Ignore heartbeats, and events for which Mesos' drivers have no callback.
            None
        };
        if let Some(callback) = callback {
            self.shared.life.tell(callback);
        }
    }

    fn subscribed(&mut self, subscribed: event::Subscribed, address: &str) {
        let id = subscribed.framework_id;
        tracing::info!(framework = %id, %address, "subscribed");
        // The stream has moved without a view, so the framework may have missed events.
        if self.link.borrow().scheduler.is_some() {
            self.rescind_offers();
            self.state = State::Disconnected;
        }
        self.scheduler.set_framework_id(id.clone());
        self.shared.offers().framework_id = Some(id.clone());
        let scheduler = self.scheduler.clone();
        self.link.send_modify(|link| {
            link.number += 1;
            link.scheduler = Some(scheduler);
        });
        let master = subscribed.master_info.unwrap_or_default();
        match self.state {
            State::New => self.shared.life.tell(Callback::Registered {
                framework_id: id,
                master,
            }),
            State::Disconnected => self.shared.life.tell(Callback::Reregistered { master }),
            State::Connected => {}
        }
        self.state = State::Connected;
    }

    fn offered(&self, offers: Vec<Offer>) {
        let ids = offers.iter().map(|offer| offer.id.clone());
        if self.shared.life.status() == Status::Running {
            let ids = ids.map(|id| id.value);
            self.shared.offers().open.extend(ids);
            self.shared.life.tell(Callback::ResourceOffers(offers));
        } else {
            self.shared.call(calls::decline(ids.collect(), None));
        }
    }
}

/// Opens a stream, and returns whether the master has received the view.
async fn subscribe_once(
    scheduler: &mut Scheduler,
    view: SchedulerView,
    resumes: bool,
) -> Result<(EventStream<Event>, bool), ClientError> {
    match scheduler.subscribe_tracked(view, resumes).await {
        // The master is too old for views, or the view is too large.
        Err(ClientError::Status {
            status: 413 | 415, ..
        }) => Ok((scheduler.subscribe().await?, false)),
        result => Ok((result?, true)),
    }
}

/// Converts a FAILURE event for a lost agent or executor to a callback.
fn failed(failure: event::Failure) -> Option<Callback> {
    let agent_id = failure.agent_id?;
    Some(match failure.executor_id {
        Some(executor_id) => Callback::ExecutorLost {
            executor_id,
            agent_id,
            status: failure.status.unwrap_or_default(),
        },
        None => Callback::AgentLost(agent_id),
    })
}

/// Returns a framework's roles. The `role` field is used only if `roles` is empty.
pub fn roles(framework: &FrameworkInfo) -> BTreeSet<String> {
    if framework.roles.is_empty() {
        BTreeSet::from([framework.role().to_owned()])
    } else {
        framework.roles.iter().cloned().collect()
    }
}
