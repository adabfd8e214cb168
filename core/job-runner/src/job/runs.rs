//! The runs of a job, in a tree that keeps the cost of a step independent of their number.
//!
//! A clone shares all nodes, and a write copies only those on the path to its run. Each node counts
//! its runs by [`Kind`] when it is first asked, and forgets the counts when it is borrowed mutably.
//! No code that changes a run therefore has to maintain an index.

use std::fmt;
use std::iter::{Flatten, repeat_n, successors};
use std::ops::{self, Range};
use std::sync::{Arc, OnceLock};

use caprock_jobs::Index;
use caprock_jobs::record::Stored;

use super::{Outcome, Run};

/// A node has up to `2^BITS` runs or children.
const BITS: u32 = 5;

/// A property by which runs are counted and found. A run can have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Succeeded,
    Failed,
    Cancelled,
    /// It was cancelled because its job has reached `max_failures`.
    Skipped,
    /// It has no outcome.
    Unfinished,
    /// It has a task.
    Placed,
    /// It has a task that does not wait in a list, and no outcome.
    Running,
    /// It has a backoff, and no main task.
    Delayed,
    /// It has had an eviction, and has no outcome.
    Evicted,
    /// A user has cancelled it, and it has no outcome.
    Cancelling,
    /// An attempt has failed, but the run has not.
    Retried,
}

impl Kind {
    const ALL: [Self; 11] = [
        Self::Succeeded,
        Self::Failed,
        Self::Cancelled,
        Self::Skipped,
        Self::Unfinished,
        Self::Placed,
        Self::Running,
        Self::Delayed,
        Self::Evicted,
        Self::Cancelling,
        Self::Retried,
    ];

    fn includes(self, run: &Run) -> bool {
        match self {
            Self::Succeeded => run.outcome == Some(Outcome::Succeeded),
            Self::Failed => run.outcome == Some(Outcome::Failed),
            Self::Cancelled => run.outcome == Some(Outcome::Cancelled),
            Self::Skipped => run.is_skipped,
            Self::Unfinished => run.outcome.is_none(),
            Self::Placed => !run.tasks.is_empty(),
            Self::Running => run.outcome.is_none() && !run.tasks.is_empty() && !run.waits_in_list(),
            Self::Delayed => run.not_before.is_some() && run.live().is_none(),
            Self::Evicted => run.outcome.is_none() && run.eviction.is_some(),
            Self::Cancelling => run.outcome.is_none() && run.is_cancelled,
            Self::Retried => run.failures > 0 && run.outcome != Some(Outcome::Failed),
        }
    }
}

/// The runs of a job, ordered by index.
#[derive(Clone)]
pub struct Runs {
    root: Node,
    len: usize,
}

#[derive(Clone)]
struct Node {
    body: Body,
    counts: OnceLock<[u32; Kind::ALL.len()]>,
    stored_bytes: OnceLock<usize>,
}

#[derive(Clone)]
enum Body {
    Page(Vec<Run>),
    /// The children, each of which has room for `2^bits` runs.
    Branch(u32, Vec<Arc<Node>>),
}

/// Splits a position into the number of a child and the position in that child.
fn locate(position: usize, bits: u32) -> (usize, usize) {
    (position >> bits, position % (1 << bits))
}

impl Node {
    fn new(body: Body) -> Self {
        Self {
            body,
            counts: OnceLock::new(),
            stored_bytes: OnceLock::new(),
        }
    }

    /// Creates a node with room for `2^bits` runs, and with `len` that have not started.
    fn fresh(bits: u32, len: usize) -> Self {
        if bits == BITS {
            return Self::new(Body::Page(vec![Run::default(); len]));
        }
        let bits = bits - BITS;
        let ((full, rest), mut children) = (locate(len, bits), Vec::new());
        if full > 0 {
            children.extend(repeat_n(Arc::new(Self::fresh(bits, 1 << bits)), full));
        }
        if rest > 0 {
            children.push(Arc::new(Self::fresh(bits, rest)));
        }
        Self::new(Body::Branch(bits, children))
    }

    /// Returns the binary logarithm of the number of runs for which the node has room.
    fn bits(&self) -> u32 {
        match &self.body {
            Body::Page(_) => BITS,
            Body::Branch(bits, _) => bits + BITS,
        }
    }

    fn body_mut(&mut self) -> &mut Body {
        self.counts = OnceLock::new();
        self.stored_bytes = OnceLock::new();
        &mut self.body
    }

    fn get(&self, position: usize) -> Option<&Run> {
        match &self.body {
            Body::Page(runs) => runs.get(position),
            Body::Branch(bits, children) => {
                let (child, position) = locate(position, *bits);
                children.get(child)?.get(position)
            }
        }
    }

    /// Returns the page of a position, which is at most one after the last run.
    fn page_mut(&mut self, position: usize) -> &mut Vec<Run> {
        match self.body_mut() {
            Body::Page(runs) => runs,
            Body::Branch(bits, children) => {
                let (child, position) = locate(position, *bits);
                if child == children.len() {
                    children.push(Arc::new(Self::fresh(*bits, 0)));
                }
                Arc::make_mut(&mut children[child]).page_mut(position)
            }
        }
    }

