//! An agent beside a stand-in for NVIDIA's library, which is late, has MIG, and hangs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use caprock_tests::process::binary;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

use crate::jobs::{job, wait_until_running};
use crate::quorum_faults::{shows, succeeds};

/// The stand-ins for the library and for `nvidia-modprobe`.
struct Driver(PathBuf);

impl Driver {
    fn install(parent: &Path) -> Result<Self> {
        let dir = parent.join("driver");
        fs::create_dir(&dir)?;
        fs::write(dir.join("nvml.c"), include_str!("gpus/nvml.c"))?;
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-o", "libnvidia-ml.so.1", "nvml.c"]);
        ensure!(
            cc.current_dir(&dir).status()?.success(),
            "cannot compile nvml.c"
        );
        let modprobe = dir.join("nvidia-modprobe");
        fs::write(&modprobe, "#!/bin/sh\necho \"$@\" > \"$DRIVER/modprobe\"\n")?;
        fs::set_permissions(&modprobe, fs::Permissions::from_mode(0o755))?;
        Ok(Self(dir))
    }

    fn environment(&self) -> Vec<(String, String)> {
        let dir = self.0.display().to_string();
        let in_front = |name: &str| {
            let rest = std::env::var(name).map(|it| format!(":{it}"));
            (name.to_owned(), dir.clone() + &rest.unwrap_or_default())
        };
        vec![
            in_front("LD_LIBRARY_PATH"),
            in_front("PATH"),
            ("DRIVER".to_owned(), dir.clone()),
        ]
    }

    fn set(&self, state: &str) -> Result<()> {
        Ok(fs::write(self.0.join(state), "")?)
    }

    fn clear(&self, state: &str) -> Result<()> {
        Ok(fs::remove_file(self.0.join(state))?)
    }
}

fn submit(cluster: &Cluster, mut spec: Value) -> Result<()> {
    (spec["cpus"], spec["mem"]) = (json!(0.5), json!(64));
    let file = cluster.dir.path().join("job.json");
    fs::write(&file, spec.to_string())?;
    job(cluster, &["submit", &file.display().to_string()]);
    Ok(())
}

/// Restarts the agent, and proves with a job that it works.
fn restart(cluster: &mut Cluster, name: &str) -> Result<()> {
    cluster.agents[0].kill();
    cluster.agents[0].start_again()?;
    submit(cluster, json!({"name": name, "command": "true"}))?;
    job(cluster, &["wait", name]);
    Ok(())
}

async fn offered(cluster: &Cluster) -> Result<Value> {
    let state = wire::get(&cluster.masters[0].address(), "/slaves")
        .await?
        .text();
    let state: Value = serde_json::from_str(&state)?;
    Ok(state["slaves"][0]["resources"]["gpus"].clone())
}

