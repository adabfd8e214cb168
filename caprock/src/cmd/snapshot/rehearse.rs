//! `caprock snapshot rehearse`: tries a restore on a throwaway master, and reports its contents.

use anyhow::Context;
use caprock_master::offline::SnapshotFile;
use caprock_master::rehearsal::{self, Item};

use super::restore::{describe_ca, keys};
use crate::block_on;
use crate::cli::RehearseFlags;
use crate::output::{self, Format, Row};

impl Row for Item {
    const TITLES: &'static [&'static str] = &["KIND", "NAME", "DETAIL"];

    fn cells(&self) -> Vec<String> {
        vec![self.kind.to_owned(), self.name.clone(), self.detail.clone()]
    }
}

pub fn run(flags: &RehearseFlags) -> anyhow::Result<()> {
    let (file, name) = (SnapshotFile::read(&flags.file)?, flags.file.display());
    let keys = keys(&flags.file, &flags.keys)?;
    let (cluster_id, saved_at) = (
        file.info.cluster_id.clone(),
        output::utc(file.info.saved_at_ms),
    );
    let scratch = tempfile::tempdir().context("cannot create a temporary directory; set TMPDIR")?;
    let report = block_on(Box::pin(rehearsal::rehearse(file, &keys, scratch.path())))?;
    let report = report.with_context(|| format!("a restore of {name} would fail"))?;
    scratch
        .close()
        .context("cannot delete the temporary directory, which holds the cluster's keys")?;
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
