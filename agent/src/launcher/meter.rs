//! Measures the age, the CPU time and the memory of a container. The launcher does that, because it
//! sees the container from its start to its exit, however often the agent restarts.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use caprock_cgroups::{Cgroup, Kept, Memory};
use caprock_model::exit::Consumption;
use procfs::process::Process;

use super::group::Group;
use crate::container::members;
use crate::container::run_dir::{CONSUMPTION, LaunchInfo, RunDir};

/// The interval between samples is a quarter of the container's age, within these bounds.
const INTERVAL_MIN: Duration = Duration::from_millis(200);
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Without a cgroup, each sample reads all of `/proc`.
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Measures a container. Dropping this records the result in the run directory.
#[derive(Debug)]
pub(super) struct Meter {
    run: RunDir,
    cgroup: Option<Counters>,
    /// Of a container in a Docker engine, the launcher sees only the client, and so only the age.
    sees_processes: bool,
    start: Instant,
    sampler: Option<Sampler>,
}

/// The counters of a container's cgroup.
#[derive(Debug, Clone)]
enum Counters {
    Own(Cgroup),
    /// Earlier commands may have used the cgroup.
    Kept(Arc<Kept>),
}

impl Counters {
    fn of(group: &Group) -> io::Result<Self> {
        match &group.kept {
            Some(kept) => Ok(Self::Kept(Arc::clone(kept))),
            // The resources of an attempt include those of its sidecars, so its consumption does
            // too.
            None => group.outermost().map(Self::Own),
        }
    }

    fn memory(&self) -> io::Result<Option<Memory>> {
        match self {
            Self::Own(cgroup) => cgroup.memory(),
            Self::Kept(kept) => kept.memory(),
        }
    }

    fn cpu_time(&self) -> io::Result<Option<Duration>> {
        match self {
            Self::Own(cgroup) => cgroup.cpu_time(),
            Self::Kept(kept) => kept.cpu_time(),
        }
    }
}

/// Returns what a command has used that exited before the first sample.
pub(super) fn without_samples(age: Duration, memory: Option<Memory>, cpu: Duration) -> Consumption {
    let mut samples = Samples::default();
    samples.add(age, memory, false);
    Consumption {
        ran_ms: age.as_millis().try_into().ok(),
        ..samples.with_cpu(cpu)
    }
}

/// The thread that takes samples until its channel closes.
type Sampler = (mpsc::Sender<()>, JoinHandle<io::Result<Samples>>);

impl Meter {
    /// Starts measuring if the agent has asked for that. After an error the consumption is unknown.
    pub fn start(
        run: &RunDir,
        info: &LaunchInfo,
        group: Option<&Group>,
        start: Instant,
    ) -> Option<Self> {
        if !info.is_measured {
            return None;
        }
        let cgroup = group.map(Counters::of).transpose();
        Some(Self {
            cgroup: cgroup.inspect_err(report).ok()?,
            run: run.clone(),
            sees_processes: run.engine().is_none(),
            start,
            sampler: None,
        })
    }

    /// Starts taking samples of the memory. Without them, only the kernel's peak is known.
    pub fn sample(&mut self) {
        let (cgroup, start) = (self.cgroup.clone(), self.start);
        let (run, sees_processes) = (self.run.clone(), self.sees_processes);
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().name("meter".into());
        let thread = thread
            .spawn(move || take_samples(&run, cgroup.as_ref(), sees_processes, start, &stopped));
        self.sampler = thread.inspect_err(report).ok().map(|it| (stop, it));
    }

    fn record(&mut self) -> io::Result<()> {
        let samples = match self.sampler.take() {
            Some((stop, thread)) => {
                drop(stop);
                let panicked = |_| io::Error::other("the sampling thread has panicked");
                thread.join().map_err(panicked)?
            }
            None => Ok(Samples::default()),
        };
        self.run.record_age(self.start.elapsed())?;
        let mut samples = samples?;
        if !self.sees_processes {
            return Ok(());
        }
        let cgroup = self.cgroup.as_ref();
        let memory = cgroup.map_or(Ok(None), Counters::memory)?;
        samples.add(self.start.elapsed(), memory, false);
        let cpu = cgroup.map_or(Ok(None), Counters::cpu_time)?;
        let cpu = cpu.map_or_else(reaped_cpu_time, Ok)?;
        self.run.write_record(CONSUMPTION, &samples.with_cpu(cpu))
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if let Err(error) = self.record() {
            report(&error);
        }
    }
}

fn report(error: &io::Error) {
    eprintln!("caprock launch: cannot measure CPU time and memory: {error}");
}

