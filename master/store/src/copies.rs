//! The leader's view of which members hold the trees. It keeps a member with a last copy in the
//! quorum, tells the job runner what is lost, and supplies the facts for the verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_health::StoreFacts;
use caprock_jobs::record::trees::{self, TREE_PREFIX, TreeRecord};
use caprock_master_state::machine::Leading;
use caprock_model::tree::{Manifest, TreeId};
use caprock_proto::caprock::store::{ChunkName, MemberReport};
use caprock_quorum::copies::{Copies, Lacks};
use caprock_quorum::{MemberId, Members, Survey};
use caprock_registry::{Limits, Registry};
use caprock_store_core::Key;

use crate::Store;

const TICK: Duration = Duration::from_secs(1);
/// How long all members must lack a tree. They may each have a part, and be exchanging the rest.
const LOST_AFTER: Duration = Duration::from_secs(5);
/// The interval between searches for the jobs that need lost workspaces, which read all jobs.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// This is well within the timeout of a client's call.
const REMOVAL_WAIT: Duration = Duration::from_secs(6);
/// The time between a confirmation and the removal for which it was made.
const CONFIRMATION_LIFE: Duration = Duration::from_secs(15);
/// The number of records that one request changes.
const BATCH: usize = 500;

/// What the leader has concluded from the last reports.
#[derive(Debug, Default)]
pub(crate) struct Assessment {
    term: u64,
    members: Members,
    voters: Members,
    /// The applied index when this membership was first seen. A member that is behind it does not
    /// know what it lacks.
    since_index: u64,
    /// The members that can be removed without losing a tree.
    dispensable: Members,
    /// The members that have not confirmed their files when they were last asked, and that time.
    unconfirmed: Option<(Members, Instant)>,
    /// The trees that the registry marks as lost.
    written_off: BTreeSet<Key>,
    scarce_trees: usize,
    lost_workspaces: usize,
}

pub(crate) fn key_of(name: &ChunkName) -> Option<Key> {
    Some(Key::new(&name.owner, name.digest[..].try_into().ok()?))
}

fn key_of_record(record: &TreeRecord) -> Key {
    Key::of_tree(&record.owner, record.id)
}

fn has_trees(registry: &Registry) -> bool {
    registry.job_records_under(TREE_PREFIX).next().is_some()
}

impl Store {
    /// Returns the last reports of the members that answer, including this one.
    fn current_reports(&self) -> BTreeMap<MemberId, MemberReport> {
        let answering = self.peers.all().into_iter().filter(|it| !it.is_silent);
        let others = answering.filter_map(|it| Some((it.id, Arc::unwrap_or_clone(it.report?))));
        others
            .chain([(self.raft.id(), self.own_last_report())])
            .collect()
    }

    /// Draws conclusions from the last reports.
    fn assess(&self) -> Copies<Key> {
        let (status, reports) = (self.raft.status(), self.current_reports());
        let members: Members = status.members.iter().map(|it| it.id).collect();
        let voters = status.members.iter().filter(|it| it.voter);
        let voters: Members = voters.map(|it| it.id).collect();
        let applied = self.published.registry().applied();
        let mut known = self.assessment.lock();
        if (known.term, &known.members, &known.voters) != (status.term, &members, &voters) {
            known.term = status.term;
            known.members.clone_from(&members);
            known.voters.clone_from(&voters);
            known.since_index = applied;
        }
        known
            .unconfirmed
            .take_if(|(_, at)| at.elapsed() > CONFIRMATION_LIFE);
        let lacks = |id: MemberId, report: &MemberReport| {
            let is_doubted = (known.unconfirmed.as_ref()).is_some_and(|it| it.0.contains(&id));
            // A list that is cut has the lost trees at its end.
            let last = report.incomplete.last().and_then(key_of);
            let is_whole = report.incomplete.len() as u64 == report.incomplete_trees
                || last.is_some_and(|it| known.written_off.contains(&it));
            Lacks {
                items: report.incomplete.iter().filter_map(key_of).collect(),
                is_exhaustive: is_whole && !is_doubted && report.applied_index >= known.since_index,
            }
        };
        let copies = Copies {
            members,
            voters,
            reports: reports
                .iter()
                .map(|(id, it)| (*id, lacks(*id, it)))
                .collect(),
        };
        let is_written_off = |key: &Key| known.written_off.contains(key);
        let mut dispensable = copies.members.clone();
        dispensable.retain(|id| !copies.may_have_last(*id, is_written_off));
        let lacked = copies.lacked().into_iter();
        let scarce = lacked.filter(|key| !is_written_off(key) && copies.is_scarce(key));
        let scarce_trees = scarce.count();
        known.scarce_trees = scarce_trees;
        known.dispensable = dispensable;
        copies
    }

