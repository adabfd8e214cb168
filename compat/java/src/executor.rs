//! An executor's driver, over the v1 API of the agent that has started the process.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use caprock_client::{ClientError, EventStream, Executor};
use caprock_proto::mesos::v1::executor::{Event, call, event};
use caprock_proto::mesos::v1::{AgentInfo, TaskId, TaskInfo, TaskStatus};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use crate::life::{End, Life, Listener, Status};
use crate::shutdown::Limits;
use crate::threads::{catch_panic, run_event_loop};

/// The delay between attempts to reach the agent.
const PAUSE: Duration = Duration::from_millis(500);

/// The callbacks to an executor, named as in Mesos' `Executor` interface.
#[derive(Debug, Clone, PartialEq)]
pub enum Callback {
    Registered(Box<event::Subscribed>),
    Reregistered(Box<AgentInfo>),
    Disconnected,
    LaunchTask(Box<TaskInfo>),
    KillTask(TaskId),
    FrameworkMessage(Vec<u8>),
    /// Like an error, this is the final callback.
    Shutdown,
    Error(String),
}

#[derive(Debug)]
enum Request {
    Update(Box<TaskStatus>),
    Message(Vec<u8>),
    Stop,
}

/// An executor driver, which may or may not be running.
#[derive(Debug)]
pub struct ExecutorDriver {
    life: Arc<Life<Callback>>,
    requests: UnboundedSender<Request>,
    /// The receiver of requests, which is kept here until the driver is started.
    unread: Mutex<Option<UnboundedReceiver<Request>>>,
}

impl ExecutorDriver {
    /// Creates a driver without starting it.
    pub fn new() -> Self {
        let (requests, unread) = unbounded_channel();
        ExecutorDriver {
            life: Arc::default(),
            requests,
            unread: Mutex::new(Some(unread)),
        }
    }

    /// Connects to the agent that the environment names.
    pub fn start(&self, executor: impl Listener<Callback>) -> Status {
        let unread = self.unread.lock().take();
        if let Some(requests) = unread
            && let Some(callbacks) = self.life.begin()
            && let Err(error) = self.spawn(executor, callbacks, requests)
        {
            tracing::error!(%error, "cannot start the executor driver");
            self.life.end();
            self.life.tell(Callback::Error(format!("{error:#}")));
        }
        self.life.status()
    }

    fn spawn(
        &self,
        executor: impl Listener<Callback>,
        callbacks: mpsc::Receiver<Callback>,
        requests: UnboundedReceiver<Request>,
    ) -> anyhow::Result<()> {
        let failed = |error| anyhow::anyhow!("cannot start a thread: {error}");
        let life = Arc::clone(&self.life);
        thread::Builder::new()
            .name("caprock-calls".to_owned())
            .spawn(move || {
                if let Err(error) = catch_panic(|| call_executor(&life, &callbacks, &executor)) {
                    life.abort();
                    // The driver is already aborted, so a failure here has no further effect.
                    drop(executor.tell(Callback::Error(error.to_string())));
                }
            })
            .map_err(failed)?;
        let agent = Executor::from_environment().map_err(|(name, error)| {
            anyhow::anyhow!("{name}: {error}; executors are started by an agent")
        })?;
        let session = Session {
            agent,
            limits: Limits::from_environment()?,
            life: Arc::clone(&self.life),
            tasks: BTreeMap::new(),
            updates: Vec::new(),
            stopping: false,
        };
        let session = thread::Builder::new()
            .name("caprock-executor".to_owned())
            .spawn(move || session.run(requests));
        session.map(|_| ()).map_err(failed)
    }

    /// Stops the driver once the agent has acknowledged all updates.
    pub fn stop(&self) -> Status {
        self.life.stop(|| self.request(Request::Stop))
    }

    /// Stops all callbacks.
    pub fn abort(&self) -> Status {
        self.life.abort();
        self.life.status()
    }

    /// Waits until the driver is stopped or aborted.
    pub fn join(&self) -> Status {
        self.life.join()
    }

    /// Reports the state of a task.
    pub fn update(&self, status: TaskStatus) -> Status {
        self.send(Request::Update(Box::new(status)))
    }

    /// Sends data to the scheduler. Delivery is best effort.
    pub fn message(&self, data: Vec<u8>) -> Status {
        self.send(Request::Message(data))
    }

    fn send(&self, request: Request) -> Status {
        let status = self.life.status();
        if status == Status::Running {
            self.request(request);
        }
        status
    }

    fn request(&self, request: Request) {
        // After an error the receiver is gone, and the request can be discarded.
        drop(self.requests.send(request));
    }
}

fn call_executor(
    life: &Life<Callback>,
    callbacks: &mpsc::Receiver<Callback>,
    executor: &impl Listener<Callback>,
) {
    for callback in callbacks {
        let is_last = matches!(callback, Callback::Shutdown | Callback::Error(_));
        // The driver is aborted before an error callback, and after a shutdown callback.
        if matches!(callback, Callback::Error(_)) {
            life.abort();
        } else if life.status() != Status::Running {
            return;
        }
        // libmesos never calls `disconnected`, so some executors only throw an exception there.
        // The listener has logged it.
        let may_fail = callback == Callback::Disconnected;
        if (executor.tell(callback).is_err() && !may_fail) || is_last {
            life.abort();
            return;
        }
    }
}

