//! The difference between two texts in the format of `diff -U2`, without file names.

use std::ops::Range;

/// The unchanged lines around each change.
const CONTEXT_LINES: usize = 2;
/// This bounds the time and memory that the leader spends. With more added and removed lines,
/// everything from the first change to the last is shown as replaced.
const EDITS_MAX: usize = 1_000;

/// Lines of the old text, and those of the new text that replace them.
struct Change {
    old: Range<usize>,
    new: Range<usize>,
}

pub(super) fn between(old: &str, new: &str) -> Vec<String> {
    // `lines` would drop a carriage return, which may be the change.
    let [old, new] = [old, new].map(|text| Vec::from_iter(text.split_terminator('\n')));
    let changes = fewest_changes(&old, &new).unwrap_or_else(|| vec![one_change(&old, &new)]);
    let mut out = Vec::new();
    for hunk in changes.chunk_by(|a, b| b.old.start - a.old.end <= 2 * CONTEXT_LINES) {
        let (first, last) = (&hunk[0], &hunk[hunk.len() - 1]);
        let before = CONTEXT_LINES.min(first.old.start);
        let after = CONTEXT_LINES.min(old.len() - last.old.end);
        out.push(format!(
            "@@ -{} +{} @@",
            position(first.old.start - before, last.old.end + after),
            position(first.new.start - before, last.new.end + after),
        ));
        let mut show = |sign: char, lines: &[&str]| {
            out.extend(lines.iter().map(|line| format!("{sign}{line}")));
        };
        let mut shown = first.old.start - before;
        for change in hunk {
            show(' ', &old[shown..change.old.start]);
            show('-', &old[change.old.clone()]);
            show('+', &new[change.new.clone()]);
            shown = change.old.end;
        }
        show(' ', &old[shown..shown + after]);
    }
    out
}

fn position(start: usize, end: usize) -> String {
    match end - start {
        0 => format!("{start},0"),
        1 => end.to_string(),
        count => format!("{},{count}", start + 1),
    }
}

/// Runs Myers' algorithm. `reach[edits][removals]` is the greatest number of old lines that so
/// many edits can cover, if so many of them are removals.
fn fewest_changes(old: &[&str], new: &[&str]) -> Option<Vec<Change>> {
    let mut reach: Vec<Vec<usize>> = Vec::new();
    for edits in 0..=EDITS_MAX {
        let mut row = Vec::with_capacity(edits + 1);
        for removals in 0..=edits {
            let edit = reach.last().map(|previous| last_edit(previous, removals));
            let (mut x, mut y) = edit.map_or((0, 0), |edit| (edit.old.end, edit.new.end));
            while x < old.len() && y < new.len() && old[x] == new[y] {
                (x, y) = (x + 1, y + 1);
            }
            if (x, y) == (old.len(), new.len()) {
                return Some(trace_back(&reach, removals));
            }
            row.push(x);
        }
        reach.push(row);
    }
    None
}

/// Returns the single edit that reaches farthest from the previous row with so many removals.
fn last_edit(previous: &[usize], removals: usize) -> Change {
    let edits = previous.len();
    let is_removal =
        removals == edits || (removals > 0 && previous[removals - 1] >= previous[removals]);
    let earlier = removals - usize::from(is_removal);
    let x = previous[earlier];
    let y = x + (edits - 1) - 2 * earlier;
    Change {
        old: x..x + usize::from(is_removal),
        new: y..y + usize::from(!is_removal),
    }
}

/// Collects the edits of the best path, and joins those that are adjacent.
fn trace_back(reach: &[Vec<usize>], mut removals: usize) -> Vec<Change> {
    let mut changes: Vec<Change> = Vec::new();
    for previous in reach.iter().rev() {
        let edit = last_edit(previous, removals);
        removals -= edit.old.len();
        match changes.last_mut() {
            Some(next) if next.old.start == edit.old.end => {
                (next.old.start, next.new.start) = (edit.old.start, edit.new.start);
            }
            _ => changes.push(edit),
        }
    }
    changes.reverse();
    changes
}

fn one_change(old: &[&str], new: &[&str]) -> Change {
    let head = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let backwards = old[head..].iter().rev().zip(new[head..].iter().rev());
    let tail = backwards.take_while(|(a, b)| a == b).count();
    Change {
        old: head..old.len() - tail,
        new: head..new.len() - tail,
    }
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
                for change in fewest_changes(&old, &new).unwrap().into_iter().rev() {
                    edits += change.old.len() + change.new.len();
                    patched.splice(change.old, new[change.new].iter().copied());
                }
                assert_eq!((&patched, edits), (&new, distance(&old, &new)), "{old:?}");
            }
        }
    }

    #[test]
    fn too_many_edits_are_shown_as_one_replacement() {
        let [old, new] = ["x", "y"].map(|it| format!("abc{0}={0}def", it.repeat(300)));
        let [removed, added] = ["-x", "+y"].map(|it| it.repeat(300));
        let expected = format!("@@ -2,605 +2,605 @@ b c{removed}-={removed}{added}+={added} d e");
        assert_eq!(diff(&old, &new), expected);
    }
}
