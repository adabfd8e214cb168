//! Where requests are forwarded to.

use std::time::Duration;

use caprock_raft_store::Leadership;
use tokio::sync::watch;
use tokio::time::Instant;

/// The leader's host:port as it changes; none during an election.
#[derive(Debug, Clone)]
pub struct LeaderAddress(watch::Receiver<Leadership>);

fn address(leadership: &Leadership) -> Option<&str> {
    leadership.leader().map(|leader| leader.address.as_str())
}

impl LeaderAddress {
    /// The address of whoever leads.
    pub fn new(leadership: watch::Receiver<Leadership>) -> Self {
        Self(leadership)
    }

    /// The leader now.
    pub fn now(&self) -> Option<String> {
        address(&self.0.borrow()).map(str::to_owned)
    }

    /// The leader, waited for until the deadline.
    pub async fn by(&self, deadline: Instant) -> Option<String> {
        let mut leadership = self.0.clone();
        let known = leadership.wait_for(|now| now.leader().is_some());
        let known = tokio::time::timeout_at(deadline, known).await.ok()?.ok()?;
        address(&known).map(str::to_owned)
    }

    /// Returns when somebody at another address than this is known to lead.
    pub async fn other_than(&self, known: &str) {
        let mut leadership = self.0.clone();
        let is_other = |now: &Leadership| address(now).is_some_and(|leader| leader != known);
        if leadership.wait_for(is_other).await.is_err() {
            // Nobody publishes any more: the process is stopping.
            std::future::pending::<()>().await;
        }
    }

    /// Marks this moment, to wait later for a change of leader after it.
    pub fn mark(&self) -> Mark {
        let mut leadership = self.0.clone();
        leadership.mark_unchanged();
        Mark(leadership)
    }
}

/// A marked moment: no change of leader after it is missed.
#[derive(Debug)]
pub struct Mark(watch::Receiver<Leadership>);

impl Mark {
    /// Returns when something has changed since the mark, or after `patience`.
    pub async fn changed_or(mut self, patience: Duration) {
        tokio::select! {
            // Fails when nobody publishes any more: the process is stopping.
            Ok(()) = self.0.changed() => {}
            () = tokio::time::sleep(patience) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_raft_store::Leader;

    use super::*;

    fn following(address: &str) -> Leadership {
        Leadership::Following(Leader {
            member_id: 1,
            address: address.to_owned(),
        })
    }

    #[tokio::test]
    async fn a_change_between_the_mark_and_the_wait_is_not_missed() {
        let (sender, receiver) = watch::channel(following("a:1"));
        let leader = LeaderAddress::new(receiver);
        let mark = leader.mark();
        sender.send_replace(following("b:2"));
        let seen = mark.changed_or(Duration::from_secs(3_600));
        let seen = tokio::time::timeout(Duration::from_secs(30), seen).await;
        assert!(seen.is_ok());
        leader.mark().changed_or(Duration::from_millis(1)).await;
    }
}
