//! Removes everything that may hold a secret from a support bundle. A password cannot be told apart
//! from other text, so every field that users pass to their tasks is removed.

use serde_json::Value;

const REDACTED: &str = "<redacted>";
/// Below these keys, only numbers, booleans and the names of variables and labels stay.
const SENSITIVE: [&str; 8] = [
    "check",
    "command",
    "container",
    "data",
    "environment",
    "health_check",
    "labels",
    "secret",
];

/// Redacts a file as JSON, or as plain text if it is not valid JSON.
pub fn file(content: &[u8]) -> Vec<u8> {
    match serde_json::from_slice(content) {
        Ok(mut document) => {
            value(&mut document, false);
            format!("{document:#}\n").into_bytes()
        }
        Err(_) => urls(&String::from_utf8_lossy(content)).into_bytes(),
    }
}

fn value(node: &mut Value, is_sensitive: bool) {
    match node {
        Value::String(text) if is_sensitive => REDACTED.clone_into(text),
        Value::String(text) if text.contains("://") => *text = urls(text),
        Value::Array(items) => items.iter_mut().for_each(|it| value(it, is_sensitive)),
        Value::Object(fields) => {
            let is_pair = fields.contains_key("value");
            for (key, field) in fields {
                let is_name = is_pair && matches!(key.as_str(), "name" | "key");
                value(
                    field,
                    is_sensitive && !is_name || SENSITIVE.contains(&key.as_str()),
                );
            }
        }
        _ => {}
    }
}

/// Removes the credentials and the query of each URL. Signed URLs have their token in the query.
fn urls(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    for word in text.split_inclusive(char::is_whitespace) {
        let Some((scheme, rest)) = word.split_once("://") else {
            clean += word;
            continue;
        };
        let (rest, space) = rest.split_at(rest.trim_end().len());
        let (rest, has_query) = rest
            .split_once('?')
            .map_or((rest, false), |it| (it.0, true));
        clean += &match rest.rsplit_once('@') {
            Some((_, host)) => format!("{scheme}://{REDACTED}@{host}"),
            None => format!("{scheme}://{rest}"),
        };
        if has_query {
            clean += &format!("?{REDACTED}");
        }
        clean += space;
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_supplied_values_are_removed_and_names_are_kept() {
        let state = br#"{"name": "web", "labels": [{"key": "team", "value": "s3cret"}],
            "command": {"value": "run --pw s3cret", "argv": ["s3cret"],
                "environment": {"variables": [{"name": "TOKEN", "value": "s3cret"}]}},
            "jobs": [{"labels": {"name": "s3cret"}}],
            "message": "cannot fetch 'https://ann:s3cret@host/a?sig=s3cret': 403"}"#;
        let clean = String::from_utf8(file(state)).unwrap();
        assert!(!clean.contains("s3cret"), "{clean}");
        for kept in ["web", "team", "TOKEN", "@host/a?", " 403"] {
            assert!(clean.contains(kept), "{kept} in {clean}");
        }
        assert_eq!(
            file(b"at zk://a:b@h/x\nok\n"),
            b"at zk://<redacted>@h/x\nok\n"
        );
    }
}
