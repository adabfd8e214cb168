//! Running masters follow a changed setting of the cluster, without a restart.

use anyhow::Result;
use caprock_tests::{Cluster, eventually};

use crate::discovery::dig;
use crate::quorum_faults::{shows, succeeds};
use crate::secure_cluster::SecureCluster;

#[tokio::test]
async fn job_runner_follows_its_settings() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    let submit = "caprock job submit --command true";
    cluster.output(&format!("{submit} --user root")).await?;
    for (setting, job, refusal) in [
        ("root-submissions false", "--user root", "root"),
        ("max-queued-jobs 1", "--user nobody", "--max-queued-jobs"),
        ("job-runner false", "--user nobody", "is disabled"),
    ] {
        let set = format!("caprock settings set {setting}");
        cluster.output(&set).await?;
        cluster.fails(&format!("{submit} {job}"), refusal).await?;
    }
    for name in ["root-submissions", "max-queued-jobs", "job-runner"] {
        let unset = format!("caprock settings unset {name}");
        cluster.output(&unset).await?;
    }
    cluster.output(&format!("{submit} --user root")).await?;
    Ok(())
}

#[tokio::test]
async fn every_master_gets_a_certificate_with_a_new_name() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    let set = "caprock settings set tls-extra-names lb.example";
    cluster.output(set).await?;
    for master in &cluster.masters {
        let script = format!(
            "curl -sS --noproxy '*' --cacert master-1/tls/authorities.pem --connect-to ::{} \
             https://lb.example/health",
            master.address()
        );
        cluster.until(&script, "").await;
    }
    Ok(())
}

#[tokio::test]
async fn dns_starts_once_its_port_is_free_and_follows_its_settings() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let taken = std::net::TcpListener::bind("0.0.0.0:0")?;
    let port = taken.local_addr()?.port();
    succeeds(&cluster, &format!("settings set dns-listen 0.0.0.0:{port}")).await;
    shows(&cluster, "status -o json", "dns_unavailable").await;
    drop(taken);
    dig(port, "leader.caprock +short", "127.0.0.1").await;

    succeeds(&cluster, "settings set dns-domains other.example").await;
    dig(port, "leader.other.example +short", "127.0.0.1").await;
    dig(port, "leader.caprock", "status: REFUSED").await;

    succeeds(&cluster, "settings unset dns-listen").await;
    let bind = async || std::net::TcpListener::bind(("0.0.0.0", port));
    eventually("the closed port", bind).await;
    Ok(())
}

#[tokio::test]
async fn setting_outlasts_its_flag_with_a_warning_until_the_tasks_have_finished() -> Result<()> {
    let flag = "--tls-extra-names=lb.example";
    let mut cluster = Cluster::start_with(1, 1, &[flag]).await?;
    succeeds(&cluster, "job submit --name idle --command sleep${IFS}999").await;
    shows(&cluster, "task list", "TASK_RUNNING").await;
    let master = &mut cluster.masters[0];
    master.stop().await;
    master.spec.arguments.retain(|it| it != flag);
    master.start_again()?;
    shows(&cluster, "status -o json", "setting_kept").await;
    shows(&cluster, "settings show tls-extra-names", "lb.example").await;
    succeeds(&cluster, "job cancel idle").await;
    shows(
        &cluster,
        "settings show tls-extra-names -o json",
        "\"default\"",
    )
    .await;
    Ok(())
}

#[tokio::test]
async fn new_team_runs_jobs_after_root_submissions_has_changed() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["a"], &[]).await?;
    let run = "caprock job submit --command true --user nobody --wait";
    for command in [
        run,
        "caprock settings set root-submissions false",
        "caprock team create blog --users nobody",
        &format!("{run} --team blog"),
    ] {
        cluster.output(command).await?;
    }
    Ok(())
}
