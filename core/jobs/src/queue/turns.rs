//! Yields the runs in the order in which they are placed.
//!
//! Under the fair policy, that order depends on the placements themselves: each one counts towards
//! its owner's usage immediately. Otherwise a user who is slightly behind would get all free
//! resources, and runs that cannot start would count against their owner.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use caprock_model::faults::{self, Fault};

use super::{Item, Order, Placement};

/// The priority, whether the run is a batch task, its owner's usage, and its position.
type Rank = (Reverse<i32>, bool, u64, usize);

/// A cursor over sorted items.
pub(super) enum Turns<'a> {
    Sorted(std::iter::Enumerate<std::slice::Iter<'a, Item>>),
    Fair {
        items: &'a [Item],
        /// The position of the same owner's next item, for each item.
        next: Vec<Option<usize>>,
        /// The first remaining item of each owner, except for the owner of `last`.
        heads: BTreeSet<Rank>,
        last: Option<usize>,
    },
}

fn rank(items: &[Item], position: usize, placement: &impl Placement) -> Rank {
    let item = &items[position];
    // The bits of numbers that are not negative have the same order as the numbers.
    let usage = placement.usage(item).abs().to_bits();
    (Reverse(item.priority), !item.service, usage, position)
}

impl<'a> Turns<'a> {
    pub fn new(order: Order, items: &'a [Item], placement: &impl Placement) -> Self {
        if order != Order::Fair || faults::is(Fault::IgnoreUsage) {
            return Self::Sorted(items.iter().enumerate());
        }
        let (mut next, mut firsts) = (vec![None; items.len()], BTreeMap::new());
        for (position, item) in items.iter().enumerate().rev() {
            next[position] = firsts.insert(item.owner, position);
        }
        let heads = firsts.into_values().map(|at| rank(items, at, placement));
        Self::Fair {
            items,
            next,
            heads: heads.collect(),
            last: None,
        }
    }

    /// Returns the next item with its position.
    pub fn next(&mut self, placement: &impl Placement) -> Option<(usize, &'a Item)> {
        match self {
            Self::Sorted(items) => items.next(),
            Self::Fair {
                items,
                next,
                heads,
                last,
            } => {
                let successor = last.and_then(|last| next[last]);
                heads.extend(successor.map(|at| rank(items, at, placement)));
                *last = heads.pop_first().map(|(.., position)| position);
                last.map(|position| (position, &items[position]))
            }
        }
    }
}
