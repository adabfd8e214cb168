//! `caprock snapshot restore`: creates a master's data directory from a snapshot file.

use std::path::Path;

use anyhow::{Context, ensure};
use caprock_jobs::view::quarantine::Restart;
use caprock_master::offline::{self, RestoreTarget, SnapshotFile};
use caprock_master::pki::restore::{self, Ca, Keys};
use caprock_master::workspaces::{Catalog, file_of};
use caprock_pki::UnlockKey;

use super::workspaces;
use crate::cli::{KeyFlags, RestoreFlags};
use crate::cmd::recovery;
use crate::cmd::restore::{LOST_CHANGES, describe_quarantine};
use crate::output::{self, Format};

/// Checks that `--listen` beside `--quorum` describes this member, since only the latter is stored.
fn check_listen(flags: &RestoreFlags) -> anyhow::Result<()> {
    let Some((quorum, listen)) = flags.quorum.clone().zip(flags.listen) else {
        return Ok(());
    };
    let (id, members) = flags.members(quorum)?;
    let Some(own) = members.get(&id) else {
        return Ok(());
    };
    let agrees = match own.parse::<std::net::SocketAddr>() {
        Ok(own) if !listen.ip().is_unspecified() => own == listen,
        _ => own.ends_with(&format!(":{}", listen.port())),
    };
    ensure!(
        agrees,
        "--listen {listen} contradicts --quorum, in which member {id} is {own}: remove --listen, \
         or correct --id"
    );
    Ok(())
}

pub fn run(flags: &RestoreFlags) -> anyhow::Result<()> {
    check_listen(flags)?;
    let file = SnapshotFile::read(&flags.file)?;
    let voters = file.info.members.iter().filter(|(_, _, votes)| *votes);
    let voters = voters.map(|(id, address, _)| (*id, address.clone()));
    let (id, members) = flags.members(voters.collect())?;
    let keys = keys(&flags.file, &flags.keys)?;
    let old = file.info.members.iter().map(|(_, address, _)| address);
    let old = recovery::ask(&file.info.cluster_id, old.cloned(), flags.epoch)?;
    recovery::check(&old, flags.take_over)?;
    let mut new_epoch = recovery::new_epoch(file.info.epoch, &old, flags.take_over);
    new_epoch.number = flags.epoch.unwrap_or(new_epoch.number);
    let epoch = new_epoch.number;
    let saved = Catalog::open(&file_of(&flags.file));
    let checked = workspaces::check(&file, &saved);
    let checked = checked.with_context(|| format!("cannot restore {}", flags.file.display()))?;
    recovery::act_as_owner(&flags.data_dir)?;
    let target = RestoreTarget {
        data_dir: flags.data_dir.clone(),
        member_id: id,
        members,
        epoch: new_epoch,
    };
    let (cluster_id, snapshot_index) = (file.info.cluster_id.clone(), file.info.index.0);
    let saved_at = output::utc(file.info.saved_at_ms);
    let restart = match flags.no_hold {
        true => Restart::RestoreWithoutQuarantine,
        false => Restart::Restore,
    };
    let (index, ca, quarantined) = offline::restore(file, &target, &keys, restart, &saved)
        .with_context(|| format!("cannot restore {}", flags.file.display()))?;
    eprintln!("warning: the snapshot is from {saved_at};\n{LOST_CHANGES}");
    if let Some(lack) = checked.lack {
        eprintln!(
            "warning: {lack}. Unless the masters' store or bucket still has them, their jobs wait \
             until they are submitted again"
        );
    }
    let (ca, advice) = describe_ca(ca);
    let dir = flags.data_dir.display();
    if matches!(flags.output, Format::Json) {
        output::print_one(&serde_json::json!({
            "cluster_id": cluster_id,
            "member_id": id,
            "epoch": epoch,
            "snapshot_index": snapshot_index,
            "index": index.0,
            "ca": ca,
            "hold": !flags.no_hold,
            "held": quarantined,
        }))?;
        return Ok(());
    }
    println!(
        "restored index {snapshot_index} of cluster {cluster_id} into {dir}: member {id}, epoch \
         {epoch}, continuing at index {index}"
    );
    println!("{advice}");
    for other in target.members.keys().filter(|other| **other != id) {
        println!("for member {other}: the same command with --id {other} --epoch {epoch}");
    }
    println!("start this master with --id {id}; old masters stop when they learn of it");
    if target.members.len() == 1 {
        println!("then add each further master with a token from `caprock token create --voter`");
    }
    println!("{}", describe_quarantine(quarantined, !flags.no_hold));
    Ok(())
}

/// Reads the keys of a snapshot file.
pub(super) fn keys(snapshot: &Path, flags: &KeyFlags) -> anyhow::Result<Keys> {
    let saved = match &flags.key_file {
        Some(path) => {
            ensure!(
                path.exists(),
                "--key-file: {} does not exist",
                path.display()
            );
            UnlockKey::load(path).context("--key-file")?
        }
        // With `--new-ca`, tolerate a damaged key file. An intact one is still needed to decrypt
        // the secrets.
        None if flags.new_ca => {
            UnlockKey::load(&restore::key_file_of(snapshot)).unwrap_or_default()
        }
        None => UnlockKey::load(&restore::key_file_of(snapshot))?,
    };
    let external = flags.unlock_key_file.as_deref().map(UnlockKey::from_file);
    Ok(Keys {
        saved,
        external: external.transpose().context("--unlock-key-file")?,
        new_ca: flags.new_ca,
        without_secrets: flags.without_secrets,
    })
}

/// Returns the value for JSON output and the line for text output.
pub(super) fn describe_ca(ca: Ca) -> (&'static str, &'static str) {
    match ca {
        Ca::Absent => ("absent", "the snapshot has no CA"),
        Ca::Restored => (
            "restored",
            "restored the CA: the certificates that it has issued stay valid",
        ),
        Ca::RestoredWithExternalKey => (
            "restored",
            "restored the CA: start every master with the same --unlock-key-file",
        ),
        Ca::Replaced => (
            "new",
            "created a new CA: log in with `caprock login --data-dir`, and restart agents and \
             gateways that had a certificate with a new join token",
        ),
        Ca::Locked => (
            "locked",
            "the CA's key is missing: start the masters with --open for 127.0.0.1 and their own \
             addresses, then run `caprock cert rotate-ca` and `caprock cluster close` on the \
             leader",
        ),
    }
}
