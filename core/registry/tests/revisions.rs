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

/// The fields of release 0.3.0. This file never changes.
const REVISION_5: &str = include_str!("revision_5.txt");

/// The later additions, each with its revision.
const ADDED: &[(Feature, &str)] = &[
    (Feature::Checkpoint, "Entry.checkpoint = 110"),
    (Feature::History, "Entry.history_limits = 124"),
    (Feature::Receipts, "Entry.receipts = 132"),
    (Feature::History, "HistoryLimits.completed_frameworks = 1"),
    (
        Feature::History,
        "HistoryLimits.completed_tasks_per_framework = 2",
    ),
    (
        Feature::History,
        "HistoryLimits.unreachable_tasks_per_framework = 3",
    ),
    (Feature::History, "HistoryLimits.bytes = 4"),
    (Feature::LostAgentsImport, "Import.unreachable_agents = 170"),
    (Feature::LostAgentsImport, "Import.gone_agents = 171"),
    (Feature::LostAgentsImport, "Import.incomplete = 172"),
    (Feature::LostAgentsImport, "LostAgent.agent_id = 1"),
    (Feature::LostAgentsImport, "LostAgent.since_ms = 2"),
    (Feature::LostAgentsImport, "LostAgent.deactivated = 3"),
    (
        Feature::LostAgentsImport,
        "MigrationRecord.incomplete = 170",
    ),
    (Feature::History, "SnapshotChunk.history_limits = 124"),
    (Feature::Receipts, "IdempotentOutcome.request_digest = 130"),
    (Feature::Receipts, "IdempotentOutcome.response = 131"),
    (Feature::Receipts, "Receipt.key = 1"),
    (Feature::Receipts, "Receipt.request_digest = 2"),
    (Feature::Receipts, "Receipt.response = 3"),
    (Feature::Lending, "Launch.borrows = 180"),
    (Feature::Teams, "Entry.change_team = 140"),
    (Feature::Teams, "ChangeTeam.name = 1"),
    (Feature::Teams, "ChangeTeam.create = 2"),
    (Feature::Teams, "ChangeTeam.update = 3"),
    (Feature::Teams, "ChangeTeam.delete = 4"),
    (Feature::Teams, "ChangeTeam.put_member = 5"),
    (Feature::Teams, "ChangeTeam.remove_member = 6"),
    (Feature::Teams, "TeamSettings.roles = 1"),
    (Feature::Teams, "TeamSettings.users = 2"),
    (Feature::Teams, "TeamMember.principal = 1"),
    (Feature::Teams, "TeamMember.permissions = 2"),
    (Feature::Teams, "TeamMember.Permissions.VIEWER = 0"),
    (Feature::Teams, "TeamMember.Permissions.SUBMITTER = 1"),
    (Feature::Teams, "TeamMember.Permissions.ADMIN = 2"),
    (Feature::Teams, "TeamRecord.name = 1"),
    (Feature::Teams, "TeamRecord.roles = 2"),
    (Feature::Teams, "TeamRecord.users = 3"),
    (Feature::Teams, "TeamRecord.members = 4"),
    (Feature::Teams, "SnapshotChunk.team = 140"),
    (Feature::Owners, "TeamSettings.policy = 3"),
    (Feature::Owners, "TeamSettings.cleared = 4"),
    (Feature::Owners, "TeamPolicy.hosts = 1"),
    (Feature::Owners, "TeamPolicy.ports = 2"),
    (Feature::Owners, "TeamPolicy.default_time_limit_ms = 3"),
    (Feature::Owners, "TeamPolicy.max_time_limit_ms = 4"),
    (Feature::Owners, "TeamPolicy.relaxed = 5"),
    (Feature::Owners, "TeamPolicy.jobs_submit_jobs = 6"),
    (Feature::Owners, "TeamRecord.policy = 5"),
    (Feature::Owners, "AuditRecord.team = 7"),
    (Feature::Owners, "Origin.run = 3"),
    (Feature::Owners, "RequestKill.requested_by = 4"),
    (Feature::Owners, "TaskRecord.kill_requested_by = 14"),
    (Feature::Login, "Entry.revoke_user = 160"),
    (Feature::Login, "Entry.restore_user = 161"),
    (Feature::Login, "RestoreUser.principal = 1"),
    (Feature::Login, "RevokedUserRecord.principal = 1"),
    (Feature::Login, "RevokedUserRecord.revoked_ms = 2"),
    (Feature::Login, "RevokedUserRecord.revoked_by = 3"),
    (Feature::Login, "SnapshotChunk.revoked_user = 160"),
    (Feature::Drains, "DrainAgent.force_after_ms = 3"),
    (Feature::Drains, "DrainRecord.force_after_ms = 4"),
    (Feature::Drains, "DrainRecord.force_at_ms = 5"),
    (Feature::Drains, "ReactivateAgent.cancels_drain = 2"),
    (Feature::Quarantine, "Entry.discard_held = 150"),
    (Feature::Quarantine, "DiscardHeld.items = 1"),
    (Feature::Quarantine, "SnapshotChunk.hold = 150"),
    (Feature::Quarantine, "HoldRecord.enabled = 1"),
    (Feature::Quarantine, "HoldRecord.gaps = 2"),
    (Feature::Quarantine, "HoldRecord.unreported_agents = 3"),
    (Feature::Quarantine, "HoldRecord.awaited_agents = 4"),
    (Feature::Quarantine, "HoldRecord.actions = 5"),
    (Feature::Quarantine, "HoldRecord.spared_frameworks = 6"),
    (Feature::Quarantine, "HoldRecord.found_volumes = 7"),
    (Feature::Quarantine, "HoldRecord.restored_index = 8"),
    (Feature::Quarantine, "LogGap.after = 1"),
    (Feature::Quarantine, "LogGap.before = 2"),
    (Feature::Quarantine, "HeldAction.item = 1"),
    (Feature::Quarantine, "HeldAction.kill = 2"),
    (Feature::Quarantine, "HeldAction.drain = 3"),
    (Feature::Quarantine, "HeldAction.take_down = 4"),
    (Feature::Quarantine, "HeldAction.destroy = 5"),
    (Feature::Quarantine, "HeldDestroy.agent_id = 1"),
    (Feature::Quarantine, "HeldDestroy.volume = 2"),
    (Feature::Quarantine, "FoundVolume.agent_id = 1"),
    (Feature::Quarantine, "FoundVolume.id = 2"),
    (Feature::AuditByTeam, "Entry.audit_by_team = 8"),
    (Feature::CommittedRevision, "Entry.raise_revision = 190"),
    (Feature::CommittedRevision, "SnapshotChunk.revision = 190"),
    (Feature::Attempts, "SubscribeFramework.attempt = 102"),
    (Feature::Attempts, "SubscribeAttempt.scheduler = 1"),
    (Feature::Attempts, "SubscribeAttempt.number = 2"),
    (Feature::Attempts, "SubscribeAttempt.moves = 3"),
    (Feature::Attempts, "DisconnectFramework.has_left = 3"),
    (Feature::Attempts, "FrameworkRecord.attempts = 101"),
    (Feature::Attempts, "FrameworkRecord.has_left = 102"),
    (Feature::Spares, "Entry.claim_join_token = 200"),
    (Feature::Spares, "ClaimJoinToken.id = 1"),
    (Feature::Spares, "ClaimJoinToken.claimant = 2"),
    (Feature::Spares, "ClaimJoinToken.lowest_member_id = 3"),
    (Feature::Spares, "JoinTokenRecord.place = 200"),
    (Feature::Spares, "JoinTokenRecord.claimant = 201"),
    (Feature::Spares, "JoinTokenRecord.member_id = 202"),
    (Feature::Spares, "QuorumPlace.spare = 1"),
    (Feature::Spares, "QuorumPlace.replaces = 2"),
];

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
    assert!(tried >= ADDED.len() / 2, "only {tried} entries were built");
}