/// The connection, and the data that the agent has not acknowledged.
struct Session {
    agent: Executor,
    limits: Limits,
    life: Arc<Life<Callback>>,
    tasks: BTreeMap<String, TaskInfo>,
    updates: Vec<call::Update>,
    /// Whether the executor has asked to stop.
    stopping: bool,
}

impl Session {
    fn run(mut self, mut requests: UnboundedReceiver<Request>) {
        let life = Arc::clone(&self.life);
        let _end = End(&life);
        if let Err(error) = run_event_loop(self.follow(&mut requests)) {
            life.tell(Callback::Error(format!("{error:#}")));
        }
    }

    async fn follow(&mut self, requests: &mut UnboundedReceiver<Request>) {
        let mut is_first = true;
        while let Ok(Some(stream)) = timeout(self.limits.recovery_timeout, self.connect()).await {
            let ended = self.converse(stream, requests, &mut is_first).await;
            if ended.is_some() {
                return;
            }
            if !self.limits.checkpoint {
                break;
            }
            self.life.tell(Callback::Disconnected);
        }
        tracing::error!("the agent is gone; shutting down");
        self.shut_down();
    }

    /// Connects to the agent. Returns `None` if it is gone and the framework does not checkpoint,
    /// because a restarted agent would have forgotten this executor.
    async fn connect(&self) -> Option<EventStream<Event>> {
        loop {
            let tasks = self.tasks.values().cloned().collect();
            let error = match self.agent.subscribe(tasks, self.updates.clone()).await {
                Ok(stream) => return Some(stream),
                Err(error) => error,
            };
            tracing::warn!(%error, "cannot subscribe at the agent");
            let has_answered = matches!(error, ClientError::Status { .. });
            if !has_answered && !self.limits.checkpoint {
                return None;
            }
            sleep(PAUSE).await;
        }
    }

    /// Asks the executor to exit, and kills it if it does not. As in libmesos, a process that has
    /// stopped or aborted its driver before is left alone.
    fn shut_down(&self) {
        if self.life.status() == Status::Running {
            self.life.tell(Callback::Shutdown);
            self.limits.kill_after_grace_period();
        }
    }

    /// Handles one connection. Returns `Some` if the executor must exit, or `None` if the
    /// connection closed.
    async fn converse(
        &mut self,
        mut stream: EventStream<Event>,
        requests: &mut UnboundedReceiver<Request>,
        is_first: &mut bool,
    ) -> Option<()> {
        loop {
            if self.stopping && self.updates.is_empty() {
                return Some(());
            }
            tokio::select! {
                event = stream.next() => match event {
                    Ok(Some(event)) => self.take(event, is_first)?,
                    Ok(None) => return None,
                    Err(error) => {
                        tracing::warn!(%error, "lost the connection to the agent");
                        return None;
                    }
                },
                request = requests.recv(), if !self.stopping => match request {
                    Some(Request::Update(status)) => self.update(*status).await,
                    Some(Request::Message(data)) => {
                        if let Err(error) = self.agent.message(data.into()).await {
                            tracing::warn!(%error, "cannot send a framework message");
                        }
                    }
                    // The driver was dropped or stopped.
                    Some(Request::Stop) | None => self.stopping = true,
                },
            }
        }
    }

    /// Sends a status update. If it does not arrive, it is resent with the next subscription.
    async fn update(&mut self, mut status: TaskStatus) {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        status.timestamp.get_or_insert(now.as_secs_f64());
        let update = self.agent.new_update(status);
        self.updates.push(update.clone());
        if let Err(error) = self.agent.send_update(update).await {
            tracing::warn!(%error, "cannot send a status update; it will be resent");
        }
    }

    /// Handles an event. Returns `None` after an error, which closes the connection.
    fn take(&mut self, event: Event, is_first: &mut bool) -> Option<()> {
        let is_shutdown = event.r#type() == event::Type::Shutdown;
        if let Some(subscribed) = event.subscribed {
            self.life.tell(if std::mem::take(is_first) {
                Callback::Registered(Box::new(subscribed))
            } else {
                Callback::Reregistered(Box::new(subscribed.agent_info))
            });
        } else if let Some(launch) = event.launch {
            self.launch(launch.task);
        } else if let Some(group) = event.launch_group {
            group
                .task_group
                .tasks
                .into_iter()
                .for_each(|task| self.launch(task));
        } else if let Some(kill) = event.kill {
            self.life.tell(Callback::KillTask(kill.task_id));
        } else if let Some(acknowledged) = event.acknowledged {
            let uuid = Some(&acknowledged.uuid);
            self.updates
                .retain(|update| update.status.uuid.as_ref() != uuid);
            self.tasks.remove(&acknowledged.task_id.value);
        } else if let Some(message) = event.message {
            self.life
                .tell(Callback::FrameworkMessage(message.data.to_vec()));
        } else if let Some(error) = event.error {
            self.life.tell(Callback::Error(error.message));
        } else if is_shutdown {
            self.shut_down();
        }
        Some(())
    }

    fn launch(&mut self, task: TaskInfo) {
        self.tasks.insert(task.task_id.value.clone(), task.clone());
        self.life.tell(Callback::LaunchTask(Box::new(task)));
    }
}
