//! Follows the manual's procedure with a real ZooKeeper, and restarts both sides after each step.

use caprock_client::EventStream;
use caprock_local_cluster::{Process, Signal};
use caprock_proto::mesos::v1::master::Event;
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::value::Scalar;
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::wait::WAIT_TIMEOUT;

use super::zookeeper::ZooKeeper;
use super::*;

/// The Mesos masters.
struct Old {
    processes: Vec<Process>,
    addresses: Vec<String>,
    operator: Operator,
}

impl Old {
    fn start(mesos: &Mesos, zookeeper: &ZooKeeper, count: usize) -> Result<Self> {
        let ports = free_ports(count)?;
        let start = |port: &u16| mesos.elected_master(*port, &zookeeper.url, count);
        let addresses: Vec<_> = ports.iter().map(|it| format!("127.0.0.1:{it}")).collect();
        Ok(Self {
            processes: ports.iter().map(start).collect::<Result<_>>()?,
            operator: Operator::new(addresses.join(",").parse()?, Duration::from_secs(20)),
            addresses,
        })
    }

    fn kill(&mut self) -> Result<()> {
        self.processes.iter_mut().try_for_each(Process::kill)
    }

    /// Restarts one master after the other, each once the previous one has registered again.
    async fn restart(&mut self) -> Result<()> {
        for process in &mut self.processes {
            process.kill()?;
            let before = process.log().len();
            process.start_again()?;
            eventually("a Mesos master to register", async || {
                let log = process.log().split_off(before);
                log.find("entered the contest").ok_or(log)
            })
            .await;
        }
        Ok(())
    }
}

fn start_all(cluster: &mut Cluster) -> Result<()> {
    cluster
        .masters
        .iter_mut()
        .try_for_each(|it| it.start_again())
}

fn kill_all(cluster: &mut Cluster) {
    cluster.masters.iter_mut().for_each(|it| it.kill());
}

/// Waits until the check `migration` of `caprock status` has this result, or is absent.
async fn status_is(cluster: &Cluster, expected: Option<(&str, &str)>) {
    let masters = format!("--masters={}", cluster.addresses());
    eventually("the status of the migration", async || {
        let ended = crate::command::run(&["status", "-o", "json", &masters]).await?;
        let status: Value = serde_json::from_str(&ended.stdout)?;
        let checks = status["checks"].as_array().context("no checks")?;
        let fits = match (checks.iter().find(|it| it["name"] == "migration"), expected) {
            (Some(check), Some((result, text))) => {
                !ended.success && check["status"] == result && check.to_string().contains(text)
            }
            (found, expected) => found.is_none() && expected.is_none() && checks.len() > 1,
        };
        ensure!(fits, "{status}");
        Ok(())
    })
    .await;
}

/// Waits until the Caprock leader has the oldest entry, and no other Caprock master has one.
async fn leader_is_first(cluster: &Cluster, zookeeper: &ZooKeeper, mesos_masters: usize) {
    eventually("the leader's entry", async || {
        let leader = cluster.masters[cluster.leader().await].address();
        let (masters, entries) = (zookeeper.masters().await?, zookeeper.entries().await?);
        let is_settled = masters.first() == Some(&leader) && entries.len() == 1 + mesos_masters;
        ensure!(is_settled, "{masters:?}, {entries:?}");
        Ok(())
    })
    .await;
}

async fn reconcile(framework: &mut Framework, task: &str, agent: &AgentId) -> Result<TaskState> {
    framework.statuses.remove(task);
    let tasks = vec![call::reconcile::Task {
        task_id: task.into(),
        agent_id: Some(agent.clone()),
    }];
    let call = Call {
        r#type: Some(call::Type::Reconcile.into()),
        reconcile: Some(call::Reconcile { tasks }),
        ..Call::default()
    };
    framework.call(&call).await?;
    loop {
        if let Some(status) = framework.statuses.get(task).and_then(|all| all.first()) {
            return Ok(status.state());
        }
        framework.next().await?;
    }
}

/// Reads operator events up to the one that is described as `last`.
async fn events_until(stream: &mut EventStream<Event>, last: &str) -> Result<Vec<String>> {
    let mut seen = Vec::new();
    let read = async {
        while seen.last().is_none_or(|it| it != last) {
            let event = stream.next().await?.context("the stream was closed")?;
            let added = event.framework_added.map(|it| it.framework.framework_info);
            seen.extend(added.map(|info| format!("framework {}", info.name)));
            seen.extend(
                event
                    .task_added
                    .map(|it| format!("task {}", it.task.task_id.value)),
            );
            let updated = event.task_updated.map(|it| it.status);
            seen.extend(updated.map(|it| format!("{} {:?}", it.task_id.value, it.state())));
        }
        anyhow::Ok(())
    };
    let read = tokio::time::timeout(WAIT_TIMEOUT, read).await;
    read.with_context(|| format!("no '{last}' in {seen:?}"))??;
    Ok(seen)
}

