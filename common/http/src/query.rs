//! The parameters of a query string or of a form body.

use std::collections::BTreeMap;

use crate::{Reply, reply};

/// Returns the decoded parameters by name. If a name is repeated, the last value is used.
pub fn parse(query: &str) -> BTreeMap<String, String> {
    pairs(query).collect()
}

/// Returns the decoded names and values in their order, including repeated names.
pub fn pairs(query: &str) -> impl Iterator<Item = (String, String)> {
    form_urlencoded::parse(query.as_bytes()).into_owned()
}

/// Parses the value of a boolean parameter. Its name alone means true.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "" | "true" | "1" | "yes" | "on" => Some(true),
        "false" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Reads a boolean parameter that is false by default, or responds with 400.
pub fn flag(parameters: &BTreeMap<String, String>, name: &str) -> Result<bool, Box<Reply>> {
    let Some(text) = parameters.get(name) else {
        return Ok(false);
    };
    boolean(text).ok_or_else(|| {
        let invalid = format!("Invalid value '{text}' of the parameter '{name}'");
        Box::new(reply::bad_request(format!(
            "{invalid}: expected true or false"
        )))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_is_true_false_or_invalid() {
        for (queries, expected) in [
            (["a", "a=True", "a=1", "a=yes"], Some(true)),
            (["b", "a=False", "a=0", "a=off"], Some(false)),
            (["a=None", "a=null", "a=2", "a=flase"], None),
        ] {
            for query in queries {
                assert_eq!(flag(&parse(query), "a").ok(), expected, "{query}");
            }
        }
    }

    #[test]
    fn parameters_are_decoded() {
        let parsed = parse("path=%2Fa+b%2bc&offset=-1&flag&&x=1=2");
        assert_eq!(parsed["path"], "/a b+c");
        assert_eq!(parsed["offset"], "-1");
        assert_eq!(parsed["flag"], "");
        assert_eq!(parsed["x"], "1=2");
        assert_eq!(parsed.len(), 4);
    }
}
