//! Tests the rules for flags and commands, and the stored form of the settings.

use std::collections::BTreeSet;

use caprock_proto::caprock::registry::entry::Command;

use super::*;
use crate::quarantine::Restart;
use crate::testing::Cluster;

const NAME: &str = "acls";

/// The masters of a cluster that has one setting.
struct Masters {
    settings: Settings,
    members: BTreeSet<u64>,
    in_use: Vec<&'static str>,
}

impl Masters {
    /// Starts three masters with these flags. The first one leads.
    fn with(flags: [Option<&str>; 3]) -> Self {
        let mut masters = Self {
            settings: Settings::default(),
            members: [1, 2, 3].into(),
            in_use: Vec::new(),
        };
        for (member, flag) in (1..).zip(flags) {
            masters.start(member, flag);
        }
        masters
    }

    fn start(&mut self, member: u64, flag: Option<&str>) -> Option<Effect> {
        let flags = Flags::from_iter(flag.map(|text| (NAME.to_owned(), text.to_owned())));
        let submission = Submission {
            member,
            flags: &flags,
            members: Some(&self.members),
            in_use: &self.in_use,
            needs: &[],
        };
        let mut effects = self.settings.submit(submission);
        let after = self.settings.clone();
        assert!(self.settings.submit(submission).is_empty());
        assert_eq!(self.settings, after);
        effects.pop().map(|(_, effect)| effect)
    }

    fn restore(&mut self) {
        self.settings.founders.clear();
        self.settings.submitters.clear();
        self.members = [1].into();
    }

    fn value(&self) -> Option<&str> {
        self.settings.value(NAME)
    }
}

#[test]
fn value_beats_an_absent_flag_and_the_leader_wins_a_conflict() {
    assert_eq!(Masters::with([None, None, Some("c")]).value(), Some("c"));
    assert_eq!(Masters::with([Some("a"), None, None]).value(), Some("a"));
    let mut masters = Masters::with([Some("a"), None, None]);
    masters.settings.submitters.retain(|it| *it == 1);
    assert_eq!(masters.start(2, Some("b")), Some(Effect::Ignored));
    assert_eq!(masters.start(3, Some("a")), None);
    assert_eq!(masters.value(), Some("a"));
}

