//! A stable sort for code whose speed does not matter, such as reports and tables.
//!
//! Each call of the standard library's `sort_by` adds several kilobytes to the binary. These
//! functions sort positions through a dynamic comparison instead, so they share one instance.

use std::cmp::Ordering;

/// Sorts like [`slice::sort_by`].
pub fn by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let mut sources = order(items.len(), &|a, b| compare(&items[a], &items[b]));
    // Follow each cycle of the permutation. A finished position becomes its own source.
    for start in 0..items.len() {
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            items.swap(at, source);
            at = source;
        }
    }
}

/// Sorts like [`slice::sort_by_key`].
pub fn by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    by(items, |a, b| key(a).cmp(&key(b)));
}

#[inline(never)]
fn order(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions = Vec::from_iter(0..count);
    positions.sort_by(|a, b| compare(*a, *b));
    positions
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn order_is_that_of_the_standard_stable_sort(items in any::<Vec<u16>>()) {
            let (mut sorted, mut expected) = (items.clone(), items);
            super::by_key(&mut sorted, |it| it % 7);
            expected.sort_by_key(|it| it % 7);
            prop_assert_eq!(sorted, expected);
        }
    }
}
