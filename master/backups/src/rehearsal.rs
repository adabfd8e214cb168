//! Rehearses a restore: restores a snapshot into a temporary directory, starts a cluster of one
//! master on it, and reports what that cluster contains.
//!
//! The master has only its log. It opens no port, knows no other master and asks no agent, so it
//! cannot reach the cluster from which the snapshot was taken. No key is written to disk, so even a
//! rehearsal that is killed leaves none behind.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use caprock_job_runner::Jobs;
use caprock_jobs::view::quarantine::Restart;
use caprock_master_keys::pki::restore::{Ca, Keys};
use caprock_master_keys::secrets;
use caprock_model::{Millis, team};
use caprock_raft_store::{Options, Store};
use caprock_registry::Registry;
use serde::Serialize;

use crate::offline::{self, NewEpoch, Purpose, RestoreTarget, SnapshotFile};

/// The master's address, in a domain that is reserved so that it never resolves.
const ADDRESS: &str = "rehearsal.invalid:5050";
/// How long the master may take to elect itself once it has read its directory.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// One thing that the restored cluster contains.
#[derive(Debug, Serialize)]
pub struct Item {
    /// `agent`, `framework`, `job`, `secret`, `team`, `volume` or `workspace`.
    pub kind: &'static str,
    pub name: String,
    pub detail: String,
}

/// What a rehearsal has found.
#[derive(Debug)]
pub struct Report {
    pub ca: Ca,
    pub items: Vec<Item>,
    /// The number of secrets that the keys do not decrypt.
    pub unreadable_secrets: usize,
}

/// Rehearses in `data_dir`, which must be empty. The caller deletes it.
///
/// # Errors
/// Fails where a real restore, or the first start after it, would fail.
pub async fn rehearse(
    mut file: SnapshotFile,
    keys: &Keys,
    data_dir: &Path,
) -> anyhow::Result<Report> {
    // A restored master would tell these members of its epoch.
    file.info.members.clear();
    let saved_at = Millis(file.info.saved_at_ms);
    let target = RestoreTarget {
        data_dir: data_dir.to_owned(),
        member_id: 1,
        members: BTreeMap::from([(1, ADDRESS.to_owned())]),
        epoch: NewEpoch::numbered(file.info.epoch + 1),
    };
    let (_, ca, _) =
        offline::create_directory(file, &target, keys, Restart::Restore, Purpose::Rehearsal)?;
    let registry = Box::pin(start(target)).await?;
    let mut items = describe(&registry, saved_at)?;
    let mut unreadable_secrets = 0;
    for (name, is_readable) in secrets::restore::try_to_decrypt(&registry, keys) {
        unreadable_secrets += usize::from(!is_readable);
        let detail = match is_readable {
            true => "decrypted",
            false => "cannot be decrypted",
        };
        items.push(item("secret", name, detail.to_owned()));
    }
    items.sort_by_key(|it| it.kind);
    Ok(Report {
        ca,
        items,
        unreadable_secrets,
    })
}

/// Starts the restored master, and returns its state once it leads.
async fn start(target: RestoreTarget) -> anyhow::Result<Arc<Registry>> {
    let (machine, published) = offline::machine();
    let options = Options {
        member_id: target.member_id,
        address: ADDRESS.to_owned(),
        data_dir: target.data_dir,
        revision: caprock_registry::REVISION,
        oldest_revision: caprock_registry::OLDEST_REVISION,
        ..Options::default()
    };
    let store = Store::open(options, machine).await?;
    let mut leadership = store.leadership();
    let outcome = tokio::select! {
        led = leadership.wait_for(|now| now.own().is_some()) => led.map(drop).map_err(Into::into),
        failure = store.failed() => Err(anyhow!(failure)),
        () = tokio::time::sleep(ELECTION_TIMEOUT) => Err(anyhow!("it did not become the leader")),
    };
    store.shutdown().await;
    outcome.context("the restored master does not start")?;
    Ok(published.registry_to_keep())
}

fn item(kind: &'static str, name: String, detail: String) -> Item {
    Item { kind, name, detail }
}

fn describe(registry: &Registry, now: Millis) -> anyhow::Result<Vec<Item>> {
    let mut items = Vec::new();
    for agent in registry.agents() {
        let host = &agent.info.hostname;
        let detail = format!("{}, tasks: {}", agent.address, agent.tasks.size());
        items.push(item("agent", host.clone(), detail));
        for volume in &agent.total {
            let id = volume.persistence_id().map(str::to_owned);
            items.extend(id.map(|id| item("volume", id, format!("on {host}"))));
        }
    }
    for framework in registry.frameworks() {
        let name = framework.info.name.clone();
        items.push(item("framework", name, framework.id.to_string()));
    }
    for team in registry.teams().iter() {
        let detail = format!("members: {}", team.members.len());
        items.push(item("team", team.name.clone(), detail));
    }
    let records = registry.job_records().map(|(key, value)| (key, &value[..]));
    for job in Jobs::restore(now, records)?.list(false) {
        let name = team::qualify(&job.name, job.team.as_deref());
        items.push(item("job", name, format!("{}, ID {}", job.kind, job.id)));
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use caprock_pki::UnlockKey;

    use super::*;
    use caprock_master_keys::pki::restore::key_file_of;

    #[tokio::test]
    async fn keys_are_checked_but_not_written() {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures");
        let path = fixtures.join("b59d11f/secure.snapshot");
        let keys = Keys {
            saved: UnlockKey::load(&key_file_of(&path)).unwrap(),
            ..Keys::default()
        };
        let (file, dir) = (
            SnapshotFile::read(&path).unwrap(),
            tempfile::tempdir().unwrap(),
        );
        let report = Box::pin(rehearse(file, &keys, dir.path())).await.unwrap();
        assert_eq!((report.ca, report.unreadable_secrets), (Ca::Restored, 0));
        for name in ["secrets.key", "tls"] {
            assert!(!dir.path().join(name).exists(), "{name}");
        }
    }
}
