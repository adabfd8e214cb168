//! Tests how a gateway batches calls, against a fake leader whose responses the test controls.

use std::time::Duration;

use bytes::Bytes;
use caprock_gateway::{Gateway, GatewaySettings, LeaderAddress};
use caprock_http::cors::Cors;
use caprock_http::limits::Limits;
use caprock_http::server::{self, AnyBody, any_body};
use caprock_http::{accept, reply};
use caprock_master_api::batch::{self, CALL_BYTES_MAX, CALLS_MAX};
use caprock_master_api::headers::IDEMPOTENCY_KEY;
use caprock_process::open_files::Rank;
use caprock_proto::caprock::gateway::forwarding_server::{Forwarding, ForwardingServer};
use caprock_proto::caprock::gateway::{CallBatch, CallResponse, ForwardedCall};
use caprock_quorum::{Leader, Leadership};
use caprock_tls::{Mode, Role, Tls};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;
use tonic::codegen::Service;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The status with which the fake leader answers a request that is not part of a batch.
const ALONE: u16 = 201;

/// A batch that the fake leader has received.
struct Batch {
    calls: Vec<ForwardedCall>,
    responses: mpsc::UnboundedSender<Result<CallResponse, Status>>,
}

impl Batch {
    fn respond(&self, position: usize, status: u32) {
        let response = CallResponse {
            index: batch::index(position),
            status,
            ..CallResponse::default()
        };
        self.responses.send(Ok(response)).unwrap();
    }

    fn key(&self, position: usize) -> HeaderValue {
        let headers = batch::decode_headers(self.calls[position].headers.clone());
        headers.unwrap()[IDEMPOTENCY_KEY].clone()
    }
}

#[derive(Clone)]
struct FakeLeader {
    limits: Limits,
    batches: mpsc::UnboundedSender<Batch>,
    /// The status with which it rejects batches.
    rejection: Option<Status>,
}

#[tonic::async_trait]
impl Forwarding for FakeLeader {
    type ForwardStream = BoxStream<'static, Result<CallResponse, Status>>;

    async fn forward(
        &self,
        request: tonic::Request<CallBatch>,
    ) -> Result<tonic::Response<Self::ForwardStream>, Status> {
        let (responses, mut sent) = mpsc::unbounded_channel();
        let calls = request.into_inner().calls;
        assert!(self.batches.send(Batch { calls, responses }).is_ok());
        if let Some(status) = &self.rejection {
            return Err(status.clone());
        }
        let sent = stream::poll_fn(move |context| sent.poll_recv(context));
        Ok(tonic::Response::new(sent.boxed()))
    }
}

impl server::Service for FakeLeader {
    fn limits(&self) -> &Limits {
        &self.limits
    }

    fn rank(&self, _: &Request<Incoming>) -> Rank {
        Rank::Client
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<AnyBody> {
        if !accept::is_grpc(request.headers()) {
            request.into_body().collect().await.unwrap();
            return reply::empty(StatusCode::from_u16(ALONE).unwrap()).map(any_body);
        }
        let Ok(response) = ForwardingServer::new(self.clone()).call(request).await;
        response.map(|body| body.map_err(Into::into).boxed_unsync())
    }
}

struct Rig {
    gateway: Gateway,
    batches: mpsc::UnboundedReceiver<Batch>,
    _leadership: watch::Sender<Leadership>,
}

impl Rig {
    fn start(rejection: Option<Status>) -> Self {
        let listener = server::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (leadership, known) = watch::channel(Leadership::Following(Leader {
            member_id: 1,
            address: listener.local_addr().unwrap().to_string(),
        }));
        let (sender, batches) = mpsc::unbounded_channel();
        let leader = FakeLeader {
            limits: Limits::default(),
            batches: sender,
            rejection,
        };
        let tls = Tls::new(Mode::Off).unwrap();
        let link = tls.link(Role::Master);
        let (cors, never) = (Cors::default(), std::future::pending());
        tokio::spawn(server::serve(listener, leader, tls, cors, never, TIMEOUT));
        let settings = GatewaySettings {
            limits: Limits::default(),
            name: "test".to_owned(),
            hold: TIMEOUT,
            stream_wait: TIMEOUT,
            event_buffer: 10,
        };
        Self {
            gateway: Gateway::new(settings, LeaderAddress::new(known), link),
            batches,
            _leadership: leadership,
        }
    }

