//! Chooses the sandboxes to delete before `--gc-delay` has passed, when their disk is short of
//! space or of inodes. A sandbox holds the only copy of a task's output, so it is deleted only if
//! that helps.

use std::cmp::Reverse;

use caprock_model::DurationMs;

/// A sandbox is young for this long. It is kept unless deleting it lets the agent start tasks.
pub const YOUNG_FOR: DurationMs = DurationMs::from_secs(60 * 60);

/// A sandbox with less than this is small. It is deleted only if that ends the shortage.
const SMALL: Space = Space {
    bytes: 1 << 20,
    inodes: 100,
};

/// An amount of what a disk holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    pub bytes: u64,
    pub inodes: u64,
}

impl Space {
    /// Returns what `other` lacks to be at least this.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            inodes: self.inodes.saturating_sub(other.inodes),
        }
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }

    /// Returns those parts of a lack that freeing `available` would end.
    #[must_use]
    pub fn covered_by(self, available: Self) -> Self {
        let part = |lack, available| if lack <= available { lack } else { 0 };
        Self {
            bytes: part(self.bytes, available.bytes),
            inodes: part(self.inodes, available.inodes),
        }
    }

    pub fn is_zero(self) -> bool {
        self == Self::default()
    }
}

/// Returns the sandboxes to delete in order to free `lacking`, given their sizes from the oldest to
/// the youngest. The largest go first, so that the fewest tasks lose their output.
pub fn choose<T: Clone>(sandboxes: &[(T, Space)], mut lacking: Space) -> Vec<T> {
    let mut left: Vec<&(T, Space)> = sandboxes.iter().collect();
    let mut chosen = Vec::new();
    let measures: [fn(Space) -> u64; 2] = [|it| it.bytes, |it| it.inodes];
    for measure in measures {
        let total: u64 = left.iter().map(|(_, size)| measure(*size)).sum();
        let suffices = total >= measure(lacking);
        // Small ones count as equal, so they stay in the order of their age.
        left.sort_by_key(|(_, size)| Reverse(measure(*size).max(measure(SMALL) - 1)));
        left.retain(|(sandbox, size)| {
            let least = if suffices { 1 } else { measure(SMALL) };
            let helps = measure(lacking) > 0 && measure(*size) >= least;
            if helps {
                lacking = lacking.minus(*size);
                chosen.push(sandbox.clone());
            }
            !helps
        });
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(kilobytes: u64, inodes: u64) -> Space {
        let bytes = kilobytes << 10;
        Space { bytes, inodes }
    }

    #[test]
    fn largest_sandboxes_are_chosen_until_enough_is_free() {
        let all = [
            ("log", space(8, 3)),
            ("a", space(5_000, 3)),
            ("b", space(9_000, 3)),
        ];
        assert_eq!(choose(&all, space(6_000, 0)), ["b"]);
        assert_eq!(choose(&all, space(10_000, 0)), ["b", "a"]);
        assert!(choose(&all, Space::default()).is_empty());
    }

    #[test]
    fn small_sandboxes_are_chosen_only_if_they_end_the_shortage() {
        let all = [
            ("old", space(8, 3)),
            ("new", space(12, 3)),
            ("a", space(5_000, 3)),
        ];
        assert_eq!(choose(&all, space(50_000, 0)), ["a"]);
        assert_eq!(choose(&all, space(5_004, 0)), ["a", "old"]);
    }

    #[test]
    fn shortage_of_inodes_is_met_by_the_sandbox_with_the_most_files() {
        let all = [("large", space(9_000, 3)), ("many", space(400, 5_000))];
        assert_eq!(choose(&all, space(0, 1_000)), ["many"]);
        assert_eq!(choose(&all, space(2_000, 1_000)), ["large", "many"]);
    }
}
