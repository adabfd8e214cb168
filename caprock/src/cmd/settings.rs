//! `caprock settings`: shows and changes the settings of the cluster.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use caprock_client::{ClientError, ErrorCode};
use caprock_master::settings::{self, Setting, contents};
use caprock_master_api::responses::settings::{
    ClusterSetting, ClusterSettings, SettingChanges, SettingSource,
};
use caprock_process::source;
use http::Method;

use super::{interaction, lookup};
use crate::block_on;
use crate::cli::{self, QueryFlags, SettingChangeFlags, SettingsCommand};
use crate::output::{self, Format, Row};

const PATH: &str = "/settings";

/// The new values by name. `None` restores a default.
type Values = BTreeMap<String, Option<String>>;

impl Row for ClusterSetting {
    const TITLES: &'static [&'static str] =
        &["NAME", "VALUE", "SOURCE", "RANGE", "OVERRIDDEN FLAGS"];
    const OPTIONAL_COLUMNS: usize = 2;

    fn cells(&self) -> Vec<String> {
        let is_file = settings::find(&self.name).is_some_and(|it| it.is_file);
        let value = match &self.value {
            Some(text) if is_file => format!("({} bytes)", text.len()),
            Some(text) => text.clone(),
            None if self.source == SettingSource::Default => "-".to_owned(),
            None => "(encrypted)".to_owned(),
        };
        let members = self.overridden_members.iter();
        let members = Vec::from_iter(members.map(|id| format!("member {id}")));
        let source = format!("{:?}", self.source).to_lowercase();
        let range = self.range.clone().unwrap_or_default();
        vec![self.name.clone(), value, source, range, members.join(", ")]
    }
}

