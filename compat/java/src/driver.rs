//! A scheduler's driver. It runs two threads: one talks to the masters ([`crate::subscription`]),
//! and the other calls the framework, whose callbacks may be slow.

use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};
use std::thread;

use caprock_model::scheduler_view::TrackedView;
use caprock_proto::mesos::v1::scheduler::{Call, OfferConstraints, call};
use caprock_proto::mesos::v1::{
    Credential, Filters, FrameworkId, FrameworkInfo, OfferId, TaskStatus, offer,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::callback::Callback;
use crate::life::{Life, Listener, Status};
use crate::subscription::Subscription;
use crate::threads::catch_panic;
use crate::{address, calls, subscription};

/// The framework's settings for its driver.
#[derive(Debug, Clone)]
pub struct Config {
    pub framework: FrameworkInfo,
    pub suppressed_roles: Vec<String>,
    pub master: String,
    pub implicit_acknowledgements: bool,
    pub credential: Option<Credential>,
}

/// A request to the masters. Requests are sent in order.
#[derive(Debug)]
pub enum Request {
    Call(Box<Call>),
    /// The final request.
    Stop {
        teardown: bool,
    },
}

/// A scheduler driver, which may or may not be running.
#[derive(Debug)]
pub struct Driver {
    config: Config,
    shared: Arc<Shared>,
    /// The receiver of requests, which is kept here until the driver is started.
    requests: Mutex<Option<UnboundedReceiver<Request>>>,
}

/// The state that a driver's threads share.
#[derive(Debug)]
pub struct Shared {
    pub life: Life<Callback>,
    requests: UnboundedSender<Request>,
    offers: Mutex<Offers>,
    view: Mutex<TrackedView>,
    /// Notified when the driver is stopped for a failover, after which it must not resubscribe.
    pub retired: Notify,
}

/// The offer state, which survives reconnects.
#[derive(Debug, Default)]
pub struct Offers {
    /// The offers that are neither used nor rescinded.
    pub open: BTreeSet<String>,
    /// The roles that the framework has suppressed.
    pub suppressed: BTreeSet<String>,
    /// The framework's ID, once the master has assigned it.
    pub framework_id: Option<FrameworkId>,
    /// The `FrameworkInfo` of the last `updateFramework`.
    pub updated: Option<FrameworkInfo>,
    pub constraints: Option<OfferConstraints>,
}

impl Driver {
    /// Creates a driver without starting it.
    pub fn new(config: Config) -> Self {
        let (sender, receiver) = unbounded_channel();
        let offers = Offers {
            suppressed: config.suppressed_roles.iter().cloned().collect(),
            ..Offers::default()
        };
        Driver {
            config,
            shared: Arc::new(Shared {
                life: Life::default(),
                requests: sender,
                offers: Mutex::new(offers),
                view: Mutex::default(),
                retired: Notify::new(),
            }),
            requests: Mutex::new(Some(receiver)),
        }
    }

    /// Connects, and calls the framework from now on.
    pub fn start(&self, framework: impl Listener<Callback>) -> Status {
        let requests = self.requests.lock().take();
        if let Some(requests) = requests
            && let Some(callbacks) = self.shared.life.begin()
            && let Err(error) = self.spawn(framework, callbacks, requests)
        {
            self.shared.life.end();
            self.shared.fail(error.to_string());
        }
        self.shared.life.status()
    }

    fn spawn(
        &self,
        framework: impl Listener<Callback>,
        callbacks: mpsc::Receiver<Callback>,
        requests: UnboundedReceiver<Request>,
    ) -> anyhow::Result<()> {
        let shared = Arc::clone(&self.shared);
        let acknowledges = self.config.implicit_acknowledgements;
        let failed = |error| anyhow::anyhow!("cannot start a thread: {error}");
        thread::Builder::new()
            .name("caprock-calls".to_owned())
            .spawn(move || {
                let tell_all = || call_framework(&shared, &callbacks, &framework, acknowledges);
                if let Err(error) = catch_panic(tell_all) {
                    report_error(&shared, &framework, error.to_string());
                }
            })
            .map_err(failed)?;
        let address = address::parse(&self.config.master)?;
        let subscription = Subscription::new(&self.config, address, &self.shared);
        let subscription = thread::Builder::new()
            .name("caprock-driver".to_owned())
            .spawn(move || subscription.run(requests));
        subscription.map(|_| ()).map_err(failed)
    }

    /// Stops the driver. This removes the framework and its tasks, unless `failover` lets it return
    /// under the same ID.
    pub fn stop(&self, failover: bool) -> Status {
        self.shared.life.stop(|| self.shared.stop(!failover))
    }

    /// Stops all callbacks. The framework stays registered until the driver is stopped or the
    /// process exits.
    pub fn abort(&self) -> Status {
        self.shared.abort();
        self.shared.life.status()
    }

    /// Waits until the driver is stopped or aborted.
    pub fn join(&self) -> Status {
        self.shared.life.join()
    }

    /// Sends a call if the driver runs. It is repeated until a master has answered it.
    pub fn call(&self, call: Call) -> Status {
        let status = self.shared.life.status();
        if status == Status::Running {
            self.shared.call(call);
        }
        status
    }

    /// Accepts offers.
    pub fn accept(
        &self,
        offer_ids: Vec<OfferId>,
        mut operations: Vec<offer::Operation>,
        filters: Option<Filters>,
    ) -> Status {
        let tasks = operations
            .iter_mut()
            .filter_map(|operation| operation.launch.as_mut())
            .flat_map(|launch| &mut launch.task_infos);
        for task in tasks {
            // Frameworks may omit the framework ID, which the driver fills in.
            if let Some(executor) = &mut task.executor {
                let known = || self.shared.offers().framework_id.clone();
                executor.framework_id = executor.framework_id.take().or_else(known);
            }
        }
        self.use_offers(&offer_ids);
        self.call(Call {
            accept: Some(call::Accept {
                offer_ids,
                operations,
                filters,
            }),
            ..calls::of_type(call::Type::Accept)
        })
    }

    /// Declines an offer.
    pub fn decline(&self, offer: OfferId, filters: Option<Filters>) -> Status {
        let offers = vec![offer];
        self.use_offers(&offers);
        self.call(calls::decline(offers, filters))
    }

    fn use_offers(&self, ids: &[OfferId]) {
        let mut offers = self.shared.offers();
        for id in ids {
            offers.open.remove(&id.value);
        }
    }

    /// Stops offers for these roles, or for all. An empty list does nothing, as in libmesos.
    pub fn suppress(&self, roles: Option<Vec<String>>) -> Status {
        if roles.as_ref().is_some_and(Vec::is_empty) {
            return self.shared.life.status();
        }
        let mut offers = self.shared.offers();
        let all = subscription::roles(offers.updated.as_ref().unwrap_or(&self.config.framework));
        let suppressed = roles.clone().unwrap_or_else(|| Vec::from_iter(all));
        offers.suppressed.extend(suppressed);
        let roles = roles.unwrap_or_default();
        self.call(Call {
            suppress: Some(call::Suppress { roles }),
            ..calls::of_type(call::Type::Suppress)
        })
    }

    /// Resumes offers and clears filters for these roles, or for all. An empty list does nothing.
    pub fn revive(&self, roles: Option<Vec<String>>) -> Status {
        if roles.as_ref().is_some_and(Vec::is_empty) {
            return self.shared.life.status();
        }
        let roles = roles.unwrap_or_default();
        let wanted = |role: &String| roles.is_empty() || roles.contains(role);
        self.shared.offers().suppressed.retain(|role| !wanted(role));
        self.call(Call {
            revive: Some(call::Revive { roles }),
            ..calls::of_type(call::Type::Revive)
        })
    }

    /// Changes the framework, also for later subscriptions. A wrong ID aborts the driver.
    pub fn update(&self, update: call::UpdateFramework) -> Status {
        let status = self.shared.life.status();
        if status != Status::Running {
            return status;
        }
        let mut offers = self.shared.offers();
        let id = offers.framework_id.as_ref();
        let id = id.or(self.config.framework.id.as_ref());
        if id.is_none() || id != update.framework_info.id.as_ref() {
            let message = "updateFramework needs the ID that the framework was registered with";
            self.shared.fail(message.to_owned());
            return status;
        }
        offers.updated = Some(update.framework_info.clone());
        offers.suppressed = update.suppressed_roles.iter().cloned().collect();
        offers.constraints.clone_from(&update.offer_constraints);
        self.call(Call {
            update_framework: Some(update),
            ..calls::of_type(call::Type::UpdateFramework)
        })
    }

    /// Acknowledges a status update.
    ///
    /// # Errors
    /// Fails if acknowledgements are implicit, because the driver then sends them itself.
    pub fn acknowledge(&self, status: &TaskStatus) -> Result<Status, &'static str> {
        if self.config.implicit_acknowledgements {
            return Err(
                "this driver acknowledges updates by itself: create it with \
                 implicitAcknowledgements = false",
            );
        }
        let running = self.shared.life.status();
        if running == Status::Running {
            self.shared.acknowledge(status);
        }
        Ok(running)
    }
}

