//! Tests the clients against imitated masters that can be frozen or cut off.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_model::scheduler_view::MOVED;
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_proto::mesos::v1::{FrameworkInfo, Offer};
use caprock_quorum::directory::{WATCH_HEADER, WATCHED_IS_LOST};
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use http::{HeaderMap, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use super::Failover;
use crate::http::Http;
use crate::{EventStream, Masters, Operator, Scheduler};

/// This is below the timeout of an attempt, so a client that waits for that timeout fails.
const DEADLINE: Duration = Duration::from_secs(12);

type Piece = Result<Frame<Bytes>, Infallible>;
type Reply = Response<StreamBody<UnboundedReceiver<Piece>>>;

/// A request other than a probe, which the test answers.
struct Received {
    headers: HeaderMap,
    body: Bytes,
    reply: oneshot::Sender<Reply>,
}

impl Received {
    /// Sends the head of the response, and returns the sender of its body.
    fn answer(self, status: u16) -> UnboundedSender<Piece> {
        let (sender, mut reply) = reply(status);
        let id = crate::http::new_key();
        reply.headers_mut().insert("mesos-stream-id", id);
        assert!(self.reply.send(reply).is_ok(), "the client has left");
        sender
    }
}

fn reply(status: u16) -> (UnboundedSender<Piece>, Reply) {
    let (sender, body) = unbounded();
    let reply = Response::builder().status(status);
    (sender, reply.body(StreamBody::new(body)).unwrap())
}

struct Master {
    address: String,
    /// The status of `/ready`, or `None` while the master is frozen.
    readiness: watch::Sender<Option<u16>>,
    probes: watch::Sender<usize>,
    sender: mpsc::UnboundedSender<Received>,
    requests: Mutex<mpsc::UnboundedReceiver<Received>>,
}

impl Master {
    async fn start(readiness: Option<u16>) -> Arc<Self> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (sender, requests) = mpsc::unbounded_channel();
        let master = Arc::new(Self {
            address: listener.local_addr().unwrap().to_string(),
            readiness: watch::Sender::new(readiness),
            probes: watch::Sender::new(0),
            sender,
            requests: Mutex::new(requests),
        });
        let served = Arc::clone(&master);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let master = Arc::clone(&served);
                let service = hyper::service::service_fn(move |it| Arc::clone(&master).serve(it));
                let server = hyper::server::conn::http1::Builder::new();
                tokio::spawn(server.serve_connection(TokioIo::new(socket), service));
            }
        });
        master
    }

    async fn serve(
        self: Arc<Self>,
        request: http::Request<Incoming>,
    ) -> Result<Reply, oneshot::error::RecvError> {
        if request.uri().path() == "/ready" && !request.headers().contains_key(WATCH_HEADER) {
            self.probes.send_modify(|count| *count += 1);
            let mut readiness = self.readiness.subscribe();
            let status = readiness.wait_for(Option::is_some).await.unwrap().unwrap();
            return Ok(reply(status).1);
        }
        let headers = request.headers().clone();
        let body = request.collect().await.unwrap().to_bytes();
        let (reply, replied) = oneshot::channel();
        let received = Received {
            headers,
            body,
            reply,
        };
        assert!(self.sender.send(received).is_ok());
        replied.await
    }

    async fn next(&self) -> Received {
        soon(self.requests.lock().await.recv()).await.unwrap()
    }

    async fn has_request(&self) -> bool {
        !self.requests.lock().await.is_empty()
    }
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.unwrap()
}

async fn pair(first: Option<u16>, second: u16) -> (Arc<Master>, Arc<Master>, Masters) {
    let (a, b) = tokio::join!(Master::start(first), Master::start(Some(second)));
    let masters = format!("{},{}", a.address, b.address).parse().unwrap();
    (a, b, masters)
}

fn read(masters: &Masters) -> tokio::task::JoinHandle<Bytes> {
    let operator = Operator::new(masters.clone(), Duration::ZERO);
    tokio::spawn(async move { operator.get_path("/jobs").await.unwrap() })
}

fn change(masters: &Masters) -> tokio::task::JoinHandle<Bytes> {
    let operator = Operator::new(masters.clone(), Duration::ZERO);
    tokio::spawn(async move { operator.post_path("/jobs", String::new()).await.unwrap() })
}

