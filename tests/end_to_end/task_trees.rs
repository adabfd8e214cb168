//! What agents do with workspaces, inputs and results, also when something fails on the way.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;

use anyhow::{Result, ensure};
use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_model::tree::Digest;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

use crate::cli::{caprock, stderr};
use crate::jobs::{job, try_job, wait_until_running};
use crate::own_machines::on_own_machines;

/// Creates the directory `project` beside the job files.
fn project(cluster: &Cluster, files: &[(&str, &[u8])]) -> Result<()> {
    let directory = cluster.dir.path().join("project");
    fs::create_dir_all(&directory)?;
    for (name, contents) in files {
        fs::write(directory.join(name), contents)?;
    }
    Ok(())
}

fn submit(cluster: &Cluster, spec: &Value) -> Result<()> {
    let file = cluster.dir.path().join("job.json");
    fs::write(&file, spec.to_string())?;
    job(cluster, &["submit", &file.to_string_lossy()]);
    Ok(())
}

fn status(cluster: &Cluster, name: &str) -> String {
    job(cluster, &["status", name]).to_string()
}

fn succeeds(cluster: &Cluster, name: &str) -> Result<()> {
    let waited = try_job(cluster, &["wait", name, "--deadline=100s"]);
    ensure!(waited.status.success(), "{}", status(cluster, name));
    Ok(())
}

/// Copies a result of a job, and returns where it is.
fn copy(cluster: &Cluster, name: &str, path: &str) -> Result<PathBuf> {
    let directory = cluster.dir.path().join(format!("copy-{name}"));
    fs::create_dir_all(&directory)?;
    job(cluster, &["cp", name, path, &directory.to_string_lossy()]);
    Ok(directory.join(path))
}

async fn wait_for_status(cluster: &Cluster, name: &str, words: &str) {
    eventually(&format!("'{words}' in the status"), async || {
        let status = status(cluster, name);
        status.contains(words).then_some(()).ok_or(status)
    })
    .await;
}

#[tokio::test]
async fn hundred_tasks_share_one_download_of_a_workspace_and_of_a_checked_file() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let numbers = (0..100_000u32).flat_map(|it| Digest::of(&it.to_le_bytes()).0);
    let data = Vec::from_iter(numbers);
    project(&cluster, &[("data", &data), ("a", b"old"), ("b", b"old")])?;
    // The server answers once, so a second download would fail its task.
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let uri = format!("http://{}/a", listener.local_addr()?);
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept()?;
        let mut lines = BufReader::new(&stream).lines();
        while lines.next().transpose()?.is_some_and(|it| !it.is_empty()) {}
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nnew")
    });
    let command = format!("test $(wc -c < data)$(cat a b) = {}newnew", data.len());
    let spec = json!({
        "name": "sweep", "count": 100, "cpus": 0.1, "mem": 32, "workspace": "project",
        "fetch": {"uri": uri, "sha256": Digest::of(b"new")}, "files": {"b": "new"},
        "command": command,
    });
    submit(&cluster, &spec)?;
    succeeds(&cluster, "sweep")?;
    let metrics = wire::metrics(&cluster.agents[0].address()).await?;
    let times = metrics["containerizer/store/downloaded_bytes"] / data.len() as f64;
    assert!((1.0..1.1).contains(&times), "{times}");
    Ok(server.join().expect("the server does not panic")?)
}

#[tokio::test]
async fn saving_waits_for_the_masters_and_resumes_after_a_restart_of_the_agent() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    let spec = json!({
        "name": "train", "results": ["model"],
        "command": "until test -e host/go; do sleep 0.1; done; echo done; echo 7 > model",
        "volumes": {"host_path": cluster.dir.path(), "path": "host"},
    });
    submit(&cluster, &spec)?;
    wait_until_running(&cluster, "train").await;
    cluster.masters[0].kill();
    fs::write(cluster.dir.path().join("go"), "")?;
    eventually("a failed attempt to save", async || {
        let log = cluster.agents[0].log();
        log.contains("cannot store results")
            .then_some(())
            .ok_or(log)
    })
    .await;
    cluster.agents[0].kill();
    cluster.agents[0].start_again()?;
    cluster.masters[0].start_again()?;
    succeeds(&cluster, "train")?;
    cluster.agents[0].kill();
    assert_eq!(
        fs::read_to_string(copy(&cluster, "train", "model")?)?,
        "7\n"
    );
    let logs = caprock(&["job", "logs", "train", "--masters", &cluster.addresses()]);
    assert_eq!(logs.stdout, b"done\n", "{}", stderr(&logs));
    Ok(())
}

