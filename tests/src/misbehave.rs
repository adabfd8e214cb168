//! Careless clients, for the tests of overload, the benchmark and the chaos tests. Each ignores
//! rejections and `Retry-After`, and starts again after an error.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::scheduler::{Call, call, event};
use caprock_proto::mesos::v1::{
    CommandInfo, ExecutorInfo, FrameworkInfo, Label, Labels, Offer, TaskInfo, TaskState,
    TaskStatus, executor, executor_info, value,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::framework::{command_task, info, scalar};
use crate::scheduler::{accept, acknowledge, launch, of_type};
use crate::wire::{self, Asked, WireScheduler};

const JSON: [(&str, &str); 1] = [("Content-Type", "application/json")];
const PROTOBUF: [(&str, &str); 1] = [("Content-Type", "application/x-protobuf")];
const PAUSE: Duration = Duration::from_millis(200);
/// How long connections are left unread before they are replaced by new ones.
const STALL: Duration = Duration::from_secs(20);
/// The interval between two large launches.
const LAUNCH_INTERVAL: Duration = Duration::from_secs(60);
const BALLAST_BYTES: usize = 100_000;

/// One way to misuse the masters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misbehaviour {
    /// A framework keeps 2,000 REVIVE calls in flight.
    ReviveFlood,
    /// 65 clients request a `/state` of 20 MB and do not read it.
    UnreadState,
    /// Five operators subscribe to a megabyte of events per second and do not read them.
    StalledSubscribers,
    /// A framework declines every offer without a filter.
    IdleDecliner,
    /// A user fills the job queue with jobs that cannot start.
    FullQueue,
    /// A user submits jobs of 250 KB that cannot start.
    LargeJobs,
    /// A job of 240 KB has 400 tasks.
    WideJob,
    /// A framework with 5 MB of labels, or 1 MB if that is refused, launches 400 tasks.
    LargeFramework,
    /// A framework launches tasks with 60 KB of data, which end at once.
    LargeTasks,
    /// An executor ends its task with a message of 46 MB.
    HugeStatus,
}

impl Misbehaviour {
    pub const ALL: [Self; 10] = [
        Self::ReviveFlood,
        Self::UnreadState,
        Self::StalledSubscribers,
        Self::IdleDecliner,
        Self::FullQueue,
        Self::LargeJobs,
        Self::WideJob,
        Self::LargeFramework,
        Self::LargeTasks,
        Self::HugeStatus,
    ];

    /// Misbehaves at a master or gateway until the future is dropped. Its frameworks are then
    /// removed, but its jobs remain.
    pub async fn run(self, address: String) -> Infallible {
        let mut last_error = String::new();
        loop {
            if let Err(error) = Box::pin(self.once(&address)).await {
                let error = format!("{error:#}");
                if error != last_error {
                    eprintln!("{self:?}: {error:.200}");
                }
                last_error = error;
                sleep(PAUSE * 10).await;
            }
        }
    }

    async fn once(self, address: &str) -> Result<()> {
        match self {
            Self::ReviveFlood => revive_flood(address, 2_000).await,
            Self::UnreadState => {
                let _ballast = ballast(address, 200).await?;
                loop {
                    let mut unread = Vec::new();
                    for number in 0..65 {
                        // The parameter makes each response a different one.
                        let path = format!("/state?jsonp=f{number}");
                        unread.push(wire::ask(address, &path, &[], &[]).await?);
                    }
                    sleep(STALL).await;
                }
            }
            Self::StalledSubscribers => {
                let mut unread = Vec::new();
                for _ in 0..5 {
                    unread.push(subscribe_as_operator(address).await?);
                }
                timeout(STALL * 6, cause_events(address))
                    .await
                    .unwrap_or(Ok(()))
            }
            Self::IdleDecliner => decline_all(&mut subscribe(address, 0, true).await?).await,
            Self::FullQueue => submit(address, &vec![job("nobody", 0, 1e5, 1); 250], PAUSE).await,
            Self::LargeJobs => submit(address, &[job("daemon", 250, 1e5, 1)], PAUSE / 4).await,
            Self::WideJob => submit(address, &[job("root", 240, 0.01, 400)], LAUNCH_INTERVAL).await,
            Self::LargeFramework => {
                let mut scheduler = match subscribe(address, 5 << 20, true).await {
                    Ok(scheduler) => scheduler,
                    Err(_) => subscribe(address, 1_000_000, true).await?,
                };
                launch_silent(&mut scheduler, 400, 0).await?;
                hold_on(&mut scheduler, LAUNCH_INTERVAL).await
            }
            Self::LargeTasks => {
                let mut scheduler = subscribe(address, 0, true).await?;
                launch_silent(&mut scheduler, 100, 60_000).await?;
                hold_on(&mut scheduler, PAUSE * 10).await
            }
            Self::HugeStatus => {
                let mut scheduler = subscribe(address, 0, true).await?;
                let executor = Impostor::start(&mut scheduler).await?;
                executor.fail("\u{1}".repeat(46 << 20)).await?;
                hold_on(&mut scheduler, LAUNCH_INTERVAL).await
            }
        }
    }
}

