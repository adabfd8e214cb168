//! Stops the containers of an agent that has exited, when the machine shuts down. Init would signal
//! them only after the network is down, and then wait for those that ignore SIGTERM.
//!
//! Nothing is reported here. The next agent finds the tasks interrupted by a reboot.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use caprock_agent_core::config::Config as CoreConfig;
use caprock_agent_core::recovery::{self, Stop};
use caprock_model::DurationMs;
use caprock_proto::mesos::v1::AgentInfo;
use rustix::process::Signal;

use crate::checkpoint_store::CheckpointStore;
use crate::config::AgentConfig;
use crate::container::run_dir::{Found, RunDir};
use crate::container::{hierarchies, ledger, signal};

/// No grace period lasts longer. `TimeoutStopSec` of `caprock-tasks.service` must exceed it.
const GRACE_MAX: Duration = Duration::from_secs(60);
/// The grace period of a task that has set none. It is the default of jobs, because a database
/// that has never been drained may depend on the time that init would have given it.
const DEFAULT_GRACE: DurationMs = DurationMs::from_secs(30);
/// Only an uninterruptible system call delays a killed process.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for a launcher to start its command.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Replaces the boot ID, which stays the same if only the user space restarts.
const SHUT_DOWN: &str = "shut down";

/// Stops all containers in the work directory. Fails while an agent runs there, because it would
/// report their exits as failures.
pub fn stop_tasks(config: &AgentConfig) -> anyhow::Result<()> {
    let deadline = Instant::now() + GRACE_MAX;
    let dir = config.work_dir.join("containers");
    let list = || RunDir::list(&dir).with_context(|| format!("cannot list {}", dir.display()));
    // This fails for a wrong directory, before a store is created in it.
    list()?;
    let store = CheckpointStore::open(&config.work_dir).context("cannot stop the tasks")?;
    super::refuse_copy(&config.work_dir)?;
    ledger::wait_for_launchers(&config.work_dir);
    let listed = list()?;
    let defaults = CoreConfig {
        executor_shutdown_grace_period: config.executor_shutdown_grace_period,
        kill_grace_period: DEFAULT_GRACE,
        ..CoreConfig::new(AgentInfo::default(), "", "")
    };
    let mut sequences =
        recovery::stops_in(&store.records()?, &defaults).context("cannot read the checkpoints")?;
    // The checkpoints do not know standalone containers, for example.
    let known: BTreeSet<_> = sequences
        .iter()
        .flatten()
        .map(|it| it.container.clone())
        .collect();
    let mut all = Vec::new();
    for container in listed {
        let run = RunDir::new(&dir, &container);
        if run.collect_after().is_some() {
            continue;
        }
        all.extend(with_nested(run));
        if !known.contains(&container) {
            let grace = DEFAULT_GRACE;
            sequences.push(vec![Stop { container, grace }]);
        }
    }

    tracing::info!(containers = all.len(), "stopping all containers");
    // A task may also exit because another one has, so all launchers are told first.
    announce(&all);
    thread::scope(|scope| {
        for sequence in &sequences {
            let dir = &dir;
            thread::Builder::new().spawn_scoped(scope, move || {
                for Stop { container, grace } in sequence {
                    let grace = Duration::from_secs_f64(grace.seconds_f64().max(0.0));
                    let kill_at = deadline.min(Instant::now() + grace.min(GRACE_MAX));
                    stop(&with_nested(RunDir::new(dir, container)), kill_at);
                }
            })?;
        }
        std::io::Result::Ok(())
    })
    .context("cannot start a thread")?;
    let have_exited = wait_for_exit(&all, Instant::now() + KILL_TIMEOUT);
    all.iter().for_each(kill_leftovers);
    ensure!(have_exited, "some containers have not exited after SIGKILL");
    Ok(store.note_boot(SHUT_DOWN)?)
}

fn with_nested(run: RunDir) -> Vec<RunDir> {
    let names = run.names_below();
    let mut all: Vec<_> = names
        .iter()
        .flat_map(|it| with_nested(run.below(it)))
        .collect();
    all.push(run);
    all
}

fn announce(containers: &[RunDir]) {
    let deadline = Instant::now() + START_TIMEOUT;
    for run in containers {
        // The agent may have exited during a launch.
        wait_until(deadline, || run.probe() != Found::Alive(None));
        if let Found::Alive(Some(processes)) = run.probe() {
            signal::announce_shutdown(processes);
        }
    }
}

fn stop(containers: &[RunDir], kill_at: Instant) {
    send(containers, Signal::TERM);
    if !wait_for_exit(containers, kill_at) {
        send(containers, Signal::KILL);
    }
}

fn send(containers: &[RunDir], signal: Signal) {
    for run in containers {
        if let Found::Alive(Some(processes)) = run.probe() {
            signal::change_grace(run, signal);
            signal::deliver(run, processes, signal);
        }
    }
}

fn wait_for_exit(containers: &[RunDir], deadline: Instant) -> bool {
    let is_alive = |run: &RunDir| matches!(run.probe(), Found::Alive(_));
    wait_until(deadline, || !containers.iter().any(is_alive))
}

/// Returns false on a timeout.
fn wait_until(deadline: Instant, is_done: impl Fn() -> bool) -> bool {
    while !is_done() {
        if Instant::now() >= deadline {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}

/// Kills what no launcher waits for, such as the init process of a pod, or a session.
fn kill_leftovers(run: &RunDir) {
    let in_engine = run.engine().map(|it| it.kill());
    let in_group = run.group().map(|it| hierarchies()?.group(it.path).kill());
    for error in in_engine
        .into_iter()
        .chain(in_group)
        .filter_map(Result::err)
    {
        let path = run.path().display();
        tracing::warn!(%path, %error, "cannot kill the remaining processes of a container");
    }
}
