//! `caprock cluster drill`. The tests of the Python package cover `caprock dev --chaos`, because
//! they have real schedulers.

use std::fs::File;
use std::process::Command;

use anyhow::{Context, Result};
use caprock_client::Masters;
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::process::{Signal, binary, signal_process};
use caprock_tests::{Cluster, Framework, eventually};
use serde_json::Value;

use crate::command::{failure, output, run};
use crate::own_machines::{Machines, shell, with_own_processes};
use crate::program::Program;
use crate::secure_cluster::SecureCluster;

/// The tests share their CPUs, so the default limit would judge the machine.
const PATIENT: &str = "--max-gap=45s";

/// Runs a drill, and checks its verdict.
async fn drill(masters: &str, flags: &[&str], verdict: &str) -> Result<Value> {
    let common = [
        "cluster",
        "drill",
        "-y",
        "-o=json",
        "--timeout=30s",
        "--masters",
        masters,
    ];
    let ended = run(&[&common, flags].concat()).await?;
    let report: Value = serde_json::from_str(&ended.stdout).context(ended.stderr)?;
    assert_eq!(
        report["verdict"], verdict,
        "{} {}",
        report["errors"], report["findings"]
    );
    assert_eq!(ended.success, verdict == "clean");
    Ok(report)
}

fn promises<'a>(report: &'a Value, status: &str) -> Vec<&'a Value> {
    let findings = report["findings"].as_array().into_iter().flatten();
    findings
        .filter(|it| it["status"] == status)
        .map(|it| &it["promise"])
        .collect()
}

/// Returns the flags that freeze and thaw a master of this cluster. A repair leaves a file.
fn freezing(cluster: &Cluster) -> [String; 2] {
    let pids = Vec::from_iter(
        cluster
            .masters
            .iter()
            .filter_map(|it| Some(it.pid()?.to_string())),
    );
    let pid = format!("$(echo {} | cut -d, -f$MASTER_ID)", pids.join(","));
    let dir = cluster.dir.path().display();
    [
        format!("--break=kill -STOP {pid}"),
        format!("--repair=echo thawing && kill -CONT {pid}; touch {dir}/repaired"),
    ]
}

async fn start_drill(cluster: &Cluster, flags: &[&str], until: &str) -> Result<Program> {
    let mut command = Command::new(binary());
    command.args([
        "cluster",
        "drill",
        "-y",
        PATIENT,
        "--timeout=30s",
        "--masters",
    ]);
    let log = cluster.dir.path().join("drill.log");
    let drill = Program::start(command.arg(cluster.addresses()).args(flags), log)?;
    prints(&drill, until).await;
    Ok(drill)
}

async fn prints(program: &Program, text: &str) {
    eventually(text, async || match program.output() {
        output if output.contains(text) => Ok(()),
        output => Err(output),
    })
    .await;
}

#[test]
fn drill_passes_when_masters_are_killed_and_unplugged() -> Result<()> {
    let name = "drill::drill_passes_when_masters_are_killed_and_unplugged";
    with_own_processes(name, async {
        let machines = Machines::new(&["m1", "m2", "m3", "a"])?;
        shell("ip addr add 10.7.0.100/24 dev hub")?;
        let masters = "10.7.0.1:5050,10.7.0.2:5050,10.7.0.3:5050";
        let start = format!(
            "ip netns exec m$MASTER_ID {} master --id $MASTER_ID --listen $MASTER_HOST:5050 \
             --quorum 1=10.7.0.1:5050,2=10.7.0.2:5050,3=10.7.0.3:5050 --open 10.7.0.0/24 \
             --data-dir {dir}/m$MASTER_ID >> {dir}/m$MASTER_ID.log 2>&1 &",
            binary().display(),
            dir = machines.dir.path().display()
        );
        shell(&format!(
            "for MASTER_ID in 1 2 3; do MASTER_HOST=10.7.0.$MASTER_ID; {start} done"
        ))?;
        let work_dir = format!("--work-dir={}", machines.disk("a").display());
        let agent = [
            "agent",
            "--listen=10.7.0.4:5051",
            "--masters",
            masters,
            &work_dir,
        ];
        let _agent = machines.start("a", &agent.map(str::to_owned))?;
        let mut framework = Framework::subscribe(masters.parse()?, "bystander").await?;
        framework.launch("steady", "sleep 600").await?;
        framework.wait_for("steady", TaskState::TaskRunning).await?;
        let job = ["job", "submit", "--command=sleep 600", "--masters", masters];
        output(&job).await?;
        let page = machines.disk("drill.html");
        let drills = async {
            for (rounds, fail, repair) in [
                ("2", "kill -9 $(ip netns pids m$MASTER_ID)", start.as_str()),
                (
                    "1",
                    "ip link set to-m$MASTER_ID down",
                    "ip link set to-m$MASTER_ID up",
                ),
            ] {
                let html = format!("--html={}", page.display());
                let flags = [
                    PATIENT, &html, "--rounds", rounds, "--break", fail, "--repair", repair,
                ];
                let report = drill(masters, &flags, "clean").await?;
                for promise in [
                    "frameworks resubscribe in time",
                    "no task is lost",
                    "no running batch task is started again",
                    "accepted jobs run exactly once",
                ] {
                    assert!(
                        promises(&report, "ok").contains(&&promise.into()),
                        "{report}"
                    );
                }
                let round = &report["rounds"][0];
                assert_ne!(round["member"], round["new_leader"]);
                assert!(round["gaps_ms"]["write"].as_u64() > Some(0), "{round}");
            }
            anyhow::Ok(())
        };
        tokio::select! {
            result = drills => result?,
            result = async { loop { framework.next().await?; } } => return result,
        }
        assert!(std::fs::read_to_string(page)?.contains("framework bystander"));
        Ok(())
    })
}

