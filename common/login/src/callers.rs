//! What a master knows from the newest token of each principal. The ACLs read the groups here, and
//! open streams the expiry, so a refreshed token extends the streams of the previous one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use caprock_auth::acl::Groups;
use caprock_auth::names;
use parking_lot::Mutex;

/// Groups outlast their token by this many seconds, because an ACL entry can also deny something to
/// a group, and a request is authorized some time after it was authenticated.
const KEPT_SECONDS: u64 = 60 * 60;

/// A person or a pipeline. Times are seconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pub principal: String,
    pub groups: Arc<BTreeSet<String>>,
    pub issued: u64,
    pub expires: u64,
    /// The name of the claim with the groups, if a person's token lacks it.
    pub missing_claim: Option<String>,
    /// Describes the run of a pipeline, for the audit trail.
    pub run: Option<String>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq)]
struct Latest {
    issued: u64,
    expires: u64,
}

/// The principals that have recently presented a token to this master.
#[derive(Debug, Default)]
pub struct Callers {
    latest: Mutex<BTreeMap<String, Latest>>,
    /// It changes only while `latest` is locked.
    groups: ArcSwap<Groups>,
    changes: AtomicU64,
}

impl Callers {
    pub fn groups(&self) -> Arc<Groups> {
        self.groups.load_full()
    }

    /// Returns how often the groups have changed, which outdates cached responses.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Returns whether this is a person, a pipeline or a job whose last token has expired.
    pub fn has_expired(&self, principal: &str, now: u64) -> bool {
        let is_valid = |latest: &Latest| now < latest.expires;
        names::is_external(principal) && !self.latest.lock().get(principal).is_some_and(is_valid)
    }

    /// Notes a verified token, and returns whether it is new. An older one does not restore groups.
    pub(crate) fn note(&self, caller: &Caller) -> bool {
        let mut all = self.latest.lock();
        let latest = all.entry(caller.principal.clone()).or_default();
        let before = *latest;
        latest.issued = before.issued.max(caller.issued);
        latest.expires = before.expires.max(caller.expires);
        let is_known = self.groups.load().get(&caller.principal) == Some(&caller.groups);
        if caller.issued >= before.issued && !is_known {
            self.change_groups(|groups| {
                groups.insert(caller.principal.clone(), Arc::clone(&caller.groups));
            });
        }
        *latest != before
    }

    /// Notes the verified token of a task, which has no groups.
    pub fn note_task(&self, principal: &str, expires: u64) {
        let mut all = self.latest.lock();
        let latest = all.entry(principal.to_owned()).or_default();
        latest.expires = latest.expires.max(expires);
    }

    /// Ends the streams of some principals.
    pub(crate) fn end(&self, is_affected: impl Fn(&str) -> bool) {
        let (mut all, now) = (self.latest.lock(), crate::now());
        for (_, latest) in all.iter_mut().filter(|(name, _)| is_affected(name)) {
            latest.expires = latest.expires.min(now);
        }
    }

    pub(crate) fn forget_old(&self, now: u64) {
        let mut all = self.latest.lock();
        let count = all.len();
        all.retain(|_, latest| now < latest.expires.saturating_add(KEPT_SECONDS));
        if all.len() < count {
            self.change_groups(|groups| groups.retain(|name, _| all.contains_key(name)));
        }
    }

    fn change_groups(&self, change: impl FnOnce(&mut Groups)) {
        let mut groups = Groups::clone(&self.groups.load());
        change(&mut groups);
        self.groups.store(Arc::new(groups));
        self.changes.fetch_add(1, Ordering::SeqCst);
    }
}
