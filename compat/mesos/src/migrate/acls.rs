//! Converts a Mesos master's ACLs to JSON. Its `/flags` shows them in protobuf's text format, with
//! one field per line.

use serde_json::{Map, Value};

/// Returns the ACLs as they are written in a file, or `None` if the text has another form.
pub(super) fn to_json(text: &str) -> Option<Map<String, Value>> {
    let mut parents: Vec<(&str, Map<String, Value>)> = Vec::new();
    let mut current = Map::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if line == "}" {
            let (name, parent) = parents.pop()?;
            let child = Value::Object(std::mem::replace(&mut current, parent));
            // Only the lists of actions are repeated messages.
            insert(&mut current, name, child, parents.is_empty())?;
        } else if let Some((name, value)) = line.split_once(": ") {
            insert(&mut current, name, scalar(value)?, name == "values")?;
        } else if parents.len() < 2 {
            parents.push((line.strip_suffix(" {")?, std::mem::take(&mut current)));
        } else {
            return None;
        }
    }
    parents.is_empty().then_some(current)
}

fn insert(object: &mut Map<String, Value>, name: &str, value: Value, repeats: bool) -> Option<()> {
    if repeats {
        let list = object
            .entry(name)
            .or_insert_with(|| Value::Array(Vec::new()));
        list.as_array_mut()?.push(value);
    } else {
        object.insert(name.to_owned(), value);
    }
    Some(())
}

fn scalar(text: &str) -> Option<Value> {
    Some(match text.strip_prefix('"') {
        Some(quoted) => unescape(quoted.strip_suffix('"')?)?.into(),
        None => text.parse().map_or_else(|_| text.into(), Value::Bool),
    })
}

/// Undoes C escapes. Bytes outside ASCII are written as three octal digits.
fn unescape(text: &str) -> Option<String> {
    let mut bytes = text.bytes();
    let mut plain = Vec::new();
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            plain.push(byte);
            continue;
        }
        plain.push(match bytes.next()? {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            first @ b'0'..=b'3' => {
                let digits = [first, bytes.next()?, bytes.next()?];
                u8::from_str_radix(std::str::from_utf8(&digits).ok()?, 8).ok()?
            }
            other => other,
        });
    }
    String::from_utf8(plain).ok()
}
