//! A master that stops leading keeps the streams and the calls of its schedulers.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use caprock_client::Scheduler;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::scheduler::{Call, call, event};
use caprock_proto::mesos::v1::{FrameworkInfo, Offer, TaskState, value};
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::framework::{command_task, info, scalar};
use caprock_tests::scheduler::{accept, launch, subscribe_once};
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::wire::{self, WireScheduler};
use caprock_tests::{Cluster, Steady, eventually};
use serde_json::json;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::pipelining::statuses;
use crate::quorum_faults::succeeds;
use crate::secure_cluster::SecureCluster;

/// Makes the master with this index the leader.
pub async fn lead(cluster: &Cluster, place: usize) {
    eventually("the transfer of leadership", async || {
        if cluster.leader().await != place {
            let member = u64::try_from(place)? + 1;
            cluster.admin().transfer_leader(Some(member)).await?;
        }
        ensure!(cluster.leader().await == place, "another master leads");
        Ok(())
    })
    .await;
}

fn of_type(kind: call::Type) -> Call {
    Call {
        r#type: Some(kind as i32),
        ..Call::default()
    }
}

/// Describes a framework that is removed as soon as its stream ends.
fn impatient(name: &str) -> FrameworkInfo {
    FrameworkInfo {
        failover_timeout: None,
        ..info(name)
    }
}

/// Subscribes at the leader, and returns its index too.
async fn subscribe_at_leader(
    cluster: &Cluster,
    media: MediaType,
    info: FrameworkInfo,
) -> Result<(usize, WireScheduler)> {
    let home = cluster.leader().await;
    let address = cluster.masters[home].address();
    Ok((home, WireScheduler::subscribe(&address, media, info).await?))
}

