//! Tests of the metrics of an agent that runs tasks.

use std::collections::BTreeMap;

use caprock_proto::mesos::v1::command_info::Uri;
use caprock_proto::mesos::v1::{TaskState, value};

use super::fake::command_task;
use super::{get_json, request, until, world, world_with};

#[tokio::test(flavor = "multi_thread")]
async fn usage_fetches_and_removals_appear_in_metrics() {
    let mut world = world().await;
    for (id, uri) in [("good", "file:///etc/passwd"), ("bad", "file:///no/file")] {
        let mut task = command_task(id, "sleep 1000");
        task.command.as_mut().unwrap().uris.push(Uri {
            value: uri.into(),
            ..Uri::default()
        });
        world.master.launch(task);
    }
    world
        .master
        .receive_state("bad", TaskState::TaskFailed)
        .await;
    let url = world.agent.url("/metrics/snapshot");
    until("one task runs and one sandbox is to be removed", || {
        let metrics = get_json(&url);
        metrics["slave/tasks_running"] == 1.0 && metrics["gc/path_removals_pending"] == 1.0
    });
    let metrics = get_json(&url);
    assert_eq!(metrics["slave/cpus_total"], 4.0);
    let used = metrics["slave/cpus_used"].as_f64().unwrap();
    assert!(used > 0.0 && metrics["slave/cpus_percent"] == used / 4.0);
    assert_eq!(metrics["containerizer/fetcher/task_fetches_succeeded"], 1.0);
    assert_eq!(metrics["containerizer/fetcher/task_fetches_failed"], 1.0);
    assert_eq!(metrics["containerizer/mesos/container_destroy_errors"], 0.0);
    let age = &metrics["slave/executor_directory_max_allowed_age_secs"];
    assert!(age.as_f64().unwrap() <= 7.0 * 24.0 * 3_600.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_are_measured_by_their_cgroups() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world_with(&["--isolation=cgroups/cpu,cgroups/mem"]).await;
    // This process is an orphan with its own session.
    let script = "(setsid sleep 1000 &); head -c 5000000 /dev/zero > file; exec sleep 1000";
    let mut limited = command_task("limited", script);
    let limits = [("cpus", 0.5), ("mem", 64.0)];
    let limits = limits.map(|(name, value)| (name.to_string(), value::Scalar { value }));
    limited.limits = BTreeMap::from(limits).into_iter().collect();
    let mut free = command_task("free", "sleep 1000");
    let infinite = value::Scalar {
        value: f64::INFINITY,
    };
    free.limits.insert("mem".into(), infinite);
    for (id, task) in [("limited", limited), ("free", free)] {
        world.master.launch(task);
        world.master.receive_state(id, TaskState::TaskRunning).await;
    }

    let measured = |path: &str, id: &str| {
        let rows = get_json(&world.agent.url(path));
        let rows = rows.as_array().unwrap().iter();
        let mut rows = rows.filter(|row| row["executor_id"] == id);
        rows.next().unwrap()["statistics"].clone()
    };
    for path in ["/monitor/statistics", "/containers"] {
        until("its file is in the page cache", || {
            let found = measured(path, "limited");
            found["mem_cache_bytes"].as_u64().unwrap() >= 5_000_000 && found["processes"] == 2
        });
        let found = measured(path, "limited");
        let (soft, hard) = (&found["mem_soft_limit_bytes"], &found["mem_limit_bytes"]);
        assert_eq!(
            (soft.as_u64(), hard.as_u64()),
            (Some(32 << 20), Some(64 << 20))
        );
        assert_eq!(found["cpus_limit"], 0.5);
        assert!(found["cpus_soft_limit"].as_f64().unwrap() > 0.0);
        let total = found["mem_total_bytes"].as_u64().unwrap();
        assert!(total > found["mem_rss_bytes"].as_u64().unwrap());
        // The limit is the host's total.
        let machine = get_json(&world.agent.url("/system/stats.json"));
        let limit = measured(path, "free")["mem_limit_bytes"].as_f64();
        assert_eq!(limit, machine["mem_total_bytes"].as_f64());
    }

    let (status, text) = request("GET", &world.agent.url("/metrics"), None, "");
    assert_eq!(status, 200);
    let value = |name: &str| -> f64 {
        let start = format!("{name}{{framework_id=\"F0\",executor_id=\"limited\",container_id=");
        let line = text.lines().find(|line| line.starts_with(&start));
        let line = line.unwrap_or_else(|| panic!("{name} is missing in {text}"));
        line.rsplit(' ').next().unwrap().parse().unwrap()
    };
    assert_eq!(value("caprock_container_memory_limit_bytes"), 67_108_864.0);
    assert!(value("caprock_container_memory_peak_bytes") >= 5_000_000.0);
    assert_eq!(value("caprock_container_processes"), 2.0);
    assert_eq!(value("caprock_container_oom_kills_total"), 0.0);
    assert!(value("caprock_container_cpu_seconds_total") >= 0.0);
}
