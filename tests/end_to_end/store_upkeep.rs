//! What operators do with the store: backups, the removal of masters, and a bucket.

mod backups;
mod bucket;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use caprock_model::tree::Digest;
use caprock_tests::{Cluster, eventually, wire};

use crate::command::{failure, output};
use crate::quorum_faults::{shows, succeeds};

/// The size of a project. It has several chunks, and dwarfs manifests and logs.
const PROJECT_BYTES: u64 = 3 << 20;

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.dir.path().join(name).display().to_string()
}

fn store_of(cluster: &Cluster, place: usize) -> PathBuf {
    (cluster.dir.path()).join(format!("master-{}/store", place + 1))
}

/// Returns the size of the files below a directory.
fn size_of(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else {
        return path.metadata().map_or(0, |it| it.len());
    };
    entries.flatten().map(|entry| size_of(&entry.path())).sum()
}

/// Submits a job with a project of its own. It succeeds only if the project arrives intact.
async fn submit(cluster: &Cluster, name: &str) -> Result<()> {
    let project = cluster.dir.path().join(name);
    fs::create_dir_all(&project)?;
    let block = |index: u64| Digest::of(format!("{name}{}", index / 8).as_bytes()).0;
    let data = Vec::from_iter((0..PROJECT_BYTES / 32).flat_map(block));
    fs::write(project.join("data"), &data)?;
    let job = serde_json::json!({
        "name": name, "workspace": project, "results": ["out"],
        "command": format!("sha256sum data | grep {} && echo {name} > out", Digest::of(&data)),
    });
    let file = path(cluster, "job.json");
    fs::write(&file, job.to_string())?;
    succeeds(cluster, &format!("job submit {file}")).await;
    Ok(())
}

/// Waits until every master has files of exactly this many projects.
async fn disks_hold(cluster: &Cluster, projects: u64) {
    eventually("the chunks on the masters' disks", async || {
        for place in 0..cluster.masters.len() {
            let size = size_of(&store_of(cluster, place));
            ensure!(size / PROJECT_BYTES == projects, "{place} has {size}");
            ensure!(size % PROJECT_BYTES < 100_000, "{place} has {size}");
        }
        Ok(())
    })
    .await;
}

/// Replaces the log of the only master with a snapshot. Its store stays, unless the caller has
/// deleted it.
async fn restore(cluster: &mut Cluster, file: &str) -> Result<()> {
    let (data, listen) = (path(cluster, "master-1"), cluster.masters[0].address());
    for entry in fs::read_dir(&data)? {
        let entry = entry?.path();
        if !entry.is_dir() {
            fs::remove_file(entry)?;
        } else if !entry.ends_with("store") {
            fs::remove_dir_all(entry)?;
        }
    }
    let target = ["--data-dir", &data, "--listen", &listen];
    output(&[&["snapshot", "restore", file], &target[..]].concat()).await?;
    cluster.masters[0].start_again()
}

#[tokio::test]
async fn master_with_the_last_copy_is_removed_only_after_the_others_have_fetched_it() -> Result<()>
{
    let mut cluster = Cluster::start(3, 0).await?;
    submit(&cluster, "train").await?;
    disks_hold(&cluster, 1).await;
    cluster.kill_masters(0..3);
    for place in 0..2 {
        fs::remove_dir_all(store_of(&cluster, place))?;
        cluster.masters[place].start_again()?;
    }
    shows(&cluster, "status", "too few masters hold 1 workspace").await;
    let leader = cluster.masters[cluster.leader().await].address();
    assert!(wire::metric(&leader, "caprock/store/missing_chunks").await? > 0.0);
    let refusal = failure(&["quorum", "remove", "3", "--yes", "--masters", &leader]).await?;
    assert!(refusal.contains("last copy"), "{refusal}");

    cluster.masters[2].start_again()?;
    succeeds(&cluster, "quorum remove 3 --yes").await;
    cluster.masters[2].kill();
    cluster.start_agent(&[])?;
    shows(&cluster, "job status train", "succeeded").await;
    Ok(())
}

#[tokio::test]
async fn removal_is_judged_by_the_files_that_exist_now() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    submit(&cluster, "train").await?;
    disks_hold(&cluster, 1).await;
    for place in 0..2 {
        fs::remove_dir_all(store_of(&cluster, place))?;
    }
    succeeds(&cluster, "quorum remove 3 --yes").await;
    cluster.masters[2].kill();
    for place in 0..2 {
        assert!(size_of(&store_of(&cluster, place)) > PROJECT_BYTES);
    }
    Ok(())
}