/// Returns the next offers, and the IDs of the offers that were rescinded before them.
async fn next_offers(scheduler: &mut WireScheduler) -> Result<(Vec<Offer>, BTreeSet<String>)> {
    let mut rescinded = BTreeSet::new();
    let event = scheduler.event(event::Type::Offers, |event| match &event.rescind {
        Some(rescind) => rescinded.extend([rescind.offer_id.value.clone()]),
        None => assert_eq!(event.r#type(), event::Type::Heartbeat, "{event:?}"),
    });
    let offers = event.await?.offers.context("no offers")?.offers;
    Ok((offers, rescinded))
}

async fn wait_for_end(scheduler: &mut WireScheduler) -> Result<()> {
    let read = async {
        while scheduler.next().await?.is_some() {}
        Ok(())
    };
    timeout(WAIT_TIMEOUT, read).await?
}

/// Waits until a stream breaks off without its final chunk.
async fn wait_for_break(scheduler: &mut WireScheduler) -> Result<()> {
    let Err(error) = wait_for_end(scheduler).await else {
        bail!("the stream looks complete");
    };
    ensure!(!error.is::<Elapsed>(), "the stream stays open");
    Ok(())
}

/// Launches a task with this many CPUs.
async fn launch_on(scheduler: &WireScheduler, offer: &Offer, id: &str, cpus: f64) -> Result<()> {
    let mut task = command_task(id, "sleep 1000", offer);
    task.resources[0].scalar = Some(value::Scalar { value: cpus });
    let call = accept(offer, vec![launch(vec![task])]);
    let answer = scheduler.call(call).await?;
    ensure!(answer.status == 202, "{}", answer.text());
    Ok(())
}

/// The ACCEPT waits for the next leader, which offers the same resources at the same time.
#[tokio::test]
async fn scheduler_that_is_one_offer_behind_can_fill_its_next_offer() -> Result<()> {
    let flags = [&LASTING_LEADER[..], &["--hold=60secs"]].concat();
    for media in [MediaType::Json, MediaType::Protobuf] {
        let cluster = Cluster::start_with(3, 1, &flags).await?;
        let info = impatient(media.as_str());
        let (home, mut scheduler) = subscribe_at_leader(&cluster, media, info).await?;
        let (old, _) = next_offers(&mut scheduler).await?;
        let ((), launched) = tokio::join!(lead(&cluster, (home + 1) % 3), async {
            scheduler.event(event::Type::Rescind, |_| {}).await?;
            launch_on(&scheduler, &old[0], "first", 1.0).await
        });
        launched?;
        let event = scheduler.event(event::Type::Offers, |_| {}).await?;
        let new = &event.offers.context("no offers")?.offers[0];
        let cpus = scalar(&new.resources, "cpus");
        assert!(cpus < scalar(&old[0].resources, "cpus"), "{new:?}");
        launch_on(&scheduler, new, "second", cpus).await?;
        let status = loop {
            let event = scheduler.event(event::Type::Update, |_| {}).await?;
            let status = event.update.context("no update")?.status;
            if status.task_id.value == "second" {
                break status;
            }
        };
        assert!(status.uuid.is_some(), "rejected by the leader: {status:?}");
    }
    Ok(())
}

#[tokio::test]
async fn stream_at_the_leader_survives_transfers_there_and_back() -> Result<()> {
    // The tests in this file choose the leader, which an unplanned election would change.
    let cluster = Cluster::start_with(3, 1, &LASTING_LEADER).await?;
    for media in [MediaType::Json, MediaType::Protobuf] {
        let info = impatient(media.as_str());
        let (home, mut scheduler) = subscribe_at_leader(&cluster, media, info).await?;
        let address = cluster.masters[home].address();
        let (mut held, _) = next_offers(&mut scheduler).await?;
        let forwarded = wire::metric(&address, "caprock/gateway_streams").await?;
        assert!(forwarded < 1.0, "the leader forwards to itself");
        for next in [(home + 1) % 3, home] {
            lead(&cluster, next).await;
            let (offers, rescinded) = next_offers(&mut scheduler).await?;
            let previous = held.into_iter().map(|offer| offer.id.value);
            assert_eq!(rescinded, previous.collect(), "{media:?}");
            held = offers;
            let answer = scheduler.call(of_type(call::Type::Revive)).await?;
            assert_eq!(answer.status, 202, "{media:?}: {}", answer.text());
        }
        let answer = scheduler.call(of_type(call::Type::Teardown)).await?;
        assert_eq!(answer.status, 202);
        wait_for_end(&mut scheduler).await?;
        eventually("the session to be removed", async || {
            let open = wire::metric(&address, "caprock/gateway_streams").await?;
            ensure!(open < 1.0, "{open} streams");
            Ok(())
        })
        .await;
    }
    Ok(())
}

#[tokio::test]
async fn busy_frameworks_at_the_leader_do_not_notice_transfers() -> Result<()> {
    let cluster = Cluster::start_with(3, 1, &LASTING_LEADER).await?;
    for round in 0..3 {
        let home = cluster.leader().await;
        let name = format!("busy-{round}");
        let (address, file) = (
            cluster.masters[home].address(),
            cluster.dir.path().join(&name),
        );
        let steady = Steady::start_as(&address, impatient(&name), file.clone()).await?;
        steady.goes_on(2).await;
        lead(&cluster, (home + 1) % 3).await;
        steady.goes_on(2).await;
        let launched = steady.stop().await?;
        assert_eq!(std::fs::read_to_string(file)?.lines().count(), launched);
    }
    Ok(())
}

/// The leader appends the calls to its log, and loses its quorum before it learns their outcome.
#[tokio::test]
async fn calls_in_flight_are_applied_once_and_in_order_after_a_lost_quorum() -> Result<()> {
    let flags = [&LASTING_LEADER[..], &["--hold=60secs"]].concat();
    let cluster = Cluster::start_with(3, 1, &flags).await?;
    let info = impatient("in-flight");
    let (home, mut scheduler) = subscribe_at_leader(&cluster, MediaType::Json, info).await?;
    let address = cluster.masters[home].address();
    let (offers, _) = next_offers(&mut scheduler).await?;
    let file = cluster.dir.path().join("starts");
    let command = format!("echo started >> {}; sleep 1000", file.display());
    let task = command_task("once", &command, &offers[0]);
    let accept = Call {
        framework_id: Some(scheduler.framework_id.as_str().into()),
        ..accept(&offers[0], vec![launch(vec![task])])
    };
    let accept = serde_json::from_slice(&wire::encoded(MediaType::Json, &accept))?;
    let id = json!({"value": scheduler.framework_id});
    let kill = json!({"type": "KILL", "framework_id": id, "kill": {"task_id": {"value": "other"}}});
    let revive = json!({"type": "REVIVE", "framework_id": id});
    let calls = [&accept, &revive, &kill].map(|call| (scheduler.stream_id.as_str(), call));

    let followers = [(home + 1) % 3, (home + 2) % 3];
    for follower in followers {
        cluster.pause(follower);
    }
    let (answers, ()) = tokio::join!(statuses(&address, &calls), async {
        eventually("the leader to step down", async || {
            let forwarded = wire::metric(&address, "caprock/gateway_streams").await?;
            ensure!(forwarded > 0.0, "the stream is still direct");
            Ok(())
        })
        .await;
        for follower in followers {
            cluster.resume(follower);
        }
    });
    assert_eq!(answers?, ["200", "202", "202", "202", "200"]);
    let status = loop {
        let event = scheduler.event(event::Type::Update, |_| {}).await?;
        let status = event.update.context("no update")?.status;
        if status.task_id.value == "once" {
            break status;
        }
    };
    let state = status.state();
    let is_started = matches!(state, TaskState::TaskStarting | TaskState::TaskRunning);
    assert!(is_started, "{status:?}");
    let starts = eventually("the task's output", async || {
        let starts = std::fs::read_to_string(&file)?;
        ensure!(!starts.is_empty(), "empty");
        Ok(starts)
    });
    assert_eq!(starts.await, "started\n");
    Ok(())
}

/// The client library sends the same idempotency key with both subscriptions.
#[tokio::test]
async fn deposed_leader_does_not_evict_the_scheduler_that_left_it() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let home = cluster.leader().await;
    let mut scheduler = Scheduler::new(cluster.masters[home].address().parse()?, info("moved"));
    let mut previous = subscribe_once(&mut scheduler).await?;
    cluster.pause(home);
    scheduler.set_masters(cluster.masters[(home + 1) % 3].address().parse()?);
    let _current = eventually("a subscription at another master", async || {
        subscribe_once(&mut scheduler).await
    })
    .await;
    cluster.resume(home);
    let error = loop {
        let event = timeout(WAIT_TIMEOUT, previous.next()).await??;
        if let Some(error) = event.context("the stream ended without an error")?.error {
            break error;
        }
    };
    assert_eq!(error.message, "Framework failed over");
    Ok(scheduler.call(of_type(call::Type::Revive)).await?)
}

