//! Remembers the exit statuses of recent containers, because their files are usually removed before
//! a client asks (Mesos keeps them until the parent is destroyed).

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use tokio::sync::watch;

/// A container's IDs, outermost first: a pod's ID precedes that of its task.
pub type ContainerPath = Vec<String>;

/// The raw wait(2) status, or `None` if the launcher was killed with the container.
pub type Exit = Option<i32>;

/// Maximum number of remembered exits.
const REMEMBERED_MAX: usize = 1_000;

/// The most recent exits.
#[derive(Debug)]
pub(super) struct Exits {
    known: Mutex<Known>,
    given_up: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Known {
    by_container: BTreeMap<ContainerPath, Exit>,
    oldest_first: VecDeque<ContainerPath>,
}

impl Default for Exits {
    fn default() -> Self {
        Self {
            known: Mutex::default(),
            given_up: watch::Sender::new(()),
        }
    }
}

impl Exits {
    /// Records an exit.
    pub fn remember(&self, container: ContainerPath, exit: Exit) {
        let mut known = self.known.lock();
        if known.by_container.insert(container.clone(), exit).is_none() {
            known.oldest_first.push_back(container);
        }
        while known.oldest_first.len() > REMEMBERED_MAX {
            if let Some(oldest) = known.oldest_first.pop_front() {
                known.by_container.remove(&oldest);
            }
        }
    }

    /// Returns the exit of a container, if it is remembered.
    pub fn of(&self, container: &[String]) -> Option<Exit> {
        self.known.lock().by_container.get(container).copied()
    }

    /// Forgets an exit. Returns false if it was not known.
    pub fn forget(&self, container: &[String]) -> bool {
        let mut known = self.known.lock();
        known.oldest_first.retain(|other| other != container);
        known.by_container.remove(container).is_some()
    }

    /// Announces that the state machine has released a container.
    pub fn given_up(&self) {
        self.given_up.send_replace(());
    }

    /// Returns a receiver that is notified whenever the state machine releases a container.
    pub fn watch_releases(&self) -> watch::Receiver<()> {
        self.given_up.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_exits_are_remembered() {
        let exits = Exits::default();
        let id = |number: usize| vec![number.to_string()];
        for number in 0..=REMEMBERED_MAX {
            exits.remember(id(number), Some(0));
        }
        assert_eq!(exits.of(&id(0)), None);
        assert_eq!(exits.of(&id(1)), Some(Some(0)));
        exits.remember(id(1), None);
        assert_eq!(exits.of(&id(1)), Some(None));
        assert!(exits.forget(&id(1)));
        assert!(!exits.forget(&id(1)));
    }
}
