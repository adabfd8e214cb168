//! Runs many seeds, each in its own process.

use std::collections::VecDeque;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, setrlimit};

/// The interval between polls of the processes.
const POLL: Duration = Duration::from_millis(20);

/// The parameters of a batch.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The path of this binary.
    pub program: PathBuf,
    /// Additional arguments for each process.
    pub arguments: Vec<String>,
    /// The first seed.
    pub from: u64,
    /// The number of seeds.
    pub seeds: u64,
    /// The number of concurrent processes.
    pub jobs: usize,
    /// Whether to stop at the first failure.
    pub stop_at_failure: bool,
}

/// The results of a batch.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Seeds that ran.
    pub run: u64,
    /// Seeds that failed, and how.
    pub failures: Vec<(u64, String)>,
    /// The elapsed wall-clock time.
    pub took: Duration,
}

struct Running {
    seed: u64,
    child: Child,
    started: Instant,
}

impl Batch {
    /// Runs all seeds, and passes `report` a line for each as it finishes.
    pub fn run(&self, report: &mut dyn FnMut(&str)) -> std::io::Result<Summary> {
        let start = Instant::now();
        let mut waiting: VecDeque<u64> = (self.from..self.from + self.seeds).collect();
        let mut running: Vec<Running> = Vec::new();
        let mut summary = Summary::default();
        // Killed processes leave their disks behind, so put all disks in a directory that is
        // deleted here.
        let disks = crate::disks::place()?;
        while !(waiting.is_empty() && running.is_empty()) {
            while running.len() < self.jobs.max(1)
                && let Some(seed) = waiting.pop_front()
            {
                running.push(self.start(seed, disks.path())?);
            }
            let mut going_on = Vec::new();
            for mut process in running {
                let Some(outcome) = process.poll()? else {
                    going_on.push(process);
                    continue;
                };
                summary.run += 1;
                let took = process.started.elapsed().as_secs_f64();
                let seed = process.seed;
                match outcome {
                    Ok(text) => report(&format!("seed {seed}: {text} ({took:.1} s)")),
                    Err(error) => {
                        report(&format!("seed {seed}: FAILED ({took:.1} s): {error}"));
                        summary.failures.push((seed, error.to_string()));
                        if self.stop_at_failure {
                            waiting.clear();
                        }
                    }
                }
            }
            running = going_on;
            std::thread::sleep(POLL);
        }
        summary.failures.sort();
        summary.took = start.elapsed();
        Ok(summary)
    }

    fn start(&self, seed: u64, disks: &Path) -> std::io::Result<Running> {
        let child = Command::new(&self.program)
            .args(&self.arguments)
            .args(["--seed", &seed.to_string()])
            .arg("--disks")
            .arg(disks)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        Ok(Running {
            seed,
            child,
            started: Instant::now(),
        })
    }
}

impl Running {
    /// Returns the process's output line or its failure, or `None` while it is running. The output
    /// is too short to fill the pipe. A hung process kills itself; see `limit_processor_time`.
    fn poll(&mut self) -> std::io::Result<Option<anyhow::Result<String>>> {
        let status = match self.child.try_wait()? {
            Some(status) => status,
            None => return Ok(None),
        };
        let mut text = String::new();
        if let Some(stdout) = &mut self.child.stdout {
            stdout.read_to_string(&mut text)?;
        }
        if status.success() {
            return Ok(Some(Ok(text.trim().to_owned())));
        }
        if let Some(stderr) = &mut self.child.stderr {
            let mut errors = Vec::new();
            stderr.read_to_end(&mut errors)?;
            text.push_str(&String::from_utf8_lossy(&errors));
        }
        let text = text.trim();
        Ok(Some(Err(match status.code() {
            Some(_) => anyhow::anyhow!("{text}"),
            None => anyhow::anyhow!("{status}: {text}"),
        })))
    }
}

/// Kills this process after this much CPU time, because it is then stuck at one instant of virtual
/// time. A wall-clock limit would be unreliable on a busy machine.
pub fn limit_processor_time(limit_s: u64) -> std::io::Result<()> {
    let limit = Rlimit {
        current: Some(limit_s),
        maximum: Some(limit_s),
    };
    Ok(setrlimit(Resource::Cpu, limit)?)
}
