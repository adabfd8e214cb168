//! Tests of agents whose disks are missing, hang or fail.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::{Cluster, Framework, eventually};
use serde_json::json;

use crate::agent_conditions::wait_for_output;
use crate::jobs::job;
use crate::own_machines::{shell, with_own_processes};

async fn wait_for_text(file: &Path, expected: &str) {
    eventually(&format!("{expected:?} in {}", file.display()), async || {
        let text = fs::read_to_string(file)?;
        ensure!(text == expected, "{text:?}");
        Ok(())
    })
    .await;
}

#[test]
fn task_waits_for_the_disk_of_its_volume_and_finds_its_data() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "agent_disks::task_waits_for_the_disk_of_its_volume_and_finds_its_data";
    with_own_processes(name, async {
        let mut cluster = Cluster::start(1, 0).await?;
        let dir = cluster.dir.path().to_owned();
        let run = |script: &str| shell(&format!("cd {}; {script}", dir.display()));
        run("mkdir -p disk agent-1/volumes; mount --bind disk agent-1/volumes")?;
        cluster.start_agent(&[])?;
        let (seen, file) = (dir.join("seen"), dir.join("job.json"));
        let command = format!(
            "echo x >> data/rows; cat data/rows > {}; sleep 900",
            seen.display()
        );
        let spec = json!({
            "name": "db", "command": command, "service": {"min_healthy_time": "0s"},
            "volumes": {"name": "data", "path": "data", "size": 10},
        });
        fs::write(&file, spec.to_string())?;
        job(&cluster, &["submit", "--wait", &file.to_string_lossy()]);
        wait_for_text(&seen, "x\n").await;

        cluster.agents[0].kill();
        run("umount --lazy agent-1/volumes")?;
        cluster.agents[0].start_again()?;
        wait_for_output(&cluster, "volume list", "missing").await;
        wait_for_output(&cluster, "status", "jobs.db.0.data").await;
        job(&cluster, &["restart", "db"]);
        wait_for_output(&cluster, "tasks -o json", "TASK_STAGING").await;
        ensure!(!dir.join("agent-1/volumes/roles").exists());

        run("mount --bind disk agent-1/volumes")?;
        wait_for_text(&seen, "x\nx\n").await;
        wait_for_output(&cluster, "volume list", "available").await;
        Ok(())
    })
}

#[test]
fn volume_that_is_a_mount_point_is_recognized_and_deleted_once_it_is_unmounted() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name =
        "agent_disks::volume_that_is_a_mount_point_is_recognized_and_deleted_once_it_is_unmounted";
    with_own_processes(name, async {
        let mut cluster = Cluster::start(1, 0).await?;
        let dir = cluster.dir.path().to_owned();
        let (volume, moved) = ("agent-1/volumes/roles/db/pg", dir.join("moved"));
        let run = |script: &str| shell(&format!("cd {}; v={volume}; {script}", dir.display()));
        run("mkdir -p moved other $v; touch moved/rows; mount --bind moved $v")?;
        cluster.start_agent(&[])?;
        wait_for_output(&cluster, "volume list", "unclaimed").await;
        wait_for_output(
            &cluster,
            "volume adopt localhost pg --role=db --size=64",
            "adopted",
        )
        .await;
        crate::volume_recovery::wait_for_operations(&cluster).await;

        for (script, text) in [
            ("umount --lazy $v", "no disk is mounted"),
            ("mount --bind other $v", "another disk is mounted"),
            ("umount --lazy $v; mount --bind moved $v", "available"),
        ] {
            run(script)?;
            wait_for_output(&cluster, "volume list -o json", text).await;
        }
        wait_for_output(&cluster, "volume destroy localhost pg --yes", "destroyed").await;
        wait_for_output(&cluster, "volume list", "deleting").await;
        cluster.agents[0].kill();
        cluster.agents[0].start_again()?;
        let mut framework = Framework::subscribe(cluster.target(), "unaffected").await?;
        framework.launch("t", "true").await?;
        framework.wait_for("t", TaskState::TaskFinished).await?;

        run("umount --lazy $v")?;
        wait_for_output(&cluster, "volume list -o json", "[]").await;
        ensure!(!dir.join(volume).exists() && moved.join("rows").exists());
        Ok(())
    })
}

#[test]
fn mount_disk_is_offered_only_while_it_is_mounted() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    with_own_processes(
        "agent_disks::mount_disk_is_offered_only_while_it_is_mounted",
        async {
            let mut cluster = Cluster::start(1, 0).await?;
            let root = cluster.dir.path().join("disk");
            fs::create_dir(&root)?;
            let disk = json!([{"name": "disk", "type": "SCALAR", "scalar": {"value": 64},
            "disk": {"source": {"type": "MOUNT", "mount": {"root": root}}}}]);
            let resources = format!("--resources={disk}");
            cluster.start_agent(&[&resources, "--condition-recovery-period=1secs"])?;
            wait_for_output(&cluster, "agents", "unhealthy (disk_not_mounted)").await;
            shell(&format!("mount -t tmpfs none {}", root.display()))?;
            wait_for_output(&cluster, "agents", " active ").await;
            Ok(())
        },
    )
}

/// A frozen file system, whose users could not even be killed.
struct Frozen(PathBuf);

impl Frozen {
    fn new(dir: &Path) -> Result<Self> {
        shell(&format!("fsfreeze --freeze {}", dir.display()))?;
        Ok(Self(dir.to_owned()))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        if let Err(error) = shell(&format!("fsfreeze --unfreeze {}", self.0.display())) {
            eprintln!("{error}");
        }
    }
}

#[test]
fn hung_disk_is_a_condition_and_failed_disk_still_allows_kills() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    if !Path::new("/dev/loop-control").exists() {
        caprock_process::prerequisites::skip("needs a loop device");
        return Ok(());
    }
    let name = "agent_disks::hung_disk_is_a_condition_and_failed_disk_still_allows_kills";
    with_own_processes(name, async {
        let mut cluster = Cluster::start(1, 0).await?;
        let dir = cluster.dir.path().to_owned();
        let run = |script: &str| shell(&format!("cd {}; {script}", dir.display()));
        run("mkdir agent-1; truncate -s 200M disk; mkfs.ext4 -q disk; mount -o loop disk agent-1")?;
        cluster.start_agent(&["--condition-recovery-period=1secs"])?;
        let mut framework = Framework::subscribe(cluster.target(), "steady").await?;
        framework.launch("t", "exec sleep 900").await?;
        framework.wait_for("t", TaskState::TaskRunning).await?;

        let frozen = Frozen::new(&dir.join("agent-1"))?;
        wait_for_output(&cluster, "agents", "disk_unresponsive").await;
        drop(frozen);
        wait_for_output(&cluster, "agents", " active ").await;

        run("mount -o remount,errors=remount-ro,abort agent-1 || true")?;
        wait_for_output(&cluster, "agents", "work_dir_read_only").await;
        framework.scheduler().kill("t", None).await?;
        framework.wait_for("t", TaskState::TaskKilled).await?;
        wait_for_output(&cluster, "status", "cannot write checkpoints").await;
        Ok(())
    })
}
