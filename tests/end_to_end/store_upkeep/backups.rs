//! Workspaces in backups, and what a restore does without them.

use super::*;

/// Returns a cluster without agents, and a snapshot in which the job `train` waits.
async fn saved() -> Result<(Cluster, String)> {
    let cluster = Cluster::start(1, 0).await?;
    submit(&cluster, "train").await?;
    let file = path(&cluster, "nightly");
    succeeds(&cluster, &format!("snapshot save {file}")).await;
    Ok((cluster, file))
}

async fn runs_after_the_restore(cluster: &mut Cluster) -> Result<()> {
    cluster.start_agent(&[])?;
    succeeds(cluster, "restore resolve --all --yes").await;
    shows(cluster, "job status train", "succeeded").await;
    Ok(())
}

#[tokio::test]
async fn workspace_is_saved_rehearsed_and_restored() -> Result<()> {
    let (mut cluster, file) = saved().await?;
    let rehearse = ["snapshot", "rehearse", &file];
    assert!(output(&rehearse).await?.contains("verified"));
    let beside = format!("{file}.workspaces");
    let intact = fs::read(&beside)?;
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 1;
    fs::write(&beside, damaged)?;
    assert!(failure(&rehearse).await?.contains("lacks 1 of 1"));
    fs::write(&beside, intact)?;

    cluster.masters[0].kill();
    fs::remove_dir_all(store_of(&cluster, 0))?;
    restore(&mut cluster, &file).await?;
    disks_hold(&cluster, 1).await;
    runs_after_the_restore(&mut cluster).await
}

#[tokio::test]
async fn store_that_has_outlived_the_log_serves_the_restored_jobs() -> Result<()> {
    let (mut cluster, file) = saved().await?;
    fs::remove_file(format!("{file}.workspaces"))?;
    cluster.masters[0].kill();
    restore(&mut cluster, &file).await?;
    runs_after_the_restore(&mut cluster).await
}

#[tokio::test]
async fn job_waits_for_its_lost_workspace_and_a_lost_result_raises_no_alarm() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    submit(&cluster, "early").await?;
    succeeds(&cluster, "job wait early").await;
    let state = cluster.state().await?.get_state.unwrap_or_default();
    let agents = state.get_agents.unwrap_or_default().agents;
    let agent = agents[0].agent_info.id.clone().unwrap_or_default().value;
    succeeds(&cluster, &format!("agent deactivate {agent}")).await;
    submit(&cluster, "train").await?;
    let (file, aside) = (path(&cluster, "nightly"), path(&cluster, "aside"));
    let save = format!("snapshot save {file} --workspaces-file {aside}");
    succeeds(&cluster, &save).await;

    cluster.masters[0].kill();
    fs::remove_dir_all(store_of(&cluster, 0))?;
    restore(&mut cluster, &file).await?;
    shows(&cluster, "status -o json", "workspaces_lost").await;
    succeeds(&cluster, &format!("agent reactivate {agent}")).await;
    succeeds(&cluster, "restore resolve --all --yes").await;
    shows(&cluster, "job status train", "its workspace is lost").await;
    shows(&cluster, "job status early -o json", "\"lost\": true").await;

    let import = cluster.dir.path().join("master-1/import");
    fs::create_dir(&import)?;
    fs::rename(aside, import.join("nightly.workspaces"))?;
    shows(&cluster, "job status train", "succeeded").await;
    let status = succeeds(&cluster, "status -o json").await;
    assert!(status.contains("results_lost"), "{status}");
    Ok(())
}

#[tokio::test]
async fn scheduled_backups_share_their_chunks_and_count_towards_the_limit() -> Result<()> {
    let outside = caprock_tests::cluster::test_dir()?;
    let command = format!("cp \"$SNAPSHOT_FILE\" {}", outside.path().display());
    let command = format!("--snapshot-command={command}");
    let flags = ["--snapshot-interval=1secs", "--snapshot-retain=2", &command];
    let cluster = Cluster::start_with(1, 0, &flags).await?;
    submit(&cluster, "train").await?;
    let copied = |ending: &str| {
        let entries = fs::read_dir(outside.path()).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.path().display().to_string());
        let mut names = Vec::from_iter(names.filter(|name| name.ends_with(ending)));
        names.sort();
        names
    };
    let fourth = eventually("five backups with workspaces", async || {
        let files = copied(".workspaces");
        ensure!(files.len() >= 5, "{files:?}");
        Ok(files[3].trim_end_matches(".workspaces").to_owned())
    })
    .await;
    let local = cluster.dir.path().join("master-1/backups");
    for dir in [outside.path(), &local] {
        assert_eq!(size_of(dir) / PROJECT_BYTES, 1, "{}", dir.display());
    }
    let rehearsed = output(&["snapshot", "rehearse", &fourth]).await?;
    assert!(rehearsed.contains("verified"), "{rehearsed}");
    let master = cluster.masters[0].address();
    let used = wire::metric(&master, "caprock/store/size_bytes").await?;
    assert_eq!(used as u64 / PROJECT_BYTES, 2);

    // The second project fits into the store, but not into a backup as well.
    succeeds(&cluster, "settings set max-store-size 10MB").await;
    submit(&cluster, "second").await?;
    shows(&cluster, "status -o json", "backups_incomplete").await;
    assert_eq!(size_of(&local) / PROJECT_BYTES, 1);
    for job in ["train", "second"] {
        succeeds(&cluster, &format!("job cancel {job}")).await;
    }
    eventually("the deletion of the backups' chunks", async || {
        ensure!(size_of(&local) < PROJECT_BYTES);
        Ok(())
    })
    .await;
    Ok(())
}
