//! Tests Java executors whose agent restarts or stays away.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{ExecutorInfo, FrameworkInfo, TaskState};
use caprock_tests::{Cluster, Framework, eventually, framework};

use super::{compile, library};
use crate::program::given;

/// A running `Stubborn` executor, with one task that is named like its framework.
struct Executor {
    framework: Framework,
    log: PathBuf,
}

impl Executor {
    async fn launch(cluster: &Cluster, path: &str, name: &str, checkpoint: bool) -> Result<Self> {
        let info = FrameworkInfo {
            checkpoint: Some(checkpoint),
            ..framework::info(name)
        };
        let mut framework = Framework::subscribe_as(cluster.target(), info).await?;
        let log = cluster.dir.path().join(format!("{name}.log"));
        let command = format!(
            "MESOS_NATIVE_JAVA_LIBRARY='{}' exec java -Xmx32m -cp '{path}' Stubborn >'{}' 2>&1",
            library()?.display(),
            log.display()
        );
        let make = |offer: &_| {
            let mut task = framework::command_task(name, &command, offer);
            task.executor = Some(ExecutorInfo {
                executor_id: name.into(),
                command: task.command.take(),
                ..ExecutorInfo::default()
            });
            task
        };
        framework.launch_made(make).await?;
        framework.wait_for(name, TaskState::TaskRunning).await?;
        Ok(Self { framework, log })
    }

    /// Returns the lines that it has printed after `> `.
    fn printed(&self) -> Vec<String> {
        let output = fs::read_to_string(&self.log).unwrap_or_default();
        let lines = output.lines().filter_map(|line| line.strip_prefix("> "));
        lines.map(str::to_owned).collect()
    }

    /// Returns its callbacks after `launchTask`.
    fn callbacks(&self) -> Vec<String> {
        let from_launch = self
            .printed()
            .into_iter()
            .skip_while(|it| it != "launchTask");
        from_launch.skip(1).collect()
    }

    /// Waits until the executor and its child have exited.
    async fn exited(&self) {
        let printed = self.printed();
        let pids: Vec<&str> = printed[0].split(' ').skip(1).collect();
        assert_eq!(pids.len(), 2, "{printed:?}");
        eventually("the exit of the executor and its child", async || {
            for pid in &pids {
                let status = fs::read_to_string(format!("/proc/{pid}/status"));
                let has_exited = status.ok().is_none_or(|it| it.contains("State:\tZ"));
                ensure!(has_exited, "{pid} runs: {:?}", self.printed());
            }
            Ok(())
        })
        .await;
    }
}

/// Starts a cluster with one agent, and returns it with the class path of the executor.
async fn cluster(jar: &Path, agent_flags: &[&str]) -> Result<(Cluster, String)> {
    let mut cluster = Cluster::start(1, 0).await?;
    cluster.start_agent(agent_flags)?;
    let path = compile(jar, cluster.dir.path(), &["Stubborn"])?;
    Ok((cluster, path))
}

#[tokio::test]
async fn executor_survives_restarts_of_its_agent() -> Result<()> {
    let Some(jar) = given("CAPROCK_TEST_MESOS_JAR") else {
        return Ok(());
    };
    // This is the longest timeout that an agent accepts.
    let (mut cluster, path) = cluster(&jar, &["--recovery-timeout=15000weeks"]).await?;
    let mut executor = Executor::launch(&cluster, &path, "kept", true).await?;
    let agent = &mut cluster.agents[0];
    agent.set_flag("--executor-reregistration-timeout=15secs");
    for restarts in 1..=2 {
        if restarts == 1 {
            agent.stop().await;
        } else {
            agent.kill();
        }
        agent.start_again()?;
        let expected = ["disconnected", "reregistered"].repeat(restarts);
        eventually("the executor's return", async || {
            let callbacks = executor.callbacks();
            ensure!(callbacks == expected, "{callbacks:?}");
            Ok(())
        })
        .await;
    }
    let kill = Call {
        r#type: Some(call::Type::Kill.into()),
        kill: Some(call::Kill {
            task_id: "kept".into(),
            ..call::Kill::default()
        }),
        ..Call::default()
    };
    let framework = &mut executor.framework;
    framework.call(&kill).await?;
    framework.wait_for("kept", TaskState::TaskKilled).await?;
    Ok(())
}

#[tokio::test]
async fn executor_without_its_agent_is_shut_down_and_then_killed() -> Result<()> {
    let Some(jar) = given("CAPROCK_TEST_MESOS_JAR") else {
        return Ok(());
    };
    let flags = [
        "--recovery-timeout=5secs",
        "--executor-shutdown-grace-period=5secs",
    ];
    let (mut cluster, path) = cluster(&jar, &flags).await?;
    let mut kept = Executor::launch(&cluster, &path, "kept", true).await?;
    // This releases its offers.
    kept.framework.disconnect();
    let plain = Executor::launch(&cluster, &path, "plain", false).await?;
    cluster.agents[0].kill();
    plain.exited().await;
    assert_eq!(plain.callbacks(), ["shutdown"]);
    kept.exited().await;
    assert_eq!(kept.callbacks(), ["disconnected", "shutdown"]);
    Ok(())
}
