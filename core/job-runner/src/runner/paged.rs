//! A map by job ID whose clones share all pages of IDs that have not changed.
//!
//! A view clones the runner, so its maps must be cheap to clone. The trees of `rpds` would be too,
//! but they have a node for each entry, and rounds and lists look up or visit very many jobs.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use caprock_jobs::JobId;

/// The number of consecutive IDs that a write copies if a clone shares them.
const PAGE: u64 = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Paged<V> {
    /// No page is empty.
    pages: BTreeMap<u64, Arc<BTreeMap<JobId, V>>>,
    len: usize,
}

impl<V> Default for Paged<V> {
    fn default() -> Self {
        let (pages, len) = Default::default();
        Self { pages, len }
    }
}

fn page_of(id: JobId) -> u64 {
    id.0 / PAGE
}

impl<V: Clone> Paged<V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, id: JobId) -> Option<&V> {
        self.pages.get(&page_of(id))?.get(&id)
    }

    pub fn get_mut(&mut self, id: JobId) -> Option<&mut V> {
        Arc::make_mut(self.pages.get_mut(&page_of(id))?).get_mut(&id)
    }

    pub fn insert(&mut self, id: JobId, value: V) {
        let page = Arc::make_mut(self.pages.entry(page_of(id)).or_default());
        self.len += usize::from(page.insert(id, value).is_none());
    }

    pub fn remove(&mut self, id: JobId) -> Option<V> {
        let page = Arc::make_mut(self.pages.get_mut(&page_of(id))?);
        let value = page.remove(&id)?;
        if page.is_empty() {
            self.pages.remove(&page_of(id));
        }
        self.len -= 1;
        Some(value)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.pages.values().flat_map(|page| page.values())
    }

    pub fn range(
        &self,
        ids: impl RangeBounds<JobId>,
    ) -> impl DoubleEndedIterator<Item = (&JobId, &V)> {
        let ids = (ids.start_bound().cloned(), ids.end_bound().cloned());
        let page = |bound| match bound {
            Bound::Included(id) | Bound::Excluded(id) => Bound::Included(page_of(id)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let pages = self.pages.range((page(ids.0), page(ids.1)));
        pages.flat_map(move |(_, page)| page.range(ids))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_an_ordered_map(
            writes in prop::collection::vec((0..12_u64, any::<Option<u8>>()), 0..60),
            (after, length) in (0..4 * PAGE, 0..4 * PAGE),
        ) {
            let (mut paged, mut plain) = (Paged::default(), BTreeMap::new());
            for (number, value) in writes {
                let (id, before) = (JobId(number * PAGE / 3), (paged.clone(), plain.clone()));
                if let Some(value) = value {
                    paged.insert(id, value);
                    plain.insert(id, value);
                } else {
                    prop_assert_eq!(paged.remove(id), plain.remove(&id));
                }
                prop_assert_eq!((paged.get(id), paged.len()), (plain.get(&id), plain.len()));
                prop_assert!(before.0.values().eq(before.1.values()));
            }
            let ids = (Bound::Excluded(JobId(after)), Bound::Included(JobId(after + length)));
            prop_assert!(paged.range(ids).rev().eq(plain.range(ids).rev()));
            prop_assert!(paged.pages.values().all(|page| !page.is_empty()));
        }
    }

    #[test]
    fn write_after_a_clone_copies_one_page() {
        let (mut paged, value) = (Paged::default(), Arc::new(()));
        (0..10 * PAGE).for_each(|id| paged.insert(JobId(id), Arc::clone(&value)));
        let (before, _view) = (Arc::strong_count(&value), paged.clone());
        assert_eq!(Arc::strong_count(&value), before);
        paged.get_mut(JobId(PAGE));
        assert_eq!((Arc::strong_count(&value) - before) as u64, PAGE);
    }
}
