//! The upload of a workspace by the CLI and by the Rust client.

use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use caprock_client::upload::{Owner, Selection, Uploader, Workspace};
use caprock_model::SplitMix64;
use caprock_tests::Cluster;
use caprock_tests::process::binary;
use serde_json::json;

use crate::cli::{caprock, stderr};
use crate::jobs::{job, try_job};

fn write_noise(path: &Path, megabytes: usize) -> Result<()> {
    let mut random = SplitMix64::new(1);
    let words = (0..megabytes << 17).map(|_| random.next_u64().to_le_bytes());
    Ok(fs::write(path, words.collect::<Vec<_>>().as_flattened())?)
}

/// Waits for a job, and returns its output.
fn output_of(cluster: &Cluster, name: &str) -> String {
    job(cluster, &["wait", name, "--deadline=60secs"]);
    let logs = caprock(&["job", "logs", name, "--masters", &cluster.addresses()]);
    String::from_utf8_lossy(&logs.stdout).into_owned()
}

#[tokio::test]
async fn job_gets_the_files_that_were_submitted() -> Result<()> {
    let (cluster, project) = (Cluster::start(1, 1).await?, tempfile::tempdir()?);
    let path = |name: &str| project.path().join(name);
    let (file, script) = (path("job.yaml"), path("script/fit.sh"));
    let (file, script) = (&*file.to_string_lossy(), &*script.to_string_lossy());
    fs::write(file, "name: fit\nworkspace: .\ncommand: ./run\n")?;
    fs::write(path("run"), "#!/bin/sh\necho $(cat version) $(ls)\n")?;
    fs::set_permissions(path("run"), fs::Permissions::from_mode(0o755))?;
    fs::write(path(".gitignore"), "token\n")?;
    fs::write(path("token"), "private")?;
    fs::write(path("version"), "first")?;

    job(&cluster, &["plan", file]);
    let report = stderr(&try_job(&cluster, &["submit", file]));
    fs::write(path("version"), "second")?;
    // The plan has uploaded nothing.
    assert!(report.contains(": uploaded "), "{report}");
    assert!(report.contains("ignored: token\n"), "{report}");
    let first = output_of(&cluster, "fit");
    assert_eq!(first, "first job.yaml run stderr stdout version\n");

    let exported = cluster.dir.path().join("exported.json");
    let spec = job(&cluster, &["status", "fit"])["spec"].to_string();
    fs::write(&exported, spec)?;
    let exported = &*exported.to_string_lossy();
    job(&cluster, &["submit", exported, "--name=again"]);
    assert_eq!(output_of(&cluster, "again"), first);

    fs::create_dir(path("script"))?;
    let text = "#!/bin/sh\n#SBATCH --mem=50\ncd /; cd $SLURM_SUBMIT_DIR && cat version\n";
    fs::write(script, text)?;
    let workspace = format!("--workspace={}", project.path().display());
    // Flags after a script are its arguments.
    let masters = format!("--masters={}", cluster.addresses());
    let submitted = caprock(&[
        "job",
        "submit",
        "--name=script",
        &masters,
        &workspace,
        script,
    ]);
    assert!(submitted.status.success(), "{}", stderr(&submitted));
    assert_eq!(output_of(&cluster, "script").trim(), "second");

    let own = format!(
        "--command=echo 1 > made; {} job submit --dry-run --workspace . --command true 2>&1",
        binary().display()
    );
    job(&cluster, &["submit", "--name=own", &workspace, &own]);
    let report = output_of(&cluster, "own");
    assert!(report.contains("ignored: stderr, stdout\n"), "{report}");
    fs::write(path("version"), "third")?;
    job(
        &cluster,
        &["cp", "own", ".", &project.path().to_string_lossy()],
    );
    assert_eq!(fs::read_to_string(path("version"))?, "third");
    assert!(path("made").exists() && !path("stdout").exists());

    let link = "--command=mkdir out; ln -s /var/tmp/weights out";
    job(
        &cluster,
        &["submit", "--name=link", "--result=out", "--retries=0", link],
    );
    let failed = stderr(&try_job(&cluster, &["wait", "link", "--deadline=60secs"]));
    assert!(failed.contains("deleted with the task"), "{failed}");
    Ok(())
}

#[tokio::test]
async fn only_a_changed_workspace_updates_a_service() -> Result<()> {
    let (cluster, project) = (Cluster::start(1, 1).await?, tempfile::tempdir()?);
    let workspace = format!("--workspace={}", project.path().display());
    let run = |verb: &str| {
        let command = "--command=sleep 900";
        try_job(&cluster, &[verb, "--service", command, &workspace])
    };
    let plan = || serde_json::from_slice::<serde_json::Value>(&run("plan").stdout);
    fs::write(project.path().join("page"), "Hello")?;
    assert!(run("submit").status.success());
    fs::write(project.path().join("page"), "Hello")?;
    assert_eq!(plan()?[0]["action"], "unchanged");
    assert!(stderr(&run("submit")).contains("already uploaded"));
    let keyed = [
        "submit",
        "--command=true",
        "--idempotency-key=once",
        &workspace,
    ];
    let first = job(&cluster, &keyed);
    fs::write(project.path().join("page"), "Hello")?;
    assert_eq!(job(&cluster, &keyed), first);
    fs::write(project.path().join("page"), "Welcome")?;
    assert_eq!(plan()?[0]["changes"][0]["field"], "workspace");
    Ok(())
}

