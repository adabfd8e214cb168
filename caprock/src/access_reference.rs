//! `docs/reference/api.md` and `docs/reference/acls.md` end with tables that are generated from the
//! access tables of master and agent. The text above the marker is not generated.

use std::path::{Path, PathBuf};

use caprock_proto::mesos::v1::master::call;

const MARKER: &str = "<!-- Generated from the access tables. Do not edit below this line. -->\n";

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn assert_current(page: &str, generated: &str) {
    let path = repository().join(page);
    let text = std::fs::read_to_string(&path).expect("the page exists");
    let (head, _) = text.split_once(MARKER).expect("the page has the marker");
    let expected = format!("{head}{MARKER}\n{generated}");
    if std::env::var_os("CAPROCK_WRITE_DOCS").is_some() {
        return std::fs::write(&path, expected).expect("docs/ is writable");
    }
    assert!(
        text == expected,
        "{page} is out of date: run CAPROCK_WRITE_DOCS=1 cargo test -p caprock reference"
    );
}

#[test]
fn api_page_matches_the_access_tables() {
    let realms = caprock_auth::policy::reference::realms();
    let master = caprock_master::api_reference();
    let agent = caprock_agent::api_reference();
    let generated = format!("## Realms\n\n{realms}\n{master}\n{agent}");
    assert_current("docs/reference/api.md", &generated);
}

#[test]
fn acl_page_matches_the_actions() {
    let generated = format!("## Actions\n\n{}", caprock_auth::acl::reference());
    assert_current("docs/reference/acls.md", &generated);
}

#[test]
fn every_action_guards_a_row() {
    let rows = caprock_master::api_reference() + &caprock_agent::api_reference();
    for action in caprock_auth::acl::Action::ALL {
        assert!(rows.contains(&format!("`{action}`")), "{action} has no row");
    }
}

#[test]
fn every_call_of_the_master_is_declared() {
    let rows = caprock_master::api_reference();
    let (_, rows) = rows.split_once("## Master calls").expect("the section");
    for kind in (1..10_000).filter_map(|number| call::Type::try_from(number).ok()) {
        let name = kind.as_str_name();
        assert!(rows.contains(&format!("`{name}`")), "{name} has no row");
    }
}

#[test]
fn every_grpc_method_is_declared() {
    let mut defined = Vec::new();
    for file in std::fs::read_dir(repository().join("proto/caprock")).expect("the proto files") {
        let text = std::fs::read_to_string(file.expect("a directory entry").path());
        let text = text.expect("a readable proto file");
        let (mut package, mut service) = ("", "");
        for line in text.lines() {
            let mut words = line.trim().split([' ', ';', '(']);
            match (words.next(), words.next()) {
                (Some("package"), Some(name)) => package = name,
                (Some("service"), Some(name)) => service = name,
                (Some("rpc"), Some(name)) => defined.push(format!("/{package}.{service}/{name}")),
                _ => {}
            }
        }
    }
    let rows = caprock_master::api_reference();
    let quoted = rows.split('`');
    let mut declared: Vec<&str> = quoted.filter(|it| it.starts_with("/caprock.")).collect();
    defined.sort();
    declared.sort_unstable();
    assert_eq!(declared, defined, "see common/master-api/src/table.rs");
}