#[tokio::test]
async fn drill_stops_and_repairs_when_a_scheduler_never_resubscribes() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let home: Masters = cluster.masters[cluster.leader().await].address().parse()?;
    let _stuck = Framework::subscribe(home.pinned(), "stuck").await?;
    let [fail, repair] = freezing(&cluster);
    let report = drill(&cluster.addresses(), &[&fail, &repair], "broken").await?;
    assert_eq!(
        promises(&report, "broken"),
        ["frameworks resubscribe in time"]
    );
    let last = report["rounds"].as_array().and_then(|it| it.last());
    assert!(
        last.is_some_and(|it| it["resumed_ms"].is_null()),
        "{report}"
    );
    cluster.assert_members_agree().await;
    Ok(())
}

#[tokio::test]
async fn drill_repairs_and_cleans_up_after_ctrl_c_or_a_failed_command() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let (masters, repaired) = (cluster.addresses(), cluster.dir.path().join("repaired"));
    let [fail, repair] = freezing(&cluster);
    let interrupt = format!("{fail}; kill -INT $PPID");
    for (flags, error) in [
        ([interrupt.as_str(), "--rounds=3"], "interrupted"),
        (["--break=exit 7", "--rounds=1"], "exit status: 7"),
    ] {
        let flags = [PATIENT, &repair, flags[0], flags[1]];
        let report = drill(&masters, &flags, "incomplete").await?;
        assert!(report["errors"].to_string().contains(error), "{report}");
        std::fs::remove_file(&repaired)?;
        let frameworks = output(&["framework", "list", "--masters", &masters]).await?;
        assert!(!frameworks.contains("drill"), "{frameworks}");
    }
    // Like a terminal that was closed, this device fails every write.
    let mut command = Command::new(binary());
    command.args([
        "cluster",
        "drill",
        "-y",
        "--timeout=30s",
        "--masters",
        &masters,
    ]);
    command
        .args([PATIENT, &interrupt, &repair])
        .stderr(File::create("/dev/full")?);
    let ended = tokio::task::spawn_blocking(move || command.output()).await??;
    assert_eq!(ended.status.code(), Some(3));
    cluster.assert_members_agree().await;
    Ok(())
}

#[tokio::test]
async fn drill_keeps_followers_broken_and_reports_for_ci() -> Result<()> {
    let cluster = Cluster::start(3, 1).await?;
    let (masters, xml) = (cluster.addresses(), cluster.dir.path().join("drill.xml"));
    let job = "{name: db, service: {}, lost_after: 20s, command: sleep 600}";
    let file = cluster.dir.path().join("db.yaml").display().to_string();
    std::fs::write(&file, job)?;
    output(&["job", "submit", "--wait", &file, "--masters", &masters]).await?;
    let [fail, repair] = freezing(&cluster);
    let junit = format!("--junit={}", xml.display());
    let probe = format!("--probe=http://{}/health", cluster.agents[0].address());
    let lasting = ["--followers", "--fault-duration=3s", PATIENT];
    let flags = [&lasting[..], &[fail.as_str(), &repair, &junit, &probe]].concat();
    let report = drill(&masters, &flags, "clean").await?;
    let plan = report["plan"].as_str().context("no plan")?;
    assert!(
        plan.contains("after 20s, lost_after") && plan.contains("only if the repair is slow"),
        "{plan}"
    );
    let rounds = report["rounds"].as_array().context("no rounds")?;
    assert_eq!(rounds.len(), 2);
    for round in rounds {
        assert_eq!(round["fault"], "break_follower");
        assert!(round["held_until_ms"].as_u64() >= round["begin_ms"].as_u64().map(|it| it + 3000));
        assert!(round["gaps_ms"]["custom"].is_u64(), "{round}");
    }
    assert_eq!(report["restarts"][0]["name"], "db");
    let (xml, id) = (std::fs::read_to_string(xml)?, &report["cluster_id"]);
    assert!(xml.contains(&format!("\"cluster\" value={id}")), "{xml}");
    assert!(xml.contains("your own probe succeeds in time"), "{xml}");
    Ok(())
}

#[tokio::test]
async fn lasting_fault_that_ends_by_itself_is_incomplete() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let [fail, repair] = freezing(&cluster);
    let thaw = repair.trim_start_matches("--repair=");
    let fail = format!("{fail}; (sleep 5; {thaw}) &");
    let flags = ["--fault-duration=10m", PATIENT, &fail, &repair];
    let report = drill(&cluster.addresses(), &flags, "incomplete").await?;
    let errors = report["errors"].to_string();
    assert!(errors.contains("before --fault-duration"), "{errors}");
    Ok(())
}

