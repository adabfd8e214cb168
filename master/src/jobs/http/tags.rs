//! Entity tags and conditional requests (RFC 9110, 13).
//!
//! The tag of a job is `REVISION.CONTENT`. A read compares all of it, so that a waiting client
//! learns of every change. A write compares only the revision, so that it does not fail because of
//! the job's tasks. Neither part depends on the leader.

use caprock_http::{Reply, reply};
use caprock_jobs::api::Precondition;
use caprock_registry::request_digest;
use http::header::{CACHE_CONTROL, ETAG, HeaderName, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, StatusCode};

use super::bad;

/// Builds the response to a read: the JSON with its tag, or 304 if the client has it already.
pub(super) fn tagged(request: &HeaderMap, revision: Option<&str>, json: String) -> Reply {
    let content = request_digest(&[json.as_bytes()]).slice(..8);
    let tag = match revision {
        Some(revision) => format!("{revision}.{content:x}"),
        None => format!("{content:x}"),
    };
    let mut answer = match listed(request, IF_NONE_MATCH).contains(&tag) {
        true => reply::empty(StatusCode::NOT_MODIFIED),
        false => reply::json(request, None, json),
    };
    let tag = HeaderValue::from_str(&format!("\"{tag}\"")).expect("a tag is visible ASCII");
    answer.headers_mut().insert(ETAG, tag);
    // The response depends on the caller, and a definition may hold passwords.
    answer
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

/// Returns the precondition of a write. A malformed tag matches no revision.
pub(super) fn precondition(request: &HeaderMap) -> Result<Precondition, Box<Reply>> {
    let (matching, other) = (listed(request, IF_MATCH), listed(request, IF_NONE_MATCH));
    let revision = |tag: &String| tag.split('.').next().unwrap_or_default().to_owned();
    match (matching.is_empty(), other.is_empty()) {
        (true, true) => Ok(Precondition::None),
        (true, false) if other == ["*"] => Ok(Precondition::Absent),
        (false, true) if matching == ["*"] => Ok(Precondition::Exists),
        (false, true) => Ok(Precondition::Revision(
            matching.iter().map(revision).collect(),
        )),
        (_, false) => Err(bad(
            "A change takes either 'If-Match' or 'If-None-Match: *'",
        )),
    }
}

/// Returns the tags in a header. Weak ones count too, because compressing proxies weaken tags.
fn listed(request: &HeaderMap, name: HeaderName) -> Vec<String> {
    let mut tags = Vec::new();
    for value in request.get_all(name) {
        let text = String::from_utf8_lossy(value.as_bytes());
        let bare = |tag: &str| {
            tag.trim()
                .trim_start_matches("W/")
                .trim_matches('"')
                .to_owned()
        };
        tags.extend(text.split(',').map(bare));
    }
    tags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_if_match_header_makes_a_write_conditional() {
        let of = |name, text| {
            precondition(&HeaderMap::from_iter([(
                name,
                HeaderValue::from_static(text),
            )]))
            .ok()
        };
        let any = |all: &[&str]| {
            Some(Precondition::Revision(
                all.iter().map(|&it| it.into()).collect(),
            ))
        };
        assert_eq!(
            of(IF_MATCH, r#"W/"1-a.ff", "2-b", 3-c"#),
            any(&["1-a", "2-b", "3-c"])
        );
        assert_eq!(of(IF_MATCH, ""), any(&[""]));
        assert_eq!(of(IF_MATCH, "*"), Some(Precondition::Exists));
        assert_eq!(of(IF_NONE_MATCH, "*"), Some(Precondition::Absent));
        assert_eq!(of(IF_NONE_MATCH, r#""1-a""#), None);
    }
}
