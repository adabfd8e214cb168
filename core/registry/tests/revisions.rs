//! Checks that each command, field and enum value of the log declares its revision, and is withheld
//! from older members. They ignore a field that they do not know and diverge, and they stop at an
//! unknown command.

use std::collections::BTreeSet;

use caprock_model::Millis;
use caprock_proto::caprock::registry::{Entry, entry::Command, snapshot_chunk::Chunk};
use caprock_registry::REVISION;
use caprock_registry::{Feature, needed_revision, to_revision};
use caprock_registry::{Limits, Registry, Unsupported};
use prost::{Message, encoding};

const SCHEMA: &str = include_str!("../../../proto/caprock/registry.proto");

/// The fields of the oldest supported revision. This file changes only when that revision rises,
/// and then takes over rows of [`ADDED`].
const OLDEST_FIELDS: &str = include_str!("oldest_revision.txt");

/// The later additions, each with its feature, such as `(Feature::Name, "Entry.name = 210")`.
const ADDED: &[(Feature, &str)] = &[(Feature::LoginRenewals, "CertificateRecord.login = 250")];

/// A field of a message, or a value of an enum.
struct Field<'a> {
    /// The name in the form `Message.field = NUMBER`.
    name: String,
    /// The message or enum that declares it.
    owner: &'a str,
    /// The type of a field. An enum value has none.
    kind: Option<&'a str>,
    number: u32,
}

fn fields() -> Vec<Field<'static>> {
    let (mut fields, mut scopes) = (Vec::new(), Vec::new());
    for line in SCHEMA.lines() {
        let code = line.split("//").next().unwrap_or_default();
        let words: Vec<&str> = code.split([' ', ';']).filter(|it| !it.is_empty()).collect();
        match words[..] {
            [] | ["syntax" | "package" | "import" | "reserved", ..] | ["message", _, "{}"] => {}
            ["message" | "enum", name, "{"] => scopes.push(Some(name)),
            ["oneof", _, "{"] => scopes.push(None),
            ["}"] => scopes.truncate(scopes.len() - 1),
            [ref before @ .., name, "=", number] => {
                let owners: Vec<&str> = scopes.iter().flatten().copied().collect();
                fields.push(Field {
                    name: format!("{}.{name} = {number}", owners.join(".")),
                    owner: owners[owners.len() - 1],
                    kind: before.last().and_then(|kind| kind.rsplit('.').next()),
                    number: number.parse().expect("a field number"),
                });
            }
            _ => panic!("cannot parse this line of the schema: {line}"),
        }
    }
    fields
}

/// The content of a field.
enum Content {
    Number(u64),
    Bytes(Vec<u8>),
}

