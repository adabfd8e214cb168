//! Writes a job file with the notes as comments. Scalars are JSON, which is valid YAML.

use serde_json::Value;

use crate::{Converted, NAMED_PORTS};

/// Fields in the order in which people read them. Others follow alphabetically, then `service`.
const FIRST: [&str; 9] = [
    "name", "image", "command", "args", "user", "count", "cpus", "mem", "disk",
];

/// Returns the text of a job file with one document for each job.
pub fn job_file(results: &[Converted]) -> String {
    let mut lines = Vec::new();
    for result in results {
        if result.job.is_some() && !lines.is_empty() {
            lines.push("---".to_owned());
        }
        let notes = result.notes.iter();
        let notes = notes.map(|note| format!("  {}", note.line()));
        let problem = result
            .problem
            .iter()
            .map(|text| format!("  INVALID: {text}"));
        let title = format!("Converted from {} in Marathon.", result.id);
        for comment in [title].into_iter().chain(notes).chain(problem) {
            lines.push(format!("# {}", comment.replace(is_special, " ")));
        }
        let Some(job) = &result.job else {
            continue;
        };
        let mut fields: Vec<_> = job.fields.iter().collect();
        fields.sort_by_key(|(name, _)| {
            let position = FIRST.iter().position(|first| first == name);
            (*name == "service", position.unwrap_or(FIRST.len()))
        });
        for (name, value) in fields {
            if name == NAMED_PORTS {
                lines.push(format!("{name}:"));
                for (name, port) in job.named_ports() {
                    write_field(&mut lines, "  ", name, port);
                }
            } else {
                write_field(&mut lines, "", name, value);
            }
        }
    }
    lines.join("\n") + "\n"
}

fn write_field(lines: &mut Vec<String>, indent: &str, name: &str, value: &Value) {
    let name = string(name);
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            lines.push(format!("{indent}{name}:"));
            for (name, value) in fields {
                write_field(lines, &format!("{indent}  "), name, value);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            lines.push(format!("{indent}{name}:"));
            lines.extend(items.iter().map(|it| format!("{indent}  - {}", flow(it))));
        }
        _ => lines.push(format!("{indent}{name}: {}", flow(value))),
    }
}

/// Formats a value on one line.
fn flow(value: &Value) -> String {
    match value {
        Value::String(text) => string(text),
        Value::Number(number) => number.to_string().trim_end_matches(".0").to_owned(),
        Value::Object(fields) => {
            let field = |(name, value): (&String, _)| format!("{}: {}", string(name), flow(value));
            format!(
                "{{{}}}",
                fields.iter().map(field).collect::<Vec<_>>().join(", ")
            )
        }
        Value::Null | Value::Bool(_) | Value::Array(_) => value.to_string(),
    }
}

/// Omits the quotes only if no version of YAML reads the text as anything else.
fn string(text: &str) -> String {
    let words = ["true", "false", "yes", "no", "y", "n", "on", "off", "null"];
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
        && !words.contains(&text.to_ascii_lowercase().as_str())
        && text.parse::<f64>().is_err();
    if is_plain {
        return text.to_owned();
    }
    let escape = |c: char| match is_special(c) {
        true => format!("\\u{:04x}", u32::from(c)),
        false => c.to_string(),
    };
    let quoted = Value::from(escape_variables(text)).to_string();
    quoted.chars().map(escape).collect()
}

/// Keeps the parser of job files from reading text as a variable.
fn escape_variables(text: &str) -> String {
    let mut parts = text.split("${{");
    let mut escaped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        if part.trim_start().starts_with("var.") {
            escaped.push('$');
        }
        escaped.extend(["${{", part]);
    }
    escaped
}

/// Returns whether YAML forbids the character or reads it as a line break.
fn is_special(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
        )
}
