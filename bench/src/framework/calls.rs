//! Sends a framework's calls concurrently, so that a call queued by a gateway does not block event
//! handling. Limiting the calls in flight keeps the number of connections low.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caprock_client::{ClientError, Scheduler};
use caprock_local_cluster::scheduler::{accept, acknowledge, decline, launch, of_type, reconcile};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{Offer, OfferId, TaskInfo, TaskStatus};
use tokio::sync::{Semaphore, mpsc};

use crate::world::{World, count};

/// The maximum number of launches and reconciliations in flight.
const CALLS_MAX: usize = 8;
/// The maximum number of acknowledgements and declines in flight, over all frameworks. With fewer,
/// round trips would limit how fast a large cluster fills.
const ANSWERS_MAX: usize = 256;
/// The number of queued acknowledgements and declines at which launches pause.
const WAITING_MAX: usize = 200;
const TASKS_PER_QUESTION: usize = 200;

/// The result of an ACCEPT.
#[derive(Debug)]
pub struct Outcome {
    pub tasks: Vec<String>,
    pub accepted: bool,
}

#[derive(Debug)]
pub struct Caller {
    scheduler: Arc<Scheduler>,
    calls: Arc<Semaphore>,
    answers: Arc<Semaphore>,
    outcomes: mpsc::UnboundedSender<Outcome>,
    world: Arc<World>,
}

impl Caller {
    pub fn new(
        scheduler: Scheduler,
        outcomes: mpsc::UnboundedSender<Outcome>,
        world: Arc<World>,
        frameworks: usize,
    ) -> Self {
        Self {
            scheduler: Arc::new(scheduler),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            answers: Arc::new(Semaphore::new(ANSWERS_MAX.div_ceil(frameworks))),
            outcomes,
            world,
        }
    }

    /// Sends all later calls with this scheduler's stream ID.
    pub fn use_stream_of(&mut self, scheduler: &Scheduler) {
        self.scheduler = Arc::new(scheduler.clone());
    }

    /// Returns whether launches must pause. Each causes many status updates, and if their
    /// acknowledgements are late, the agents send them again and the queue grows further.
    pub fn is_behind(&self) -> bool {
        // Each call holds a reference to one of the two semaphores until it is answered.
        Arc::strong_count(&self.calls) > CALLS_MAX || Arc::strong_count(&self.answers) > WAITING_MAX
    }

    /// Launches the tasks, whose IDs are `ids`.
    pub fn accept(&self, offer: &Offer, tasks: Vec<TaskInfo>, ids: Vec<String>) {
        let call = accept(offer, vec![launch(tasks)]);
        let (scheduler, world) = (Arc::clone(&self.scheduler), Arc::clone(&self.world));
        let (permits, outcomes) = (Arc::clone(&self.calls), self.outcomes.clone());
        tokio::spawn(async move {
            let _permit = permits.acquire_owned().await;
            let result = scheduler.call(call).await;
            let outcome = Outcome {
                tasks: ids,
                accepted: result.is_ok(),
            };
            report(&world, "ACCEPT", result);
            // The framework may be gone at the end of the run.
            let _ = outcomes.send(outcome);
        });
    }

    pub fn decline(&self, offers: Vec<OfferId>, refusal: Duration) {
        let declined = &self.world.counts.declined;
        declined.fetch_add(offers.len() as u64, Ordering::Relaxed);
        self.send("DECLINE", &self.answers, decline(offers, refusal));
    }

    pub fn revive(&self) {
        self.send("REVIVE", &self.calls, of_type(call::Type::Revive));
    }

    pub fn acknowledge(&self, status: &TaskStatus) {
        if let Some(call) = acknowledge(status) {
            self.send("ACKNOWLEDGE", &self.answers, call);
        }
    }

    /// Reconciles tasks.
    pub fn reconcile<'a>(&self, ids: impl Iterator<Item = &'a String>) {
        let ids: Vec<&str> = ids.map(String::as_str).collect();
        for ids in ids.chunks(TASKS_PER_QUESTION) {
            self.send("RECONCILE", &self.calls, reconcile(ids));
        }
    }

    fn send(&self, name: &'static str, permits: &Arc<Semaphore>, call: Call) {
        let (scheduler, world) = (Arc::clone(&self.scheduler), Arc::clone(&self.world));
        let permits = Arc::clone(permits);
        count(&world.counts.calls_due);
        tokio::spawn(async move {
            let _permit = permits.acquire_owned().await;
            report(&world, name, scheduler.call(call).await);
            count(&world.counts.calls_done);
        });
    }
}

fn report(world: &World, name: &str, result: Result<(), ClientError>) {
    if let Err(error) = result {
        count(&world.counts.calls_failed);
        world.note(format!("{name} failed: {error}"));
    }
}
