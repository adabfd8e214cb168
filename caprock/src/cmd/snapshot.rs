//! `caprock snapshot`: save, inspect, rehearse, restore.

mod rehearse;
mod restore;
mod save;
mod workspaces;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use caprock_master::offline::{self, Contents, SnapshotFile};
use caprock_master::pki::restore::key_file_of;
use caprock_pki::UnlockKey;
use serde::Serialize;

use crate::cli::{SnapshotCommand, SnapshotFlags};
use crate::output::{self, Fact, Format};

/// A snapshot file, as it is shown.
#[derive(Debug, Serialize)]
struct Inspection {
    file: PathBuf,
    file_bytes: u64,
    format: u32,
    saved_at: String,
    saved_at_ms: i64,
    version: String,
    cluster_id: String,
    epoch: u64,
    term: u64,
    index: u64,
    members: Vec<MemberEntry>,
    used_member_ids: Vec<u64>,
    digest: String,
    /// The state was rebuilt, and has the digest that was saved with it.
    digest_verified: bool,
    counts: BTreeMap<&'static str, u64>,
    /// Whether the snapshot has a CA, which a restore can open only with its key.
    has_ca: bool,
    /// The file that holds the keys of the CA and of the secrets.
    key_file: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
struct MemberEntry {
    member_id: u64,
    address: String,
    voter: bool,
}

pub fn run(flags: &SnapshotFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        SnapshotCommand::Save(flags) => save::run(flags)?,
        SnapshotCommand::Inspect(flags) => inspect(&flags.file, flags.output)?,
        SnapshotCommand::Rehearse(flags) => rehearse::run(flags)?,
        SnapshotCommand::Restore(flags) => restore::run(flags)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn inspect(path: &Path, format: Format) -> anyhow::Result<()> {
    let file = SnapshotFile::read(path)?;
    let contents = offline::contents(&file)
        .with_context(|| format!("the snapshot {} cannot be used", path.display()))?;
    let beside = key_file_of(path);
    // An unreadable key file is reported like a missing one: the snapshot itself is intact.
    let keys = UnlockKey::load(&beside).unwrap_or_default();
    let key_file = (contents.needs_keys() && contents.is_opened_by(&keys)).then_some(beside);
    let inspection = Inspection {
        key_file,
        ..describe(path, std::fs::metadata(path)?.len(), &file, contents)
    };
    print(&inspection, format)
}

fn print(inspection: &Inspection, format: Format) -> anyhow::Result<()> {
    match format {
        Format::Json => output::print_one(inspection)?,
        Format::Table => output::print(format, &facts(inspection), "facts")?,
    }
    Ok(())
}

fn describe(path: &Path, file_bytes: u64, file: &SnapshotFile, contents: Contents) -> Inspection {
    let info = &file.info;
    let members = info.members.iter().map(|(id, address, voter)| MemberEntry {
        member_id: *id,
        address: address.clone(),
        voter: *voter,
    });
    Inspection {
        file: path.to_owned(),
        file_bytes,
        format: info.format,
        saved_at: output::utc(info.saved_at_ms),
        saved_at_ms: info.saved_at_ms,
        version: info.version.clone(),
        cluster_id: info.cluster_id.clone(),
        epoch: info.epoch,
        term: info.term,
        index: info.index.0,
        members: members.collect(),
        used_member_ids: info.used_members.clone(),
        has_ca: contents.sealed_ca_key.is_some(),
        key_file: None,
        digest: contents.digest,
        digest_verified: true,
        counts: contents.counts.into_iter().collect(),
    }
}

fn facts(shown: &Inspection) -> Vec<Fact> {
    let member = |m: &MemberEntry| {
        let vote = if m.voter { "" } else { " (no vote)" };
        format!("{}={}{vote}", m.member_id, m.address)
    };
    let members: Vec<String> = shown.members.iter().map(member).collect();
    let used: Vec<String> = shown.used_member_ids.iter().map(u64::to_string).collect();
    let size = format!("{} ({} bytes)", shown.file.display(), shown.file_bytes);
    let has_secrets = shown.counts.get("secrets").is_some_and(|count| *count > 0);
    let key = match (&shown.key_file, shown.has_ca || has_secrets) {
        (Some(path), _) => path.display().to_string(),
        (None, true) => "not beside the snapshot; a restore needs it".to_owned(),
        (None, false) => "not needed".to_owned(),
    };
    let mut facts = vec![
        Fact::new("file", &size),
        Fact::new(if has_secrets { "keys" } else { "CA key" }, &key),
        Fact::new("format", &format!("{}, checksum good", shown.format)),
        Fact::new(
            "saved",
            &format!("{} by version {}", shown.saved_at, shown.version),
        ),
        Fact::new("cluster", &shown.cluster_id),
        Fact::new("epoch", &shown.epoch),
        Fact::new("term", &shown.term),
        Fact::new("index", &shown.index),
        Fact::new("members", &members.join(", ")),
        Fact::new("used ids", &used.join(", ")),
        Fact::new("digest", &format!("{} (verified)", shown.digest)),
    ];
    facts.extend(
        shown
            .counts
            .iter()
            .map(|(noun, count)| Fact::new(noun, count)),
    );
    facts
}
