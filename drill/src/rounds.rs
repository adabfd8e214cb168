//! The course of a drill: a fault, the recovery, the repair and an audit, again and again.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use caprock_local_cluster::retry;
use caprock_verdict::Finding;
use caprock_verdict::drill::schedule::{Fault, Step};
use caprock_verdict::drill::{Round, RoundReport};
use tokio::time::{sleep, timeout};

use crate::audit::Audit;
use crate::context::{Context, progress, until};
use crate::quorum::{self, Quorum};
use crate::{Child, Faults};

/// How much later than its winner the drill may learn of an election.
const ELECTION_DELAY_MS: u64 = 1000;

/// Why a drill ends before its last round.
pub enum Halt {
    Interrupted,
    /// A finding has the details.
    Violated,
    Failed(anyhow::Error),
}

impl From<anyhow::Error> for Halt {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

/// Runs a step unless the drill has to end first. This limits a wait for the probes to the gap.
async fn guarded<T>(cx: &Context, step: impl Future<Output = T>) -> Result<T, Halt> {
    let mut halt = None;
    let halted = until(|| {
        let is_violated = cx.record.borrow().is_violated(cx.now_ms());
        halt = (cx.failure.take().map(|it| Halt::Failed(anyhow!(it))))
            .or(is_violated.then_some(Halt::Violated))
            .or(cx.is_interrupted.get().then_some(Halt::Interrupted));
        halt.is_some()
    });
    tokio::select! {
        biased;
        () = halted => {}
        result = step => return Ok(result),
    }
    Err(halt.expect("the wait has ended"))
}

pub struct Rounds<'a, 'b> {
    pub cx: &'a Context,
    pub audit: Audit<'a>,
    pub faults: Faults<'b>,
    /// The command that runs the framework under test.
    pub command: Option<Child>,
    /// The number of rounds after which all masters were healthy again.
    pub recoveries: u64,
    /// Why a master could not lead, or did not return.
    pub master_problem: Option<String>,
}

impl Rounds<'_, '_> {
    /// Runs this many rounds, or else continues until the command exits.
    pub async fn run(&mut self, quorum: &Quorum, count: Option<usize>) -> Result<(), Halt> {
        self.resumed().await?;
        match self.faults {
            Faults::Observed(time) => return self.observe(time).await,
            Faults::Signals { .. } => self.wait_for_a_framework().await?,
            Faults::Transfers | Faults::Commands { .. } => {}
        }
        let steps = self.faults.steps(quorum).take(count.unwrap_or(usize::MAX));
        for (done, step) in steps.enumerate() {
            match (self.has_command_exited(), count) {
                (false, _) => Box::pin(self.round(step, &quorum.voters[&step.member])).await?,
                (true, None) => break,
                (true, Some(count)) => {
                    return Err(anyhow!("the command exited after {done} of {count} rounds").into());
                }
            }
        }
        self.resumed().await
    }

    pub fn findings(&mut self) -> Vec<Finding> {
        let mut findings = self.audit.findings();
        let promise = "each master leads, and is healthy after its round";
        let problems = Vec::from_iter(self.master_problem.clone());
        findings.push(Finding::new(promise, self.recoveries, problems));
        if let Some(command) = &mut self.command {
            let failure = command.status().filter(|it| !it.success());
            let failure = Vec::from_iter(failure.map(|it| format!("it failed with {it}")));
            findings.push(Finding::new("the command does not fail", 1, failure));
        }
        findings
    }

    fn has_command_exited(&mut self) -> bool {
        self.command
            .as_mut()
            .is_some_and(|it| it.status().is_some())
    }

    async fn wait_for_a_framework(&mut self) -> Result<(), Halt> {
        let (cx, limit) = (self.cx, self.cx.settings.deadline);
        progress("waiting for a framework to subscribe");
        let arrived = until(|| cx.record.borrow().has_frameworks() || self.has_command_exited());
        let arrived = guarded(cx, timeout(limit, arrived)).await?;
        Ok(arrived.map_err(|_| anyhow!("no framework has subscribed within {limit:?}"))?)
    }

    async fn round(&mut self, step: Step, address: &str) -> Result<(), Halt> {
        let (cx, limit) = (self.cx, self.cx.settings.deadline);
        self.get_ready(step).await?;
        let elections = cx.record.borrow().elections.len();
        self.begin(step.fault, step.member, cx.now_ms());
        if step.fault == Fault::Transfer {
            self.transfer(step.member).await?;
            self.measure(elections).await?;
        } else {
            // Neither command is interrupted, and even one that fails may have broken the master.
            let name = format!("member {} ({address})", step.member);
            let measured = match self.faults.inject(step, address, limit).await {
                Ok(()) => self.measure(elections).await,
                Err(error) => Err(error.context(format!("cannot break {name}")).into()),
            };
            progress(&format!("  repairing {name}"));
            let repaired = self.faults.repair(step, address, limit).await;
            repaired
                .with_context(|| format!("{name} may still be broken, so repair it by hand"))?;
            measured?;
        }
        self.healthy().await?;
        self.recoveries += 1;
        guarded(cx, Box::pin(self.audit.run(limit))).await??;
        match self.audit.findings().iter().any(|it| it.count > 0) {
            true => Err(Halt::Violated),
            false => Ok(()),
        }
    }

