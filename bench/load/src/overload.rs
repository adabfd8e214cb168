//! The launch latency of a well-behaved framework while other clients misbehave, with each master
//! in a memory cgroup. It fails if a master is killed, the leader changes or a call is lost.
//!
//! That framework has an agent to itself, so its latency shows the masters' delay and not the
//! competition for agents.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caprock_bench::cli::TlsFlag;
use caprock_bench::figures::{Figures, Times};
use caprock_bench::real::latency::{WARM_UP_TASKS, one_task};
use caprock_bench::real::{Kind, Testbed};
use caprock_bench::{Cluster, Options};
use caprock_model::units::parse_whole_megabytes;
use caprock_process::durations::duration_or_seconds;
use caprock_tests::misbehave::Misbehaviour;
use clap::Args;

/// The pause between two tasks of the well-behaved framework.
const PAUSE: Duration = Duration::from_millis(20);
const QUIET_TASKS: usize = 300;
const ROLE: &str = "measured";

#[derive(Debug, Args)]
pub struct Flags {
    #[command(flatten)]
    tls: TlsFlag,
    /// How long the clients misbehave
    #[arg(long, default_value = "600", value_parser = duration_or_seconds)]
    #[arg(value_name = "DURATION")]
    seconds: Duration,
    /// Memory limit of each master
    #[arg(long, default_value = "1024", value_parser = parse_whole_megabytes)]
    #[arg(value_name = "SIZE")]
    megabytes: u32,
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

pub async fn measure(flags: Flags, base: Options) -> Result<Figures> {
    let options = flags.tls.to_options(base).sized(3, 2);
    // The cgroups are declared first, because they can be removed only after the masters exit.
    let mut cgroups = Vec::new();
    let mut cluster = Cluster::with_agents(&options).await?;
    for number in 0..cluster.masters.len() {
        let cgroup = Cgroup::create(number, u64::from(flags.megabytes) << 20);
        let cgroup = cgroup.context("cannot limit a master's memory; this needs root")?;
        // A master derives its default limits from the memory that it has when it starts.
        let master = &mut cluster.masters[number];
        let procs = cgroup.0.join("cgroup.procs");
        let enter = format!("echo $$ > '{}' && exec \"$0\" \"$@\"", procs.display());
        master.spec.wrap(&["/bin/sh", "-c", &enter]);
        cgroups.push(cgroup);
        master.kill()?;
        master.start_again()?;
        cluster.wait_until_whole().await?;
    }
    let role = (!flags.shared_agents).then_some(ROLE);
    if role.is_some() {
        let all = format!("cpus({ROLE}):8;mem({ROLE}):8192;disk({ROLE}):8192");
        let all = format!("{all};ports({ROLE}):[31000-32000]");
        cluster.add_agents(1, &all).await?;
    }
    let leader = cluster.leader().await?;
    let leader = cluster.addresses[leader].clone();
    let mut testbed = Testbed::on(cluster, &options, Kind::Custom, role).await?;
    launch(&mut testbed, |done| done < WARM_UP_TASKS).await?;
    let quiet = launch(&mut testbed, |done| done < QUIET_TASKS).await?;
    let term = testbed.cluster.term().await?;

    // The clients have their own threads, so that they do not delay the measuring framework.
    let careless = tokio::runtime::Runtime::new()?;
    let is_chosen = |it: &Misbehaviour| flags.only.is_empty() || flags.only.contains(it);
    for misbehaviour in Misbehaviour::ALL.into_iter().filter(is_chosen) {
        careless.spawn(misbehaviour.run(leader.clone()));
    }
    let end = Instant::now() + flags.seconds;
    let loaded = launch(&mut testbed, |_| Instant::now() < end).await;
    careless.shutdown_background();

    let mut figures = Figures::default();
    figures.push_times("ACCEPT to RUNNING, quiet", &quiet);
    if let Ok(loaded) = &loaded {
        figures.push_times("ACCEPT to RUNNING, overloaded", loaded);
        let ratio = loaded.at(99) / quiet.at(99);
        figures.push("p99 overloaded / p99 quiet", ratio, "x");
    }
    let peaks = testbed
        .cluster
        .masters
        .iter()
        .filter_map(|it| peak_kb(it.pid()?));
    let peak_mb = peaks.max().unwrap_or(0) as f64 / 1024.0;
    figures.push("peak memory of a master", peak_mb, "MB");
    let verdict = async {
        testbed.cluster.check_runs()?;
        let elections = testbed.cluster.term().await?.saturating_sub(term);
        ensure!(elections == 0, "there were {elections} elections");
        loaded?;
        let lost = testbed.framework.failures();
        ensure!(lost == 0, "the framework lost {lost} calls or streams");
        anyhow::Ok(())
    };
    verdict
        .await
        .with_context(|| format!("overload harmed the cluster\n{figures}"))?;
    Ok(figures)
}

/// Runs one task after another while `continues` accepts the number of finished ones.
async fn launch(testbed: &mut Testbed, continues: impl Fn(usize) -> bool) -> Result<Times> {
    let mut times = Times::default();
    for _ in (0..).take_while(|done| continues(*done)) {
        times.record(one_task(testbed).await?.0);
        // Leave the other agents to the misbehaving frameworks, which also need offers.
        testbed.decline_all();
        tokio::time::sleep(PAUSE).await;
    }
    Ok(times)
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
