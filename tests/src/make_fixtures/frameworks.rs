//! The frameworks of a fixture, and their tasks in every state.

use std::path::PathBuf;

use anyhow::{Context, Result};
use caprock_proto::mesos::v1::executor_info;
use caprock_proto::mesos::v1::framework_info::{Capability, capability};
use caprock_proto::mesos::v1::master::call as operator_call;
use caprock_proto::mesos::v1::offer::{self, operation};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{
    CommandInfo, DurationInfo, ExecutorInfo, FrameworkInfo, KillPolicy, Offer, Resource,
    TaskGroupInfo, TaskInfo, TaskState,
};
use caprock_tests::fixtures::WORKER;
use caprock_tests::framework::{command_task, info, scalar};
use caprock_tests::operations::{accept, create, finished, launch, of_kind, reserve, volume};
use caprock_tests::process::Signal;
use caprock_tests::{Cluster, Framework, eventually};

const SLEEP: &str = "sleep 100000";
/// A command that ignores SIGTERM.
const STUBBORN: &str = "trap '' TERM; while :; do sleep 1; done";
/// A grace period that never expires during a test.
const GRACE_NS: i64 = 360_000_000_000_000;
/// A failover timeout long enough for fixtures to be opened years later.
const FAILOVER_S: f64 = 3e9;

/// The frameworks that remain in the cluster when the fixture is saved.
pub struct Frameworks {
    /// The framework that is connected when the masters die.
    present: Framework,
    /// The directory with the files that tasks wait for.
    gates: PathBuf,
}

impl Frameworks {
    /// Starts the tasks.
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        let gates = cluster.dir.path().to_owned();
        run_and_tear_down(cluster).await?;
        leave_without_capabilities(cluster).await?;
        let mut away = subscribe(cluster, "away").await?;
        let gated = format!(
            "while [ ! -e {}/away ]; do sleep 0.1; done",
            gates.display()
        );
        let tasks = [("away-ends", gated.as_str()), ("away-runs", SLEEP)];
        launch_on(&mut away, WORKER, &tasks).await?;
        let suppress = Call {
            r#type: Some(call::Type::Suppress as i32),
            ..Call::default()
        };
        away.call(&suppress).await?;
        away.disconnect();