#[tokio::test]
async fn updates_displace_the_files_of_old_versions() -> Result<()> {
    let cluster = Cluster::start_with(1, 1, &["--max-store-size=4MB"]).await?;
    let project = tempfile::tempdir()?;
    let file = project.path().join("web.yaml");
    let service = "{name: web, command: sleep 900, workspace: ., service: {min_healthy_time: 0s}}";
    fs::write(&file, service)?;
    for version in 1..=5 {
        let mut random = SplitMix64::new(version);
        let words = Vec::from_iter((0..1 << 17).map(|_| random.next_u64().to_le_bytes()));
        fs::write(project.path().join("data"), words.as_flattened())?;
        job(&cluster, &["submit", "--wait", &file.to_string_lossy()]);
    }
    let history = job(&cluster, &["history", "web"]);
    let lacking = (0..5).map(|it| history[it].get("missing_files").is_some());
    assert_eq!(Vec::from_iter(lacking), [true, true, false, false, false]);
    let refusal = stderr(&try_job(&cluster, &["rollback", "web", "--to=1"]));
    assert!(refusal.contains("its workspace was released"), "{refusal}");

    let old_bytes = || job(&cluster, &["storage"])["jobs"][0]["old_versions_bytes"].as_u64();
    assert!(old_bytes() > Some(2 << 20));
    job(&cluster, &["clean", "web"]);
    assert_eq!(old_bytes(), Some(0));
    Ok(())
}

#[tokio::test]
async fn copy_continues_at_another_master_and_keeps_files_from_a_failed_task() -> Result<()> {
    let (mut cluster, local) = (Cluster::start(3, 1).await?, tempfile::tempdir()?);
    let command = "--command=seq 4000000 > out; false";
    job(&cluster, &["submit", "--name=fit", command, "--result=out"]);
    try_job(&cluster, &["wait", "fit", "--deadline=60secs"]);
    let expected = String::from_iter((1..=4_000_000).map(|it| format!("{it}\n")));

    // The pipe holds the download back, so that it is incomplete when the leader is killed.
    let mut copy = Command::new(caprock_tests::process::binary());
    copy.args([
        "job",
        "cp",
        "fit",
        "out",
        "-",
        "--masters",
        &cluster.addresses(),
    ]);
    let mut copy = copy.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut start = vec![0; 1 << 20];
    copy.stdout.as_mut().unwrap().read_exact(&mut start)?;
    let leader = cluster.leader().await;
    cluster.kill_masters([leader]);
    let rest = copy.wait_with_output()?;
    assert!(rest.status.success(), "{}", stderr(&rest));
    assert!(stderr(&rest).contains("reconnecting"));
    assert!([start, rest.stdout].concat() == expected.as_bytes());

    let file = local.path().join("out");
    fs::write(&file, "good")?;
    let name = file.to_string_lossy();
    let refused = try_job(&cluster, &["cp", "fit", "out", &name]);
    assert!(!refused.status.success() && stderr(&refused).contains("--force"));
    assert_eq!(fs::read_to_string(&file)?, "good");
    job(&cluster, &["cp", "fit", "out", &name, "--force"]);
    assert!(fs::read_to_string(&file)? == expected);
    Ok(())
}

#[tokio::test]
async fn refusal_names_the_largest_file_and_submits_nothing() -> Result<()> {
    let cluster = Cluster::start_with(1, 0, &["--max-workspace-size=2MB"]).await?;
    let project = tempfile::tempdir()?;
    let workspace = format!("--workspace={}", project.path().display());
    // Reading a terabyte would outlast the command's timeout.
    for size in [3 << 20, 1 << 40] {
        fs::File::create(project.path().join("data.bin"))?.set_len(size)?;
        let refused = try_job(&cluster, &["submit", "--command=true", &workspace]);
        let text = stderr(&refused);
        assert!(text.contains("max-workspace-size"), "{text}");
        assert!(text.contains("largest files are data.bin ("), "{text}");
    }
    assert_eq!(job(&cluster, &["list", "--all"]), json!([]));
    Ok(())
}

#[tokio::test]
async fn upload_survives_a_failover_and_an_edit_and_sends_only_changes() -> Result<()> {
    let (mut cluster, project) = (Cluster::start(3, 1).await?, tempfile::tempdir()?);
    write_noise(&project.path().join("data"), 30)?;
    fs::write(project.path().join("version"), "first")?;
    let selection = Arc::new(Selection::workspace(project.path(), &[])?);
    let mut workspace = Workspace::read(Arc::clone(&selection), true).await?;
    fs::write(project.path().join("version"), "second")?;

    let uploader = Uploader::new(cluster.target(), Duration::from_secs(60));
    let user = String::from_utf8(Command::new("whoami").output()?.stdout)?;
    let (team, user) = (None, user.trim().to_owned());
    let (owner, leader) = (Owner { team, user }, cluster.leader().await);
    let (sender, mut sent) = tokio::sync::watch::channel(0);
    let progress = |bytes: u64, _: u64| _ = sender.send_replace(bytes);
    let kill = async {
        sent.wait_for(|bytes| *bytes > 5 << 20).await?;
        cluster.kill_masters([leader]);
        anyhow::Ok(())
    };
    let upload = async { anyhow::Ok(uploader.upload(&mut workspace, &owner, &progress).await?) };
    tokio::try_join!(upload, kill)?;

    let tree = format!("--workspace={}", workspace.id());
    let command = "--command=echo $(cat version) $(wc -c < data)";
    job(&cluster, &["submit", "--name=fit", command, &tree]);
    assert_eq!(output_of(&cluster, "fit"), "second 31457280\n");

    fs::write(project.path().join("version"), "third")?;
    let mut edited = Workspace::read(selection, true).await?;
    let bytes = uploader.upload(&mut edited, &owner, &progress).await?;
    assert!((1..=2 << 20).contains(&bytes), "{bytes}");
    Ok(())
}
