//! Tests that Caprock masters can replace the master of a real Mesos cluster, and that the cluster
//! can switch back.

mod interrupted;
pub mod mesos;
mod zookeeper;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_client::Operator;
use caprock_proto::mesos::v1::master::{self, response::get_agents};
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    AgentId, ExecutorInfo, FrameworkInfo, Offer, OperationState, TaskGroupInfo, TaskState,
    executor_info,
};
use caprock_tests::cluster::{LASTING_LEADER, free_ports, test_dir};
use caprock_tests::framework::{command_task, info, scalar};
use caprock_tests::{Cluster, Framework, eventually, operations, wire};
use serde_json::{Value, json};

use crate::certificates::operate;
use crate::command::{failure, output};
use crate::libmesos::Driver;
use mesos::Mesos;

/// Waits until these agents, sorted by host name, are the active ones.
async fn active(operator: &Operator, hostnames: &[&str]) -> Vec<get_agents::Agent> {
    eventually("active agents", async || {
        let response = operator.get(master::call::Type::GetAgents).await?;
        let mut agents = response.get_agents.unwrap_or_default().agents;
        agents.retain(|agent| agent.active);
        agents.sort_by(|a, b| a.agent_info.hostname.cmp(&b.agent_info.hostname));
        let found: Vec<&str> = agents.iter().map(|it| &*it.agent_info.hostname).collect();
        ensure!(found == hostnames, "{found:?}");
        Ok(agents)
    })
    .await
}

fn ids(agents: &[get_agents::Agent]) -> Vec<AgentId> {
    let ids = agents.iter().map(|agent| agent.agent_info.id.clone());
    ids.flatten().collect()
}

async fn json_of(arguments: &[&str]) -> Result<Value> {
    let text = output(&[arguments, &["-o", "json"]].concat()).await?;
    Ok(serde_json::from_str(&text)?)
}

async fn offer_on(framework: &mut Framework, agent: &AgentId) -> Result<Offer> {
    loop {
        let fits = |it: &Offer| it.agent_id == *agent && scalar(&it.resources, "cpus") >= 1.0;
        if let Some(at) = framework.offers.iter().position(fits) {
            return Ok(framework.offers.remove(at));
        }
        framework.next().await?;
    }
}

async fn start(framework: &mut Framework, agent: &AgentId, id: &str, command: &str) -> Result<()> {
    let launch = |offer: &Offer| Operation {
        launch: Some(operation::Launch {
            task_infos: vec![command_task(id, command, offer)],
        }),
        ..operations::of_kind(operation::Type::Launch, "")
    };
    start_with(framework, agent, id, launch).await
}

/// Launches a task group of two sleepers.
fn group(offer: &Offer, dir: &Path, ids: [&str; 2]) -> Operation {
    let tasks = ids.map(|id| command_task(id, &sleeper(dir, id), offer));
    let mut resources = tasks[0].resources.clone();
    let mut disk = resources.iter().find(|it| it.name == "mem").cloned();
    disk.iter_mut()
        .for_each(|it| "disk".clone_into(&mut it.name));
    resources.extend(disk);
    let executor = ExecutorInfo {
        r#type: Some(executor_info::Type::Default.into()),
        executor_id: "group".into(),
        framework_id: Some(offer.framework_id.clone()),
        resources,
        ..ExecutorInfo::default()
    };
    let tasks = tasks.to_vec();
    Operation {
        launch_group: Some(operation::LaunchGroup {
            executor,
            task_group: TaskGroupInfo { tasks },
        }),
        ..operations::of_kind(operation::Type::LaunchGroup, "")
    }
}

/// Accepts an offer with an operation that launches the task `id`, and waits until that runs.
pub async fn start_with(
    framework: &mut Framework,
    agent: &AgentId,
    id: &str,
    launch: impl Fn(&Offer) -> Operation,
) -> Result<()> {
    loop {
        let offer = offer_on(framework, agent).await?;
        operations::accept(framework, &offer, vec![launch(&offer)]).await?;
        let started = framework.wait_for(id, TaskState::TaskRunning).await;
        // An agent that reregisters twice loses the offers that were made in between.
        let mut statuses = framework.statuses.get(id).into_iter().flatten();
        if !statuses.any(|status| status.reason() == Reason::InvalidOffers) {
            return started.map(drop);
        }
        framework.statuses.remove(id);
    }
}

