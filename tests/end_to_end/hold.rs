//! Tests that while there is no leader, streams stay open, calls are queued, and queued calls are
//! applied once.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::master;
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_proto::mesos::v1::{FrameworkInfo, Resource, resource, value};
use caprock_tests::wire::{self, Answer, WireScheduler};
use caprock_tests::{Cluster, Process, Steady, eventually, framework};

fn revive() -> Call {
    Call {
        r#type: Some(call::Type::Revive as i32),
        ..Call::default()
    }
}

/// Returns the ids of the offers in an event.
fn offered(event: &Event) -> BTreeSet<String> {
    let offers = event.offers.iter().flat_map(|offers| &offers.offers);
    offers.map(|offer| offer.id.value.clone()).collect()
}

async fn offers(scheduler: &mut WireScheduler) -> Result<BTreeSet<String>> {
    let event = scheduler.event(event::Type::Offers, |_| {}).await?;
    Ok(offered(&event))
}

#[tokio::test]
async fn clients_of_both_media_types_see_rescinds_and_then_new_offers() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    for media in [MediaType::Json, MediaType::Protobuf] {
        let info = framework::info(media.as_str());
        let mut scheduler = WireScheduler::subscribe(&gateway.address(), media, info).await?;
        let mut out = offers(&mut scheduler).await?;
        for _ in 0..2 {
            let killed = cluster.kill_leader().await;
            let mut rescinded = BTreeSet::new();
            let mut others = Vec::new();
            let new = scheduler.event(event::Type::Offers, |event| match event.r#type() {
                event::Type::Rescind => {
                    let rescind = event.rescind.as_ref();
                    rescinded.extend(rescind.map(|rescind| rescind.offer_id.value.clone()));
                }
                event::Type::Heartbeat => {}
                other => others.push(other),
            });
            let new = offered(&new.await?);
            assert_eq!(others, [], "{media:?}");
            assert_eq!(rescinded, out, "{media:?}: each offer of the old term");
            assert!(new.is_disjoint(&out), "{media:?}: {new:?}");
            let answer = scheduler.call(revive()).await?;
            assert_eq!(answer.status, 202, "{media:?}: {}", answer.text());
            out = new;
            cluster.masters[killed].start_again()?;
            cluster.wait_until_caught_up(killed).await;
        }
        let teardown = Call {
            r#type: Some(call::Type::Teardown as i32),
            ..Call::default()
        };
        assert_eq!(scheduler.call(teardown).await?.status, 202);
    }
    Ok(())
}

#[tokio::test]
async fn without_a_leader_streams_get_heartbeats_and_calls_time_out() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let gateway = cluster.start_gateway(&["--hold=500ms"]).await?;
    let info = framework::info("patient");
    // The gateway may not have found the leader yet, and it queues a SUBSCRIBE no longer than other
    // calls, so retry.
    let mut scheduler = eventually("a gateway that has found the leader", async || {
        WireScheduler::subscribe(&gateway.address(), MediaType::Json, info.clone()).await
    })
    .await;
    offers(&mut scheduler).await?;
    let leader = cluster.leader().await;
    let other = (leader + 1) % 3;
    // Kill the leader last, so that no election can happen in between.
    cluster.masters[other].kill();
    cluster.masters[leader].kill();

    scheduler.event(event::Type::Rescind, |_| {}).await?;
    let answer = scheduler.call(revive()).await?;
    assert_eq!(answer.status, 503, "{}", answer.text());
    assert!(answer.header("retry-after").is_some(), "{answer:?}");
    // This heartbeat must come from the gateway, because there is no leader.
    scheduler.event(event::Type::Heartbeat, |_| {}).await?;

    cluster.masters[leader].start_again()?;
    cluster.masters[other].start_again()?;
    offers(&mut scheduler).await?;
    let answer = eventually("a call that is taken", async || {
        let answer = scheduler.call(revive()).await.map_err(|e| e.to_string())?;
        (answer.status != 503)
            .then_some(answer)
            .ok_or_else(String::new)
    });
    assert_eq!(answer.await.status, 202);
    Ok(())
}

/// Reserves a tenth of a CPU, so the total shows how often the call was applied.
async fn reserve(address: &str, agent: &str) -> Result<Answer> {
    let resource = Resource {
        name: "cpus".to_owned(),
        r#type: value::Type::Scalar as i32,
        scalar: Some(value::Scalar { value: 0.1 }),
        reservations: vec![resource::ReservationInfo {
            r#type: Some(resource::reservation_info::Type::Dynamic as i32),
            role: Some("held".to_owned()),
            ..Default::default()
        }],
        ..Default::default()
    };
    let call = master::Call {
        r#type: Some(master::call::Type::ReserveResources as i32),
        reserve_resources: Some(master::call::ReserveResources {
            agent_id: agent.into(),
            source: Vec::new(),
            resources: vec![resource],
        }),
        ..Default::default()
    };
    let mut body = Vec::new();
    caprock_proto::encode(MediaType::Protobuf, &call, &mut body);
    let headers = [("Content-Type", "application/x-protobuf")];
    wire::post(address, "/api/v1", &headers, &body).await
}

