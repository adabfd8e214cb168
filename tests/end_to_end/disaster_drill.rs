//! All master disks of a cluster are lost while a service runs. The tests execute
//! the commands in docs/operating/backup.md and docs/reference/recovery.md, so the pages cannot
//! drift from the product. tests/site follows the runbooks for the package.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use caprock_tests::eventually;
use serde_json::Value;

use crate::site::Site;

const MANUAL: &str = concat!(
    include_str!("../../docs/operating/backup.md"),
    include_str!("../../docs/reference/recovery.md")
);
const RESTORE: &str = "m4$ caprock snapshot restore /backup/nightly --data-dir \
                       /var/lib/caprock/master";

/// Runs every command between this heading and the next one.
async fn follow(site: &mut Site, heading: &str) -> Result<()> {
    let text = MANUAL.replace("\\\n", "");
    let (_, section) = text
        .split_once(&format!("# {heading}\n"))
        .context("no such heading")?;
    let section = section.lines().take_while(|line| !line.starts_with('#'));
    let commands: Vec<_> = section.filter(|line| line.contains("$ caprock ")).collect();
    ensure!(!commands.is_empty(), "no commands under '{heading}'");
    for command in commands {
        site.run(command.trim()).await?;
    }
    Ok(())
}

async fn running_task(site: &Site, n: usize) -> Value {
    let line = format!("m{n}$ caprock tasks --masters 10.0.0.{n}:5050");
    let running = site.rows(&line, 1, |task| task["state"] == "TASK_RUNNING");
    running.await[0]["id"].clone()
}

/// Starts a cluster with a service, saves a snapshot, and returns the service's task id.
async fn prepare(site: &mut Site, masters: usize) -> Result<Value> {
    site.start_masters(masters, "").await?;
    site.agent_token(1).await?;
    site.start_agent(1, 1).await?;
    site.run(
        "m1$ caprock job submit --masters 10.0.0.1:5050 --name web --service --user $(id -un) \
         --command 'echo $$ >> /etc/caprock/pids; exec sleep 600'",
    )
    .await?;
    let task = running_task(site, 1).await;
    eventually("the service's pid", async || site.path("pids").metadata()).await;
    follow(site, "Save a snapshot").await?;
    let rename = "m1$ cd /backup && mv *.snapshot nightly && mv *.snapshot.key nightly.key";
    site.attempt(rename).await?;
    // The example has to work every night, beside the files of the previous ones.
    follow(site, "Save a snapshot").await?;
    follow(site, "Save a snapshot").await?;
    for file in ["backup/nightly", "backup/nightly.key"] {
        let mode = site.path(file).metadata()?.permissions().mode();
        ensure!(mode & 0o777 == 0o600, "{file} has mode {mode:o}");
    }
    Ok(task)
}

fn lose_masters(site: &mut Site, masters: usize) -> Result<()> {
    for n in 1..=masters {
        site.kill(&format!("m{n}"))?;
        std::fs::remove_dir_all(site.path(&format!("m{n}")))?;
    }
    Ok(())
}

async fn check_service_survived(site: &mut Site, task: &Value) -> Result<()> {
    assert_eq!(&running_task(site, 4).await, task);
    site.run(
        "m4$ caprock job submit --masters 10.0.0.4:5050 --name after --user $(id -un) \
              --command true",
    )
    .await?;
    site.run("m4$ caprock job wait after --deadline 60secs --masters 10.0.0.4:5050")
        .await?;
    let pids = std::fs::read_to_string(site.path("pids"))?;
    ensure!(
        pids.lines().count() == 1,
        "the service was restarted: {pids}"
    );
    ensure!(
        Path::new("/proc").join(pids.trim()).exists(),
        "the service's process is gone"
    );
    Ok(())
}

