//! The masters that are currently connected.

use std::collections::BTreeMap;

use caprock_agent_core::LinkId;
use caprock_http::backlog::Backlog;
use caprock_proto::caprock::session::from_agent;
use tokio::sync::mpsc::error::TrySendError;

use crate::master_link::Outbox;

/// The outbox of each connected master.
#[derive(Debug, Default)]
pub struct Links {
    outboxes: BTreeMap<LinkId, (Outbox, Backlog)>,
}

impl Links {
    /// Records the start of a session.
    pub fn up(&mut self, link: LinkId, outbox: Outbox) {
        self.outboxes.insert(link, (outbox, Backlog::default()));
    }

    /// Records the end of a session.
    pub fn down(&mut self, link: LinkId) {
        self.outboxes.remove(&link);
    }

    /// Queues a message. Messages are dropped while a link is down, because the agent reports its
    /// state again when it reattaches.
    pub fn send(&mut self, link: LinkId, message: Box<from_agent::Message>) {
        let Some((outbox, backlog)) = self.outboxes.get(&link) else {
            return;
        };
        match backlog.try_send(outbox, message) {
            Ok(()) => {}
            Err(TrySendError::Closed(_)) => {}
            Err(TrySendError::Full(_)) => {
                tracing::warn!(
                    master = link.0,
                    "master is not reading messages; reconnecting"
                );
                // Dropping the outbox closes the session. The link then reports that it is down.
                self.outboxes.remove(&link);
            }
        }
    }

    /// Closes all sessions after their queued messages, and returns their number.
    pub fn close_all(&mut self) -> usize {
        let open = self.outboxes.len();
        self.outboxes.clear();
        open
    }
}
