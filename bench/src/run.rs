//! Runs the benchmark: starts the cluster, repeatedly injects faults into the leader, and verifies
//! all tasks in between.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::oneshot;

use crate::cluster::Cluster;
use crate::framework::{self, AuditResult, Handle, Order, Plan};
use crate::port::Port;
use crate::report::{Counts, Report, Round};
use crate::start::{self, Start};
use crate::steps::{self, Steps};
use crate::threads::Threads;
use crate::watch::Marks;
use crate::world::World;
use crate::{Fault, Options, agent, task, writes};

const POLL: Duration = Duration::from_millis(5);
/// CPUs that the first role is guaranteed, as a share of all.
const GUARANTEE: f64 = 0.1;
const CPUS_PER_AGENT: f64 = 8.0;
/// The file descriptors that this process needs apart from the agents' sessions.
const FILES_SPARE: u64 = 750;
/// The number of declined offers that still counts as idle, because occasional launches move a few.
const IDLE_DECLINES: u64 = 200;
/// The period in which declined offers are counted.
const QUIET: Duration = Duration::from_secs(5);
/// The interval between progress messages during a slow start.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Bench {
    pub(crate) options: Options,
    // These fields come before the cluster so that they are dropped, and so stopped, first.
    frameworks: Vec<Handle>,
    agents: Threads,
    /// The runtimes of the sessions with each master.
    sessions: Vec<Threads>,
    pub(crate) cluster: Cluster,
    pub(crate) world: Arc<World>,
    began: Instant,
    start: Start,
    rounds: Vec<Round>,
}

/// Runs the whole benchmark on this machine. Call it inside a tokio runtime.
///
/// # Errors
/// Fails if the options are invalid, or the cluster does not start or recover.
pub async fn run(options: Options) -> Result<Report> {
    let isolates = options.faults.contains(&Fault::Isolate);
    let mut bench = Bench::start(options, isolates).await?;
    for number in 1..=bench.options.kills {
        let fault = bench.options.faults[(number - 1) % bench.options.faults.len()];
        bench.round(number, fault).await?;
    }
    bench.finish().await
}

/// Raises the open file limit, because each agent has a session with each master. The masters
/// inherit the limit.
fn allow_open_files(options: &Options) -> Result<()> {
    let connections = options.agents.div_ceil(options.agents_per_connection);
    let wanted = (connections * options.masters) as u64 + FILES_SPARE;
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= wanted) {
        return Ok(());
    }
    // Only root may raise the hard limit.
    limit.maximum = limit.maximum.map(|most| most.max(wanted));
    limit.current = Some(wanted);
    setrlimit(Resource::Nofile, limit).with_context(|| {
        let agents = options.agents;
        format!(
            "{agents} agents need {wanted} open files; raise the limit with ulimit -Hn, or \
             use --agents-per-connection"
        )
    })
}

impl Bench {
    /// Starts the masters and the agents. With `proxies`, the links between masters can be
    /// disturbed.
    pub(crate) async fn without_load(options: Options, proxies: bool) -> Result<Self> {
        options.validate()?;
        allow_open_files(&options)?;
        let began = Instant::now();
        let say = options.progress;
        let masters = options.masters;
        let cluster = Box::pin(Cluster::start(&options, proxies)).await?;
        let certificates = cluster.agent_certificates(&options).await?;
        let world = Arc::new(World::new(options.agents, options.frameworks, say));
        let mut bench = Self {
            options,
            frameworks: Vec::new(),
            agents: Threads::start()?,
            sessions: (0..masters)
                .map(|_| Threads::start())
                .collect::<Result<_, _>>()?,
            cluster,
            world,
            began,
            start: Start::default(),
            rounds: Vec::new(),
        };
        let addresses = bench.cluster.addresses.iter().cloned();
        let runtimes = bench.sessions.iter().map(|it| it.handle.clone());
        let ports = addresses.map(Port::new).map(Arc::new);
        let masters: Vec<_> = ports.zip(runtimes).collect();
        let first = Instant::now();
        let numbers: Vec<usize> = (0..bench.options.agents).collect();
        let groups = numbers.chunks(bench.options.agents_per_connection);
        for (numbers, tls) in groups.zip(certificates.iter().cycle()) {
            let _entered = bench.agents.handle.enter();
            agent::spawn(numbers, &masters, tls, &bench.world)?;
        }
        bench.wait_until_attached().await?;
        bench.start.attach_seconds = first.elapsed().as_secs_f64();
        Ok(bench)
    }

