//! The variables of job files: their declarations, their values and `${{ var.NAME }}`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{anyhow, bail};
use caprock_model::Invalid;
use caprock_process::source;
use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;

use super::yaml::{self, Mistake};

/// The field that declares variables.
pub(super) const FIELD: &str = "variables";
pub(super) const OPENING: &str = "${{";
/// Masters parse the files that users paste into the console, and a short file can repeat a long
/// value.
const INSERTED_BYTES_MAX: usize = 64 << 20;

/// Names with optional values, as `variables` and variable files hold them.
type Entries = BTreeMap<String, Spanned<Option<String>>>;

/// The values that the user has set.
#[derive(Debug, Default)]
pub struct Settings(BTreeMap<String, Setting>);

#[derive(Debug)]
struct Setting {
    value: String,
    /// The flag, or the file and the line.
    origin: String,
}

impl Settings {
    /// Reads variable files and `NAME=VALUE` pairs. A later value replaces an earlier one, and the
    /// pairs come last.
    pub fn read(files: &[PathBuf], pairs: &[String]) -> anyhow::Result<Self> {
        let mut settings = Self::default();
        for path in files {
            let (file, text) = source::read_argument(path)?;
            settings.add_file(&file, &text)?;
        }
        for pair in pairs {
            let Some((name, value)) = pair.split_once('=') else {
                bail!("--var '{pair}' is not NAME=VALUE");
            };
            settings.set(name, value, "--var".to_owned());
        }
        Ok(settings)
    }

    pub(super) fn add_file(&mut self, file: &str, text: &str) -> anyhow::Result<()> {
        // A failed export must not deploy the defaults, which may be those of another environment.
        if text.trim().is_empty() {
            bail!("{file} is empty: write lines such as 'name: value', or {{}} to set no variable");
        }
        let entries: Option<Entries> =
            yaml::parse_map(text).map_err(|it| anyhow!("{file}:{}: {}", it.line, it.text))?;
        for (name, entry) in entries.unwrap_or_default() {
            let origin = format!("{file}:{}", yaml::line(&entry));
            let Some(value) = entry.value else {
                bail!("{origin}: variable '{name}' has no value: write one, or '' for empty text");
            };
            self.set(&name, &value, origin);
        }
        Ok(())
    }

    fn set(&mut self, name: &str, value: &str, origin: String) {
        let value = value.to_owned();
        self.0.insert(name.to_owned(), Setting { value, origin });
    }

    /// Rejects a value that no file has a variable for, which is usually a misspelling.
    pub(super) fn check_declared(&self, declared: &BTreeSet<&str>) -> anyhow::Result<()> {
        match self.0.iter().find(|it| !declared.contains(it.0.as_str())) {
            Some((name, Setting { origin, .. })) => {
                bail!("{origin}: {}", undeclared(name, declared.iter().copied()))
            }
            None => Ok(()),
        }
    }
}

fn undeclared<'a>(name: &str, declared: impl Iterator<Item = &'a str>) -> String {
    let declared: Vec<&str> = declared.collect();
    let others = match declared.is_empty() {
        true => String::new(),
        false => format!(", or use one of {}", declared.join(", ")),
    };
    format!("variable '{name}' is not declared: add it to '{FIELD}' in the job file{others}")
}

/// The variables that a file declares. They apply to all of its jobs.
#[derive(Debug)]
pub(super) struct Declarations(BTreeMap<String, Declaration>);

#[derive(Debug)]
struct Declaration {
    default: Option<String>,
    line: usize,
}