fn take_samples(
    run: &RunDir,
    cgroup: Option<&Counters>,
    sees_processes: bool,
    start: Instant,
    stopped: &mpsc::Receiver<()>,
) -> io::Result<Samples> {
    let mut samples = Samples::default();
    let longest = cgroup.map_or(SCAN_INTERVAL_MAX, |_| INTERVAL_MAX);
    let mut interval = INTERVAL_MIN.saturating_sub(start.elapsed());
    while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        // On a full disk the next sample tries again, and the last attempt reports the error.
        let _ = run.record_age(start.elapsed());
        if sees_processes {
            let memory = cgroup.map_or(Ok(None), Counters::memory)?;
            let memory = memory.or_else(|| memory_of_members(run));
            samples.add(start.elapsed(), memory, true);
        }
        interval = (start.elapsed() / 4).clamp(INTERVAL_MIN, longest);
    }
    Ok(samples)
}

/// Returns the CPU time of the processes that the launcher, or one of them, has waited for.
fn reaped_cpu_time() -> io::Result<Duration> {
    let stat = Process::myself().and_then(|process| process.stat());
    let stat = stat.map_err(io::Error::other)?;
    let ticks = u64::try_from(stat.cutime + stat.cstime).unwrap_or_default();
    Ok(Duration::from_millis(
        ticks * 1000 / rustix::param::clock_ticks_per_second(),
    ))
}

/// Returns the current and the highest resident memory of a process, unless it has exited.
pub(super) fn resident_memory(pid: u32) -> Option<(u64, u64)> {
    let status = Process::new(pid.try_into().ok()?).ok()?.status().ok()?;
    Some((status.vmrss? << 10, status.vmhwm? << 10))
}

/// Adds up the resident memory of the container's processes, if it has any.
fn memory_of_members(run: &RunDir) -> Option<Memory> {
    let below = members::of(run, std::process::id());
    let sizes = below.iter().filter_map(|it| resident_memory(it.pid));
    let (held, peak) = sizes.reduce(|sum, one| (sum.0 + one.0, sum.1.max(one.1)))?;
    let (cache, peak) = (0, Some(peak));
    Some(Memory { held, cache, peak })
}

/// The summary of the samples so far.
#[derive(Debug, Default)]
struct Samples {
    /// The container's age at the last sample, and the memory that it held.
    last: (Duration, u64),
    /// The highest value of each field.
    highest: Option<Memory>,
    byte_ms: u128,
}

impl Samples {
    fn add(&mut self, age: Duration, memory: Option<Memory>, is_running: bool) {
        // After the exit the memory is free, so the last interval counts like the one before it.
        let running = memory.filter(|_| is_running);
        let held = running.map_or(self.last.1, |memory| memory.held);
        self.byte_ms += u128::from(held) * age.saturating_sub(self.last.0).as_millis();
        self.last = (age, held);
        if let Some(memory) = memory {
            let before = self.highest.unwrap_or(memory);
            self.highest = Some(Memory {
                held: before.held.max(memory.held),
                cache: before.cache.max(memory.cache),
                peak: before.peak.max(memory.peak),
            });
        }
    }

    fn with_cpu(&self, cpu: Duration) -> Consumption {
        // Samples miss short peaks. The kernel's peak does not, but it includes the file cache,
        // which grows to the limit of any task that reads or writes enough.
        let has_run = self.byte_ms > 0;
        let peak = self.highest.and_then(|highest| {
            let of_kernel = highest.peak.map(|peak| peak.saturating_sub(highest.cache));
            of_kernel.max(has_run.then_some(highest.held))
        });
        Consumption {
            cpu_ms: cpu.as_millis().try_into().ok(),
            peak_mem_bytes: peak,
            mem_mb_ms: peak.and_then(|_| (self.byte_ms >> 20).try_into().ok()),
            ..Consumption::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a sample of held memory, cache and peak each second, and the last one after the exit.
    fn megabytes(series: &[(u64, u64, Option<u64>)]) -> (Option<u64>, Option<u64>) {
        let mut samples = Samples::default();
        for (second, (held, cache, peak)) in (1..).zip(series) {
            let (held, cache, peak) = (held << 20, cache << 20, peak.map(|it| it << 20));
            let memory = Some(Memory { held, cache, peak });
            samples.add(
                Duration::from_secs(second),
                memory,
                second < series.len() as u64,
            );
        }
        let used = samples.with_cpu(Duration::ZERO);
        (used.peak_mem_bytes.map(|it| it >> 20), used.mem_mb_ms)
    }

    #[test]
    fn peak_between_samples_is_found_and_the_file_cache_is_left_out() {
        let spike = [(10, 0, Some(10)), (10, 0, Some(300)), (0, 0, Some(300))];
        assert_eq!(megabytes(&spike), (Some(300), Some(30_000)));
        let copy = [
            (10, 500, Some(510)),
            (20, 1000, Some(1020)),
            (0, 0, Some(1020)),
        ];
        assert_eq!(megabytes(&copy), (Some(20), Some(50_000)));
    }

    #[test]
    fn memory_is_unknown_without_a_sample_or_a_peak_from_the_kernel() {
        assert_eq!(megabytes(&[]), (None, None));
        assert_eq!(megabytes(&[(0, 5, None)]), (None, None));
        assert_eq!(
            megabytes(&[(7, 5, None), (0, 5, None)]),
            (Some(7), Some(14_000))
        );
    }
}
