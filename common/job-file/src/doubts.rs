//! Rejects YAML that is valid, but that a job would get with another meaning: tags, `null` in the
//! place of text, and keys that differ only in their type.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use caprock_jobs::Spec;
use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, Tag};

use crate::filling::NAMED_BY_USERS;
use crate::yaml::Mistake;

pub(super) const NULLS: [&str; 4] = ["null", "Null", "NULL", "~"];
/// The tags that the parser applies. It drops all others.
const TAGS: [&str; 9] = [
    "str", "int", "float", "bool", "null", "map", "seq", "binary", "merge",
];
const MERGE: &str = "<<";

/// Checks a text that the parser has accepted. `specs` are its jobs.
pub(super) fn check(text: &str, specs: &[Spec]) -> Result<(), Mistake> {
    let null_texts = LazyCell::new(|| {
        let mut paths = BTreeSet::new();
        for spec in specs {
            collect_null_texts(&serde_json::json!(spec), &mut Vec::new(), &mut paths);
        }
        paths
    });
    let mut position = Position::default();
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let is_written = span.slice(text).is_some_and(|it| !it.is_empty());
        if let Some(text) = position.read(&event, is_written, &|path| null_texts.contains(path)) {
            let line = span.start.line();
            return Err(Mistake { line, text });
        }
    }
    Ok(())
}

/// Collects the fields whose text spells null. Elsewhere, a null has selected the default.
fn collect_null_texts<'a>(value: &'a Value, path: &mut Vec<&'a str>, found: &mut BTreeSet<String>) {
    match value {
        Value::String(text) if NULLS.contains(&text.as_str()) => _ = found.insert(path.join(".")),
        Value::Array(items) => items
            .iter()
            .for_each(|it| collect_null_texts(it, path, found)),
        Value::Object(entries) => {
            for (key, entry) in entries {
                path.push(key);
                collect_null_texts(entry, path, found);
                path.pop();
            }
        }
        _ => {}
    }
}

/// The lists and maps around the next value.
#[derive(Default)]
struct Position(Vec<Level>);

enum Level {
    List,
    Map {
        keys: BTreeSet<String>,
        /// The key whose value comes next.
        current: Option<String>,
    },
}

impl Position {
    /// Moves past an event, and describes what is doubtful about it.
    fn read(
        &mut self,
        event: &Event<'_>,
        is_written: bool,
        has_null_text: &dyn Fn(&str) -> bool,
    ) -> Option<String> {
        match event {
            Event::Scalar {
                value,
                style,
                anchor_id,
                tag,
                ..
            } => {
                let is_plain = matches!(style, ScalarStyle::Plain { .. });
                let is_omitted = is_plain && (value.is_empty() || !is_written);
                let doubt = match self.unknown_tag(tag.as_deref()) {
                    // The tag or the anchor is not shown, because it is probably a password.
                    unknown if is_omitted && (unknown.is_some() || *anchor_id != 0) => {
                        Some(self.about(
                            "the value is empty: write one that starts with '!' or '&' in quotes",
                        ))
                    }
                    None if is_plain
                        && (is_omitted || NULLS.contains(&&**value))
                        && self.names_files() =>
                    {
                        Some(self.about("it is empty: give it a value, or remove the line"))
                    }
                    None if is_plain && !is_omitted && tag.is_none() => {
                        self.null_as_text(value, has_null_text)
                    }
                    unknown => unknown,
                };
                doubt.or(self.advance(Some(value)))
            }
            Event::SequenceStart { tag, .. } => {
                self.0.push(Level::List);
                self.unknown_tag(tag.as_deref())
            }
            Event::MappingStart { tag, .. } => {
                let (keys, current) = (BTreeSet::new(), None);
                self.0.push(Level::Map { keys, current });
                self.unknown_tag(tag.as_deref())
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                self.0.pop();
                self.advance(None)
            }
            Event::Alias { .. } => self.advance(None),
            _ => None,
        }
    }

    /// Moves past a key or a value. The parser takes the keys `1` and `"1"` for different ones.
    fn advance(&mut self, scalar: Option<&str>) -> Option<String> {
        let Level::Map { keys, current } = self.0.last_mut()? else {
            return None;
        };
        if current.take().is_some() {
            return None;
        }
        *current = Some(scalar.unwrap_or("*").to_owned());
        let is_repeated = scalar.is_some_and(|key| key != MERGE && !keys.insert(key.to_owned()));
        is_repeated.then(|| self.about("it is set twice: remove one"))
    }

