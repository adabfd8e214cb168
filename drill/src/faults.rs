//! The ways to break a master, and to repair it.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{Process, Signal};
use caprock_verdict::drill::schedule::{self, Fault, Step};

use crate::Child;
use crate::context::progress;
use crate::quorum::Quorum;

/// Where the faults of a drill come from.
#[derive(Debug)]
pub enum Faults<'a> {
    Transfers,
    /// Shell commands of the user.
    Commands {
        fail: String,
        repair: String,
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
    /// Returns the rounds, of which the caller takes as many as it needs.
    pub(crate) fn steps(&self, quorum: &Quorum) -> Box<dyn Iterator<Item = Step>> {
        let (voters, leader) = (Vec::from_iter(quorum.voters.keys().copied()), quorum.leader);
        match self {
            Self::Transfers => Box::new(schedule::in_turn(Fault::Transfer, voters, leader)),
            Self::Commands { .. } => Box::new(schedule::in_turn(Fault::Break, voters, leader)),
            Self::Signals { seed, .. } => Box::new(schedule::seeded(*seed, voters)),
            Self::Observed(_) => Box::new(std::iter::empty()),
        }
    }

    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Transfers => "transfer the leadership to each master in turn".to_owned(),
            Self::Commands { fail, repair } => format!(
                "make each master the leader in turn, break it, and repair it\n\
                 Break:   {fail}\nRepair:  {repair}"
            ),
            Self::Signals { seed, .. } => {
                format!("kill, freeze and restart each master as the leader, with --seed {seed}")
            }
            Self::Observed(time) => format!("none; observe the cluster for {time:?}"),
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
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let mut command = Command::new("sh");
    command
        .args(["-c", script])
        .env("MASTER_ID", member.to_string())
        .env("MASTER_ADDRESS", address)
        .env("MASTER_HOST", host.trim_matches(['[', ']']));
    // A repair that printed to a closed terminal or pipe would die before it has finished.
    let log = tempfile::NamedTempFile::new()
        .context("cannot create a file for its output; set TMPDIR")?;
    command
        .stdout(log.as_file().try_clone()?)
        .stderr(log.as_file().try_clone()?);
    let status = Child::spawn(&mut command)?.wait(limit).await;
    let output = std::fs::read(log.path()).context("cannot read its output")?;
    String::from_utf8_lossy(&output).lines().for_each(progress);
    let status = status.with_context(|| format!("the command exceeded --deadline {limit:?}"))?;
    ensure!(status.success(), "the command failed with {status}");
    Ok(())
}
