//! Wing and Gong's exhaustive search, with Lowe's memoization ("Testing for linearizability",
//! 2017). Tests compare the checker's results with it.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::linearizable::{Act, Call};

/// An entry of the list, which holds the calls' starts and ends in time order.
#[derive(Debug, Clone, Copy)]
struct Entry {
    call: usize,
    is_end: bool,
    next: usize,
    previous: usize,
    /// For a start, the position of its end.
    end: usize,
}

const HEAD: usize = 0;

/// The list of calls that have not been placed in the order yet.
struct List(Vec<Entry>);

impl List {
    fn new(calls: &[Call]) -> Self {
        let mut times: Vec<(u64, bool, usize)> = Vec::with_capacity(calls.len() * 2);
        for (place, call) in calls.iter().enumerate() {
            times.push((call.begin, false, place));
            times.push((call.end, true, place));
        }
        // At equal times, starts sort before ends, so that such calls count as overlapping.
        times.sort_unstable();
        let entry = |call, is_end, place: usize| Entry {
            call,
            is_end,
            next: place + 1,
            previous: place.saturating_sub(1),
            end: 0,
        };
        let mut entries = vec![entry(usize::MAX, false, HEAD)];
        let mut begins = vec![0; calls.len()];
        for (_, is_end, call) in times {
            let place = entries.len();
            entries.push(entry(call, is_end, place));
            if is_end {
                let begin: usize = begins[call];
                entries[begin].end = place;
            } else {
                begins[call] = place;
            }
        }
        // Add a tail entry, at which every traversal of the list stops.
        let place = entries.len();
        entries.push(entry(usize::MAX, true, place));
        List(entries)
    }

    fn unlink(&mut self, place: usize) {
        let Entry { next, previous, .. } = self.0[place];
        self.0[previous].next = next;
        self.0[next].previous = previous;
    }

    fn relink(&mut self, place: usize) {
        let Entry { next, previous, .. } = self.0[place];
        self.0[previous].next = place;
        self.0[next].previous = place;
    }

    /// Removes a call from the list, making it the next in the order.
    fn lift(&mut self, begin: usize) {
        self.unlink(begin);
        self.unlink(self.0[begin].end);
    }

    fn unlift(&mut self, begin: usize) {
        self.relink(self.0[begin].end);
        self.relink(begin);
    }
}

/// Returns whether there is an order in which each call takes effect between its begin and its end.
pub fn is_linearizable(calls: &[Call]) -> bool {
    let mut list = List::new(calls);
    let mut seen: HashSet<(u128, Option<u64>)> = HashSet::new();
    // Each call has a pseudo-random mark. The sum of the marks identifies the set of calls that
    // have been ordered so far.
    let mut marks = 0u128;
    let mut state = None;
    let mut order: Vec<(usize, Option<u64>)> = Vec::new();
    let mut place = list.0[HEAD].next;
    loop {
        if order.len() == calls.len() {
            return true;
        }
        let entry = list.0[place];
        if !entry.is_end {
            let call = &calls[entry.call];
            if let Some(new) = apply(state, call.act)
                && seen.insert((marks.wrapping_add(mark(entry.call)), new))
            {
                order.push((place, state));
                state = new;
                marks = marks.wrapping_add(mark(entry.call));
                list.lift(place);
                place = list.0[HEAD].next;
            } else {
                place = entry.next;
            }
            continue;
        }
        // This call has ended and must precede what follows, so backtrack.
        let Some((last, before)) = order.pop() else {
            return false;
        };
        let call = list.0[last].call;
        state = before;
        marks = marks.wrapping_sub(mark(call));
        list.unlift(last);
        place = list.0[last].next;
    }
}

fn apply(state: Option<u64>, act: Act) -> Option<Option<u64>> {
    match act {
        Act::Write(value) => Some(value),
        Act::Read(value) => (value == state).then_some(state),
    }
}

/// Returns 128 pseudo-random bits for a call.
fn mark(call: usize) -> u128 {
    let half = |which: u8| {
        let mut hasher = DefaultHasher::new();
        (call, which).hash(&mut hasher);
        u128::from(hasher.finish())
    };
    half(0) << 64 | half(1)
}
