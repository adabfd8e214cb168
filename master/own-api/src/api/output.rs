//! The results of handlers.

use std::marker::PhantomData;

use caprock_http::{Reply, reply};
use caprock_process::threads;
use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;

use super::Operation;

/// What a handler returns.
pub(crate) trait Output {
    const STATUS: StatusCode = StatusCode::OK;
    /// Whether it can be a stream, which must end when its caller loses access.
    const STREAMS: bool = false;

    /// Builds the response to a request with these headers.
    fn into_reply(self, request: &HeaderMap) -> Reply;

    /// Adds the forms of the response.
    fn describe(operation: Operation<'_>) -> Operation<'_>;
}

/// A `T` as JSON. It is already encoded, so it outlives the data that a `T` borrows.
#[derive(Debug)]
pub(crate) struct Json<T> {
    text: String,
    cache_control: Option<HeaderValue>,
    encoded: PhantomData<fn(T)>,
}

impl<T: Serialize> Json<T> {
    pub fn of(value: &T) -> Self {
        Self {
            text: serde_json::to_string(value).expect("a response is plain data with text as keys"),
            cache_control: None,
            encoded: PhantomData,
        }
    }
}

impl<T> Json<T> {
    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn cache_control(mut self, value: HeaderValue) -> Self {
        self.cache_control = Some(value);
        self
    }

    /// Forgets the type of a response that OpenAPI does not describe in detail.
    pub fn described_as<U>(self) -> Json<U> {
        Json {
            text: self.text,
            cache_control: self.cache_control,
            encoded: PhantomData,
        }
    }

    pub(super) fn reply(self, request: &HeaderMap) -> Reply {
        let is_large = threads::is_large(self.text.len());
        let mut reply = threads::compute(is_large, || reply::json(request, None, self.text));
        if let Some(value) = self.cache_control {
            reply.headers_mut().insert(CACHE_CONTROL, value);
        }
        reply
    }
}

impl<T: JsonSchema> Output for Json<T> {
    fn into_reply(self, request: &HeaderMap) -> Reply {
        self.reply(request)
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.returns::<T>()
    }
}

/// A response in plain text.
#[derive(Debug)]
pub(crate) struct Text(pub Reply);

impl Output for Text {
    fn into_reply(self, _: &HeaderMap) -> Reply {
        self.0
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.returns_text()
    }
}

/// The leader's response to a change, which has no body if it has the status `SUCCESS`.
#[derive(Debug)]
pub(crate) struct Verdict<const SUCCESS: u16>(Reply);

pub(crate) type Done = Verdict<200>;
pub(crate) type Accepted = Verdict<202>;

impl<const SUCCESS: u16> From<Reply> for Verdict<SUCCESS> {
    fn from(reply: Reply) -> Self {
        Self(reply)
    }
}

impl<const SUCCESS: u16> Output for Verdict<SUCCESS> {
    const STATUS: StatusCode = match SUCCESS {
        202 => StatusCode::ACCEPTED,
        _ => StatusCode::OK,
    };

    fn into_reply(self, _: &HeaderMap) -> Reply {
        self.0
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.status(Self::STATUS)
    }
}