    /// Ends with a healthy quorum whose leader the step will depose. A fault always hits the
    /// leader, because only a new leader shows which schedulers are stuck at the broken master.
    async fn get_ready(&mut self, step: Step) -> Result<(), Halt> {
        let (cx, began) = (self.cx, Instant::now());
        let mut has_paused = false;
        while began.elapsed() < cx.settings.deadline {
            let Quorum { leader, voters, .. } = self.healthy().await?;
            let suits = |member: &u64| (*member == step.member) != (step.fault == Fault::Transfer);
            // Otherwise an earlier election could be mistaken for the effect of the fault.
            let noted = cx.record.borrow().elections.last().map(|it| it.member);
            if !suits(&leader) {
                let member = voters.into_keys().find(suits);
                self.transfer(member.context("the voters have changed")?)
                    .await?;
            } else if has_paused && noted == Some(leader) {
                return Ok(());
            }
            guarded(cx, sleep(Duration::from_millis(step.pause_ms))).await?;
            self.resumed().await?;
            has_paused = true;
        }
        Err(anyhow!("the leader keeps changing; see 'caprock cluster events'").into())
    }

    async fn healthy(&mut self) -> Result<Quorum, Halt> {
        let (masters, limit) = (&self.cx.settings.masters, self.cx.settings.deadline);
        let quorum = guarded(self.cx, Quorum::healthy(masters, limit)).await?;
        quorum.map_err(|error| self.blame_master(format!("after {limit:?}, {error:#}")))
    }

    async fn transfer(&mut self, to: u64) -> Result<(), Halt> {
        let cx = self.cx;
        let transfer = retry(cx.settings.max_gap, async || {
            quorum::transfer(&cx.operator, to).await
        });
        let result = guarded(cx, transfer).await?;
        result.map_err(|error| self.blame_master(format!("member {to} cannot lead: {error}")))
    }

    fn blame_master(&mut self, problem: String) -> Halt {
        self.master_problem = Some(problem);
        Halt::Violated
    }

    async fn resumed(&self) -> Result<(), Halt> {
        let (cx, now_ms) = (self.cx, self.cx.now_ms());
        let has_resumed = || {
            let record = cx.record.borrow();
            record.has_resumed() && !record.has_open_gap_from(now_ms)
        };
        guarded(cx, until(has_resumed)).await
    }

    fn begin(&self, fault: Fault, member: u64, begin_ms: u64) {
        let rounds = &mut self.cx.record.borrow_mut().rounds;
        rounds.push(Round {
            fault,
            member,
            begin_ms,
            resumed_ms: None,
        });
        progress(&format!("round {}: {fault} member {member}", rounds.len()));
    }

    /// Waits for an election beyond the known ones, and until everything works with its winner.
    async fn measure(&self, known_elections: usize) -> Result<(), Halt> {
        let (cx, limit) = (self.cx, self.cx.settings.deadline);
        let elected = until(|| cx.record.borrow().elections.len() > known_elections);
        guarded(cx, timeout(limit, elected)).await?.map_err(|_| {
            anyhow!("the fault caused no election within {limit:?}; check that it stops the master")
        })?;
        self.resumed().await?;
        let (mut record, now_ms) = (cx.record.borrow_mut(), cx.now_ms());
        let number = record.rounds.len();
        record.rounds[number - 1].resumed_ms = Some(now_ms);
        progress(&format!("  {}", RoundReport::new(&record, number, now_ms)));
        Ok(())
    }

    /// Treats each election as a round.
    async fn observe(&self, time: Duration) -> Result<(), Halt> {
        let (cx, began) = (self.cx, Instant::now());
        progress("the probes are running; cause the faults now");
        loop {
            let (known, calm_ms) = (cx.record.borrow().elections.len(), cx.now_ms());
            let next = || cx.record.borrow().elections.get(known).copied();
            guarded(cx, until(|| next().is_some() || began.elapsed() >= time)).await?;
            let Some(election) = next() else {
                return self.resumed().await;
            };
            let previous = cx.record.borrow().elections[known - 1].member;
            let ago_ms = election.leaderless_ms.unwrap_or(0) + ELECTION_DELAY_MS;
            self.begin(
                Fault::Observed,
                previous,
                election.at_ms.saturating_sub(ago_ms).max(calm_ms),
            );
            self.measure(known).await?;
        }
    }
}