impl Drop for Driver {
    /// Stops the driver after Java has garbage-collected it. Its connection closes as if the
    /// process had exited.
    fn drop(&mut self) {
        self.shared.stop(false);
    }
}

impl Shared {
    /// Aborts the driver, and reports the reason to the framework.
    pub fn fail(&self, message: String) {
        tracing::error!(error = %message, "aborting the scheduler driver");
        self.life.tell(Callback::Error(message));
    }

    /// Locks the offer state.
    pub fn offers(&self) -> MutexGuard<'_, Offers> {
        self.offers.lock()
    }

    /// Locks the framework's view of its tasks.
    pub fn view(&self) -> MutexGuard<'_, TrackedView> {
        self.view.lock()
    }

    fn stop(&self, teardown: bool) {
        self.request(Request::Stop { teardown });
        if !teardown {
            self.retired.notify_one();
        }
    }

    fn abort(&self) {
        if !self.life.abort() {
            return;
        }
        let open = std::mem::take(&mut self.offers().open);
        if !open.is_empty() {
            let open = open.into_iter().map(Into::into).collect();
            self.call(calls::decline(open, None));
        }
        self.call(calls::of_type(call::Type::Suppress));
    }

    fn request(&self, request: Request) {
        // After an error the receiver is gone, and the request can be discarded.
        drop(self.requests.send(request));
    }

    pub fn call(&self, call: Call) {
        self.request(Request::Call(Box::new(call)));
    }

    fn acknowledge(&self, status: &TaskStatus) {
        if let Some(call) = calls::acknowledge(status) {
            self.call(call);
        }
    }
}

