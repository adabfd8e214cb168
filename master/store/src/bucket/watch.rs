//! Probes and lists the buckets. These are all the requests of an idle cluster: a read of one byte
//! by the leader every 30 seconds and by each follower every 5 minutes, and a listing a day.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use caprock_store_core::bucket::CURRENT;
use tokio::time::{sleep, timeout};

use super::client::{BucketError, Client};
use super::mover::{Retries, TICK};
use super::{Chore, Opened};

const LEADER_PROBE: Duration = Duration::from_secs(30);
const FOLLOWER_PROBE: Duration = Duration::from_mins(5);
/// The shortest interval between probes, however many reads fail.
const DOUBT_PAUSE: Duration = Duration::from_secs(2);
/// How soon a warning about the bucket's configuration ends after that has been corrected.
const WARNING_PROBE: Duration = Duration::from_mins(2);
/// The leader finds objects whose writes were not confirmed, and those that others have deleted.
const LIST_INTERVAL: Duration = Duration::from_hours(24);
/// The longest pause after a listing that has failed, for each second that it took.
const LIST_RETRY_FACTOR: u32 = 10;

/// Runs until it is dropped.
pub(super) async fn run(opened: &Opened) {
    let is_emptied = AtomicBool::new(false);
    let probes = async {
        if let Some(client) = opened.current() {
            tokio::join!(
                Box::pin(probe(opened, client, &is_emptied)),
                Box::pin(probe_configuration(opened, client))
            );
        }
    };
    tokio::join!(probes, Box::pin(list(opened, &is_emptied)));
}

fn term(opened: &Opened) -> Option<u64> {
    opened.catalog().role().term
}

async fn probe(opened: &Opened, client: &Client, is_emptied: &AtomicBool) {
    let (mut retries, mut has_probe) = (Retries::default(), false);
    loop {
        let probed = client.probe().await;
        opened.set_failure(Chore::Probe, probed.as_ref().err().map(ToString::to_string));
        let Ok(was_there) = probed else {
            retries.wait().await;
            continue;
        };
        // Whatever has deleted or archived the probe may have done the same to chunks.
        is_emptied.fetch_or(has_probe && !was_there, Relaxed);
        has_probe = true;
        retries = Retries::default();
        let probed_at = Instant::now();
        sleep(DOUBT_PAUSE).await;
        let interval = || term(opened).map_or(FOLLOWER_PROBE, |_| LEADER_PROBE);
        while probed_at.elapsed() < interval()
            && timeout(DOUBT_PAUSE, opened.doubt.notified()).await.is_err()
        {}
    }
}

/// Writes and deletes a probe as the leader, which shows whether released files would go.
async fn probe_configuration(opened: &Opened, client: &Client) {
    let mut last = None::<(u64, Instant, Duration)>;
    loop {
        sleep(TICK).await;
        let Some(term) = term(opened).filter(|_| opened.outage().is_none()) else {
            continue;
        };
        let observed = &client.observed;
        let has_warning = observed.expires_objects.load(Relaxed)
            || observed.keeps_versions.load(Relaxed) && !opened.is_versioned;
        let is_due = |(led, at, pause): (u64, Instant, Duration)| {
            led != term || at.elapsed() >= pause || has_warning && at.elapsed() >= WARNING_PROBE
        };
        if !last.is_none_or(is_due) {
            continue;
        }
        let failure = client.probe_deletion().await.err();
        let pause = failure.as_ref().map_or(LIST_INTERVAL, |_| LEADER_PROBE);
        last = Some((term, Instant::now(), pause));
        // Any other failure is an outage, or shows when a chunk is deleted.
        let denial = failure.filter(|it| it.is_denial);
        opened.findings.lock().probe_deletion_failure = denial.map(|it| it.to_string());
    }
}

async fn list(opened: &Opened, is_emptied: &AtomicBool) {
    let (mut retries, mut listed_at) = (Retries::default(), Instant::now());
    loop {
        let mut due = opened.catalog().unlisted();
        let is_old = term(opened).is_some() && listed_at.elapsed() >= LIST_INTERVAL;
        if (is_old || is_emptied.load(Relaxed)) && opened.current().is_some() {
            due.push(CURRENT);
        }
        due.sort_unstable();
        due.dedup();
        let (started, mut failure) = (Instant::now(), None);
        // A previous bucket that is gone must not keep the current one from being used.
        for bucket in due {
            let listed = list_bucket(opened, bucket).await;
            if bucket == CURRENT && listed.is_ok() {
                listed_at = Instant::now();
                is_emptied.store(false, Relaxed);
            }
            failure = failure.or(listed.err());
        }
        opened.set_failure(Chore::Listing, failure.as_ref().map(ToString::to_string));
        if failure.is_some() {
            // A listing that fails near its end would otherwise be paid for again and again.
            sleep(started.elapsed().saturating_sub(LEADER_PROBE) * LIST_RETRY_FACTOR).await;
            retries.wait().await;
        } else {
            retries = Retries::default();
            sleep(TICK).await;
        }
    }
}

async fn list_bucket(opened: &Opened, bucket: usize) -> Result<(), BucketError> {
    let listing = opened.catalog().begin_listing(bucket);
    let note = |key, object| opened.catalog.lock().note(&key, object);
    opened.clients[&bucket].list(bucket, note).await?;
    opened.catalog().end_listing(listing);
    Ok(())
}
