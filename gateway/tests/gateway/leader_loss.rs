//! Tests a gateway whose leader fails at an awkward moment.

use std::time::Duration;

use bytes::Bytes;
use caprock_gateway::{Gateway, GatewaySettings, LeaderAddress};
use caprock_http::Reply;
use caprock_quorum::{Leader, Leadership};
use caprock_tls::{Mode, Role, Tls};
use http::Request;
use http_body_util::BodyExt;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

const TIMEOUT: Duration = Duration::from_secs(30);
const SUBSCRIBED: &str = r#"{"type":"SUBSCRIBED","subscribed":{"framework_id":{"value":"f"}}}"#;

fn has_whole_body(request: &str) -> bool {
    request.split_once("\r\n\r\n").is_some_and(|(head, body)| {
        let length = |line: &str| line.strip_prefix("content-length: ")?.parse().ok();
        head.lines().find_map(length) == Some(body.chars().count())
    })
}

async fn read_request(client: &mut TcpStream) -> String {
    let mut request = String::new();
    while !has_whole_body(&request) {
        let mut piece = [0; 4096];
        let length = client.read(&mut piece).await.unwrap();
        assert!(length > 0, "the request ends early: {request}");
        // The body is protobuf, so each byte becomes one character.
        request.extend(piece[..length].iter().map(|byte| char::from(*byte)));
    }
    request
}

fn gateway_to(address: String) -> (Gateway, watch::Sender<Leadership>) {
    let (leads, known) = watch::channel(Leadership::Following(Leader {
        member_id: 1,
        address,
    }));
    let link = Tls::new(Mode::Off).unwrap().link(Role::Master);
    let settings = GatewaySettings {
        limits: Default::default(),
        name: "test".to_owned(),
        hold: TIMEOUT,
        stream_wait: TIMEOUT,
        event_buffer: 10,
    };
    let gateway = Gateway::new(settings, LeaderAddress::new(known), link);
    (gateway, leads)
}

/// Answers the next request with these records, and returns its open connection and its text.
async fn answer(listener: &TcpListener, number: usize, records: &[String]) -> (TcpStream, String) {
    let (mut client, _) = listener.accept().await.unwrap();
    let request = read_request(&mut client).await;
    let chunks = records.iter().map(|record| {
        let framed = format!("{}\n{record}", record.len());
        format!("{:x}\r\n{framed}\r\n", framed.len())
    });
    let chunks = chunks.collect::<Vec<_>>().concat();
    let answer = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nMesos-Stream-Id: s{number}\
         \r\nTransfer-Encoding: chunked\r\n\r\n{chunks}"
    );
    client.write_all(answer.as_bytes()).await.unwrap();
    (client, request)
}

/// Runs a fake leader that reports each request and closes each connection after sending the next
/// list of records.
async fn leader(streams: Vec<Vec<String>>, asked: mpsc::UnboundedSender<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for (number, records) in streams.iter().enumerate() {
            let (_client, request) = answer(&listener, number, records).await;
            asked.send(request).unwrap();
        }
    });
    address
}

async fn subscribe(gateway: &Gateway) -> Reply {
    let request = Request::post("/api/v1/scheduler")
        .header("Content-Type", "application/json")
        .header("Accept", "application/json");
    let (parts, ()) = request.body(()).unwrap().into_parts();
    let call = r#"{"type":"SUBSCRIBE","subscribe":{"framework_info":{"user":"u","name":"n"}}}"#;
    gateway.forward_scheduler(parts, Bytes::from(call)).await
}

async fn next_event(events: &mut Reply) -> Bytes {
    let frame = tokio::time::timeout(TIMEOUT, events.body_mut().frame()).await;
    let frame = frame.unwrap().expect("the stream is open");
    frame.unwrap().into_data().unwrap()
}

