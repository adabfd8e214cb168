//! Compares the chunks that a master needs with the objects that it knows.

use super::{CURRENT, Catalog, Flaw, Object, Question};
use crate::{Key, Ledger, Needed, Place};

/// What a comparison has found.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// What to ask the leader.
    pub questions: Vec<Question>,
    /// The chunks that return to the disk, because there is no current bucket.
    pub downloads: Vec<Key>,
    /// The chunks that have neither a file nor an object that could be read.
    pub unreadable: Vec<(Key, Object, Flaw)>,
    /// The size of the chunks that are not yet where the settings want them.
    pub moving_bytes: u64,
    /// Whether any chunk still depends on a previous bucket.
    pub needs_previous: bool,
}

impl Catalog {
    /// Compares up to `count` chunks after a key, and notes in the ledger which of them the buckets
    /// hold. Returns the key from which to continue.
    pub fn compare(
        &mut self,
        ledger: &mut Ledger,
        after: Option<&Key>,
        count: usize,
        plan: &mut Plan,
    ) -> Option<Key> {
        let page = ledger.needed_after(after, count);
        let last = page.last().map(|it| it.key.clone());
        if last.is_none() {
            // A manifest that has just arrived names chunks that have not been compared.
            let unread = ledger.unread_trees();
            plan.needs_previous |= unread.iter().any(|tree| ledger.has_file(tree));
        }
        let is_listed = self.is_listed();
        for mut chunk in page {
            chunk.place = self.place(ledger, &chunk, is_listed);
            self.plan(chunk, plan);
        }
        last
    }

    /// Brings the ledger in step with the objects of a chunk, and returns where it is then.
    fn place(&mut self, ledger: &mut Ledger, chunk: &Needed, is_listed: bool) -> Place {
        let key = &chunk.key;
        if chunk.place == Place::File || chunk.is_manifest {
            return chunk.place;
        }
        while let Some(object) = self.usable(key).filter(|it| it.size != chunk.size) {
            self.set_flaw(key, object, Some(Flaw::Damaged));
        }
        if self.usable(key).is_some() {
            ledger.adopt_remote(key, chunk.size);
        } else if is_listed && !self.may_have(key) {
            ledger.forget_remote(key);
        }
        if ledger.is_remote(key) {
            Place::Bucket
        } else {
            Place::Nowhere
        }
    }

    fn plan(&self, chunk: Needed, plan: &mut Plan) {
        let (key, has_file) = (&chunk.key, chunk.place == Place::File);
        if !has_file
            && self.usable(key).is_none()
            && let Some((object, flaw)) = self.flaw(key)
        {
            plan.unreadable.push((key.clone(), object, flaw));
        }
        // Manifests keep their files, so that a master knows its trees without the bucket. One is
        // offered only to get a newer object than that of a bucket which the leader may not know.
        let is_left_behind = self.usable(key).is_some_and(|it| it.bucket != CURRENT);
        let offers_file = has_file && (!chunk.is_manifest || is_left_behind);
        let is_placed = if self.has_current() {
            self.is_settled(key) && !offers_file
        } else {
            has_file
        };
        if is_placed {
            return;
        }
        if chunk.place != Place::Nowhere {
            plan.moving_bytes += u64::from(chunk.size);
        }
        plan.needs_previous |= !self.is_settled(key) && self.is_in_previous(key);
        if self.has_current() {
            plan.questions.push(self.question(chunk.key, offers_file));
        } else if self.usable(key).is_some() {
            plan.downloads.push(chunk.key);
        }
    }

    /// An archived object counts, because an operator can restore it.
    fn is_in_previous(&self, key: &Key) -> bool {
        let mut previous = self.of(key).iter().filter(|it| it.object.bucket != CURRENT);
        previous.any(|it| !matches!(it.flaw, Some(Flaw::Missing | Flaw::Damaged)))
    }
}
