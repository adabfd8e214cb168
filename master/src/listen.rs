//! The one port of a master: gRPC from masters, agents and the CLI, HTTP, and libprocess messages.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use caprock_gateway::libmesos::Drivers;
use caprock_http::limits::Limits;
use caprock_http::server::{AnyBody, Service, Uncharged, any_body};
use caprock_http::{accept, reply};
use caprock_master_access::openings::{self, NEEDS_TLS};
use caprock_master_access::{self as access, Access};
use caprock_master_api::headers::{self, CLIENT, FORWARDED_BY};
use caprock_master_keys::bearer::{self, TokenAccess};
use caprock_master_mesos_api::mesos_agents::MesosAgents;
use caprock_master_state::announcement;
use caprock_master_state::audit::Requester;
use caprock_master_state::config::MemberId;
use caprock_master_state::epochs::{clients, probe};
use caprock_model::opening::Purpose;
use caprock_process::open_files::Rank;
use caprock_proto::caprock::raft::raft_server;
use caprock_proto::caprock::session::{agent_session_server, mesos_agent_session_server};
use caprock_tls::{Peer, Role};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Either};
use hyper::body::Incoming;
use tokio::runtime::Handle;
use tonic::Status;
use tonic::service::Routes;
use tower::ServiceExt;

use crate::http::Server;
use crate::unknown_logins;

/// Slow clients must not cost the cluster a member or an agent. Raft's responses are small, and the
/// queues of agents have their own limits.
const UNCHARGED_SERVICES: [&str; 3] = [
    raft_server::SERVICE_NAME,
    agent_session_server::SERVICE_NAME,
    mesos_agent_session_server::SERVICE_NAME,
];

/// The service on a master's port.
#[derive(Debug)]
pub(crate) struct Port {
    pub member: MemberId,
    pub access: Arc<Access>,
    pub drivers: Arc<Drivers>,
    pub mesos_agents: Arc<MesosAgents>,
    pub limits: Limits,
    pub http: Arc<Server>,
    pub grpc: Routes,
    /// The dedicated Raft threads, if there are any.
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

    fn forwarded_for(&self, request: &Request<Incoming>) -> Option<IpAddr> {
        let headers = request.headers();
        let is_forwarded =
            headers.contains_key(FORWARDED_BY) && access::check_peer(request).is_ok();
        let client = headers::text(headers, &CLIENT).filter(|_| is_forwarded)?;
        Some(client.parse::<SocketAddr>().ok()?.ip())
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<AnyBody> {
        let peer = request.extensions().get::<Peer>();
        let narrow = peer.filter(|it| openings::is_narrow_plaintext(it));
        let narrow = narrow.map(|it| it.address.ip());
        let authenticator = &self.access.authenticator;
        let may_use =
            |purpose| narrow.is_none_or(|it| authenticator.is_opened(&it.into(), purpose));
        let is_grpc = accept::is_grpc(request.headers());
        let is_covered = caprock_libprocess::is_message(&request)
            || [Purpose::Frameworks, Purpose::Read, Purpose::Write]
                .into_iter()
                .any(may_use);
        if narrow.is_some() && (is_grpc || !is_covered) {
            return reply::bad_request(NEEDS_TLS).map(any_body);
        }
        let (store, published) = (&self.http.store, &self.access.published);
        if unknown_logins::affects(&request, store, published)
            && !unknown_logins::wait_for_key(published).await
        {
            return unknown_logins::refusal(is_grpc);
        }
        if is_grpc {
            let response = self.answer_grpc(request).await;
            return response.map(|body| body.map_err(Into::into).boxed_unsync());
        }
        if let Err(refused) = access::check_peer(&request) {
            if let Some(peer) = request.extensions().get::<Peer>() {
                self.access.tls.note_refusal(peer, &refused.to_string());
            }
            return reply::text(StatusCode::FORBIDDEN, refused.to_string()).map(any_body);
        }
        if caprock_libprocess::is_message(&request) {
            let (agents, drivers) = (Arc::clone(&self.mesos_agents), Arc::clone(&self.drivers));
            let refused = narrow.filter(|_| !may_use(Purpose::Frameworks));
            let authenticator = Arc::clone(authenticator);
            let take = move |letter| async move {
                if agents.is_from_agent(&letter) {
                    return agents.take(letter).await;
                }
                if let Some(address) = refused {
                    (authenticator.callers).note(address, None, Some(Purpose::Frameworks), None);
                    return Err(reply::bad_request(NEEDS_TLS).into());
                }
                drivers.take(letter).await
            };
            let answer = caprock_libprocess::receive(request, self.limits.clone(), take);
            return answer.await.map(any_body);
        }
        let requester = Requester::of(&request, self.member);
        let is_probe = request.uri().path() == probe::MASTER_PATH;
        if let Some(text) = clients::refusal(store, request.headers()) {
            return reply::text(StatusCode::SERVICE_UNAVAILABLE, text).map(any_body);
        }
        let members = announcement::header(store, &request);
        let answer = requester.scope(self.http.handle(request.map(Either::Left)));
        let mut answer = answer.await.map(any_body);
        clients::announce(store, is_probe, answer.headers_mut());
        answer.headers_mut().extend(members);
        answer
    }
}

impl Port {
    async fn answer_grpc(&self, request: Request<Incoming>) -> Response<tonic::body::Body> {
        let requester = Requester::of(&request, self.member);
        let (mut parts, body) = request.into_parts();
        bearer::admit(&self.http.secrets, &mut parts, TokenAccess::Known).await;
        let principal = match access::check_grpc(&self.access, &parts) {
            Ok(principal) => principal,
            Err(status) => return status.into_http(),
        };
        // The status is how a user finds the masters of an older epoch.
        if !parts.uri.path().ends_with("/QuorumStatus")
            && let Some(text) = clients::refusal(&self.http.store, &parts.headers)
        {
            return Status::unavailable(text).into_http();
        }
        let service = parts.uri.path().split('/').nth(1);
        let is_uncharged = service.is_some_and(|name| UNCHARGED_SERVICES.contains(&name));
        let request = Request::from_parts(parts, tonic::body::Body::new(body));
        let requester = requester.authenticated_as(principal);
        let Ok(mut response) = requester.scope(self.grpc.clone().oneshot(request)).await;
        if is_uncharged {
            response.extensions_mut().insert(Uncharged);
        }
        response
    }
}