/// Covers a regression in which the scheduler never received SUBSCRIBED.
#[tokio::test]
async fn leader_loss_before_subscribed_is_hidden_from_the_scheduler() {
    let (sender, mut asked) = mpsc::unbounded_channel();
    let address = leader(vec![vec![], vec![SUBSCRIBED.to_owned()]], sender).await;
    let (gateway, _leads) = gateway_to(address);
    let mut reply = subscribe(&gateway).await;
    assert_eq!(reply.headers()["mesos-stream-id"], "s0");

    let first = next_event(&mut reply).await;
    assert!(first.ends_with(SUBSCRIBED.as_bytes()), "{first:?}");
    // Both attempts must use the same key, so that only one framework is registered.
    let key = |request: &str| {
        let line = |line: &&str| line.starts_with("caprock-idempotency-key: ");
        request.lines().find(line).map(str::to_owned)
    };
    let (first, second) = (asked.recv().await.unwrap(), asked.recv().await.unwrap());
    assert!(key(&first).is_some());
    assert_eq!(key(&first), key(&second));
}

#[tokio::test]
async fn scheduler_with_more_offers_than_its_queue_holds_keeps_its_stream() {
    // With an `event_buffer` of 10, the queue holds 80 events.
    const OFFERS: usize = 300;
    let offer = |number| {
        format!(
            r#"{{"id":{{"value":"o{number}"}},"framework_id":{{"value":"f"}},
                "agent_id":{{"value":"a{number}"}},"hostname":"h"}}"#
        )
    };
    let offers = (0..OFFERS).map(offer).collect::<Vec<_>>().join(",");
    let offers = format!(r#"{{"type":"OFFERS","offers":{{"offers":[{offers}]}}}}"#);
    let heartbeat = r#"{"type":"HEARTBEAT"}"#;
    let streams = [offers, heartbeat.to_owned()].map(|last| vec![SUBSCRIBED.to_owned(), last]);
    let (sender, _asked) = mpsc::unbounded_channel();
    let (gateway, _leads) = gateway_to(leader(streams.into(), sender).await);
    let mut reply = subscribe(&gateway).await;

    let mut rescinds = 0;
    loop {
        let event = next_event(&mut reply).await;
        if event.ends_with(heartbeat.as_bytes()) {
            break;
        }
        rescinds += usize::from(String::from_utf8_lossy(&event).contains("RESCIND"));
    }
    assert_eq!(rescinds, OFFERS);
}

fn offers(offers: &[(&str, &str)]) -> String {
    let offer = |(id, agent): &(&str, &str)| {
        json!({
            "id": {"value": id},
            "framework_id": {"value": "f"},
            "agent_id": {"value": agent},
            "hostname": "h",
        })
    };
    let offers: Vec<_> = offers.iter().map(offer).collect();
    json!({"type": "OFFERS", "offers": {"offers": offers}}).to_string()
}

#[tokio::test]
async fn only_the_agent_of_an_unanswered_offer_is_offered_late() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (gateway, _leads) = gateway_to(listener.local_addr().unwrap().to_string());
    tokio::spawn(async move {
        let first = [SUBSCRIBED.to_owned(), offers(&[("old", "a")])];
        drop(answer(&listener, 0, &first).await);
        let new = offers(&[("delayed", "a"), ("prompt", "b")]);
        let _open = answer(&listener, 1, &[SUBSCRIBED.to_owned(), new]).await;
        std::future::pending::<()>().await;
    });
    let mut reply = subscribe(&gateway).await;
    for expected in ["SUBSCRIBED", "old", "RESCIND", "prompt", "delayed"] {
        let event = next_event(&mut reply).await;
        let event = String::from_utf8_lossy(&event);
        assert!(event.contains(expected), "{expected}: {event}");
        assert_eq!(event.contains("delayed"), expected == "delayed", "{event}");
    }
}

#[tokio::test]
async fn overload_is_reported_only_if_no_attempt_may_have_been_applied() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (gateway, _leads) = gateway_to(listener.local_addr().unwrap().to_string());
    tokio::spawn(async move {
        for status in [429, 503, 429, 200] {
            let (mut client, _) = listener.accept().await.unwrap();
            read_request(&mut client).await;
            let answer =
                format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
            client.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    for status in [429, 200] {
        let (parts, ()) = Request::post("/jobs").body(()).unwrap().into_parts();
        let reply = gateway.forward(parts, Bytes::from("{}")).await;
        assert_eq!(reply.status().as_u16(), status);
    }
}