/// Delivers callbacks to the framework until there are no more.
fn call_framework(
    shared: &Shared,
    callbacks: &mpsc::Receiver<Callback>,
    framework: &impl Listener<Callback>,
    acknowledges: bool,
) {
    let is_running = || shared.life.status() == Status::Running;
    for callback in callbacks {
        if !is_running() {
            return;
        }
        if let Callback::Error(message) = callback {
            return report_error(shared, framework, message);
        }
        let update = match &callback {
            Callback::StatusUpdate(status) if acknowledges => Some(status.clone()),
            _ => None,
        };
        if framework.tell(callback).is_err() {
            tracing::error!("a framework callback failed; aborting its driver");
            shared.abort();
            return;
        }
        // Do not acknowledge after an abort, because the framework may not have stored the update.
        if let Some(status) = update.filter(|_| is_running()) {
            shared.acknowledge(&status);
        }
    }
}

/// Aborts the driver, and delivers its final callback.
fn report_error(shared: &Shared, framework: &impl Listener<Callback>, message: String) {
    shared.abort();
    // The driver is already aborted, so a failure here has no further effect.
    drop(framework.tell(Callback::Error(message)));
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;
    use crate::life::Failed;

    /// Passes errors on, and panics in any other callback.
    struct Panicking(mpsc::Sender<String>);

    impl Listener<Callback> for Panicking {
        fn tell(&self, callback: Callback) -> Result<(), Failed> {
            let Callback::Error(message) = callback else {
                panic!("cannot convert the callback");
            };
            self.0.send(message).map_err(|_| Failed)
        }
    }

    #[test]
    fn panic_aborts_the_driver_and_reaches_the_framework() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let driver = Driver::new(Config {
            framework: FrameworkInfo::default(),
            suppressed_roles: Vec::new(),
            master: silent.local_addr().unwrap().to_string(),
            implicit_acknowledgements: true,
            credential: None,
        });
        let (sender, errors) = mpsc::channel();
        assert_eq!(driver.start(Panicking(sender)), Status::Running);
        driver.shared.life.tell(Callback::Disconnected);
        let error = errors.recv_timeout(Duration::from_secs(60)).unwrap();
        assert!(error.contains("cannot convert the callback"), "{error}");
        assert_eq!(driver.join(), Status::Aborted);
    }
}