    /// Starts the cluster and its frameworks.
    pub(crate) async fn start(options: Options, proxies: bool) -> Result<Self> {
        let mut bench = Self::without_load(options, proxies).await?;
        bench.set_quotas().await?;
        bench.start_frameworks().await?;
        bench.wait_until_running().await?;
        bench.audit().await?;
        bench.wait_until_answered().await?;
        let counts = &bench.world.counts;
        bench.start.calls_failed = counts.calls_failed.load(Ordering::Relaxed);
        bench.start.reconnects = counts.sessions_broken.load(Ordering::Relaxed);
        bench.say(&format!(
            "filled, with {} failed calls and {} broken sessions",
            bench.start.calls_failed, bench.start.reconnects
        ));
        let mut span = start::SPAN;
        if bench.options.rests {
            bench.wait_until_idle().await?;
            span = start::IDLE_SPAN;
        }
        let leader = bench.cluster.leader().await?;
        bench
            .start
            .watch(&bench.cluster.masters, leader, span)
            .await?;
        let idle = bench.start;
        bench.say(&format!(
            "leader {:.0} MB, follower {:.0} MB, CPU of the masters {:.1} %",
            idle.leader_mb, idle.follower_mb, idle.cpu_percent
        ));
        if bench.options.rests {
            let (cluster, timeout) = (&bench.cluster, bench.options.timeout);
            let p99 = writes::p99_ms(&cluster.addresses[leader], &cluster.admin, timeout);
            let [outside, during] = Box::pin(p99).await?;
            bench.start.write_p99_ms = Some([outside, during]);
            bench.say(&format!(
                "write p99 {outside:.1} ms, during a snapshot {during:.1} ms"
            ));
        }
        Ok(bench)
    }

    pub(crate) fn say(&self, text: &str) {
        let seconds = self.began.elapsed().as_secs_f64();
        (self.options.progress)(&format!("{seconds:7.1}s  {text}"));
    }

    /// Polls a condition until the run's timeout, which restarts whenever there is progress.
    pub(crate) async fn wait(
        &self,
        what: &str,
        goal: usize,
        have: impl Fn() -> usize,
    ) -> Result<()> {
        let (mut moved, mut reported) = (Instant::now(), Instant::now());
        let mut most = 0;
        loop {
            let now = have();
            if now >= goal {
                return Ok(());
            }
            // Short tasks keep changing the number of running tasks, which is not progress.
            if now > most {
                (most, moved) = (now, Instant::now());
            }
            if reported.elapsed() >= PROGRESS_INTERVAL {
                self.say(&format!("{now} of {goal} {what}"));
                reported = Instant::now();
            }
            let stuck = moved.elapsed() >= self.options.timeout;
            anyhow::ensure!(!stuck, "only {now} of {goal} {what}");
            tokio::time::sleep(POLL).await;
        }
    }

    pub(crate) async fn wait_until_attached(&self) -> Result<()> {
        let agents = self.options.agents;
        let watch = &self.world.watch;
        let sessions = agents * self.options.masters;
        self.wait("sessions are open", sessions, || watch.sessions())
            .await?;
        self.wait("agents are attached", agents, || watch.attached_now())
            .await
    }

    /// Sets a guarantee for the first role and a limit for the last, as an operator would.
    async fn set_quotas(&self) -> Result<()> {
        let all = CPUS_PER_AGENT * self.options.agents as f64;
        self.cluster
            .set_quota(&role(0), (all * GUARANTEE).floor(), 0.0)
            .await?;
        let last = self.options.frameworks - 1;
        if last > 0 {
            // Twice the role's usage gives a limit that is in force but never reached.
            let tasks = self.options.tasks / self.options.frameworks + 1;
            let limit = (tasks as f64 * task::CPUS * 2.0).ceil() + CPUS_PER_AGENT;
            self.cluster.set_quota(&role(last), 0.0, limit).await?;
        }
        Ok(())
    }

