//! Reads the settings of a configuration file. A value must have a type that its flag takes. A
//! string is always allowed, and has the spelling of the command line.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use caprock_process::doubtful_files;
use clap::{Arg, Command};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::NEVER_EMPTY;

/// What a setting does to the default of its flag.
enum Setting {
    /// The value is an empty string, which counts as unset.
    Keep,
    /// The flag has no values.
    Clear,
    Set(String),
}

/// Makes the settings in `file` the defaults of the command's flags.
pub(super) fn apply(mut command: Command, file: &str) -> anyhow::Result<Command> {
    let table = DeTable::parse(file).context("is not valid TOML")?;
    let table = table.into_inner();
    doubtful_files::tolerate("--config", &repeated_flags(&table));
    for (key, value) in &table {
        let line = file[..key.span().start].matches('\n').count() + 1;
        let (key, name) = (key.get_ref(), command.get_name());
        let long = key.replace('_', "-");
        let flag = command
            .get_arguments()
            .find(|it| it.get_long() == Some(long.as_str()) && long != "config")
            .with_context(|| {
                format!(
                    "line {line} sets '{key}', which is not a flag of caprock {name} that a file \
                     can set: correct or remove it"
                )
            })?;
        let id = flag.get_id().clone();
        let setting = read(flag, value, file);
        command = match setting.with_context(|| format!("line {line}: invalid '{key}'"))? {
            Setting::Keep => command,
            Setting::Clear => command.mut_arg(id, |it| it.default_value(None::<&str>)),
            Setting::Set(text) => command.mut_arg(id, |it| it.default_value(text)),
        };
    }
    Ok(command)
}

/// Returns the flags that a file sets. [`apply`] has accepted the file.
pub(super) fn keys(file: &str) -> Vec<String> {
    let table = DeTable::parse(file).map(Spanned::into_inner);
    let entries = table.iter().flatten();
    let set = entries.filter(|(_, value)| value.get_ref().as_str() != Some(""));
    set.map(|(key, _)| key.get_ref().replace('_', "-"))
        .collect()
}

/// Finds the flags that are set in two spellings. TOML itself refuses a key that is spelled alike.
fn repeated_flags(table: &DeTable<'_>) -> Vec<String> {
    let mut spellings = BTreeMap::new();
    let repeated = table.keys().map(Spanned::get_ref).filter_map(|key| {
        let other = spellings.insert(key.replace('_', "-"), key)?;
        Some(format!(
            "the keys '{other}' and '{key}' set the same flag: remove one"
        ))
    });
    repeated.collect()
}

fn read(flag: &Arg, value: &Spanned<DeValue<'_>>, file: &str) -> anyhow::Result<Setting> {
    let DeValue::Array(items) = value.get_ref() else {
        let text = single(flag, value, file)?;
        if text.is_empty() && !NEVER_EMPTY.contains(&name(flag)) {
            return Ok(Setting::Keep);
        }
        // The other lists have parsers that split and trim them.
        return match flag.get_value_delimiter() {
            Some(separator) => list(flag, text.split(separator), separator),
            None => Ok(Setting::Set(text)),
        };
    };
    let Some(separator) = separator(flag) else {
        return match &items[..] {
            [only] => read(flag, only, file),
            _ => bail!("expected one value, not a list"),
        };
    };
    let items = items.iter().map(|item| single(flag, item, file));
    let items = items.collect::<anyhow::Result<Vec<_>>>()?;
    let has_paths = ["DIR", "FILE"].iter().any(|it| kind(flag).contains(it));
    if has_paths && let Some(path) = items.iter().find(|it| it.contains(separator)) {
        bail!("the path '{path}' contains '{separator}': list each path separately, or rename it");
    }
    list(flag, items.iter().map(String::as_str), separator)
}

/// Returns a value that is not a list, as the flag's parser expects it.
fn single(flag: &Arg, value: &Spanned<DeValue<'_>>, file: &str) -> anyhow::Result<String> {
    let written = &file[value.span()];
    let has_type = |id: TypeId| flag.get_value_parser().type_id() == id;
    let is_text = has_type(TypeId::of::<String>()) || has_type(TypeId::of::<PathBuf>());
    Ok(match value.get_ref() {
        DeValue::String(text) => text.to_string(),
        DeValue::Boolean(_) => {
            // `snapshot-dir = false` would otherwise name a directory.
            ensure!(
                has_type(TypeId::of::<bool>()),
                "it is not a switch: replace {written} with a value, or remove the setting"
            );
            written.to_owned()
        }
        DeValue::Integer(number) if !is_text => {
            i128::from_str_radix(number.as_str(), number.radix())?.to_string()
        }
        DeValue::Float(number) if !is_text => number.as_str().parse::<f64>()?.to_string(),
        // `cluster = 3.10` is a name, and `gc-delay = 01:30:00` a duration.
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Datetime(_) => written.to_owned(),
        DeValue::Array(_) => bail!("a list cannot contain another list"),
        DeValue::Table(_) => {
            bail!("expected a value, not a table: write it in quotes, as on the command line")
        }
    })
}

/// Returns the character between the items of a flag that takes a list.
fn separator(flag: &Arg) -> Option<char> {
    match name(flag) {
        "attributes" | "resources" | "oversubscribed-resources" => Some(';'),
        "min-allocatable-resources" => Some('|'),
        "log" => Some(','),
        _ => flag
            .get_value_delimiter()
            .or(kind(flag).ends_with(",...").then_some(',')),
    }
}

/// Returns the setting for a list. An empty one means none, which is not always the default.
fn list<'a>(
    flag: &Arg,
    items: impl Iterator<Item = &'a str>,
    separator: char,
) -> anyhow::Result<Setting> {
    let items = Vec::from_iter(items.map(str::trim).filter(|it| !it.is_empty()));
    if !items.is_empty() {
        return Ok(Setting::Set(items.join(&separator.to_string())));
    }
    let is_optional = flag.get_default_values().is_empty();
    Ok(match name(flag) {
        "host-path-volumes" => Setting::Set("none".to_owned()),
        // No allowlist can exclude the default role.
        "roles" => Setting::Set("*".to_owned()),
        "resources" => bail!(
            "an agent detects the resources that are not listed, so it would offer all: list \
             amounts, such as \"cpus:0\", or remove the setting"
        ),
        _ if is_optional || flag.get_value_delimiter().is_some() => Setting::Clear,
        _ => Setting::Set(String::new()),
    })
}

fn name(flag: &Arg) -> &str {
    flag.get_long().unwrap_or_default()
}

/// Returns the placeholder of the flag's value, such as `DIR,...`.
fn kind(flag: &Arg) -> &str {
    let first = flag.get_value_names().and_then(<[_]>::first);
    first.map_or("", |it| it.as_str())
}

#[cfg(test)]
mod tests;
