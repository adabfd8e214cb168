//! Tests that the defences against overload spare clients which are only slow, large or unlucky.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caprock_client::{ClientError, Operator, Scheduler};
use caprock_local_cluster::raw_http::Connection;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::{call, event};
use caprock_tests::framework::info;
use caprock_tests::misbehave;
use caprock_tests::scheduler::of_type;
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::wire::{self, Asked, JSON, WireScheduler};
use caprock_tests::{Cluster, eventually};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

const SCHEDULER: &str = "/api/v1/scheduler";
const RECEIVED: &str = "frameworks/etl/messages_received";
const PROCESSED: &str = "frameworks/etl/messages_processed";

async fn with_limits(limits: Value) -> Result<Cluster> {
    Cluster::start_with(1, 0, &[&format!("--rate-limits={limits}")]).await
}

fn of_principal(principal: &str) -> FrameworkInfo {
    FrameworkInfo {
        principal: Some(principal.to_owned()),
        ..info(principal)
    }
}

async fn subscribe(address: &str, principal: &str) -> Result<WireScheduler> {
    WireScheduler::subscribe(address, MediaType::Json, of_principal(principal)).await
}

fn call_of(scheduler: &WireScheduler, kind: &str, payload: &Value) -> Value {
    let id = json!({"value": scheduler.framework_id});
    json!({"type": kind, "framework_id": id, kind.to_lowercase(): payload})
}

async fn ask_to_revive(address: &str, scheduler: &WireScheduler) -> Result<Asked> {
    let headers = [JSON, ("Mesos-Stream-Id", &scheduler.stream_id)];
    let body = call_of(scheduler, "REVIVE", &json!({})).to_string();
    wire::ask(address, SCHEDULER, &headers, body.as_bytes()).await
}

