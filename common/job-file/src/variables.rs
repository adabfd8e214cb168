//! The variables of job files: their declarations, and the user's settings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{anyhow, bail};
use caprock_jobs::spec::dotenv;
use caprock_model::Invalid;
use caprock_process::source;
use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;

use crate::values::{Site, Values};
use crate::yaml::{self, Mistake};

/// The origin of a value from the command line.
const FLAG: &str = "--var";
/// The field that declares variables.
pub(super) const FIELD: &str = "variables";
pub(super) const OPENING: &str = "${{";
/// The maximum length of a chain of defaults that use each other.
const DEFAULTS_DEPTH_MAX: usize = 16;

/// Names with optional values, as `variables` and variable files hold them.
type Entries = BTreeMap<String, Spanned<Option<String>>>;

/// The values that the user has set.
#[derive(Debug, Default)]
pub struct Settings {
    values: BTreeMap<String, Setting>,
    /// The warnings about variable files.
    warnings: Vec<String>,
}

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
            settings.set(name, value, FLAG.to_owned());
        }
        Ok(settings)
    }

    pub(super) fn add_file(&mut self, file: &str, text: &str) -> anyhow::Result<()> {
        // A failed export must not deploy the defaults, which may be those of another environment.
        if text.trim().is_empty() {
            bail!("{file} is empty: write lines such as 'name: value', or {{}} to set no variable");
        }
        if dotenv::is_dotenv(text) {
            let parsed = dotenv::parse(text).map_err(|it| anyhow!("{file}{it}"))?;
            for (name, value) in &parsed.values {
                self.set(name, value, file.to_owned());
            }
            let warnings = parsed.warnings.iter().map(|it| format!("{file}: {it}"));
            self.warnings.extend(warnings);
            return Ok(());
        }
        let entries: Option<Entries> =
            yaml::parse_map(text).map_err(|it| anyhow!("{file}:{}: {}", it.line, it.text))?;
        crate::doubts::check(text, &[]).map_err(|it| anyhow!("{file}{it}"))?;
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
        self.values
            .insert(name.to_owned(), Setting { value, origin });
    }

    /// Rejects a value that no file has a variable for, which is usually a misspelling.
    pub(super) fn check_declared(&self, declared: &BTreeSet<&str>) -> anyhow::Result<()> {
        match self
            .values
            .iter()
            .find(|it| !declared.contains(it.0.as_str()))
        {
            Some((name, Setting { origin, .. })) => {
                bail!("{origin}: {}", undeclared(name, declared.iter().copied()))
            }
            None => Ok(()),
        }
    }

    /// Returns the warnings about variable files, and one for each `--var` that changes nothing. A
    /// variable file may serve several job files.
    pub(super) fn warnings(&self, used: &BTreeSet<String>) -> impl Iterator<Item = String> {
        let flags = self.values.iter().filter(|(_, it)| it.origin == FLAG);
        let unused = flags.filter(move |(name, _)| !used.contains(*name));
        let unused = unused.map(|(name, _)| format!("{FLAG}: no job uses the variable '{name}'"));
        self.warnings.iter().cloned().chain(unused)
    }
}

pub(super) fn undeclared<'a>(name: &str, declared: impl Iterator<Item = &'a str>) -> String {
    let declared: Vec<&str> = declared.collect();
    let others = match declared.is_empty() {
        true => String::new(),
        false => format!(", or use one of {}", declared.join(", ")),
    };
    format!("variable '{name}' is not declared: add it to '{FIELD}' in the job file{others}")
}

/// Reads a scalar of a file without `variables`. There, `${{` is ordinary text unless `var.`
/// follows, because such a file may carry the templates of other programs.
pub(super) fn without_variables(text: &str) -> Result<String, Invalid> {
    let mut parts = text.split(OPENING);
    let mut read = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        if let Some(rest) = part.trim_start().strip_prefix("var.")
            && read.pop() != Some('$')
        {
            let name = rest.split(|c| !is_in_name(c)).next().unwrap_or_default();
            return Err(Invalid(format!(
                "variable '{name:.60}' is used, but the file declares no variables: add it to \
                 '{FIELD}', or write ${OPENING} for the text {OPENING}"
            )));
        }
        read.extend([OPENING, part]);
    }
    Ok(read)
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
    /// Returns `None` for a file without `variables`.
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
        self.check_required(settings)?;
        let mut values = Values::new(self.names());
        let mut defaults = BTreeMap::new();
        for (name, Declaration { default, line }) in &self.0 {
            let Some(Setting { value, origin }) = settings.values.get(name) else {
                defaults.extend(
                    default
                        .as_deref()
                        .map(|text| (name.as_str(), (text, *line))),
                );
                continue;
            };
            // An unset variable of the shell looks like this: `--var host=$HOST`.
            let is_emptied = value.is_empty() && default.as_deref() != Some("");
            if is_emptied && default.is_none() {
                let text = format!(
                    "variable '{name}' is required, but its value from {origin} is empty: set \
                     one, or give the variable the default '' if it may be empty"
                );
                return Err(Mistake { line: *line, text });
            }
            values.insert(name, value.clone(), is_emptied.then_some(origin.as_str()));
        }
        fill_defaults(&mut values, defaults)?;
        Ok(values)
    }

    fn check_required(&self, settings: &Settings) -> Result<(), Mistake> {
        let required = self.0.iter().filter(|(_, it)| it.default.is_none());
        let missing = required.filter(|(name, _)| !settings.values.contains_key(*name));
        let mut missing = Vec::from_iter(missing.map(|(name, it)| (it.line, name.as_str())));
        missing.sort_unstable();
        let Some(((line, name), others)) = missing.split_first() else {
            return Ok(());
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
        match first.filter(|_| values.used().is_empty()) {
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

/// Fills in the defaults, each after the variables that it uses. They have their text and line.
fn fill_defaults(
    values: &mut Values,
    mut defaults: BTreeMap<&str, (&str, usize)>,
) -> Result<(), Mistake> {
    for _ in 0..DEFAULTS_DEPTH_MAX {
        let is_ready = |text: &str| Values::names_in(text).all(|it| !defaults.contains_key(it));
        let ready = defaults.iter().filter(|(_, (text, _))| is_ready(text));
        for (name, (text, line)) in Vec::from_iter(ready.map(|(name, it)| (*name, *it))) {
            let filled = values.fill(text, Site::Default(name));
            let value = filled.map_err(|it| Mistake { line, text: it.0 })?;
            values.insert(name, value, None);
            defaults.remove(name);
        }
    }
    match defaults.first_key_value() {
        None => Ok(()),
        Some((name, (_, line))) => Err(Mistake {
            line: *line,
            text: format!(
                "the default of '{name}' depends on a cycle of variables, or on a chain of more \
                 than {DEFAULTS_DEPTH_MAX}: give one of them a plain value"
            ),
        }),
    }
}

pub(super) fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') && text.chars().all(is_in_name)
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_')
}
