//! One run: starts the cluster and workload, injects faults, waits until idle, and records the
//! final state.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::Instant;

use crate::executor::Start;
use crate::history::{Fact, History, What};
use crate::settings::{Profile, Settings};
use crate::work::{Work, placements, sets};
use crate::world::World;
use crate::{nemesis, operator, upgrade, wide_area};

const PROGRESS: Duration = Duration::from_secs(10);
/// The time within which a healthy cluster starts, even on a busy machine.
const START: Duration = Duration::from_secs(120);
const DIGEST: Duration = Duration::from_secs(30);
/// Log text that a healthy process never writes.
const BAD_WORDS: [&str; 3] = ["panicked at", "members differ", "corrupt"];

/// Performs a run, and leaves its history in the directory.
pub async fn run(settings: Settings) -> Result<()> {
    let dir = settings.dir.clone();
    std::fs::create_dir_all(&dir)?;
    ensure!(
        std::fs::read_dir(&dir)?.next().is_none(),
        "{} is not empty; each run has a directory of its own",
        dir.display()
    );
    let history = History::create(&dir)?;
    let what = What::Run {
        settings: serde_json::to_value(&settings)?,
    };
    history.note("run", what);
    if settings.profile == Profile::Operator {
        let result = Box::pin(operator::run(&settings, history.clone())).await;
        history.close()?;
        return result;
    }
    let world = World::start(settings, history.clone()).await?;
    let result = tokio::select! {
        result = work(&world) => result,
        stopped = interrupted() => stopped,
    };
    let ended = world.shut_down().await;
    note_files(&world)?;
    history.close()?;
    result.and(ended)
}

/// Waits for SIGINT or SIGTERM, after which all started processes are stopped.
pub async fn interrupted() -> Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut term = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = term.recv() => {}
        pressed = tokio::signal::ctrl_c() => pressed?,
    }
    anyhow::bail!("interrupted")
}

async fn work(world: &Arc<World>) -> Result<()> {
    let whole = world.is_whole(START).await;
    whole.context("the cluster did not start")?;
    for kind in &world.settings.nemeses {
        if let Some(why) = kind.missing(world) {
            eprintln!("skipping {}: {why}", kind.name());
            let event = "missing".to_owned();
            let detail = format!("{}: {why}", kind.name());
            let what = What::Process {
                event,
                pid: 0,
                detail,
            };
            world.history.note("nemesis", what);
        }
    }
    if world.settings.profile == Profile::WideArea {
        let bytes = wide_area::prepare(world, world.settings.state_megabytes).await?;
        world.state_bytes.get_or_init(|| bytes);
        let whole = world.is_whole(START).await;
        whole.context("the cluster did not survive the separation of its zones")?;
    }
    Work::start(world).await?;
    let work = world.work.get().context("the workload has just started")?;
    // Let some tasks start before injecting faults.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let started = Instant::now();
    let until = started + Duration::from_secs(world.settings.seconds);
    let mut random = StdRng::seed_from_u64(world.settings.seed);
    let progress = tokio::spawn(progress(Arc::clone(world), started));
    let injected = match &world.settings.upgrade_to {
        Some(program) => upgrade::run(world, program).await,
        None => nemesis::run(world, &mut random, until).await,
    };
    world.heal()?;
    injected?;
    work.finish(world).await?;
    progress.abort();
    note_alive(world)?;
    placements::note(world).await;
    work.last_questions(&world.history).await;
    if let Some(python) = &work.python {
        python.finish(world).await;
    }
    let shed = work.schedulers.iter().map(|s| s.shed()).sum();
    let what = "launches shed".to_owned();
    world.history.fact("run", Fact::Count { what, count: shed });
    note_digests(world).await;
    sets::note_elements(world).await;
    Ok(())
}

