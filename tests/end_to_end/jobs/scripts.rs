//! Batch scripts on real clusters: their environment, their files, `srun` and their signals.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::Result;
use caprock_model::job_task::slurm::{FILES, PROLOGUE};
use caprock_tests::Cluster;
use caprock_tests::process::binary;

use crate::cli::{caprock, stderr};
use crate::jobs::{job, try_job};
use crate::secure_cluster::SecureCluster;

const ACLS: &str = r#"--acls={"role_bindings":[{"role":"admin","principals":["admin"]},
    {"role":"submitter","principals":["ann"],"users":["nobody"]}]}"#;

const STEPS: &str = r#"#!/bin/bash -l
#SBATCH -J fit.v2 --ntasks=2 --mem=100 -o logs/%x-%J.out -e %x.err
echo "$1 $2 $SEED $(greet) $(umask) $SLURM_JOB_NAME"
env srun --label sh -c 'echo $SLURM_PROCID of $SLURM_NTASKS' | sort
srun sh -c 'exit $((SLURM_PROCID * 3))'
echo "status $?"
ln -s /bin/echo lr=1 && srun -n1 ./lr=1 ran
hold='echo $CUDA_VISIBLE_DEVICES; echo >> began; until [ $(wc -l < began) = 2 ]; do sleep 0.1; done'
export SLURM_JOB_GPUS=0,1
{ srun -n1 --gres=gpu:1 sh -c "$hold" & srun -n1 -G1 sh -c "$hold"; wait; } | sort | xargs
"#;