    fn collect_pages<'a>(&'a mut self, pages: &mut Vec<&'a mut Vec<Run>>) {
        match self.body_mut() {
            Body::Page(runs) => pages.push(runs),
            Body::Branch(_, children) => {
                for child in children {
                    Arc::make_mut(child).collect_pages(pages);
                }
            }
        }
    }

    fn count(&self, kind: Kind) -> u32 {
        let count_all = || {
            Kind::ALL.map(|kind| -> u32 {
                match &self.body {
                    Body::Page(runs) => runs.iter().map(|it| u32::from(kind.includes(it))).sum(),
                    Body::Branch(_, children) => children.iter().map(|it| it.count(kind)).sum(),
                }
            })
        };
        self.counts.get_or_init(count_all)[kind as usize]
    }

    fn stored_bytes(&self) -> usize {
        *self.stored_bytes.get_or_init(|| match &self.body {
            Body::Page(runs) => runs.iter().map(|run| run.encode().len()).sum(),
            Body::Branch(_, children) => children.iter().map(|it| it.stored_bytes()).sum(),
        })
    }

    /// Returns the first page that starts at `from` or later and may have a run of this kind, with
    /// the position of its start.
    fn next_page(&self, kind: Kind, from: usize) -> Option<(usize, &[Run])> {
        match &self.body {
            Body::Page(runs) => (from == 0).then_some((0, runs.as_slice())),
            Body::Branch(bits, children) => {
                let later = children.iter().enumerate().skip(from >> *bits);
                let mut later = later.filter(|(_, child)| child.count(kind) > 0);
                later.find_map(|(number, child)| {
                    let start = number << *bits;
                    let (offset, runs) = child.next_page(kind, from.saturating_sub(start))?;
                    Some((start + offset, runs))
                })
            }
        }
    }

    fn last_with(&self, kind: Kind) -> Option<&Run> {
        match &self.body {
            Body::Page(runs) => runs.iter().rfind(|run| kind.includes(run)),
            Body::Branch(_, children) => {
                let child = children.iter().rfind(|it| it.count(kind) > 0)?;
                child.last_with(kind)
            }
        }
    }
}

impl Runs {
    /// Creates runs that have not started. They share their memory until they change.
    pub fn fresh(len: usize) -> Self {
        let bits = len.next_power_of_two().ilog2().max(1);
        let root = Node::fresh(bits.next_multiple_of(BITS), len);
        Self { root, len }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, position: usize) -> Option<&Run> {
        self.root.get(position)
    }

    pub fn get_mut(&mut self, position: usize) -> Option<&mut Run> {
        if position >= self.len {
            return None;
        }
        self.root
            .page_mut(position)
            .get_mut(locate(position, BITS).1)
    }

    pub fn first(&self) -> Option<&Run> {
        self.get(0)
    }

    /// Visits every run. Code that runs for each task or step of an array uses [`Self::with`].
    pub fn iter(&self) -> Iter<'_> {
        Iter {
            runs: self,
            positions: 0..self.len,
        }
    }

    /// Visits every run, and copies those that a clone shares.
    pub fn iter_mut(&mut self) -> IterMut<'_> {
        let mut pages = Vec::new();
        self.root.collect_pages(&mut pages);
        pages.into_iter().flatten()
    }

    /// Returns the number of runs of a kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.root.count(kind) as usize
    }

    /// Returns the runs of a kind, without reading the pages that have none.
    pub fn with(&self, kind: Kind) -> impl Iterator<Item = (Index, &Run)> {
        let pages = successors(self.root.next_page(kind, 0), move |(start, _)| {
            self.root.next_page(kind, *start + (1_usize << BITS))
        });
        let runs = pages.flat_map(|(start, runs)| (start..).map(Index::at).zip(runs));
        runs.filter(move |(_, run)| kind.includes(run))
    }

    /// Returns the indexes of those runs, for a caller that changes them.
    pub fn indexes_with(&self, kind: Kind) -> Vec<Index> {
        self.with(kind).map(|(index, _)| index).collect()
    }

    /// Returns the last run of a kind.
    pub fn last_with(&self, kind: Kind) -> Option<&Run> {
        self.root.last_with(kind)
    }

    /// Returns the size of all runs as records.
    pub fn stored_bytes(&self) -> usize {
        self.root.stored_bytes()
    }

    pub fn push(&mut self, run: Run) {
        let bits = self.root.bits();
        if self.len == 1_usize << bits {
            let full = std::mem::replace(&mut self.root, Node::fresh(BITS, 0));
            self.root = Node::new(Body::Branch(bits, vec![Arc::new(full)]));
        }
        self.root.page_mut(self.len).push(run);
        self.len += 1;
    }

    /// Removes the last run if it passes a test.
    pub fn pop_if(&mut self, test: impl FnOnce(&Run) -> bool) -> Option<Run> {
        let last = self.len.checked_sub(1)?;
        if !test(&self[last]) {
            return None;
        }
        self.len = last;
        self.root.page_mut(last).pop()
    }

    /// Returns the number of runs that another tree does not share with this one.
    #[cfg(test)]
    pub(crate) fn copied_since(&self, other: &Self) -> usize {
        let pairs = self.iter().zip(other);
        pairs
            .filter(|(own, other)| !std::ptr::eq(*own, *other))
            .count()
    }
}

