//! The difference between two texts in the format of `diff -U2`, without file names.

use similar::udiff::UnifiedHunkHeader;
use similar::{Algorithm, DiffOp, capture_diff_slices, group_diff_ops};

/// The unchanged lines around each change.
const CONTEXT_LINES: usize = 2;
/// This bounds the time and memory that the leader spends. If both texts together have more lines
/// from the first change to the last, all of those are shown as replaced.
const COMPARED_LINES_MAX: usize = 10_000;

pub(super) fn between(old: &str, new: &str) -> Vec<String> {
    // `lines` would drop a carriage return, which may be the change.
    let [old, new] = [old, new].map(|text| Vec::from_iter(text.split_terminator('\n')));
    let mut out = Vec::new();
    for hunk in group_diff_ops(operations(&old, &new), CONTEXT_LINES) {
        out.push(UnifiedHunkHeader::new(&hunk).to_string());
        let lines = hunk.iter().flat_map(|it| it.iter_changes(&old, &new));
        out.extend(lines.map(|line| format!("{}{}", line.tag(), line.value())));
    }
    out
}

fn operations(old: &[&str], new: &[&str]) -> Vec<DiffOp> {
    let head = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let backwards = old[head..].iter().rev().zip(new[head..].iter().rev());
    let tail = backwards.take_while(|(a, b)| a == b).count();
    let (old_len, new_len) = (old.len() - head - tail, new.len() - head - tail);
    if old_len + new_len <= COMPARED_LINES_MAX {
        return capture_diff_slices(Algorithm::Myers, old, new);
    }
    let equal = |old_index, new_index, len| DiffOp::Equal {
        old_index,
        new_index,
        len,
    };
    let replaced = DiffOp::Replace {
        old_index: head,
        old_len,
        new_index: head,
        new_len,
    };
    vec![
        equal(0, 0, head),
        replaced,
        equal(head + old_len, head + new_len, tail),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares two texts that have one character on each line.
    fn diff(old: &str, new: &str) -> String {
        let [old, new] = [old, new].map(|it| String::from_iter(it.chars().flat_map(|c| [c, '\n'])));
        between(&old, &new).concat()
    }

    #[test]
    fn hunks_are_those_of_diff() {
        assert_eq!(diff("ab", "ab"), "");
        assert_eq!(diff("", "ab"), "@@ -0,0 +1,2 @@+a+b");
        assert_eq!(diff("ab", "c"), "@@ -1,2 +1 @@-a-b+c");
        assert_eq!(diff("xabcd", "abcdy"), "@@ -1,5 +1,5 @@-x a b c d+y");
        assert_eq!(
            diff("xabcde", "abcdey"),
            "@@ -1,3 +1,2 @@-x a b@@ -5,2 +4,3 @@ d e+y"
        );
    }

    fn distance(old: &[&str], new: &[&str]) -> usize {
        match (old, new) {
            ([], rest) | (rest, []) => rest.len(),
            _ if old[0] == new[0] => distance(&old[1..], &new[1..]),
            _ => 1 + distance(&old[1..], new).min(distance(old, &new[1..])),
        }
    }

    #[test]
    fn changes_of_all_short_texts_are_correct_and_minimal() {
        let text = |n: usize| Vec::from_iter((0..n.ilog2()).map(|bit| ["a", "b"][(n >> bit) & 1]));
        for old in (1..128).map(text) {
            for new in (1..128).map(text) {
                let (mut patched, mut edits) = (old.clone(), 0);
                for operation in operations(&old, &new).into_iter().rev() {
                    let (tag, removed, added) = operation.as_tag_tuple();
                    if tag != similar::DiffTag::Equal {
                        edits += removed.len() + added.len();
                        patched.splice(removed, new[added].iter().copied());
                    }
                }
                assert_eq!((&patched, edits), (&new, distance(&old, &new)), "{old:?}");
            }
        }
    }

    #[test]
    fn too_many_lines_are_shown_as_one_replacement() {
        let [old, new] = ["x", "y"].map(|it| format!("abc{0}={0}def", it.repeat(3000)));
        let [removed, added] = ["-x", "+y"].map(|it| it.repeat(3000));
        let expected = format!("@@ -2,6005 +2,6005 @@ b c{removed}-={removed}{added}+={added} d e");
        assert_eq!(diff(&old, &new), expected);
    }

    #[test]
    fn small_change_of_a_long_text_is_shown_alone() {
        let [old, new] = ["x", "y"].map(|it| format!("{0}{it}{0}", "a".repeat(20_000)));
        assert_eq!(diff(&old, &new), "@@ -19999,5 +19999,5 @@ a a-x+y a a");
    }
}
