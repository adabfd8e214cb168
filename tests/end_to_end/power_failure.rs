//! Cuts the power of a master at each step of writing a snapshot and purging the log.
//!
//! Real masters write a snapshot's chunks past the write-ahead log and flush them, which simulated
//! ones do not. Here `strace` stops a real master after each sync, rename and unlink, and a second
//! master starts on a copy of its disk image.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caprock_client::Admin;
use caprock_local_cluster::{Launcher, loopback, wait_for};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::disk_image::DiskImage;
use caprock_tests::process::{Signal, launcher};
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::{Process, eventually, wire};
use serde_json::{Value, json};

/// A question mark skips a call that this architecture lacks.
const CALLS: &str = "fsync,fdatasync,?rename,?renameat,renameat2,?unlink,unlinkat";
/// The default weight of 1 would not be listed.
const FIRST_WEIGHT: u64 = 2;
const SECRETS: usize = 20;
const SECRET_BYTES: usize = 65_000;
/// Together they fill 12 MB of log: enough for a purge, and too little for an automatic snapshot.
const WRITES_PER_SECRET: usize = 9;
/// The master has finished if it makes no step for this long. It decides on a purge twice a second.
const QUIET: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_secs(900);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "script/suites/power-failure runs it, because it needs loop devices and takes minutes"]
async fn acknowledged_writes_survive_a_power_failure_at_each_step_of_a_snapshot() -> Result<()> {
    fail_at_each_step("signal=SIGSTOP").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "script/suites/power-failure runs it, because it needs loop devices"]
async fn power_failure_is_detected_if_syncs_have_no_effect() -> Result<()> {
    // With a return value, `strace` skips the call.
    match fail_at_each_step("signal=SIGSTOP:retval=0").await {
        Ok(Outcome::Skipped) => {}
        Ok(Outcome::Survived) => panic!("no loss was detected"),
        Err(error) if error.is::<Loss>() => println!("as expected, {error:#}"),
        Err(error) => return Err(error),
    }
    Ok(())
}

enum Outcome {
    Skipped,
    Survived,
}

/// The master on a copy does not start, or lacks an acknowledged write.
#[derive(Debug)]
struct Loss(String);

impl std::fmt::Display for Loss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a power failure lost data after this step: {}", self.0)
    }
}

