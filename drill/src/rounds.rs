//! The course of a drill: a fault, the recovery, the repair and an audit, again and again.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use caprock_findings::Finding;
use caprock_findings::drill::schedule::{self, Fault, Schedule, Step};
use caprock_findings::drill::{Persistence, Round, RoundReport};
use caprock_local_cluster::retry;
use caprock_model::DurationMs;
use tokio::time::{sleep, timeout};

use crate::audit::Audit;
use crate::context::{Context, progress, until};
use crate::probes::framework::Framework;
use crate::quorum::{self, Quorum};
use crate::{Child, Faults, agents};

/// How much later than its winner the drill may learn of an election.
const ELECTION_DELAY_MS: u64 = 1000;
/// How often the master is asked while a fault is on its way.
const WITNESS_POLL: Duration = Duration::from_millis(100);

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
        let record = cx.record.borrow();
        let is_violated = record.must_stop(cx.now_ms(), cx.persistence.get())
            || (cx.watch.guards && record.agents.stranded.is_some());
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
    pub framework: &'a Framework,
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
        let voters = Vec::from_iter(quorum.voters.keys().copied());
        let schedule = match self.faults {
            Faults::Observed(time) => return Box::pin(self.observe(time)).await,
            Faults::Signals { seed, .. } => {
                self.wait_for_a_framework().await?;
                let first = Box::pin(self.master_of_scheduler()).await?;
                Schedule::Seeded {
                    seed,
                    voters,
                    first,
                }
            }
            Faults::Transfers | Faults::Commands { .. } => {
                let fault = self.faults.kind().expect("these faults are all alike");
                Schedule::in_turn(fault, voters, quorum.leader)
            }
        };
        for done in 0..count.unwrap_or(usize::MAX) {
            match (self.has_command_exited(), count) {
                (false, _) => Box::pin(self.round(&schedule)).await?,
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
        let record = self.cx.record.borrow();
        if self.cx.watch.guards && (record.elections.len() > 1 || record.agents.stranded.is_some())
        {
            findings.push(record.agents.finding());
        }
        let promise = match self.faults.kind() {
            Some(Fault::BreakFollower) => "each follower is healthy after its round",
            _ => "each master leads, and is healthy after its round",
        };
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
        Ok(arrived.map_err(|_| {
            anyhow!(
                "no framework has subscribed within {}",
                DurationMs::from(limit)
            )
        })?)
    }

    /// Returns the master that the user's scheduler is connected to. It may know no other.
    async fn master_of_scheduler(&mut self) -> Result<u64, Halt> {
        let Quorum { leader, voters, .. } = self.healthy().await?;
        let mut streams = Vec::new();
        for (member, address) in voters {
            let count = async || quorum::scheduler_streams(&address).await;
            let all = retry(self.cx.settings.timeout, count).await?;
            let own = usize::from(*self.framework.address.borrow() == address);
            streams.push((member, all.saturating_sub(own)));
        }
        Ok(schedule::master_of_scheduler(&streams, leader))
    }

    async fn round(&mut self, schedule: &Schedule) -> Result<(), Halt> {
        let (cx, limit) = (self.cx, self.cx.settings.deadline);
        let (step, address) = Box::pin(self.get_ready(schedule)).await?;
        if step.fault == Fault::Transfer {
            self.see_frameworks().await?;
            let elections = cx.record.borrow().elections.len();
            begin(cx, Round::new(step.fault, step.member, cx.now_ms()));
            self.transfer(step.member).await?;
            self.measure(elections).await?;
        } else {
            Box::pin(self.break_and_repair(step, &address)).await?;
        }
        self.healthy().await?;
        with_round(cx, |it| it.is_under_repair = false);
        self.recoveries += 1;
        guarded(cx, Box::pin(self.audit.run(limit))).await??;
        let is_violated = self.audit.findings().iter().any(|it| it.count > 0);
        // Even a drill that keeps going causes no fault on a weakened cluster.
        if self.audit.lacks_agents() || (is_violated && !cx.settings.keeps_going) {
            return Err(Halt::Violated);
        }
        Ok(())
    }

    /// Reads the frameworks directly before a fault. Their absence counts from the last read that
    /// has shown them, so it would otherwise include the pause of the regular probe.
    async fn see_frameworks(&self) -> Result<(), Halt> {
        let read = Box::pin(self.framework.read(self.cx, &self.cx.operator));
        let read = guarded(self.cx, read).await?;
        read.context("cannot read the frameworks")?;
        Ok(())
    }

    /// Neither command is interrupted, and even one that fails may have broken the master.
    async fn break_and_repair(&mut self, step: Step, address: &str) -> Result<(), Halt> {
        let (cx, limit) = (self.cx, self.cx.settings.deadline);
        let mut election_timeout_ms = None;
        if step.fault.hits_the_leader() {
            election_timeout_ms = Box::pin(quorum::election_timeout_ms(address)).await;
        }
        self.see_frameworks().await?;
        let elections = cx.record.borrow().elections.len();
        let round = Round {
            election_timeout_ms,
            ..Round::new(step.fault, step.member, cx.now_ms())
        };
        begin(cx, round);
        let name = format!("member {} ({address})", step.member);
        let fault = async {
            let injected = self.faults.inject(step, address, limit).await;
            injected.with_context(|| format!("cannot break {name}"))?;
            Box::pin(self.endure(elections, address)).await
        };
        let endured = tokio::select! {
            endured = fault => endured,
            () = Box::pin(witness(cx, step, address, elections)) => unreachable!("it never ends"),
        };
        with_round(cx, |it| {
            it.is_in_effect = false;
            it.is_under_repair = true;
        });
        progress(&format!("  repairing {name}"));
        let repaired = self.faults.repair(step, address, limit).await;
        repaired.with_context(|| format!("{name} may still be broken, so repair it by hand"))?;
        endured?;
        if with_round(cx, |it| it.resumed_ms.is_none()) {
            self.finish_measuring().await?;
        }
        Ok(())
    }

    /// Waits while a master is broken. A drill that keeps going measures the rest of an excessive
    /// gap after the repair, so that the fault lasts no longer than the plan says.
    async fn endure(&mut self, known_elections: usize, address: &str) -> Result<(), Halt> {
        let (cx, injected_ms) = (self.cx, self.cx.now_ms());
        tokio::select! {
            measured = self.measure(known_elections) => measured?,
            () = until(|| cx.record.borrow().is_overdue(cx.now_ms())) => {}
        }
        if let Some(time) = cx.settings.fault_duration {
            let left_ms = (injected_ms + time.as_millis() as u64).saturating_sub(cx.now_ms());
            progress(&format!(
                "  keeping it broken for {} in all",
                DurationMs::from(time)
            ));
            let failure = async {
                tokio::select! {
                    error = self.audit.keep_following() => error,
                    error = early_return(cx, address, injected_ms) => error,
                }
            };
            let failure = timeout(Duration::from_millis(left_ms), Box::pin(failure));
            let held = guarded(cx, failure).await;
            with_round(cx, |it| it.held_until_ms = Some(cx.now_ms()));
            if let Ok(error) = held? {
                return Err(error.into());
            }
        }
        self.note_agents_away(injected_ms).await
    }

    /// Makes sure that the watch has looked at the agents since the fault.
    async fn note_agents_away(&self, fault_ms: u64) -> Result<(), Halt> {
        let cx = self.cx;
        if !cx.watch.asks {
            return Ok(());
        }
        // A new leader may need a moment to miss an agent.
        let has_found_some = with_round(cx, |it| !it.agents_away.is_empty());
        let since_ms = if has_found_some {
            fault_ms
        } else {
            cx.now_ms()
        };
        let outage = until(|| cx.record.borrow().has_outage(cx.now_ms()));
        let looked = async {
            tokio::select! {
                () = agents::roll_call(cx, since_ms) => {}
                () = outage => {}
            }
        };
        guarded(cx, looked).await
    }

    /// Ends with a healthy quorum that has all its agents, and returns the next step with the
    /// address of its member. That member leads if the fault is meant for the leader, because only
    /// a new leader shows which schedulers are stuck at the broken master.
    async fn get_ready(&mut self, schedule: &Schedule) -> Result<(Step, String), Halt> {
        let (cx, began) = (self.cx, Instant::now());
        let past = Vec::from_iter(cx.record.borrow().rounds.iter().map(|it| it.member));
        let mut has_paused = false;
        while began.elapsed() < cx.settings.deadline {
            let Quorum { leader, voters, .. } = self.healthy().await?;
            let ids = Vec::from_iter(voters.keys().copied());
            let step = schedule.next(&past, &ids, leader);
            let step = step.filter(|it| ids.contains(&it.member));
            let step = step.context("the voters have changed")?;
            let suits = |member: &u64| (*member == step.member) == step.fault.hits_the_leader();
            // Otherwise an earlier election could be mistaken for the effect of the fault.
            let noted = cx.record.borrow().leader();
            if !suits(&leader) {
                let member = ids.into_iter().find(suits);
                self.transfer(member.context("the voters have changed")?)
                    .await?;
            } else if has_paused && noted == leader {
                return Ok((step, voters[&step.member].clone()));
            }
            guarded(cx, Box::pin(self.pause(step))).await??;
            self.resumed().await?;
            has_paused = true;
        }
        Err(anyhow!("the leader keeps changing; see 'caprock cluster events'").into())
    }

    /// Uses the pause before a fault to wait for the agents, and to list the tasks.
    async fn pause(&mut self, step: Step) -> Result<()> {
        let cx = self.cx;
        let attached = async {
            if cx.watch.guards {
                agents::attached(cx).await;
            }
        };
        let pause = sleep(Duration::from_millis(step.pause_ms));
        let ((), (), counted) = tokio::join!(pause, attached, self.audit.count_tasks());
        counted.map(drop)
    }

    async fn healthy(&mut self) -> Result<Quorum, Halt> {
        let (cx, limit) = (self.cx, self.cx.settings.deadline);
        let repaired = cx.record.borrow().rounds.last().map(|it| it.member);
        let recovered = Quorum::recovered(&cx.settings.masters, limit, repaired);
        let quorum = guarded(cx, Box::pin(recovered)).await?;
        let quorum = quorum.map_err(|it| {
            self.blame_master(format!("after {}, {it:#}", DurationMs::from(limit)))
        })?;
        cx.voters.replace(quorum.voters.clone());
        Ok(quorum)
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

    /// Waits for the effect of the fault, which is an election beyond the known ones unless it has
    /// hit a follower, and then until everything works again.
    async fn measure(&self, known_elections: usize) -> Result<(), Halt> {
        let (cx, limit) = (self.cx, self.cx.settings.deadline);
        let is_follower = with_round(cx, |it| it.fault == Fault::BreakFollower);
        let took_effect = until(|| {
            if is_follower {
                return with_round(cx, |it| it.follower_down_ms.is_some());
            }
            cx.record.borrow().elections.len() > known_elections
        });
        let effect = if is_follower { "failure" } else { "election" };
        guarded(cx, timeout(limit, took_effect))
            .await?
            .map_err(|_| {
                anyhow!(
                    "the fault caused no {effect} within {}; check that it stops the master",
                    DurationMs::from(limit)
                )
            })?;
        self.finish_measuring().await
    }

    async fn finish_measuring(&self) -> Result<(), Halt> {
        self.resumed().await?;
        let (mut record, now_ms) = (self.cx.record.borrow_mut(), self.cx.now_ms());
        let number = record.rounds.len();
        record.rounds[number - 1].resumed_ms = Some(now_ms);
        progress(&format!("  {}", RoundReport::new(&record, number, now_ms)));
        Ok(())
    }

    /// Treats each election as a round.
    async fn observe(&mut self, time: Duration) -> Result<(), Halt> {
        let cx = self.cx;
        let end_ms = cx.now_ms() + time.as_millis() as u64;
        if cx.settings.keeps_going {
            cx.persistence.set(Persistence::Until(end_ms));
        }
        guarded(cx, agents::roll_call(cx, 0)).await?;
        let (mut known, mut calm_ms) = (cx.record.borrow().elections.len(), cx.now_ms());
        progress("the probes are running; cause the faults now");
        loop {
            let next = || cx.record.borrow().elections.get(known).copied();
            let arrived = until(|| next().is_some() || cx.now_ms() >= end_ms);
            tokio::select! {
                arrived = guarded(cx, arrived) => arrived?,
                error = self.audit.keep_following() => return Err(error.into()),
            }
            let Some(election) = next() else {
                return self.resumed().await;
            };
            let previous = cx.record.borrow().elections[known - 1].member;
            let ago_ms = election.leaderless_ms.unwrap_or(0) + ELECTION_DELAY_MS;
            let begin_ms = election.at_ms.saturating_sub(ago_ms).max(calm_ms);
            begin(cx, Round::new(Fault::Observed, previous, begin_ms));
            self.measure(known).await?;
            (known, calm_ms) = (cx.record.borrow().elections.len(), cx.now_ms());
            self.note_agents_away(election.at_ms).await?;
            with_round(cx, |it| it.is_in_effect = false);
        }
    }
}

fn begin(cx: &Context, round: Round) {
    let rounds = &mut cx.record.borrow_mut().rounds;
    progress(&format!("round {}: {}", rounds.len() + 1, round.title()));
    rounds.push(round);
}

fn with_round<T>(cx: &Context, use_it: impl FnOnce(&mut Round) -> T) -> T {
    let mut record = cx.record.borrow_mut();
    use_it(record.rounds.last_mut().expect("a round has begun"))
}

/// Waits until a master that should stay broken works, so that the planned timeouts do not expire.
async fn early_return(cx: &Context, address: &str, injected_ms: u64) -> anyhow::Error {
    // A deposed leader may need a moment to notice.
    while quorum::is_ready(&cx.settings.masters, address).await
        && cx.now_ms() < injected_ms + cx.settings.max_gap.as_millis() as u64
    {
        sleep(WITNESS_POLL).await;
    }
    while !quorum::is_ready(&cx.settings.masters, address).await {
        sleep(5 * WITNESS_POLL).await;
    }
    anyhow!(
        "{address} is ready {} after the fault, before --fault-duration has passed; check \
         whether something restarts it, such as systemd",
        DurationMs((cx.now_ms() - injected_ms).cast_signed()).rounded()
    )
}

/// Asks a master until the fault has hit it, which may take a command a while. It notes when a
/// follower goes down, or the last election timeout of a leader. It never returns.
async fn witness(cx: &Context, step: Step, address: &str, known_elections: usize) {
    if step.fault == Fault::BreakFollower {
        while quorum::is_ready(&cx.settings.masters, address).await {
            sleep(WITNESS_POLL).await;
        }
        with_round(cx, |it| it.follower_down_ms = Some(cx.now_ms()));
    }
    let leads = || cx.record.borrow().elections.len() == known_elections;
    while step.fault == Fault::Break && leads() {
        sleep(WITNESS_POLL).await;
        if let Some(ms) = quorum::election_timeout_ms(address).await
            && leads()
        {
            with_round(cx, |it| it.election_timeout_ms = Some(ms));
        }
    }
    std::future::pending::<()>().await;
}
