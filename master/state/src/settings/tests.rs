//! Tests the table of settings, and the derivation of the effective configuration.

use caprock_model::Millis;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    ChangeSettings, SecretRecord, SettingRecord, SettingsRecord,
};
use caprock_registry::Limits;
use caprock_registry::settings::secret_name;
use clap::{Args, FromArgMatches};

use super::*;

fn master(line: &str) -> MasterConfig {
    let command = MasterConfig::augment_args(clap::Command::new("master").no_binary_name(true));
    let matches = command.clone().get_matches_from(line.split_whitespace());
    let mut config = MasterConfig::from_arg_matches(&matches).unwrap();
    config.given = given(&command, &matches, |_| false);
    config.read_files().unwrap();
    config
}

/// Returns a registry whose settings master 9 has founded. Its passwords are encrypted.
fn registry(values: &[(&str, &str)]) -> Registry {
    let record = |(name, value): &(&str, &str)| SettingRecord {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
        ..SettingRecord::default()
    };
    let change = Command::ChangeSettings(ChangeSettings {
        settings: Some(SettingsRecord {
            version: 1,
            plain: values.iter().map(record).collect(),
            encrypted: vec!["credentials".to_owned()],
            founders: vec![9],
            submitters: vec![9],
        }),
        sealed: vec![SecretRecord {
            name: secret_name("credentials"),
            ..SecretRecord::default()
        }],
    });
    let mut registry = Registry::new(Limits::default());
    let entry = caprock_registry::entry(Millis(0), change);
    registry.apply(1, &entry).unwrap();
    registry
}

fn effective(line: &str, values: &[(&str, &str)]) -> Effective {
    let effective = Effective::new(Arc::new(master(line)), None);
    effective.derive(&registry(values));
    effective
}

#[test]
fn every_setting_is_a_flag_and_its_default_is_valid() {
    let command = MasterConfig::augment_args(clap::Command::new("master"));
    for setting in TABLE {
        let mut flags = command.get_arguments();
        let name = setting.name;
        assert!(flags.any(|it| it.get_long() == Some(name)), "{name}");
        if let Some(default) = default_of(setting) {
            check(setting, &default).unwrap();
        }
    }
    assert!(TABLE.is_sorted_by_key(|it| it.name));
}

#[test]
fn settings_of_the_cluster_replace_the_flags_of_a_joined_master() {
    let line = "--root-submissions true --offer-timeout 5secs --hold 7secs --tls-extra-names own";
    let stored = [("root-submissions", "false"), (EXTRA_NAMES, "shared")];
    let config = effective(line, &stored).current();
    assert!(!config.root_submissions);
    assert_eq!((config.offer_timeout_ms, config.hold_ms), (None, 7_000));
    assert_eq!(config.tls_extra_names, ["shared", "own"]);
    assert_eq!(config.shown_flags["root_submissions"], "false");
}

#[test]
fn flags_apply_while_the_cluster_has_no_settings() {
    let effective = Effective::new(Arc::new(master("--root-submissions false")), None);
    effective.derive(&Registry::new(Limits::default()));
    assert!(!effective.current().root_submissions);
}

#[test]
fn flag_does_not_stand_in_for_passwords_whose_key_is_missing() {
    let line = r#"--credentials [{"principal":"a","secret":"b"}]"#;
    let effective = effective(line, &[]);
    assert_eq!(effective.current().credentials, None);
    assert!(effective.locked().borrow().contains("credentials"));
}

