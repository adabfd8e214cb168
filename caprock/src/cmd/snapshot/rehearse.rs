//! `caprock snapshot rehearse`: tries a restore on a throwaway master, and reports its contents.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, anyhow, bail};
use caprock_master::offline::SnapshotFile;
use caprock_master::pki::restore::Keys;
use caprock_master::rehearsal::{self, Item, Report};
use caprock_master::workspaces::{Catalog, file_of};

use super::restore::{describe_ca, keys};
use super::workspaces;
use crate::block_on;
use crate::cli::RehearseFlags;
use crate::output::{self, Format, Row};
use crate::stop::{hangup_signal, stop_signal};

impl Row for Item {
    const TITLES: &'static [&'static str] = &["KIND", "NAME", "DETAIL"];

    fn cells(&self) -> Vec<String> {
        vec![self.kind.to_owned(), self.name.clone(), self.detail.clone()]
    }
}

/// Rehearses in a private directory, and deletes it even if a signal arrives.
async fn rehearse_and_clean_up(
    file: SnapshotFile,
    keys: &Keys,
    path: &Path,
) -> anyhow::Result<Report> {
    let (stop, hangup) = (stop_signal()?, hangup_signal()?);
    let scratch = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir();
    let scratch = scratch.context("cannot create a temporary directory; set TMPDIR")?;
    // The master must have closed its files before they are deleted, so a signal waits for it.
    let report = Box::pin(rehearsal::rehearse(file, keys, scratch.path())).await;
    scratch
        .close()
        .context("cannot delete the temporary directory, which holds the cluster's state")?;
    tokio::select! {
        biased;
        () = stop => {}
        () = hangup => {}
        () = std::future::ready(()) => {
            return report.with_context(|| format!("a restore of {} would fail", path.display()));
        }
    }
    Err(anyhow!("the rehearsal was interrupted"))
}

pub fn run(flags: &RehearseFlags) -> anyhow::Result<()> {
    let file = SnapshotFile::read(&flags.file)?;
    let keys = keys(&flags.file, &flags.keys)?;
    let (cluster_id, saved_at) = (
        file.info.cluster_id.clone(),
        output::utc(file.info.saved_at_ms),
    );
    let checked = workspaces::check(&file, &Catalog::open(&file_of(&flags.file)));
    let checked =
        checked.with_context(|| format!("a restore of {} would fail", flags.file.display()))?;
    let mut report = block_on(Box::pin(rehearse_and_clean_up(file, &keys, &flags.file)))??;
    if let Some(lack) = checked.lack {
        bail!(
            "{lack}. The snapshot can be restored, but their jobs would have to be submitted again"
        );
    }
    report.items.extend(checked.items);
    let (ca, _) = describe_ca(report.ca);
    if flags.output == Format::Json {
        return output::print_one(&serde_json::json!({
            "cluster_id": cluster_id,
            "saved_at": saved_at,
            "ca": ca,
            "unreadable_secrets": report.unreadable_secrets,
            "contents": report.items,
        }));
    }
    output::print(Format::Table, &report.items, "agents, jobs or secrets")?;
    let summary = format!(
        "\nThe snapshot of {saved_at} can be restored: a master started from it and became the \
         leader.\nCA: {ca}. Secrets that cannot be decrypted: {}.\nThat master had no network and \
         is deleted; cluster {cluster_id} was not contacted.\n",
        report.unreadable_secrets
    );
    output::write_out(summary.as_bytes())
}