#[tokio::test]
async fn stream_ends_with_the_leadership_in_redirect_mode() -> Result<()> {
    let flags = [&LASTING_LEADER[..], &["--follower-mode=redirect"]].concat();
    let cluster = Cluster::start_with(3, 0, &flags).await?;
    let (home, mut scheduler) = subscribe_at_leader(&cluster, MediaType::Json, info("m")).await?;
    lead(&cluster, (home + 1) % 3).await;
    wait_for_break(&mut scheduler).await?;
    let (_, mut scheduler) = subscribe_at_leader(&cluster, MediaType::Json, info("t")).await?;
    scheduler.call(of_type(call::Type::Teardown)).await?;
    wait_for_end(&mut scheduler).await
}

#[tokio::test]
async fn stream_breaks_off_when_its_process_stops() -> Result<()> {
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let mut gateway = cluster.start_gateway(&[]).await?;
    let address = gateway.address();
    let mut scheduler = WireScheduler::subscribe(&address, MediaType::Json, info("g")).await?;
    assert!(gateway.stop().await.success());
    wait_for_break(&mut scheduler).await?;
    for place in [cluster.follower().await, cluster.leader().await] {
        let address = cluster.masters[place].address();
        let mut scheduler = WireScheduler::subscribe(&address, MediaType::Json, info("m")).await?;
        assert!(cluster.masters[place].stop().await.success());
        wait_for_break(&mut scheduler).await?;
        cluster.masters[place].start_again()?;
        cluster.wait_until_caught_up(place).await;
    }
    Ok(())
}

/// Its calls no longer arrive, so a stream that stayed until the drain's timeout would only keep
/// the scheduler from another master.
#[tokio::test]
async fn stopping_gateway_ends_its_streams_without_waiting_for_a_timeout() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let mut gateway = cluster.start_gateway(&["--log=debug"]).await?;
    let address = gateway.address();
    let _scheduler = WireScheduler::subscribe(&address, MediaType::Json, info("g")).await?;
    assert!(gateway.stop().await.success());
    let log = gateway.log();
    assert!(log.contains("DEBUG"), "{log}");
    assert!(!log.contains("after the drain timeout"), "{log}");
    Ok(())
}

/// Released Rust clients send a key, and report a stream that breaks off as an error.
#[tokio::test]
async fn stream_with_an_idempotency_key_is_completed_when_its_leader_stops() -> Result<()> {
    for mode in ["--follower-mode=gateway", "--follower-mode=redirect"] {
        let mut cluster = Cluster::start_with(1, 0, &[mode]).await?;
        let mut scheduler = Scheduler::new(cluster.target(), info("keyed"));
        let mut events = subscribe_once(&mut scheduler).await?;
        assert!(cluster.masters[0].stop().await.success());
        while timeout(WAIT_TIMEOUT, events.next()).await??.is_some() {}
    }
    Ok(())
}

