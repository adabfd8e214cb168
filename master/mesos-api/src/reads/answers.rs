//! Caches large responses. One is built once for all concurrent identical requests, and rebuilt
//! only after the state changes. No reader receives a state older than its request.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use caprock_http::reply::Content;
use caprock_leader::LeaderView;
use caprock_master_access::reads::Snapshot;
use caprock_master_state::published::Published;
use caprock_registry::Registry;
use parking_lot::Mutex;

/// The number of distinct requests whose responses are cached.
const KEPT: usize = 4;
/// The size of the responses that stay cached besides the newest one.
const KEPT_BYTES: usize = 16 << 20;
/// How long a response stays cached after it was built.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// A buffer for a smaller response just grows as needed.
const LARGE_BYTES: usize = 1 << 20;

/// Everything that a response depends on, apart from the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    /// The call or endpoint, and the format. A client cannot invent new values.
    pub kind: String,
    /// The parameters, and the version of the ACLs.
    pub details: String,
    /// The requesting principal, whose permissions determine what is visible.
    pub principal: Option<String>,
    /// Whether the client accepts a compressed body.
    pub zip: bool,
}

/// An encoded response, and the state that it shows.
#[derive(Debug, Clone)]
pub struct Answer {
    pub content: Content,
    /// The index of the last log entry that the response reflects.
    pub applied: u64,
    taken_at: Instant,
    registry: Weak<Registry>,
    view: Weak<LeaderView>,
}

impl Answer {
    /// Returns whether the published state is unchanged since the response was built.
    fn is_current(&self, published: &Published) -> bool {
        std::ptr::eq(self.registry.as_ptr(), Arc::as_ptr(&published.registry()))
            && std::ptr::eq(self.view.as_ptr(), Arc::as_ptr(&published.view()))
    }
}

#[derive(Debug)]
struct Slot {
    question: Question,
    /// Locked while the response is being built, so identical requests wait for it.
    last: Mutex<Option<Answer>>,
}

/// The cached responses.
#[derive(Debug, Default)]
pub struct Answers {
    /// The most recently requested one is last.
    slots: Mutex<Vec<Arc<Slot>>>,
    /// The size of the latest large response of each kind.
    sizes: Mutex<BTreeMap<String, usize>>,
}

impl Answers {
    /// Returns a cached response that is recent enough, or builds one with `write`. This blocks the
    /// calling thread meanwhile.
    ///
    /// # Errors
    /// Returns the errors of `write`.
    pub fn get<E>(
        &self,
        published: &Published,
        asked_at: Instant,
        question: Question,
        write: impl FnOnce(Snapshot, &mut Vec<u8>) -> Result<(), E>,
    ) -> Result<Answer, E> {
        let zip = question.zip;
        let slot = self.slot(question);
        let mut last = slot.last.lock();
        let usable = |last: &&Answer| last.taken_at >= asked_at || last.is_current(published);
        if let Some(answer) = last.as_ref().filter(usable) {
            return Ok(answer.clone());
        }
        *last = None;
        self.shrink();
        let taken_at = Instant::now();
        let snapshot = Snapshot::take(published);
        let (registry, view) = (
            Arc::downgrade(&snapshot.registry),
            Arc::downgrade(&snapshot.view),
        );
        let applied = snapshot.registry.applied();
        let bytes = self.fill(&slot.question.kind, |out| write(snapshot, out))?;
        let answer = Answer {
            content: Content::new(bytes, zip),
            applied,
            taken_at,
            registry,
            view,
        };
        *last = Some(answer.clone());
        Ok(answer)
    }

