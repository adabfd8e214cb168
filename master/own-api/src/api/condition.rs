//! Entity tags and conditional requests (RFC 9110, 13). A change evaluates its condition or refuses
//! it, so that none is ignored.
//!
//! The tag of a job is `REVISION.CONTENT`. A read compares all of it, so that a waiting client
//! learns of every change. A write compares only the revision, so that it does not fail because of
//! the job's tasks. Neither part depends on the leader.

use std::sync::Arc;

use caprock_http::{Reply, reply};
use caprock_jobs::api::Precondition;
use caprock_registry::request_digest;
use http::header::{CACHE_CONTROL, ETAG, HeaderName, IF_MATCH, IF_NONE_MATCH};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use schemars::JsonSchema;

use super::{Answer, Declaration, Input, Json, Operation, Output, Request};

/// What must be true of the object that a request changes.
#[derive(Debug)]
#[must_use]
pub(crate) struct Condition(pub Precondition);

impl Condition {
    /// Responds with 412 unless the condition holds. `revision` is `None` if the object does not
    /// exist. The caller must keep other changes out until its own is in the log.
    pub fn check(&self, object: &str, revision: Option<&str>) -> Answer<()> {
        let (problem, remedy) = match (&self.0, revision) {
            (Precondition::None, _)
            | (Precondition::Exists, Some(_))
            | (Precondition::Absent, None) => return Ok(()),
            (Precondition::Revision(any), Some(own)) if any.iter().any(|it| it == own) => {
                return Ok(());
            }
            (Precondition::Revision(_), Some(_)) => (
                "does not have the expected revision",
                "read it again, and repeat the change with its current revision",
            ),
            (Precondition::Absent, Some(_)) => ("exists", "remove 'If-None-Match' to change it"),
            (Precondition::Revision(_) | Precondition::Exists, None) => {
                ("does not exist", "create it without 'If-Match'")
            }
        };
        let text = format!("{object} {problem}, so nothing was changed: {remedy}");
        Err(Box::new(reply::text(StatusCode::PRECONDITION_FAILED, text)))
    }
}

impl<S> Input<S> for Condition {
    const HAS_CONDITION: bool = true;

    fn extract(_: &S, request: &Arc<Request>) -> Answer<Self> {
        precondition(&request.parts.headers).map(Self)
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        let text = "The revision that the object must have, in quotes.";
        operation.header("If-Match", text)
    }
}

/// The condition of a request that creates objects or updates them.
#[derive(Debug)]
pub(crate) struct MayCreate(pub Condition);

impl<S> Input<S> for MayCreate {
    const HAS_CONDITION: bool = true;

    fn extract(state: &S, request: &Arc<Request>) -> Answer<Self> {
        Condition::extract(state, request).map(Self)
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        let text = "The revision that each updated object must have, in quotes.";
        let operation = operation.header("If-Match", text);
        operation.header("If-None-Match", "With `*`, nothing may be updated.")
    }
}

/// Rejects a conditional change whose handler would not evaluate the condition.
pub fn refuse_conditions(route: &Declaration, parts: &Parts) -> Answer<()> {
    let is_conditional = [IF_MATCH, IF_NONE_MATCH]
        .iter()
        .any(|name| parts.headers.contains_key(name));
    if parts.method.is_safe() || route.signature.takes_condition || !is_conditional {
        return Ok(());
    }
    let path = route.row.path;
    let text = format!("{path} has no revision: remove 'If-Match' and 'If-None-Match'");
    Err(Box::new(reply::bad_request(text)))
}

/// JSON with an entity tag. The response is 304 if the client has it already.
#[derive(Debug)]
pub(crate) struct Tagged<T> {
    pub json: Json<T>,
    /// What the tag identifies, if that is not all of `json`.
    pub tagged_part: Option<Json<T>>,
    pub revision: Option<String>,
}

impl<T: JsonSchema> Output for Tagged<T> {
    fn into_reply(self, request: &HeaderMap) -> Reply {
        let part = self.tagged_part.map(Json::described_as);
        let json = (self.json.described_as(), part);
        tagged(request, self.revision.as_deref(), json)
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation
            .header("If-None-Match", "The `ETag` of an earlier response.")
            .returns::<T>()
            .returns_header("ETag", "Identifies this response.")
            .status(StatusCode::NOT_MODIFIED)
    }
}

fn tagged(
    request: &HeaderMap,
    revision: Option<&str>,
    (json, part): (Json<()>, Option<Json<()>>),
) -> Reply {
    let text = part.as_ref().unwrap_or(&json).text();
    let content = request_digest(&[text.as_bytes()]).slice(..8);
    let tag = match revision {
        Some(revision) => format!("{revision}.{content:x}"),
        None => format!("{content:x}"),
    };
    let mut answer = match listed(request, IF_NONE_MATCH).contains(&tag) {
        true => reply::empty(StatusCode::NOT_MODIFIED),
        false => json.reply(request),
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
fn precondition(request: &HeaderMap) -> Answer<Precondition> {
    let (matching, other) = (listed(request, IF_MATCH), listed(request, IF_NONE_MATCH));
    let revision = |tag: &String| tag.split('.').next().unwrap_or_default().to_owned();
    match (matching.is_empty(), other.is_empty()) {
        (true, true) => Ok(Precondition::None),
        (true, false) if other == ["*"] => Ok(Precondition::Absent),
        (false, true) if matching == ["*"] => Ok(Precondition::Exists),
        (false, true) => Ok(Precondition::Revision(
            matching.iter().map(revision).collect(),
        )),
        (_, false) => Err(Box::new(reply::bad_request(
            "A change takes either 'If-Match' or 'If-None-Match: *'",
        ))),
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

    #[test]
    fn condition_holds_only_for_the_state_that_it_names() {
        let revisions = Precondition::Revision(vec!["a".to_owned(), "b".to_owned()]);
        for (precondition, expected) in [
            (Precondition::None, [true, true, true]),
            (Precondition::Absent, [true, false, false]),
            (Precondition::Exists, [false, true, true]),
            (revisions, [false, true, false]),
        ] {
            let condition = Condition(precondition);
            let holds = [None, Some("b"), Some("c")].map(|it| condition.check("x", it).is_ok());
            assert_eq!(holds, expected, "{condition:?}");
        }
    }
}