    /// Has the members confirm that their files exist, so that a removal is judged by their disks.
    /// While the member answers and has a last copy, this gives the others a little time to fetch
    /// it.
    pub async fn prepare_removal(&self, member: MemberId) {
        if !has_trees(&self.published.registry_to_keep()) {
            return;
        }
        // A new membership is noted first, so that the reports are not older than it.
        self.assess();
        let deadline = Instant::now() + REMOVAL_WAIT;
        // This finds the members that are down, for which a confirmation would wait long.
        Box::pin(self.ask_members()).await;
        let confirmed = Box::pin(self.gather_reports(true)).await;
        let mut others = self.assessment.lock().members.clone();
        others.retain(|id| !confirmed.contains_key(id));
        self.assessment.lock().unconfirmed = Some((others, Instant::now()));
        let mut answers = confirmed.contains_key(&member);
        loop {
            self.assess();
            let is_dispensable = self.assessment.lock().dispensable.contains(&member);
            if is_dispensable || !answers || Instant::now() >= deadline {
                return;
            }
            tokio::time::sleep(TICK / 2).await;
            answers = Box::pin(self.ask_members()).await.contains_key(&member);
        }
    }

    /// Returns why a member must stay, if it may have the last copy of a tree.
    fn why_kept(&self, survey: &Survey, member: MemberId) -> Option<String> {
        if !has_trees(&self.published.registry_to_keep()) {
            return None;
        }
        let known = self.assessment.lock();
        let is_current = survey.members.keys().eq(&known.members)
            && survey.voters == std::slice::from_ref(&known.voters);
        (!is_current || !known.dispensable.contains(&member)).then(|| {
            "it may have the last copy of a workspace or a result, or one of the last two. Let it \
             run until the others have fetched them, which `caprock status` shows. If its disk is \
             lost, use --force"
                .to_owned()
        })
    }

    /// Returns the facts for the verdict, unless the cluster does not use the store. Only those of
    /// the leader are complete.
    pub fn facts(&self) -> Option<StoreFacts> {
        let (used, limit) = (self.shelf.ledger().used(), self.limit());
        let (reports, config) = (self.current_reports(), self.published.config());
        let known = self.assessment.lock();
        let mut facts = StoreFacts {
            used,
            limit,
            waiting_results: self.waiting.count(),
            scarce_trees: known.scarce_trees,
            lost_trees: known.written_off.len(),
            lost_workspaces: known.lost_workspaces,
            bucket: config.store.bucket.clone(),
            ..StoreFacts::default()
        };
        for (id, report) in reports {
            facts.moving = facts.moving.max(report.moving_bytes);
            if report.writable_bytes == 0 {
                facts.full_members.push(id);
            }
            if report.incomplete_trees > facts.lost_trees as u64 {
                facts.missing_chunks.push((id, report.missing_chunks));
            }
            if !report.deletion_failure.is_empty() {
                facts.deletion_failures.push((id, report.deletion_failure));
            }
            (facts.bucket_reports).extend(report.bucket.map(|it| (id, it)));
            if !report.bucket_failure.is_empty() {
                facts.bucket_failures.push((id, report.bucket_failure));
            }
        }
        if facts.moving == 0 && self.buckets().is_changing_to(facts.bucket.as_deref()) {
            facts.moving = used;
        }
        let is_in_use = used > 0
            || facts.waiting_results > 0
            || facts.bucket.is_some()
            || !facts.bucket_failures.is_empty()
            || !facts.deletion_failures.is_empty();
        is_in_use.then_some(facts)
    }

    /// Moves the trees that are marked as lost to the end of a report's list.
    pub(crate) fn sort_lost_last(registry: &Registry, incomplete: &mut [Key]) {
        let lost = trees::all(registry).flatten().filter(|it| it.lost);
        let lost: BTreeSet<Key> = lost.map(|it| key_of_record(&it)).collect();
        incomplete.sort_by_key(|key| lost.contains(key));
    }
}

/// Makes the log ask this store before it removes a member.
pub(crate) fn guard_removals(store: &Arc<Store>) {
    let weak = Arc::downgrade(store);
    let guard = move |survey: &Survey, member| weak.upgrade()?.why_kept(survey, member);
    store.raft.set_removal_guard(Arc::new(guard));
    let weak = Arc::downgrade(store);
    store.raft.set_removal_preparation(Arc::new(move |member| {
        let store = weak.upgrade();
        Box::pin(async move {
            if let Some(store) = store {
                Box::pin(store.prepare_removal(member)).await;
            }
        })
    }));
}

