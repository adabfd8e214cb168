//! What survives a backup and a change of keys: job IDs and secrets.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

use crate::command::output;
use crate::quorum_faults::{shows, succeeds};

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.dir.path().join(name).display().to_string()
}

/// Submits a job and returns its ID.
async fn submit(cluster: &Cluster, job: Value) -> Result<u64> {
    let file = path(cluster, "job.json");
    fs::write(&file, job.to_string())?;
    succeeds(cluster, &format!("job submit {file}")).await;
    let name = job["name"].as_str().context("no name")?;
    let status = succeeds(cluster, &format!("job status {name} -o json")).await;
    let status: Value = serde_json::from_str(&status)?;
    status["id"].as_u64().context("no ID")
}

/// Restarts the only master from a snapshot.
async fn restore(cluster: &mut Cluster, file: &str) -> Result<()> {
    let (data, master) = (path(cluster, "master-1"), &mut cluster.masters[0]);
    master.kill();
    fs::remove_dir_all(&data)?;
    let listen = master.address();
    output(&[
        "snapshot",
        "restore",
        file,
        "--data-dir",
        &data,
        "--listen",
        &listen,
    ])
    .await?;
    master.start_again()
}

async fn set_secret(cluster: &Cluster) -> Result<()> {
    let file = path(cluster, "value");
    fs::write(&file, "sesame")?;
    succeeds(cluster, &format!("secret set db --file {file}")).await;
    Ok(())
}

async fn secret_reaches_a_task(cluster: &Cluster) -> Result<()> {
    let job = json!({"name": "reader", "command": "test $DB = sesame", "secrets": {"DB": "db"}});
    submit(cluster, job).await?;
    shows(cluster, "job status reader", "succeeded").await;
    Ok(())
}

