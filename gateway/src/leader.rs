//! Tracks the address of the current leader.

use std::time::Duration;

use caprock_quorum::Leadership;
use tokio::sync::watch;
use tokio::time::Instant;

/// The leader's `host:port`, which is unknown during an election.
#[derive(Debug, Clone)]
pub struct LeaderAddress(watch::Receiver<Leadership>);

fn address(leadership: &Leadership) -> Option<&str> {
    leadership.leader().map(|leader| leader.address.as_str())
}

impl LeaderAddress {
    /// Follows a stream of leadership changes.
    pub fn new(leadership: watch::Receiver<Leadership>) -> Self {
        Self(leadership)
    }

    /// Returns the current leader's address.
    pub fn now(&self) -> Option<String> {
        address(&self.0.borrow()).map(str::to_owned)
    }

    /// Waits until a leader is known, or until the deadline. A member that is stopping learns of no
    /// further leader, so it does not keep its clients from another master.
    pub async fn by(&self, deadline: Instant) -> Option<String> {
        let mut leadership = self.0.clone();
        let known =
            leadership.wait_for(|now| now.leader().is_some() || *now == Leadership::Stopped);
        let known = tokio::time::timeout_at(deadline, known).await.ok()?.ok()?;
        address(&known).map(str::to_owned)
    }

    /// Waits until a leader with a different address is known.
    pub async fn other_than(&self, known: &str) {
        let mut leadership = self.0.clone();
        let is_other = |now: &Leadership| address(now).is_some_and(|leader| leader != known);
        if leadership.wait_for(is_other).await.is_err() {
            // The sender was dropped, so the process is stopping.
            std::future::pending::<()>().await;
        }
    }

    /// Marks the current state, so that the caller can later wait for a change since then.
    pub fn mark(&self) -> Mark {
        let mut leadership = self.0.clone();
        leadership.mark_unchanged();
        Mark(leadership)
    }
}

/// A marker from which the caller can wait for leadership changes without missing any.
#[derive(Debug)]
pub struct Mark(watch::Receiver<Leadership>);

impl Mark {
    /// Waits for a change since the mark, or for the timeout.
    pub async fn changed_or(mut self, timeout: Duration) {
        tokio::select! {
            // This fails only when the process is stopping.
            Ok(()) = self.0.changed() => {}
            () = tokio::time::sleep(timeout) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_quorum::Leader;

    use super::*;

    fn following(address: &str) -> Leadership {
        Leadership::Following(Leader {
            member_id: 1,
            address: address.to_owned(),
        })
    }

    #[tokio::test]
    async fn wait_for_a_leader_ends_when_the_member_stops() {
        let (sender, receiver) = watch::channel(Leadership::Unknown);
        let leader = LeaderAddress::new(receiver);
        let stop = async { sender.send_replace(Leadership::Stopped) };
        let found = leader.by(Instant::now() + Duration::from_secs(3_600));
        let found = tokio::time::timeout(Duration::from_secs(30), found);
        assert_eq!(tokio::join!(found, stop).0, Ok(None));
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
