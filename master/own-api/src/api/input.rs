//! The arguments of handlers.

use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use caprock_http::{query, reply};
use caprock_master_access::{Caller, Selection};
use caprock_master_api::headers::WAIT;
use http::request::Parts;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::parameters::Parameters;
use super::{Answer, Declaration, FromRef, Operation, State};

/// An authenticated request whose body has been read.
pub(crate) struct Request {
    pub route: &'static Declaration,
    pub caller: Caller,
    pub parts: Parts,
    /// The names and the decoded values of the parameters in the path.
    pub path: Vec<(String, String)>,
    pub body: Bytes,
}

/// An argument of a handler. `S` holds the parts of the master.
pub(crate) trait Input<S>: Sized {
    /// Whether the handler can decide with it what the caller may see or change.
    const HAS_CALLER: bool = false;
    /// Whether it holds the request's [`Condition`](super::Condition).
    const HAS_CONDITION: bool = false;

    fn extract(state: &S, request: &Arc<Request>) -> Answer<Self>;

    /// Adds the parameters or the body that it reads.
    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation
    }
}

impl<S, T: FromRef<S>> Input<S> for State<T> {
    fn extract(state: &S, _: &Arc<Request>) -> Answer<Self> {
        Ok(Self(T::from_ref(state)))
    }
}

/// An argument whose error the handler returns itself, after an error of its own.
impl<S, T: Input<S>> Input<S> for Answer<T> {
    const HAS_CALLER: bool = T::HAS_CALLER;
    const HAS_CONDITION: bool = T::HAS_CONDITION;

    fn extract(state: &S, request: &Arc<Request>) -> Answer<Self> {
        Ok(T::extract(state, request))
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        T::describe(operation)
    }
}

impl<S> Input<S> for Caller {
    const HAS_CALLER: bool = true;

    fn extract(_: &S, request: &Arc<Request>) -> Answer<Self> {
        Ok(request.caller.clone())
    }
}

impl<S> Input<S> for Selection {
    fn extract(_: &S, request: &Arc<Request>) -> Answer<Self> {
        request.caller.selection()
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.in_team()
    }
}

/// The headers and the extensions of a request.
#[derive(Clone)]
pub(crate) struct Head(Arc<Request>);

impl Deref for Head {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0.parts
    }
}

impl<S> Input<S> for Head {
    fn extract(_: &S, request: &Arc<Request>) -> Answer<Self> {
        Ok(Self(Arc::clone(request)))
    }
}

/// The parameters in the path, as the fields of `T`.
#[derive(Debug)]
pub(crate) struct Path<T>(pub T);

impl<S, T: DeserializeOwned + JsonSchema> Input<S> for Path<T> {
    fn extract(_: &S, request: &Arc<Request>) -> Answer<Self> {
        Ok(Self(T::deserialize(Parameters::new(&request.path, &[]))?))
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.parameters::<T>("path")
    }
}

/// The query, as the fields of `T`. An unknown or repeated parameter is an error, because an
/// ignored filter would select everything. Only a `Vec` may be repeated.
#[derive(Debug)]
pub(crate) struct Query<T>(pub T);

impl<S, T: DeserializeOwned + JsonSchema> Input<S> for Query<T> {
    fn extract(_: &S, request: &Arc<Request>) -> Answer<Self> {
        let others: &[&str] = if request.route.waits { &[WAIT] } else { &[] };
        Self::parse(request.parts.uri.query().unwrap_or_default(), others)
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.parameters::<T>("query")
    }
}

impl<T: DeserializeOwned> Query<T> {
    /// Parses a query that may also have the `others`, which are not fields of `T`.
    pub fn parse(text: &str, others: &[&str]) -> Answer<Self> {
        let pairs = Vec::from_iter(query::pairs(text));
        let parameters = Parameters::new(&pairs, others);
        let parsed = T::deserialize(parameters)?;
        parameters.check_duration(WAIT)?;
        Ok(Self(parsed))
    }
}

/// The [`Query`] of a route that has no parameters of its own.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct NoQuery {}

/// A JSON body. The handler parses it, so that it can reject an unauthorized caller first.
#[derive(Debug)]
pub(crate) struct Body<T, const IS_REQUIRED: bool = true>(Bytes, PhantomData<fn() -> T>);

/// A JSON body that may be empty, which means `{}`.
pub(crate) type OptionalBody<T> = Body<T, false>;

impl<S, T: JsonSchema, const IS_REQUIRED: bool> Input<S> for Body<T, IS_REQUIRED> {
    fn extract(_: &S, request: &Arc<Request>) -> Answer<Self> {
        Ok(Self(request.body.clone(), PhantomData))
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.body::<T>(IS_REQUIRED)
    }
}

impl<T, const IS_REQUIRED: bool> Body<T, IS_REQUIRED> {
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// Reads an empty body as `{}`, so that the error names the missing field.
    pub fn or_empty(self) -> OptionalBody<T> {
        Body(self.0, PhantomData)
    }
}

impl<T: DeserializeOwned, const IS_REQUIRED: bool> Body<T, IS_REQUIRED> {
    pub fn parse(&self) -> serde_json::Result<T> {
        match self.0.is_empty() && !IS_REQUIRED {
            true => serde_json::from_slice(b"{}"),
            false => serde_json::from_slice(&self.0),
        }
    }

    /// Parses the body, or responds with 400 and an example of a valid one.
    pub fn expecting(&self, example: &str) -> Answer<T> {
        let invalid = |error| Box::new(reply::bad_request(format!("Expecting {example}: {error}")));
        self.parse().map_err(invalid)
    }
}
