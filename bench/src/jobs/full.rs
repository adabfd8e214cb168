//! Measures one cluster when it is empty, and then when it is full and its queue has each length.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::SAMPLES;
use super::workload::{JOBS_PER_AGENT, Workload, small_job};
use crate::cli::ScaleFlags;
use crate::figures::{Figures, Times};
use crate::run::Bench;
use crate::{Fault, Options};

/// Half of the consoles show the overview, and the others the jobs.
const PAGES: [&[&str]; 2] = [&["/console/overview", "/status"], &["/console/jobs"]];
const CONSOLE_INTERVAL: Duration = Duration::from_secs(2);
/// How long the leader's CPU time is sampled. One periodic digest would dominate a short span.
const IDLE_SPAN: Duration = Duration::from_secs(30);

/// Returns the figures of each stage, with their ratios to those of the stage before.
pub async fn measure(options: Options, flags: &ScaleFlags) -> Result<Figures> {
    ensure!(
        flags.queued.is_sorted(),
        "--queued must be in ascending order"
    );
    let mut figures = Figures::default();
    for &agents in &flags.agents {
        ensure!(
            agents >= flags.services.max(SAMPLES + 2 * flags.kills),
            "{agents} agents are too few for the services and the timed jobs: raise --agents, or \
             lower --services"
        );
        let mut options = Options {
            agents,
            tasks: 1,
            frameworks: 1,
            ..options.clone()
        };
        let longest = flags.queued.last().copied().unwrap_or_default();
        let jobs = (longest + agents * JOBS_PER_AGENT + 2 * flags.services).max(10_000);
        let limits = ["jobs", "tasks"].map(|it| format!("--max-queued-{it}={jobs}"));
        options.master_flags.extend(limits);
        let mut bench = Bench::without_load(options, false).await?;
        figures.append(Box::pin(bench.measure_stages(flags)).await?);
        ensure!(
            bench.world.ledger.doubled() == 0,
            "a task was started twice"
        );
    }
    Ok(figures)
}

impl Bench {
    async fn measure_stages(&mut self, flags: &ScaleFlags) -> Result<Figures> {
        let (mut figures, mut workload) = (Figures::default(), Workload::new(flags.teams));
        let agents = self.options.agents;
        self.add_teams(flags.teams).await?;
        // The first job also makes the job runner subscribe.
        self.run_small_job().await?;
        let (mut before, mut label) = (self.measure_stage(flags).await?, "empty".to_owned());
        for it in &before.0 {
            figures.push(
                format!("{agents} agents, empty: {}", it.what),
                it.value,
                it.unit,
            );
        }
        self.add_services(flags).await?;
        self.add_history(&mut workload, flags.history).await?;
        for queued in &flags.queued {
            self.fill_queue(&mut workload, *queued).await?;
            let stage = self.measure_stage(flags).await?;
            for (it, earlier) in stage.0.iter().zip(&before.0) {
                let what = format!("{agents} agents, {queued} queued: {}", it.what);
                figures.push(what, it.value, it.unit);
                if earlier.value > 0.0 {
                    figures.push(format!("  against {label}"), it.value / earlier.value, "x");
                }
            }
            (before, label) = (stage, format!("{queued} queued"));
        }
        Ok(figures)
    }

    async fn measure_stage(&mut self, flags: &ScaleFlags) -> Result<Figures> {
        let mut figures = Figures::default();
        let leader = self.cluster.leader().await?;
        let used = self.cluster.masters[leader].usage()?.cpu_seconds;
        sleep(IDLE_SPAN).await;
        let used = self.cluster.masters[leader].usage()?.cpu_seconds - used;
        figures.push(
            "CPU of the idle leader",
            used / IDLE_SPAN.as_secs_f64() * 100.0,
            "%",
        );

        let _consoles = self.open_consoles(flags.consoles)?;
        figures.append(self.time_requests(flags.teams).await?);
        let follower = (leader + 1) % self.options.masters;
        for (what, master) in [("the leader", leader), ("a follower", follower)] {
            let resident = self.cluster.masters[master].usage()?.resident_mb;
            figures.push(format!("memory of {what}"), resident, "MB");
        }
        for (name, fault) in [("silence", Fault::Pause), ("kill", Fault::Kill)] {
            let mut times = Times::default();
            for _ in 0..flags.kills {
                let took = self.time_failover(fault).await?;
                self.say(&format!("a job started {took:.1?} after the {name}"));
                times.record(took);
            }
            if flags.kills > 0 {
                let what = format!("{name} to the first started job");
                figures.push(what, times.at(50), "ms");
            }
        }
        self.say(&format!("measured\n{figures}"));
        Ok(figures)
    }

