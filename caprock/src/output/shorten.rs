//! Keeps a text of any length, such as a list of 5,000 jobs, to a readable line.

use std::borrow::Cow;

const GAP: &str = " ... ";
/// How far a cut may move to reach a space.
const WORD_MAX: usize = 24;

/// Removes the middle of a text that has more than `max` characters. The end stays, because a
/// message ends with its remedy.
pub fn shorten(text: &str, max: usize) -> Cow<'_, str> {
    let length = text.chars().count();
    if length <= max {
        return text.into();
    }
    let kept = max.saturating_sub(GAP.len());
    let head: String = text.chars().take(kept - kept / 3).collect();
    let tail: String = text.chars().skip(length - kept / 3).collect();
    // A part of a word would mislead: job 4987 is not job 49.
    let whole_head = head.rsplit_once(' ').filter(|it| it.1.len() <= WORD_MAX);
    let whole_tail = tail.split_once(' ').filter(|it| it.0.len() <= WORD_MAX);
    let head = whole_head.map_or(head.as_str(), |it| it.0);
    let tail = whole_tail.map_or(tail.as_str(), |it| it.1);
    format!("{head}{GAP}{tail}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_loses_its_middle_but_no_part_of_a_word() {
        let ids = Vec::from_iter((1000..6000).map(|id| id.to_string()));
        let text = format!("waiting for job {}", ids.join(", "));
        assert_eq!(
            shorten(&text, 50),
            "waiting for job 1000, 1001, ... 5998, 5999"
        );
        assert_eq!(shorten(&"é".repeat(12), 11), "éééé ... éé");
        assert_eq!(shorten(&"é".repeat(11), 11), "é".repeat(11));
    }
}