async fn reaches(address: &str, metric: &str, value: f64) {
    eventually(metric, async || {
        let found = wire::metric(address, metric).await?;
        ensure!(found == value, "it is {found}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn scheduler_gets_two_reconciliations_that_exceed_its_memory_as_json() -> Result<()> {
    const TASKS: usize = 50_000;
    let flags = ["--max-response-memory-per-client=16MB"];
    let cluster = Cluster::start_with(1, 0, &flags).await?;
    let gateway = cluster.start_gateway(&flags).await?;
    for address in [cluster.addresses(), gateway.address()] {
        let mut scheduler = subscribe(&address, "marathon").await?;
        let tasks = (0..TASKS).map(|number| json!({"task_id": {"value": number.to_string()}}));
        let tasks = json!({"tasks": tasks.collect::<Vec<_>>()});
        let body = call_of(&scheduler, "RECONCILE", &tasks).to_string();
        let stream_id = scheduler.stream_id.clone();
        let reconcile = async {
            for _ in 0..2 {
                let headers = [JSON, ("Mesos-Stream-Id", &stream_id)];
                let answer = wire::post(&address, SCHEDULER, &headers, body.as_bytes()).await?;
                ensure!(answer.status == 202, "{}", answer.text());
            }
            Ok(())
        };
        let read = async {
            for number in 0..2 * TASKS {
                let event = scheduler.event(event::Type::Update, |_| {}).await?;
                let task = event.update.context("no update")?.status.task_id.value;
                ensure!(task == (number % TASKS).to_string(), "{task} at {number}");
                if number % 1_000 == 0 {
                    sleep(Duration::from_millis(50)).await;
                }
            }
            Ok(())
        };
        tokio::try_join!(Box::pin(reconcile), Box::pin(read))?;
    }
    Ok(())
}

#[tokio::test]
async fn lone_slow_reader_gets_the_whole_state_and_delays_no_other() -> Result<()> {
    const PIECE: usize = 32 << 10;
    let cluster = Cluster::start_with(1, 0, &["--max-response-memory-per-client=8MB"]).await?;
    let address = cluster.addresses();
    let _ballast = misbehave::ballast(&address, 100).await?;
    let mut slow = Connection::open(&address, "GET /state", &[], &[]).await?;
    let head = timeout(WAIT_TIMEOUT, slow.head()).await??;
    let mut left: usize = head
        .header("content-length")
        .context("no length")?
        .parse()?;
    let read_slowly = async {
        while left > PIECE {
            slow.exactly(PIECE).await?;
            left -= PIECE;
            sleep(Duration::from_millis(200)).await;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        ended = read_slowly => ended?,
        other = wire::get(&address, "/state-summary") => assert_eq!(other?.status, 200),
    }
    timeout(WAIT_TIMEOUT, slow.exactly(left)).await??;
    Ok(())
}

#[tokio::test]
async fn abandoned_calls_give_up_their_turns() -> Result<()> {
    let limit = json!({"principal": "etl", "qps": 0.001, "capacity": 3});
    let cluster = with_limits(json!({"limits": [limit]})).await?;
    let address = cluster.addresses();
    let scheduler = subscribe(&address, "etl").await?;
    assert_eq!(
        scheduler.call(of_type(call::Type::Revive)).await?.status,
        202
    );
    let mut abandoned = Vec::new();
    for _ in 0..3 {
        abandoned.push(ask_to_revive(&address, &scheduler).await?);
    }
    reaches(&address, RECEIVED, 4.0).await;
    drop(abandoned);
    eventually("a call that may wait", async || {
        let counts = wire::metrics(&address).await?;
        let _waiting = ask_to_revive(&address, &scheduler).await?;
        reaches(&address, RECEIVED, counts[RECEIVED] + 1.0).await;
        let rejected = "caprock/admission/rejected";
        ensure!(wire::metric(&address, rejected).await? == counts[rejected]);
        Ok(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn flood_under_the_default_limit_does_not_reject_another_principal() -> Result<()> {
    let limits = json!({"aggregate_default_qps": 4, "aggregate_default_capacity": 3});
    let cluster = with_limits(limits).await?;
    let address = cluster.addresses();
    let loud = subscribe(&address, "loud").await?;
    let quiet = subscribe(&address, "quiet").await?;
    let mut flood = tokio::task::JoinSet::new();
    for _ in 0..6 {
        flood.spawn(loud.repeat(of_type(call::Type::Revive)));
    }
    for _ in 0..5 {
        assert_eq!(quiet.call(of_type(call::Type::Revive)).await?.status, 202);
    }
    assert!(wire::metric(&address, "caprock/admission/rejected").await? > 0.0);
    Ok(())
}

#[tokio::test]
async fn pipelined_calls_count_towards_the_capacity_and_keep_their_order() -> Result<()> {
    let limit = json!({"principal": "etl", "qps": 0.5, "capacity": 2});
    let cluster = with_limits(json!({"limits": [limit]})).await?;
    let address = cluster.addresses();
    let mut scheduler = subscribe(&address, "etl").await?;
    let task = |id: &str| json!({"task_id": {"value": id}});
    let revive = call_of(&scheduler, "REVIVE", &json!({}));
    let reconcile = call_of(&scheduler, "RECONCILE", &json!({"tasks": [task("first")]}));
    let kill = call_of(&scheduler, "KILL", &task("second"));
    let calls = [&revive, &revive, &reconcile, &revive, &kill];
    let calls = calls.map(|call| (scheduler.stream_id.as_str(), call));
    let statuses = crate::pipelining::statuses(&address, &calls).await?;
    assert_eq!(statuses[1..6], ["202", "202", "202", "429", "202"]);
    for id in ["first", "second"] {
        let event = scheduler.event(event::Type::Update, |_| {}).await?;
        assert_eq!(event.update.context("no update")?.status.task_id.value, id);
    }
    assert_eq!(wire::metric(&address, PROCESSED).await?, 4.0);
    Ok(())
}

#[tokio::test]
async fn scheduler_client_waits_for_retry_after() -> Result<()> {
    let limit = json!({"principal": "etl", "qps": 0.2, "capacity": 0});
    let cluster = with_limits(json!({"limits": [limit]})).await?;
    let mut scheduler = Scheduler::new(cluster.addresses().parse()?, of_principal("etl"));
    let mut events = scheduler.subscribe().await?;
    let subscribed = events.next().await?.and_then(|it| it.subscribed);
    scheduler.set_framework_id(subscribed.context("not subscribed")?.framework_id);
    eventually("a rejection", async || {
        let answer = scheduler.call(of_type(call::Type::Revive)).await;
        ensure!(matches!(
            answer,
            Err(ClientError::Status { status: 429, .. })
        ));
        Ok(())
    })
    .await;
    Ok(scheduler.call(of_type(call::Type::Revive)).await?)
}

#[tokio::test]
async fn operator_client_waits_for_retry_after_within_its_timeout() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let operator = Operator::new(listener.local_addr()?.to_string().parse()?, WAIT_TIMEOUT);
    let serve = async {
        for (status, seconds) in [(429, 1), (503, 1), (200, 0), (429, 3_000)] {
            let (mut client, _) = listener.accept().await?;
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(client.read_u8().await?);
            }
            let headers = "Content-Length: 0\r\nConnection: close";
            let answer =
                format!("HTTP/1.1 {status} X\r\nRetry-After: {seconds}\r\n{headers}\r\n\r\n");
            client.write_all(answer.as_bytes()).await?;
        }
        anyhow::Ok(())
    };
    let ask = async {
        let started = Instant::now();
        operator.get_path("/jobs").await?;
        ensure!(started.elapsed() >= Duration::from_secs(2));
        let error = operator.get_path("/jobs").await.err().context("no error")?;
        ensure!(error.to_string().contains("429"), "{error}");
        Ok(())
    };
    timeout(WAIT_TIMEOUT, async {
        tokio::try_join!(serve, Box::pin(ask))
    })
    .await??;
    Ok(())
}
