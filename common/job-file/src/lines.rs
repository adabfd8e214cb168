//! Finds the line of a field for a mistake that is noticed after the file has been parsed.

use std::ops::Range;

use serde_saphyr::granit_parser::{Event, Parser};

/// Returns the line of a field such as `service.health.http` in the job that has these lines. If
/// the job does not write that field, it is the line of the nearest one around it.
pub(super) fn line_of(text: &str, job: Range<usize>, field: &str) -> usize {
    let wanted = Vec::from_iter(names(field));
    let mut best = (0, job.start);
    visit_keys(text, |keys, line| {
        let path = Vec::from_iter(keys.iter().flat_map(|key| names(key)));
        if job.contains(&line) && wanted.starts_with(&path) && path.len() > best.0 {
            best = (path.len(), line);
        }
    });
    best.1
}

/// Splits a path, without the positions in lists and the steps into merged or optional values.
fn names(path: &str) -> impl Iterator<Item = &str> {
    let is_name = |it: &&str| !matches!(*it, "<<" | "?") && it.parse::<usize>().is_err();
    path.split('.').filter(is_name)
}

enum Level {
    List,
    /// A map, with the key whose value comes next.
    Map(Option<String>),
}

/// Calls `visit` for each key of a map, with the keys from the outermost map down to it.
fn visit_keys(text: &str, mut visit: impl FnMut(&[&str], usize)) {
    let mut levels = Vec::new();
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let scalar = match &event {
            Event::SequenceStart { .. } => {
                levels.push(Level::List);
                continue;
            }
            Event::MappingStart { .. } => {
                levels.push(Level::Map(None));
                continue;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                levels.pop();
                "*"
            }
            Event::Alias { .. } => "*",
            Event::Scalar { value, .. } => value.as_ref(),
            _ => continue,
        };
        if let Some(Level::Map(key)) = levels.last_mut()
            && key.take().is_none()
        {
            *key = Some(scalar.to_owned());
            let keys = levels.iter().filter_map(|level| match level {
                Level::Map(key) => key.as_deref(),
                Level::List => None,
            });
            visit(&Vec::from_iter(keys), span.start.line());
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn mistake_is_reported_in_its_own_line() {
        let rates = "values: [0.1, 0.01]\n";
        for (fields, line) in [
            // These values need the pass that a later syntax error stops.
            (format!("{rates}labels:\n\ttitle: first"), 5),
            (format!("{rates}env:\n  SEED: 7\n MODE: fast"), 6),
            (format!("{rates}cpus: 1\ncpus: 2"), 5),
            (format!("{rates}---\nname: b\ncommand: a: b"), 6),
            // An earlier or a later line has a key of the same name.
            ("labels:\n  cpus: many\ncpus: 0".to_owned(), 5),
            ("files:\n  a: |\n    cpus: 2\ncpus: 0".to_owned(), 6),
            (
                "sidecars:\n- name: b\n  command: z\n  cpus: 1\ncpus: 0".to_owned(),
                7,
            ),
            ("env:\n  replicas: 2\nreplicas: 2".to_owned(), 5),
            ("cpus: 1\nservice:\n  health:\n    cpus: 1".to_owned(), 6),
            ("---\nname: b\n---\nname: c\ncommand: x".to_owned(), 4),
        ] {
            let text = format!("name: a\ncommand: x\n{fields}\n");
            let error = crate::parse_text(&text, "me").unwrap_err().to_string();
            assert!(error.starts_with(&format!(":{line}: ")), "{text}{error}");
        }
    }
}
