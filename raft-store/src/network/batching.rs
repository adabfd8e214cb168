//! Merges openraft's messages to a follower into fewer, larger ones. However small, each message
//! costs both members several wakeups and the follower a sync.
//!
//! | What | Waits |
//! |---|---|
//! | entries for a follower of the smallest majority | for the answer to the message before |
//! | entries for a spare follower | for more, as long as the others commit them |
//! | a new commit index | for entries; no client waits for followers to apply |
//!
//! On an idle log, nothing that a commit needs is delayed.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::Fuse;
use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::MemberId;
use crate::engine::types::{LogId, TypeConfig};
use crate::log::size_of_entry;

type Request = AppendEntriesRequest<TypeConfig>;

/// The maximum delay of entries while nothing is being committed.
const ENTRY_DELAY_MAX: Duration = Duration::from_millis(5);
/// The maximum delay of any message. Followers also learn of commits at this interval, because
/// applying entries in batches is much cheaper.
const HOLD: Duration = Duration::from_millis(20);
/// A message of this size is sent without further delay.
const FULL_BYTES: usize = 256 << 10;

/// Returns whether this follower is a spare, meaning that the members before it form a majority
/// with the leader. Those members start elections first, so they should have the longest logs.
pub(super) fn is_spare<'a>(
    follower: MemberId,
    leader: MemberId,
    members: impl ExactSizeIterator<Item = &'a MemberId>,
) -> bool {
    let needed = members.len() / 2;
    let mut followers = members.filter(|id| **id != leader).skip(needed);
    followers.any(|id| *id == follower)
}

/// The state shared by the two directions of a stream.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress(Arc<watch::Sender<State>>);

#[derive(Debug, Default)]
struct State {
    /// The number of responses, to batches and to the stream's first message.
    answered: u64,
    matched: Option<LogId>,
    committed: Option<LogId>,
    /// Whether this follower is needed for commits, because the other followers were too slow
    /// without it and have not overtaken it since.
    is_needed: bool,
}

impl Progress {
    /// Records a response from the follower, whose log matches up to `matched`.
    pub(super) fn note_answer(&self, matched: Option<LogId>) {
        self.0.send_modify(|state| {
            state.answered += 1;
            let brought_entries = matched > std::mem::replace(&mut state.matched, matched);
            if brought_entries && state.committed >= matched {
                state.is_needed = false;
            }
        });
    }

    /// Changes the state without waking any waiter.
    fn note(&self, change: impl FnOnce(&mut State)) {
        self.0.send_if_modified(|state| {
            change(state);
            false
        });
    }
}

/// Batches the messages that follow the first one of a stream.
pub(super) fn batches(
    requests: impl Stream<Item = Request> + Unpin,
    progress: Progress,
    is_spare: impl Fn() -> bool,
) -> impl Stream<Item = Request> {
    let batcher = Batcher {
        requests: requests.fuse(),
        progress,
        sent: 1,
        commit_due: Instant::now(),
    };
    stream::unfold((batcher, is_spare), |(mut batcher, is_spare)| async move {
        let first = batcher.requests.next().await?;
        let batch = batcher.gather(first, is_spare()).await;
        Some((batch, (batcher, is_spare)))
    })
}

struct Batcher<S> {
    requests: Fuse<S>,
    progress: Progress,
    sent: u64,
    commit_due: Instant,
}

impl<S: Stream<Item = Request> + Unpin> Batcher<S> {
    async fn gather(&mut self, mut batch: Request, is_spare: bool) -> Request {
        let latest = Instant::now() + HOLD;
        let mut bytes = bytes_of(&batch);
        let mut stalled_at = Instant::now() + ENTRY_DELAY_MAX;
        let mut answers = self.progress.0.subscribe();
        while bytes < FULL_BYTES {
            let (committed, sent) = (batch.leader_commit, self.sent);
            self.progress.note(|state| state.committed = committed);
            let is_open = has_uncommitted(&batch);
            let is_wanted = match is_spare {
                true => is_open && answers.borrow().is_needed,
                false => !batch.entries.is_empty(),
            };
            let answered = async { answers.wait_for(|it| it.answered >= sent).await.is_ok() };
            let next = tokio::select! {
                biased;
                next = self.requests.next() => next,
                _ = answered, if is_wanted => None,
                () = sleep_until(stalled_at), if is_open => {
                    self.progress.note(|state| state.is_needed = true);
                    None
                }
                () = sleep_until(latest) => None,
            };
            let Some(next) = next else { break };
            if !is_open || next.leader_commit > committed {
                stalled_at = Instant::now() + ENTRY_DELAY_MAX;
            }
            bytes += bytes_of(&next);
            join(&mut batch, next);
        }
        self.sent += 1;
        self.pace_commit(batch)
    }

    /// Omits the commit index from a batch of entries unless it is due. An omitted index is sent
    /// with a later message or the next heartbeat.
    fn pace_commit(&mut self, mut batch: Request) -> Request {
        let now = Instant::now();
        if batch.entries.is_empty() || now >= self.commit_due {
            self.commit_due = now + HOLD;
        } else {
            batch.leader_commit = None;
        }
        batch
    }
}

pub(super) fn bytes_of(request: &Request) -> usize {
    request.entries.iter().map(size_of_entry).sum()
}

fn last_entry(request: &Request) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id)
}

fn has_uncommitted(request: &Request) -> bool {
    last_entry(request) > request.leader_commit
}

fn join(batch: &mut Request, next: Request) {
    assert!(
        batch.vote == next.vote && last_entry(batch).or(batch.prev_log_id) == next.prev_log_id,
        "the engine's requests on one stream follow each other"
    );
    batch.entries.extend(next.entries);
    batch.leader_commit = next.leader_commit;
}

#[cfg(test)]
mod tests;
