//! The values that a member publishes to the application and to its own tasks. A watcher is woken
//! only if its value has changed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::status::Status;
use crate::{Leader, Leadership};

#[derive(Default)]
pub(crate) struct Published {
    status: watch::Sender<Status>,
    leadership: watch::Sender<Leadership>,
    member_addresses: watch::Sender<Vec<String>>,
    caught_up_in_us: AtomicU64,
}

impl Published {
    pub(crate) fn watch_status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    pub(crate) fn watch_member_addresses(&self) -> watch::Receiver<Vec<String>> {
        self.member_addresses.subscribe()
    }

    /// Publishes the status, and the addresses of its members.
    pub(crate) fn set_status(&self, status: &Status) {
        self.member_addresses.send_if_modified(|published| {
            let addresses = status.members.iter().map(|member| &member.address);
            let changed = !published.iter().eq(addresses.clone());
            if changed {
                *published = addresses.cloned().collect();
            }
            changed
        });
        self.status.send_if_modified(|published| {
            let changed = published != status;
            if changed {
                published.clone_from(status);
            }
            changed
        });
    }

    /// Borrows the leadership, which cannot change until the result is dropped.
    pub(crate) fn leadership(&self) -> watch::Ref<'_, Leadership> {
        self.leadership.borrow()
    }

    pub(crate) fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// Publishes a change, unless the state is already `Stopped`.
    pub(crate) fn set_leadership(&self, now: Leadership) {
        // The application would receive requests before it has prepared for this leadership.
        assert!(
            now.leading_term().is_none(),
            "only `serve` makes this member the leader"
        );
        self.leadership.send_if_modified(|published| {
            let changed = *published != now && *published != Leadership::Stopped;
            if changed {
                *published = now;
            }
            changed
        });
    }

    /// Publishes this member as the leader, if it still holds the leadership with this serial
    /// number.
    pub(crate) fn serve(&self, leader: Leader, serial: u64) {
        self.leadership
            .send_if_modified(|published| match published {
                Leadership::Ready {
                    term,
                    serial: ready,
                } if *ready == serial => {
                    let term = *term;
                    *published = Leadership::Leading {
                        leader,
                        term,
                        serial,
                    };
                    true
                }
                _ => false,
            });
    }

    /// Returns how long this member took to catch up after its last election.
    pub(crate) fn caught_up_in(&self) -> Duration {
        Duration::from_micros(self.caught_up_in_us.load(Ordering::Relaxed))
    }

    pub(crate) fn set_caught_up_in(&self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.caught_up_in_us.store(took_us, Ordering::Relaxed);
    }
}
