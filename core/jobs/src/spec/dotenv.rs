//! Reads variables in the syntax of `.env` files. No variable is expanded, so a file has the same
//! values for every submitter.

use std::collections::BTreeMap;

use caprock_model::Invalid;
use dotenv::{EnvLoader, EnvSequence, Error};

/// A mistake in a `.env` file. It quotes no value, which may be a password.
#[derive(Debug, thiserror::Error)]
#[error(":{line}: {text}")]
pub struct Mistake {
    line: usize,
    text: String,
}

/// The contents of a `.env` file.
#[derive(Debug)]
pub struct File {
    pub values: BTreeMap<String, String>,
    pub warnings: Vec<String>,
}

/// Parses a file. As in a shell, the last value of a name applies.
///
/// # Errors
/// The first mistake.
pub fn parse(text: &str) -> Result<File, Mistake> {
    let values = values(text)?;
    let expanded = load(text, true).unwrap_or_default();
    let differs = |(name, value): &(&String, &String)| {
        value.contains('$') && expanded.get(*name) != Some(*value)
    };
    let warning = |(name, _)| {
        format!(
            "the '$' in the value of '{name}' stays text: write the complete value, or put it in \
             single quotes if you mean that text"
        )
    };
    let of_dollars = values.iter().filter(differs).map(warning);
    let of_backslashes = lines(text).filter_map(|line| backslash_warning(line, &values));
    let warnings = of_dollars.chain(of_backslashes).collect();
    Ok(File { values, warnings })
}

/// Outside quotes, the parser reads a backslash as a shell does, whereas Compose and python-dotenv
/// keep it.
fn backslash_warning(line: &str, values: &BTreeMap<String, String>) -> Option<String> {
    let (name, rest) = assignment(line)?;
    let written = rest.split(" #").next()?.trim_start();
    let count = |text: &str| text.matches('\\').count();
    let is_lost = !written.starts_with(['"', '\'']) && count(values.get(name)?) < count(written);
    is_lost.then(|| {
        format!("the value of '{name}' loses a backslash: put it in single quotes to keep it")
    })
}

/// Returns whether the first line that is no comment assigns a variable.
pub fn is_dotenv(text: &str) -> bool {
    let mut lines = lines(text).map(str::trim);
    let first = lines.find(|it| !it.is_empty() && !it.starts_with('#'));
    first
        .and_then(assignment)
        .is_some_and(|(name, _)| is_name(name))
}

/// Parses an element of `env` or a value of `--env`. The value of a plain `NAME=value` stays as
/// written. Anything else, such as `export NAME="value"` or a comment, is read as in a file.
///
/// # Errors
/// The text is neither.
pub fn parse_entry(text: &str) -> Result<BTreeMap<String, String>, Invalid> {
    let is_plain = |name: &str| !name.starts_with('#') && !name.contains(char::is_whitespace);
    match text.split_once('=') {
        Some((name, value)) if is_plain(name) => Ok([(name.to_owned(), value.to_owned())].into()),
        None if is_name(text) => Err(Invalid(format!(
            "'{text}' has no value: write {text}=value"
        ))),
        _ => values(text).map_err(|mistake| Invalid(mistake.text)),
    }
}

fn values(text: &str) -> Result<BTreeMap<String, String>, Mistake> {
    let values = load(text, false).map_err(|error| {
        let (line, cause) = match error {
            Error::Parse(error, _) => (error.line(), error.kind().to_string()),
            other => (1, other.to_string()),
        };
        let text = format!("{cause}: write NAME=value, or NAME='value' with special characters");
        Mistake { line, text }
    })?;
    for (line, written) in (1..).zip(lines(text)) {
        let Some((name, rest)) = assignment(written) else {
            continue;
        };
        let text = match values.get(name) {
            Some(_) if !is_name(name) => format!(
                "'{name:.60}' is not a valid name for a variable: use letters, digits, '_', '.' \
                 and '-'"
            ),
            // A shell reads `COLOR=#fff` as a value, and the parser as a comment.
            Some(value) if value.is_empty() && rest.starts_with('#') => {
                format!("the value of '{name}' starts with '#': write it in quotes")
            }
            // A shell sets both variables of `export A=1 B=2`, and the parser only the first.
            Some(value) if exports_another(written, rest, value) => format!(
                "another variable follows '{name}': export one in each line, or write the value \
                 in quotes"
            ),
            _ => continue,
        };
        return Err(Mistake { line, text });
    }
    Ok(values)
}