        let mut frameworks = Self {
            present: subscribe(cluster, "present").await?,
            gates,
        };
        frameworks.run_commands().await?;
        frameworks.run_executors().await?;
        frameworks.make_volume().await?;
        Ok(frameworks)
    }

    async fn run_commands(&mut self) -> Result<()> {
        let gated = format!(
            "while [ ! -e {}/late ]; do sleep 0.1; done",
            self.gates.display()
        );
        let framework = &mut self.present;
        let tasks = [
            ("runs", SLEEP),
            ("failed", "exit 3"),
            ("killed", SLEEP),
            ("killing", STUBBORN),
            ("ends-without-agent", &gated),
        ];
        launch_on(framework, WORKER, &tasks).await?;
        for agent in ["lost", "gone"] {
            launch_on(framework, agent, &[(agent, SLEEP)]).await?;
        }
        launch_on(framework, "draining", &[("draining", STUBBORN)]).await?;
        framework.wait_for("failed", TaskState::TaskFailed).await?;
        for (task, state) in [
            ("killed", TaskState::TaskKilled),
            ("killing", TaskState::TaskKilling),
        ] {
            let kill = call::Kill {
                task_id: task.into(),
                ..call::Kill::default()
            };
            let kill = Call {
                r#type: Some(call::Type::Kill as i32),
                kill: Some(kill),
                ..Call::default()
            };
            framework.call(&kill).await?;
            framework.wait_for(task, state).await?;
        }
        Ok(())
    }

    /// Starts a custom executor and a pod.
    async fn run_executors(&mut self) -> Result<()> {
        let program = self.gates.join("executor");
        std::os::unix::fs::symlink(std::env::current_exe()?, &program)?;
        let framework = &mut self.present;
        let offer = offer_on(framework, WORKER).await?;
        let command = CommandInfo {
            value: Some(format!("{} executor", program.display())),
            ..CommandInfo::default()
        };
        let mut resources = command_task("", "", &offer).resources;
        // Mesos' default executor requires memory.
        let mem = resources.last().cloned().unwrap_or_default();
        let name = "disk".to_owned();
        resources.push(Resource { name, ..mem });
        let executor = |id: &str| ExecutorInfo {
            executor_id: id.into(),
            framework_id: Some(framework.id()),
            resources: resources.clone(),
            ..ExecutorInfo::default()
        };
        let custom = ExecutorInfo {
            command: Some(command),
            ..executor("custom")
        };
        let task = |id: &str| TaskInfo {
            command: None,
            executor: Some(custom.clone()),
            ..command_task(id, "", &offer)
        };
        let tasks = vec![task("custom"), task("starting")];
        let pod = operation::LaunchGroup {
            executor: ExecutorInfo {
                r#type: Some(executor_info::Type::Default as i32),
                ..executor("pod")
            },
            task_group: TaskGroupInfo {
                tasks: ["pod-1", "pod-2"]
                    .map(|id| command_task(id, SLEEP, &offer))
                    .to_vec(),
            },
        };
        let operations = vec![
            offer::Operation {
                launch: Some(operation::Launch { task_infos: tasks }),
                ..of_kind(operation::Type::Launch, "")
            },
            offer::Operation {
                launch_group: Some(pod),
                ..of_kind(operation::Type::LaunchGroup, "")
            },
        ];
        accept(framework, &offer, operations).await?;
        for task in ["custom", "pod-1", "pod-2"] {
            framework.wait_for(task, TaskState::TaskRunning).await?;
        }
        let state = TaskState::TaskStarting;
        framework.wait_for("starting", state).await.map(drop)
    }

    async fn make_volume(&mut self) -> Result<()> {
        let framework = &mut self.present;
        let offer = offer_on(framework, WORKER).await?;
        let command = format!("echo kept > data/file; {SLEEP}");
        let operations = vec![
            reserve("cpus:1;disk:96", "reserve"),
            create(volume(64, "kept"), "create"),
            launch("with-volume", &command, &offer, volume(64, "kept")),
        ];
        accept(framework, &offer, operations).await?;
        for operation in ["reserve", "create"] {
            finished(framework, operation).await?;
        }
        let state = TaskState::TaskRunning;
        framework.wait_for("with-volume", state).await.map(drop)
    }

    /// Waits for the final states of the tasks on agents that leave.
    pub async fn see_agents_go(&mut self) -> Result<()> {
        for (task, state) in [
            ("lost", TaskState::TaskUnreachable),
            ("draining", TaskState::TaskKilling),
        ] {
            // The update may have been sent while there was no leader.
            while self.present.reconcile(task).await?.state() != state {
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }

    /// Makes changes that are only in the log, and in no snapshot.
    pub async fn make_log_only_changes(&mut self, cluster: &Cluster) -> Result<()> {
        std::fs::write(self.gates.join("away"), "")?;
        has_state(cluster, "away-ends", TaskState::TaskFinished).await;
        launch_on(&mut self.present, WORKER, &[("after-snapshot", SLEEP)]).await?;
        let state = TaskState::TaskRunning;
        self.present
            .wait_for("after-snapshot", state)
            .await
            .map(drop)
    }

    /// Kills all processes, and then lets one task exit.
    pub async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        let silent = offer_on(&mut self.present, "silent").await?;
        cluster.agents[super::place_of("silent")].signal(Signal::STOP);
        let task = command_task("staging", SLEEP, &silent);
        let operations = vec![
            reserve("disk:32", "pending"),
            offer::Operation {
                launch: Some(operation::Launch {
                    task_infos: vec![task],
                }),
                ..of_kind(operation::Type::Launch, "")
            },
        ];
        accept(&self.present, &silent, operations).await?;
        has_state(cluster, "staging", TaskState::TaskStaging).await;
        for process in cluster.masters.iter_mut().chain(&mut cluster.agents) {
            process.kill();
        }
        let worker = &cluster.agents[super::place_of(WORKER)];
        let work_dir = cluster.dir.path().join(&worker.name);
        let ended = super::count_of(&work_dir, "status")?;
        std::fs::write(self.gates.join("late"), "")?;
        super::ends_are_recorded(&work_dir, ended + 1).await;
        Ok(())
    }
}

