//! Parses the `Range` header (RFC 9110, 14.2).

use std::ops::Range;

use http::HeaderMap;
use http::header::{IF_RANGE, RANGE};
use http_range_header::parse_range_header;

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
    let ranges = headers
        .get(RANGE)
        .filter(|_| !headers.contains_key(IF_RANGE))
        .and_then(|value| parse_range_header(value.to_str().ok()?).ok());
    let Some(ranges) = ranges.filter(|ranges| ranges.len() == 1) else {
        return Wanted::All;
    };
    match ranges.validate(size).as_deref() {
        Ok([range]) => Wanted::Part(*range.start()..range.end() + 1),
        _ => Wanted::Nothing,
    }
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

    #[test]
    fn empty_file_has_no_part() {
        for text in ["bytes=0-", "bytes=-5"] {
            let headers = HeaderMap::from_iter([(RANGE, HeaderValue::from_static(text))]);
            assert_eq!(wanted(&headers, 0), Wanted::Nothing, "{text}");
        }
    }
}