/// With `expands`, a value can use the file's own variables, but never those of this process.
fn load(text: &str, expands: bool) -> Result<BTreeMap<String, String>, Error> {
    let loader = EnvLoader::with_reader(text.as_bytes()).sequence(EnvSequence::InputOnly);
    Ok(loader.substitution(expands).load()?.into_iter().collect())
}

/// Splits a text as the parser does, for which a CR alone also ends a line.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

/// Returns whether the unquoted value of an `export` line contains a second assignment.
fn exports_another(line: &str, written_value: &str, value: &str) -> bool {
    let is_assignment = |word: &str| word.split_once('=').is_some_and(|it| is_name(it.0));
    line.split_whitespace().next() == Some("export")
        && !written_value.trim_start().starts_with(['"', '\''])
        && value.split_whitespace().skip(1).any(is_assignment)
}

/// Returns the name that a line assigns, and the text after its `=`.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (left, right) = line.split_once('=')?;
    match Vec::from_iter(left.split_whitespace())[..] {
        [name] | ["export", name] => Some((name, right)),
        _ => None,
    }
}

fn is_name(text: &str) -> bool {
    let fits = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '-');
    !text.is_empty() && text.chars().all(fits)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn file_sets_what_a_shell_would_set() {
        let text = "# shop\r\nexport A=1\r\n\r\nB = 007 # agent\nC=\"two\nlines\"\nD='a # $b'\n\
                    E=\nF=a=b#c\nA=2\n";
        let file = parse(text).unwrap();
        let expected =
            json!({"A": "2", "B": "007", "C": "two\nlines", "D": "a # $b", "E": "", "F": "a=b#c"});
        assert_eq!(json!(file.values), expected);
        assert_eq!(file.warnings, [""; 0]);
        assert!(is_dotenv(text) && is_dotenv("# shop\rA=1\r"));
        for yaml in ["a: b=c", "# a=b\na: b", r#"{"a":"b=c"}"#, ""] {
            assert!(!is_dotenv(yaml), "{yaml}");
        }
    }

    #[test]
    fn variable_in_a_value_stays_text_with_a_warning() {
        let file = parse("A=1\nB=$PATH:${A}\nC=\"pa$$word\"\nD='$A'").unwrap();
        let expected = json!({"A": "1", "B": "$PATH:${A}", "C": "pa$$word", "D": "$A"});
        assert_eq!(json!(file.values), expected);
        assert_eq!(file.warnings.len(), 2, "{:?}", file.warnings);
    }

    #[test]
    fn mistake_has_its_line_and_no_value() {
        for (line, expected) in [
            ("B: hunter2", "expected `=`"),
            ("B='hunter2", "unterminated"),
            ("B=#hunter2", "write it in quotes"),
            ("B+=hunter2", "not a valid name"),
            ("export B=1 C=hunter2", "export one in each line"),
        ] {
            let error = parse(&format!("A=1\n{line}")).unwrap_err().to_string();
            assert!(error.starts_with(":2: "), "{error}");
            assert!(error.contains(expected), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn entry_is_plain_or_a_line_of_a_file() {
        for (text, expected) in [
            ("A= \"b\" # $c", json!({"A": " \"b\" # $c"})),
            ("export A=1", json!({"A": "1"})),
            ("export A=\"b $HOME\"", json!({"A": "b $HOME"})),
            ("export A='b c=d' # e=f", json!({"A": "b c=d"})),
            ("  A = b", json!({"A": "b"})),
            ("export=1", json!({"export": "1"})),
            ("#A=1", json!({})),
            ("", json!({})),
        ] {
            assert_eq!(json!(parse_entry(text).unwrap()), expected, "{text}");
        }
        for text in ["A", "export A", "set A=1", "A: 1"] {
            assert!(parse_entry(text).is_err(), "{text}");
        }
    }

    #[test]
    fn lost_backslash_is_a_warning() {
        let warns = |text| !parse(text).unwrap().warnings.is_empty();
        assert!(warns(r"A=\\server\share"));
        assert!(!warns(r"A='\\server\share'") && !warns(r#"A="a\nb""#) && !warns(r"A=b # \"));
    }
}
