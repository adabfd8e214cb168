//! Answers the batches of calls that followers and gateways forward. Each call takes the path of an
//! HTTP request from the same peer, including authentication, ACLs, limits and the audit trail.

use std::sync::Arc;

use bytes::Bytes;
use caprock_http::{Reply, reply};
use caprock_master_api::batch::{self, BATCH_BYTES_MAX, CALLS_MAX};
use caprock_master_api::headers::FORWARDED_BY;
use caprock_master_api::route::{self, Endpoint};
use caprock_master_mesos_api::scheduler::queue_notice::QueueNotice;
use caprock_master_state::audit::Requester;
use caprock_proto::caprock::gateway::forwarding_server::{Forwarding, ForwardingServer};
use caprock_proto::caprock::gateway::{CallBatch, CallResponse, ForwardedCall, Header};
use caprock_tls::Peer;
use futures::StreamExt;
use futures::channel::mpsc;
use futures::stream::{self, BoxStream, FuturesUnordered};
use http::{Method, StatusCode, Uri};
use http_body::Body;
use http_body_util::{BodyExt, Either, Full};
use tonic::{Request, Response, Status};

use super::Server;

/// The service that receives batches.
#[derive(Debug, Clone)]
pub(crate) struct ForwardingService {
    server: Arc<Server>,
}

impl ForwardingService {
    /// Creates the gRPC server, which passes each call to this HTTP server.
    pub fn server(server: Arc<Server>) -> ForwardingServer<Self> {
        ForwardingServer::new(Self { server }).max_decoding_message_size(BATCH_BYTES_MAX)
    }

    async fn respond(self, notice: QueueNotice, call: ForwardedCall, peer: Peer) -> CallResponse {
        let index = notice.index;
        let mut reply = match self.request(call, peer) {
            Ok(mut request) => {
                request.extensions_mut().insert(notice);
                let requester = Requester::of(&request, self.server.member.id);
                requester
                    .scope(self.server.handle(request.map(Either::Right)))
                    .await
            }
            Err(rejected) => *rejected,
        };
        let length = reply.body().size_hint().exact();
        if length.is_none_or(|length| length > BATCH_BYTES_MAX as u64) {
            let text = "The response is too large for a batch";
            reply = reply::text(StatusCode::INTERNAL_SERVER_ERROR, text);
        }
        let (parts, body) = reply.into_parts();
        let Ok(body) = body.collect().await;
        CallResponse {
            index,
            status: parts.status.as_u16().into(),
            headers: batch::encode_headers(&parts.headers),
            body: body.to_bytes(),
        }
    }

    fn request(
        &self,
        call: ForwardedCall,
        peer: Peer,
    ) -> Result<http::Request<Full<Bytes>>, Box<Reply>> {
        let invalid = |why: &str| Box::new(reply::bad_request(format!("Invalid batch: {why}")));
        let limit = self.server.config.limits.max_request_header;
        let length = |header: &Header| header.name.len() + header.value.len();
        if call.path.len() + call.headers.iter().map(length).sum::<usize>() > limit {
            let text = format!("Headers are larger than {limit} bytes (--max-request-header)");
            let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            return Err(Box::new(reply::text(status, text)));
        }
        let uri = Uri::try_from(call.path).map_err(|_| invalid("malformed path"))?;
        let endpoint = route::find(uri.path())?.endpoint;
        if !matches!(endpoint, Endpoint::SchedulerApi | Endpoint::OperatorApi) {
            return Err(invalid("only scheduler and operator calls are allowed"));
        }
        let headers = batch::decode_headers(call.headers);
        let headers = headers.ok_or_else(|| invalid("malformed headers"))?;
        // Without this header, the call would act with the certificate of the batch's sender.
        if !headers.contains_key(FORWARDED_BY) {
            return Err(invalid("a call has no Caprock-Forwarded-By header"));
        }
        let mut request = http::Request::new(Full::new(call.body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;
        request.extensions_mut().insert(peer);
        Ok(request)
    }
}

#[tonic::async_trait]
impl Forwarding for ForwardingService {
    type ForwardStream = BoxStream<'static, Result<CallResponse, Status>>;

    async fn forward(
        &self,
        request: Request<CallBatch>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let peer = request.extensions().get::<Peer>().cloned();
        let peer = peer.ok_or_else(|| Status::internal("the request has no peer"))?;
        let calls = request.into_inner().calls;
        if calls.len() > CALLS_MAX {
            let text = format!("a batch has at most {CALLS_MAX} calls");
            return Err(Status::invalid_argument(text));
        }
        let (sender, notices) = mpsc::unbounded();
        let outcomes = FuturesUnordered::new();
        for (position, call) in calls.into_iter().enumerate() {
            let notice = QueueNotice {
                index: batch::index(position),
                responses: sender.clone(),
            };
            outcomes.push(self.clone().respond(notice, call, peer.clone()));
        }
        drop(sender);
        let mut responses = stream::select(notices, outcomes);
        // The headers wait for the first response, so that they share a write with it.
        let first = responses.next().await;
        let responses = stream::iter(first).chain(responses).map(Ok);
        Ok(Response::new(responses.boxed()))
    }
}