/// Common habits of scripts that were written for Slurm.
const HABITS: &str = r#"#!/bin/bash -e
#SBATCH --mem=100
[ $# = 0 ] || exec echo "$1"
[[ -d $TMPDIR && $TMPDIR = /tmp/caprock-task.* ]]
srun "$0" itself <&-
env -i "$(command -v srun)" /bin/sh -c 'echo $SLURM_JOB_ID'
# Like an agent, the step signals both itself and srun.
setsid srun sh -c 'trap "echo once" TERM; sleep 1; kill 0; sleep 1' 2> /dev/null | cat
"#;

/// A warning is sent once, by the clock. It comes after 20 seconds here and below, because a script
/// on a busy machine needs seconds to reach its `trap`.
const CHECKPOINT: &str = "#!/bin/bash
#SBATCH --time=0:25 --signal=B:USR1@5 --mem=100
trap 'echo warned' USR1
trap 'echo saved; exit 0' TERM
while :; do sleep 900 & wait; done
";

/// Without `B:`, only steps are warned. The signal would end the script and its `sleep`.
const WARNED_STEP: &str = r#"#!/bin/bash
#SBATCH --time=1:00 --signal=USR2@40 --mem=100
sleep 900 &
srun sh -c 'trap "echo step; exit" USR2; while :; do sleep 0.1; done'
kill $! && echo script
"#;

#[tokio::test]
async fn script_means_what_it_means_under_slurm() -> Result<()> {
    let (cluster, project) = (Cluster::start(1, 1).await?, tempfile::tempdir_in("/tmp")?);
    fs::set_permissions(&project, Permissions::from_mode(0o777))?;
    fs::write(project.path().join("steps.sh"), STEPS)?;
    fs::write(project.path().join("save.sh"), CHECKPOINT)?;
    fs::write(project.path().join("warned.sh"), WARNED_STEP)?;
    fs::write(project.path().join("habits.sh"), HABITS)?;
    fs::write(project.path().join("fit.v2.err"), "stale\n")?;
    let stale = project.path().join("fit.v2.err");
    fs::set_permissions(stale, Permissions::from_mode(0o666))?;
    let submit = r#"umask 002; greet() { echo hello; }; export -f greet; export SEED="it's 7"
        "$0" job submit steps.sh --count 5 && "$0" job submit save.sh &&
        "$0" job submit warned.sh && TMPDIR=/tmp "$0" job submit habits.sh"#;
    let mut shell = Command::new("bash");
    shell
        .args(["-c", submit])
        .arg(binary())
        .current_dir(&project);
    let submitted = shell.env("CAPROCK_MASTERS", cluster.addresses()).output()?;
    assert!(submitted.status.success(), "{}", stderr(&submitted));

    job(&cluster, &["wait", "1", "--deadline=60secs"]);
    let read = |name: &str| fs::read_to_string(project.path().join(name));
    let expected = "--count 5 it's 7 hello 0002 fit.v2\n0: 0 of 2\n1: 1 of 2\nstatus 3\nran\n0 1\n";
    assert_eq!(read("logs/fit.v2-1.out")?, expected);
    let errors = read("fit.v2.err")?;
    assert!(
        errors.contains("task 1: Exited") && !errors.contains("stale"),
        "{errors}"
    );
    let logs = caprock(&["job", "logs", "1", "--masters", &cluster.addresses()]);
    assert!(logs.stdout.ends_with(b"/logs/fit.v2-1.out\n"), "{logs:?}");

    try_job(&cluster, &["wait", "2", "--deadline=60secs"]);
    let saved = read("caprock-2.out")?;
    assert!(
        saved.starts_with("warned\n") && saved.ends_with("saved\n"),
        "{saved}"
    );
    assert_eq!(job(&cluster, &["status", "2"])["state"], "failed");
    job(&cluster, &["wait", "3", "--deadline=60secs"]);
    assert_eq!(read("caprock-3.out")?, "step\nscript\n");
    job(&cluster, &["wait", "4", "--deadline=60secs"]);
    assert_eq!(read("caprock-4.out")?, "itself\n4\nonce\n");
    Ok(())
}

#[tokio::test]
async fn environment_of_a_script_is_shown_to_nobody_and_deleted_with_its_job() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[ACLS]).await?;
    let script = "#!/bin/sh\n#SBATCH --mem=50 --export=ALL,TOKEN\n\
                  echo $TOKEN$PGPASSWORD | cksum\nexec sleep 900\n";
    fs::write(cluster.path("run.sh"), script)?;
    let submit = "caprock job submit --user nobody --chdir /tmp --output-file - \
                  --idempotency-key once run.sh";
    for token in ["sesame-1", "sesame-2"] {
        let script = format!("USER=ann PGPASSWORD=sesame TOKEN={token} {submit}");
        let printed = cluster.output(&script).await?;
        assert!(
            printed.contains("job 1 ") && printed.contains("PGPASSWORD"),
            "{printed}"
        );
    }
    let expected = cluster.output("echo sesame-1 | cksum").await?;
    cluster.until("caprock job logs 1", &expected).await;

    let shown = "mkdir shown && caprock snapshot save shown/backup > shown/save && \
                 TOKEN=sesame caprock job submit --dry-run run.sh > shown/dry && \
                 for read in 'secret list' 'job status 1' 'task status run' tasks audit; do \
                 caprock $read -o json >> shown/reads || exit; done && \
                 grep -rlE 'sesame|c2VzYW1l' shown master-? node-a/meta node-a/slaves *.log; \
                 test $? = 1";
    cluster.output(shown).await?;
    let copy = "caprock task cp run .slurm-environment stolen";
    cluster.fails(copy, ".slurm-environment").await?;

    let name = r#"caprock job status 1 -o json | grep -o 'caprock:environment:[0-9a-f]*'"#;
    let name = cluster.output(name).await?;
    let slurm = serde_json::json!({"stored_environment": name.lines().next()});
    let reuse = serde_json::json!({"name": "b", "command": "true", "slurm": slurm});
    fs::write(cluster.path("b.json"), reuse.to_string())?;
    let as_ann = "caprock job submit --user nobody b.json $ANN";
    cluster
        .fails(as_ann, "none that you have submitted")
        .await?;

    // An environment that only a successful job has used is deleted.
    fs::write(cluster.path("run.sh"), "#!/bin/sh\n#SBATCH --mem=50\n")?;
    let again = "TOKEN=other caprock job submit --wait --user nobody --chdir /tmp --output-file - \
                 run.sh > /dev/null 2>&1 && caprock job status 2 -o json";
    let status: serde_json::Value = serde_json::from_str(&cluster.output(again).await?)?;
    let slurm = &status["spec"]["slurm"];
    assert!(slurm["stored_environment"].is_string(), "{status}");
    // The job is invalid for the leader, so that it never keeps the environment alive.
    let reuse =
        serde_json::json!({"name": "b", "command": "true", "slurm": slurm, "after": "none"});
    fs::write(cluster.path("b.json"), reuse.to_string())?;
    let probe = "caprock job submit --user nobody b.json 2>&1; true";
    cluster.until(probe, "none that you have submitted").await;
    Ok(())
}

#[test]
fn script_is_warned_if_its_sandbox_cannot_provide_srun() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    for (name, text) in FILES {
        fs::write(dir.path().join(name), text)?;
    }
    let script = format!(
        r#"mount -t tmpfs -o "$0" sandbox "$MESOS_SANDBOX" || exit
        cp .slurm-* "$MESOS_SANDBOX" && . ./{PROLOGUE}; _run 'echo ran'"#
    );
    for (name, options, cause) in [
        ("usual", "exec", None),
        ("a:b", "exec", Some("colon")),
        ("hardened", "noexec", Some("noexec")),
    ] {
        let sandbox = dir.path().join(name);
        fs::create_dir(&sandbox)?;
        let output = Command::new("unshare")
            .args(["--mount", "sh", "-c", script.as_str(), options])
            .current_dir(dir.path())
            .env("MESOS_SANDBOX", &sandbox)
            .env("TMPDIR", dir.path())
            .output()?;
        let said = stderr(&output);
        assert_eq!(output.stdout, b"ran\n", "{said}");
        match cause {
            Some(cause) => assert!(said.contains(cause), "{said}"),
            None => assert!(!said.contains("srun"), "{said}"),
        }
    }
    Ok(())
}
