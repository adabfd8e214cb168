//! The framework behind `caprock job`. It runs in the member that leads, and speaks to the leader's
//! loop as any scheduler does, only without a socket. `caprock-jobs` decides; what it has to know
//! after a change of leader is in the log.
//!
//! ```text
//!   http ──► JobsHandle ──► session ── Jobs ──► records ──► raft-store
//!                             ▲  └────────────► calls ────► driver
//!                             └──── events ◄─────────────────┘
//! ```

mod access;
pub(crate) mod http;
mod registry;
mod session;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use caprock_http::metrics::Values;
use caprock_jobs::Jobs;
use caprock_model::Millis;
use caprock_proto::caprock::registry::AuditRecord;
use caprock_raft_store::Leadership;
use tokio::sync::{mpsc, oneshot};

use crate::context::Master;
use session::{Failure, Session};

/// Requests that wait; further ones wait before the queue.
const QUEUE: usize = 256;
/// Before a leader tries again what has just failed.
const PAUSE: Duration = Duration::from_millis(500);

/// Something to be done with the jobs, and how to answer it once that is in the log.
type Work = Box<dyn FnOnce(&mut Jobs, Millis) -> Answer + Send>;

struct Answer {
    /// Goes into the log with what has changed.
    audit: Option<AuditRecord>,
    send: Box<dyn FnOnce() + Send>,
}

/// Speaks to the framework from the tasks of HTTP requests.
#[derive(Clone)]
pub struct JobsHandle {
    work: mpsc::Sender<Work>,
    load: Arc<Load>,
}

/// Tasks of jobs, for the metrics; none where this member does not lead.
#[derive(Debug, Default)]
struct Load {
    waiting: AtomicUsize,
    running: AtomicUsize,
}

impl Load {
    fn set(&self, (waiting, running): (usize, usize)) {
        self.waiting.store(waiting, Ordering::Relaxed);
        self.running.store(running, Ordering::Relaxed);
    }
}

impl std::fmt::Debug for JobsHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JobsHandle").finish_non_exhaustive()
    }
}

/// The other end of the handle.
pub struct Requests(mpsc::Receiver<Work>);

impl std::fmt::Debug for Requests {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Requests").finish_non_exhaustive()
    }
}

impl JobsHandle {
    /// A handle, and what the framework is run with.
    pub fn new() -> (Self, Requests) {
        let (work, requests) = mpsc::channel(QUEUE);
        let load = Arc::default();
        (Self { work, load }, Requests(requests))
    }

    /// Adds what the queue has to do.
    pub fn gauges(&self, values: &mut Values) {
        let Load { waiting, running } = &*self.load;
        for (name, count) in [("waiting", waiting), ("running", running)] {
            let count = count.load(Ordering::Relaxed) as f64;
            values.set(format!("caprock/jobs/tasks_{name}"), count);
        }
    }

    /// Does something with the jobs. The result is returned when what changed is in the log; None
    /// if this member does not lead, or the log did not take it.
    pub async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Jobs, Millis) -> T + Send + 'static,
        audit: impl FnOnce(&T) -> Option<AuditRecord> + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        let work: Work = Box::new(move |jobs, now| {
            let done = work(jobs, now);
            let audit = audit(&done);
            let send = Box::new(move || {
                if sender.send(done).is_err() {
                    tracing::debug!("the client left before its answer");
                }
            });
            Answer { audit, send }
        });
        self.work.send(work).await.ok()?;
        result.await.ok()
    }
}

/// Runs the framework whenever this member leads, until it stops.
pub async fn run(master: Arc<Master>, requests: Requests) {
    let mut requests = requests.0;
    let mut leadership = master.store.leadership();
    let mut last_failure = None;
    loop {
        let now = leadership.borrow_and_update().clone();
        let (term, serial) = match now {
            Leadership::Stopped => return,
            Leadership::Leading { term, serial, .. } => (term, serial),
            Leadership::Unknown
            | Leadership::Following(_)
            | Leadership::Preparing
            | Leadership::Ready { .. } => {
                // Requests that came too late for a leadership end without an answer.
                tokio::select! {
                    changed = leadership.changed() => if changed.is_err() { return },
                    late = requests.recv() => if late.is_none() { return },
                }
                continue;
            }
        };
        let after = last_failure.take();
        let session = Session::new(&master, term, serial, after.as_ref()).await;
        let ended = match session {
            Ok(mut session) => session.run(&mut leadership, &mut requests).await,
            Err(failure) => Err(failure),
        };
        master.jobs.load.set((0, 0));
        if let Err(failure) = ended {
            match &failure {
                Failure::Broken(error) => tracing::error!(%error, "the queue of jobs stands still"),
                _ => tracing::info!(%failure, "the queue of jobs begins anew"),
            }
            last_failure = Some(failure);
            tokio::time::sleep(PAUSE).await;
        }
    }
}
