//! Working directories, output files, scripts and gangs that end with rank 0, on a real cluster.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_tests::Cluster;
use caprock_tests::process::binary;
use serde_json::{Value, json};

use crate::cli::{caprock, stderr};
use crate::jobs::{job, try_job};

/// Creates a directory in which every user may write, with a name that needs quoting.
fn project() -> Result<tempfile::TempDir> {
    let mut builder = tempfile::Builder::new();
    let directory = builder.prefix("ann's \"$HOME\" `dir`").tempdir_in("/tmp")?;
    fs::set_permissions(&directory, Permissions::from_mode(0o777))?;
    Ok(directory)
}

/// Runs a job to its end, and returns its status and its log.
fn run(cluster: &Cluster, mut spec: Value) -> Result<(Value, String)> {
    spec["name"] = "fit".into();
    let file = cluster.dir.path().join("job.json");
    fs::write(&file, spec.to_string())?;
    let id = job(cluster, &["submit", &file.to_string_lossy()])[0].to_string();
    try_job(cluster, &["wait", &id, "--deadline=60secs"]);
    let logs = caprock(&["job", "logs", &id, "--masters", &cluster.addresses()]);
    Ok((job(cluster, &["status", &id]), stderr(&logs)))
}

fn read(directory: impl AsRef<Path>, name: &str) -> Result<String> {
    Ok(fs::read_to_string(directory.as_ref().join(name))?)
}

#[tokio::test]
async fn program_is_warned_and_then_saves_its_work_at_the_time_limit() -> Result<()> {
    let (cluster, project) = (Cluster::start(1, 1).await?, project()?);
    // Neither the shell around the program nor its child would survive the warning.
    let program = "trap 'echo warned >> log' USR1; trap 'echo stopped >> log; exit 0' TERM
        (trap '' TERM; sleep 600; echo child died >> log) & while :; do wait; done";
    fs::write(project.path().join("program"), program)?;
    let spec = json!({"command": "sh program; echo wrapper continued >> log",
        "work_dir": project.path(), "time_limit": "20s", "warn_before": "5s", "stop_grace": "5s"});
    let (status, log) = run(&cluster, spec)?;
    assert_eq!(
        status["reason"], "it exceeded its time limit",
        "{status} {log}"
    );
    assert_eq!(read(&project, "log")?, "warned\nstopped\n");
    Ok(())
}

#[tokio::test]
async fn warning_spares_the_other_programs_of_a_pipeline() -> Result<()> {
    let (cluster, project) = (Cluster::start(1, 1).await?, project()?);
    let program = "trap 'echo saved; exit 0' USR1; while :; do sleep 0.1; done";
    fs::write(project.path().join("program"), program)?;
    // `tr` is not a known filter, and has no handler.
    let spec = json!({"command": "sh program | tr a-z A-Z | tee log",
        "work_dir": project.path(), "time_limit": "60s", "warn_before": "55s"});
    let (status, log) = run(&cluster, spec)?;
    assert_eq!(status["state"], "succeeded", "{status} {log}");
    assert_eq!(read(&project, "log")?, "SAVED\n");
    Ok(())
}

#[tokio::test]
async fn running_task_outlives_the_limit_that_an_update_has_extended() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    job(
        &cluster,
        &["submit", "--command=sleep 24", "--time-limit=20s"],
    );
    caprock_tests::eventually("a running task", async || {
        let status = job(&cluster, &["status", "1"]);
        (status["state"] == "running")
            .then_some(())
            .ok_or(status.to_string())
    })
    .await;
    job(&cluster, &["update", "1", "--time-limit=1h"]);
    job(&cluster, &["wait", "1", "--deadline=90secs"]);
    Ok(())
}

#[tokio::test]
async fn retry_appends_to_the_output_in_the_working_directory() -> Result<()> {
    let (cluster, project) = (Cluster::start(1, 1).await?, project()?);
    let command = "echo out $#; echo err >&2; test -e again || { touch again; exit 1; }";
    let spec = json!({"command": command, "work_dir": project.path(), "output": "%x %j.log",
        "retries": 1, "backoff": "1ms"});
    let (status, log) = run(&cluster, spec)?;
    assert_eq!(status["state"], "succeeded", "{status} {log}");
    assert_eq!(read(&project, "fit 1.log")?, "out 0\nerr\n".repeat(2));
    let path = project.path().join("fit 1.log");
    assert!(log.contains(&format!("is in {}", path.display())), "{log}");

    let spec =
        json!({"command": ["echo", "$a b"], "count": 2, "output": project.path().join("%j")});
    run(&cluster, spec)?;
    assert_eq!(
        read(&project, "2_0")? + &read(&project, "2_1")?,
        "$a b\n$a b\n"
    );
    Ok(())
}