async fn migrate_with_restarts(count: usize) -> Result<()> {
    let Some(mesos) = Mesos::new()? else {
        return Ok(());
    };
    ensure!(
        mesos.is_durable(),
        "tests/mesos/fetch has found no Subversion"
    );
    let (dir, zookeeper) = (mesos.dir.path(), ZooKeeper::start().await?);
    let mut old = Old::start(&mesos, &zookeeper, count)?;
    let on_mesos = old.addresses.join(",");

    // Mesos has a quota, a healthy agent, an unreachable one and a gone one.
    let _agent = mesos.agent("a", &zookeeper.url, &[])?;
    let away = mesos.agent("away", &zookeeper.url, &[])?;
    let mut gone = mesos.agent("gone", &zookeeper.url, &[])?;
    let agents = ids(&active(&old.operator, &["a", "away", "gone"]).await);
    let mut web = Framework::subscribe(on_mesos.parse()?, "web").await?;
    for (task, agent) in [("kept", 0), ("stale", 0), ("away", 1), ("gone", 2)] {
        start(&mut web, &agents[agent], task, &sleeper(dir, task)).await?;
    }
    let quota = QuotaConfig {
        role: "db".to_owned(),
        limits: [("cpus".to_owned(), Scalar { value: 2.0 })].into(),
        ..QuotaConfig::default()
    };
    let set_quota = master::Call {
        r#type: Some(master::call::Type::UpdateQuota.into()),
        update_quota: Some(master::call::UpdateQuota {
            force: Some(true),
            mask: None,
            quota_configs: vec![quota.clone()],
        }),
        ..master::Call::default()
    };
    old.operator.call(set_quota).await?;
    away.signal(Signal::STOP)?;
    gone.kill()?;
    let mark_gone = master::Call {
        r#type: Some(master::call::Type::MarkAgentGone.into()),
        mark_agent_gone: Some(master::call::MarkAgentGone {
            agent_id: agents[2].clone(),
        }),
        ..master::Call::default()
    };
    old.operator.call(mark_gone).await?;
    web.wait_for("away", TaskState::TaskUnreachable).await?;
    let web_info = FrameworkInfo {
        id: Some(web.id()),
        ..info("web")
    };

    // Step 1: check.
    let from = format!("--from={}", old.addresses[0]);
    let config = json_of(&["migrate", "check", &from]).await?["config"].take();
    old.restart().await?;
    active(&old.operator, &["a"]).await;

    // Step 2: start Caprock. Without --await-import, the leading Mesos master has the same effect.
    let flag = |name: &str| format!("--{name}={}", config[name].as_str().unwrap_or_default());
    let flags = [flag("zk-announce"), flag("await-import")];
    let flags = flags.iter().take(count).map(String::as_str);
    // The operator event stream below would end with its leader.
    let flags: Vec<&str> = flags.chain(LASTING_LEADER).collect();
    let mut cluster = Cluster::start_with(3, 0, &flags).await?;
    let masters = format!("--masters={}", cluster.addresses());
    kill_all(&mut cluster);
    start_all(&mut cluster)?;
    status_is(&cluster, Some(("warning", "migrate import"))).await;
    // Mesos stays down for longer than its sessions last, and Caprock does not take its place.
    old.kill()?;
    zookeeper.lists(&[]).await;
    old.restart().await?;
    active(&old.operator, &["a"]).await;

    // Step 3: import.
    let mut events = cluster.operator().subscribe().await?;
    events.next().await?;
    let counts = json_of(&["migrate", "import", &from, &masters]).await?;
    let names = ["agents", "unreachable_agents", "gone_agents", "quotas"];
    assert_eq!(names.map(|name| &counts[name]), [1, 1, 1, 1]);
    assert_eq!(
        events_until(&mut events, "task kept").await?[0],
        "framework web"
    );
    // A single Mesos master must be back within its session timeout, which a busy machine cannot
    // promise. Both sides therefore go down together.
    if count == 1 {
        kill_all(&mut cluster);
        old.restart().await?;
    } else {
        old.restart().await?;
        kill_all(&mut cluster);
    }
    start_all(&mut cluster)?;
    active(&old.operator, &["a"]).await;
    status_is(&cluster, None).await;
    let progress = json_of(&["migrate", "status", &masters]).await?;
    assert_eq!(progress["phase"], "imported");
    assert_eq!(progress["unreachable_agents"], json!([agents[1].value]));
    web.connect().await?;
    kill(&mut web, "stale").await?;
    drop(web);
    let mut late = Framework::subscribe(on_mesos.parse()?, "late").await?;
    start(&mut late, &agents[0], "late", &sleeper(dir, "late")).await?;

    // Step 4: switch.
    let mut events = cluster.operator().subscribe().await?;
    events.next().await?;
    old.kill()?;
    let seen = events_until(&mut events, "task late").await?;
    assert_eq!(seen, ["framework late", "stale TaskGone", "task late"]);
    let quotas = cluster.operator().get(master::call::Type::GetQuota).await?;
    assert_eq!(quotas.get_quota.unwrap_or_default().status.configs, [quota]);
    let mut web = Framework::subscribe_as(cluster.target(), web_info).await?;
    let state = reconcile(&mut web, "away", &agents[1]).await?;
    assert_eq!(state, TaskState::TaskUnreachable);
    let state = reconcile(&mut web, "gone", &agents[2]).await?;
    assert_eq!(state, TaskState::TaskGoneByOperator);
    away.signal(Signal::CONT)?;
    gone.start_again()?;
    web.wait_for("away", TaskState::TaskRunning).await?;
    eventually("the gone agent to exit", async || {
        gone.take_end()?.context("still running")
    })
    .await;
    // The old masters return, and must not inherit the lead from a Caprock leader that dies.
    leader_is_first(&cluster, &zookeeper, 0).await;
    old.restart().await?;
    status_is(&cluster, Some(("warning", "old Mesos masters"))).await;
    let killed = cluster.kill_leader().await;
    cluster.masters[killed].start_again()?;
    leader_is_first(&cluster, &zookeeper, count).await;
    active(&cluster.operator(), &["a", "away"]).await;

    // Step 5: finish. This time the leader stops gracefully.
    output(&["migrate", "finish", "--yes", &masters]).await?;
    old.restart().await?;
    let stopped = cluster.stop_leader().await;
    cluster.masters[stopped].start_again()?;
    leader_is_first(&cluster, &zookeeper, count).await;
    active(&cluster.operator(), &["a", "away"]).await;

    // If Mesos does get the lead, Caprock reports it and no longer offers the agents.
    zookeeper.delete(&zookeeper.entries().await?[0]).await?;
    status_is(&cluster, Some(("critical", "has taken over"))).await;
    active(&cluster.operator(), &[]).await;
    old.kill()?;
    active(&cluster.operator(), &["a", "away"]).await;
    status_is(&cluster, None).await;
    web.connect().await?;
    start(&mut web, &agents[0], "last", &sleeper(dir, "last")).await?;
    cluster.assert_members_agree().await;
    assert_same_processes(dir, &["kept", "away", "late"])
}

