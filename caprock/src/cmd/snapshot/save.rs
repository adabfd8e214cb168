//! `caprock snapshot save`: downloads and verifies a snapshot, and saves its keys.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use caprock_client::Admin;
use caprock_master::offline::{self, Contents, SnapshotFile};
use caprock_master::pki::restore::{key_file_of, save_key as add_key};
use caprock_pki::UnlockKey;
use caprock_proto::caprock::identity::SnapshotKeyRequest;

use super::{Inspection, describe, print};
use crate::cli::SaveFlags;
use crate::cmd::retry::with_retries;
use crate::{block_on, operator};

pub fn run(flags: &SaveFlags) -> anyhow::Result<()> {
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
