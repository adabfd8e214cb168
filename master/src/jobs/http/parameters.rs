//! The query parameters of a request. One that the route does not know is an error, because an
//! ignored filter would select every job.

use std::str::FromStr;

use caprock_http::{Reply, query};
use http::request::Parts;
use serde::de::DeserializeOwned;

use super::bad;

/// The server and the selection of the team read these parameters.
const COMMON: [&str; 2] = ["team", "local"];

type Parsed<T> = Result<T, Box<Reply>>;

pub(super) struct Parameters(Vec<(String, String)>);

impl Parameters {
    /// Parses the query of a route that has these parameters.
    pub fn of(parts: &Parts, known: &[&str]) -> Parsed<Self> {
        let pairs: Vec<_> = query::pairs(parts.uri.query().unwrap_or_default()).collect();
        let mut names = pairs.iter().map(|(name, _)| name.as_str());
        if let Some(unknown) = names.find(|name| !known.contains(name) && !COMMON.contains(name)) {
            let known = [known, &COMMON[..1]].concat().join(", ");
            return Err(bad(format!("Unknown parameter '{unknown}': use {known}")));
        }
        Ok(Self(pairs))
    }

    /// Returns the values of a parameter that may be repeated.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let pairs = self.0.iter().filter(move |(other, _)| other == name);
        pairs.map(|(_, value)| value.as_str())
    }

    pub fn text(&self, name: &str) -> Parsed<Option<String>> {
        let mut values = self.all(name);
        match (values.next(), values.next()) {
            (value, None) => Ok(value.map(str::to_owned)),
            _ => Err(bad(format!(
                "The parameter '{name}' is repeated: give it once"
            ))),
        }
    }

    pub fn number<T: FromStr<Err: std::fmt::Display>>(&self, name: &str) -> Parsed<Option<T>> {
        let parse = |text: String| text.parse().map_err(|error| invalid(name, &text, error));
        self.text(name)?.map(parse).transpose()
    }

    /// Returns a boolean parameter. Its name alone means true.
    pub fn flag(&self, name: &str) -> Parsed<bool> {
        match self.text(name)?.map(|it| it.to_lowercase()).as_deref() {
            None | Some("false" | "0") => Ok(false),
            Some("" | "true" | "1") => Ok(true),
            Some(other) => Err(invalid(name, other, "expected true or false")),
        }
    }
}

/// Parses the value of a parameter that is one of several words.
pub(super) fn word<T: DeserializeOwned>(name: &str, text: &str) -> Parsed<T> {
    serde_json::from_value(text.into()).map_err(|error| invalid(name, text, error))
}

fn invalid(name: &str, text: &str, why: impl std::fmt::Display) -> Box<Reply> {
    bad(format!(
        "Invalid value '{text}' of the parameter '{name}': {why}"
    ))
}