#[tokio::test]
async fn migration_from_one_mesos_master_survives_restarts_at_every_step() -> Result<()> {
    Box::pin(migrate_with_restarts(1)).await
}

#[tokio::test]
async fn migration_from_three_mesos_masters_survives_restarts_at_every_step() -> Result<()> {
    Box::pin(migrate_with_restarts(3)).await
}

#[tokio::test]
async fn mesos_agent_is_refused_while_the_import_is_awaited() -> Result<()> {
    let Some(mesos) = Mesos::new()? else {
        return Ok(());
    };
    let mut cluster = Cluster::start_with(1, 0, &["--await-import"]).await?;
    let _agent = mesos.agent("a", &cluster.addresses(), &[])?;
    eventually("the refusal", async || {
        let log = cluster.masters[0].log();
        log.find("restart the masters without --await-import")
            .ok_or(())
    })
    .await;
    active(&cluster.operator(), &[]).await;
    cluster.masters[0].kill();
    cluster.masters[0].set_flag("--await-import=false");
    cluster.masters[0].start_again()?;
    active(&cluster.operator(), &["a"]).await;
    Ok(())
}

#[tokio::test]
async fn deleted_entry_and_directory_are_created_again() -> Result<()> {
    let zookeeper = ZooKeeper::start().await?;
    let announce = format!("--zk-announce={}", zookeeper.url);
    let cluster = Cluster::start_with(1, 0, &[&announce]).await?;
    let own = [cluster.addresses()];
    zookeeper.lists(&own).await;
    zookeeper.delete(&zookeeper.entries().await?[0]).await?;
    zookeeper.lists(&own).await;
    // The master may create its entry between the two deletions.
    eventually("an empty directory", async || {
        for entry in zookeeper.entries().await? {
            zookeeper.delete(&entry).await?;
        }
        zookeeper.delete("/mesos").await
    })
    .await;
    zookeeper.lists(&own).await;
    Ok(())
}