#[tokio::test]
async fn paths_are_opened_with_the_rights_of_the_user() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let (cluster, project) = (Cluster::start(1, 1).await?, project()?);
    let path = |name| project.path().join(name);
    fs::create_dir(path("closed"))?;
    fs::set_permissions(path("closed"), Permissions::from_mode(0o700))?;
    fs::write(path("of-root"), "")?;
    symlink("of-root", path("link"))?;
    assert!(Command::new("mkfifo").arg(path("fifo")).status()?.success());
    for (field, name, cause) in [
        ("work_dir", "missing", "No such file"),
        ("work_dir", "closed", "Permission denied"),
        ("output", "missing/log", "missing/log: "),
        ("output", "link", "Permission denied"),
        ("output", "fifo", "is a FIFO"),
    ] {
        let spec = json!({"command": "echo started", "user": "nobody", field: path(name)});
        let (status, log) = run(&cluster, spec)?;
        assert_eq!(status["state"], "failed", "{status}");
        let reason = status["reason"].as_str().unwrap_or_default();
        assert!(reason.contains(&format!("its {field} '")), "{reason}");
        assert!(log.contains(cause), "{name}: {log}");
    }
    assert_eq!(read(&project, "of-root")?, "");
    run(
        &cluster,
        json!({"command": "true", "user": "nobody", "output": path("own")}),
    )?;
    assert_ne!(path("own").metadata()?.uid(), 0);
    Ok(())
}

#[tokio::test]
async fn program_that_exits_with_a_code_of_the_prologue_is_no_launch_failure() -> Result<()> {
    let (cluster, project) = (Cluster::start(1, 1).await?, project()?);
    let sidecars = json!([{"name": "setup", "command": "true", "init": true}]);
    let (present, missing) = (project.path(), &*project.path().join("missing"));
    for (directory, reason) in [(present, "exit"), (missing, "launch_failure")] {
        let file = directory.join("log");
        for (code, mut spec) in [
            (200, json!({"work_dir": directory})),
            (200, json!({"work_dir": directory, "sidecars": sidecars})),
            (201, json!({"output": file})),
            (202, json!({"slurm": {"input": file}})),
        ] {
            spec["command"] = format!("exit {code}").into();
            let (status, log) = run(&cluster, spec)?;
            assert_eq!(status["runs"][0]["exit_code"], code, "{status} {log}");
            assert_eq!(status["runs"][0]["reason"], reason, "{status} {log}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn failed_sidecar_is_named_in_a_field() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let sidecars = json!([{"name": "setup", "command": "false", "init": true}]);
    let (status, log) = run(&cluster, json!({"command": "true", "sidecars": sidecars}))?;
    assert_eq!(status["runs"][0]["failed_sidecar"], "setup", "{status}");
    assert!(log.contains("--sidecar setup"), "{log}");
    Ok(())
}

#[tokio::test]
async fn paths_of_an_image_are_in_its_container() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let (cluster, project) = (Cluster::start(1, 1).await?, project()?);
    let registry = TestRegistry::start(Access::Everybody);
    let spec = json!({
        "image": registry.push("app:1", &TestImage::busybox()), "command": "pwd",
        "volumes": [{"host_path": project.path(), "path": "/data"}],
        "work_dir": "/data", "output": "log",
    });
    let (status, log) = run(&cluster, spec)?;
    assert_eq!(status["state"], "succeeded", "{status} {log}");
    assert_eq!(read(&project, "log")?, "/data\n");
    Ok(())
}

#[tokio::test]
async fn script_runs_as_it_was_when_it_was_submitted() -> Result<()> {
    let (cluster, project) = (Cluster::start(1, 1).await?, project()?);
    let script = "#!/bin/bash -e\r\n#SBATCH --array=0-1\r\nall=(\"$@\")\r\n\
                  echo \"${all[1]} $SLURM_ARRAY_TASK_ID\" | tee result\r\n";
    fs::write(project.path().join("train.v2.sh"), script)?;
    job(&cluster, &["submit", "--command=sleep 900"]);
    let submitted = Command::new(binary())
        .args(["job", "submit", "--masters", &cluster.addresses()])
        .args(["--after=sleep:any", "train.v2.sh", "--", "--title", "a b"])
        .current_dir(&project)
        .output()?;
    assert!(submitted.status.success(), "{}", stderr(&submitted));
    fs::remove_file(project.path().join("train.v2.sh"))?;
    job(&cluster, &["cancel", "sleep"]);
    job(&cluster, &["wait", "train", "--deadline=60secs"]);
    assert_eq!(read(&project, "caprock-2_1.out")?, "a b 1\n");
    assert!(project.path().join("result").exists());
    Ok(())
}

#[tokio::test]
async fn gang_has_the_result_of_rank_0() -> Result<()> {
    let (cluster, project) = (Cluster::start(1, 1).await?, project()?);
    let command = "case $CAPROCK_JOB_INDEX in
        0) until test -e failing; do sleep 0.1; done; sleep 0.5 ;;
        1) touch failing; exit 1 ;;
        2) exec sleep 900 ;;
        esac";
    let spec = json!({"command": command, "work_dir": project.path(), "count": 3, "gang": true,
        "ends_with_rank_0": true});
    let (status, _) = run(&cluster, spec)?;
    assert_eq!(status["state"], "succeeded", "{status}");
    Ok(())
}
