//! The scheduler's connection. It sends all calls in the background, so that it does not limit a
//! measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, bail};
use caprock_client::{ClientError, EventStream, Scheduler};
use caprock_local_cluster::retry;
use caprock_proto::mesos::v1::scheduler::Event;
use caprock_proto::mesos::v1::{Offer, OfferId, TaskInfo, TaskStatus};
use tokio::time::timeout;

use super::TIMEOUT;
use crate::task;

/// A subscribed scheduler, which acknowledges every update and resubscribes after a failover.
#[derive(Debug)]
pub struct Framework {
    scheduler: Arc<Scheduler>,
    stream: EventStream<Event>,
    failures: Arc<AtomicUsize>,
    /// The offers that have been neither used nor rescinded.
    pub(super) offers: Vec<Offer>,
}

impl Framework {
    pub(super) async fn subscribe(mut scheduler: Scheduler) -> Result<Self> {
        Ok(Self {
            stream: connect(&mut scheduler).await?,
            scheduler: Arc::new(scheduler),
            failures: Arc::default(),
            offers: Vec::new(),
        })
    }

    /// Returns how many streams broke and how many calls failed, in total.
    pub fn failures(&self) -> usize {
        self.failures.load(Ordering::Relaxed)
    }

    /// Waits for the next event, and returns its status if it is an update.
    pub(super) async fn next(&mut self) -> Result<Option<TaskStatus>> {
        let next = timeout(TIMEOUT, self.stream.next()).await;
        let event = match next.context("the framework has received no event for a minute")? {
            Ok(Some(event)) => event,
            Ok(None) | Err(ClientError::Broken { .. }) => {
                self.failures.fetch_add(1, Ordering::Relaxed);
                self.offers.clear();
                self.stream = connect(Arc::make_mut(&mut self.scheduler)).await?;
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        if let Some(error) = event.error {
            bail!("the master has refused the framework: {}", error.message);
        }
        self.offers.extend(event.offers.unwrap_or_default().offers);
        if let Some(rescind) = event.rescind {
            self.offers.retain(|offer| offer.id != rescind.offer_id);
        }
        let status = event.update.map(|update| update.status);
        if let Some(status) = status.clone() {
            let scheduler = Arc::clone(&self.scheduler);
            self.in_background(async move { scheduler.acknowledge(&status).await });
        }
        Ok(status)
    }

    pub(super) fn launch(&self, offer: OfferId, tasks: Vec<TaskInfo>) {
        let scheduler = Arc::clone(&self.scheduler);
        self.in_background(async move { scheduler.call(task::launch(offer, tasks)).await });
    }

    /// Declines an offer without a filter.
    pub(super) fn decline(&self, offer: OfferId) {
        let scheduler = Arc::clone(&self.scheduler);
        self.in_background(async move { scheduler.decline(vec![offer], Some(0.0)).await });
    }

    fn in_background(&self, call: impl Future<Output = Result<(), ClientError>> + Send + 'static) {
        let failures = Arc::downgrade(&self.failures);
        tokio::spawn(async move {
            // The calls in flight at the end of a measurement fail because the cluster stops.
            if let Err(error) = call.await
                && let Some(failures) = failures.upgrade()
            {
                failures.fetch_add(1, Ordering::Relaxed);
                eprintln!("a call failed: {error}");
            }
        });
    }
}

/// Subscribes, and tries again while there is no leader.
async fn connect(scheduler: &mut Scheduler) -> Result<EventStream<Event>> {
    let attempts = retry(TIMEOUT, async || {
        let mut stream = timeout(TIMEOUT, scheduler.subscribe()).await??;
        let first = timeout(TIMEOUT, stream.next()).await??;
        let subscribed = first.and_then(|event| event.subscribed);
        let subscribed = subscribed.context("the stream does not start with SUBSCRIBED")?;
        scheduler.set_framework_id(subscribed.framework_id);
        anyhow::Ok(stream)
    });
    attempts.await.context("the framework cannot subscribe")
}
