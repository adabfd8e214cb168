//! A follower's promise not to vote until the leader's adaptive timeout has passed. Time is an
//! input.

use std::time::Duration;

use tokio::time::Instant;

use crate::MemberId;

/// The promise to the newest leader.
#[derive(Debug, Default)]
pub(super) struct Promise {
    /// `None` unless the newest leader states a timeout and still holds its lease.
    pub(super) given: Option<Given>,
    /// Messages of earlier terms are ignored.
    first_term: u64,
}

/// A promise that was given. It may have expired.
#[derive(Clone, Copy, Debug)]
pub(super) struct Given {
    pub(super) term: u64,
    pub(super) leader: MemberId,
    /// The timeout in the leader's last message.
    pub(super) timeout: Duration,
    /// When that message arrived.
    pub(super) heard: Instant,
    pub(super) until: Instant,
}

impl Promise {
    /// Records a message from a leader. A shorter timeout does not shorten an earlier promise.
    pub(super) fn renew(
        &mut self,
        term: u64,
        leader: MemberId,
        timeout: Option<Duration>,
        now: Instant,
    ) {
        if term < self.first_term {
            return;
        }
        self.first_term = term;
        let earlier = self.given.filter(|given| given.term == term);
        self.given = timeout.map(|timeout| Given {
            term,
            leader,
            timeout,
            heard: now,
            until: earlier.map_or(now, |given| given.until).max(now + timeout),
        });
    }

    /// Ends the promise permanently, because the leader of this term has given up its lease.
    pub(super) fn release(&mut self, term: u64) {
        self.first_term = self.first_term.max(term.saturating_add(1));
        self.given.take_if(|given| given.term <= term);
    }

    /// Extends the promise by a period in which this process was stalled. The leader's messages may
    /// be waiting in a socket, or the leader may run on the same stalled machine.
    pub(super) fn excuse_stall(&mut self, from: Instant, to: Instant) {
        if let Some(given) = self.given.as_mut().filter(|given| given.until > from) {
            let extended = given.until + to.duration_since(from);
            given.until = given.until.max(extended.min(to + given.timeout));
        }
    }

    /// Returns how long the promise still forbids a vote in this term.
    pub(super) fn forbids_for(&self, term: u64, now: Instant) -> Duration {
        let given = self.given.filter(|given| given.term < term);
        given.map_or(Duration::ZERO, |given| given.until.duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Returns a promise of 200 ms in term 5, and the time at which it was given.
    fn given() -> (Promise, Instant) {
        let (mut promise, start) = (Promise::default(), Instant::now());
        promise.renew(5, 1, Some(ms(200)), start);
        (promise, start)
    }

    #[test]
    fn shorter_timeout_does_not_shorten_a_promise() {
        let (mut promise, start) = given();
        promise.renew(5, 1, Some(ms(100)), start + ms(50));
        assert_eq!(promise.forbids_for(6, start + ms(50)), ms(150));
        promise.renew(5, 1, Some(ms(100)), start + ms(150));
        assert_eq!(promise.forbids_for(6, start + ms(150)), ms(100));
        assert_eq!(promise.forbids_for(6, start + ms(900)), ms(0));
    }

    #[test]
    fn only_the_newest_leader_counts() {
        let (mut promise, start) = given();
        promise.renew(4, 2, None, start);
        promise.release(4);
        assert_eq!(promise.forbids_for(6, start), ms(200));
        assert_eq!(promise.forbids_for(5, start), ms(0), "a late vote for it");
        promise.renew(6, 2, None, start);
        promise.renew(5, 1, Some(ms(200)), start);
        assert!(promise.given.is_none());
    }

    #[test]
    fn late_heartbeat_does_not_undo_a_resignation() {
        let (mut promise, start) = given();
        promise.release(5);
        promise.renew(5, 1, Some(ms(200)), start);
        assert_eq!(promise.forbids_for(6, start), ms(0));
        promise.renew(6, 2, Some(ms(200)), start);
        assert_eq!(promise.forbids_for(7, start), ms(200));
    }

    #[test]
    fn own_stall_does_not_count_as_silence() {
        let (mut promise, start) = given();
        promise.excuse_stall(start + ms(50), start + ms(5_000));
        assert_eq!(promise.forbids_for(6, start + ms(5_000)), ms(150));
    }

    #[test]
    fn stall_neither_revives_a_promise_nor_exceeds_the_timeout() {
        let (mut promise, start) = given();
        promise.excuse_stall(start + ms(250), start + ms(5_000));
        assert_eq!(promise.forbids_for(6, start + ms(250)), ms(0));
        promise.renew(5, 1, Some(ms(200)), start + ms(9_000));
        promise.excuse_stall(start + ms(6_000), start + ms(9_000));
        assert_eq!(promise.forbids_for(6, start + ms(9_000)), ms(200));
    }
}