#[tokio::test]
async fn gpus_are_found_assigned_and_measured_whatever_their_driver_does() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    let driver = Driver::install(cluster.dir.path())?;
    let agent = cluster.start_agent(&["--attributes=gpu_memory_mb:7"])?;
    agent.spec.environment.extend(driver.environment());
    cluster.wait_for_agents(1).await;

    driver.set("unloaded")?;
    restart(&mut cluster, "without-driver")?;
    let dir = driver.0.display();
    let command = format!(
        "touch {dir}/got-$CUDA_VISIBLE_DEVICES; sleep 3; \
         until test -e {dir}/done; do sleep 0.2; done"
    );
    let constraints = ["gpu_model == h200", "gpu_memory_mb != 143360"];
    let train = json!({"name": "train", "count": 3, "gpus": 1, "constraints": constraints,
        "command": command});
    fs::set_permissions(&driver.0, fs::Permissions::from_mode(0o777))?;
    submit(&cluster, train)?;
    shows(&cluster, "job status train", "driver is not loaded").await;
    driver.clear("unloaded")?;
    for uuid in ["MIG-x", "MIG-y", "GPU-b"] {
        eventually(uuid, async || {
            fs::metadata(driver.0.join(format!("got-{uuid}")))
        })
        .await;
    }
    if !Path::new("/dev/nvidia-uvm").exists() {
        assert_eq!(fs::read_to_string(driver.0.join("modprobe"))?, "-u -c 0\n");
    }
    check_measurements(&cluster, &driver).await?;

    submit(
        &cluster,
        json!({"name": "hold", "gpus": 2, "command": "sleep 999"}),
    )?;
    wait_until_running(&cluster, "hold").await;
    driver.set("hangs")?;
    restart(&mut cluster, "beside-hung-driver")?;
    assert_eq!(offered(&cluster).await?, 3.0);
    let command = "test $CUDA_VISIBLE_DEVICES = GPU-b";
    submit(
        &cluster,
        json!({"name": "third", "gpus": 1, "command": command}),
    )?;
    job(&cluster, &["wait", "third"]);

    // After a reboot, the agent knows nothing about the GPUs.
    let work_dir = cluster.dir.path().join("agent-1");
    fs::remove_file(work_dir.join("gpus.json"))?;
    restart(&mut cluster, "hung-from-the-start")?;
    submit(
        &cluster,
        json!({"name": "next", "gpus": 1, "command": command}),
    )?;
    shows(&cluster, "job status next", "does not respond").await;

    // Without this marker, the work directory is like one of 0.9.0.
    fs::remove_file(work_dir.join("offer-gpus"))?;
    cluster.agents[0].kill();
    driver.clear("hangs")?;
    restart(&mut cluster, "upgraded")?;
    shows(&cluster, "job status next", "add gpu/nvidia").await;
    assert_eq!(offered(&cluster).await?, 0.0);
    let mut doctor = Command::new(binary());
    doctor
        .args(["doctor", "agent", "--offline", "--data-dir"])
        .arg(&work_dir);
    let said = String::from_utf8(doctor.envs(driver.environment()).output()?.stdout)?;
    ensure!(said.contains("add gpu/nvidia"), "{said}");
    cluster.agents[0].set_flag("--isolation=posix/cpu,posix/mem,gpu/nvidia");
    restart(&mut cluster, "opted-in")?;
    job(&cluster, &["wait", "next"]);
    assert_eq!(
        job(&cluster, &["status", "hold"])["runs"][0]["state"],
        "running"
    );
    Ok(())
}

/// Checks `task top` and the metrics while `train` runs, and `usage` once it has finished.
async fn check_measurements(cluster: &Cluster, driver: &Driver) -> Result<()> {
    for text in ["75%", "35840 of 143360", "4096 of 16384"] {
        shows(cluster, "task top", text).await;
    }
    let metrics = wire::get(&cluster.agents[0].address(), "/metrics")
        .await?
        .text();
    let values = |name: &str| {
        let lines = metrics.lines().filter(|it| it.starts_with(name));
        Vec::from_iter(lines.filter_map(|it| it.rsplit(' ').next()?.parse::<f64>().ok()))
    };
    assert_eq!(values("caprock_container_gpus_used{"), [0.75]);
    let bytes: f64 = values("caprock_container_gpu_memory_bytes{").iter().sum();
    assert_eq!(bytes as u64, 43 << 30);

    driver.set("done")?;
    job(cluster, &["wait", "train"]);
    let report: Value = serde_json::from_str(&succeeds(cluster, "usage -o json").await)?;
    let row = &report["rows"][0];
    let hours = |name: &str| row[name].as_f64().with_context(|| format!("{name}: {row}"));
    // Partitions report only their memory.
    let measured = hours("gpu_hours_allocated")? - hours("gpu_hours_unmeasured")?;
    let (busy, gib) = (hours("gpu_hours_used")?, hours("gpu_mem_gib_hours_used")?);
    ensure!(busy > 0.0 && busy < measured, "{row}");
    ensure!(gib >= 0.99 * 35.0 * busy / 0.75, "{row}");
    Ok(())
}