/// Returns one entry for each place in which an entry can hold this content in this field. Fields
/// that only snapshots have are in none.
fn entries_with(all: &[Field<'_>], field: &Field<'_>, content: &Content) -> Vec<Entry> {
    let mut bytes = Vec::new();
    let content = match (field.kind, content) {
        (None, _) => Content::Number(field.number.into()),
        (_, Content::Number(number)) => {
            encoding::uint64::encode(field.number, number, &mut bytes);
            Content::Bytes(bytes)
        }
        (_, Content::Bytes(inner)) => {
            encoding::bytes::encode(field.number, inner, &mut bytes);
            Content::Bytes(bytes)
        }
    };
    if let ("Entry", Content::Bytes(bytes)) = (field.owner, &content) {
        return vec![Entry::decode(&bytes[..]).expect("the content fits the field's type")];
    }
    let holders = all.iter().filter(|it| it.kind == Some(field.owner));
    holders
        .flat_map(|holder| entries_with(all, holder, &content))
        .collect()
}

/// Returns content that differs from the field's default.
fn sample(field: &Field<'_>) -> Content {
    let kind = field.kind.unwrap_or_default();
    let is_integer = kind.trim_start_matches(['u', 's']).starts_with("int");
    match kind {
        "string" | "bytes" => Content::Bytes(b"x".to_vec()),
        _ if is_integer || kind == "bool" || SCHEMA.contains(&format!("enum {kind} ")) => {
            Content::Number(1)
        }
        _ => Content::Bytes(Vec::new()),
    }
}

#[test]
fn sample_of_a_nested_field_reaches_an_entry() {
    let all = fields();
    let field = all.iter().find(|it| it.name == "Receipt.key = 1").unwrap();
    let entries = entries_with(&all, field, &sample(field));
    assert_eq!(entries[0].receipts[0].key, "x");
}

#[test]
fn every_addition_is_withheld_from_older_members() {
    let (all, mut tried) = (fields(), 0);
    for (feature, name) in ADDED {
        let revision = &feature.revision();
        let field = all.iter().find(|it| it.name == *name).expect(name);
        for entry in entries_with(&all, field, &sample(field)) {
            let written_for = |revision| {
                let mut written = entry.clone();
                to_revision(&mut written, revision);
                (needed_revision(&entry) <= revision).then_some(written)
            };
            assert_eq!(written_for(*revision).as_ref(), Some(&entry), "{name}");
            assert_ne!(
                written_for(revision - 1).as_ref(),
                Some(&entry),
                "remove {name} in `to_revision`, or report it in `needed_revision`"
            );
            tried += 1;
        }
    }
    let is_of_entries = |name: &&str| !name.contains("Record.") && !name.starts_with("Snapshot");
    let expected = ADDED.iter().map(|it| it.1).filter(is_of_entries).count();
    assert!(tried >= expected, "only {tried} entries were built");
}

#[test]
fn every_field_of_the_log_declares_its_revision() {
    let added = ADDED.iter().map(|(_, field)| *field);
    let declared: BTreeSet<String> = OLDEST_FIELDS.lines().chain(added).map(Into::into).collect();
    let fields: BTreeSet<String> = fields().into_iter().map(|it| it.name).collect();
    let undeclared: Vec<_> = fields.difference(&declared).collect();
    assert!(
        undeclared.is_empty(),
        "add {undeclared:?} to ADDED with a feature of the next release"
    );
    let removed: Vec<_> = declared.difference(&fields).collect();
    assert!(removed.is_empty(), "stored logs still contain {removed:?}");
}

fn raise(registry: &mut Registry, revision: u32) -> Result<(), Unsupported> {
    let entry = caprock_registry::entry(Millis(0), Command::RaiseRevision(revision));
    registry.apply(registry.applied() + 1, &entry).map(drop)
}

#[test]
fn committed_revision_only_rises_and_survives_a_snapshot() {
    let mut registry = Registry::new(Limits::default());
    assert_eq!(registry.chunks().count(), 2, "revision 0 has no record");
    raise(&mut registry, REVISION).unwrap();
    raise(&mut registry, REVISION - 1).unwrap();
    let restored = Registry::restore(registry.chunks()).unwrap();
    assert_eq!(restored.revision(), REVISION);
}

#[test]
fn newer_revision_is_refused_in_an_entry_and_in_a_snapshot() {
    let (mut registry, found) = (Registry::new(Limits::default()), REVISION + 1);
    let refusal = Unsupported::NewerRevision { found };
    assert_eq!(raise(&mut registry, found), Err(refusal.clone()));
    raise(&mut registry, REVISION).unwrap();
    let mut chunks: Vec<_> = registry.chunks().collect();
    chunks[1].chunk = Some(Chunk::Revision(found));
    assert_eq!(Registry::restore(chunks).err(), Some(refusal.into()));
}

#[test]
fn every_revision_has_a_row_in_the_manual() {
    let page = include_str!("../../../docs/internals/formats.md");
    let mut sections = page.split("\n## ");
    let section = sections.find(|it| it.starts_with("Log revisions\n"));
    let rows = section.expect("the section on log revisions").lines();
    let documented: Vec<u32> = rows
        .filter_map(|row| row.split('|').nth(1)?.trim().parse().ok())
        .collect();
    let expected: Vec<u32> = (1..=REVISION).collect();
    assert_eq!(
        documented, expected,
        "docs/internals/formats.md needs one row for each log revision"
    );
}
