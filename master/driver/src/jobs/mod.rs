//! Runs the job runner (`caprock-jobs`) in the leader. It reads the supply that the driver
//! publishes, sends claims and calls to the driver, and keeps its state in the Raft log.
//!
//! A panic or a corrupt record stops only the runner. Until its next restart, and permanently with
//! `--job-runner=false`, a disabled session lets operators list jobs and cancel the offending one.
//!
//! ```text
//!   http ──► JobsHandle ──► session ── Jobs ──► records ──► raft-store
//!                             ▲  └────────────► calls ────► driver
//!                             └──── events ◄─────────────────┘
//! ```

mod handle;
mod last_known;
mod session;
mod standby;
mod time_zones;
mod views;
mod waiters;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use caprock_job_runner::Jobs;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::published::Published;
use caprock_model::Millis;
use caprock_process::supervise;
use caprock_proto::caprock::registry::{AuditRecord, Receipt};
use caprock_raft_store::{Leadership, LeadershipId};
use caprock_tls::Tls;
use futures::FutureExt;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

pub use handle::{Addition, JobsHandle};
pub use last_known::LastKnown;
use session::{Failure, Mode, Session};

use crate::DriverHandle;
use crate::framework_metrics::FrameworkMetrics;

/// The delay before the runner restarts after a failed write.
const PAUSE: Duration = Duration::from_millis(500);
/// How long the runner stays disabled after a panic or a corrupt record.
const CRASH_PAUSE: Duration = Duration::from_secs(10);

/// A request. Its answer is sent after its changes are in the log.
type Work = Box<dyn FnOnce(&mut Jobs, Millis) -> Answer + Send>;

struct Answer {
    trace: Option<Trace>,
    send: Box<dyn FnOnce() + Send>,
}

/// What is written to the log together with the changes of a request.
#[derive(Debug)]
pub struct Trace {
    pub audit: Vec<AuditRecord>,
    pub receipt: Option<Receipt>,
}

/// The parts of the master that the job runner uses.
#[derive(Debug)]
pub struct RunnerContext {
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub tls: Tls,
    pub driver: DriverHandle,
    pub jobs: JobsHandle,
    pub framework_metrics: Arc<FrameworkMetrics>,
}

/// The runner's metrics. The gauges are zero on followers.
#[derive(Debug, Default)]
struct Load {
    waiting: AtomicUsize,
    running: AtomicUsize,
    disabled: AtomicBool,
    crashes: AtomicUsize,
}

impl Load {
    fn set(&self, (waiting, running): (usize, usize)) {
        self.waiting.store(waiting, Ordering::Relaxed);
        self.running.store(running, Ordering::Relaxed);
    }
}

/// The other end of the handle.
pub struct Requests(mpsc::Receiver<Work>);

impl std::fmt::Debug for Requests {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Requests").finish_non_exhaustive()
    }
}

/// Runs the job runner whenever this member is the leader, until the member stops.
pub fn spawn(master: Arc<RunnerContext>, requests: Requests) -> JoinHandle<()> {
    tokio::spawn(supervise::essential("job runner", run(master, requests)))
}

async fn run(master: Arc<RunnerContext>, requests: Requests) {
    let mut requests = requests.0;
    let mut leadership = master.store.leadership();
    let mut last_failure: Option<Failure> = None;
    let mut follower = standby::Follower::default();
    loop {
        let now = leadership.borrow_and_update().clone();
        let own = match now {
            Leadership::Stopped => return,
            Leadership::Leading { term, serial, .. } => LeadershipId { term, serial },
            Leadership::Unknown
            | Leadership::Following(_)
            | Leadership::Preparing
            | Leadership::Ready { .. } => {
                // Requests that arrive after the loss of leadership are dropped. Those that were
                // held during an election arrive together with the change, and must stay.
                tokio::select! {
                    biased;
                    changed = leadership.changed() => if changed.is_err() { return },
                    late = requests.recv() => if late.is_none() { return },
                    () = tokio::time::sleep(standby::INTERVAL) => {
                        if master.published.config().job_runner {
                            follower.follow(&master.published.registry_to_keep());
                        }
                    }
                }
                continue;
            }
        };
        let after = last_failure.take();
        let config = master.published.config();
        let mode = match &after {
            _ if !config.job_runner => Mode::Disabled,
            Some(failure) if failure.is_crash() => Mode::Crashed(CRASH_PAUSE),
            _ => Mode::Enabled,
        };
        let load = &master.jobs.load;
        let disabled = mode != Mode::Enabled;
        load.disabled.store(disabled, Ordering::Relaxed);
        let standby = std::mem::take(&mut follower).standby;
        let ended = contain_panics(async {
            let mut session =
                Session::new(&master, config, own, mode, after.as_ref(), standby).await?;
            let ended = session.run(&mut leadership, &mut requests).await;
            session.close();
            ended
        });
        let ended = Box::pin(ended).await;
        load.set((0, 0));
        master.jobs.views.outdate();
        master.jobs.waiters.notify();
        load.disabled.store(false, Ordering::Relaxed);
        if let Err(error) = ended {
            if error.is_crash() {
                load.crashes.fetch_add(1, Ordering::Relaxed);
                tracing::error!(%error, "job runner crashed; running tasks are not affected");
            } else {
                tracing::info!(%error, "restarting the job runner");
            }
            last_failure = Some(error);
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Turns a panic into a failure. This is sound because the session is dropped with its state, and
/// the next one starts from the log.
async fn contain_panics(session: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let caught = AssertUnwindSafe(session).catch_unwind().await;
    caught.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(Failure::Panic(text.unwrap_or("no message").to_owned()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_in_a_session_becomes_a_crash_with_its_message() {
        let session = async {
            tokio::task::yield_now().await;
            panic!("job {} is bad", 7);
        };
        let failure = contain_panics(session).await.unwrap_err();
        assert!(failure.is_crash());
        assert_eq!(failure.to_string(), "panic: job 7 is bad");
    }
}
