//! Every master's task, which compares its chunks with the objects. It gives up the files for which
//! the leader has written an object, and takes chunks back when there is no current bucket.

use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_process::clock;
use caprock_store_core::Key;
use caprock_store_core::bucket::{CURRENT, Flaw, Object, Plan, Step};
use futures::future::join_all;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::client::explain;
use super::locate::key_of;
use super::mover::{Retries, TICK};
use super::{Chore, Opened, PAGE, PARALLEL_TRANSFERS, reason};
use crate::{Store, StoreError};

/// The interval between comparisons while nothing changes, if something is unresolved or not.
const UNRESOLVED_INTERVAL: Duration = Duration::from_secs(5);
const IDLE_INTERVAL: Duration = Duration::from_mins(5);
/// The interval between attempts to read some of the unreadable objects.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The number of unreadable chunks that a report names.
const SAMPLE: usize = 64;
/// The pause after this master could read what another one has reported.
const DOUBTS_PAUSE: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Runs until no chunk depends on a previous bucket any more, if there is one.
pub(super) async fn run(store: &Arc<Store>, opened: &Arc<Opened>) {
    let mut moves = Moves {
        store,
        opened,
        next: None,
        rechecked: None,
        turn: 0,
        sampled: 0,
        doubts_from: Instant::now(),
    };
    let mut retries = Retries::default();
    loop {
        let started = Instant::now();
        let outcome = Box::pin(moves.round()).await;
        opened.set_failure(Chore::Moving, outcome.as_ref().err().map(reason));
        match outcome {
            Ok(true) => return,
            // A round visits every chunk, so a large store that keeps changing needs longer pauses.
            Ok(false) => {
                retries = Retries::default();
                sleep((3 * started.elapsed()).clamp(TICK, PAUSE_MAX)).await;
            }
            Err(_) => retries.wait().await,
        }
    }
}

struct Moves<'a> {
    store: &'a Arc<Store>,
    opened: &'a Arc<Opened>,
    /// The sums before the last comparison, and when the next one is due if they stay the same.
    next: Option<([u64; 5], Instant)>,
    rechecked: Option<Instant>,
    /// The number of rechecks, by which the unreadable objects take turns.
    turn: usize,
    /// The number of chunks that reports have named, by which they take turns.
    sampled: usize,
    doubts_from: Instant,
}

