//! The scheduler behind `caprock run`: it accepts offers, launches the instances and tracks them.

use std::collections::BTreeMap;
use std::time::Duration;

use caprock_client::http::Http;
use caprock_client::{Agent, ClientError, EventStream, Scheduler};
use caprock_model::Resources;
use caprock_model::task::{container_of, is_terminal};
use caprock_proto::mesos::v1::framework_info::{Capability, capability};
use caprock_proto::mesos::v1::offer::{self, operation};
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_proto::mesos::v1::{
    CommandInfo, Environment, Filters, FrameworkInfo, Offer, Resource, TaskInfo, TaskState,
    TaskStatus, command_info, environment,
};

use super::output::{Output, Piece, is_not_found};
use super::progress::Progress;
use super::waiting::Waiting;
use crate::cli::RunFlags;
use crate::cmd::lookup;
use crate::output::Format;
use crate::output::first_paragraph;

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The interval at which a running instance's output is polled.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of seconds after which the framework is removed if this command is killed.
const FAILOVER_TIMEOUT_SECONDS: f64 = 60.0;
/// Mesos defines this text of an ERROR event, and gives it no code.
const REMOVED: &str = "Framework has been removed";

/// The overall result of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Finished,
    Failed,
    TimedOut,
    Interrupted,
}

/// One instance of the command.
#[derive(Debug)]
struct Instance {
    state: Option<TaskState>,
    /// The id and the host:port of its agent.
    agent: Option<(String, String)>,
}

/// When the output of an instance is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    Running,
    /// The instance has run, and is terminal.
    Last,
    /// The instance has failed before it ran, so it may have no sandbox.
    NeverStarted,
}

/// The one-off framework.
pub struct Framework {
    flags: RunFlags,
    scheduler: Scheduler,
    demand: Resources,
    instances: BTreeMap<String, Instance>,
    progress: Progress,
    waiting: Waiting,
    http: Http,
    /// The stream stays open until the end, because only a subscribed framework can be torn down.
    stream: Option<EventStream<Event>>,
    outputs: BTreeMap<String, (Agent, Output)>,
    /// Some output could not be read or written.
    output_lost: bool,
}

impl Framework {
    pub fn new(flags: RunFlags) -> anyhow::Result<Self> {
        let text = format!("cpus:{};mem:{};disk:{}", flags.cpus, flags.mem, flags.disk);
        let demand = Resources::parse(&text, "*")?;
        anyhow::ensure!(!demand.is_empty(), "a task needs some resources");
        let scheduler = Scheduler::new(flags.target.masters.clone(), info(&flags));
        let progress = Progress::new(flags.instances, flags.quiet);
        let waiting = Waiting::new(lookup::operator(&flags.target));
        let task_id = |i| format!("{}.{i}", flags.name);
        let instance = |i| {
            (
                task_id(i),
                Instance {
                    state: None,
                    agent: None,
                },
            )
        };
        let instances = (0..flags.instances).map(instance).collect();
        let outputs = BTreeMap::new();
        let http = Http::default();
        let stream = None;
        Ok(Framework {
            flags,
            scheduler,
            demand,
            instances,
            progress,
            waiting,
            http,
            stream,
            outputs,
            output_lost: false,
        })
    }