async fn kill(framework: &mut Framework, id: &str) -> Result<()> {
    let call = Call {
        r#type: Some(call::Type::Kill.into()),
        kill: Some(call::Kill {
            task_id: id.into(),
            ..call::Kill::default()
        }),
        ..Call::default()
    };
    framework.call(&call).await?;
    framework.wait_for(id, TaskState::TaskKilled).await?;
    Ok(())
}

async fn reserve(framework: &mut Framework, agent: &AgentId, what: &str) -> Result<()> {
    let offer = offer_on(framework, agent).await?;
    operations::accept(framework, &offer, vec![operations::reserve(what, what)]).await?;
    let status = operations::finished(framework, what).await?;
    ensure!(
        status.state() == OperationState::OperationFinished,
        "{status:?}"
    );
    Ok(())
}

/// Returns a command that appends its process ID to a file and keeps running.
pub fn sleeper(dir: &Path, name: &str) -> String {
    format!(
        "echo {name} is up; echo $$ >> {}/{name}.pid; exec sleep 1000",
        dir.display()
    )
}

/// Checks that each task was started exactly once, and that this process still runs.
pub fn assert_same_processes(dir: &Path, names: &[&str]) -> Result<()> {
    for name in names {
        let pids = std::fs::read_to_string(dir.join(format!("{name}.pid")))?;
        let command = std::fs::read(format!("/proc/{}/cmdline", pids.trim()));
        ensure!(
            command.is_ok_and(|it| it.starts_with(b"sleep")),
            "{name}: {pids}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn mesos_cluster_switches_to_caprock_masters_and_back() -> Result<()> {
    let Some(mesos) = Mesos::new()? else {
        return Ok(());
    };
    let (dir, ports) = (mesos.dir.path(), free_ports(3)?);
    let address = format!("127.0.0.1:{}", ports[0]);
    let at_address = Operator::new(address.parse()?, Duration::from_secs(20));
    let driver_of = |id: &str| {
        let arguments = [&address, "role=old", &format!("id={id}")];
        Driver::start_in(
            &mesos.library,
            dir,
            &arguments[..2 + usize::from(!id.is_empty())],
        )
    };

    // Start a Mesos cluster with two frameworks. Agent b is reserved for the one on libmesos.
    let mut mesos_master = mesos.master(ports[0])?;
    let mut agent_a = mesos.agent("a", &address, &[])?;
    let reserved = [("RESOURCES", "cpus(old):4;mem(old):4096;disk:1")];
    let _agent_b = mesos.agent("b", &address, &reserved)?;
    let agents = ids(&active(&at_address, &["a", "b"]).await);
    let a = &agents[0];
    let mut driver = driver_of("")?;
    let driver_id = driver.hears("registered").await;
    driver.order(&format!("run kept {}", sleeper(dir, "kept")))?;
    let mut web = Framework::subscribe(address.parse()?, "web").await?;
    reserve(&mut web, a, "disk:100").await?;
    let (offer, volume) = (
        offer_on(&mut web, a).await?,
        operations::volume(100, "data"),
    );
    let create = operations::create(volume.clone(), "");
    let launch = operations::launch("db", &sleeper(dir, "db"), &offer, volume);
    operations::accept(&web, &offer, vec![create, launch]).await?;
    web.wait_for("db", TaskState::TaskRunning).await?;
    start(&mut web, a, "doomed", "exec sleep 1000").await?;
    start(&mut web, a, "stale", "exec sleep 1000").await?;
    driver.hears("update kept TASK_RUNNING").await;

    // Master 1 cannot start yet, because Mesos has its port. The other two form a quorum.
    let flags = ["--orphan-task-grace=1ms", "--leader-min-tenure=1hrs"];
    // The frameworks resubscribe only after the failovers that the test causes.
    let flags = [&flags[..], &LASTING_LEADER].concat();
    let mut cluster = Cluster::start_masters(test_dir()?, &ports, &flags)?;
    ensure!(!cluster.masters[0].ended().await.success());
    let servers = free_ports(3)?.into_iter();
    let servers: Vec<String> = servers.map(|port| format!("127.0.0.1:{port}")).collect();
    for (master, server) in cluster.masters.iter_mut().zip(&servers) {
        master.set_flag(&format!("--zk-listen={server}"));
    }
    for master in &mut cluster.masters[1..] {
        master.kill();
        master.start_again()?;
    }
    let others = format!(
        "--masters={},{}",
        cluster.masters[1].address(),
        cluster.masters[2].address()
    );
    let check = json_of(&["migrate", "check", "--from", &address]).await?;
    assert_eq!(check["config"]["allocation-interval"], "100ms");
    let import = [
        "migrate",
        "import",
        "--from",
        &address,
        &others,
        "--timeout=1mins",
    ];
    for _ in 0..2 {
        let counts = json_of(&import).await?;
        assert_eq!(
            [&counts["agents"], &counts["frameworks"], &counts["tasks"]],
            [2, 2, 4]
        );
    }
    let weights = json_of(&["weight", "list", &others]).await?;
    assert_eq!(weights, json!([{"role": "test", "weight": 2.5}]));
    kill(&mut web, "stale").await?;

    // Switch to Caprock. A driver with a fixed address never resubscribes, so it is restarted.
    mesos_master.kill()?;
    drop(driver);
    cluster.masters[0].start_again()?;
    assert_eq!(ids(&active(&cluster.operator(), &["a", "b"]).await), agents);
    let status = json_of(&["migrate", "status", &others]).await?;
    assert_eq!(
        (&status["phase"], &status["awaited_agents"]),
        (&json!("switched"), &json!([]))
    );
    assert!(
        failure(&["migrate", "finish", &others])
            .await?
            .contains("2 frameworks are missing")
    );
    let mut driver = driver_of(&driver_id)?;
    driver.hears("registered").await;
    web.connect().await?;
    assert_eq!(web.reconcile("db").await?.state(), TaskState::TaskRunning);
    kill(&mut web, "doomed").await?;
    reserve(&mut web, a, "mem:64").await?;

    // Agent c finds its masters through zk://, and runs a task group.
    let mut agent_c = mesos.agent("c", &format!("zk://{}/mesos", servers.join(",")), &[])?;
    let c = &ids(&active(&cluster.operator(), &["a", "b", "c"]).await)[2];
    let pod = ["pod-1", "pod-2"];
    start_with(&mut web, c, pod[1], |offer| group(offer, dir, pod)).await?;

    for round in 0..5 {
        let killed = cluster.kill_leader().await;
        cluster.masters[killed].start_again()?;
        cluster.wait_until_caught_up(killed).await;
        web.connect().await?;
        let id = format!("short-{round}");
        start(&mut web, a, &id, "true").await?;
        web.wait_for(&id, TaskState::TaskFinished).await?;
    }
    active(&cluster.operator(), &["a", "b", "c"]).await;
    let log = output(&["task", "logs", "db", &others]).await?;
    assert!(log.contains("db is up"), "{log}");
    assert_same_processes(dir, &pod)?;
    for id in pod {
        kill(&mut web, id).await?;
    }
    driver
        .insist("reconcile", "reconciled kept TASK_RUNNING")
        .await;
    driver.runs("new").await?;

    agent_a.kill()?;
    active(&cluster.operator(), &["b", "c"]).await;
    agent_a.start_again()?;
    cluster.start_agent(&[])?;
    let all = ids(&active(&cluster.operator(), &["a", "b", "c", "localhost"]).await);
    assert_eq!(all[..2], agents);
    web.connect().await?;
    start(&mut web, a, "late", &sleeper(dir, "late")).await?;
    start(&mut web, &all[3], "native", "true").await?;
    web.wait_for("native", TaskState::TaskFinished).await?;
    let listed = json_of(&["agents", &others]).await?;
    let listed = listed.as_array().context("not a list")?.iter();
    let kinds: BTreeSet<_> = listed
        .map(|it| format!("{} {}", it["kind"], it["software_version"]))
        .collect();
    let own = format!("\"caprock\" \"{}\"", env!("CARGO_PKG_VERSION"));
    assert_eq!(
        kinds,
        BTreeSet::from([own, "\"mesos\" \"1.11.0\"".to_owned()])
    );
    output(&["migrate", "finish", &others]).await?;
    cluster.assert_members_agree().await;
    assert_same_processes(dir, &["kept", "db"])?;

    // Switch back to the Mesos master, which learns the new task and reservation from the agent.
    cluster
        .masters
        .iter()
        .for_each(|master| master.request_stop());
    for master in &mut cluster.masters {
        master.ended().await;
    }
    drop(driver);
    // Agent c would register with Mesos only if its last master happened to have that address.
    agent_c.kill()?;
    mesos_master.start_again()?;
    let back = active(&at_address, &["a", "b"]).await;
    assert_eq!(ids(&back), agents);
    let mut reserved = back[0].total_resources.clone();
    reserved.retain(|resource| !resource.reservations.is_empty());
    assert_eq!(
        [scalar(&reserved, "disk"), scalar(&reserved, "mem")],
        [100.0, 64.0]
    );
    assert_same_processes(dir, &["kept", "db", "late"])?;
    web.connect().await?;
    kill(&mut web, "late").await?;
    kill(&mut web, "db").await?;
    operations::offer_with(&mut web, "data").await?;
    let lost = [
        TaskState::TaskLost,
        TaskState::TaskDropped,
        TaskState::TaskUnreachable,
    ];
    let mut statuses = web.statuses.values().flatten();
    assert_eq!(statuses.find(|status| lost.contains(&status.state())), None);
    Ok(())
}

#[tokio::test]
async fn mesos_agents_authenticate_obey_drains_and_stay_when_tls_is_required() -> Result<()> {
    let Some(mesos) = Mesos::new()? else {
        return Ok(());
    };
    let login = |secret: &str| json!({"principal": "node", "secret": secret});
    let credentials = format!("--credentials={}", json!({"credentials": [login("right")]}));
    let mut cluster = Cluster::start_with(1, 0, &["--authenticate-agents", &credentials]).await?;
    let address = cluster.addresses();
    let with = |secret| {
        let file = format!("{}/{secret}.json", mesos.dir.path().display());
        std::fs::write(&file, login(secret).to_string())?;
        mesos.agent(secret, &address, &[("CREDENTIAL", &file)])
    };
    let (mut right, mut wrong) = (with("right")?, with("wrong")?);
    let _anonymous = mesos.agent("anonymous", &address, &[])?;
    cluster.start_agent(&[])?;
    for refusal in [
        "start the agent with --credential",
        "is not in the masters'",
        "needs a certificate",
    ] {
        let is_logged = async || {
            cluster.masters[0]
                .log()
                .contains(refusal)
                .then_some(())
                .ok_or(())
        };
        eventually(refusal, is_logged).await;
    }
    let agent = ids(&active(&cluster.operator(), &["right"]).await).remove(0);
    assert_eq!(wrong.take_end()?, None, "a refused agent keeps running");

    // A task without checkpointing is lost as soon as its agent exits.
    let volatile = FrameworkInfo {
        checkpoint: Some(false),
        ..info("web")
    };
    let mut web = Framework::subscribe_as(cluster.target(), volatile).await?;
    start(&mut web, &agent, "volatile", "exec sleep 1000").await?;
    right.kill()?;
    let lost = web.wait_for("volatile", TaskState::TaskLost).await?;
    assert_eq!(lost.reason(), Reason::AgentDisconnected);
    right.start_again()?;
    start(&mut web, &agent, "task", &sleeper(mesos.dir.path(), "task")).await?;
    operate(&cluster, &["agent", "drain", "right", "--yes"]).await;
    web.wait_for("task", TaskState::TaskKilled).await?;
    // Wait until the acknowledgement has reached the agent, because the framework cannot repeat it
    // once TLS is required.
    let is_drained = async || right.log().find("Agent finished draining").ok_or(());
    eventually("the acknowledgement to reach the agent", is_drained).await;

    // Plaintext is rejected unless the agent's network is listed, and then only agents may use it.
    let sender = [("Libprocess-From", "slave(1)@127.0.0.1:1")];
    for (network, path, refusal) in [
        (
            "127.0.1.0/24",
            "mesos.internal.PongSlaveMessage",
            "only TLS",
        ),
        ("127.0.0.1/32", "mesos.scheduler.Call", "No opening admits"),
    ] {
        let master = &mut cluster.masters[0];
        master.kill();
        master.set_flag("--tls=require");
        master.set_flag(&format!("--plaintext-mesos-agents={network}"));
        master.start_again()?;
        let state = eventually("a restart", async || wire::get(&address, "/health").await).await;
        let message = wire::post(&address, &format!("/master/{path}"), &sender, b"").await?;
        for refused in [state, message] {
            assert!(refused.text().contains(refusal), "{refused:?}");
        }
    }
    let log = operate(&cluster, &["task", "logs", "task"]).await;
    assert!(log.contains("task is up"), "{log}");
    let copied = operate(&cluster, &["task", "cp", "task", "stdout", "-"]).await;
    assert!(copied.contains("task is up"), "{copied}");
    operate(&cluster, &["agent", "reactivate", "right"]).await;
    operate(&cluster, &["run", "--name=secure", "--command=true"]).await;
    operate(&cluster, &["agent", "gone", "right", "--yes"]).await;
    eventually("the agent to exit", async || {
        right.take_end()?.context("still running")
    })
    .await;
    Ok(())
}