#[test]
fn passwords_in_force_stay_until_the_key_of_their_successors_arrives() {
    let own = master(r#"--credentials [{"principal":"a","secret":"b"}]"#);
    let effective = Effective::new(Arc::new(own), None);
    effective.derive(&Registry::new(Limits::default()));
    let before = effective.current().credentials.clone();
    effective.derive(&registry(&[]));
    assert!(before.is_some() && effective.lacks_logins());
    assert_eq!(effective.current().credentials, before);
}

#[test]
fn specific_dns_address_stays_local() {
    let stored = [("dns-listen", "0.0.0.0:53")];
    let listens = |line| effective(line, &stored).current().dns.listen[0].to_string();
    assert_eq!(listens("--dns-listen 10.0.0.1:54"), "10.0.0.1:54");
    assert_eq!(listens("--dns-listen 0.0.0.0:54"), "0.0.0.0:53");
    assert!(check(find("dns_listen").unwrap(), "10.0.0.1").is_err());
}

#[test]
fn follower_has_each_configuration_when_the_derivation_returns() {
    let (effective, seen) = (effective("", &[]), Arc::new(Mutex::new(Vec::<u32>::new())));
    effective.follow(&seen, |seen, config| seen.lock().push(config.reattach_rate));
    for _ in 0..2 {
        effective.derive(&registry(&[("reattach-rate", "7")]));
    }
    assert_eq!(*seen.lock(), [2000, 7]);
}

#[test]
fn invalid_value_is_refused_and_text_of_a_client_names_no_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "{}").unwrap();
    let path = file.path().to_str().unwrap();
    let oidc = format!(
        "provider:\n  issuer: https://idp.test\n  client_id: c\n  max_age: 1hrs\n  \
         client_secret_file: {path}"
    );
    for (name, text) in [
        ("acls", path),
        ("oidc", &oidc),
        ("placement", "nowhere"),
        ("root-submissions", "perhaps"),
        ("agent-removal-rate-limit", "fast"),
        ("roles", ""),
    ] {
        let refused = contents::of_text(find(name).unwrap(), text).is_err();
        assert!(refused, "{name}");
    }
    let (oidc_file, setting) = (
        tempfile::NamedTempFile::new().unwrap(),
        find("oidc").unwrap(),
    );
    std::fs::write(oidc_file.path(), oidc).unwrap();
    let read = contents::of_flag(setting, oidc_file.path().to_str().unwrap()).unwrap();
    assert!(read.text.contains(r#""client_secret":"{}""#), "{read:?}");
    let sent = contents::of_text(setting, &read.text).unwrap();
    assert_eq!(sent.text, read.text);
}

#[test]
fn undecided_acls_come_from_a_flag_but_from_no_command_and_replace_no_decided_ones() {
    let (undecided, changed, decided) = ("{}", r#"{"run_tasks": []}"#, r#"{"permissive": false}"#);
    let sent = |text| contents::of_text(find("acls").unwrap(), text).unwrap();
    assert!(sent(undecided).for_command().is_err() && sent(decided).for_command().is_ok());

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), undecided).unwrap();
    let mut config = MasterConfig::default();
    let path = file.path().display().to_string();
    config.given.insert("acls".to_owned(), path);
    config.read_files().unwrap();
    for (text, in_effect) in [(changed, changed), (decided, decided), (undecided, decided)] {
        std::fs::write(file.path(), text).unwrap();
        let refused = config.reload_files(|_| {});
        assert_eq!(refused.is_empty(), text == in_effect);
        assert_eq!(config.acls.as_deref(), Some(in_effect));
    }
}

fn by_command(name: &str, text: &str) -> anyhow::Result<String> {
    contents::of_text(find(name).unwrap(), text)?.for_command()
}

#[test]
fn every_number_has_a_range_that_holds_its_default_and_that_its_flag_accepts() {
    for setting in TABLE {
        let name = setting.name;
        let Some(range) = setting.range else {
            // A name may look like a number, but only a number refuses a word.
            let accepts = |text| by_command(name, text).is_ok();
            let is_number = ["7", "7s", "7MB"].into_iter().any(accepts) && !accepts("word");
            assert!(!is_number, "{name} has no range");
            continue;
        };
        let bounds = [range.min, range.max].map(str::to_owned);
        for text in bounds.into_iter().chain(default_of(setting)) {
            assert!(by_command(name, &text).is_ok(), "{name} {text}");
        }
        let mut larger = ["99999d", "9999999999", "999PB"].into_iter();
        assert!(larger.any(|text| range.excludes(text)), "{name}");
    }
}

#[test]
fn value_outside_its_range_is_refused_from_a_command_and_applies_from_a_flag() {
    for (name, text) in [
        ("agent-ping-timeout", "1ms"),
        ("certificate-lifetime", "0s"),
        ("agent-mass-loss-percent", "500"),
        ("max-task-size", "1KB"),
        ("spare-delay", "0s"),
    ] {
        let (setting, refusal) = (find(name).unwrap(), by_command(name, text).unwrap_err());
        let range = setting.range.unwrap().to_string();
        assert!(refusal.to_string().contains(&range), "{refusal}");
        master(&format!("--{name} {text}")).validate().unwrap();
        let effective = effective("", &[(name, text)]);
        assert_eq!(
            effective.current().shown_flags[&name.replace('-', "_")],
            text
        );
        let warnings = effective.inner.lock().warnings.clone();
        assert!(warnings.len() == 1 && warnings[0].contains(&range));
    }
}

#[test]
fn flags_of_one_master_are_bound_by_the_conflicts() {
    let passwords = r#"--credentials [{"principal":"a","secret":"b"}]"#;
    for need in needs() {
        assert!(need.any_of.iter().all(|name| find(name).is_some()));
    }
    let mut line = String::new();
    for flag in [
        "--plaintext-mesos-agents 10.0.0.0/8 ",
        "--authenticate-agents ",
    ] {
        line += flag;
        assert!(master(&line).validate().is_err(), "{line}");
    }
    master(&(line + passwords)).validate().unwrap();
}

#[test]
fn value_without_effect_is_reported_until_it_has_one() {
    let warnings = |line, values: &[(&str, &str)]| {
        let effective = effective(line, values);
        effective.inner.lock().warnings.len()
    };
    for (idle, remedy) in [
        (("dns-ttl", "5s"), ("dns-listen", "0.0.0.0:53")),
        (("snapshot-retain", "5"), ("snapshot-command", "true")),
    ] {
        assert_eq!(
            [warnings("", &[idle]), warnings("", &[idle, remedy])],
            [1, 0]
        );
    }
    let open = [("open", "10.0.0.0/8")];
    assert_eq!(
        [warnings("--tls require", &open), warnings("", &open)],
        [1, 0]
    );
}