    /// Returns the median time of each kind of request. Every stage submits the same jobs.
    async fn time_requests(&self, teams: usize) -> Result<Figures> {
        let (operator, mut workload) = (self.cluster.operator()?, Workload::new(teams));
        let [mut submit, mut show, mut cancel, mut start] = <[Times; 4]>::default();
        let pause = self.options.settle / 8;
        for _ in 0..SAMPLES {
            let id = timed(&mut submit, pause, self.submit(&[workload.job()])).await?;
            timed(&mut show, pause, operator.get_path(&format!("/jobs/{id}"))).await?;
            timed(&mut cancel, pause, self.cancel(id)).await?;
            timed(&mut start, pause, self.run_small_job()).await?;
        }
        let mut figures = Figures::default();
        figures.push("submission", submit.at(50), "ms");
        figures.push("submission to start", start.at(50), "ms");
        figures.push("status of a job", show.at(50), "ms");
        figures.push("cancellation", cancel.at(50), "ms");
        for path in [
            "/status",
            "/console/jobs",
            "/jobs",
            "/services?format=traefik",
        ] {
            let mut times = Times::default();
            for _ in 0..3 {
                timed(&mut times, pause, operator.get_path(path)).await?;
            }
            figures.push(format!("GET {path}"), times.at(50), "ms");
        }
        Ok(figures)
    }

    async fn time_failover(&mut self, fault: Fault) -> Result<Duration> {
        sleep(3 * self.options.settle).await;
        let leader = self.cluster.leader().await?;
        let began = Instant::now();
        self.cluster.harm(leader, fault)?;
        self.run_small_job().await?;
        let took = began.elapsed();
        self.cluster.heal(leader, fault).await?;
        self.cluster.wait_until_whole().await?;
        self.wait_until_attached().await?;
        Ok(took)
    }

    /// Submits a job, and waits until its own task has started.
    async fn run_small_job(&self) -> Result<()> {
        let id = self.submit(&[small_job("timed")]).await?;
        let (task, deadline) = (
            format!("timed.{id}.0.1"),
            Instant::now() + self.options.timeout,
        );
        while self.world.ledger.life(&task).is_none() {
            ensure!(Instant::now() < deadline, "job {id} has not started");
            sleep(Duration::from_micros(100)).await;
        }
        Ok(())
    }

    /// Polls as open consoles do, until the result is dropped.
    fn open_consoles(&self, count: usize) -> Result<JoinSet<()>> {
        let mut consoles = JoinSet::new();
        for (number, paths) in (0..count).zip(PAGES.into_iter().cycle()) {
            let (operator, say) = (self.cluster.operator()?, self.options.progress);
            consoles.spawn(async move {
                sleep(CONSOLE_INTERVAL.mul_f64(number as f64 / count as f64)).await;
                loop {
                    for path in paths {
                        if let Err(error) = operator.get_path(path).await {
                            say(&format!("warning: a console cannot read {path}: {error}"));
                        }
                    }
                    sleep(CONSOLE_INTERVAL).await;
                }
            });
        }
        Ok(consoles)
    }
}

async fn timed<T>(times: &mut Times, pause: Duration, request: impl Future<Output = T>) -> T {
    sleep(pause).await;
    let began = Instant::now();
    let result = request.await;
    times.record(began.elapsed());
    result
}
