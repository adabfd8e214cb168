//! Tests for pipelined scheduler calls.

use anyhow::Result;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::scheduler::event;
use caprock_tests::Cluster;
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::framework::{command_task, info};
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::wire::WireScheduler;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Pipelines the calls between two health requests, and returns their statuses.
pub async fn statuses(address: &str, calls: &[(&str, &Value)]) -> Result<Vec<String>> {
    let mut requests = "GET /health HTTP/1.1\r\n\r\n".to_owned();
    for (stream, call) in calls {
        let call = call.to_string();
        requests += &format!(
            "POST /api/v1/scheduler HTTP/1.1\r\nContent-Type: application/json\r\n\
             Mesos-Stream-Id: {stream}\r\nContent-Length: {}\r\n\r\n{call}",
            call.len()
        );
    }
    requests += "GET /health HTTP/1.1\r\nConnection: close\r\n\r\n";
    let mut connection = TcpStream::connect(address).await?;
    connection.write_all(requests.as_bytes()).await?;
    let mut answers = String::new();
    tokio::time::timeout(WAIT_TIMEOUT, connection.read_to_string(&mut answers)).await??;
    Ok(answers
        .split("HTTP/1.1 ")
        .skip(1)
        .map(|answer| answer[..3].to_owned())
        .collect())
}

#[tokio::test]
async fn each_call_gets_its_own_response_and_none_succeeds_without_a_majority() -> Result<()> {
    // The calls must reach the leader itself.
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let leader = cluster.leader().await;
    let address = cluster.masters[leader].address();
    let scheduler = WireScheduler::subscribe(&address, MediaType::Json, info("hasty")).await?;
    let (id, stream) = (&scheduler.framework_id, &*scheduler.stream_id);
    let revive = json!({"type": "REVIVE", "framework_id": {"value": id}});
    let answers = statuses(&address, &[stream, "wrong", stream].map(|it| (it, &revive))).await?;
    assert_eq!(answers, ["200", "202", "400", "202", "200"]);
    cluster.kill_masters([(leader + 1) % 3, (leader + 2) % 3]);
    assert_eq!(
        statuses(&address, &[(stream, &revive)]).await?,
        ["200", "503", "200"]
    );
    Ok(())
}

#[tokio::test]
async fn task_id_is_reusable_right_after_a_pipelined_acknowledgement() -> Result<()> {
    // The calls must reach the leader itself.
    let cluster = Cluster::start_with(3, 1, &LASTING_LEADER).await?;
    let leader = cluster.leader().await;
    for member in [leader, (leader + 1) % 3] {
        let address = cluster.masters[member].address();
        let mut scheduler =
            WireScheduler::subscribe(&address, MediaType::Json, info("hasty")).await?;
        let (id, stream) = (
            json!({"value": scheduler.framework_id}),
            scheduler.stream_id.clone(),
        );
        let (mut offers, mut unsent) = (Vec::new(), Vec::new());
        let (mut launched, mut finished) = (0, 0);
        while finished < 3 {
            let event = scheduler.next().await?.expect("the stream stays open");
            offers.extend(event.offers.into_iter().flat_map(|it| it.offers));
            if let Some(event::Update { status }) = event.update {
                let ended = status.state() == TaskState::TaskFinished;
                let lives = matches!(
                    status.state(),
                    TaskState::TaskStarting | TaskState::TaskRunning
                );
                assert!(ended || lives, "{status:?}");
                finished += usize::from(ended);
                // An acknowledgement takes its three fields from the status.
                let call =
                    json!({"type": "ACKNOWLEDGE", "framework_id": id, "acknowledge": status});
                unsent.push(call);
            }
            if launched == finished {
                let Some(offer) = offers.pop() else { continue };
                let tasks = json!({"task_infos": [command_task("again", "true", &offer)]});
                let operations = json!([{"type": "LAUNCH", "launch": tasks}]);
                let accept = json!({"offer_ids": [offer.id], "operations": operations,
                    "filters": {"refuse_seconds": 0}});
                unsent.push(json!({"type": "ACCEPT", "framework_id": id, "accept": accept}));
                launched += 1;
            }
            let calls: Vec<_> = unsent.iter().map(|call| (&*stream, call)).collect();
            let answers = statuses(&address, &calls).await?;
            assert_eq!(answers[1..=calls.len()], vec!["202"; calls.len()]);
            unsent.clear();
        }
        let empty = json!({"type": "ACKNOWLEDGE", "framework_id": id});
        let teardown = json!({"type": "TEARDOWN", "framework_id": id});
        let answers = statuses(&address, &[(&stream, &empty), (&stream, &teardown)]).await?;
        assert_eq!(answers, ["200", "400", "202", "200"]);
    }
    Ok(())
}