#[tokio::test]
async fn a_secure_cluster_is_restored_on_new_addresses_and_keeps_its_processes() -> Result<()> {
    let mut site = Site::new()?;
    let task = prepare(&mut site, 3).await?;
    // The snapshot has no record of this agent or its certificate.
    site.agent_token(2).await?;
    site.start_agent(2, 1).await?;
    site.active_agents(1, 2).await;
    lose_masters(&mut site, 3)?;

    follow(&mut site, "Restore without the package").await?;
    site.start_agent(2, 4).await?;
    site.active_agents(4, 2).await;
    check_service_survived(&mut site, &task).await?;
    let members = "m4$ caprock quorum status --masters 10.0.0.4:5050,10.0.0.5:5050,10.0.0.6:5050";
    site.rows(members, 2, |member| member["role"] == "follower")
        .await;
    // The second agent's old and renewed certificates are recorded, so both can be revoked.
    let certificates = "m4$ caprock cert list --masters 10.0.0.4:5050";
    site.rows(certificates, 3, |it| it["role"] == "agent").await;
    Ok(())
}

#[tokio::test]
async fn agent_follows_a_restore_that_takes_over_without_new_flags() -> Result<()> {
    let mut site = Site::new()?;
    let task = prepare(&mut site, 1).await?;
    lose_masters(&mut site, 1)?;
    let restore = format!("{RESTORE} --id 4 --listen 10.0.0.4:5050 --take-over");
    for command in [
        restore.as_str(),
        "m4$ caprock master --id 4 --listen 10.0.0.4:5050 --data-dir /var/lib/caprock/master",
        "m4$ caprock login --data-dir /var/lib/caprock/master --name admin --masters 10.0.0.4:5050",
    ] {
        site.run(command).await?;
    }
    site.active_agents(4, 1).await;
    check_service_survived(&mut site, &task).await
}

#[tokio::test]
async fn a_restore_without_the_key_is_refused_until_a_new_ca_is_requested() -> Result<()> {
    let mut site = Site::new()?;
    let task = prepare(&mut site, 1).await?;
    lose_masters(&mut site, 1)?;
    std::fs::remove_file(site.path("backup/nightly.key"))?;
    std::fs::write(
        site.path("backup/other.key"),
        format!("{}\n", "ab".repeat(32)),
    )?;
    for (flags, expected) in [
        ("--listen 10.0.0.4:5050", "its key is missing"),
        (
            "--listen 10.0.0.4:5050 --key-file /backup/other.key",
            "does not open",
        ),
        (
            "--listen 10.0.0.4:5050 --key-file /backup/nightly",
            "is damaged",
        ),
        (
            "--quorum 1=10.0.0.4:5050,2=10.0.0.5:5050 --new-ca",
            "single member",
        ),
    ] {
        site.refused(&format!("{RESTORE} {flags}"), expected)
            .await?;
        ensure!(!site.path("m4").exists(), "{flags} has written files");
    }

    follow(&mut site, "Restore without the key").await?;
    site.active_agents(4, 1).await;
    check_service_survived(&mut site, &task).await
}

#[tokio::test]
async fn external_unlock_key_is_required_and_never_copied() -> Result<()> {
    let mut site = Site::new()?;
    std::fs::write(site.path("unlock"), "s".repeat(40))?;
    let key = "--unlock-key-file /etc/caprock/unlock";
    site.start_masters(1, key).await?;
    let save = "m1$ caprock snapshot save /backup/nightly --masters 10.0.0.1:5050 2>&1";
    ensure!(site.run(save).await?.contains("Keep a copy"));
    ensure!(!site.path("backup/nightly.key").exists());
    lose_masters(&mut site, 1)?;

    let restore = format!("{RESTORE} --listen 10.0.0.4:5050");
    site.refused(&restore, "--unlock-key-file").await?;
    site.attempt(&format!("{restore} {key}")).await?;
    site.run(&format!(
        "m4$ caprock master --id 1 --listen 10.0.0.4:5050 --data-dir /var/lib/caprock/master \
         {key}"
    ))
    .await?;
    site.log_in(4).await?;
    ensure!(!site.path("m4/master/tls/unlock.key").exists());
    Ok(())
}
