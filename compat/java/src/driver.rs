//! A scheduler's driver. Two threads belong to it while it runs: one speaks with the masters
//! ([`crate::session`]), the other one calls the framework, which may take its time.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;

use caprock_model::scheduler_view::TrackedView;
use caprock_proto::mesos::v1::scheduler::{Call, OfferConstraints, call};
use caprock_proto::mesos::v1::{
    Credential, Filters, FrameworkId, FrameworkInfo, OfferId, TaskStatus, offer,
};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::callback::Callback;
use crate::life::{Life, Listener, Status};
use crate::session::Session;
use crate::{address, calls, session};

/// What the framework gave its driver.
#[derive(Debug, Clone)]
pub struct Config {
    pub framework: FrameworkInfo,
    pub suppressed_roles: Vec<String>,
    pub master: String,
    pub implicit_acknowledgements: bool,
    pub credential: Option<Credential>,
}

/// What goes to the masters, in this order.
#[derive(Debug)]
pub enum Request {
    Call(Box<Call>),
    /// The last one.
    Stop {
        teardown: bool,
    },
}

/// A driver in any state.
#[derive(Debug)]
pub struct Driver {
    config: Config,
    shared: Arc<Shared>,
    /// Until it is started.
    requests: Mutex<Option<UnboundedReceiver<Request>>>,
}

/// What the threads of a driver share.
#[derive(Debug)]
pub struct Shared {
    pub life: Life<Callback>,
    requests: UnboundedSender<Request>,
    offers: Mutex<Offers>,
    view: Mutex<TrackedView>,
    /// Notified when the driver is stopped for a failover, after which it must not resubscribe.
    pub retired: Notify,
}

/// What outlives connections.
#[derive(Debug, Default)]
pub struct Offers {
    /// Neither used nor rescinded.
    pub open: BTreeSet<String>,
    /// Roles without offers, by the framework's wish.
    pub suppressed: BTreeSet<String>,
    /// Once the master has given it.
    pub framework_id: Option<FrameworkId>,
    /// The `FrameworkInfo` of the last `updateFramework`.
    pub updated: Option<FrameworkInfo>,
    pub constraints: Option<OfferConstraints>,
}

impl Driver {
    /// A driver that is not started.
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
        let requests = self
            .requests
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        if let Some(requests) = requests
            && let Some(callbacks) = self.shared.life.begin()
            && let Err(message) = self.spawn(framework, callbacks, requests)
        {
            self.shared.life.end();
            self.shared.fail(message);
        }
        self.shared.life.status()
    }

    fn spawn(
        &self,
        framework: impl Listener<Callback>,
        callbacks: mpsc::Receiver<Callback>,
        requests: UnboundedReceiver<Request>,
    ) -> Result<(), String> {
        let shared = Arc::clone(&self.shared);
        let acknowledges = self.config.implicit_acknowledgements;
        let failed = |error| format!("no thread can be started: {error}");
        thread::Builder::new()
            .name("caprock-calls".to_owned())
            .spawn(move || call_framework(&shared, &callbacks, &framework, acknowledges))
            .map_err(failed)?;
        let address = address::parse(&self.config.master)?;
        let session = Session::new(&self.config, address, &self.shared);
        let session = thread::Builder::new()
            .name("caprock-driver".to_owned())
            .spawn(move || session.run(requests));
        session.map(|_| ()).map_err(failed)
    }

    /// Leaves the master: for good, with all tasks, or (`failover`) to come back under the same id.
    pub fn stop(&self, failover: bool) -> Status {
        self.shared.life.stop(|| self.shared.stop(!failover))
    }

    /// No more callbacks. The framework stays known to the master until it is stopped, or the
    /// process ends.
    pub fn abort(&self) -> Status {
        self.shared.abort();
        self.shared.life.status()
    }

    /// Waits until somebody stops or aborts it.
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

    /// Uses offers.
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
            // Frameworks may leave the id out where the driver knows it.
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

    /// Gives an offer back.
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
        let all = session::roles(offers.updated.as_ref().unwrap_or(&self.config.framework));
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

    /// Says that an update has arrived.
    ///
    /// # Errors
    /// The driver does so by itself.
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
    /// Java has collected it: its connection ends as if the process did.
    fn drop(&mut self) {
        self.shared.stop(false);
    }
}

impl Shared {
    /// Aborts the driver, and tells the framework why.
    pub fn fail(&self, message: String) {
        tracing::error!("{message}");
        self.life.tell(Callback::Error(message));
    }

    /// What is known of offers.
    pub fn offers(&self) -> MutexGuard<'_, Offers> {
        // A panic elsewhere leaves them whole.
        self.offers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What the framework believes about its tasks.
    pub fn view(&self) -> MutexGuard<'_, TrackedView> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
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
        // Nobody reads them after an error, and then there is nobody to tell.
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

/// Calls the framework until there is nothing more to tell.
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
        if matches!(callback, Callback::Error(_)) {
            shared.abort();
            // It is aborted already: nothing else follows from its failure.
            drop(framework.tell(callback));
            return;
        }
        let update = match &callback {
            Callback::StatusUpdate(status) if acknowledges => Some(status.clone()),
            _ => None,
        };
        if framework.tell(callback).is_err() {
            tracing::error!("the framework has failed in a callback: its driver is aborted");
            shared.abort();
            return;
        }
        // Not if it was aborted meanwhile: the framework may not have stored it.
        if let Some(status) = update.filter(|_| is_running()) {
            shared.acknowledge(&status);
        }
    }
}
