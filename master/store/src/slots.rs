//! Bounds the work in progress, so that no owner can keep the others waiting.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Slots that are granted in the order of arrival. One owner uses or waits for only some of them.
#[derive(Debug)]
pub(crate) struct Slots {
    all: Arc<Semaphore>,
    per_owner: usize,
    owners: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

/// It is released on drop.
#[derive(Debug)]
pub(crate) struct Slot {
    _permits: [OwnedSemaphorePermit; 2],
}

impl Slots {
    pub fn new(all: usize, per_owner: usize) -> Self {
        Self {
            all: Arc::new(Semaphore::new(all)),
            per_owner,
            owners: Mutex::default(),
        }
    }

    pub async fn enter(&self, owner: &str) -> Slot {
        let own = self.of_owner(owner).acquire_owned().await;
        let shared = Arc::clone(&self.all).acquire_owned().await;
        let _permits = [own, shared].map(|it| it.expect("the semaphores are never closed"));
        Slot { _permits }
    }

    fn of_owner(&self, owner: &str) -> Arc<Semaphore> {
        let mut owners = self.owners.lock();
        if let Some(own) = owners.get(owner).and_then(Weak::upgrade) {
            return own;
        }
        owners.retain(|_, own| own.strong_count() > 0);
        let own = Arc::new(Semaphore::new(self.per_owner));
        owners.insert(owner.to_owned(), Arc::downgrade(&own));
        own
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn busy_owner_leaves_slots_to_others() {
        let slots = Slots::new(2, 1);
        let first = slots.enter("ann").await;
        assert!(slots.enter("ann").now_or_never().is_none());
        let _second = slots.enter("bob").now_or_never().unwrap();
        assert!(slots.enter("eve").now_or_never().is_none());
        drop(first);
        assert!(slots.enter("eve").now_or_never().is_some());
    }
}
