//! Checks that each command, field and enum value of the log declares its revision, and is withheld
//! from older members. They ignore a field that they do not know and diverge, and they stop at an
//! unknown command.

use std::collections::BTreeSet;

use caprock_proto::caprock::registry::Entry;
use caprock_registry::{
    ATTEMPTS_REVISION, AUDIT_BY_TEAM_REVISION, DRAINS_REVISION, HOLD_REVISION, LOGIN_REVISION,
    OWNERS_REVISION, needed_revision, to_revision,
};
use caprock_registry::{
    CHECKPOINT_REVISION, HISTORY_REVISION, LENDING_REVISION, LOST_AGENTS_IMPORT_REVISION,
    RECEIPTS_REVISION, REVISION, TEAMS_REVISION,
};
use prost::{Message, encoding};

const SCHEMA: &str = include_str!("../../../proto/caprock/registry.proto");

/// The fields of release 0.3.0. This file never changes.
const REVISION_5: &str = include_str!("revision_5.txt");

/// The later additions, each with its revision.
const ADDED: &[(u32, &str)] = &[
    (CHECKPOINT_REVISION, "Entry.checkpoint = 110"),
    (HISTORY_REVISION, "Entry.history_limits = 124"),
    (RECEIPTS_REVISION, "Entry.receipts = 132"),
    (HISTORY_REVISION, "HistoryLimits.completed_frameworks = 1"),
    (
        HISTORY_REVISION,
        "HistoryLimits.completed_tasks_per_framework = 2",
    ),
    (
        HISTORY_REVISION,
        "HistoryLimits.unreachable_tasks_per_framework = 3",
    ),
    (HISTORY_REVISION, "HistoryLimits.bytes = 4"),
    (
        LOST_AGENTS_IMPORT_REVISION,
        "Import.unreachable_agents = 170",
    ),
    (LOST_AGENTS_IMPORT_REVISION, "Import.gone_agents = 171"),
    (LOST_AGENTS_IMPORT_REVISION, "Import.incomplete = 172"),
    (LOST_AGENTS_IMPORT_REVISION, "LostAgent.agent_id = 1"),
    (LOST_AGENTS_IMPORT_REVISION, "LostAgent.since_ms = 2"),
    (LOST_AGENTS_IMPORT_REVISION, "LostAgent.deactivated = 3"),
    (
        LOST_AGENTS_IMPORT_REVISION,
        "MigrationRecord.incomplete = 170",
    ),
    (HISTORY_REVISION, "SnapshotChunk.history_limits = 124"),
    (RECEIPTS_REVISION, "IdempotentOutcome.request_digest = 130"),
    (RECEIPTS_REVISION, "IdempotentOutcome.response = 131"),
    (RECEIPTS_REVISION, "Receipt.key = 1"),
    (RECEIPTS_REVISION, "Receipt.request_digest = 2"),
    (RECEIPTS_REVISION, "Receipt.response = 3"),
    (LENDING_REVISION, "Launch.borrows = 180"),
    (TEAMS_REVISION, "Entry.change_team = 140"),
    (TEAMS_REVISION, "ChangeTeam.name = 1"),
    (TEAMS_REVISION, "ChangeTeam.create = 2"),
    (TEAMS_REVISION, "ChangeTeam.update = 3"),
    (TEAMS_REVISION, "ChangeTeam.delete = 4"),
    (TEAMS_REVISION, "ChangeTeam.put_member = 5"),
    (TEAMS_REVISION, "ChangeTeam.remove_member = 6"),
    (TEAMS_REVISION, "TeamSettings.roles = 1"),
    (TEAMS_REVISION, "TeamSettings.users = 2"),
    (TEAMS_REVISION, "TeamMember.principal = 1"),
    (TEAMS_REVISION, "TeamMember.permissions = 2"),
    (TEAMS_REVISION, "TeamMember.Permissions.VIEWER = 0"),
    (TEAMS_REVISION, "TeamMember.Permissions.SUBMITTER = 1"),
    (TEAMS_REVISION, "TeamMember.Permissions.ADMIN = 2"),
    (TEAMS_REVISION, "TeamRecord.name = 1"),
    (TEAMS_REVISION, "TeamRecord.roles = 2"),
    (TEAMS_REVISION, "TeamRecord.users = 3"),
    (TEAMS_REVISION, "TeamRecord.members = 4"),
    (TEAMS_REVISION, "SnapshotChunk.team = 140"),
    (OWNERS_REVISION, "TeamSettings.policy = 3"),
    (OWNERS_REVISION, "TeamSettings.cleared = 4"),
    (OWNERS_REVISION, "TeamPolicy.hosts = 1"),
    (OWNERS_REVISION, "TeamPolicy.ports = 2"),
    (OWNERS_REVISION, "TeamPolicy.default_time_limit_ms = 3"),
    (OWNERS_REVISION, "TeamPolicy.max_time_limit_ms = 4"),
    (OWNERS_REVISION, "TeamPolicy.relaxed = 5"),
    (OWNERS_REVISION, "TeamPolicy.jobs_submit_jobs = 6"),
    (OWNERS_REVISION, "TeamRecord.policy = 5"),
    (OWNERS_REVISION, "AuditRecord.team = 7"),
    (OWNERS_REVISION, "Origin.run = 3"),
    (OWNERS_REVISION, "RequestKill.requested_by = 4"),
    (OWNERS_REVISION, "TaskRecord.kill_requested_by = 14"),
    (LOGIN_REVISION, "Entry.revoke_user = 160"),
    (LOGIN_REVISION, "Entry.restore_user = 161"),
    (LOGIN_REVISION, "RestoreUser.principal = 1"),
    (LOGIN_REVISION, "RevokedUserRecord.principal = 1"),
    (LOGIN_REVISION, "RevokedUserRecord.revoked_ms = 2"),
    (LOGIN_REVISION, "RevokedUserRecord.revoked_by = 3"),
    (LOGIN_REVISION, "SnapshotChunk.revoked_user = 160"),
    (DRAINS_REVISION, "DrainAgent.force_after_ms = 3"),
    (DRAINS_REVISION, "DrainRecord.force_after_ms = 4"),
    (DRAINS_REVISION, "DrainRecord.force_at_ms = 5"),
    (DRAINS_REVISION, "ReactivateAgent.cancels_drain = 2"),
    (HOLD_REVISION, "Entry.discard_held = 150"),
    (HOLD_REVISION, "DiscardHeld.items = 1"),
    (HOLD_REVISION, "SnapshotChunk.hold = 150"),
    (HOLD_REVISION, "HoldRecord.enabled = 1"),
    (HOLD_REVISION, "HoldRecord.gaps = 2"),
    (HOLD_REVISION, "HoldRecord.unreported_agents = 3"),
    (HOLD_REVISION, "HoldRecord.awaited_agents = 4"),
    (HOLD_REVISION, "HoldRecord.actions = 5"),
    (HOLD_REVISION, "HoldRecord.spared_frameworks = 6"),
    (HOLD_REVISION, "HoldRecord.found_volumes = 7"),
    (HOLD_REVISION, "HoldRecord.restored_index = 8"),
    (HOLD_REVISION, "LogGap.after = 1"),
    (HOLD_REVISION, "LogGap.before = 2"),
    (HOLD_REVISION, "HeldAction.item = 1"),
    (HOLD_REVISION, "HeldAction.kill = 2"),
    (HOLD_REVISION, "HeldAction.drain = 3"),
    (HOLD_REVISION, "HeldAction.take_down = 4"),
    (HOLD_REVISION, "HeldAction.destroy = 5"),
    (HOLD_REVISION, "HeldDestroy.agent_id = 1"),
    (HOLD_REVISION, "HeldDestroy.volume = 2"),
    (HOLD_REVISION, "FoundVolume.agent_id = 1"),
    (HOLD_REVISION, "FoundVolume.id = 2"),
    (AUDIT_BY_TEAM_REVISION, "Entry.audit_by_team = 8"),
    (ATTEMPTS_REVISION, "SubscribeFramework.attempt = 102"),
    (ATTEMPTS_REVISION, "SubscribeAttempt.scheduler = 1"),
    (ATTEMPTS_REVISION, "SubscribeAttempt.number = 2"),
    (ATTEMPTS_REVISION, "SubscribeAttempt.moves = 3"),
    (ATTEMPTS_REVISION, "DisconnectFramework.has_left = 3"),
    (ATTEMPTS_REVISION, "FrameworkRecord.attempts = 101"),
    (ATTEMPTS_REVISION, "FrameworkRecord.has_left = 102"),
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
    for (revision, name) in ADDED {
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
    for (revision, field) in ADDED {
        assert!(
            (6..=REVISION).contains(revision),
            "{field} has revision {revision}"
        );
    }
}

#[test]
fn every_revision_has_a_row_in_the_manual() {
    let page = include_str!("../../../docs/reference/formats.md");
    let mut sections = page.split("\n## ");
    let section = sections.find(|it| it.starts_with("Log revisions\n"));
    let rows = section.expect("the section on log revisions").lines();
    let documented: Vec<u32> = rows
        .filter_map(|row| row.split('|').nth(1)?.trim().parse().ok())
        .collect();
    let expected: Vec<u32> = (1..=REVISION).collect();
    assert_eq!(
        documented, expected,
        "docs/reference/formats.md needs one row for each log revision"
    );
}
