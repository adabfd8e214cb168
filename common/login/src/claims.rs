//! Reads the claims of a token, which issuers write in different forms.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::Refusal;

/// With its prefix, a name must fit into the members of a team.
const NAME_BYTES_MAX: usize = 250;

/// Finds a claim by its name, or by a JSON pointer such as `/realm_access/roles`.
pub(crate) fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| claims.pointer(name))
}

pub(crate) fn time(claims: &Value, name: &str) -> Result<u64, Refusal> {
    let seconds = claims[name].as_f64().map(|seconds| seconds as u64);
    seconds.ok_or_else(|| Refusal::Invalid(format!("the token has no claim '{name}'")))
}

/// Issuers differ in whether they quote numbers and booleans.
pub(crate) fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        _ => None,
    }
}

/// Reads a claim that is a list, or its only element.
pub(crate) fn texts_of(value: &Value) -> BTreeSet<String> {
    match value {
        Value::Array(values) => values.iter().filter_map(text_of).collect(),
        single => text_of(single).into_iter().collect(),
    }
}

pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.trim() == name
        && !name.chars().any(char::is_control)
}
