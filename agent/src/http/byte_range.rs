//! Parses the `Range` header (RFC 9110, 14.2).

use std::ops::Range;

use http::HeaderMap;
use http::header::{IF_RANGE, RANGE};

/// The part of a file that a request asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    All,
    /// A non-empty range within the file.
    Part(Range<u64>),
    /// A range that lies entirely outside the file.
    Nothing,
}

/// Returns the requested part of a file of this size. As the RFC allows, multiple ranges are
/// ignored, and so is a conditional range, because these files have no entity tags.
pub fn wanted(headers: &HeaderMap, size: u64) -> Wanted {
    let range = headers
        .get(RANGE)
        .filter(|_| !headers.contains_key(IF_RANGE))
        .and_then(|value| parse(value.to_str().ok()?, size));
    match range {
        None => Wanted::All,
        Some(range) if range.is_empty() => Wanted::Nothing,
        Some(range) => Wanted::Part(range),
    }
}

fn parse(text: &str, size: u64) -> Option<Range<u64>> {
    let (first, last) = text.trim().strip_prefix("bytes=")?.split_once('-')?;
    let number = |text: &str| text.trim().parse::<u64>().ok();
    if first.trim().is_empty() {
        return Some(size.saturating_sub(number(last)?)..size);
    }
    let first = number(first)?;
    let end = match last.trim() {
        "" => size,
        last => number(last)
            .filter(|last| *last >= first)?
            .saturating_add(1),
    };
    Some(first..end.min(size))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn range_headers_are_parsed() {
        let of = |text: &'static str| {
            let headers = HeaderMap::from_iter([(RANGE, HeaderValue::from_static(text))]);
            wanted(&headers, 100)
        };
        for (text, part) in [
            ("bytes=0-", 0..100),
            ("bytes=10-19", 10..20),
            ("bytes=99-5000", 99..100),
            ("bytes=-5", 95..100),
            ("bytes=-500", 0..100),
        ] {
            assert_eq!(of(text), Wanted::Part(part), "{text}");
        }
        for text in ["bytes=100-", "bytes=200-300", "bytes=-0"] {
            assert_eq!(of(text), Wanted::Nothing, "{text}");
        }
        for text in ["bytes=5-4", "bytes=0-1,3-4", "lines=1-2", "bytes=a-b", ""] {
            assert_eq!(of(text), Wanted::All, "{text}");
        }
        let conditional = [
            (RANGE, HeaderValue::from_static("bytes=1-2")),
            (IF_RANGE, HeaderValue::from_static("\"x\"")),
        ];
        assert_eq!(wanted(&HeaderMap::from_iter(conditional), 100), Wanted::All);
        assert_eq!(wanted(&HeaderMap::new(), 100), Wanted::All);
    }
}