#[test]
fn every_field_of_the_log_declares_its_revision() {
    let added = ADDED.iter().map(|(_, field)| *field);
    let declared: BTreeSet<String> = REVISION_5.lines().chain(added).map(Into::into).collect();
    let fields: BTreeSet<String> = fields().into_iter().map(|it| it.name).collect();
    let undeclared: Vec<_> = fields.difference(&declared).collect();
    assert!(
        undeclared.is_empty(),
        "add {undeclared:?} to ADDED with the revision of the next release"
    );
    let removed: Vec<_> = declared.difference(&fields).collect();
    assert!(removed.is_empty(), "stored logs still contain {removed:?}");
    for (feature, field) in ADDED {
        let revision = &feature.revision();
        assert!(
            (6..=REVISION).contains(revision),
            "{field} has revision {revision}"
        );
    }
}

fn raise(registry: &mut Registry, revision: u32) -> Result<(), Unsupported> {
    let entry = caprock_registry::entry(Millis(0), Command::RaiseRevision(revision));
    registry.apply(registry.applied() + 1, &entry).map(drop)
}

#[test]
fn committed_revision_only_rises_and_survives_a_snapshot() {
    let mut registry = Registry::new(Limits::default());
    assert_eq!(registry.chunks().count(), 2, "0.6.0 refuses the record");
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
