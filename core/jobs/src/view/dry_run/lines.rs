//! The changed lines of a value that is too long to show twice.

use serde_json::Value;

use super::unified_diff;

/// Two values without line breaks fit on one line if they have at most this many bytes as JSON.
const SHORT_BYTES_MAX: usize = 120;

/// Returns a unified diff without file names, or nothing if the values are better shown whole.
pub(super) fn diff(old: &Value, new: &Value) -> Vec<String> {
    let [old_json, new_json] = [old, new].map(Value::to_string);
    let has_breaks = old_json.contains("\\n") || new_json.contains("\\n");
    if !has_breaks && old_json.len() + new_json.len() <= SHORT_BYTES_MAX {
        return Vec::new();
    }
    let [old, new] = [old, new].map(|value| {
        let mut text = String::new();
        write("", value, &mut text);
        text
    });
    if old.lines().count().max(new.lines().count()) < 2 {
        return Vec::new();
    }
    unified_diff::between(&old, &new)
}

/// Writes each scalar as a line with its path. Paths have no list positions, and text of several
/// lines is not indented, so that a line stays the same when it moves.
fn write(path: &str, value: &Value, text: &mut String) {
    let separator = if path.is_empty() { "" } else { ": " };
    match value {
        Value::Null => {}
        Value::Array(items) => items.iter().for_each(|item| write(path, item, text)),
        Value::Object(fields) => {
            let dot = if path.is_empty() { "" } else { "." };
            for (name, field) in fields {
                write(&format!("{path}{dot}{name}"), field, text);
            }
        }
        Value::String(string) if path.is_empty() => {
            text.extend([without_last_break(string), "\n"]);
        }
        Value::String(string) if string.contains('\n') => {
            text.extend([path, ": |\n", without_last_break(string), "\n"]);
        }
        scalar => text.push_str(&format!("{path}{separator}{scalar}\n")),
    }
}

fn without_last_break(text: &str) -> &str {
    text.strip_suffix('\n').unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn file(changed: u32) -> String {
        let line = |at| format!("a{at} = {}\n", if at == 70 { changed } else { 1 });
        (0..100).map(line).collect()
    }

    fn changed(old: &Value, new: &Value) -> Vec<String> {
        let lines = diff(old, new).into_iter();
        lines.filter(|it| it.starts_with(['+', '-'])).collect()
    }

    #[test]
    fn long_text_shows_its_changed_lines_with_context() {
        let expected = [
            "@@ -69,5 +69,5 @@",
            " a68 = 1",
            " a69 = 1",
            "-a70 = 1",
            "+a70 = 7",
            " a71 = 1",
            " a72 = 1",
        ];
        assert_eq!(diff(&json!(file(1)), &json!(file(7))), expected);
        assert_eq!(changed(&json!("a\nb"), &json!("a\r\nb")), ["-a", "+a\r"]);
    }

    #[test]
    fn text_is_found_in_lists_and_in_other_forms() {
        let sidecars = |value| json!([{"name": "a", "files": {"b": {"template": file(value)}}}]);
        assert_eq!(
            changed(&sidecars(1), &sidecars(7)),
            ["-a70 = 1", "+a70 = 7"]
        );
        let long_form = json!({"mode": "0755", "text": file(1)});
        assert_eq!(
            changed(&json!(file(1)), &long_form),
            ["+mode: \"0755\"", "+text: |"]
        );
    }

    #[test]
    fn short_values_and_single_lines_have_no_diff() {
        assert_eq!(diff(&json!("a\n"), &json!("b\n")), [""; 0]);
        assert_eq!(diff(&json!(["a"]), &json!(["a", "b"])), [""; 0]);
        assert_eq!(diff(&json!("a".repeat(500)), &Value::Null), [""; 0]);
    }
}
