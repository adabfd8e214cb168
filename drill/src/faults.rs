//! The ways to break a master, and to repair it.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_findings::drill::schedule::{Fault, Step};
use caprock_local_cluster::{Process, Signal};
use caprock_model::DurationMs;

use crate::agents::Watch;
use crate::child::{Leftovers, run_to_end};
use crate::context::{host_of, progress};

/// Where the faults of a drill come from.
#[derive(Debug)]
pub enum Faults<'a> {
    Transfers,
    /// Shell commands of the user.
    Commands {
        fail: String,
        repair: String,
        /// Whether they hit the followers instead of the leader.
        followers: bool,
    },
    /// Signals to these masters, whose IDs are 1, 2, 3 and so on.
    Signals {
        masters: Vec<&'a mut Process>,
        seed: u64,
    },
    /// Something else causes them within this time.
    Observed(Duration),
}

impl Faults<'_> {
    /// Returns the fault of every round, if they are all alike and the drill causes them.
    pub(crate) fn kind(&self) -> Option<Fault> {
        match self {
            Self::Transfers => Some(Fault::Transfer),
            Self::Commands { followers, .. } if *followers => Some(Fault::BreakFollower),
            Self::Commands { .. } => Some(Fault::Break),
            Self::Signals { .. } | Self::Observed(_) => None,
        }
    }

    pub(crate) fn watch(&self) -> Watch {
        Watch {
            asks: matches!(self, Self::Commands { .. } | Self::Observed(_)),
            guards: matches!(self, Self::Commands { .. } | Self::Transfers),
        }
    }

    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Transfers => "transfer the leadership to each master in turn".to_owned(),
            Self::Commands {
                fail,
                repair,
                followers,
            } => {
                let what = if *followers {
                    "break each follower in turn, and repair it"
                } else {
                    "make each master the leader in turn, break it, and repair it"
                };
                format!("{what}\nBreak:   {fail}\nRepair:  {repair}")
            }
            Self::Signals { seed, .. } => {
                format!("kill, freeze and restart each master as the leader, with --seed {seed}")
            }
            Self::Observed(time) => {
                format!("none; observe the cluster for {}", DurationMs::from(*time))
            }
        }
    }

    pub(crate) async fn inject(
        &mut self,
        step: Step,
        address: &str,
        limit: Duration,
    ) -> Result<()> {
        match self {
            Self::Commands { fail, .. } => shell(fail, step.member, address, limit).await,
            Self::Signals { masters, .. } => process(masters, step)?.signal(match step.fault {
                Fault::Freeze => Signal::STOP,
                Fault::Restart => Signal::TERM,
                _ => Signal::KILL,
            }),
            Self::Transfers | Self::Observed(_) => Ok(()),
        }
    }

    pub(crate) async fn repair(
        &mut self,
        step: Step,
        address: &str,
        limit: Duration,
    ) -> Result<()> {
        match self {
            Self::Commands { repair, .. } => shell(repair, step.member, address, limit).await,
            Self::Signals { masters, .. } => {
                let master = process(masters, step)?;
                if step.fault == Fault::Freeze {
                    return master.signal(Signal::CONT);
                }
                master.wait_for_exit(limit).await?;
                master.start_again()
            }
            Self::Transfers | Self::Observed(_) => Ok(()),
        }
    }
}

fn process<'a>(masters: &'a mut [&mut Process], step: Step) -> Result<&'a mut Process> {
    let found = (1..).zip(masters).find(|(id, _)| *id == step.member);
    let (_, master) = found.context("this command has not started that master")?;
    Ok(master)
}

async fn shell(script: &str, member: u64, address: &str, limit: Duration) -> Result<()> {
    let mut command = Command::new("sh");
    command
        .args(["-c", script])
        .env("MASTER_ID", member.to_string())
        .env("MASTER_ADDRESS", address)
        .env("MASTER_HOST", host_of(address));
    let (status, output) = run_to_end(&mut command, Leftovers::Kept, limit).await?;
    output.lines().for_each(progress);
    let status = status.with_context(|| {
        format!(
            "the command exceeded --deadline {}",
            DurationMs::from(limit)
        )
    })?;
    ensure!(status.success(), "the command failed with {status}");
    Ok(())
}
