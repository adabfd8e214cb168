//! The YAML parser, configured for job files, with its errors reworded to name a remedy.

use caprock_jobs::spec::say_unknown_among;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_saphyr::{Error, NonFiniteFloatPolicy, Options, Spanned};

use crate::literals;
use crate::variables::OPENING;

const SEVERAL_JOBS: &str = "separate the jobs with '---', or make the whole file one list, whose \
                            first element may be '- variables: ...'";

/// A mistake in a file.
#[derive(Debug, thiserror::Error)]
#[error(":{line}: {text}")]
pub struct Mistake {
    pub line: usize,
    pub text: String,
}

/// Parses one job, a list of jobs, or documents separated by `---`. Returns each job with its first
/// line.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<Vec<(usize, T)>, Mistake> {
    let untyped = documents::<literals::Untyped>(text);
    let quoted = literals::quote(text, untyped.as_deref().unwrap_or_default());
    // If the first pass has failed, the second may only stumble over a value that lacks its quotes.
    let jobs = documents(&quoted).map_err(|error| untyped.err().unwrap_or(error));
    let jobs: Vec<Spanned<T>> = jobs.map_err(|error| explain(text, &error))?;
    Ok(jobs
        .into_iter()
        .map(|job| (line(&job), job.value))
        .collect())
}

/// Works like [`parse`] for a type that skips the fields of the jobs.
pub fn parse_untyped<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, Mistake> {
    documents(text).map_err(|error| explain(text, &error))
}

/// Parses a file that holds one map.
pub fn parse_map<T: DeserializeOwned>(text: &str) -> Result<T, Mistake> {
    serde_saphyr::from_str_with_options(text, options()).map_err(|error| {
        let Mistake { line, text } = explain(text, &error);
        let text = match error.original_error() {
            Error::DuplicateMappingKey { .. } => "this name is set twice: remove one".to_owned(),
            Error::MultipleDocuments { .. } => "remove the '---' lines".to_owned(),
            _ => text,
        };
        Mistake { line, text }
    })
}

/// Returns the line in which a value is written.
pub fn line<T>(value: &Spanned<T>) -> usize {
    usize::try_from(value.referenced.line()).unwrap_or(1)
}

fn options() -> Options {
    serde_saphyr::options! {
        // Skipping a value such as the commit ID `8e12345` must not fail.
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        // Empty values and `~` in `env` and in argument lists are text.
        null_as_string: true,
        // The defaults are lower than the limits of the job queue.
        budget: serde_saphyr::budget! {
            max_documents: 100_000,
            max_merge_keys: 100_000,
            max_nodes: 5_000_000,
            max_events: 10_000_000,
            enforce_alias_anchor_ratio: false,
        },
    }
}

fn documents<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, Box<Error>> {
    let options = options();
    match is_list(text) {
        true => serde_saphyr::from_str_with_options(text, options),
        false => serde_saphyr::from_multiple_with_options(text, options),
    }
    .map_err(Box::new)
}

/// Returns whether the whole file is valid JSON.
pub fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Returns whether the file is one list of jobs.
fn is_list(text: &str) -> bool {
    let lines = text.lines().map(str::trim_start);
    let mut lines = lines.filter(|line| {
        !line.is_empty() && !line.starts_with(['#', '%']) && line.trim_end() != "---"
    });
    let first = lines.next().unwrap_or_default();
    first.starts_with('[') || first == "-" || first.starts_with("- ")
}

/// The fields that decide the kind of a job, each true if it is written without any value.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Bare {
    #[serde(deserialize_with = "is_null")]
    pub service: bool,
    #[serde(deserialize_with = "is_null")]
    pub schedule: bool,
}

fn is_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Option::<IgnoredAny>::deserialize(deserializer).map(|value| value.is_none())
}

/// Returns the bare fields of each job. YAML does not distinguish them from an explicit `null`,
/// which keeps its meaning, so the text has to contain such a line too.
pub fn bare_fields(text: &str) -> Vec<Bare> {
    let has_line = |field: &str| {
        let mut lines = text
            .lines()
            .map(|line| line.split('#').next().unwrap_or_default());
        lines.any(|line| line.trim_start_matches([' ', '-']).trim_end() == field)
    };
    let (service, schedule) = (has_line("service:"), has_line("schedule:"));
    if !service && !schedule {
        return Vec::new();
    }
    // Ignore parse errors here, because the pass that parses typed jobs reports them.
    let jobs = documents::<Bare>(text).unwrap_or_default().into_iter();
    let bare = jobs.map(|job| Bare {
        service: service && job.service,
        schedule: schedule && job.schedule,
    });
    bare.collect()
}