    /// Fills a buffer that fits the previous response of this kind. A buffer that doubled instead
    /// would need up to three times the memory of a large response while it is copied.
    ///
    /// # Errors
    /// Returns the errors of `write`.
    pub fn fill<E>(
        &self,
        kind: &str,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<Vec<u8>, E> {
        let sizes = || self.sizes.lock();
        let expected = sizes().get(kind).copied().unwrap_or(0);
        let mut out = Vec::with_capacity(expected + expected / 4);
        write(&mut out)?;
        if out.len() >= LARGE_BYTES {
            sizes().insert(kind.to_owned(), out.len());
        }
        // The limits on unread responses count only the length.
        if out.len() < expected / 2 {
            out.shrink_to_fit();
        }
        Ok(out)
    }

    fn slot(&self, question: Question) -> Arc<Slot> {
        let mut slots = self.slots.lock();
        let known = slots.iter().position(|slot| slot.question == question);
        let slot = match known {
            Some(index) => slots.remove(index),
            None => Arc::new(Slot {
                question,
                last: Mutex::new(None),
            }),
        };
        if slots.len() >= KEPT {
            slots.remove(0);
        }
        slots.push(Arc::clone(&slot));
        slot
    }

    /// Evicts the responses that exceed `KEPT_BYTES`, before another one is built.
    fn shrink(&self) {
        let slots = self.slots.lock();
        let mut room = KEPT_BYTES;
        // A locked slot is being written.
        for mut last in slots.iter().rev().filter_map(|it| it.last.try_lock()) {
            let bytes = last.as_ref().map_or(0, |last| last.content.size());
            match room.checked_sub(bytes) {
                Some(rest) => room = rest,
                None => *last = None,
            }
        }
    }

    /// Evicts old responses periodically. This never returns.
    pub async fn evict_expired(&self) -> Infallible {
        loop {
            tokio::time::sleep(KEPT_FOR).await;
            let mut slots = self.slots.lock();
            slots.retain(|slot| {
                // A locked slot is being written.
                let last = slot.last.try_lock();
                last.is_none_or(|last| last.as_ref().is_some_and(is_fresh))
            });
        }
    }
}

fn is_fresh(answer: &Answer) -> bool {
    answer.taken_at.elapsed() < KEPT_FOR
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use caprock_master_state::published::Shown;

    fn published() -> Published {
        Published::new(Shown {
            completed_frameworks: 1,
            completed_tasks_per_framework: 1,
            unreachable_tasks_per_framework: 1,
        })
    }

    fn question(call: &str) -> Question {
        Question {
            kind: "State".to_owned(),
            details: call.to_owned(),
            principal: None,
            zip: false,
        }
    }

    /// Returns how many responses were built for these requests.
    fn written(answers: &Answers, published: &Published, questions: &[&str]) -> usize {
        let mut count = 0;
        for call in questions {
            let write = |_, out: &mut Vec<u8>| {
                count += 1;
                out.write_all(call.as_bytes())
            };
            answers
                .get(published, Instant::now(), question(call), write)
                .unwrap();
        }
        count
    }

    #[test]
    fn unchanged_state_reuses_the_cached_response() {
        let (answers, published) = (Answers::default(), published());
        assert_eq!(written(&answers, &published, &["a", "a", "b", "a"]), 2);
        published.set_view(LeaderView::default());
        assert_eq!(written(&answers, &published, &["a", "a"]), 1);
        published.set_registry((*published.registry_to_keep()).clone());
        assert_eq!(written(&answers, &published, &["a", "a"]), 1);
    }

    #[test]
    fn cache_size_is_bounded() {
        let (answers, published) = (Answers::default(), published());
        assert_eq!(written(&answers, &published, &["a", "b", "c", "d", "e"]), 5);
        assert_eq!(written(&answers, &published, &["e", "d", "c", "b"]), 0);
        assert_eq!(written(&answers, &published, &["a"]), 1);
    }

    #[test]
    fn only_the_newest_of_several_large_responses_stays_cached() {
        let (answers, published) = (Answers::default(), published());
        for call in ["old", "new"] {
            let write = |_, out: &mut Vec<u8>| out.write_all(&vec![0; KEPT_BYTES + 1]);
            let answer = answers.get(&published, Instant::now(), question(call), write);
            answer.unwrap();
        }
        assert_eq!(written(&answers, &published, &["new"]), 0);
        assert_eq!(written(&answers, &published, &["old"]), 1);
    }

    #[test]
    fn large_response_fits_its_buffer_from_the_second_time_on() {
        let answers = Answers::default();
        let capacities = |kind, bytes| {
            let mut at_start = 0;
            let filled = answers.fill(kind, |out| {
                at_start = out.capacity();
                out.write_all(&vec![0; bytes])
            });
            let at_end = filled.unwrap().capacity();
            (at_start, at_end)
        };
        assert_eq!(capacities("State", 8 << 20).0, 0);
        assert_eq!(capacities("State", 10), (10 << 20, 10));
        assert_eq!(capacities("Slaves", 10).0, 0);
        assert_eq!(capacities("State", 9 << 20), (10 << 20, 10 << 20));
    }

    #[test]
    fn errors_are_not_cached() {
        let (answers, published) = (Answers::default(), published());
        let refused = answers.get(&published, Instant::now(), question("a"), |_, _| Err("no"));
        assert_eq!(refused.unwrap_err(), "no");
        assert_eq!(written(&answers, &published, &["a"]), 1);
    }

    #[test]
    fn concurrent_readers_share_one_response() {
        let (answers, published) = (Answers::default(), published());
        let (before, write) = (Instant::now(), |_, _: &mut _| Ok::<_, ()>(()));
        let first = answers.get(&published, before, question("a"), write);
        published.set_view(LeaderView::default());
        let second = answers.get(&published, before, question("a"), write);
        let third = answers.get(&published, Instant::now(), question("a"), write);
        let [first, second, third] = [first, second, third].map(|a| a.unwrap().taken_at);
        assert_eq!(first, second);
        assert!(third > second);
    }
}
