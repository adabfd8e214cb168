//! The settings of a cluster survive failovers, joins and restores, and flags remain their input.

use anyhow::{Result, ensure};
use caprock_local_cluster::{Signal, loopback};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::process::launcher;
use caprock_tests::{Cluster, Process};

use crate::command::run;
use crate::quorum_faults::{shows, succeeds};
use crate::secure_cluster::SecureCluster;

async fn restart(master: &mut Process, add: &[&str], remove: &str) -> Result<()> {
    master.stop().await;
    (master.spec.arguments).retain(|it| it.split('=').next() != Some(remove));
    for flag in add {
        master.set_flag(flag);
    }
    master.start_again()?;
    Ok(())
}

async fn refusal(cluster: &Cluster, line: &str) -> Result<String> {
    let masters = format!("--masters={}", cluster.addresses());
    let ended = run(&Vec::from_iter(line.split(' ').chain([masters.as_str()]))).await?;
    ensure!(!ended.success, "`{line}` succeeded: {}", ended.stdout);
    Ok(ended.stderr)
}

#[tokio::test]
async fn changed_flag_of_one_master_applies_to_all_until_it_is_removed() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    let show = "caprock settings show root-submissions";
    let as_root = "caprock job submit --command true --user root";
    let plaintext = "caprock settings set plaintext-mesos-agents 10.0.0.0/8";
    cluster
        .fails(plaintext, "needs --authenticate-agents")
        .await?;
    let both = format!("caprock settings set authenticate-agents true && {plaintext}");
    cluster.output(&both).await?;
    let flags = ["--root-submissions=false", "--authenticate-agents=false"];
    restart(&mut cluster.masters[2], &flags, "").await?;
    cluster.until(show, "false").await;
    let conflicting = "caprock settings show authenticate-agents";
    cluster.prints(conflicting, "true").await?;
    let events = "caprock cluster events --kind setting -o json";
    cluster.until(events, "on member 3 has no effect").await;
    for id in [1, 2] {
        let transfer = format!("caprock quorum transfer-leader --to {id}");
        cluster.until(&transfer, "").await;
        cluster.fails(as_root, "root").await?;
    }
    let audit = "caprock cluster audit --what setting -o json";
    let record = "set root-submissions to false, by the flags of member 3";
    cluster.prints(audit, record).await?;

    restart(&mut cluster.masters[2], &[], "--root-submissions").await?;
    cluster.until(show, "true").await;
    cluster.output(as_root).await?;
    Ok(())
}

#[tokio::test]
async fn command_outlasts_an_unchanged_file_and_yields_to_a_changed_one() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    let file = cluster.path("limits.json");
    let limits = |qps: u32| format!(r#"{{"aggregate_default_qps": {qps}}}"#);
    let show = "caprock settings show rate-limits";
    std::fs::write(&file, limits(101))?;
    let flag = format!("--rate-limits={}", file.display());
    restart(&mut cluster.masters[0], &[&flag], "").await?;
    cluster.until(show, "101").await;

    let set = format!("caprock settings set rate-limits '{}'", limits(102));
    cluster.prints(&set, "member 1").await?;
    // The second flag shows that the restarted master has submitted its flags.
    restart(&mut cluster.masters[0], &["--cluster=restarted"], "").await?;
    cluster.until("caprock settings show", "restarted").await;
    cluster.prints(show, "102").await?;

    std::fs::write(&file, limits(103))?;
    cluster.masters[0].signal(Signal::HUP);
    cluster.until(show, "103").await;
    Ok(())
}

#[tokio::test]
async fn passwords_are_encrypted_and_survive_a_rotation_and_a_restore() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    let script = "echo 'ann sesame' | caprock settings set credentials - && \
                  echo sesame > ann.secret && \
                  caprock settings set root-submissions false && caprock cert rotate-ca";
    cluster.output(script).await?;
    cluster.until("caprock whoami $ANN", "ann").await;
    let shown = "mkdir shown && caprock snapshot save shown/backup && \
                 caprock settings show -o json > shown/settings && \
                 caprock cluster audit -o json > shown/audit && \
                 ! grep -rl sesame shown master-? *.log";
    cluster.output(shown).await?;
    cluster.prints("caprock secret list", "no secrets").await?;
    for master in &mut cluster.masters {
        master.kill();
    }

    let restore = "caprock snapshot restore shown/backup --take-over --listen $SPARE --data-dir";
    cluster.output(&format!("{restore} restored")).await?;
    let address = cluster.output("printf %s $SPARE").await?;
    let port = address.rsplit(':').next().unwrap_or_default().parse()?;
    let arguments = vec![
        "master".to_owned(),
        "--tls=require".to_owned(),
        format!("--listen={address}"),
        format!("--data-dir={}", cluster.path("restored").display()),
    ];
    let master = Process::start(cluster.dir.path(), "restored", port, arguments)?;
    cluster.masters.push(master);
    let show = "caprock settings show root-submissions --masters $SPARE --principal ann \
                --secret-file ann.secret --identity none --ca-file restored/tls/authorities.pem";
    cluster.until(show, "false").await;

    let without_key = format!("rm shown/backup.key && {restore} other --new-ca");
    cluster.fails(&without_key, "setting 'credentials'").await?;
    let accepted = format!("{restore} other --new-ca --without-secrets");
    cluster.output(&accepted).await?;
    Ok(())
}

#[tokio::test]
async fn only_administrators_see_and_change_settings() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    let demote = "caprock settings set administrators admin";
    cluster.output(demote).await?;
    for command in ["show", "set administrators ann"] {
        let script = format!("caprock settings {command} $ANN");
        cluster.fails(&script, "ann").await?;
    }
    let audit = "caprock cluster audit --what setting --who admin -o json";
    cluster.prints(audit, "set administrators to admin").await
}

#[tokio::test]
async fn opening_cannot_set_the_backup_command() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    succeeds(&cluster, "settings set snapshot-retain 5").await;
    let refused = refusal(&cluster, "settings set agent-ping-timeout 1ms").await?;
    ensure!(refused.contains("1s to 15m"), "{refused}");
    let refused = refusal(&cluster, "settings set snapshot-command true").await?;
    ensure!(refused.contains("An opening cannot"), "{refused}");
    Ok(())
}

#[tokio::test]
async fn event_names_the_flags_that_lose_when_the_first_masters_disagree() -> Result<()> {
    let (dir, ports) = (test_dir()?, free_ports(3)?);
    let addresses = Vec::from_iter(ports.iter().copied().map(loopback));
    let specs = launcher(dir.path()).masters(&addresses, &addresses);
    let flags = ["--cluster=one", "--cluster=two", "--offer-timeout=77secs"];
    let masters = specs.into_iter().zip(flags).zip(ports);
    let masters = masters.map(|((spec, flag), port)| Process::launch(spec.args([flag]), port));
    let cluster = Cluster {
        agents: Vec::new(),
        masters: masters.collect::<Result<_>>()?,
        dir,
    };
    cluster.leader().await;
    shows(
        &cluster,
        "events --kind setting -o json",
        "--cluster of member",
    )
    .await;
    shows(&cluster, "settings show offer-timeout", "77secs").await;
    Ok(())
}