#[tokio::test]
async fn jobs_after_a_restore_get_new_ids_and_lost_ones_are_killed_on_request() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    submit(&cluster, json!({"name": "first", "command": "true"})).await?;
    succeeds(&cluster, "job wait first").await;
    let (file, pid) = (path(&cluster, "nightly"), path(&cluster, "pid"));
    succeeds(&cluster, &format!("snapshot save {file}")).await;
    let command = format!("echo $$ > {pid}.new; mv {pid}.new {pid}; exec sleep 900");
    let lost = submit(&cluster, json!({"name": "import", "command": command})).await?;
    let pid = eventually("the task", async || fs::read_to_string(&pid)).await;

    restore(&mut cluster, &file).await?;
    let again = submit(&cluster, json!({"name": "import", "command": "echo today"})).await?;
    assert!(again > lost);
    shows(&cluster, "job logs import", "today").await;
    let item = format!("tasks/{lost}");
    shows(&cluster, "restore status", &item).await;
    shows(&cluster, "restore status", "set again any secret").await;
    shows(&cluster, "status", "caprock restore status").await;
    ensure!(fs::exists(format!("/proc/{}", pid.trim()))?);
    for _ in 0..2 {
        succeeds(&cluster, &format!("restore resolve {item} --yes")).await;
    }
    shows(&cluster, "audit", &format!("released {item}")).await;
    shows(&cluster, "restore status", "nothing is held").await;
    eventually("the end of the lost task", async || {
        ensure!(!fs::exists(format!("/proc/{}", pid.trim()))?);
        Ok(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn restore_keeps_the_team_the_volume_and_the_routes_of_newer_services() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    let (file, starts) = (path(&cluster, "nightly"), path(&cluster, "starts"));
    let service = |name: &str| {
        let command = format!("echo >> data/log; wc -l < data/log >> {starts}-{name}; sleep 900");
        json!({
            "name": name, "command": command, "ports": 1,
            "volumes": [{"name": "data", "path": "data", "size": "1MB"}],
            "service": {"min_healthy_time": "1s", "routes": [format!("{name}.example.com")]},
        })
    };
    let has_started = async |expected: &str| {
        eventually("the starts of the database", async || {
            let found = fs::read_to_string(format!("{starts}-db"))?;
            ensure!(found == expected, "{found}");
            Ok(())
        })
        .await;
    };
    let id = submit(&cluster, service("db")).await?;
    succeeds(&cluster, "job wait db").await;
    has_started("1\n").await;
    succeeds(&cluster, &format!("snapshot save {file}")).await;
    let status: Value = serde_json::from_str(&succeeds(&cluster, "job status db -o json").await)?;
    let create = format!(
        "team create shop --relax all --users {}",
        status["user"].as_str().context("no user")?
    );
    succeeds(&cluster, &create).await;
    succeeds(&cluster, "job move db shop --wait").await;
    has_started("1\n2\n").await;
    submit(&cluster, service("web")).await?;
    succeeds(&cluster, "job wait web").await;

    restore(&mut cluster, &file).await?;
    shows(&cluster, "restore status", "db@shop").await;
    eventually("both routes", async || {
        let address = cluster.masters[0].address();
        let routes = wire::get(&address, "/services?format=traefik")
            .await?
            .text();
        ensure!(routes.matches("\"url\"").count() == 2, "{routes}");
        Ok(())
    })
    .await;
    succeeds(&cluster, &create).await;
    let question = "starts the older version 1 on the volume";
    shows(&cluster, "restore resolve --all", question).await;
    succeeds(&cluster, &format!("restore resolve tasks/{id} --yes")).await;
    has_started("1\n2\n3\n").await;
    Ok(())
}

#[tokio::test]
async fn snapshot_is_saved_to_stdout_and_to_a_named_pipe() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    set_secret(&cluster).await?;
    let script = r#"
        save() { "$0" snapshot save --masters "$MASTERS" "$@"; }
        save - --key-file piped.key | cat > piped && "$0" snapshot rehearse piped || exit 1
        mkfifo fifo; cat fifo > named &
        save fifo 2> warnings && wait && "$0" snapshot inspect named || exit 2
        grep 'key was not saved' warnings && test -p fifo -a ! -e - -a ! -e fifo.key || exit 3
        ! save - --no-key > /dev/full"#;
    let mut shell = tokio::process::Command::new("sh");
    shell
        .args(["-c", script])
        .arg(caprock_tests::process::binary());
    shell
        .current_dir(cluster.dir.path())
        .env("MASTERS", cluster.addresses());
    let ended = shell.output().await?;
    ensure!(ended.status.success(), "{ended:?}");
    Ok(())
}

#[tokio::test]
async fn backup_fails_until_the_command_has_copied_a_usable_snapshot() -> Result<()> {
    let dir = test_dir()?;
    let [local, remote] = ["local", "remote"].map(|name| dir.path().join(name));
    let flags = [
        &format!("--snapshot-dir={}", local.display()),
        &format!(
            r#"--snapshot-command=mv "$SNAPSHOT_FILE" {}/"#,
            remote.display()
        ),
        "--snapshot-interval=2secs",
    ];
    let cluster = Cluster::start_masters(dir, &free_ports(1)?, &flags)?;
    let master = &cluster.masters[0];
    let metric = async |name| wire::metric(&master.address(), name).await;
    eventually("the failure", async || {
        ensure!(master.log().contains("--snapshot-command failed"));
        ensure!(metric("caprock/snapshots/failures").await? >= 1.0);
        Ok(())
    })
    .await;
    assert_eq!(metric("caprock/snapshots/last_success_secs").await?, 0.0);
    shows(&cluster, "status -o json", "snapshots_overdue").await;

    fs::create_dir(&remote)?;
    eventually("a copy with its key", async || {
        ensure!(metric("caprock/snapshots/last_success_secs").await? > 0.0);
        let newest = snapshots_in(&remote)?.pop().context("no copy")?;
        let shown = output(&["snapshot", "inspect", &newest.display().to_string()]).await?;
        ensure!(shown.contains(".snapshot.key"), shown);
        Ok(())
    })
    .await;
    Ok(())
}

/// Returns the snapshots in a directory, oldest first.
fn snapshots_in(dir: &Path) -> Result<Vec<PathBuf>> {
    let files = fs::read_dir(dir)?.flatten().map(|it| it.path());
    let snapshots = files.filter(|it| it.extension().is_some_and(|it| it == "snapshot"));
    let mut snapshots = Vec::from_iter(snapshots);
    snapshots.sort();
    Ok(snapshots)
}

#[tokio::test]
async fn snapshots_that_overlap_rotations_have_their_keys() -> Result<()> {
    let dir = test_dir()?;
    let backups = dir.path().join("backups");
    let flag = format!("--snapshot-dir={}", backups.display());
    let flags = [&flag, "--snapshot-interval=1secs", "--snapshot-retain=999"];
    let mut cluster = Cluster::start_masters(dir, &free_ports(3)?, &flags)?;
    set_secret(&cluster).await?;
    let before = snapshots_in(&backups).map_or(0, |it| it.len());
    eventually("rotations during twelve snapshots", async || {
        succeeds(&cluster, "cert rotate-ca --yes").await;
        ensure!(snapshots_in(&backups)?.len() >= before + 12);
        Ok(())
    })
    .await;
    cluster.kill_masters(0..3);
    for file in &snapshots_in(&backups)?[before..] {
        output(&["snapshot", "rehearse", &file.display().to_string()]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn restore_holds_the_command_until_it_is_released() -> Result<()> {
    let dir = test_dir()?;
    let remote = dir.path().join("remote");
    fs::create_dir(&remote)?;
    let to = remote.display();
    let command = format!(r#"--snapshot-command=cp "$SNAPSHOT_FILE" {to}/"#);
    let flags = [&command, "--snapshot-interval=1secs"];
    let mut cluster = Cluster::start_masters(dir, &free_ports(1)?, &flags)?;
    let file = path(&cluster, "saved.snapshot");
    // The master stores its flag a moment after it has begun to serve.
    shows(&cluster, "cluster audit", "snapshot-command").await;
    succeeds(&cluster, &format!("snapshot save {file}")).await;
    cluster.masters[0].kill();
    fs::rename(&remote, cluster.dir.path().join("earlier"))?;
    fs::create_dir(&remote)?;

    output(&["snapshot", "rehearse", &file]).await?;
    restore(&mut cluster, &file).await?;
    shows(&cluster, "restore status", "snapshot-command").await;
    // Without --snapshot-dir, the snapshots are in the data directory.
    let local = cluster.dir.path().join("master-1/backups");
    eventually("two local snapshots", async || {
        ensure!(snapshots_in(&local)?.len() >= 2);
        Ok(())
    })
    .await;
    ensure!(snapshots_in(&remote)?.is_empty());

    succeeds(&cluster, "restore resolve setting/snapshot-command --yes").await;
    eventually("a copy", async || {
        ensure!(!snapshots_in(&remote)?.is_empty());
        Ok(())
    })
    .await;

    // Discarding the item removes the command, although this master still has the flag.
    restore(&mut cluster, &file).await?;
    shows(&cluster, "restore status", "snapshot-command").await;
    succeeds(&cluster, "restore resolve --all --discard --yes").await;
    shows(&cluster, "status", "no backup is configured").await;
    Ok(())
}

#[tokio::test]
async fn recovery_names_its_risks_and_holds_jobs() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    let unplaceable = json!({"name": "charge", "command": "false", "constraints": ["rack == a"]});
    let charge = submit(&cluster, unplaceable).await?;
    submit(
        &cluster,
        json!({"name": "ship", "command": "true", "after": "charge"}),
    )
    .await?;
    cluster.masters[0].kill();
    let data = path(&cluster, "master-1");
    let words = ["quorum", "recover", "--data-dir", &data, "--yes"];
    let plan = output(&words[..4]).await?;
    for expected in [" ago, at ", "(charge)", "(ship)", "are held", "user revoke"] {
        ensure!(plan.contains(expected), "{plan}");
    }
    output(&words).await?;
    cluster.masters[0].start_again()?;
    shows(&cluster, "restore status", "ship").await;
    let done = format!("restore resolve job/{charge} --done --yes");
    shows(&cluster, &done, "still held").await;
    shows(&cluster, "audit", &format!("declared done job/{charge}")).await;
    succeeds(&cluster, "restore resolve job --yes").await;
    succeeds(&cluster, "job wait ship").await;
    Ok(())
}

#[tokio::test]
async fn recovery_without_a_hold_continues_the_jobs() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    submit(&cluster, json!({"name": "ship", "command": "true"})).await?;
    cluster.masters[0].kill();
    let data = path(&cluster, "master-1");
    output(&[
        "quorum",
        "recover",
        "--data-dir",
        &data,
        "--yes",
        "--no-hold",
    ])
    .await?;
    cluster.masters[0].start_again()?;
    cluster.start_agent(&[])?;
    succeeds(&cluster, "job wait ship").await;
    Ok(())
}

#[tokio::test]
async fn replaced_key_of_secrets_is_deleted_from_the_disk() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    set_secret(&cluster).await?;
    let file = path(&cluster, "master-1/secrets.key");
    let first = fs::read_to_string(&file)?;
    succeeds(&cluster, "cert rotate-ca --yes").await;
    eventually("a single new key", async || {
        let keys = fs::read_to_string(&file)?;
        ensure!(keys.lines().count() == 1 && keys != first);
        Ok(())
    })
    .await;
    secret_reaches_a_task(&cluster).await
}

#[tokio::test]
async fn changed_unlock_key_is_reported_until_the_previous_one_is_given() -> Result<()> {
    let dir = test_dir()?;
    let [old, new] = ["1", "2"].map(|name| dir.path().join(name).display().to_string());
    fs::write(&old, "1".repeat(64))?;
    fs::write(&new, "2".repeat(64))?;
    let flag = format!("--unlock-key-file={old}");
    let mut cluster = Cluster::start_masters(dir, &free_ports(1)?, &[&flag])?;
    cluster.start_agent(&[])?;
    set_secret(&cluster).await?;
    succeeds(&cluster, "token create --role agent").await;
    let restart_with = |cluster: &mut Cluster, flag: String| {
        cluster.masters[0].kill();
        cluster.masters[0].set_flag(&flag);
        cluster.masters[0].start_again()
    };

    restart_with(&mut cluster, format!("--unlock-key-file={new}"))?;
    shows(&cluster, "secret list", "cannot decrypt: db").await;
    shows(&cluster, "status", "--previous-unlock-key-file").await;
    shows(&cluster, "events", "secrets that cannot be decrypted: 1").await;

    restart_with(&mut cluster, format!("--previous-unlock-key-file={old}"))?;
    for text in ["re-encrypted secrets", "re-encrypted the CA's private key"] {
        let is_logged = async || {
            cluster.masters[0]
                .log()
                .contains(text)
                .then_some(())
                .ok_or(())
        };
        eventually(text, is_logged).await;
    }
    // The old key is no longer needed.
    fs::write(&old, "3".repeat(64))?;
    restart_with(&mut cluster, format!("--unlock-key-file={new}"))?;
    secret_reaches_a_task(&cluster).await
}