impl Moves<'_> {
    /// Returns whether the previous buckets can be forgotten.
    async fn round(&mut self) -> Result<bool, StoreError> {
        let (store, opened) = (self.store, self.opened);
        store.refresh().await?;
        self.try_reported().await;
        let sums = self.sums();
        if (self.next).is_some_and(|(last, due)| last == sums && Instant::now() < due) {
            return Ok(false);
        }
        self.next = None;
        let unlisted = opened.catalog().unlisted();
        let plan = self.compare().await;
        self.publish(&plan, unlisted.is_empty());
        let has_previous = opened.catalog().has_previous();
        // A previous bucket that cannot be listed is no loss if this master lacks nothing.
        let is_known = unlisted.is_empty()
            || !unlisted.contains(&CURRENT)
                && self.has_failed_listing()
                && store.has_all_chunks()
                && plan.moving_bytes == 0;
        if has_previous && !plan.needs_previous && is_known {
            return Ok(true);
        }
        let mut is_resolved = self.collect().await;
        if opened.outage().is_none() {
            self.recheck(&plan.unreadable).await;
            self.download(&plan.downloads).await?;
            self.ask(&plan).await?;
        }
        is_resolved &= plan.questions.is_empty() && plan.unreadable.is_empty() && !has_previous;
        let pause = if plan.moving_bytes > 0 && opened.outage().is_none() {
            Duration::ZERO
        } else if is_resolved {
            IDLE_INTERVAL
        } else {
            UNRESOLVED_INTERVAL
        };
        self.next = Some((sums, Instant::now() + pause));
        Ok(false)
    }

    fn has_failed_listing(&self) -> bool {
        let findings = self.opened.findings.lock();
        findings.failures.contains_key(&Chore::Listing)
    }

    fn sums(&self) -> [u64; 5] {
        let ledger = self.store.shelf.ledger();
        let counts = [ledger.missing().len(), ledger.tree_count()];
        let [missing, trees] = counts.map(|it| it as u64);
        let changes = self.opened.catalog().changes();
        [
            ledger.used(),
            ledger.stored_bytes(),
            missing,
            trees,
            changes,
        ]
    }

    async fn compare(&self) -> Plan {
        let (mut plan, mut last) = (Plan::default(), None);
        loop {
            last = {
                let (mut ledger, mut catalog) = (self.store.shelf.ledger(), self.opened.catalog());
                catalog.compare(&mut ledger, last.as_ref(), PAGE, &mut plan)
            };
            if last.is_none() {
                return plan;
            }
            yield_now().await;
        }
    }

    fn publish(&mut self, plan: &Plan, is_listed: bool) {
        let lost = Vec::from_iter(plan.unreadable.iter().filter(|it| it.2.is_final()));
        let turns = lost.iter().cycle().skip(self.sampled % lost.len().max(1));
        let sample = Vec::from_iter(turns.take(SAMPLE.min(lost.len())).map(|it| it.0.clone()));
        self.sampled += sample.len();
        let flaws = || plan.unreadable.iter().map(|it| it.2);
        let flaw = flaws().find(|it| it.is_final()).or_else(|| flaws().next());
        let mut findings = self.opened.findings.lock();
        let failure = findings.read_failure.clone();
        let failure = failure.filter(|_| flaw == Some(Flaw::Unreachable));
        let reason = failure.unwrap_or_else(|| flaw.map(explain).unwrap_or_default().to_owned());
        if findings.unreadable_chunks == 0 && flaw.is_some() {
            tracing::warn!(reason, "cannot read some chunks from the bucket");
        }
        findings.unreadable_reason = reason;
        findings.unreadable_sample = sample;
        findings.unreadable_chunks = plan.unreadable.len() as u64;
        findings.moving_bytes = plan.moving_bytes;
        findings.is_compared |= is_listed;
    }

    /// Finds the unused objects. Returns whether it could judge all of them.
    async fn collect(&self) -> bool {
        let (store, opened) = (self.store, self.opened);
        let term = opened.catalog().role().term;
        if let Some(term) = term
            && store.confirm_term(opened, term).await.is_err()
        {
            return false;
        }
        let (now, mut last) = (clock::now(), None);
        loop {
            last = {
                let (ledger, mut catalog) = (store.shelf.ledger(), opened.catalog());
                catalog.collect(&ledger, term, last.as_ref(), PAGE, now)
            };
            if last.is_none() {
                return !opened.catalog().is_new_leader(now);
            }
            yield_now().await;
        }
    }

    /// Reads the chunks that other members cannot read, and that this one still relies on.
    async fn try_reported(&mut self) {
        if Instant::now() < self.doubts_from || self.opened.outage().is_some() {
            return;
        }
        let peers = self.store.peers.all();
        let reports = peers.iter().filter(|it| !it.is_silent);
        let reports = Vec::from_iter(reports.filter_map(|it| it.report.as_ref()?.bucket.as_ref()));
        let names = reports.into_iter().flat_map(|it| &it.unreadable_sample);
        let mut keys = Vec::from_iter(names.filter_map(key_of));
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| self.store.shelf.ledger().is_remote(key));
        for batch in keys.chunks(PARALLEL_TRANSFERS) {
            let mut reads = Vec::new();
            for key in batch {
                reads.push(Box::pin(self.opened.get(key)));
            }
            // Only a loss is worth the price of more reads.
            if !join_all(reads)
                .await
                .iter()
                .any(|it| matches!(it, Ok(None)))
            {
                self.doubts_from = Instant::now() + DOUBTS_PAUSE;
                return;
            }
        }
    }

    /// Tries unreadable objects again, and continues for as long as some have recovered.
    async fn recheck(&mut self, unreadable: &[(Key, Object, Flaw)]) {
        // A check does not see damage.
        let hopeful = Vec::from_iter(unreadable.iter().filter(|it| it.2 != Flaw::Damaged));
        let is_due = (self.rechecked).is_none_or(|it| it.elapsed() >= RECHECK_INTERVAL);
        if hopeful.is_empty() || !is_due {
            return;
        }
        let batches = Vec::from_iter(hopeful.chunks(PARALLEL_TRANSFERS));
        for _ in 0..batches.len() {
            self.turn += 1;
            let mut checks = Vec::new();
            for (key, object, _) in batches[self.turn % batches.len()] {
                checks.push(Box::pin(self.opened.check(key, *object)));
            }
            if join_all(checks).await.iter().all(Result::is_err) {
                break;
            }
        }
        self.rechecked = Some(Instant::now());
    }

    async fn ask(&self, plan: &Plan) -> Result<(), StoreError> {
        let (store, opened) = (self.store, self.opened);
        for questions in plan.questions.chunks(PAGE) {
            opened.catalog().ask(questions);
            let located = async { store.locate(opened, store.leader_id()?, questions).await };
            // An election is no failure of the bucket. The chunks still show as left to move.
            let answers = match located.await {
                Ok(answers) => answers.unwrap_or_default(),
                Err(error) => {
                    tracing::debug!(%error, "cannot locate chunks in the bucket");
                    return Ok(());
                }
            };
            let (mut releases, mut downloads) = (Vec::new(), Vec::new());
            for (question, (_, step)) in questions.iter().zip(answers) {
                match step {
                    Step::Wait => {}
                    Step::Release(object) => releases.push((&question.key, object)),
                    Step::Download => downloads.push(question.key.clone()),
                }
            }
            for batch in releases.chunks(PARALLEL_TRANSFERS) {
                let mut running = Vec::new();
                for &(key, object) in batch {
                    running.push(Box::pin(self.release(key, object)));
                }
                let released = join_all(running).await;
                released.into_iter().collect::<Result<(), _>>()?;
            }
            self.download(&downloads).await?;
        }
        Ok(())
    }

    /// Gives up a file, if this master can read the object.
    async fn release(&self, key: &Key, object: Object) -> Result<(), StoreError> {
        match self.opened.check(key, object).await {
            Ok(()) => {}
            // The next question reports the flaw, and the leader writes another object.
            Err(error) if error.flaw.is_final() => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        let (store, opened, key) = (Arc::clone(self.store), Arc::clone(self.opened), key.clone());
        // The lock must be kept until the end, even if the settings change meanwhile.
        let release = tokio::spawn(async move {
            let _releasing = opened.releasing.lock().await;
            if !opened.catalog().take_release(&key, object) {
                return Ok(());
            }
            store.shelf.release(&key, object.size).await
        });
        release.await?
    }

    async fn download(&self, keys: &[Key]) -> Result<(), StoreError> {
        for batch in keys.chunks(PARALLEL_TRANSFERS) {
            let mut running = Vec::new();
            for key in batch {
                running.push(Box::pin(self.download_one(key)));
            }
            let downloaded = join_all(running).await;
            downloaded.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    async fn download_one(&self, key: &Key) -> Result<(), StoreError> {
        let shelf = &self.store.shelf;
        let Some(object) = self.opened.catalog().usable(key) else {
            return Ok(());
        };
        // A write that fails would note the chunk as missing.
        let size = u64::from(object.size);
        shelf.on_disk(move |it| it.check_space(size)).await?;
        if let Some(data) = self.opened.get(key).await? {
            shelf.put(key, data).await?;
        }
        let mut findings = self.opened.findings.lock();
        findings.moving_bytes = findings.moving_bytes.saturating_sub(size);
        Ok(())
    }
}
