//! Tests that a client which sends too much, or reads too little, harms only itself.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_tests::framework::info;
use caprock_tests::misbehave::{self, Impostor};
use caprock_tests::scheduler::of_type;
use caprock_tests::wire::{self, Answer, WireScheduler};
use caprock_tests::{Cluster, Process, eventually};
use serde_json::{Value, json};

const JSON: [(&str, &str); 1] = [("Content-Type", "application/json")];
const CLOSED: &str = "client is not reading its responses";

async fn get(address: &str, path: &str) -> Result<Value> {
    let answer = wire::get(address, path).await?;
    ensure!(answer.status == 200, "{path}: {}", answer.text());
    Ok(serde_json::from_slice(&answer.body)?)
}

async fn metric(address: &str, name: &str) -> Result<f64> {
    let value = get(address, "/metrics/snapshot").await?[name].as_f64();
    value.with_context(|| format!("no metric {name}"))
}

fn asks_to_retry(answer: &Answer, flag: &str) -> Result<()> {
    let text = answer.text();
    ensure!(answer.status == 429 && text.contains(flag), "{answer:?}");
    let seconds: u32 = answer.header("retry-after").unwrap_or_default().parse()?;
    ensure!(seconds >= 1);
    Ok(())
}

async fn closes_a_reader(process: &Process, flag: &str) {
    eventually(flag, async || {
        let log = process.log();
        let names_it = |line: &str| line.contains(CLOSED) && line.contains(&format!("{flag}\""));
        ensure!(log.lines().any(names_it), "no client was disconnected");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn unread_responses_are_bounded_and_readers_get_even_larger_ones() -> Result<()> {
    for flag in ["--max-response-memory", "--max-response-memory-per-client"] {
        let cluster = Cluster::start_with(1, 0, &[&format!("{flag}=4MB")]).await?;
        let address = cluster.addresses();
        let _ballast = misbehave::ballast(&address, 50).await?;
        get(&address, "/state").await?;
        assert_eq!(
            metric(&address, "caprock/http/slow_readers_closed").await?,
            0.0
        );
        let mut unread = Vec::new();
        for number in 0..6 {
            let path = format!("/state?jsonp=f{number}");
            unread.push(wire::ask(&address, &path, &[], &[]).await?);
        }
        closes_a_reader(&cluster.masters[0], flag).await;
        eventually("the state", async || get(&address, "/state").await).await;
        let held = metric(&address, "caprock/http/unread_bytes").await?;
        assert!(held < 10e6, "{held} bytes wait");
    }
    Ok(())
}

#[tokio::test]
async fn stalled_streams_end_at_masters_gateways_and_agents() -> Result<()> {
    let flags = ["--max-response-memory-per-client=2MB"];
    let mut cluster = Cluster::start_with(1, 0, &flags).await?;
    cluster.start_agent(&flags)?;
    let gateway = cluster
        .start_gateway(&["--response-write-timeout=1secs"])
        .await?;
    let address = cluster.addresses();
    let _direct = misbehave::subscribe_as_operator(&address).await?;
    let _proxied = misbehave::subscribe_as_operator(&gateway.address()).await?;
    tokio::select! {
        ended = misbehave::cause_events(&address) => ended?,
        () = async {
            closes_a_reader(&gateway, "--response-write-timeout").await;
            closes_a_reader(&cluster.masters[0], "--max-response-memory-per-client").await;
        } => {}
    }

    let mut scheduler = misbehave::subscribe(&address, 0, true).await?;
    let executor = Impostor::start(&mut scheduler).await?;
    let message = Call {
        message: Some(call::Message {
            agent_id: executor.offer.agent_id.clone(),
            executor_id: "silent".into(),
            data: vec![0; 100_000].into(),
        }),
        ..of_type(call::Type::Message)
    };
    for _ in 0..100 {
        assert_eq!(scheduler.call(message.clone()).await?.status, 202);
    }
    closes_a_reader(&cluster.agents[0], "--max-response-memory-per-client").await;
    Ok(())
}

#[tokio::test]
async fn a_flood_of_calls_is_rejected_and_shown_while_others_are_served() -> Result<()> {
    let flags = ["--max-concurrent-calls=1", "--max-queued-calls=8"];
    let cluster = Cluster::start_with(1, 0, &flags).await?;
    let address = cluster.addresses();
    let polite = WireScheduler::subscribe(&address, MediaType::Json, info("polite")).await?;
    let careless = misbehave::subscribe(&address, 0, true).await?;
    let mut flood = tokio::task::JoinSet::new();
    for kind in [call::Type::Suppress, call::Type::Revive].repeat(16) {
        flood.spawn(careless.repeat(of_type(kind)));
    }
    eventually("a rejection", async || {
        let answer = careless.call(of_type(call::Type::Revive)).await?;
        asks_to_retry(&answer, "--max-queued-calls")
    })
    .await;
    let kill = Call {
        kill: Some(call::Kill {
            task_id: "unknown".into(),
            ..Default::default()
        }),
        ..of_type(call::Type::Kill)
    };
    for _ in 0..10 {
        assert_eq!(polite.call(of_type(call::Type::Revive)).await?.status, 202);
        assert_eq!(careless.call(kill.clone()).await?.status, 202);
    }
    let clients = get(&address, "/clients").await?;
    assert_eq!(clients[0]["framework_id"], careless.framework_id);
    assert!(clients[0]["rejected"].as_u64() > Some(0), "{clients}");
    Ok(())
}

#[tokio::test]
async fn one_framework_runs_only_a_few_revives_at_once() -> Result<()> {
    let cluster = Cluster::start_with(1, 0, &[]).await?;
    let address = cluster.addresses();
    let careless = misbehave::subscribe(&address, 0, true).await?;
    let mut flood = tokio::task::JoinSet::new();
    // These calls would all fit into one client's share of the ordinary slots.
    for kind in [call::Type::Suppress, call::Type::Revive].repeat(16) {
        flood.spawn(careless.repeat(of_type(kind)));
    }
    eventually("a waiting call", async || {
        let clients = get(&address, "/clients").await?;
        ensure!(clients[0]["waiting"].as_u64() > Some(0), "{clients}");
        Ok(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn discovery_events_and_the_console_take_turns() -> Result<()> {
    let cluster = Cluster::start_with(1, 0, &[]).await?;
    let address = cluster.addresses();
    let admitted = async || {
        let clients = get(&address, "/clients").await?;
        let clients = clients.as_array().into_iter().flatten();
        anyhow::Ok(
            clients
                .filter_map(|it| it["requests"].as_u64())
                .sum::<u64>(),
        )
    };
    for path in ["/services", "/events", "/console/tasks", "/console/jobs"] {
        let before = admitted().await?;
        eventually(path, async || get(&address, path).await).await;
        assert!(admitted().await? > before, "{path} was not counted");
    }
    Ok(())
}

#[tokio::test]
async fn rate_limits_delay_and_reject_the_calls_of_a_principal() -> Result<()> {
    let limits = json!({"limits": [
        {"principal": "slow", "qps": 4},
        {"principal": "strict", "qps": 0.01, "capacity": 0},
    ]});
    let cluster = Cluster::start_with(1, 0, &[&format!("--rate_limits={limits}")]).await?;
    let (address, gateway) = (cluster.addresses(), cluster.start_gateway(&[]).await?);
    let subscribe = async |address: &str, principal: &str| {
        let principal = Some(principal.to_owned());
        let info = FrameworkInfo {
            principal,
            ..info("limited")
        };
        WireScheduler::subscribe(address, MediaType::Json, info).await
    };
    let revive =
        async |scheduler: &WireScheduler| scheduler.call(of_type(call::Type::Revive)).await;

    let (slow, started) = (subscribe(&address, "slow").await?, Instant::now());
    for _ in 0..5 {
        assert_eq!(revive(&slow).await?.status, 202);
    }
    assert!(started.elapsed() >= Duration::from_secs(1));

    let direct = subscribe(&address, "strict").await?;
    let proxied = subscribe(&gateway.address(), "strict").await?;
    assert_eq!(revive(&direct).await?.status, 202);
    for scheduler in [&direct, &proxied] {
        asks_to_retry(&revive(scheduler).await?, "--rate-limits")?;
    }
    assert_eq!(
        metric(&address, "frameworks/strict/messages_received").await?,
        3.0
    );
    assert_eq!(
        metric(&address, "frameworks/strict/messages_processed").await?,
        1.0
    );
    assert_eq!(
        direct.call(of_type(call::Type::Teardown)).await?.status,
        202
    );
    Ok(())
}

/// A gateway sends the calls of all its clients on one connection.
#[tokio::test]
async fn delayed_calls_do_not_block_other_frameworks_behind_the_same_gateway() -> Result<()> {
    let limits = json!({"limits": [{"principal": "slow", "qps": 0.001, "capacity": 1000}]});
    let cluster = Cluster::start_with(1, 0, &[&format!("--rate-limits={limits}")]).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let limited = FrameworkInfo {
        principal: Some("slow".to_owned()),
        ..info("limited")
    };
    let limited = WireScheduler::subscribe(&gateway.address(), MediaType::Json, limited).await?;
    let other =
        WireScheduler::subscribe(&gateway.address(), MediaType::Json, info("other")).await?;
    let mut delayed = tokio::task::JoinSet::new();
    for _ in 0..250 {
        delayed.spawn(limited.repeat(of_type(call::Type::Suppress)));
        assert_eq!(other.call(of_type(call::Type::Revive)).await?.status, 202);
    }
    Ok(())
}

#[tokio::test]
async fn one_user_cannot_fill_the_job_queue_for_others() -> Result<()> {
    let flags = ["--max-queued-jobs=3", "--max-queued-tasks=10"];
    let cluster = Cluster::start_with(1, 0, &flags).await?;
    let submit = async |user: &str, count: u32| {
        let job = json!({"name": "a", "user": user, "command": "true", "count": count});
        let answer = wire::post(
            &cluster.addresses(),
            "/jobs",
            &JSON,
            job.to_string().as_bytes(),
        )
        .await?;
        ensure!(answer.status == 200, "{}", answer.text());
        anyhow::Ok(())
    };
    let is_full =
        |result: Result<()>| result.is_err_and(|it| it.to_string().contains("--max-queued-"));
    eventually("the job runner", async || submit("alice", 5).await).await;
    assert!(is_full(submit("alice", 6).await));
    submit("alice", 1).await?;
    submit("alice", 1).await?;
    assert!(is_full(submit("alice", 1).await));
    submit("bob", 1).await?;
    assert!(is_full(submit("bob", 1).await));
    Ok(())
}
