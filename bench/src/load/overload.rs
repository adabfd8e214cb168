//! The launch latency of a well-behaved framework while other clients misbehave, with each master
//! in a memory cgroup. It fails if a master is killed, the leader changes or a call is lost.
//!
//! That framework has an agent to itself, so its latency shows the masters' delay and not the
//! competition for agents.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caprock_tests::misbehave::Misbehaviour;
use caprock_tests::{Cluster, wire};
use clap::Args;
use serde_json::Value;

use crate::bench::{Bench, Kind};
use crate::figures::{Figures, Times};
use crate::latency::{WARM_UP_TASKS, one_task};

/// The pause between two tasks of the well-behaved framework.
const PAUSE: Duration = Duration::from_millis(20);
const QUIET_TASKS: usize = 300;
const ROLE: &str = "measured";

#[derive(Debug, Args)]
pub struct Flags {
    /// How long the clients misbehave
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Memory limit of each master
    #[arg(long, default_value_t = 1024)]
    megabytes: u64,
    /// Misbehaviours to run, such as ReviveFlood,UnreadState; by default all
    #[arg(long, value_delimiter = ',', value_parser = misbehaviour)]
    only: Vec<Misbehaviour>,
    /// Run the measured tasks on the agents that the misbehaving clients use too
    #[arg(long)]
    shared_agents: bool,
}

fn misbehaviour(name: &str) -> Result<Misbehaviour> {
    let mut all = Misbehaviour::ALL.into_iter();
    let found = all.find(|it| format!("{it:?}").eq_ignore_ascii_case(name));
    found.with_context(|| format!("expected one of {:?}", Misbehaviour::ALL))
}

pub async fn measure(flags: Flags) -> Result<Figures> {
    // The cgroups are declared first, because they can be removed only after the masters exit.
    let mut cgroups = Vec::new();
    let mut cluster = Cluster::start(3, 2).await?;
    for number in 0..cluster.masters.len() {
        let cgroup = Cgroup::create(number, flags.megabytes << 20);
        let cgroup = cgroup.context("cannot limit a master's memory; this needs root")?;
        // A master derives its default limits from the memory that it has when it starts.
        let master = &mut cluster.masters[number];
        master.prepare_with(&format!("echo $$ > '{}/cgroup.procs'", cgroup.0.display()));
        cgroups.push(cgroup);
        master.kill();
        master.start_again()?;
        cluster.wait_until_caught_up(number).await;
    }
    let role = (!flags.shared_agents).then_some(ROLE);
    if role.is_some() {
        let all = format!("cpus({ROLE}):8;mem({ROLE}):8192;disk({ROLE}):8192");
        cluster.start_agent(&[&format!("--resources={all};ports({ROLE}):[31000-32000]")])?;
        cluster.wait_for_agents(cluster.agents.len()).await;
    }
    let mut bench = Bench::in_role(cluster, Kind::Custom, role).await?;
    let leader = bench.cluster.masters[bench.cluster.leader().await].address();
    launch(&mut bench, |done| done < WARM_UP_TASKS).await?;
    let quiet = launch(&mut bench, |done| done < QUIET_TASKS).await?;
    let term = term_at(&leader).await?;

    // The clients have their own threads, so that they do not delay the measuring framework.
    let careless = tokio::runtime::Runtime::new()?;
    let is_chosen = |it: &Misbehaviour| flags.only.is_empty() || flags.only.contains(it);
    for misbehaviour in Misbehaviour::ALL.into_iter().filter(is_chosen) {
        careless.spawn(misbehaviour.run(leader.clone()));
    }
    let end = Instant::now() + Duration::from_secs(flags.seconds);
    let loaded = launch(&mut bench, |_| Instant::now() < end).await;
    careless.shutdown_background();

    let mut figures = Figures::default();
    figures.push_times("ACCEPT to RUNNING, quiet", &quiet);
    if let Ok(loaded) = &loaded {
        figures.push_times("ACCEPT to RUNNING, overloaded", loaded);
        let ratio = loaded.at(0.99) / quiet.at(0.99);
        figures.push("p99 overloaded / p99 quiet", ratio, "x");
    }
    let peaks = bench
        .cluster
        .masters
        .iter()
        .filter_map(|it| peak_kb(it.pid()?));
    let peak_mb = peaks.max().unwrap_or(0) as f64 / 1024.0;
    figures.push("peak memory of a master", peak_mb, "MB");
    let verdict = async {
        for master in &mut bench.cluster.masters {
            master.check_runs()?;
        }
        let elections = term_at(&leader).await? - term;
        ensure!(elections == 0.0, "there were {elections} elections");
        loaded?;
        let lost = bench.framework.failures();
        ensure!(lost == 0, "the framework lost {lost} calls or streams");
        anyhow::Ok(())
    };
    verdict
        .await
        .with_context(|| format!("overload harmed the cluster\n{figures}"))?;
    Ok(figures)
}

/// Runs one task after another while `continues` accepts the number of finished ones.
async fn launch(bench: &mut Bench, continues: impl Fn(usize) -> bool) -> Result<Times> {
    let mut times = Times::default();
    for _ in (0..).take_while(|done| continues(*done)) {
        times.record(one_task(bench).await?.0);
        // Leave the other agents to the misbehaving frameworks, which also need offers.
        bench.decline_all();
        tokio::time::sleep(PAUSE).await;
    }
    Ok(times)
}

async fn term_at(address: &str) -> Result<f64> {
    let metrics = wire::get(address, "/metrics/snapshot").await?;
    let metrics: Value = serde_json::from_slice(&metrics.body)?;
    metrics["caprock/log/term"].as_f64().context("no term")
}

fn peak_kb(pid: u32) -> Option<u64> {
    let process = procfs::process::Process::new(pid.try_into().ok()?).ok()?;
    process.status().ok()?.vmhwm
}

/// A memory cgroup without swap, which is removed on drop.
struct Cgroup(PathBuf);

impl Cgroup {
    fn create(number: usize, bytes: u64) -> Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let v1 = own.lines().find_map(|line| line.split_once(":memory:/"));
        let (parent, limit, swap) = match v1 {
            Some((_, own)) => (
                Path::new("/sys/fs/cgroup/memory").join(own),
                "memory.limit_in_bytes",
                "memory.swappiness",
            ),
            // In version 2, a cgroup that has processes cannot have limited children.
            None => ("/sys/fs/cgroup".into(), "memory.max", "memory.swap.max"),
        };
        let path = parent.join(format!("caprock-load-{}-{number}", std::process::id()));
        fs::create_dir(&path).with_context(|| path.display().to_string())?;
        let cgroup = Self(path);
        fs::write(cgroup.0.join(limit), bytes.to_string())?;
        if cgroup.0.join(swap).exists() {
            fs::write(cgroup.0.join(swap), "0")?;
        }
        Ok(cgroup)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // A master's watchdog ends a moment after the master.
        let started = Instant::now();
        while let Err(error) = fs::remove_dir(&self.0) {
            if started.elapsed() > Duration::from_secs(5) {
                return eprintln!("cannot remove {}: {error}", self.0.display());
            }
            std::thread::sleep(PAUSE);
        }
    }
}