fn explain(text: &str, error: &Error) -> Mistake {
    let line = error.location().map_or(1, |location| location.line());
    let line = usize::try_from(line).unwrap_or(1).max(1);
    let source = text.lines().nth(line - 1).unwrap_or_default();
    let error = error.original_error();
    let message = error.to_string();
    let message = message.lines().next().unwrap_or_default();
    // Remove the location that the parser appends, because it is reported separately.
    let message = message.split(" at line ").next().unwrap_or(message);
    let value = source.split_once(": ").map_or(source, |(_, value)| value);
    let reason = match error {
        _ if value.trim_start_matches([' ', '-']).starts_with("{{") => {
            "write a value that starts with '{{' in quotes; in 'env', 'files' and 'args', \
             {template: \"TEXT\"} fills in its placeholders"
                .to_owned()
        }
        Error::SerdeMissingField { field: "name", .. }
            if text.lines().any(|it| it.starts_with("jobs:")) =>
        {
            let text = format!("there is no field 'jobs': {SEVERAL_JOBS}");
            return Mistake { line, text };
        }
        Error::Unexpected { .. }
            if source.starts_with("- ") && text.contains("\n---") && !is_list(text) =>
        {
            format!("a list of jobs must be the only document: {SEVERAL_JOBS}")
        }
        Error::SerdeMissingField { field, .. } => {
            let owner = match *field {
                "name" | "command" => "the job",
                _ => "this entry",
            };
            let text = format!("{owner} has no '{field}': add a line '{field}: ...'");
            return Mistake { line, text };
        }
        Error::SerdeUnknownField {
            field, expected, ..
        } => {
            let text = say_unknown_among(field, expected);
            return Mistake { line, text };
        }
        Error::Budget { .. } => {
            let text = "the file is too large or too deeply nested: split it".to_owned();
            return Mistake { line, text };
        }
        Error::DuplicateMappingKey { .. } if is_json(text) => {
            "this field is set twice: remove one".to_owned()
        }
        Error::DuplicateMappingKey { .. } => {
            "this field is set twice: remove one, or write '---' between two jobs".to_owned()
        }
        Error::MultipleDocuments { .. } => {
            "a list of jobs must be the only document: remove the '---' lines".to_owned()
        }
        _ if source.starts_with("```") => "remove the Markdown fence around the file".to_owned(),
        _ if source.contains(":\u{a0}") => {
            "replace the no-break space after ':' with a space".to_owned()
        }
        // The message about a variable names its value, which is the better hint.
        Error::SerdeInvalidType { .. }
        | Error::SerdeInvalidValue { .. }
        | Error::InvalidScalar { .. }
        | Error::Message { .. }
            if crate::ports::starts_value(text, line) && !source.contains(OPENING) =>
        {
            crate::PORTS_HINT.to_owned()
        }
        Error::InvalidScalar { ty: "boolean", .. } => "write true or false".to_owned(),
        Error::InvalidScalar { ty: "u16", .. } => "write a whole number up to 65535".to_owned(),
        Error::SerdeUnknownVariant { expected, .. } => {
            format!("write one of {}", expected.join(", "))
        }
        Error::SerdeInvalidValue { expected, .. } => format!("expected {expected}"),
        Error::Unexpected { expected, .. } => wrong_shape(expected).to_owned(),
        Error::Message { .. } | Error::SerdeInvalidType { .. } => {
            match message
                .strip_prefix("invalid type: ")
                .and_then(|m| m.split_once(", expected "))
            {
                Some((_, expected)) => format!("expected {expected}"),
                None => message.to_owned(),
            }
        }
        _ => format!("invalid YAML: {}", syntax_remedy(source)),
    };
    let source: String = source.trim().chars().take(120).collect();
    let text = format!("{reason} (in '{source}')");
    Mistake { line, text }
}

fn wrong_shape(expected: &str) -> &'static str {
    match expected {
        text if text.contains("mapping") => {
            "expected fields written as 'name: value', one per line"
        }
        text if text.contains("sequence") => "expected a list such as [first, second]",
        _ => "expected a single value: write it in quotes if it contains brackets or ': '",
    }
}

/// Guesses the cause of a syntax error from the line that contains it.
fn syntax_remedy(line: &str) -> &'static str {
    let indentation = &line[..line.len() - line.trim_start().len()];
    let value = line.split_once(": ").map_or("", |(_, value)| value.trim());
    if indentation.contains('\t') {
        "write spaces instead of tabs to indent"
    } else if line
        .split_once(OPENING)
        .is_some_and(|(before, _)| before.contains(['[', '{']))
    {
        "inside [ ] or { }, write a value that contains a variable in quotes"
    } else if value.starts_with(['*', '@', '`', '%', '&', '!']) {
        "write a value that starts with this character in quotes"
    } else if value.contains(": ") || value.ends_with(':') {
        "write a value that contains ': ' in quotes, or on the lines below 'command: |'"
    } else {
        "check the indentation, brackets and quotes here and on the line above, and write a value \
         with special characters in quotes"
    }
}
