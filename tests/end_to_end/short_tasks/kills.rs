//! Kills the agent, the launcher and the leader at every step of a list. No attempt may run twice,
//! or be lost without a report.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_tests::Cluster;
use caprock_tests::process::{Signal, signal_process};
use serde_json::json;

use super::array::{Array, Place};
use super::launches::Launches;
use super::{COUNT, repeat_until_listed, start};
use crate::own_machines::with_own_processes;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    Agent,
    Launcher,
    AgentAndLauncher,
    Leader,
}

impl Victim {
    fn includes_launcher(self) -> bool {
        matches!(self, Self::Launcher | Self::AgentAndLauncher)
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The test kills this many milliseconds after it has seen the launch of a list.
    AfterLaunch(u16),
    /// The command at this place kills, and exits immediately.
    AtExit(Place),
    /// The command at this place kills, and runs for long enough to get a run directory.
    WhileRunning(Place),
}

const STEPS: [Step; 4] = [
    Step::AfterLaunch(0),
    Step::WhileRunning(Place::First),
    Step::AtExit(Place::Middle),
    Step::AtExit(Place::Last),
];

/// What has become of an attempt to kill at a step.
#[derive(Default)]
struct Kill {
    has_happened: bool,
    is_at_step: bool,
    /// The task whose command has killed.
    killer: Option<String>,
}

/// Kills the process `pid` if there is one, and then the launcher if it is a victim.
async fn kill(array: &mut Array, victim: Victim, pid: Option<u32>, step: Step) -> Result<Kill> {
    let (place, rest) = match step {
        Step::AfterLaunch(delay) => return kill_after_launch(array, victim, pid, delay).await,
        Step::AtExit(place) => (place, "true"),
        Step::WhileRunning(place) => (place, "sleep 0.1"),
    };
    let pid = pid.map(|it| it.to_string()).unwrap_or_default();
    let launcher = if victim.includes_launcher() {
        "$PPID"
    } else {
        ""
    };
    let script = format!("kill -9 {pid} {launcher}; {rest}");
    let Some(trapped) = array.trap(place, &script).await? else {
        return Ok(Kill::default());
    };
    Ok(Kill {
        has_happened: true,
        is_at_step: trapped.is_at_place,
        killer: Some(trapped.id),
    })
}

async fn kill_after_launch(
    array: &mut Array,
    victim: Victim,
    pid: Option<u32>,
    delay: u16,
) -> Result<Kill> {
    let has_list = |launches: &Launches| !launches.lists().is_empty();
    array.follow_until(|it| Ok(has_list(it))).await?;
    if !has_list(&array.launches) {
        return Ok(Kill::default());
    }
    if delay > 0 {
        tokio::time::sleep(Duration::from_millis(delay.into())).await;
    }
    if let Some(pid) = pid {
        signal_process(pid, Signal::KILL)?;
    }
    let latest = array.journal()?.pop().context("a list follows a task")?;
    let mut is_at_step = latest.is_start || array.starts()?.len() < array.count;
    if victim.includes_launcher() {
        // An idle launcher may have exited by itself.
        is_at_step &= signal_process(latest.launcher, Signal::KILL).is_ok();
    }
    Ok(Kill {
        has_happened: true,
        is_at_step,
        killer: None,
    })
}

/// Runs an array through a kill, and checks its attempts. Returns whether the kill hit the step.
async fn survive(cluster: &mut Cluster, victim: Victim, step: Step) -> Result<bool> {
    // The array has to outlast the delay, even if a task takes only two milliseconds.
    let count = match step {
        Step::AfterLaunch(delay) => COUNT + usize::from(delay) / 2,
        Step::AtExit(_) | Step::WhileRunning(_) => COUNT,
    };
    let leader = cluster.leader().await;
    let fields = json!({"retries": 1, "backoff": "10ms"});
    let mut array = Array::submit(cluster, count, &fields).await?;
    let process = match victim {
        Victim::Agent | Victim::AgentAndLauncher => Some(&mut cluster.agents[0]),
        Victim::Leader => Some(&mut cluster.masters[leader]),
        Victim::Launcher => None,
    };
    let pid = process.as_ref().and_then(|process| process.pid());
    let kill = kill(&mut array, victim, pid, step).await?;
    if let Some(process) = process.filter(|_| kill.has_happened) {
        process.ended().await;
        process.start_again()?;
    }

    let job = array.succeeded().await?;
    let repeated = array.check_attempts(&job)?;
    // Only the attempt that was starting or running can be lost. Those that waited are no attempts.
    let is_expected = match &kill.killer {
        _ if victim == Victim::Leader || !kill.has_happened => repeated.is_empty(),
        Some(killer) if victim.includes_launcher() => repeated == [killer.as_str()],
        Some(_) => repeated.is_empty(),
        None => repeated.len() <= 1,
    };
    ensure!(is_expected, "{repeated:?} were repeated: {job}");
    if victim == Victim::Leader {
        cluster.wait_until_caught_up(leader).await;
    }
    Ok(kill.is_at_step)
}

async fn survive_each(victim: Victim, steps: &[Step]) -> Result<()> {
    let mut cluster = start(if victim == Victim::Leader { 3 } else { 1 }, &[]).await?;
    for &step in steps {
        let attempt = async || Ok(survive(&mut cluster, victim, step).await?.then_some(()));
        let survived = repeat_until_listed(attempt).await;
        survived.with_context(|| format!("{victim:?} was killed at {step:?}"))?;
    }
    cluster.assert_members_agree().await;
    Ok(())
}

#[test]
fn list_survives_its_agent_at_every_step() -> Result<()> {
    let name = "short_tasks::kills::list_survives_its_agent_at_every_step";
    with_own_processes(name, survive_each(Victim::Agent, &STEPS))
}

#[test]
fn list_survives_its_launcher_at_every_step() -> Result<()> {
    let name = "short_tasks::kills::list_survives_its_launcher_at_every_step";
    with_own_processes(name, survive_each(Victim::Launcher, &STEPS))
}

#[test]
fn list_survives_its_agent_and_its_launcher_at_every_step() -> Result<()> {
    let name = "short_tasks::kills::list_survives_its_agent_and_its_launcher_at_every_step";
    with_own_processes(name, survive_each(Victim::AgentAndLauncher, &STEPS))
}

#[test]
fn list_survives_its_leader_at_every_step() -> Result<()> {
    let name = "short_tasks::kills::list_survives_its_leader_at_every_step";
    with_own_processes(name, survive_each(Victim::Leader, &STEPS))
}

/// The delays also reach the moments between two commands, and those of the agent's reports.
#[test]
fn lists_survive_kills_after_every_delay() -> Result<()> {
    use Victim::{Agent, AgentAndLauncher, Launcher, Leader};
    let name = "short_tasks::kills::lists_survive_kills_after_every_delay";
    let delays = [2, 4, 7, 11, 16, 22, 30, 40, 50, 60, 80, 120, 200, 260];
    let mut steps = Vec::from(delays.map(Step::AfterLaunch));
    steps.push(Step::AtExit(Place::First));
    steps.extend([Place::Middle, Place::Last].map(Step::WhileRunning));
    with_own_processes(name, async {
        for victim in [Agent, Launcher, AgentAndLauncher, Leader] {
            survive_each(victim, &steps).await?;
        }
        Ok(())
    })
}