#[tokio::test]
async fn read_leaves_for_a_healthier_master_and_the_next_one_starts_there() {
    for (first, second) in [(None, 200), (Some(503), 200), (None, 503)] {
        let (_first, b, masters) = pair(first, second).await;
        let result = read(&masters);
        b.next().await.answer(200);
        soon(result).await.unwrap();
        assert_eq!(masters.known()[0], b.address);
    }
}

#[tokio::test]
async fn slow_request_stays_with_a_healthy_master() {
    let (a, b, masters) = pair(Some(200), 200).await;
    let result = read(&masters);
    let (request, mut probes) = (a.next().await, a.probes.subscribe());
    soon(probes.wait_for(|count| *count >= 3)).await.unwrap();
    request.answer(200);
    soon(result).await.unwrap();
    assert!(!b.has_request().await);
}

#[tokio::test]
async fn change_is_not_left_at_a_frozen_master() {
    let (a, b, masters) = pair(None, 200).await;
    let result = change(&masters);
    b.next().await.answer(200);
    soon(result).await.unwrap();
    assert!(!a.has_request().await);
}

#[tokio::test]
async fn repeated_change_has_the_same_key_and_its_first_attempt_can_still_win() {
    let (a, b, masters) = pair(Some(200), 200).await;
    let result = change(&masters);
    let first = a.next().await;
    a.readiness.send_replace(None);
    let second = b.next().await;
    let key = crate::http::IDEMPOTENCY_KEY;
    assert_eq!(first.headers[&key], second.headers[&key]);
    second.answer(503);
    first.answer(200);
    soon(result).await.unwrap();
}

#[tokio::test]
async fn report_of_another_master_is_awaited_and_moves_no_client_of_a_ready_master() {
    let (a, b, masters) = pair(Some(200), 200).await;
    masters.members().ids.insert(a.address.clone(), 7);
    // This keeps the regular probes away, so that only the reports cause any.
    let later = tokio::time::Instant::now() + Duration::from_secs(3_600);
    masters.members().ready_at.insert(a.address.clone(), later);
    let (failover, address) = (Failover::new(masters, Http::default()), a.address.clone());
    let report = async |news: &'static [u8]| {
        let watch = b.next().await;
        assert_eq!(watch.headers[WATCH_HEADER], "7");
        let piece = Ok(Frame::data(Bytes::from_static(news)));
        watch.answer(200).unbounded_send(piece).unwrap();
    };
    let lost = tokio::spawn(async move { failover.lost(&address).await });
    report(b"ready\n").await;
    assert_eq!(*a.probes.borrow(), 0);
    report(WATCHED_IS_LOST).await;
    let next = b.next().await;
    assert!(*a.probes.borrow() > 0 && !lost.is_finished());
    drop(next);
    a.readiness.send_replace(None);
    soon(lost).await.unwrap();
}

#[tokio::test]
async fn stream_stays_with_a_master_that_becomes_ready_just_after_another() {
    let (a, b, masters) = pair(Some(503), 200).await;
    let (failover, address) = (Failover::new(masters, Http::default()), a.address.clone());
    let lost = tokio::spawn(async move { failover.lost(&address).await });
    let (mut own, mut other) = (a.probes.subscribe(), b.probes.subscribe());
    soon(other.wait_for(|count| *count >= 2)).await.unwrap();
    a.readiness.send_replace(Some(200));
    let later = *own.borrow() + 3;
    soon(own.wait_for(|count| *count >= later)).await.unwrap();
    assert!(!lost.is_finished());
    // A master that remains without a leader is cut off.
    a.readiness.send_replace(Some(503));
    soon(lost).await.unwrap();
}

/// Sends an error, or else an offer.
fn emit(body: &UnboundedSender<Piece>, error: Option<&str>) {
    let offer = Offer {
        id: "o".into(),
        ..Offer::default()
    };
    let event = Event {
        offers: error.is_none().then_some(event::Offers {
            offers: vec![offer],
        }),
        error: error.map(|it| event::Error { message: it.into() }),
        ..Event::default()
    };
    let mut record = format!("{}\n", event.encoded_len()).into_bytes();
    record.extend(event.encode_to_vec());
    body.unbounded_send(Ok(Frame::data(record.into()))).unwrap();
}

