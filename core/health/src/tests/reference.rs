//! Generates the table of `docs/reference/problems.md` from the kinds and the alert rules.

use std::collections::BTreeSet;
use std::path::Path;

use super::kinds::{CRITICAL, Kind, REMARKS, WARNINGS};

const MARKER: &str = "<!-- Generated from core/health. Do not edit below this line. -->\n";
const STATUSES: [(&str, &[Kind]); 3] = [
    ("critical", CRITICAL),
    ("warning", WARNINGS),
    ("remark", REMARKS),
];
/// These alerts do not rely on the verdict, because they must fire when no master answers.
const ALERTS_FROM_OUTSIDE: [(&str, &str); 2] = [
    ("no_leader", "CaprockNoLeader"),
    ("member_down", "CaprockMasterDown"),
];

fn path(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn read(name: &str) -> String {
    std::fs::read_to_string(path(name)).expect("a readable file")
}

fn explained() -> BTreeSet<String> {
    let kinds = STATUSES.iter().flat_map(|(_, kinds)| *kinds);
    kinds.map(|kind| kind.name.to_owned()).collect()
}

/// Returns the kinds that the expressions in some alert rules select.
fn selected(rules: &str) -> impl Iterator<Item = &str> {
    let patterns = rules.split("kind=").skip(1);
    let patterns = patterns.filter_map(|rest| rest.split('"').nth(1));
    patterns.flat_map(|pattern| pattern.split('|'))
}

/// Describes the alerts that a kind triggers.
fn alerts(kind: &str, rules: &str) -> String {
    let describe = |rule: &str| {
        let name = rule.lines().next()?;
        let fires = ALERTS_FROM_OUTSIDE.contains(&(kind, name));
        let delay = rule.lines().find_map(|it| it.trim().strip_prefix("for: "));
        (fires || selected(rule).any(|it| it == kind)).then(|| match delay {
            Some(delay) => format!("`{name}` after {delay}"),
            None => format!("`{name}`"),
        })
    };
    let found = Vec::from_iter(rules.split("- alert: ").skip(1).filter_map(describe));
    match found.is_empty() {
        true => "none".to_owned(),
        false => found.join(", "),
    }
}

#[test]
fn page_matches_the_kinds() {
    let page = "../../docs/reference/problems.md";
    let (text, rules) = (read(page), read("../../packaging/monitoring/alerts.yml"));
    let (head, _) = text.split_once(MARKER).expect("the page has the marker");
    let mut expected = format!("{head}{MARKER}\n");
    expected += "| Problem | Status | Meaning | Remedy | Alert |\n|---|---|---|---|---|\n";
    for (status, kinds) in STATUSES {
        for kind in kinds {
            let (name, alerts) = (format!("`{}`", kind.name), alerts(kind.name, &rules));
            let cells = [&name, status, kind.meaning, kind.remedy, &alerts];
            expected += &format!("| {} |\n", cells.join(" | "));
        }
    }
    if std::env::var_os("CAPROCK_WRITE_DOCS").is_some() {
        return std::fs::write(path(page), expected).expect("docs/ is writable");
    }
    assert!(
        text == expected,
        "the page is out of date: run CAPROCK_WRITE_DOCS=1 cargo test -p caprock-health reference"
    );
}

#[test]
fn every_kind_in_the_checks_is_explained() {
    let is_name = |text: &&str| {
        text.contains('_') && text.chars().all(|it| it == '_' || it.is_ascii_lowercase())
    };
    let mut reported = BTreeSet::new();
    for entry in std::fs::read_dir(path("src")).expect("the sources") {
        let file = entry.expect("a directory entry").path();
        if file.is_file() && !file.ends_with("tests.rs") {
            let code = std::fs::read_to_string(file).expect("a readable source");
            let names = code.split('"').filter(is_name);
            reported.extend(names.map(str::to_owned));
        }
    }
    let differing = Vec::from_iter(reported.symmetric_difference(&explained()).cloned());
    assert!(
        differing.is_empty(),
        "either reported or explained in tests/kinds.rs, but not both: {differing:?}"
    );
}

#[test]
fn alerts_select_only_known_kinds() {
    let (rules, explained) = (read("../../packaging/monitoring/alerts.yml"), explained());
    let unknown = Vec::from_iter(selected(&rules).filter(|it| !explained.contains(*it)));
    assert!(unknown.is_empty(), "unknown kinds: {unknown:?}");
}