#[tokio::test]
async fn own_probe_breaks_a_drill_that_may_keep_going() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let (masters, down) = (cluster.addresses(), cluster.dir.path().join("down"));
    let refused = ["cluster", "drill", "-y", "--probe=echo no database; false"];
    let refusal = failure(&[&refused[..], &[PATIENT, "--masters", &masters]].concat()).await?;
    assert!(refusal.contains("without a fault") && refusal.contains("no database"));

    // The probe fails in the first round, until its repair.
    let ([fail, repair], down) = (freezing(&cluster), down.display());
    let fail = format!("{fail}; [ -e {down}.once ] || touch {down} {down}.once");
    let repair = format!("{repair}; rm -f {down}");
    let probe = format!("--probe=test ! -e {down}");
    let flags = [fail.as_str(), &repair, &probe, "--rounds=2", "--keep-going"];
    let report = drill(&masters, &flags, "broken").await?;
    let own = Value::from("your own probe succeeds in time");
    assert!(promises(&report, "broken").contains(&&own), "{report}");
    assert!(report["rounds"][0]["gaps_ms"]["custom"].as_u64() > Some(10_000));
    assert!(report["rounds"][1]["resumed_ms"].is_u64(), "{report}");
    Ok(())
}

#[tokio::test]
async fn second_drill_may_observe_but_causes_no_faults() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let (masters, hold) = (cluster.addresses(), cluster.dir.path().join("hold"));
    std::fs::write(&hold, "")?;
    let fail = format!(
        "--break=while [ -e {} ]; do sleep 0.1; done; false",
        hold.display()
    );
    let first = start_drill(&cluster, &[&fail, "--repair=true"], "round 1").await?;
    let second = [
        "cluster",
        "drill",
        "-y",
        "--timeout=30s",
        PATIENT,
        "--masters",
        &masters,
    ];
    let refusal = failure(&second).await?;
    assert!(refusal.contains("another drill is running"), "{refusal}");
    let report = drill(&masters, &[PATIENT, "--observe=1s"], "incomplete").await?;
    assert!(!report.to_string().contains("another drill"), "{report}");
    std::fs::remove_file(hold)?;
    prints(&first, "verdict: incomplete").await;
    Ok(())
}

#[tokio::test]
async fn drill_observes_a_failover_and_then_refuses_the_weakened_cluster() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    let mut drill = start_drill(&cluster, &["--observe=5m"], "cause the faults now").await?;
    cluster.kill_leader().await;
    prints(&drill, " leads, write").await;
    signal_process(drill.child.id(), Signal::INT)?;
    let report = drill.finished().await?;
    assert!(report.contains("ok        writes resume"), "{report}");
    assert!(report.contains("unchecked all members"), "{report}");
    let masters = format!("--masters={}", cluster.addresses());
    let old = cluster.dir.path().join("old.xml");
    std::fs::write(&old, "the report of an earlier drill")?;
    let junit = format!("--junit={}", old.display());
    let refusal = failure(&["cluster", "drill", "-y", "--timeout=3s", &junit, &masters]).await?;
    assert!(refusal.contains("must be healthy"), "{refusal}");
    let xml = std::fs::read_to_string(old)?;
    assert!(
        xml.contains("errors=\"1\"") && xml.contains("must be healthy"),
        "{xml}"
    );

    let single = Cluster::start(1, 0).await?;
    let refusal = failure(&["cluster", "drill", "-y", "--masters", &single.addresses()]).await?;
    assert!(refusal.contains("cannot tolerate a failure"), "{refusal}");
    Ok(())
}

#[tokio::test]
async fn drill_names_a_missing_right_and_evicts_nothing_from_a_full_cluster() -> Result<()> {
    let acls = r#"--acls={"role_bindings": [{"role": "admin", "principals": ["admin"]}]}"#;
    let cluster = SecureCluster::start("127.0.0.1", &["node"], &[acls]).await?;
    let fill = "caprock team create shop && caprock team add shop ann && \
                echo \"{name: filler, user: $ME, cpus: 4, count: 2, preemptible: true, \
                priority: -5, command: sleep 600}\" | caprock job submit --team default -";
    cluster.output(fill).await?;
    cluster.until("caprock task list", "TASK_RUNNING").await;
    cluster
        .fails("caprock cluster drill -y $ANN", "'manage_members'")
        .await?;
    cluster
        .fails(
            "caprock cluster drill --observe 1m $ANN",
            "only your own work",
        )
        .await?;
    let script = format!("caprock cluster drill -y --team shop --rounds 1 {PATIENT}");
    cluster
        .prints(&script, "unchecked jobs start in time")
        .await?;
    let events = cluster.output("caprock cluster events --kind job").await?;
    assert!(
        events.contains("filler") && !events.contains("evicted"),
        "{events}"
    );
    Ok(())
}