/// A job, reduced to its declarations.
#[derive(Deserialize)]
struct Declaring {
    #[serde(default, deserialize_with = "present")]
    variables: Option<Entries>,
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Entries>, D::Error> {
    Option::deserialize(deserializer).map(|entries| Some(entries.unwrap_or_default()))
}

impl Declarations {
    /// Returns `None` for a file without `variables`, in which `${{` is ordinary text.
    pub(super) fn find(text: &str) -> Result<Option<Self>, Mistake> {
        if !text.contains(FIELD) {
            return Ok(None);
        }
        let jobs = yaml::parse_untyped::<Declaring>(text)?;
        let sections: Vec<Entries> = jobs.into_iter().filter_map(|it| it.variables).collect();
        if sections.is_empty() {
            return Ok(None);
        }
        let mut all: BTreeMap<String, Declaration> = BTreeMap::new();
        for (name, entry) in sections.into_iter().flatten() {
            let (line, default) = (yaml::line(&entry), entry.value);
            let text = match all.get(&name) {
                None if is_name(&name) => {
                    all.insert(name, Declaration { default, line });
                    continue;
                }
                None => format!(
                    "'{name}' is not a valid name for a variable: use a letter or '_', followed \
                     by letters, digits, '-' and '_'"
                ),
                Some(first) if first.default == default => continue,
                Some(first) => format!(
                    "variable '{name}' has another default in line {}: variables apply to the \
                     whole file, so declare it once",
                    first.line
                ),
            };
            return Err(Mistake { line, text });
        }
        Ok(Some(Self(all)))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Gives each variable its value.
    pub(super) fn bind(&self, settings: &Settings) -> Result<Values, Mistake> {
        let (mut values, mut missing) = (BTreeMap::new(), Vec::new());
        for (name, Declaration { default, line }) in &self.0 {
            let set = settings.0.get(name).map(|setting| &setting.value);
            match set.or(default.as_ref()) {
                Some(value) => drop(values.insert(name.clone(), value.clone())),
                None => missing.push((*line, name.as_str())),
            }
        }
        missing.sort_unstable();
        let Some(((line, name), others)) = missing.split_first() else {
            return Ok(Values {
                values,
                ..Values::default()
            });
        };
        let others: Vec<&str> = others.iter().map(|(_, name)| *name).collect();
        let others = match others.is_empty() {
            true => String::new(),
            false => format!(". Also missing: {}", others.join(", ")),
        };
        let text = format!(
            "variable '{name}' has no value: give it a default, or run 'caprock job submit' with \
             --var {name}=VALUE or --var-file FILE{others}"
        );
        Err(Mistake { line: *line, text })
    }

    /// Rejects a file that uses none of its variables. Other systems call the environment
    /// `variables`, and such a job must not start without it.
    pub(super) fn check_used(&self, values: &Values) -> Result<(), Mistake> {
        let first = self.0.iter().min_by_key(|(_, it)| it.line);
        match first.filter(|_| !values.is_used.get()) {
            Some((name, Declaration { line, .. })) => Err(Mistake {
                line: *line,
                text: format!(
                    "the file uses none of its variables: write {OPENING} var.{name} }}}} in a \
                     value, or set environment variables with 'env'"
                ),
            }),
            None => Ok(()),
        }
    }
}

fn is_name(text: &str) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') && text.chars().all(fits)
}

/// The values of one file's variables, and what has happened while they were filled in.
#[derive(Debug, Default)]
pub(super) struct Values {
    values: BTreeMap<String, String>,
    is_used: Cell<bool>,
    inserted_bytes: Cell<usize>,
    /// The placeholder that could not be filled in, and the reason.
    failure: RefCell<Option<(String, Invalid)>>,
}

impl Values {
    /// Replaces the placeholders in a scalar. Inserted text is not searched again.
    pub(super) fn fill(&self, text: &str, is_template: bool) -> Result<String, Invalid> {
        let (mut filled, mut rest) = (String::new(), text);
        while let Some(start) = rest.find(OPENING) {
            let (before, from) = rest.split_at(start);
            if let Some(before) = before.strip_suffix('$') {
                filled.extend([before, OPENING]);
                rest = &from[OPENING.len()..];
                continue;
            }
            let end = from.find("}}").map_or(from.len(), |at| at + 2);
            let (placeholder, after) = from.split_at(end);
            let value = self.value_of(placeholder).inspect_err(|reason| {
                let first_line = placeholder.lines().next().unwrap_or(OPENING).to_owned();
                self.failure.replace(Some((first_line, reason.clone())));
            })?;
            match is_template {
                // Otherwise a value could name a secret, and have it written to the file.
                true => filled.extend([before, &caprock_template::escape(value)]),
                false => filled.extend([before, value]),
            }
            rest = after;
        }
        Ok(filled + rest)
    }

    fn value_of(&self, placeholder: &str) -> Result<&str, Invalid> {
        let inner = placeholder[OPENING.len()..].strip_suffix("}}");
        let name = inner.and_then(|inner| inner.trim().strip_prefix("var."));
        let Some(name) = name.filter(|name| is_name(name)) else {
            let shown = placeholder.chars().take_while(|c| *c != '\n').take(60);
            return Err(Invalid(format!(
                "'{}' is not a variable: write {OPENING} var.NAME }}}}, or ${OPENING} for the \
                 text {OPENING}",
                shown.collect::<String>()
            )));
        };
        let Some(value) = self.values.get(name) else {
            let declared = self.values.keys().map(String::as_str);
            return Err(Invalid(undeclared(name, declared)));
        };
        self.is_used.set(true);
        let inserted = self.inserted_bytes.get() + value.len();
        self.inserted_bytes.set(inserted);
        match inserted <= INSERTED_BYTES_MAX {
            true => Ok(value),
            false => Err(Invalid(
                "the file is too large with its variables filled in: split it".to_owned(),
            )),
        }
    }

    /// Moves an error about a placeholder to its own line. The parser reports the line in which
    /// the scalar starts, which may be a whole configuration file.
    pub(super) fn locate(&self, text: &str, mistake: Mistake) -> Mistake {
        let Some((placeholder, Invalid(reason))) = self.failure.take() else {
            return mistake;
        };
        let mut lines = (1..).zip(text.lines()).skip(mistake.line - 1);
        let found = lines.find(|(_, line)| line.contains(&placeholder));
        Mistake {
            line: found.map_or(mistake.line, |(number, _)| number),
            text: reason,
        }
    }
}
