//! Tests for the types of the values in a configuration file.

use std::collections::BTreeSet;
use std::ffi::OsString;

use caprock_agent::AgentConfig;
use caprock_master::config::MasterConfig;

use super::*;
use crate::cli;
use crate::config_file::{Failure, parse_with_file};

fn parse(role: &str, file: &str, flags: &[&str]) -> Result<cli::Command, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("settings.toml");
    std::fs::write(&path, file).unwrap();
    let line = ["caprock", role, "--config", path.to_str().unwrap()];
    match parse_with_file(line.iter().chain(flags).map(OsString::from)) {
        Ok(cli) => Ok(cli.command),
        Err(Failure::File(error)) => Err(format!("{error:#}")),
        Err(Failure::Usage(error)) => Err(error.to_string()),
    }
}

fn master(file: &str, flags: &[&str]) -> MasterConfig {
    match parse("master", file, flags).unwrap() {
        cli::Command::Master(flags) => flags.settings,
        _ => panic!("not a master"),
    }
}

fn agent(file: &str) -> AgentConfig {
    match parse("agent", file, &[]).unwrap() {
        cli::Command::Agent(flags) => flags.to_config(),
        _ => panic!("not an agent"),
    }
}

/// The flags for which no value means none. Before you add one, check that it does not mean all.
#[rustfmt::skip]
const NONE_WITHOUT_VALUE: &[&str] = &[
    "administrators", "attributes", "cdi-spec-dirs", "containerizers", "cors-allow-origin",
    "dns-domains", "dns-forward", "dns-listen", "fair-sharing-excluded-resource-names",
    "insecure-registries", "isolation", "join", "lend-slack", "log", "min-allocatable-resources",
    "network-cni-config-dir", "network-cni-plugins-dir", "open", "open-to-users", "operators",
    "oversubscribed-resources", "plaintext-mesos-agents", "registry-ca-files", "tls-extra-names",
    "tls-roles",
];

#[test]
fn empty_list_means_none_or_is_refused_for_every_flag() {
    let root = cli::command();
    let mut accepted = BTreeSet::new();
    for role in ["master", "agent", "gateway"] {
        for flag in root.find_subcommand(role).unwrap().get_arguments() {
            let name = name(flag);
            let shown = match parse(role, &format!("{name} = []"), &[]) {
                Ok(cli::Command::Master(flags)) => flags.settings.shown_flags,
                Ok(cli::Command::Agent(flags)) => flags.settings.shown_flags,
                Ok(_) => BTreeMap::new(),
                Err(_) => continue,
            };
            let value = shown.get(&name.replace('-', "_")).map(String::as_str);
            match name {
                "host-path-volumes" => assert_eq!(value, Some("none")),
                "roles" => assert_eq!(value, Some("*")),
                _ => {
                    assert_eq!(value, None, "{name}");
                    accepted.insert(name);
                }
            }
        }
    }
    assert_eq!(Vec::from_iter(accepted), NONE_WITHOUT_VALUE);
}

#[test]
fn list_of_blank_items_is_empty_and_an_empty_string_is_unset() {
    let paths = |value: &str| {
        let config = agent(&format!("host-path-volumes = {value}"));
        config.containers.host_path_volumes.to_string()
    };
    assert_eq!(["['', ' ']", "''"].map(paths), ["none", "any"]);
}

#[test]
fn each_item_of_a_list_is_one_value() {
    let config = agent(
        "attributes = ['rack:r1', 'disks:{a,b}']\n\
         resources = ['cpus:4', 'ports:[1-2,4-5]']\n\
         network-cni-plugins-dir = ['/a', '/b']\n\
         masters = ['a', 'b:1']\n\
         image-providers = ['docker']",
    );
    assert_eq!(config.attributes.unwrap(), "rack:r1;disks:{a,b}");
    assert_eq!(config.resources.unwrap(), "cpus:4;ports:[1-2,4-5]");
    assert_eq!(
        config.containers.network_cni_plugins_dir,
        ["/a", "/b"].map(PathBuf::from)
    );
    assert_eq!(config.masters, ["a:5050", "b:1"]);
    let config = master(
        "min-allocatable-resources = ['cpus:1;mem:8', 'disk:1']",
        &[],
    );
    assert_eq!(config.min_allocatable_resources, "cpus:1;mem:8|disk:1");
}

#[test]
fn list_may_have_spaces_and_a_flag_replaces_it() {
    for (file, flags) in [
        ("roles = 'jobs, web'", &[][..]),
        ("roles = ['jobs', 'web']", &[]),
        ("roles = []", &["--roles=jobs, web"]),
    ] {
        assert_eq!(master(file, flags).roles.unwrap(), ["jobs", "web"]);
    }
}

#[test]
fn number_keeps_its_spelling_where_text_is_expected() {
    let config = master(
        "cluster = 3.10\nroles = [1.50, 2026-03-04]\nid = 0x10\nmax-queued-jobs = 1_000\n\
         max-state-size = 1e9\nhold = 00:00:02\njob-runner = 'false'\nroot-submissions = false",
        &[],
    );
    assert_eq!(config.cluster.unwrap(), "3.10");
    assert_eq!(config.roles.unwrap(), ["1.50", "2026-03-04"]);
    assert_eq!((config.id, config.hold_ms), (16, 2_000));
    assert_eq!(config.admission.max_queued_jobs, 1_000);
    assert_eq!(config.sizes.max_state_size, 1_000_000_000);
    assert!(!config.job_runner && !config.root_submissions);
}

#[test]
fn value_of_another_type_is_refused_with_its_line() {
    for (role, setting, cause) in [
        ("master", "snapshot-dir = false", "not a switch"),
        ("master", "roles = [true]", "not a switch"),
        ("master", "data-dir = ['/a', '/b']", "one value"),
        ("master", "snapshot-command = ['cp', 'a']", "one value"),
        ("master", "roles = [['a']]", "another list"),
        ("master", "config = 'other.toml'", "not a flag"),
        ("agent", "attributes = {rack = 'r1'}", "not a table"),
        ("agent", "cdi-spec-dirs = ['/a,b']", "contains ','"),
        ("agent", "resources = []", "would offer all"),
        ("gateway", "stand-in = true", "remove it"),
    ] {
        let error = parse(role, &format!("# Comment\n{setting}"), &[]).unwrap_err();
        assert!(error.contains(cause) && error.contains("line 2"), "{error}");
    }
}

#[test]
fn flag_that_is_set_in_two_spellings_is_found() {
    let table = DeTable::parse("data-dir = '/a'\ndata_dir = '/b'\n").unwrap();
    assert_eq!(repeated_flags(table.get_ref()).len(), 1);
}
