//! A scheduler that runs one command, and keeps track of it while masters fail.
//!
//! `cargo run -p caprock-client --example scheduler -- 127.0.0.1:5050 "$USER" 'echo hello'`

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use caprock_client::proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_client::proto::mesos::v1::{
    CommandInfo, FrameworkInfo, Offer, Resource, TaskInfo, TaskState, TaskStatus, framework_info,
    offer, value,
};
use caprock_client::{ClientError, Scheduler};

const TASK_ID: &str = "example";
const RESOURCES: [(&str, f64); 2] = [("cpus", 0.1), ("mem", 32.0)];
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq)]
enum Progress {
    Waiting,
    Launched,
    Terminal(TaskState),
}

struct Example {
    scheduler: Scheduler,
    command: String,
    progress: Progress,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode, Box<dyn Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let Ok([masters, user, command]) = <[String; 3]>::try_from(arguments) else {
        return Err("usage: scheduler HOST:PORT,... USER COMMAND".into());
    };
    let info = FrameworkInfo {
        user,
        name: "rust-example".to_owned(),
        // The task keeps running while the scheduler is disconnected for up to this many seconds.
        failover_timeout: Some(60.0),
        capabilities: vec![framework_info::Capability {
            r#type: Some(framework_info::capability::Type::PartitionAware.into()),
        }],
        ..FrameworkInfo::default()
    };
    let mut example = Example {
        scheduler: Scheduler::new(masters.parse()?, info),
        command,
        progress: Progress::Waiting,
    };
    loop {
        match example.follow().await {
            Ok(Some(TaskState::TaskFinished)) => return Ok(ExitCode::SUCCESS),
            Ok(Some(_)) => return Ok(ExitCode::FAILURE),
            Ok(None) => eprintln!("the stream has ended; subscribing again"),
            Err(error) if error.is_retryable() || error.is_stream_lost() => {
                eprintln!("{error}; subscribing again");
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

impl Example {
    /// Handles the events of one subscription. Returns the task's last state, or `None` if the
    /// stream ends first.
    async fn follow(&mut self) -> Result<Option<TaskState>, ClientError> {
        let mut events = self.scheduler.subscribe().await?;
        while let Some(event) = events.next().await? {
            if let Some(error) = &event.error {
                eprintln!("the master has ended the subscription: {}", error.message);
                // A teardown whose response was lost also leads here.
                return Ok(Some(match self.progress {
                    Progress::Terminal(state) => state,
                    _ => TaskState::TaskUnknown,
                }));
            }
            self.handle(event).await?;
            if let Progress::Terminal(state) = self.progress {
                self.scheduler.teardown().await?;
                return Ok(Some(state));
            }
        }
        Ok(None)
    }

    async fn handle(&mut self, event: Event) -> Result<(), ClientError> {
        // A launch or an update may be lost with a leader. A new leader reports an unknown task
        // only when all agents are back, so the question is repeated with each heartbeat.
        let reconciles = matches!(
            event.r#type(),
            event::Type::Subscribed | event::Type::Heartbeat
        );
        if let Some(subscribed) = event.subscribed {
            self.scheduler.set_framework_id(subscribed.framework_id);
        }
        if reconciles && self.progress == Progress::Launched {
            self.scheduler.call(reconcile()).await?;
        }
        for offer in event.offers.unwrap_or_default().offers {
            self.answer(offer).await?;
        }
        if let Some(update) = event.update {
            self.record(&update.status);
            self.scheduler.acknowledge(&update.status).await?;
        }
        Ok(())
    }

    async fn answer(&mut self, offer: Offer) -> Result<(), ClientError> {
        match take_resources(&offer).filter(|_| self.progress == Progress::Waiting) {
            Some(resources) => {
                // This comes first, because a call that fails may still have taken effect.
                self.progress = Progress::Launched;
                let launch = launch(offer, resources, &self.command);
                self.scheduler.call(launch).await
            }
            None => self.scheduler.decline(vec![offer.id], None).await,
        }
    }

    fn record(&mut self, status: &TaskStatus) {
        let state = status.state();
        println!("{} {}", state.as_str_name(), status.message());
        match state {
            _ if self.progress != Progress::Launched => {}
            TaskState::TaskDropped | TaskState::TaskUnknown => self.progress = Progress::Waiting,
            TaskState::TaskStaging
            | TaskState::TaskStarting
            | TaskState::TaskRunning
            | TaskState::TaskKilling
            | TaskState::TaskUnreachable => {}
            _ => self.progress = Progress::Terminal(state),
        }
    }
}

/// Returns the task's part of an offer, if the offer is large enough.
fn take_resources(offer: &Offer) -> Option<Vec<Resource>> {
    let take = |(name, amount): (&str, f64)| {
        let suffices = |it: &&Resource| it.scalar.as_ref().is_some_and(|it| it.value >= amount);
        let mut offered = offer.resources.iter().filter(|it| it.name == name);
        Some(Resource {
            scalar: Some(value::Scalar { value: amount }),
            ..offered.find(suffices)?.clone()
        })
    };
    RESOURCES.into_iter().map(take).collect()
}

fn launch(offer: Offer, resources: Vec<Resource>, command: &str) -> Call {
    let task = TaskInfo {
        name: TASK_ID.to_owned(),
        task_id: TASK_ID.into(),
        agent_id: offer.agent_id,
        resources,
        command: Some(CommandInfo {
            value: Some(command.to_owned()),
            ..CommandInfo::default()
        }),
        ..TaskInfo::default()
    };
    let operation = offer::Operation {
        r#type: Some(offer::operation::Type::Launch.into()),
        launch: Some(offer::operation::Launch {
            task_infos: vec![task],
        }),
        ..offer::Operation::default()
    };
    Call {
        r#type: Some(call::Type::Accept.into()),
        accept: Some(call::Accept {
            offer_ids: vec![offer.id],
            operations: vec![operation],
            filters: None,
        }),
        ..Call::default()
    }
}

fn reconcile() -> Call {
    let task = call::reconcile::Task {
        task_id: TASK_ID.into(),
        agent_id: None,
    };
    Call {
        r#type: Some(call::Type::Reconcile.into()),
        reconcile: Some(call::Reconcile { tasks: vec![task] }),
        ..Call::default()
    }
}
