//! `caprock snapshot save`: downloads and verifies a snapshot, and saves its keys and workspaces.

use std::fs::File;
use std::io::{IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use caprock_client::Admin;
use caprock_master::offline::{self, Contents, SnapshotFile};
use caprock_master::pki::restore::{key_file_of, save_key as add_key};
use caprock_pki::UnlockKey;
use caprock_proto::caprock::identity::SnapshotKeyRequest;

use super::{Inspection, describe, print, workspaces};
use crate::cli::SaveFlags;
use crate::cmd::retry::with_retries;
use crate::output::Format;
use crate::{block_on, operator};

const STDOUT: &str = "-";

pub fn run(flags: &SaveFlags) -> anyhow::Result<()> {
    let (path, key_file) = (flags.file.as_path(), flags.key_file.as_deref());
    ensure!(
        key_file != Some(path),
        "--key-file must differ from the snapshot file"
    );
    ensure!(
        key_file != Some(Path::new(STDOUT)),
        "the key cannot be written to stdout: give --key-file the name of a file"
    );
    workspaces::check_destination(flags)?;
    let cannot = || format!("cannot write {}", path.display());
    if path == Path::new(STDOUT) {
        let stdout = std::io::stdout();
        ensure!(
            !stdout.is_terminal(),
            "stdout is a terminal: redirect it, or name a file"
        );
        let stdout = stdout.as_fd().try_clone_to_owned();
        return to_pipe(flags, stdout.with_context(cannot)?.into());
    }
    if path.metadata().is_ok_and(|it| it.file_type().is_fifo()) {
        let pipe = File::options().write(true).open(path);
        return to_pipe(flags, pipe.with_context(cannot)?);
    }
    to_file(flags)
}

/// Writes nothing until the whole snapshot is verified, because a reader cannot take it back. The
/// report goes to stderr, since the pipe may be stdout under another name.
fn to_pipe(flags: &SaveFlags, mut pipe: File) -> anyhow::Result<()> {
    let (path, mut bytes) = (&flags.file, Vec::new());
    let source = download(flags, &mut bytes)?;
    let bytes = bytes.into();
    let file = SnapshotFile::parse(path, &bytes)?;
    let contents = offline::contents(&file).context("the received snapshot is unusable")?;
    let key_file = save_key(flags, &contents, flags.key_file.clone())?;
    let destination = flags.workspaces_file.as_deref();
    let complete = workspaces::save(&source, &contents, destination);
    let written = pipe.write_all(&bytes);
    written.context("cannot write the whole snapshot to its reader")?;
    let inspection = Inspection {
        key_file,
        ..describe(path, bytes.len() as u64, &file, contents)
    };
    match flags.output {
        Format::Json => eprintln!("{}", serde_json::to_string_pretty(&inspection)?),
        Format::Table => eprintln!(
            "saved index {} of cluster {} ({} bytes)",
            inspection.index, inspection.cluster_id, inspection.file_bytes
        ),
    }
    complete
}

fn to_file(flags: &SaveFlags) -> anyhow::Result<()> {
    let path = &flags.file;
    ensure!(
        !path.exists(),
        "{} already exists; choose another name, such as one with the date, or - for stdout",
        path.display()
    );
    let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
    let mut options = File::options();
    let file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&partial);
    let cannot = || format!("cannot write {}", path.display());
    let mut file = file.with_context(cannot)?;
    let saved = download(flags, &mut file).and_then(|source| {
        file.sync_all().with_context(cannot)?;
        let bytes = file.metadata()?.len();
        let file = SnapshotFile::read(&partial)?;
        let contents = offline::contents(&file).context("the received snapshot is unusable")?;
        let key_file = flags.key_file.clone().unwrap_or_else(|| key_file_of(path));
        let key_file = save_key(flags, &contents, Some(key_file))?;
        let beside = caprock_master::workspaces::file_of(path);
        let destination = flags.workspaces_file.as_deref().unwrap_or(&beside);
        let complete = workspaces::save(&source, &contents, Some(destination));
        // Unlike a rename, this fails if another process has created the file meanwhile.
        std::fs::hard_link(&partial, path).with_context(cannot)?;
        let inspection = Inspection {
            key_file,
            ..describe(path, bytes, &file, contents)
        };
        Ok((inspection, complete))
    });
    let removed = std::fs::remove_file(&partial);
    let (inspection, complete) = saved?;
    removed.with_context(|| format!("cannot remove {}", partial.display()))?;
    print(&inspection, flags.output)?;
    complete
}

/// Saves the keys of the snapshot's CA and secrets, or warns that a restore will need them.
fn save_key(
    flags: &SaveFlags,
    contents: &Contents,
    path: Option<PathBuf>,
) -> anyhow::Result<Option<PathBuf>> {
    if flags.no_key || !contents.needs_keys() {
        return Ok(None);
    }
    let Some(path) = path else {
        eprintln!(
            "warning: the key was not saved, and a restore needs it: add --key-file FILE, or \
             --no-key if you have a copy"
        );
        return Ok(None);
    };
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

/// Returns the address of the master whose snapshot it is.
fn download(flags: &SaveFlags, file: &mut impl Write) -> anyhow::Result<String> {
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
        anyhow::Ok(pieces.address().to_owned())
    })?
}
