//! The rows of the Rust SDK in `tests/matrix`. Its `rows.py` describes the protocol.

use std::collections::VecDeque;
use std::env;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use caprock_client::scheduler::CallKey;
use caprock_client::{ClientError, EventStream, Masters, Operator, Scheduler, credentials};
use caprock_proto::mesos::v1::scheduler::{Call, Event, call};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{FrameworkInfo, TaskState, TaskStatus};
use caprock_tests::framework::{command_task, scalar};
use caprock_tests::scheduler::{accept, launch, subscribe};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let masters: Masters = env::var("MASTERS")?.parse()?;
    if let Ok(secret) = env::var("SECRET") {
        credentials::share(&env::var("PRINCIPAL")?, &secret);
    }
    match env::args().nth(1).as_deref() {
        Some("operator") => print_events(masters).await,
        Some("scheduler") => schedule(masters).await,
        _ => bail!("usage: caprock-matrix-client operator|scheduler"),
    }
}

async fn print_events(masters: Masters) -> Result<()> {
    let operator = Operator::new(masters, Duration::from_secs(30));
    loop {
        let mut stream = operator.subscribe().await?;
        let end = loop {
            match stream.next().await {
                Ok(Some(event)) => println!("{event:?}"),
                end => break end,
            }
        };
        println!("the stream has ended: {end:?}");
    }
}

async fn schedule(masters: Masters) -> Result<()> {
    let info = FrameworkInfo {
        user: "root".to_owned(),
        name: "rust".to_owned(),
        ..FrameworkInfo::default()
    };
    let mut chain = Chain {
        scheduler: Scheduler::new(masters, info),
        waiting: ["keeper", "0"].map(str::to_owned).into(),
        current: 0,
        unanswered: VecDeque::new(),
    };
    let is_lost = |error: &ClientError| error.is_retryable() || error.is_stream_lost();
    let mut stream = subscribe(&mut chain.scheduler).await?;
    loop {
        match chain.serve(&mut stream).await {
            Err(error) if !error.downcast_ref().is_some_and(is_lost) => return Err(error),
            end => println!("the stream has ended: {end:?}"),
        }
        // The previous stream stays open until now, because closing it would be a departure.
        stream = subscribe(&mut chain.scheduler).await?;
    }
}

/// Runs the task `keeper`, and beside it the tasks 0, 1, 2 and so on, one after the other.
struct Chain {
    scheduler: Scheduler,
    waiting: VecDeque<String>,
    current: u32,
    unanswered: VecDeque<(Call, CallKey)>,
}

impl Chain {
    async fn serve(&mut self, stream: &mut EventStream<Event>) -> Result<()> {
        loop {
            while let Some((call, key)) = self.unanswered.front() {
                self.scheduler.call_once(call.clone(), key).await?;
                self.unanswered.pop_front();
            }
            let Some(event) = stream.next().await? else {
                return Ok(());
            };
            ensure!(event.error.is_none(), "{:?}", event.error);
            for offer in event.offers.into_iter().flat_map(|it| it.offers) {
                let amount = |name| scalar(&offer.resources, name);
                let fits = amount("cpus") >= 0.1 && amount("mem") >= 32.0;
                if fits && let Some(name) = self.waiting.pop_front() {
                    let command = format!("{} {name}", env::var("TASK")?);
                    let task = command_task(&name, &command, &offer);
                    self.send(accept(&offer, vec![launch(vec![task])]));
                } else {
                    self.scheduler.decline(vec![offer.id], Some(3600.0)).await?;
                }
            }
            if let Some(update) = event.update {
                self.updated(&update.status)?;
                self.scheduler.acknowledge(&update.status).await?;
            }
        }
    }

    fn updated(&mut self, status: &TaskStatus) -> Result<()> {
        use TaskState::{TaskFinished, TaskRunning, TaskStaging, TaskStarting};
        let name = &status.task_id.value;
        let next = match status.state() {
            TaskFinished if *name == self.current.to_string() => {
                println!("mark-{name}");
                self.current += 1;
                self.current.to_string()
            }
            TaskStaging | TaskStarting | TaskRunning | TaskFinished => return Ok(()),
            // The offer has expired with its leader, so the task has not started.
            _ if status.reason() == Reason::InvalidOffers => name.clone(),
            state => bail!("task {name} is {state:?}: {}", status.message()),
        };
        self.waiting.push_back(next);
        self.send(Call {
            r#type: Some(call::Type::Revive.into()),
            ..Call::default()
        });
        Ok(())
    }

    fn send(&mut self, call: Call) {
        self.unanswered.push_back((call, CallKey::new()));
    }
}