#[derive(Clone, Debug)]
pub struct Iter<'a> {
    runs: &'a Runs,
    positions: Range<usize>,
}

pub type IterMut<'a> = Flatten<std::vec::IntoIter<&'a mut Vec<Run>>>;

impl<'a> Iterator for Iter<'a> {
    type Item = &'a Run;

    fn next(&mut self) -> Option<&'a Run> {
        self.runs.get(self.positions.next()?)
    }

    fn nth(&mut self, skipped: usize) -> Option<&'a Run> {
        self.runs.get(self.positions.nth(skipped)?)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.positions.size_hint()
    }
}

impl<'a> IntoIterator for &'a Runs {
    type Item = &'a Run;
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl<'a> IntoIterator for &'a mut Runs {
    type Item = &'a mut Run;
    type IntoIter = IterMut<'a>;

    fn into_iter(self) -> IterMut<'a> {
        self.iter_mut()
    }
}

impl ops::Index<usize> for Runs {
    type Output = Run;

    #[track_caller]
    fn index(&self, position: usize) -> &Run {
        self.get(position).expect("the run exists")
    }
}

impl ops::IndexMut<usize> for Runs {
    #[track_caller]
    fn index_mut(&mut self, position: usize) -> &mut Run {
        self.get_mut(position).expect("the run exists")
    }
}

impl Default for Runs {
    fn default() -> Self {
        Self::fresh(0)
    }
}

impl PartialEq for Runs {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other)
    }
}

/// Omits the shape of the tree, so that equal jobs look the same.
impl fmt::Debug for Runs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::Millis;
    use proptest::prelude::*;

    use super::*;

    fn run(number: u32) -> Run {
        let outcomes = [Outcome::Succeeded, Outcome::Failed, Outcome::Cancelled];
        Run {
            ended: number,
            outcome: outcomes.get(number as usize % 5).copied(),
            failures: number % 2,
            not_before: number.is_multiple_of(3).then_some(Millis(1)),
            is_cancelled: number.is_multiple_of(7),
            ..Run::default()
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn behaves_like_a_vector(
            len in prop_oneof![0..3_usize, 30..35_usize, 1_022..1_027_usize],
            edits in prop::collection::vec((0..4_u8, 0..1_100_usize, 0..210_u32), 0..12),
        ) {
            let (mut runs, mut plain) = (Runs::fresh(len), vec![Run::default(); len]);
            for (edit, position, number) in edits {
                let before = (runs.clone(), plain.clone());
                let position = position % (plain.len() + 1);
                match edit {
                    0 => {
                        runs.push(run(number));
                        plain.push(run(number));
                    }
                    1 => {
                        let popped = runs.pop_if(|_| true);
                        prop_assert_eq!(popped, plain.pop());
                    }
                    2 => {
                        let both = runs.get_mut(position).into_iter();
                        both.chain(plain.get_mut(position)).for_each(|it| *it = run(number));
                    }
                    _ => runs.iter_mut().chain(&mut plain).for_each(|it| it.failures += 1),
                }
                prop_assert!(runs.iter().eq(&plain) && before.0.iter().eq(&before.1));
                prop_assert_eq!((runs.len(), runs.get(plain.len())), (plain.len(), None));
                for kind in Kind::ALL {
                    let all = Index::all().zip(&plain);
                    let found = Vec::from_iter(all.filter(|(_, it)| kind.includes(it)));
                    prop_assert_eq!(runs.count(kind), found.len());
                    prop_assert_eq!(runs.last_with(kind), found.last().map(|it| it.1));
                    prop_assert!(runs.with(kind).eq(found));
                }
            }
        }
    }

    #[test]
    fn stored_size_follows_a_write() {
        let mut runs = Runs::fresh(2_000);
        let (before, empty) = (runs.stored_bytes(), Run::default().encode().len());
        assert_eq!(before, 2_000 * empty);
        runs[1_500] = run(21);
        assert_eq!(runs.stored_bytes(), before - empty + run(21).encode().len());
    }

    #[test]
    fn write_after_a_clone_copies_and_counts_one_page() {
        fn uncounted(node: &Node) -> usize {
            match &node.body {
                _ if node.counts.get().is_some() => 0,
                Body::Page(runs) => runs.len(),
                Body::Branch(_, children) => children.iter().map(|it| uncounted(it)).sum(),
            }
        }
        let mut runs = Runs::fresh(100_000);
        assert_eq!(runs.count(Kind::Unfinished), 100_000);
        let view = runs.clone();
        runs[54_321].outcome = Some(Outcome::Failed);
        assert_eq!((runs.copied_since(&view), uncounted(&runs.root)), (32, 32));
        assert_eq!(runs.indexes_with(Kind::Failed), [Index(54_321)]);
        assert_eq!(view.count(Kind::Failed), 0);
    }
}