    /// Starts an operator call, and returns the task that yields its status.
    fn call(&self, body: String) -> JoinHandle<u16> {
        let request = Request::post("/api/v1").header("Content-Type", "application/json");
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let gateway = self.gateway.clone();
        tokio::spawn(async move {
            let reply = timeout(TIMEOUT, gateway.forward(parts, Bytes::from(body)));
            reply.await.unwrap().status().as_u16()
        })
    }

    fn write(&self, role: &str) -> JoinHandle<u16> {
        let weights = serde_json::json!({"weight_infos": [{"role": role, "weight": 1}]});
        let call = serde_json::json!({"type": "UPDATE_WEIGHTS", "update_weights": weights});
        self.call(call.to_string())
    }

    async fn batch(&mut self) -> Batch {
        let batch = timeout(TIMEOUT, self.batches.recv()).await;
        batch.unwrap().unwrap()
    }
}

#[tokio::test]
async fn slow_call_delays_neither_its_batch_nor_the_next_one() {
    let mut rig = Rig::start(None);
    let (slow, quick) = (rig.write("slow"), rig.write("quick"));
    let first = rig.batch().await;
    assert_eq!(first.calls.len(), 2);
    first.respond(1, 403);
    assert_eq!(quick.await.unwrap(), 403);
    let later = rig.write("later");
    rig.batch().await.respond(0, 202);
    assert_eq!(later.await.unwrap(), 202);
    assert!(!slow.is_finished());
    first.respond(0, 200);
    assert_eq!(slow.await.unwrap(), 200);
}

#[tokio::test]
async fn interrupted_batch_repeats_only_unanswered_calls_with_their_keys() {
    for error in [None, Some(Status::permission_denied("after a response"))] {
        let mut rig = Rig::start(None);
        let (answered, lost) = (rig.write("answered"), rig.write("lost"));
        let first = rig.batch().await;
        first.respond(0, 200);
        assert_eq!(answered.await.unwrap(), 200);
        let key = first.key(1);
        assert_ne!(first.key(0), key);
        if let Some(error) = error {
            first.responses.send(Err(error)).unwrap();
        }
        drop(first);
        let second = rig.batch().await;
        assert_eq!((second.calls.len(), second.key(0)), (1, key));
        second.respond(0, 200);
        assert_eq!(lost.await.unwrap(), 200);
    }
}

#[tokio::test]
async fn batch_is_cancelled_only_when_all_its_clients_have_left() {
    let mut rig = Rig::start(None);
    let [first, second, third] = ["a", "b", "c"].map(|role| rig.write(role));
    let batch = rig.batch().await;
    first.abort();
    assert!(first.await.is_err());
    batch.respond(1, 200);
    assert_eq!(second.await.unwrap(), 200);
    assert!(!batch.responses.is_closed());
    third.abort();
    timeout(TIMEOUT, batch.responses.closed()).await.unwrap();
}

#[tokio::test]
async fn batches_stay_within_the_limits_of_the_leader() {
    for (role, count) in [("r".to_owned(), CALLS_MAX + 1), ("r".repeat(60_000), 20)] {
        let mut rig = Rig::start(None);
        let calls: Vec<_> = (0..count).map(|_| rig.write(&role)).collect();
        let mut received = 0;
        while received < count {
            let batch = rig.batch().await;
            let bytes: usize = batch.calls.iter().map(|call| call.body.len()).sum();
            assert!(batch.calls.len() <= CALLS_MAX && bytes < batch::BATCH_BYTES_MAX);
            (0..batch.calls.len()).for_each(|position| batch.respond(position, 200));
            received += batch.calls.len();
        }
        for call in calls {
            assert_eq!(call.await.unwrap(), 200);
        }
    }
}

#[tokio::test]
async fn large_calls_reads_and_malformed_calls_are_sent_alone() {
    let mut rig = Rig::start(None);
    for call in [
        rig.write(&"r".repeat(CALL_BYTES_MAX)),
        rig.call(r#"{"type":"GET_STATE"}"#.to_owned()),
        rig.call(r#"{"type":"SUBSCRIBE"}"#.to_owned()),
        rig.call("{".to_owned()),
    ] {
        assert_eq!(call.await.unwrap(), ALONE);
    }
    assert!(rig.batches.try_recv().is_err());
}

#[tokio::test]
async fn denied_gateway_sends_single_requests_after_one_rejected_batch() {
    let mut rig = Rig::start(Some(Status::permission_denied("")));
    for _ in 0..2 {
        for call in [rig.write("a"), rig.write("b")] {
            assert_eq!(call.await.unwrap(), ALONE);
        }
    }
    assert_eq!(rig.batch().await.calls.len(), 2);
    assert!(rig.batches.try_recv().is_err());
}