/// Assesses the reports whenever this master leads, until the task is aborted.
pub(crate) async fn run(store: Arc<Store>) {
    let mut losses = Losses::new();
    loop {
        tokio::time::sleep(TICK).await;
        if !store.raft.is_serving() {
            store.assessment.lock().dispensable.clear();
            losses = Losses::new();
            continue;
        }
        let judge = Arc::clone(&store);
        let judged = tokio::task::spawn_blocking(move || (losses.judge(&judge), losses)).await;
        let (changes, kept) = judged.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot judge the copies of workspaces and results");
            (Vec::new(), Losses::new())
        });
        losses = kept;
        if !changes.is_empty() {
            let lost = changes.iter().filter(|(_, _, is_lost)| *is_lost).count();
            let found = changes.len() - lost;
            tracing::warn!(
                lost,
                found,
                "marking workspaces or results as lost or found"
            );
            // After a refusal, the next round finds the same changes.
            Box::pin(store.jobs.set_trees_lost(changes)).await;
        }
    }
}

type Change = (String, TreeId, bool);

/// Follows which trees are lost.
struct Losses {
    /// The registry whose lost trees these are, by the names of their records.
    registry: Arc<Registry>,
    lost: BTreeMap<String, TreeRecord>,
    /// Since when every member has lacked each tree that is not marked yet.
    suspects: BTreeMap<Key, Instant>,
    searched_at: Option<Instant>,
}

impl Losses {
    fn new() -> Self {
        Self {
            registry: Arc::new(Registry::new(Limits::default())),
            lost: BTreeMap::new(),
            suspects: BTreeMap::new(),
            searched_at: None,
        }
    }

    /// Returns the marks that have to change. It blocks.
    fn judge(&mut self, store: &Store) -> Vec<Change> {
        self.follow(store);
        let copies = store.assess();
        // A bucket that a member has not seen may have anything.
        let reports = store.current_reports();
        let is_sure = |it: &MemberReport| it.knows_buckets && it.bucket_failure.is_empty();
        // After a restart, the masters take a while to find their chunks in the listings.
        let missing = store.shelf.ledger().missing().clone();
        let buckets = store.buckets();
        let is_final = reports.values().all(is_sure) && !missing.iter().any(|it| buckets.lists(it));
        let mut lacked = copies.lacked();
        lacked.retain(|key| is_final && copies.is_lost(key));
        for record in self.lost.values() {
            lacked.remove(&key_of_record(record));
        }
        self.suspects.retain(|key, _| lacked.contains(key));
        for key in lacked {
            self.suspects
                .entry(key.clone())
                .or_insert_with(Instant::now);
        }
        let is_due = |since: &Instant| since.elapsed() >= LOST_AFTER;
        let mut changes = Vec::new();
        if self.suspects.values().any(is_due) {
            let records = trees::all(&self.registry).flatten();
            let due =
                records.filter(|it| self.suspects.get(&key_of_record(it)).is_some_and(is_due));
            changes.extend(due.map(|it| (it.owner, it.id, true)));
        }
        // The leader fetches whatever any member gets back.
        let ledger = store.shelf.ledger();
        let found = self.lost.values().filter(|record| {
            let key = key_of_record(record);
            let is_whole = |it: Arc<Manifest>| ledger.check(&key, &it).is_ok();
            ledger.has_file(&key) && ledger.manifest(&key).is_some_and(is_whole)
        });
        changes.extend(found.map(|it| (it.owner.clone(), it.id, false)));
        changes.truncate(BATCH);
        changes
    }

    /// Reads the marks that have changed in the registry.
    fn follow(&mut self, store: &Store) {
        let registry = store.published.registry_to_keep();
        let count = self.lost.len();
        for name in registry.job_record_changes_since(&self.registry) {
            let name: &str = &name;
            if !name.starts_with(TREE_PREFIX) {
                continue;
            }
            let record = registry.job_record(name);
            match record.and_then(|it| serde_json::from_slice::<TreeRecord>(it).ok()) {
                Some(record) if record.lost => drop(self.lost.insert(name.to_owned(), record)),
                _ => drop(self.lost.remove(name)),
            }
        }
        self.registry = registry;
        store.assessment.lock().written_off = self.lost.values().map(key_of_record).collect();
        let is_due = (self.searched_at).is_none_or(|it| it.elapsed() >= SEARCH_INTERVAL);
        if self.lost.is_empty() {
            store.assessment.lock().lost_workspaces = 0;
        } else if is_due || count != self.lost.len() {
            let needed = trees::workspaces_of_unfinished_jobs(&self.registry);
            store.assessment.lock().lost_workspaces = needed.iter().filter(|it| it.lost).count();
            self.searched_at = Some(Instant::now());
        }
    }
}