async fn progress(world: Arc<World>, started: Instant) {
    let mut last = 0;
    loop {
        tokio::time::sleep(PROGRESS).await;
        let (calls, _) = world.history.calls();
        let Some(work) = world.work.get() else {
            continue;
        };
        let ended: u64 = work.schedulers.iter().map(|s| s.ended()).sum();
        let open: usize = work.schedulers.iter().map(|s| s.running()).sum();
        let rate = (calls - last) as f64 / PROGRESS.as_secs_f64();
        last = calls;
        let leader = world.leader().unwrap_or_else(|| "nobody".to_owned());
        // An upgrade takes as long as its steps.
        let total = match world.settings.upgrade_to {
            Some(_) => String::new(),
            None => format!(" of {}", world.settings.seconds),
        };
        eprintln!(
            "{:>5} s{total}: {} faults, {calls} calls ({rate:.0}/s), {ended} terminal tasks, \
             {open} open, {leader} leads",
            started.elapsed().as_secs(),
            world.faults(),
        );
    }
}

/// Records whether the long-lived tasks are still the processes that were started.
fn note_alive(world: &World) -> Result<()> {
    let commands = world.settings.dir.join("starts/commands.txt");
    let text = if commands.exists() {
        std::fs::read_to_string(commands)?
    } else {
        String::new()
    };
    let starts = text.lines().filter_map(|line| line.split_once(' '));
    for (task, pid) in starts {
        let pid: u32 = pid.parse().unwrap_or(0);
        let process = procfs::process::Process::new(pid.try_into()?);
        let command = process.and_then(|process| process.cmdline());
        let alive = command.is_ok_and(|words| words.first().is_some_and(|word| word == "sleep"));
        let task = task.to_owned();
        world.history.fact("run", Fact::Alive { task, pid, alive });
    }
    Ok(())
}

/// Records the members' digests at one index.
async fn note_digests(world: &World) {
    let started = Instant::now();
    loop {
        let mut digests = Vec::new();
        for slot in world.slots() {
            let Ok(admin) = world.admin() else { break };
            let address = slot.real.to_string();
            if let Ok(digest) = admin.digest(&address).await {
                let text = hex::encode(&digest.digest);
                digests.push((slot.name, digest.applied_index, text));
            }
        }
        let complete = digests.len() == world.settings.masters;
        let same = digests.windows(2).all(|w| w[0].1 == w[1].1);
        if complete && same || started.elapsed() > DIGEST {
            for (name, index, digest) in digests {
                world.history.fact(&name, Fact::Digest { index, digest });
            }
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Records what executors and tasks have written to their files, and what the logs contain.
fn note_files(world: &World) -> Result<()> {
    let dir = &world.settings.dir;
    let starts = dir.join("starts");
    if starts.exists() {
        for entry in std::fs::read_dir(&starts)? {
            let path = entry?.path();
            let text = std::fs::read_to_string(&path)?;
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name == "commands.txt" {
                note_commands(world, &text);
            } else {
                note_starts(world, &text);
            }
        }
    }
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_none_or(|e| e != "log") {
            continue;
        }
        let text = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let bad = text
            .lines()
            .filter(|l| BAD_WORDS.iter().any(|w| l.contains(w)));
        for line in bad.take(10) {
            let line = line.to_owned();
            world.history.fact(&name, Fact::LogLine { line });
        }
    }
    Ok(())
}

fn note_starts(world: &World, text: &str) {
    for line in text.lines() {
        // The last line of a killed executor may be truncated. Its task then has no recorded start,
        // which the checker detects.
        if let Ok(Start { task, pid, at }) = serde_json::from_str(line) {
            world
                .history
                .fact("executor", Fact::Start { task, pid, at });
        }
    }
}

fn note_commands(world: &World, text: &str) {
    for line in text.lines() {
        if let Some((task, pid)) = line.split_once(' ') {
            let (task, pid) = (task.to_owned(), pid.parse().unwrap_or(0));
            world
                .history
                .fact("command", Fact::Start { task, pid, at: 0 });
        }
    }
}
