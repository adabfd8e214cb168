//! Converts between the text of settings and a configuration, with the parsers of the flags.

use std::net::SocketAddr;

use anyhow::{anyhow, bail, ensure};
use caprock_process::source;
use caprock_registry::settings::{APPOINTED, Flags, names_in};
use caprock_tls::Mode;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::{EXTRA_NAMES, Setting, TABLE};
use crate::config::MasterConfig;

const DNS_LISTEN: &str = "dns-listen";

fn command() -> Command {
    let command = Command::new("master").no_binary_name(true);
    MasterConfig::augment_args(command)
}

/// Returns the settings that a master's command line, environment or configuration file gives.
/// `is_in_file` says whether that file has a key, because its values are the defaults of `command`.
pub fn given(command: &Command, matches: &ArgMatches, is_in_file: impl Fn(&str) -> bool) -> Flags {
    let mut flags = Flags::new();
    for flag in command.get_arguments() {
        let Some(setting) = flag.get_long().and_then(super::find) else {
            continue;
        };
        let id = flag.get_id().as_str();
        let is_default = matches.value_source(id) == Some(clap::parser::ValueSource::DefaultValue);
        let values = matches.get_raw(id).into_iter().flatten();
        let text = Vec::from_iter(values.map(|value| value.to_string_lossy())).join(",");
        let is_local = setting.name == DNS_LISTEN && !is_on_all_interfaces(&text);
        if (!is_default || is_in_file(setting.name)) && !text.is_empty() && !is_local {
            flags.insert(setting.name.to_owned(), text);
        }
    }
    if matches.get_one::<Mode>("tls") == Some(&Mode::Require) {
        flags.remove("open");
    }
    flags
}

/// Returns whether every master can listen on these addresses.
fn is_on_all_interfaces(addresses: &str) -> bool {
    let is_shared = |it: SocketAddr| it.ip().is_unspecified() && it.port() != 0;
    let mut addresses = addresses.split(',');
    addresses.all(|text| crate::config::dns_address(text).is_ok_and(is_shared))
}

/// Returns the text of a setting's default, if it has one.
pub fn default_of(setting: &Setting) -> Option<String> {
    static COMMAND: std::sync::LazyLock<Command> = std::sync::LazyLock::new(command);
    let mut flags = COMMAND.get_arguments();
    let flag = flags.find(|flag| flag.get_long() == Some(setting.name))?;
    let default = flag.get_default_values().first()?;
    Some(default.to_string_lossy().into_owned())
}

/// Parses settings as flags. The other fields have their defaults.
fn parse<'a>(values: impl Iterator<Item = (&'a str, &'a str)>) -> anyhow::Result<MasterConfig> {
    let flags = values.map(|(name, text)| format!("--{name}={text}"));
    let matches = command().try_get_matches_from(flags).map_err(|error| {
        let text = error.to_string();
        let first = text.split("\n\n").next().unwrap_or_default();
        anyhow!("{}", first.trim_start_matches("error: ").trim_end())
    })?;
    Ok(MasterConfig::from_arg_matches(&matches)?)
}

/// Returns a master's configuration with these values in place of its flags. A setting without a
/// value has its default.
pub fn overlaid(own: &MasterConfig, values: &Flags) -> anyhow::Result<MasterConfig> {
    let has_own_dns = !own.dns.listen.is_empty() && !own.given.contains_key(DNS_LISTEN);
    let differing = TABLE.iter().filter(|setting| {
        own.given.get(setting.name) != values.get(setting.name)
            && !(setting.name == DNS_LISTEN && has_own_dns)
    });
    let differing: Vec<&Setting> = differing.collect();
    let texts = differing.iter();
    let parsed = parse(texts.filter_map(|it| Some((it.name, values.get(it.name)?.as_str()))))?;
    let mut config = own.clone();
    for setting in differing {
        (setting.copy)(&mut config, &parsed);
        let shown = match values.get(setting.name) {
            Some(text) if setting.is_file => Some(source::shown(text)),
            Some(_) if setting.is_encrypted => Some("<secret>".to_owned()),
            Some(text) => Some(text.clone()),
            None => default_of(setting),
        };
        let key = setting.name.replace('-', "_");
        config.shown_flags.remove(&key);
        config.shown_flags.extend(shown.map(|text| (key, text)));
    }
    let appointed = names_in(values.get(APPOINTED).map(String::as_str));
    config.appointed = appointed.map(str::to_owned).collect();
    if own.given.contains_key(EXTRA_NAMES) {
        for name in &own.tls_extra_names {
            if !config.tls_extra_names.contains(name) {
                config.tls_extra_names.push(name.clone());
            }
        }
    }
    Ok(config)
}

/// Checks the text of a setting that is not the content of a file.
pub fn check(setting: &Setting, text: &str) -> anyhow::Result<()> {
    let name = setting.name;
    ensure!(
        !text.trim().is_empty(),
        "the value is empty: to restore the default, run `caprock settings unset {name}`"
    );
    let config = parse([(name, text)].into_iter())?;
    if name == DNS_LISTEN && !is_on_all_interfaces(text) {
        bail!(
            "every master must be able to listen on it: give an address such as 0.0.0.0:53, or \
             start one master with --dns-listen"
        );
    }
    config.leader_config().map(drop)
}