pub fn run(command: &SettingsCommand) -> anyhow::Result<ExitCode> {
    match command {
        SettingsCommand::Show { name, all, query } => show(name.as_deref(), *all, query)?,
        SettingsCommand::Set { name, value, flags } => {
            let setting = find(name)?;
            let value = Some(read(setting, value)?);
            change([(setting.name.to_owned(), value)].into(), flags)?;
        }
        SettingsCommand::Unset { names, flags } => {
            let unset = |name: &String| anyhow::Ok((find(name)?.name.to_owned(), None));
            let values = names.iter().map(unset).collect::<anyhow::Result<_>>()?;
            change(values, flags)?;
        }
        SettingsCommand::Apply { file, flags } => {
            let (name, text) = source::read_argument(file)?;
            change(of_file(&text).context(name)?, flags)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn is_flag_of_master(name: &str) -> bool {
    let (root, name) = (cli::command(), name.replace('_', "-"));
    let master = root.find_subcommand("master").into_iter();
    let mut flags = master.flat_map(clap::Command::get_arguments);
    flags.any(|flag| flag.get_long() == Some(name.as_str()))
}

fn find(name: &str) -> anyhow::Result<&'static Setting> {
    match settings::find(name) {
        Some(setting) => Ok(setting),
        None if is_flag_of_master(name) => {
            bail!("--{name} belongs to each master: change it there, and restart that master")
        }
        None => bail!("unknown setting '{name}': `caprock settings show --all` lists them"),
    }
}

/// Checks a value, and replaces the names of files with their contents.
fn read(setting: &Setting, value: &str) -> anyhow::Result<String> {
    let checked = || {
        let contents = if value == "-" {
            let (_, text) = source::read_argument(Path::new(value))?;
            contents::of_local_text(setting, text.trim_end_matches(['\r', '\n']))?
        } else {
            contents::of_flag(setting, value)?
        };
        contents.for_command()
    };
    checked().with_context(|| format!("cannot set {}", setting.name))
}

/// Reads the settings of a configuration file.
fn of_file(text: &str) -> anyhow::Result<Values> {
    let table: toml::Table = text.parse().context("is not valid TOML")?;
    let mut values = Values::new();
    for (key, value) in &table {
        if settings::find(key).is_none() && is_flag_of_master(key) {
            eprintln!("note: skipping {key}, which belongs to each master");
            continue;
        }
        let setting = find(key)?;
        let text = text_of(value).with_context(|| format!("invalid '{key}'"))?;
        let value = (!text.is_empty()).then(|| read(setting, &text));
        let repeated = values.insert(setting.name.to_owned(), value.transpose()?);
        ensure!(repeated.is_none(), "sets {} twice", setting.name);
    }
    ensure!(!values.is_empty(), "has no setting of the cluster");
    Ok(values)
}

/// Spells a value as on the command line.
fn text_of(value: &toml::Value) -> anyhow::Result<String> {
    Ok(match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Integer(number) => number.to_string(),
        toml::Value::Boolean(switch) => switch.to_string(),
        toml::Value::Array(items) => {
            let items = items.iter().map(text_of);
            items.collect::<anyhow::Result<Vec<_>>>()?.join(",")
        }
        _ => bail!("expected a string, an integer, true, false or a list"),
    })
}

fn parse(answer: &[u8]) -> anyhow::Result<Vec<ClusterSetting>> {
    let answer: ClusterSettings =
        serde_json::from_slice(answer).context("cannot parse the leader's answer")?;
    Ok(answer.settings)
}

fn warn(rows: &[ClusterSetting]) {
    for warning in rows.iter().filter_map(|it| it.warning.as_ref()) {
        eprintln!("warning: {}", output::visible(warning));
    }
}

fn show(name: Option<&str>, all: bool, query: &QueryFlags) -> anyhow::Result<()> {
    let wanted = name.map(find).transpose()?;
    let operator = lookup::operator(&query.target);
    let mut rows = parse(&block_on(operator.get_path(PATH))??)?;
    let Some(wanted) = wanted else {
        let is_given = |it: &ClusterSetting| {
            it.source != SettingSource::Default || !it.overridden_members.is_empty()
        };
        rows.retain(|it| all || is_given(it));
        let what = "settings have been given; --all lists the defaults";
        warn(&rows);
        return output::print(query.output, &rows, what);
    };
    let name = wanted.name;
    let row = rows.iter().find(|it| it.name == name);
    let row = row.with_context(|| format!("the masters do not know {name}: upgrade them"))?;
    warn(std::slice::from_ref(row));
    match (query.output, &row.value) {
        (Format::Json, _) => output::print_one(row),
        (Format::Table, Some(text)) => {
            // A file keeps its tabs and line ends, so that it can be edited and set again.
            let text = if std::io::IsTerminal::is_terminal(&std::io::stdout()) {
                output::visible_lines(text)
            } else {
                text.clone()
            };
            output::write_out(format!("{}\n", text.trim_end()).as_bytes())
        }
        (Format::Table, None) if row.source == SettingSource::Default => {
            eprintln!("{name} is not set");
            Ok(())
        }
        (Format::Table, None) => bail!("{name} is encrypted, and is never shown"),
    }
}

fn change(settings: Values, flags: &SettingChangeFlags) -> anyhow::Result<()> {
    let (query, force) = (&flags.query, flags.force);
    let mut changes = SettingChanges { settings, force };
    let send = |changes: &SettingChanges| {
        let operator = lookup::operator(&query.target);
        let body = serde_json::to_string(changes)?;
        block_on(operator.send_json(Method::POST, PATH, body))
    };
    let answer = match send(&changes)? {
        Err(ClientError::Status {
            code: ErrorCode::DeletesResults,
            text,
            ..
        }) => {
            eprintln!("{}", output::visible(text.trim_end()));
            interaction::confirm(flags.yes, "delete these results early")?;
            changes.force = true;
            send(&changes)??
        }
        answer => answer?,
    };
    let mut rows = parse(&answer)?;
    rows.retain(|it| changes.settings.contains_key(&it.name));
    warn(&rows);
    output::print(query.output, &rows, "settings")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_gives_the_settings_of_the_cluster_and_skips_local_flags() {
        let file = "listen = '0.0.0.0:5050'\nroot_submissions = false\nroles = ['a', 'b']\n\
                    offer-timeout = ''\nreattach-rate = 7";
        let expected = [
            ("offer-timeout", None),
            ("reattach-rate", Some("7")),
            ("roles", Some("a,b")),
            ("root-submissions", Some("false")),
        ];
        let values = of_file(file).unwrap();
        let values = values.iter().map(|(name, it)| (&**name, it.as_deref()));
        assert_eq!(Vec::from_iter(values), expected);
    }

    #[test]
    fn file_with_a_mistake_changes_nothing() {
        for file in [
            "root-submission = false",
            "reattach-rate = 'many'",
            "acls = '{\"role_binding\": []}'",
            "acls = '{\"run_tasks\": []}'",
            "job-runner = true\njob_runner = false",
            "listen = '0.0.0.0:5050'",
        ] {
            assert!(of_file(file).is_err(), "{file}");
        }
    }
}