/// Describes a framework that is removed as soon as it disconnects.
fn careless(label_bytes: usize, wants_offers: bool) -> FrameworkInfo {
    let label = Label {
        key: "ballast".to_owned(),
        value: Some("x".repeat(label_bytes)),
    };
    FrameworkInfo {
        failover_timeout: None,
        roles: Vec::from_iter(wants_offers.then(|| "careless".to_owned())),
        labels: Some(Labels {
            labels: vec![label],
        }),
        ..info("careless")
    }
}

/// Subscribes a framework with labels of this size.
pub async fn subscribe(
    address: &str,
    label_bytes: usize,
    wants_offers: bool,
) -> Result<WireScheduler> {
    let info = careless(label_bytes, wants_offers);
    WireScheduler::subscribe(address, MediaType::Protobuf, info).await
}

/// Adds `count` times 100 KB to the state, until the result is dropped.
pub async fn ballast(address: &str, count: usize) -> Result<Vec<WireScheduler>> {
    let mut frameworks = JoinSet::new();
    for _ in 0..count {
        let address = address.to_owned();
        frameworks.spawn(async move { subscribe(&address, BALLAST_BYTES, false).await });
    }
    frameworks.join_all().await.into_iter().collect()
}

pub async fn subscribe_as_operator(address: &str) -> Result<Asked> {
    wire::ask(address, "/api/v1", &JSON, br#"{"type":"SUBSCRIBE"}"#).await
}

/// Causes ten operator events of 100 KB per second.
pub async fn cause_events(address: &str) -> Result<()> {
    let scheduler = subscribe(address, BALLAST_BYTES, false).await?;
    for round in 1..usize::MAX {
        let update = call::UpdateFramework {
            framework_info: FrameworkInfo {
                id: Some(scheduler.framework_id.as_str().into()),
                ..careless(BALLAST_BYTES - round % 2, false)
            },
            ..Default::default()
        };
        let update = Call {
            update_framework: Some(update),
            ..of_type(call::Type::UpdateFramework)
        };
        let answer = scheduler.call(update).await?;
        ensure!(matches!(answer.status, 200..300 | 429), "{}", answer.text());
        sleep(PAUSE / 2).await;
    }
    Ok(())
}

/// Keeps this many REVIVE calls in flight, each on a connection of its own.
async fn revive_flood(address: &str, in_flight: usize) -> Result<()> {
    let files = getrlimit(Resource::Nofile);
    let current = files.maximum;
    setrlimit(Resource::Nofile, Rlimit { current, ..files })?;
    let mut scheduler = subscribe(address, 0, true).await?;
    let mut senders = JoinSet::new();
    for _ in 0..in_flight {
        senders.spawn(scheduler.repeat(of_type(call::Type::Revive)));
    }
    tokio::select! {
        ended = decline_all(&mut scheduler) => ended,
        Some(ended) = senders.join_next() => ended?,
    }
}

/// Declines every offer and acknowledges every update until the stream ends.
async fn decline_all(scheduler: &mut WireScheduler) -> Result<()> {
    while let Some(event) = scheduler.next().await? {
        if let Some(offers) = event.offers {
            decline(scheduler, offers.offers).await?;
        }
        if let Some(call) = event.update.and_then(|it| acknowledge(&it.status)) {
            scheduler.call(call).await?;
        }
    }
    Ok(())
}

async fn hold_on(scheduler: &mut WireScheduler, time: Duration) -> Result<()> {
    timeout(time, decline_all(scheduler))
        .await
        .unwrap_or(Ok(()))
}

/// Declines offers without a filter. It insists, because a lost call would hoard them.
async fn decline(scheduler: &WireScheduler, offers: Vec<Offer>) -> Result<()> {
    let ids = offers.into_iter().map(|offer| offer.id).collect();
    let decline = crate::scheduler::decline(ids, Duration::ZERO);
    while scheduler.call(decline.clone()).await?.status == 429 {
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Launches tasks in one executor that never registers. Returns the offer that it used.
async fn launch_silent(
    scheduler: &mut WireScheduler,
    count: usize,
    data_bytes: usize,
) -> Result<Offer> {
    let offer = loop {
        let event = scheduler.event(event::Type::Offers, |_| {}).await?;
        let mut offers = event.offers.unwrap_or_default().offers;
        let is_enough = |it: &Offer| scalar(&it.resources, "cpus") >= 1.0;
        let found = offers
            .iter()
            .position(is_enough)
            .map(|at| offers.remove(at));
        decline(scheduler, offers).await?;
        if let Some(offer) = found {
            break offer;
        }
    };
    let mut small = command_task("", "", &offer);
    for (resource, value) in small.resources.iter_mut().zip([0.001, 1.0]) {
        resource.scalar = Some(value::Scalar { value });
    }
    let executor = ExecutorInfo {
        r#type: Some(executor_info::Type::Custom.into()),
        executor_id: "silent".into(),
        resources: small.resources.clone(),
        command: Some(CommandInfo {
            value: Some("sleep 70".to_owned()),
            ..CommandInfo::default()
        }),
        ..ExecutorInfo::default()
    };
    let task = |number: usize| TaskInfo {
        name: "careless".to_owned(),
        task_id: format!("t{number}").into(),
        command: None,
        executor: Some(executor.clone()),
        data: Some(vec![b'x'; data_bytes].into()),
        ..small.clone()
    };
    let accept = accept(&offer, vec![launch((0..count).map(task).collect())]);
    let answer = scheduler.call(accept).await?;
    ensure!(answer.status == 202, "{}", answer.text());
    Ok(offer)
}

/// This process, acting as the executor `silent` of the task `t0`. It never reads its events.
#[derive(Debug)]
pub struct Impostor {
    pub offer: Offer,
    agent: String,
    _events: Asked,
}

impl Impostor {
    /// Launches the task, and subscribes as its executor.
    pub async fn start(scheduler: &mut WireScheduler) -> Result<Self> {
        let offer = launch_silent(scheduler, 1, 0).await?;
        let address = &offer.url.as_ref().context("the offer has no URL")?.address;
        let agent = format!("{}:{}", address.ip(), address.port);
        let subscribe = Self::encode(&executor::Call {
            r#type: Some(executor::call::Type::Subscribe.into()),
            subscribe: Some(Default::default()),
            ..Self::call(&offer)
        });
        for _ in 0..100 {
            let mut events = wire::ask(&agent, "/api/v1/executor", &PROTOBUF, &subscribe).await?;
            if events.status().await? == 200 {
                return Ok(Self {
                    offer,
                    agent,
                    _events: events,
                });
            }
            sleep(PAUSE).await;
        }
        anyhow::bail!("the agent does not know the executor")
    }

    async fn fail(&self, message: String) -> Result<()> {
        let status = TaskStatus {
            task_id: "t0".into(),
            state: TaskState::TaskFailed.into(),
            source: Some(caprock_proto::mesos::v1::task_status::Source::Executor.into()),
            uuid: Some(b"0123456789abcdef".to_vec().into()),
            message: Some(message),
            ..TaskStatus::default()
        };
        let update = Self::encode(&executor::Call {
            r#type: Some(executor::call::Type::Update.into()),
            update: Some(executor::call::Update { status }),
            ..Self::call(&self.offer)
        });
        let answer = wire::post(&self.agent, "/api/v1/executor", &PROTOBUF, &update).await?;
        ensure!(answer.status == 202, "{}", answer.text());
        Ok(())
    }

    fn call(offer: &Offer) -> executor::Call {
        executor::Call {
            executor_id: "silent".into(),
            framework_id: offer.framework_id.clone(),
            ..executor::Call::default()
        }
    }

    fn encode(call: &executor::Call) -> Vec<u8> {
        wire::encoded(MediaType::Protobuf, call)
    }
}

fn job(user: &str, kilobytes: usize, cpus: f64, count: u32) -> Value {
    let variable = |number| (format!("V{number}"), json!("x".repeat(9_990)));
    let env: serde_json::Map<_, _> = (0..kilobytes / 10).map(variable).collect();
    json!({"name": "careless", "user": user, "command": "true", "env": env,
           "cpus": cpus, "mem": 8, "count": count})
}

async fn submit(address: &str, jobs: &[Value], pause: Duration) -> Result<()> {
    let answer = wire::post(address, "/jobs", &JSON, &serde_json::to_vec(jobs)?).await?;
    ensure!(answer.status != 400, "{}", answer.text());
    sleep(pause).await;
    Ok(())
}