#[tokio::test]
async fn operator_calls_are_queued_across_a_failover_and_applied_once() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let state = cluster.state().await?.get_state.context("no state")?;
    let agents = state.get_agents.unwrap_or_default().agents;
    let id = agents[0].agent_info.id.clone().context("no id")?.value;
    let mut taken = 0;
    for _ in 0..3 {
        let home = cluster.follower().await;
        let addresses = [gateway.address(), cluster.masters[home].address()];
        // Use both routes concurrently, so that some calls are in flight when the leader dies.
        let posts: Vec<_> = (0..8)
            .map(|number| {
                let (address, id) = (addresses[number % 2].clone(), id.clone());
                tokio::spawn(async move { reserve(&address, &id).await })
            })
            .collect();
        let killed = cluster.kill_leader_but(Some(home)).await;
        for post in posts {
            let answer = post.await??;
            assert_eq!(answer.status, 202, "{}", answer.text());
            taken += 1;
        }
        cluster.masters[killed].start_again()?;
        cluster.wait_until_caught_up(killed).await;
    }
    let state = cluster.state().await?.get_state.context("no state")?;
    let agents = state.get_agents.unwrap_or_default().agents;
    let reserved = agents[0].total_resources.iter();
    let reserved = reserved.filter(|resource| !resource.reservations.is_empty());
    let reserved: Vec<Resource> = reserved.cloned().collect();
    let tenths = (framework::scalar(&reserved, "cpus") * 10.0).round() as usize;
    assert_eq!(tenths, taken, "reserved as often as it was answered");
    Ok(())
}

/// Builds a RECONCILE for this many unknown tasks, each of which produces an event.
fn reconcile(tasks: usize) -> Call {
    let task = |number: usize| call::reconcile::Task {
        task_id: format!("unknown-{number}").as_str().into(),
        agent_id: None,
    };
    Call {
        r#type: Some(call::Type::Reconcile as i32),
        reconcile: Some(call::Reconcile {
            tasks: (0..tasks).map(task).collect(),
        }),
        ..Call::default()
    }
}

#[tokio::test]
async fn a_scheduler_that_reads_gets_all_of_a_large_reconciliation() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    for address in [cluster.addresses(), gateway.address()] {
        let info = framework::info("large");
        let mut large = WireScheduler::subscribe(&address, MediaType::Protobuf, info).await?;
        assert_eq!(large.call(reconcile(20_000)).await?.status, 202);
        for _ in 0..20_000 {
            large.event(event::Type::Update, |_| {}).await?;
        }
    }
    Ok(())
}

/// Generates events for a scheduler that reads none, until it is disconnected.
async fn flood(slow: &WireScheduler, log: impl Fn() -> String) -> Result<()> {
    eventually("the slow scheduler is cut off", async || {
        let refused = match slow.call(reconcile(4_000)).await {
            Ok(answer) => answer.status != 202,
            Err(_) => true,
        };
        let reported = log().contains("scheduler is not reading its events");
        if reported { Ok(()) } else { Err(refused) }
    })
    .await;
    Ok(())
}

/// Reads the queued events until the stream closes, which it must.
async fn read_out(mut slow: WireScheduler) -> Result<usize> {
    let mut events = 0;
    while let Ok(Some(_)) = slow.next().await {
        events += 1;
    }
    Ok(events)
}

async fn slow_and_quick(address: &str, cluster: &Cluster, cutting: &Process) -> Result<()> {
    let file = cluster.dir.path().join("quick");
    let quick = Steady::start(address, "quick", file).await?;
    // This framework has no role and gets no offers, so the other framework gets them all.
    let info = FrameworkInfo {
        roles: Vec::new(),
        ..framework::info("slow")
    };
    let slow = WireScheduler::subscribe(address, MediaType::Json, info).await?;
    quick.goes_on(3).await;
    flood(&slow, || cutting.log()).await?;
    quick.goes_on(10).await;
    let events = read_out(slow).await?;
    ensure!(events > 0, "nothing was sent to the slow scheduler");
    quick.stop().await?;
    Ok(())
}

#[tokio::test]
async fn leader_disconnects_a_stalled_scheduler_without_slowing_others() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let master = &cluster.masters[0];
    slow_and_quick(&master.address(), &cluster, master).await
}

#[tokio::test]
async fn gateway_disconnects_a_stalled_scheduler_without_slowing_others() -> Result<()> {
    let cluster = Cluster::start(3, 1).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    slow_and_quick(&gateway.address(), &cluster, &gateway).await
}
