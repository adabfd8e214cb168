//! Tests how a leader handles batches of forwarded calls.

use caprock_master_api::batch::{self, CALLS_MAX, QUEUED};
use caprock_proto::caprock::gateway::forwarding_client::ForwardingClient;
use caprock_proto::caprock::gateway::{CallBatch, ForwardedCall, Header};
use tonic::{Code, Status};

use crate::common::{self, Cluster, Master, TIMEOUT};

const WRITE: &str =
    r#"{"type":"UPDATE_WEIGHTS","update_weights":{"weight_infos":[{"role":"r","weight":2}]}}"#;

fn header(name: &str, value: &str) -> Header {
    Header {
        name: name.to_owned().into(),
        value: value.to_owned().into(),
    }
}

fn call(path: &str, body: &str) -> ForwardedCall {
    ForwardedCall {
        path: path.to_owned(),
        headers: vec![
            header("content-type", "application/json"),
            header("caprock-forwarded-by", "test"),
        ],
        body: body.to_owned().into(),
    }
}

/// Returns the position and the status of each response, in the order of arrival.
async fn send(to: &Master, calls: Vec<ForwardedCall>) -> Result<Vec<(u32, u32)>, Status> {
    let exchange = async {
        let client = ForwardingClient::connect(format!("http://{}", to.address)).await;
        let responses = client.unwrap().forward(CallBatch { calls }).await?;
        let (mut responses, mut statuses) = (responses.into_inner(), Vec::new());
        while let Some(response) = responses.message().await? {
            statuses.push((response.index, response.status));
        }
        Ok(statuses)
    };
    tokio::time::timeout(TIMEOUT, exchange).await.unwrap()
}

#[tokio::test]
async fn each_call_of_a_batch_is_checked_and_answered_on_its_own() {
    let cluster = Cluster::start(1, |config| {
        config.limits.max_request_body = 1_000;
        config.limits.max_request_header = 10_000;
    });
    let leader = cluster.leader(None).await;
    let with_header = |name: &str, value: &str| {
        let mut call = call("/api/v1", WRITE);
        call.headers.push(header(name, value));
        call
    };
    let mut not_forwarded = call("/api/v1", WRITE);
    not_forwarded.headers.pop();
    let cases = [
        (call("/api/v1", WRITE), 200),
        (call("/api/v1", "{"), 400),
        (call("/api/v1", &format!("{WRITE:1001}")), 413),
        (with_header("x", &"x".repeat(10_000)), 431),
        (with_header("x y", "z"), 400),
        (not_forwarded, 400),
        (call("/health", ""), 400),
        (call("/undeclared", ""), 404),
        (call("/api/v1", r#"{"type":"SUBSCRIBE"}"#), 500),
    ];
    let (calls, statuses): (Vec<_>, Vec<u32>) = cases.into_iter().unzip();
    let mut responses = send(leader, calls).await.unwrap();
    responses.sort_unstable();
    let expected: Vec<_> = (0..).map(batch::index).zip(statuses).collect();
    assert_eq!(responses, expected);

    let full = send(leader, vec![call("/api/v1", WRITE); CALLS_MAX]).await;
    assert!(full.unwrap().iter().map(|it| it.1).eq([200; CALLS_MAX]));
    let too_many = send(leader, vec![call("/api/v1", WRITE); CALLS_MAX + 1]).await;
    assert_eq!(too_many.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn only_accept_and_revive_are_reported_as_queued() {
    let cluster = Cluster::start(1, |_| {});
    let leader = cluster.leader(None).await;
    let calls = ["REVIVE", "ACCEPT", "ACKNOWLEDGE"]
        .map(|kind| call("/api/v1/scheduler", &common::call(kind, "unknown")));
    let mut responses = send(leader, calls.into()).await.unwrap();
    responses.sort_unstable();
    let expected = [(0, QUEUED), (0, 400), (1, QUEUED), (1, 400), (2, 400)];
    assert_eq!(responses, expected);
}

#[tokio::test]
async fn call_that_waits_for_a_commit_does_not_delay_later_responses() {
    let cluster = Cluster::start(3, |_| {});
    let leader = cluster.leader(None).await;
    let calls = vec![call("/api/v1", WRITE), call("/health", "")];
    assert_eq!(send(leader, calls).await.unwrap()[0], (1, 400));
}