    async fn start_frameworks(&mut self) -> Result<()> {
        let count = self.options.frameworks;
        for number in 0..count {
            let gateways = match self.options.behind_follower {
                true => &self.cluster.addresses[..1],
                false => &self.cluster.gateway_addresses[..],
            };
            let gateway = gateways[number % gateways.len()].clone();
            let share = self.options.tasks / count;
            let plan = Plan {
                number,
                frameworks: count,
                role: role(number),
                steady: share + usize::from(number < self.options.tasks % count),
                launches_per_second: self.options.launches_per_second / count as f64,
                load_task: self.options.load_task,
                rests: self.options.rests,
                timeout: self.options.timeout,
            };
            let world = Arc::clone(&self.world);
            let handle = framework::start(&gateway, plan, world).await;
            let handle = handle.with_context(|| format!("framework {number} cannot start"))?;
            self.frameworks.push(handle);
        }
        Ok(())
    }

    async fn wait_until_running(&self) -> Result<()> {
        let ledger = &self.world.ledger;
        self.wait("tasks run", self.options.tasks, || ledger.running())
            .await
    }

    /// Waits for the calls of the thousands of newly started tasks, so that they do not distort the
    /// first fault.
    async fn wait_until_answered(&self) -> Result<()> {
        let counts = &self.world.counts;
        let number = |count: &AtomicU64| count.load(Ordering::Relaxed) as usize;
        let due = number(&counts.calls_due);
        self.wait("calls are answered", due, || number(&counts.calls_done))
            .await
    }

    /// Waits until the frameworks have declined all unneeded offers with long filters.
    async fn wait_until_idle(&self) -> Result<()> {
        let declined = || self.world.counts.declined.load(Ordering::Relaxed);
        let began = Instant::now();
        // Each framework must decline an offer from every agent, and under a quota limit it
        // receives those offers only in batches.
        let timeout = self.options.timeout * (2 + self.options.agents / 10_000) as u32;
        loop {
            self.say("waiting for offers to settle");
            let before = declined();
            tokio::time::sleep(QUIET).await;
            if declined() - before <= IDLE_DECLINES {
                return Ok(());
            }
            anyhow::ensure!(
                began.elapsed() < timeout,
                "timed out waiting for offers to settle"
            );
        }
    }

    async fn round(&mut self, number: usize, fault: Fault) -> Result<()> {
        if self.options.behind_follower && self.cluster.leader().await? == 0 {
            self.cluster.admin.transfer_leader(None).await?;
        }
        self.wait_until_attached().await?;
        self.cluster.prepare_for(fault);
        tokio::time::sleep(self.options.settle).await;
        let leader = self.cluster.leader().await?;
        // When the leader dies, each real agent closes one session on its own machine. Here,
        // closing thousands would take the CPUs from the next leader, and queue before its first
        // order. The agents therefore notice the death only after the first launch.
        let unaware = match fault {
            Fault::Kill => Some(self.sessions[leader].suspend().await),
            Fault::Stop | Fault::Pause | Fault::Isolate => None,
        };
        let at = self.began.elapsed();
        self.world.watch.begin(Instant::now());
        let by_the_clock = SystemTime::now();
        self.cluster.harm(leader, fault)?;
        let harmed = Instant::now();
        for framework in &self.frameworks {
            self.tell(framework, Order::Launch)?;
        }
        if fault == Fault::Isolate {
            // The old leader may respond until its lease expires, but only its successor is
            // measured.
            self.wait_for_marks(|marks| marks.leader.is_none().then_some("a new leader"))
                .await;
        }
        for framework in &self.frameworks {
            self.tell(framework, Order::Probe)?;
        }
        if let Some(_unaware) = unaware {
            self.wait_for_marks(|marks| marks.launch.is_none().then_some("a launch"))
                .await;
        }
        let missing = self.wait_for_marks(Marks::missing).await;
        if let Some(missing) = missing {
            let text = format!(
                "round {number} ({}) timed out waiting for {missing}",
                fault.name()
            );
            self.world.note(text);
        }
        // Any later election is not caused by this fault.
        let marks = self.world.watch.marks();
        let steps = match fault {
            Fault::Kill => steps::read(&self.cluster.logs(), by_the_clock),
            Fault::Stop | Fault::Pause | Fault::Isolate => Steps::default(),
        };
        let away = match fault {
            Fault::Kill | Fault::Stop => Duration::ZERO,
            Fault::Pause | Fault::Isolate => self.options.away,
        };
        tokio::time::sleep(away.saturating_sub(harmed.elapsed())).await;
        self.cluster.heal(leader, fault).await?;
        self.cluster.wait_until_whole().await?;
        self.wait_until_attached().await?;
        let audit = self.audit().await?;
        let later = self.world.watch.marks();
        let marks = Marks {
            every_offer: later.every_offer,
            every_agent: later.every_agent,
            ..marks
        };
        let round = Round::new(number, fault, at, &marks, steps, missing.is_none());
        self.say(&round.line(self.options.kills, audit.not_started));
        self.rounds.push(round);
        Ok(())
    }