async fn subscribe(cluster: &Cluster, name: &str) -> Result<Framework> {
    let mut info = FrameworkInfo {
        failover_timeout: Some(FAILOVER_S),
        ..info(name)
    };
    info.capabilities.push(Capability {
        r#type: Some(capability::Type::TaskKillingState as i32),
    });
    Framework::subscribe_as(cluster.target(), info).await
}

/// Registers a framework and tears it down.
async fn run_and_tear_down(cluster: &Cluster) -> Result<()> {
    let mut framework = subscribe(cluster, "completed").await?;
    launch_on(&mut framework, WORKER, &[("completed", "exit 0")]).await?;
    framework
        .wait_for("completed", TaskState::TaskFinished)
        .await?;
    let teardown = Call {
        r#type: Some(call::Type::Teardown as i32),
        ..Call::default()
    };
    framework.call(&teardown).await
}

/// Runs a legacy framework without capabilities, whose agent is lost while it is disconnected.
async fn leave_without_capabilities(cluster: &Cluster) -> Result<()> {
    let info = FrameworkInfo {
        roles: Vec::new(),
        role: Some("legacy".to_owned()),
        capabilities: Vec::new(),
        failover_timeout: Some(FAILOVER_S),
        ..info("legacy")
    };
    let mut framework = Framework::subscribe_as(cluster.target(), info).await?;
    launch_on(&mut framework, "lost", &[("legacy", SLEEP)]).await
}

async fn offer_on(framework: &mut Framework, agent: &str) -> Result<Offer> {
    let is_there = |offer: &Offer| {
        let mut names = offer.attributes.iter().filter_map(|one| one.text.as_ref());
        // A finished task's resources come in a separate offer, which is too small for most tasks.
        names.any(|text| text.value == agent) && scalar(&offer.resources, "cpus") > 1.0
    };
    loop {
        if let Some(place) = framework.offers.iter().position(is_there) {
            return Ok(framework.offers.remove(place));
        }
        let event = framework.next().await;
        event.with_context(|| format!("no offer of {agent}"))?;
    }
}

/// Launches command tasks on an agent, and waits until each has started.
async fn launch_on(framework: &mut Framework, agent: &str, tasks: &[(&str, &str)]) -> Result<()> {
    let offer = offer_on(framework, agent).await?;
    let infos = tasks.iter().map(|(id, command)| TaskInfo {
        kill_policy: Some(KillPolicy {
            grace_period: Some(DurationInfo {
                nanoseconds: GRACE_NS,
            }),
        }),
        ..command_task(id, command, &offer)
    });
    framework.accept(&offer, infos.collect()).await?;
    for (id, _) in tasks {
        while !framework.states(id).contains(&TaskState::TaskRunning) {
            framework
                .next()
                .await
                .with_context(|| format!("{id} does not run"))?;
        }
    }
    Ok(())
}

/// Waits until the leader has this state of a task.
async fn has_state(cluster: &Cluster, task: &str, state: TaskState) {
    eventually(&format!("{task} in {state:?}"), async || {
        let answer = cluster.operator().get(operator_call::Type::GetTasks).await;
        let answer = answer.map_err(|error| error.to_string())?;
        let tasks = answer.get_tasks.unwrap_or_default().tasks;
        let found = tasks.iter().find(|found| found.task_id.value == task);
        match found.map(|found| found.state()) {
            Some(found) if found == state => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}
