//! Finds repeated keys in JSON, of which a parser silently keeps only the last.

use std::borrow::Cow;
use std::collections::BTreeMap;

/// The text may come from a request, so the findings are bounded.
const FINDINGS_MAX: usize = 10;

/// Describes the keys that an object has more than once, with their lines and without their values.
/// The syntax is left to the parser, and text that is not an object or a list has no keys.
pub fn repeated(json: &str) -> Vec<String> {
    let mut found = Vec::new();
    if !json.trim_start().starts_with(['{', '[']) {
        return found;
    }
    let mut objects: Vec<BTreeMap<Cow<'_, str>, usize>> = Vec::new();
    let (mut line, mut last_string) = (1, None);
    let mut bytes = json.bytes().enumerate();
    while found.len() < FINDINGS_MAX
        && let Some((at, byte)) = bytes.next()
    {
        match byte {
            b'\n' => line += 1,
            b'{' => objects.push(BTreeMap::new()),
            b'}' => drop(objects.pop()),
            b'"' => last_string = closing_quote(&mut bytes).map(|end| &json[at..=end]),
            b':' => {
                if let Some(key) = last_string.take().and_then(unquote)
                    && let Some(keys) = objects.last_mut()
                    && let Some(first) = keys.insert(key.clone(), line)
                {
                    found.push(format!(
                        "the key '{key:.100}' in line {line} repeats that in line {first}, and \
                         only the last counts: merge the two"
                    ));
                }
            }
            _ => {}
        }
    }
    found
}

fn closing_quote(bytes: &mut impl Iterator<Item = (usize, u8)>) -> Option<usize> {
    loop {
        match bytes.next()? {
            (at, b'"') => return Some(at),
            (_, b'\\') => _ = bytes.next(),
            _ => {}
        }
    }
}

fn unquote(quoted: &str) -> Option<Cow<'_, str>> {
    match quoted.contains('\\') {
        true => serde_json::from_str(quoted).ok().map(Cow::Owned),
        false => Some(quoted.trim_matches('"').into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_repeated_only_within_one_object() {
        for (json, count) in [
            (r#"{"a": 1, "b": {"c": 2}, "a" : 3}"#, 1),
            (r#"[{"x": [{"a": 1, "\u0061": 2}]}]"#, 1),
            (r#"{"é": "\\", "é": "}", "é": 0}"#, 2),
            (r#"{"a": {"a": "a"}, "b": [{"a": 1}, {"a": 2}]}"#, 0),
            (r#"{"a": "\", \"a\": ", "A": ["a", "a"]}"#, 0),
            (r#"ann {"a":"a":"#, 0),
            (r#"{}}: "\é"#, 0),
        ] {
            assert_eq!(repeated(json).len(), count, "{json}");
        }
    }

    #[test]
    fn finding_names_the_key_and_both_lines() {
        let found = repeated("{\r\n\"a\": 1,\r\n\r\n\"a\": 2}").concat();
        assert!(found.starts_with("the key 'a' in line 4 repeats that in line 2"));
    }
}