/// `on_sync` is what `strace` does at each sync.
async fn fail_at_each_step(on_sync: &str) -> Result<Outcome> {
    let dir = test_dir()?;
    let disk = match DiskImage::create(dir.path().join("disk")) {
        Ok(disk) => disk,
        Err(error) => {
            caprock_process::prerequisites::skip(&format!(
                "needs root and a loop device: {error:#}"
            ));
            return Ok(Outcome::Skipped);
        }
    };
    let launcher = launcher(dir.path());
    let master = start_master(&launcher, "master", disk.path())?;
    let (address, admin) = (master.address(), Admin::new(master.address().parse()?));
    eventually("a leader", async || {
        set_weight(&address, FIRST_WEIGHT).await
    })
    .await;
    write_secrets(&address, 1).await?;
    admin.save_snapshot(true).await?;
    write_secrets(&address, WRITES_PER_SECRET).await?;
    ensure!(snapshots_written(&master) == 1, "expected one snapshot");

    let mut tracer = Tracer::attach(&launcher, &master, on_sync).await?;
    // The master writes the snapshot even if the request times out while it is stopped.
    tokio::spawn(async move { admin.save_snapshot(true).await.map(drop) });
    let writer = Writer::new(address);
    let (started, mut last_step) = (Instant::now(), Instant::now());
    let (mut steps, mut restored) = (Vec::new(), BTreeSet::new());
    while snapshots_written(&master) < 2 || last_step.elapsed() < QUIET {
        ensure!(started.elapsed() < DEADLINE, "unfinished after {steps:#?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
        if !is_stopped(&master)? {
            continue;
        }
        if let Some(step) = tracer.new_step() {
            let weight = writer.acknowledged.load(Ordering::SeqCst);
            let copy = disk.after_power_failure().await?;
            let name = format!("copy-{}", steps.len());
            let mut again = start_master(&launcher, &name, copy.path())?;
            let snapshot = check_copy(&mut again, weight).await;
            let snapshot = snapshot.with_context(|| Loss(step.clone()))?;
            println!("{step}: snapshot {snapshot} and weight {weight} survive");
            restored.insert(snapshot);
            steps.push(step);
            // Each write causes another step, so that more writes would never end.
            if steps.len() % 4 == 1 {
                writer.write_once();
            }
            last_step = Instant::now();
        }
        master.signal(Signal::CONT);
    }
    ensure!(restored.len() == 2, "restored only {restored:?}");
    for work in [[".blob", "sync"], [".log", "unlink"]] {
        let is_work = |step: &String| work.iter().all(|word| step.contains(word));
        ensure!(steps.iter().any(is_work), "no step has {work:?}");
    }
    let weight = writer.acknowledged.load(Ordering::SeqCst);
    ensure!(
        weight > FIRST_WEIGHT,
        "no write was acknowledged during the snapshot"
    );
    Ok(Outcome::Survived)
}

fn start_master(launcher: &Launcher, name: &str, disk: &Path) -> Result<Process> {
    let port = free_ports(1)?[0];
    let master = launcher.master_in(name, &disk.join("master"), 1, loopback(port));
    Process::launch(master, port)
}

fn snapshots_written(master: &Process) -> usize {
    master.log().matches("a snapshot was written").count()
}

/// Returns whether all threads are stopped, so that none is in the middle of a call.
fn is_stopped(master: &Process) -> Result<bool> {
    let pid = master.pid().context("the master has exited")?;
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        // A thread can exit while the list is read.
        let status = std::fs::read_to_string(thread?.path().join("status"));
        if !status.is_ok_and(|status| status.contains("(tracing stop)")) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Checks that a master has all secrets and at least this weight. Returns its snapshot's index.
async fn check_copy(master: &mut Process, weight: u64) -> Result<u64> {
    let address = master.address();
    let weights = wait_for("the master on the copy", WAIT_TIMEOUT, async || {
        master.check_runs()?;
        Ok(get(&address, "/weights").await.ok())
    });
    let weights = weights.await?;
    let found = weights[0]["weight"].as_f64().unwrap_or(0.0);
    ensure!(found >= weight as f64, "expected {weight}: {weights}");
    let secrets = get(&address, "/secrets").await?.to_string();
    ensure!(secrets.matches("ballast").count() == SECRETS, secrets);
    let status = Admin::new(address.parse()?).status(&address).await?;
    Ok(status.snapshot_index)
}

async fn get(address: &str, path: &str) -> Result<Value> {
    let answer = wire::get(address, path).await?;
    ensure!(answer.status == 200, answer.text());
    Ok(serde_json::from_slice(&answer.body)?)
}

async fn put(address: &str, path: &str, body: &[u8]) -> Result<()> {
    let answer = wire::send(address, &format!("PUT {path}"), &[], body).await?;
    ensure!((200..300).contains(&answer.status), answer.text());
    Ok(())
}

async fn set_weight(address: &str, weight: u64) -> Result<()> {
    let body = json!([{"role": "r", "weight": weight}]).to_string();
    put(address, "/weights", body.as_bytes()).await
}

/// Secrets are stored encrypted, so the database cannot compress them.
async fn write_secrets(address: &str, times: usize) -> Result<()> {
    for number in 0..SECRETS * times {
        let path = format!("/secrets/ballast{}", number % SECRETS);
        let value = format!("{number:06}") + &"x".repeat(SECRET_BYTES - 6);
        put(address, &path, value.as_bytes()).await?;
    }
    Ok(())
}

/// Raises a weight in the background, one write after another.
struct Writer {
    requests: tokio::sync::mpsc::UnboundedSender<()>,
    acknowledged: Arc<AtomicU64>,
}

impl Writer {
    fn new(address: String) -> Self {
        let (requests, mut requested) = tokio::sync::mpsc::unbounded_channel();
        let acknowledged = Arc::new(AtomicU64::new(FIRST_WEIGHT));
        let latest = Arc::clone(&acknowledged);
        tokio::spawn(async move {
            while requested.recv().await.is_some() {
                // A write can time out while the master is stopped. The next one then has the same
                // value, so that the weight never falls.
                let weight = latest.load(Ordering::SeqCst) + 1;
                match set_weight(&address, weight).await {
                    Ok(()) => latest.store(weight, Ordering::SeqCst),
                    Err(error) => println!("weight {weight} was not acknowledged: {error}"),
                }
            }
        });
        Self {
            requests,
            acknowledged,
        }
    }

    fn write_once(&self) {
        self.requests.send(()).expect("the writer runs");
    }
}

/// Stops a master after each of [`CALLS`].
struct Tracer {
    strace: Process,
    seen: usize,
}

impl Tracer {
    async fn attach(launcher: &Launcher, master: &Process, on_sync: &str) -> Result<Self> {
        let mut strace = launcher.process("strace").args([
            format!(
                "--attach={}",
                master.pid().context("the master has exited")?
            ),
            "--follow-forks".to_owned(),
            "--decode-fds=path".to_owned(),
            "--signal=none".to_owned(),
            format!("--trace={CALLS}"),
            format!("--inject={CALLS}:signal=SIGSTOP"),
            format!("--inject=fsync,fdatasync:{on_sync}"),
        ]);
        strace.program = "strace".into();
        let mut strace = Process::launch(strace, 0)?;
        wait_for("strace to attach", WAIT_TIMEOUT, async || {
            strace.check_runs()?;
            Ok(strace.log().contains("attached").then_some(()))
        })
        .await?;
        Ok(Self { strace, seen: 0 })
    }

    /// Returns the calls on the database since the last step, if there are any.
    fn new_step(&mut self) -> Option<String> {
        let log = self.strace.log();
        let calls = log.lines().filter(|line| line.contains("/raft"));
        let new: Vec<&str> = calls.skip(self.seen).collect();
        self.seen += new.len();
        (!new.is_empty()).then(|| new.join("; "))
    }
}