fn subscribe(masters: Masters) -> tokio::task::JoinHandle<(Scheduler, EventStream<Event>)> {
    tokio::spawn(async move {
        let mut scheduler = Scheduler::new(masters, FrameworkInfo::default());
        let stream = scheduler.subscribe().await.unwrap();
        scheduler.set_framework_id("f".into());
        (scheduler, stream)
    })
}

#[tokio::test]
async fn stream_moves_with_its_settings_and_calls_before_the_old_one_closes() {
    let (a, b, masters) = pair(Some(200), 200).await;
    let subscribed = subscribe(masters);
    let old = a.next().await.answer(200);
    let (scheduler, mut stream) = soon(subscribed).await.unwrap();
    emit(&old, None);
    assert!(soon(stream.next()).await.unwrap().unwrap().offers.is_some());
    let calls = tokio::spawn(async move {
        let r#type = Some(call::Type::Suppress.into());
        scheduler
            .call(Call {
                r#type,
                ..Call::default()
            })
            .await
            .unwrap();
        scheduler.kill("t", None).await.unwrap();
    });
    a.next().await.answer(202);
    let kill = a.next().await;
    a.readiness.send_replace(None);

    let moving = b.next().await;
    assert!(
        moving.headers["caprock-attempt"]
            .as_bytes()
            .ends_with(b"~2~moves")
    );
    let call = Call::decode(moving.body.clone()).unwrap();
    assert_eq!(call.framework_id, Some("f".into()));
    assert_eq!(call.subscribe.unwrap().suppressed_roles, ["*"]);
    assert!(!old.is_closed());
    emit(&old, Some(MOVED));
    let new = moving.answer(200);
    emit(&new, None);
    let rescind = soon(stream.next()).await.unwrap().unwrap().rescind;
    assert_eq!(rescind.unwrap().offer_id.value, "o");
    assert!(soon(stream.next()).await.unwrap().unwrap().offers.is_some());
    assert_eq!(stream.address(), b.address);

    let repeated = b.next().await;
    assert_eq!(repeated.body, kill.body);
    assert_ne!(
        repeated.headers["mesos-stream-id"],
        kill.headers["mesos-stream-id"]
    );
    repeated.answer(202);
    soon(calls).await.unwrap();
}

#[tokio::test]
async fn subscription_never_settles_for_an_attempt_that_a_later_one_replaces() {
    let (a, b, masters) = pair(Some(200), 200).await;
    let subscribed = subscribe(masters);
    let first = a.next().await;
    a.readiness.send_replace(None);
    let (second, mut probes) = (b.next().await, b.probes.subscribe());
    let old = first.answer(200);
    // The client is still waiting for the second attempt if it probes that master again.
    soon(probes.changed()).await.unwrap();
    assert!(!old.is_closed());
    let _new = second.answer(200);
    assert_eq!(soon(subscribed).await.unwrap().1.address(), b.address);
}

#[tokio::test]
async fn closed_stream_ends_instead_of_moving_even_if_it_is_not_being_read() {
    let (a, b, masters) = pair(Some(200), 200).await;
    let subscribed = subscribe(masters.clone());
    emit(&a.next().await.answer(200), None);
    let (_scheduler, mut stream) = soon(subscribed).await.unwrap();
    a.readiness.send_replace(None);
    soon(async {
        while masters.known()[0] != b.address {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(soon(stream.next()).await.unwrap().is_some());
    assert_eq!(soon(stream.next()).await.unwrap(), None);
    assert!(!b.has_request().await);
}

#[tokio::test]
async fn each_address_of_a_name_counts_as_a_master() {
    let healthy = Master::start(Some(200)).await;
    let second: std::net::SocketAddr = healthy.address.parse().unwrap();
    // The kernel accepts connections for a process that is frozen.
    let frozen = std::net::TcpListener::bind(("127.0.0.74", second.port())).unwrap();
    // A name with an empty label is rejected without a DNS query, so it keeps these addresses.
    let addresses = vec![frozen.local_addr().unwrap(), second];
    caprock_resolver::restore([("all..invalid".to_owned(), addresses)].into());
    let name = format!("all..invalid:{}", second.port());
    for request in [read, change] {
        let masters: Masters = name.parse().unwrap();
        let response = request(&masters);
        let received = healthy.next().await;
        assert_eq!(received.headers["host"], name.as_str());
        drop(received.answer(200));
        soon(response).await.unwrap();
        assert_eq!(masters.known(), [name.as_str()]);
    }
}