    /// Returns whether the next value is that of a field without which a job would succeed with
    /// other files, or store none.
    fn names_files(&self) -> bool {
        matches!(
            self.0.last(),
            Some(Level::Map {
                current: Some(_),
                ..
            })
        ) && matches!(self.path()[..], ["workspace" | "results" | "inputs"])
    }

    fn null_as_text(&self, value: &str, has_null_text: &dyn Fn(&str) -> bool) -> Option<String> {
        if !NULLS.contains(&value) {
            return None;
        }
        let path = self.path();
        let is_text = match (self.0.last()?, &path[..]) {
            (_, []) | (Level::Map { current: None, .. }, _) => false,
            (Level::List, _) => true,
            // The job may have this key with a variable filled in.
            (_, [field, _] | ["sidecars", field, _]) if NAMED_BY_USERS.contains(field) => true,
            _ => has_null_text(&path.join(".")),
        };
        let remedy = "set a value, remove it, or write it in quotes if you mean that text";
        is_text.then(|| self.about(&format!("{value} is not text in YAML: {remedy}")))
    }

    fn unknown_tag(&self, tag: Option<&Tag>) -> Option<String> {
        let is_applied = |tag: &Tag| {
            let name = tag.suffix_in_namespace("tag:yaml.org,2002:");
            name.is_some_and(|name| TAGS.contains(&&*name))
        };
        let name = tag.filter(|it| !is_applied(it))?.original();
        Some(self.about(&format!(
            "the YAML tag '{name:.60}' is not supported: remove it, write a value that starts with \
             '!' in quotes, or pass a secret with 'secrets'"
        )))
    }

    fn path(&self) -> Vec<&str> {
        let keys = self.0.iter().filter_map(|level| match level {
            Level::Map { current, .. } => current.as_deref(),
            Level::List => None,
        });
        keys.filter(|key| *key != MERGE).collect()
    }

    fn about(&self, text: &str) -> String {
        match &self.path()[..] {
            [] => text.to_owned(),
            path => format!("{:.200}: {text}", path.join(".")),
        }
    }
}

#[cfg(test)]
mod tests {
    fn parse(fields: &str) -> Result<Vec<String>, String> {
        let text = format!("name: a\nimage: i\n{fields}\n");
        let parsed = crate::parse_text(&text, "me");
        parsed.map(|it| it.warnings).map_err(|it| it.to_string())
    }

    #[test]
    fn value_that_would_change_its_meaning_is_rejected_with_its_line() {
        for (fields, expected) in [
            ("workspace:", ":3: workspace: it is empty"),
            ("workspace: ~", ":3: workspace: it is empty"),
            ("results:\nuser: a", ":3: results: it is empty"),
            ("env: {A: null}", ":3: env.A: null is not text"),
            ("env:\n  <<: {A: b}\n  B: ~", ":5: env.B: ~ is not text"),
            ("env: {A: {template: null}}", ":3: env.A.template: null"),
            ("secrets: {A: null}", ":3: secrets.A: null"),
            ("command: [rm, -r, null]", ":3: command: null"),
            ("sidecars: [{name: null, command: b}]", ":3: sidecars.name"),
            ("env: {A: !secret db}", ":3: env.A: the YAML tag '!secret'"),
            ("args: !reference [a, b]", ":3: args: the YAML tag"),
            ("command: ! grep a b", ":3: command: the YAML tag '!'"),
            ("env: {A: !hunter2 }", ":3: env.A: the value is empty"),
            ("env: {A: &hunter2 }", ":3: env.A: the value is empty"),
            ("env: {1: a, '1': b}", ":3: env.1: it is set twice"),
        ] {
            let error = parse(fields).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn null_for_a_default_and_quoted_text_are_accepted() {
        for fields in [
            "user: null\nrole: ~\nenv: null\nservice: null",
            "env: {A: 'null', B: !!str null, C: , D: '!a', null: b}",
            "env: &env {A: &a b, B: *a}\nlabels: {<<: *env, A: c}",
            "files:\n  a: |\n    b: !Ref null",
        ] {
            assert_eq!(parse(fields), Ok(Vec::new()), "{fields}");
        }
    }
}