/// A stream that was resumed and then broken would leave the framework only a few seconds.
#[tokio::test]
async fn stopping_leader_leaves_its_frameworks_the_grace_of_an_election() -> Result<()> {
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let (home, _scheduler) = subscribe_at_leader(&cluster, MediaType::Json, impatient("i")).await?;
    assert!(cluster.masters[home].stop().await.success());
    let log = cluster.masters[home].log();
    assert!(log.contains("leadership transferred"), "{log}");
    assert!(!log.contains("the leader's stream ended"), "{log}");
    Ok(())
}

#[tokio::test]
async fn framework_gets_the_grace_only_if_its_follower_stops() -> Result<()> {
    let flags = [&LASTING_LEADER[..], &["--framework-reconnect-grace=1hrs"]].concat();
    let mut cluster = Cluster::start_with(3, 0, &flags).await?;
    let follower = cluster.follower().await;
    let address = cluster.masters[follower].address();
    let subscribe = |name| WireScheduler::subscribe(&address, MediaType::Json, impatient(name));
    let (_stays, leaves) = (subscribe("stays").await?, subscribe("leaves").await?);
    let listed = async |cluster: &Cluster| succeeds(cluster, "framework list").await;
    drop(leaves);
    eventually("the removal of the framework that left", async || {
        let frameworks = listed(&cluster).await;
        ensure!(!frameworks.contains("leaves"), "{frameworks}");
        Ok(())
    })
    .await;
    assert!(cluster.masters[follower].stop().await.success());
    eventually("the framework of the stopped follower", async || {
        let frameworks = listed(&cluster).await;
        let row = frameworks.lines().find(|row| row.contains("stays"));
        ensure!(
            row.is_some_and(|it| it.contains("disconnected")),
            "{frameworks}"
        );
        Ok(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn isolated_leader_releases_a_scheduler_in_time_to_resubscribe_elsewhere() -> Result<()> {
    let flags = ["--framework-reconnect-grace=3secs", "--hold=1secs"];
    let mut cluster = Cluster::start_with(3, 0, &[&LASTING_LEADER[..], &flags].concat()).await?;
    let info = impatient("isolated");
    let (home, mut scheduler) = subscribe_at_leader(&cluster, MediaType::Json, info).await?;
    for follower in [1, 2] {
        cluster.masters[(home + follower) % 3].kill();
    }
    // A framework with a long failover timeout would be kept for a minute.
    let limit = std::time::Duration::from_secs(30);
    timeout(limit, wait_for_break(&mut scheduler)).await?
}

#[tokio::test]
async fn stream_keeps_its_principal_where_tls_is_required() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &LASTING_LEADER).await?;
    let users = [
        ("ann", "--user ann:a"),
        ("admin", "--cert $(find config -name identity.pem)"),
    ];
    let subscribe =
        r#"{"type":"SUBSCRIBE","subscribe":{"framework_info":{"user":"u","name":"n"}}}"#;
    for (name, login) in users {
        let script = format!(
            r#"set -e
            post() {{
                curl -sS -N -m 100 --cacert master-1/tls/authorities.pem {login} \
                    -H 'Content-Type: application/json' "$@" \
                    "https://${{MASTERS%%,*}}/api/v1/scheduler"
            }}
            await() {{ until grep -q "$1" {name}.events; do kill -0 $stream; sleep 0.1; done; }}
            lead() {{
                for _ in $(seq 50); do
                    caprock quorum transfer-leader --to $1 2>&1 | grep "already the" && return
                    sleep 0.2
                done
                return 1
            }}
            lead 1
            touch {name}.events
            post -D {name}.headers -o {name}.events -d '{subscribe}' 2>/dev/null >&2 &
            stream=$!
            await '"OFFERS"'
            lead 2
            await '"RESCIND"'
            id=$(grep -o '"framework_id":{{[^}}]*}}' {name}.events | head -1)
            header=$(grep -i mesos-stream-id {name}.headers | tr -d '\r')
            post -H "$header" -d "{{\"type\":\"TEARDOWN\",$id}}" -w 'status %{{http_code}}'
            wait $stream"#
        );
        cluster.prints(&script, "status 202").await?;
    }
    Ok(())
}