#[tokio::test]
async fn result_waits_for_a_full_store_until_it_fits_or_is_cancelled() -> Result<()> {
    let mut cluster = Cluster::start_with(1, 0, &["--max-store-size=1MB"]).await?;
    cluster.start_agent(&["--gc-delay=1secs"])?;
    for name in ["kept", "dropped"] {
        let command = "head -c 4000000 /dev/urandom > model";
        submit(
            &cluster,
            &json!({"name": name, "command": command, "results": ["model"]}),
        )?;
        wait_for_status(&cluster, name, "max-store-size").await;
    }
    let command = "truncate -s 1T model";
    submit(
        &cluster,
        &json!({"name": "huge", "command": command, "results": ["model"]}),
    )?;
    wait_for_status(&cluster, "huge", "its results cannot be stored").await;
    let masters = format!("--masters={}", cluster.addresses());
    eventually("the status to warn", async || {
        let status = String::from_utf8_lossy(&caprock(&["status", &masters]).stdout).into_owned();
        let warns = status.contains("the results of 2 tasks wait");
        warns.then_some(()).ok_or(status)
    })
    .await;
    job(&cluster, &["cancel", "dropped"]);
    eventually("the cancelled task to end", async || {
        let state = job(&cluster, &["status", "dropped"])["state"].clone();
        (state == "cancelled").then_some(()).ok_or(state)
    })
    .await;
    assert!(status(&cluster, "dropped").contains("'caprock task cp dropped.2.0.1 model"));
    crate::command::output(&["settings", "set", "max-store-size", "100MB", &masters]).await?;
    succeeds(&cluster, "kept")?;
    assert_eq!(
        copy(&cluster, "kept", "model")?.metadata()?.len(),
        4_000_000
    );
    Ok(())
}

#[tokio::test]
async fn links_bring_nothing_from_outside_the_sandbox_into_a_result() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    project(&cluster, &[("private", b"sesame")])?;
    let outside = cluster.dir.path().join("project").display().to_string();
    let command = format!("echo 1 > own; ln -s {outside} away; ln -sf {outside}/private stdout");
    let spec = json!({"name": "links", "command": command, "results": ["own", "away/private"]});
    submit(&cluster, &spec)?;
    let failure = succeeds(&cluster, "links").unwrap_err().to_string();
    assert!(failure.contains("no result at 'away/private'"), "{failure}");
    let logs = caprock(&["job", "logs", "links", "--masters", &cluster.addresses()]);
    assert!(!String::from_utf8(logs.stdout)?.contains("sesame"));
    // The project is in a temporary directory, and a link into one would fail the task.
    let command = "ln -s /etc away; mkdir out; ln -s ../away/passwd out/link";
    submit(
        &cluster,
        &json!({"name": "first", "command": command, "results": ["out"]}),
    )?;
    let command = "test -L inputs/first/out/link && ! test -e inputs/first/out/link";
    submit(
        &cluster,
        &json!({"name": "next", "command": command, "inputs": ["first"]}),
    )?;
    succeeds(&cluster, "next")?;
    assert_eq!(fs::read_to_string(copy(&cluster, "links", "own")?)?, "1\n");
    Ok(())
}

#[tokio::test]
async fn task_at_its_time_limit_leaves_its_checkpoint_to_the_next_attempt() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    project(&cluster, &[("epochs", b"7\n")])?;
    let spec = json!({
        "name": "train", "workspace": "project", "results": ["model"], "time_limit": "5s",
        "retries": 1, "backoff": "1s",
        "command": "cp inputs/train/model . || { cp epochs model; exec sleep 900; }",
        "sidecars": [{"name": "proxy", "command": "exec sleep 900"},
            {"name": "setup", "init": true, "command": "test -e epochs"}],
    });
    submit(&cluster, &spec)?;
    succeeds(&cluster, "train")?;
    assert_eq!(
        fs::read_to_string(copy(&cluster, "train", "model")?)?,
        "7\n"
    );
    Ok(())
}

#[tokio::test]
async fn tasks_get_their_fullest_checkpoint_and_the_newest_run_of_a_schedule() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let command = "mkdir model; mkdir host/first && touch model/epoch model/rate && exit 1; \
                   mkdir host/second && exit 1; mkdir host/third && touch model/rate && exit 1; \
                   test -e inputs/train/model/epoch";
    let spec = json!({
        "name": "train", "results": ["model"], "retries": 3, "backoff": "200ms", "command": command,
        "volumes": {"host_path": cluster.dir.path(), "path": "host"},
    });
    submit(&cluster, &spec)?;
    succeeds(&cluster, "train")?;
    assert_eq!(copy(&cluster, "train", "model")?.read_dir()?.count(), 0);

    // One file has both schedules. The first has a single task, and the second copies its input.
    let yearly = "0 0 1 1 *";
    let command =
        "cp -r inputs/count out; cat inputs/count/*/rows > out/total; test -d inputs/train/model";
    let pipeline = json!([
        {"name": "count", "schedule": yearly, "results": "rows",
            "command": "echo $CAPROCK_JOB_ID > rows"},
        {"name": "total", "schedule": yearly, "inputs": ["count", 1], "results": "out",
            "command": command},
    ]);
    submit(&cluster, &pipeline)?;
    for run in ["4\n", "6\n"] {
        job(&cluster, &["run", "count"]);
        job(&cluster, &["run", "total"]);
        succeeds(&cluster, "total")?;
        let out = copy(&cluster, "total", "out")?;
        assert_eq!(fs::read_to_string(out.join("total"))?, run);
        assert_eq!(out.read_dir()?.count(), 2, "the link '0' is no result");
    }
    Ok(())
}

