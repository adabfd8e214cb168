//! What comes in at the one port of a master: gRPC of members, agents and the command line, and
//! everybody's HTTP.

use std::sync::Arc;

use caprock_http::accept;
use caprock_http::limits::Limits;
use caprock_http::open_files::Rank;
use caprock_http::server::{AnyBody, Service, any_body};
use caprock_http::{Reply, reply};
use caprock_proto::caprock::raft::raft_server;
use caprock_tls::{NotAllowed, Peer, Role, Tls};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::runtime::Handle;
use tonic::Status;
use tonic::service::Routes;
use tower::ServiceExt;

use crate::access;
use crate::audit::Requester;
use crate::gateway::libmesos::Drivers;
use crate::http::Server;

/// Answers at the port of a master.
#[derive(Debug)]
pub struct Port {
    pub member: u64,
    pub drivers: Arc<Drivers>,
    pub limits: Limits,
    pub http: Server,
    pub grpc: Routes,
    pub tls: Tls,
    /// The threads of the log, if it has its own.
    pub raft_threads: Option<Handle>,
}

impl Service for Port {
    fn limits(&self) -> &Limits {
        &self.limits
    }

    fn rank(&self, request: &Request<Incoming>) -> Rank {
        let peer = request.extensions().get::<Peer>();
        let is_stranger = peer.is_some_and(|peer| peer.check_role(&Role::ALL).is_err());
        if is_stranger || !accept::is_grpc(request.headers()) {
            return Rank::Client;
        }
        let service = request.uri().path().split('/').nth(1);
        match service == Some(raft_server::SERVICE_NAME) {
            true => Rank::Member,
            false => Rank::Attached,
        }
    }

    fn runtime_for(&self, request: &Request<Incoming>) -> Option<Handle> {
        let threads = self.raft_threads.as_ref()?;
        (self.rank(request) == Rank::Member).then(|| threads.clone())
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<AnyBody> {
        if let Err(refused) = access::check(&request) {
            return self.refuse(&request, &refused);
        }
        if caprock_libprocess::is_message(&request) {
            return self.drivers.handle(request).await.map(any_body);
        }
        let requester = Requester::of(&request, self.member);
        if !accept::is_grpc(request.headers()) {
            return requester
                .scope(self.http.handle(request))
                .await
                .map(any_body);
        }
        let request = request.map(tonic::body::Body::new);
        let Ok(response) = requester.scope(self.grpc.clone().oneshot(request)).await;
        response.map(|body| body.map_err(Into::into).boxed_unsync())
    }
}

impl Port {
    fn refuse(&self, request: &Request<Incoming>, refused: &NotAllowed) -> Response<AnyBody> {
        if let Some(peer) = request.extensions().get::<Peer>() {
            self.tls.note_refusal(peer, &refused.to_string());
        }
        if accept::is_grpc(request.headers()) {
            let status = Status::permission_denied(refused.to_string());
            let response = status.into_http::<tonic::body::Body>();
            return response.map(|body| body.map_err(Into::into).boxed_unsync());
        }
        let answer: Reply = reply::text(StatusCode::FORBIDDEN, refused.to_string());
        answer.map(any_body)
    }
}