#[test]
fn only_a_changed_flag_is_applied() {
    let mut masters = Masters::with([Some(r#"{"a": 1}"#); 3]);
    assert_eq!(masters.start(2, Some("b")), Some(Effect::Set));
    assert_eq!(masters.start(1, Some(r#"{ "a":1 }"#)), None);
    assert_eq!(masters.value(), Some("b"));
    masters.settings.set(NAME, Some("c"));
    assert_eq!(masters.start(2, Some("b")), None);
    assert_eq!(masters.value(), Some("c"));
    assert_eq!(masters.settings.overridden(NAME), [1, 3, 2]);
    assert_eq!(masters.start(3, Some("d")), Some(Effect::Set));
}

#[test]
fn default_returns_when_the_last_member_removes_the_flag() {
    let mut masters = Masters::with([Some("a"); 3]);
    assert_eq!(masters.start(1, None), None);
    masters.members.remove(&3);
    assert_eq!(masters.value(), Some("a"));
    assert_eq!(masters.start(2, None), Some(Effect::Cleared));
    assert_eq!(masters.value(), None);
}

#[test]
fn default_does_not_return_after_a_command() {
    let mut masters = Masters::with([Some("a"), None, None]);
    masters.settings.set(NAME, Some("b"));
    masters.start(2, Some("b"));
    assert_eq!([masters.start(1, None), masters.start(2, None)], [None; 2]);
    assert_eq!(masters.value(), Some("b"));
}

/// Returns masters of which the last has removed the flag while tasks depend on it.
fn with_kept_value() -> Masters {
    let mut masters = Masters::with([Some("a"), None, Some("a")]);
    masters.members.remove(&3);
    masters.in_use.push(NAME);
    assert_eq!(masters.start(1, None), Some(Effect::Kept));
    masters
}

#[test]
fn value_without_a_flag_is_kept_only_while_tasks_may_need_it() {
    let mut masters = with_kept_value();
    assert_eq!((masters.start(2, None), masters.value()), (None, Some("a")));
    assert_eq!(Vec::from_iter(masters.settings.kept()), [NAME]);
    assert!(masters.settings.overridden(NAME).is_empty());
    masters.in_use.clear();
    assert_eq!(masters.start(2, None), Some(Effect::Released));
    assert!(masters.settings.records.is_empty());
}

#[test]
fn value_stays_if_it_is_given_again_or_has_only_outlived_its_masters() {
    let acts: [fn(&mut Masters); 3] = [
        |masters| masters.settings.set(NAME, Some("a")),
        |masters| {
            masters.start(2, Some("a"));
            masters.members.remove(&2);
        },
        |masters| {
            masters.start(1, Some("a"));
            masters.restore();
        },
    ];
    for act in acts {
        let mut masters = with_kept_value();
        act(&mut masters);
        masters.in_use.clear();
        assert_eq!((masters.start(1, None), masters.value()), (None, Some("a")));
        assert_eq!(masters.settings.kept().count(), 0);
    }
}

#[test]
fn joining_master_changes_nothing_until_its_flag_changes() {
    let mut masters = Masters::with([None, None, Some("a")]);
    masters.members = [1, 2, 4, 5].into();
    assert_eq!((masters.start(4, None), masters.value()), (None, Some("a")));
    assert_eq!(masters.start(5, Some("b")), Some(Effect::Ignored));
    assert_eq!(masters.value(), Some("a"));
    assert_eq!(masters.start(5, Some("c")), Some(Effect::Set));

    let mut masters = Masters::with([None; 3]);
    assert_eq!(masters.start(4, Some("b")), Some(Effect::Ignored));
    assert_eq!(masters.value(), None);
}

#[test]
fn late_founder_does_not_undo_a_command() {
    let mut masters = Masters::with([None; 3]);
    masters.settings.submitters.pop();
    masters.settings.set(NAME, None);
    assert_eq!(masters.start(3, Some("a")), Some(Effect::Ignored));
    assert_eq!(masters.value(), None);
}

#[test]
fn restored_master_changes_a_setting_only_with_a_new_value() {
    for (flag, expected) in [(None, "b"), (Some("a"), "b"), (Some("c"), "c")] {
        let mut masters = Masters::with([Some("a"); 3]);
        masters.start(1, Some("b"));
        masters.restore();
        masters.start(1, flag);
        assert_eq!(masters.value(), Some(expected), "{flag:?}");
    }
}

#[test]
fn flag_does_not_replace_a_setting_whose_key_is_missing() {
    let mut masters = Masters::with([None; 3]);
    masters.settings.locked.insert(NAME.to_owned());
    assert_eq!((masters.start(1, Some("a")), masters.value()), (None, None));
}

#[test]
fn settings_that_admit_a_framework_are_in_use_while_it_has_tasks() {
    let in_use = |cluster: Cluster| cluster.registry.settings_in_use(caprock_model::Millis(0));
    assert!(in_use(Cluster::new()).is_empty());
    let names = in_use(Cluster::with_running_task());
    assert!(names.contains(&"open") && names.contains(&"acls"));
    assert!(!names.contains(&"plaintext-mesos-agents"));
}

fn change(version: u64, encrypted: &[&str]) -> Command {
    let sealed = encrypted.iter().map(|name| SecretRecord {
        name: secret_name(name),
        sealed: "ciphertext".into(),
        ..SecretRecord::default()
    });
    Command::ChangeSettings(ChangeSettings {
        sealed: sealed.collect(),
        settings: Some(SettingsRecord {
            version,
            encrypted: encrypted.iter().map(|name| (*name).to_owned()).collect(),
            founders: vec![1],
            submitters: vec![1],
            ..SettingsRecord::default()
        }),
    })
}

#[test]
fn settings_survive_a_snapshot_and_refuse_a_concurrent_change() {
    let mut cluster = Cluster::new();
    cluster.done(change(1, &["credentials", "oidc"]));
    assert_eq!(cluster.rejected(change(1, &[])), Rejection::SettingsChanged);
    cluster.done(change(2, &["oidc"]));
    let mut restored = Registry::restore(cluster.registry.chunks()).unwrap();
    assert_eq!(restored.diff(&cluster.registry), [""; 0]);
    let names = Vec::from_iter(restored.secrets().map(|it| of_secret(&it.name)));
    assert_eq!(names, [Some("oidc")]);
    restored.begin_quarantine(Restart::Restore, &[]);
    assert!(restored.settings().submitters.is_empty());
    assert_eq!(restored.encrypted_settings().count(), 1);
}

const NEEDS: [Need; 2] = [
    Need {
        setting: "switch",
        any_of: &["passwords", "provider"],
    },
    Need {
        setting: "networks",
        any_of: &["switch"],
    },
];

/// Submits flags such as `switch=true passwords=a` for one of two masters.
fn submit(settings: &mut Settings, member: u64, line: &str) -> Vec<(String, Effect)> {
    let pairs = line.split_whitespace().filter_map(|it| it.split_once('='));
    let flags = Flags::from_iter(pairs.map(|(name, text)| (name.to_owned(), text.to_owned())));
    settings.submit(Submission {
        member,
        flags: &flags,
        members: Some(&[1, 2].into()),
        in_use: &[],
        needs: &NEEDS,
    })
}

#[test]
fn flag_that_conflicts_with_another_master_is_refused_alone() {
    let mut settings = Settings::default();
    submit(&mut settings, 1, "switch=true passwords=a");
    submit(&mut settings, 2, "switch=true passwords=a networks=n");
    let effects = submit(&mut settings, 1, "switch=false passwords=b");
    let expected = [
        ("passwords".to_owned(), Effect::Set),
        ("switch".to_owned(), Effect::Refused(NEEDS[1])),
    ];
    assert_eq!(effects, expected);
    assert_eq!(settings.value("switch"), Some("true"));
    assert_eq!(settings.overridden("switch"), [1]);

    submit(&mut settings, 2, "switch=false passwords=b");
    let values = ["switch", "networks"].map(|name| settings.value(name));
    assert_eq!(values, [Some("false"), None]);
}

#[test]
fn no_order_of_flags_and_commands_creates_a_conflict() {
    const LINES: [&str; 5] = [
        "",
        "switch=false",
        "switch=true passwords=a",
        "switch=true provider=b",
        "switch=true passwords=a networks=n",
    ];
    fn explore(settings: &Settings, depth: u32) {
        assert!(
            !NEEDS.iter().any(|it| it.is_unmet_by(settings)),
            "{settings:?}"
        );
        if depth == 0 {
            return;
        }
        for (member, line) in LINES.iter().flat_map(|line| [(1, line), (2, line)]) {
            let mut next = settings.clone();
            submit(&mut next, member, line);
            let after = next.clone();
            assert!(submit(&mut next, member, line).is_empty() && next == after);
            explore(&next, depth - 1);
        }
        for (name, value) in [("networks", Some("m")), ("passwords", None)] {
            let mut next = settings.clone();
            next.set(name, value);
            if next.new_conflict(settings, &NEEDS).is_none() {
                explore(&next, depth - 1);
            }
        }
    }
    explore(&Settings::default(), 3);
}

#[test]
fn stored_conflict_and_missing_key_block_no_change() {
    let mut before = Settings::default();
    before.set("networks", Some("n"));
    before.locked.insert("passwords".to_owned());
    let mut after = before.clone();
    after.set(NAME, Some("a"));
    assert_eq!(after.new_conflict(&before, &NEEDS), None);
    after.set("switch", Some("true"));
    assert_eq!(after.new_conflict(&before, &NEEDS), None);
    after.set("passwords", Some(r#"{"credentials":[]}"#));
    assert_eq!(after.new_conflict(&before, &NEEDS), Some(NEEDS[0]));
}