#[tokio::test]
async fn large_result_passes_through_an_agent_without_filling_its_memory() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let pid = cluster.agents[0].pid().expect("the agent runs");
    let peak_megabytes = || -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let peak = status.lines().find_map(|it| it.strip_prefix("VmHWM:"));
        let peak = peak.unwrap_or_default().trim_end_matches("kB").trim();
        Ok(peak.parse::<u64>()? >> 10)
    };
    let mut before = 0;
    // The first round loads the code.
    for bytes in [1, 200_000_000] {
        before = peak_megabytes()?;
        let command = format!("head -c {bytes} /dev/urandom > out");
        let spec = json!({"name": "first", "command": command, "results": ["out"]});
        submit(&cluster, &spec)?;
        let command = format!("test $(wc -c < inputs/first/out) = {bytes}");
        let spec = json!({"name": "next", "command": command, "inputs": ["first"]});
        submit(&cluster, &spec)?;
        succeeds(&cluster, "next")?;
    }
    let added = peak_megabytes()? - before;
    assert!(added < 100, "{added} MB");
    Ok(())
}

#[tokio::test]
async fn output_file_and_linked_files_in_the_sandbox_outlive_their_machine() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    let work = "echo $((6 * 7)); echo 7 > real; mkdir out; ln -s $PWD/real out/best";
    let script = format!("#!/bin/sh\n#SBATCH -J script -o logs/%j.out\n{work}\n");
    project(&cluster, &[("job.sh", script.as_bytes())])?;
    let directory = cluster.dir.path().join("project");
    let (workspace, script) = (directory.to_string_lossy(), directory.join("job.sh"));
    let script = script.to_string_lossy();
    let masters = format!("--masters={}", cluster.addresses());
    let flags: [&str; 4] = [&masters, "--workspace", &workspace, "--result=out"];
    let submitted = caprock(&[&["job", "submit"][..], &flags, &[&*script]].concat());
    ensure!(submitted.status.success(), "{}", stderr(&submitted));
    let spec = json!({"name": "plain", "command": work, "output": "%j.out", "results": ["out"]});
    submit(&cluster, &spec)?;
    succeeds(&cluster, "script")?;
    succeeds(&cluster, "plain")?;
    cluster.agents[0].kill();
    for name in ["script", "plain"] {
        let logs = caprock(&["job", "logs", name, "--masters", &cluster.addresses()]);
        assert!(logs.stdout.ends_with(b".out\n42\n"), "{logs:?}");
        assert_eq!(fs::read(copy(&cluster, name, "out")?.join("best"))?, b"7\n");
    }
    Ok(())
}

#[test]
fn command_of_an_image_starts_in_the_workspace_and_leaves_private_results() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "task_trees::command_of_an_image_starts_in_the_workspace_and_leaves_private_results";
    on_own_machines(name, async {
        let registry = TestRegistry::start(Access::Everybody);
        let mut busybox = TestImage::busybox();
        busybox.config["WorkingDir"] = "/bin".into();
        busybox.config["User"] = "1234".into();
        let image = registry.push("app:1", &busybox);
        let cluster = Cluster::start(1, 1).await?;
        project(&cluster, &[("data", b"7\n")])?;
        let users = [json!({"user": "nobody"}), json!({"image_user": true})];
        for (name, mut spec) in ["own", "its"].into_iter().zip(users) {
            (spec["name"], spec["image"]) = (name.into(), image.as_str().into());
            (spec["workspace"], spec["results"]) = ("project".into(), json!(["model"]));
            spec["command"] = "umask 077; echo 8 >> data; cat data > model".into();
            submit(&cluster, &spec)?;
            succeeds(&cluster, name)?;
            assert_eq!(
                fs::read_to_string(copy(&cluster, name, "model")?)?,
                "7\n8\n"
            );
        }
        // The link must lead to the sandbox as it is mounted in the image.
        let reader = json!({
            "name": "next", "image": image.as_str(), "image_user": true, "inputs": ["its"],
            "command": "grep 8 inputs/its/0/model",
        });
        submit(&cluster, &reader)?;
        succeeds(&cluster, "next")?;
        Ok(())
    })
}