    /// Waits for all measured events, and returns the one that timed out, if any.
    async fn wait_for_marks(
        &self,
        missing: impl Fn(&Marks) -> Option<&'static str>,
    ) -> Option<&'static str> {
        let began = Instant::now();
        loop {
            let missing = missing(&self.world.watch.marks())?;
            if began.elapsed() >= self.options.timeout {
                return Some(missing);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Has every framework reconcile all its tasks, and sums the results.
    async fn audit(&self) -> Result<AuditResult> {
        let mut answers = Vec::new();
        for framework in &self.frameworks {
            let (reply, answer) = oneshot::channel();
            self.tell(framework, Order::Audit(reply))?;
            answers.push(answer);
        }
        let mut sum = AuditResult::default();
        for answer in answers {
            let answer = answer.await.context("a framework exited unexpectedly")?;
            sum.short_open += answer.short_open;
            sum.not_started += answer.not_started;
        }
        Ok(sum)
    }

    fn tell(&self, framework: &Handle, order: Order) -> Result<()> {
        let sent = framework.orders.send(order);
        sent.ok().context("a framework exited unexpectedly")
    }

    /// Waits for the short tasks to finish, reconciles everything and builds the report.
    pub(crate) async fn finish(mut self) -> Result<Report> {
        for framework in &self.frameworks {
            self.tell(framework, Order::StopLaunching)?;
        }
        let began = Instant::now();
        loop {
            tokio::time::sleep(self.options.load_task / 4).await;
            let audit = self.audit().await?;
            if audit.short_open + audit.not_started == 0 {
                break;
            }
            if began.elapsed() > self.options.timeout {
                let text = format!(
                    "{} short tasks have not finished, {} tasks have not started",
                    audit.short_open, audit.not_started
                );
                self.world.note(text);
                break;
            }
        }
        self.say("done");
        self.frameworks.clear();
        let world = &self.world;
        let number = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counts = Counts {
            lost: world.ledger.lost() as u64,
            doubled: world.ledger.doubled() as u64,
            streams_broken: number(&world.counts.streams_broken),
            calls_failed: number(&world.counts.calls_failed),
            rounds_incomplete: self.rounds.iter().filter(|r| !r.complete).count() as u64,
            launches_refused: number(&world.counts.refused),
            stale_answers: number(&world.counts.stale_answers),
            tasks_accepted: number(&world.counts.accepted),
            short_tasks_finished: number(&world.counts.finished),
        };
        let took = self.began.elapsed();
        Ok(Report::new(
            self.options,
            self.start,
            self.rounds,
            counts,
            world.take_notes(),
            took,
        ))
    }
}

fn role(framework: usize) -> String {
    format!("team-{framework}")
}
