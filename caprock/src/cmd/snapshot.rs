//! `caprock snapshot`: save, inspect, rehearse, restore.

mod rehearse;
mod restore;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use caprock_client::Admin;
use caprock_master::offline::{self, Contents, SnapshotFile};
use caprock_master::pki::restore::{key_file_of, save_key as add_key};
use caprock_pki::UnlockKey;
use caprock_proto::caprock::identity::SnapshotKeyRequest;
use serde::Serialize;

use crate::cli::{SaveFlags, SnapshotCommand, SnapshotFlags};
use crate::cmd::retry::with_retries;
use crate::output::{self, Fact, Format};
use crate::{block_on, operator};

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
        SnapshotCommand::Save(flags) => save(flags)?,
        SnapshotCommand::Inspect(flags) => inspect(&flags.file, flags.output)?,
        SnapshotCommand::Rehearse(flags) => rehearse::run(flags)?,
        SnapshotCommand::Restore(flags) => restore::run(flags)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn save(flags: &SaveFlags) -> anyhow::Result<()> {
    let path = &flags.file;
    let exists = || format!("{} already exists; choose another name", path.display());
    ensure!(!path.exists(), exists());
    ensure!(
        flags.key_file.as_ref() != Some(path),
        "--key-file must differ from the snapshot file"
    );
    let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
    let mut options = File::options();
    let file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&partial);
    let file = file.with_context(|| format!("cannot write {}", path.display()))?;
    let saved = download(flags, file).and_then(|()| {
        let file = SnapshotFile::read(&partial)?;
        let contents = offline::contents(&file).context("the received snapshot is unusable")?;
        let key_file = save_key(flags, &contents)?;
        // Unlike a rename, this fails if another process has created the file meanwhile.
        std::fs::hard_link(&partial, path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Inspection {
            key_file,
            ..describe(path, &file, contents)?
        })
    });
    let removed = std::fs::remove_file(&partial);
    let inspection = saved?;
    removed.with_context(|| format!("cannot remove {}", partial.display()))?;
    print(&inspection, flags.output)
}

/// Saves the keys of the snapshot's CA and secrets, or warns that a restore will need them.
fn save_key(flags: &SaveFlags, contents: &Contents) -> anyhow::Result<Option<PathBuf>> {
    if flags.no_key || !contents.needs_keys() {
        return Ok(None);
    }
    let request = SnapshotKeyRequest {
        sealed_key: contents.sealed_ca_key.clone().unwrap_or_default(),
        secret_key_ids: contents.secret_key_ids.clone(),
    };
    let answer = operator::ask(&flags.target, &request, |mut client, request| async move {
        client.snapshot_key(request).await
    });
    let problem = match answer {
        Ok(answer) => {
            let keys = answer.secret_keys.iter().chain([&answer.key]);
            let keys: Vec<UnlockKey> = keys.filter_map(|it| UnlockKey::from_bytes(it)).collect();
            let path = flags.key_file.clone();
            let path = path.unwrap_or_else(|| key_file_of(&flags.file));
            for key in &keys {
                add_key(key.clone(), &path)?;
            }
            if contents.is_opened_by(&keys) {
                return Ok(Some(path));
            }
            "the masters use --unlock-key-file, or have lost a key. Keep a copy of that file: \
             `snapshot restore` needs it"
                .to_owned()
        }
        Err(error) => format!(
            "{error:#}. Copy the lines of tls/unlock.key and secrets.key from a master's data \
             directory into one file: `snapshot restore --key-file` needs it"
        ),
    };
    let what = match contents.sealed_ca_key {
        Some(_) => "the CA's key",
        None => "the key of the secrets",
    };
    ensure!(flags.key_file.is_none(), "cannot save {what}: {problem}");
    eprintln!("warning: {what} was not saved: {problem}");
    Ok(None)
}

fn download(flags: &SaveFlags, mut file: File) -> anyhow::Result<()> {
    let cannot = || format!("cannot write {}", flags.file.display());
    let admin = Admin::new(flags.target.masters.clone());
    block_on(async {
        let opened = with_retries(&flags.target, async || {
            admin.save_snapshot(flags.stale).await
        });
        let mut pieces = match opened.await {
            Err(error)
                if !flags.stale && error.is_retryable() && error.access_problem().is_none() =>
            {
                bail!("{error}. Without a leader, --stale saves the last state of one master")
            }
            opened => opened?,
        };
        let (given, source) = (flags.target.masters.addresses(), pieces.address());
        if flags.stale && given.iter().all(|it| it != source) {
            eprintln!("warning: no given master responds; saving the state of {source}");
        }
        while let Some(piece) = pieces.next().await? {
            file.write_all(&piece).with_context(cannot)?;
        }
        anyhow::Ok(())
    })??;
    file.sync_all().with_context(cannot)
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
        ..describe(path, &file, contents)?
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

fn describe(path: &Path, file: &SnapshotFile, contents: Contents) -> anyhow::Result<Inspection> {
    let info = &file.info;
    let members = info.members.iter().map(|(id, address, voter)| MemberEntry {
        member_id: *id,
        address: address.clone(),
        voter: *voter,
    });
    Ok(Inspection {
        file: path.to_owned(),
        file_bytes: std::fs::metadata(path)?.len(),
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
    })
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