    /// Runs until every instance is terminal, across any leader changes.
    pub async fn run(&mut self) -> anyhow::Result<Verdict> {
        let mut failing_since = None;
        while !self.all_ended() {
            match self.follow().await {
                Ok(()) => failing_since = None,
                Err(error) if error.access_problem().is_some() => return Err(error.into()),
                Err(error) if error.is_retryable() || error.is_stream_lost() => {
                    let since = *failing_since.get_or_insert_with(std::time::Instant::now);
                    if self.scheduler.framework_id().is_none()
                        && since.elapsed() > self.flags.target.timeout
                    {
                        return Err(error.into());
                    }
                }
                Err(error) => return Err(error.into()),
            }
            if !self.all_ended() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        let finished = |i: &Instance| i.state == Some(TaskState::TaskFinished);
        let good = self.instances.values().all(finished);
        Ok(if good && !self.output_lost {
            Verdict::Finished
        } else {
            Verdict::Failed
        })
    }

    /// Returns the document for `-o json`. An instance that was never launched has no state.
    pub fn result(&self, verdict: Verdict) -> serde_json::Value {
        let result = match verdict {
            Verdict::Finished => "finished",
            Verdict::Failed => "failed",
            Verdict::TimedOut => "timed out",
            Verdict::Interrupted => "interrupted",
        };
        let tasks = self.instances.iter().map(|(id, instance)| {
            let state = instance.state.map(|state| state.as_str_name());
            serde_json::json!({"id": id, "state": state})
        });
        let tasks: Vec<_> = tasks.collect();
        serde_json::json!({"name": self.flags.name, "result": result, "tasks": tasks})
    }

    /// Tears the framework down, which kills the remaining instances.
    pub async fn end(&mut self) {
        self.progress.finish();
        if self.scheduler.framework_id().is_none() {
            return;
        }
        if let Err(error) = self.tear_down().await {
            eprintln!(
                "caprock: cannot tear down the framework; it will be removed in \
                 {FAILOVER_TIMEOUT_SECONDS} s: {error}"
            );
        }
    }

    /// Retries across a failover, until the user's timeout.
    async fn tear_down(&mut self) -> Result<(), ClientError> {
        // Whatever the error is, a new subscription shows whether the call has taken effect.
        if self.stream.is_some() && self.scheduler.teardown().await.is_ok() {
            return Ok(());
        }
        let started = std::time::Instant::now();
        loop {
            let Err(error) = self.subscribe_and_tear_down().await else {
                return Ok(());
            };
            let is_temporary = error.is_retryable() || error.is_stream_lost();
            let is_late = started.elapsed() > self.flags.target.timeout;
            if !is_temporary || error.access_problem().is_some() || is_late {
                return Err(error);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn subscribe_and_tear_down(&mut self) -> Result<(), ClientError> {
        let stream = self.stream.insert(self.scheduler.subscribe().await?);
        match stream.next().await?.and_then(|first| first.error) {
            Some(error) if error.message == REMOVED => Ok(()),
            Some(error) => Err(self.refusal(error)),
            None => self.scheduler.teardown().await,
        }
    }

    fn all_ended(&self) -> bool {
        self.instances
            .values()
            .all(|i| i.state.is_some_and(is_terminal))
    }

    /// Handles one subscription, from SUBSCRIBED to the end of the stream.
    async fn follow(&mut self) -> Result<(), ClientError> {
        self.stream = Some(self.scheduler.subscribe().await?);
        let result = self.follow_stream().await;
        if !self.all_ended() {
            self.stream = None;
        }
        result
    }

    async fn follow_stream(&mut self) -> Result<(), ClientError> {
        while let Some(stream) = &mut self.stream {
            match tokio::time::timeout(LOOK_INTERVAL, stream.next()).await {
                Ok(event) => match event? {
                    Some(event) => self.handle(event).await?,
                    None => break,
                },
                Err(_elapsed) => self.follow_output().await,
            }
            if self.all_ended() {
                break;
            }
            self.report_waiting().await;
        }
        Ok(())
    }

    /// Prints why instances have not been launched, if that takes long.
    async fn report_waiting(&mut self) {
        if !self.flags.quiet
            && self.instances.values().any(|it| it.agent.is_none())
            && let Some(id) = self.scheduler.framework_id()
            && let Some(reason) = self.waiting.new_reason(&id.value, &self.demand).await
        {
            self.progress.say(&format!("caprock: waiting: {reason}"));
        }
    }

    /// Streams the output of a single instance. With several instances, output is printed only on
    /// state changes, because polling thousands of agents would delay the events.
    async fn follow_output(&mut self) {
        let running = self
            .instances
            .iter()
            .filter(|(_, i)| i.state == Some(TaskState::TaskRunning))
            .map(|(id, _)| id.clone())
            .next();
        if let Some(id) = running
            && self.flags.instances == 1
            && !self.flags.quiet
        {
            self.show_output(&id, Reading::Running).await;
        }
    }

    async fn handle(&mut self, event: Event) -> Result<(), ClientError> {
        match event.r#type() {
            event::Type::Subscribed => self.subscribed(event.subscribed).await,
            event::Type::Offers => self.offers(event.offers.unwrap_or_default().offers).await,
            event::Type::Update => match event.update {
                Some(update) => self.update(update.status).await,
                None => Ok(()),
            },
            // A new leader does not report unknown tasks until all agents have reregistered, so ask
            // again.
            event::Type::Heartbeat => self.reconcile(|state| state.is_none()).await,
            event::Type::Error => Err(self.refusal(event.error.unwrap_or_default())),
            _ => Ok(()),
        }
    }

    fn refusal(&self, error: event::Error) -> ClientError {
        ClientError::Status {
            address: self.flags.target.masters.first().to_owned(),
            status: 400,
            code: caprock_model::ErrorCode::InvalidRequest,
            text: error.message,
        }
    }

    /// Handles SUBSCRIBED. After a leader change, it reconciles the states that may have been
    /// missed.
    async fn subscribed(
        &mut self,
        subscribed: Option<event::Subscribed>,
    ) -> Result<(), ClientError> {
        if let Some(subscribed) = subscribed {
            self.scheduler.set_framework_id(subscribed.framework_id);
        }
        self.reconcile(|state| !state.is_some_and(is_terminal))
            .await
    }

    /// Reconciles the launched instances whose state matches the filter.
    async fn reconcile(
        &self,
        concerns: impl Fn(Option<TaskState>) -> bool,
    ) -> Result<(), ClientError> {
        let launched: Vec<call::reconcile::Task> = self
            .instances
            .iter()
            .filter(|(_, i)| i.agent.is_some() && concerns(i.state))
            .map(|(id, _)| call::reconcile::Task {
                task_id: id.as_str().into(),
                agent_id: None,
            })
            .collect();
        if launched.is_empty() {
            return Ok(());
        }
        let kind = call::Type::Reconcile as i32;
        let reconcile = Some(call::Reconcile { tasks: launched });
        self.scheduler
            .call(Call {
                r#type: Some(kind),
                reconcile,
                ..Default::default()
            })
            .await
    }

    async fn offers(&mut self, offers: Vec<Offer>) -> Result<(), ClientError> {
        for offer in offers {
            let tasks = self.place(&offer);
            if tasks.is_empty() {
                self.waiting.note_small_offer();
                self.scheduler.decline(vec![offer.id], None).await?;
            } else {
                self.waiting.note_launch();
                self.launch(offer, tasks).await?;
            }
        }
        if self.instances.values().all(|i| i.agent.is_some()) {
            let suppress = Some(call::Type::Suppress as i32);
            self.scheduler
                .call(Call {
                    r#type: suppress,
                    ..Default::default()
                })
                .await?;
        }
        Ok(())
    }

    /// Returns the waiting instances that fit into the offer.
    fn place(&self, offer: &Offer) -> Vec<TaskInfo> {
        let Ok(mut free) = Resources::from_protos(&offer.resources) else {
            return Vec::new();
        };
        let mut tasks = Vec::new();
        for (id, _) in self.instances.iter().filter(|(_, i)| i.agent.is_none()) {
            let Some(resources) = take(&mut free, &self.demand) else {
                break;
            };
            tasks.push(self.task(id, offer, resources));
        }
        tasks
    }

    fn task(&self, id: &str, offer: &Offer, resources: Vec<Resource>) -> TaskInfo {
        TaskInfo {
            name: self.flags.name.clone(),
            task_id: id.into(),
            agent_id: offer.agent_id.clone(),
            resources,
            command: Some(command(&self.flags)),
            container: self.flags.image.as_deref().map(container_of),
            ..Default::default()
        }
    }

    async fn launch(&mut self, offer: Offer, tasks: Vec<TaskInfo>) -> Result<(), ClientError> {
        let agent = (offer.agent_id.value.clone(), agent_address(&offer));
        let ids: Vec<String> = tasks.iter().map(|t| t.task_id.value.clone()).collect();
        let operation = offer::Operation {
            r#type: Some(operation::Type::Launch as i32),
            launch: Some(operation::Launch { task_infos: tasks }),
            ..Default::default()
        };
        let accept = call::Accept {
            offer_ids: vec![offer.id],
            operations: vec![operation],
            filters: Some(Filters {
                refuse_seconds: Some(1.0),
            }),
        };
        // Record this before the call, so that reconciliation can resolve a lost response.
        for id in &ids {
            if let Some(instance) = self.instances.get_mut(id) {
                instance.agent = Some(agent.clone());
            }
            self.progress.set(id, TaskState::TaskStaging);
        }
        let kind = call::Type::Accept as i32;
        let accept = Some(accept);
        self.scheduler
            .call(Call {
                r#type: Some(kind),
                accept,
                ..Default::default()
            })
            .await
    }

    async fn update(&mut self, status: TaskStatus) -> Result<(), ClientError> {
        let id = status.task_id.value.clone();
        self.scheduler.acknowledge(&status).await?;
        let Some(instance) = self.instances.get_mut(&id) else {
            return Ok(());
        };
        if instance.state.is_some_and(is_terminal) {
            return Ok(());
        }
        let state = status.state();
        if matches!(state, TaskState::TaskDropped | TaskState::TaskUnknown) {
            // The launch never reached an agent: wait for another offer.
            *instance = Instance {
                state: None,
                agent: None,
            };
            let revive = Some(call::Type::Revive as i32);
            return self
                .scheduler
                .call(Call {
                    r#type: revive,
                    ..Default::default()
                })
                .await;
        }
        let was_launching = matches!(
            instance.state.replace(state),
            None | Some(TaskState::TaskStaging | TaskState::TaskStarting)
        );
        let reading = match state {
            _ if !is_terminal(state) => Reading::Running,
            _ if was_launching && state != TaskState::TaskFinished => Reading::NeverStarted,
            _ => Reading::Last,
        };
        self.progress.set(&id, state);
        // A task in TASK_ERROR was never started, and has no sandbox.
        if !self.flags.quiet && state != TaskState::TaskError {
            self.show_output(&id, reading).await;
        }
        if is_terminal(state) && state != TaskState::TaskFinished {
            self.progress.say(&format!("{id}: {}", reason_of(&status)));
        }
        Ok(())
    }

    /// Prints what an instance wrote since the last time. Lost output fails the command, because
    /// a script would otherwise continue with a partial result.
    async fn show_output(&mut self, id: &str, reading: Reading) {
        let framework = self.scheduler.framework_id().map(|f| f.value.clone());
        let agent = self.instances.get(id).and_then(|i| i.agent.clone());
        let (Some(framework), Some(agent)) = (framework, agent) else {
            return;
        };
        let several = self.flags.instances > 1;
        let (agent, output) = self.outputs.entry(id.to_owned()).or_insert_with(|| {
            let (masters, (agent, address)) = (self.flags.target.masters.clone(), agent);
            let agent = Agent::new(self.http.clone(), masters, &agent, Some(&address));
            (agent, Output::new(&framework, id, several))
        });
        let mut write = |piece: &Piece| {
            let written = self.progress.suspend(|| match self.flags.output {
                Format::Table => piece.write(),
                Format::Json => piece.on_stderr().write(),
            });
            if let Err(error) = written {
                self.output_lost = true;
                let text = format!("cannot write the output of {id}: {error}");
                self.progress.say(&text);
            }
        };
        let failure = loop {
            match output.read_next(agent).await {
                Ok(Some(piece)) => write(&piece),
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
        };
        // The output of a running instance is read again later.
        if reading == Reading::Running {
            return;
        }
        output.rest().iter().for_each(write);
        let is_expected = |it: &ClientError| reading == Reading::NeverStarted && is_not_found(it);
        if let Some(error) = failure.filter(|it| !is_expected(it)) {
            self.output_lost = true;
            self.progress.say(&Output::describe_failure(id, &error));
        }
    }
}

/// Describes in one line why an instance did not finish successfully.
fn reason_of(status: &TaskStatus) -> String {
    let state = status.state().as_str_name();
    match (first_paragraph(status.message()), status.reason) {
        ("", None) => state.to_owned(),
        ("", Some(_)) => format!("{state} {}", status.reason().as_str_name()),
        (message, _) => format!("{state} {message}"),
    }
}

fn info(flags: &RunFlags) -> FrameworkInfo {
    let kinds = [
        capability::Type::MultiRole,
        capability::Type::PartitionAware,
    ];
    let capability = |kind: capability::Type| Capability {
        r#type: Some(kind as i32),
    };
    FrameworkInfo {
        user: flags.user.clone().unwrap_or_else(crate::user::current),
        name: flags.name.clone(),
        roles: vec![flags.role.clone().unwrap_or_else(|| "*".to_owned())],
        failover_timeout: Some(FAILOVER_TIMEOUT_SECONDS),
        checkpoint: Some(true),
        capabilities: kinds
            .into_iter()
            .chain([capability::Type::ReservationRefinement])
            .map(capability)
            .collect(),
        ..Default::default()
    }
}

fn command(flags: &RunFlags) -> CommandInfo {
    let variable = |pair: &String| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        environment::Variable {
            name: name.to_owned(),
            value: Some(value.to_owned()),
            ..Default::default()
        }
    };
    let variables: Vec<_> = flags.environment.iter().map(variable).collect();
    let uri = |value: &String| command_info::Uri {
        value: value.clone(),
        ..Default::default()
    };
    CommandInfo {
        value: flags.command.clone(),
        shell: flags.command.is_none().then_some(false),
        environment: (!variables.is_empty()).then_some(Environment { variables }),
        uris: flags.uris.iter().map(uri).collect(),
        ..Default::default()
    }
}

/// Subtracts the demand from the free resources, whatever their reservations.
fn take(free: &mut Resources, demand: &Resources) -> Option<Vec<Resource>> {
    let mut taken = Resources::default();
    for wanted in demand.to_protos() {
        let mut missing = wanted.scalar.as_ref().map_or(0.0, |s| s.value);
        for offered in free.to_protos().iter().filter(|r| r.name == wanted.name) {
            let available = offered.scalar.as_ref().map_or(0.0, |s| s.value);
            let amount = available.min(missing);
            if amount <= 0.0 || offered.disk.is_some() {
                continue;
            }
            let mut piece = offered.clone();
            piece.scalar = Some(caprock_proto::mesos::v1::value::Scalar { value: amount });
            taken += &Resources::from_protos(std::slice::from_ref(&piece)).ok()?;
            missing -= amount;
        }
        if missing > 1e-6 {
            return None;
        }
    }
    *free -= &taken;
    Some(taken.to_protos())
}

/// Returns the `host:port` of the agent that an offer is for.
fn agent_address(offer: &Offer) -> String {
    match offer.url.as_ref().map(|u| &u.address) {
        Some(address) => match address.ip.as_deref().unwrap_or(&offer.hostname) {
            ip if ip.parse::<std::net::Ipv6Addr>().is_ok() => format!("[{ip}]:{}", address.port),
            host => format!("{host}:{}", address.port),
        },
        None => format!("{}:5051", offer.hostname),
    }
}
