//! Serves `caprock.access.Access`: the rules, the passwords and the teams for the decisions of
//! agents, and the records of the sessions in their containers.

use std::sync::Arc;
use std::time::Duration;

use caprock_auth::names::{self, GROUP, PERSON};
use caprock_auth::proxied::{RECENCY, Recency};
use caprock_master_state::audit::exec_sessions::SessionLog;
use caprock_master_state::machine::{Leading, RegistryStore};
use caprock_master_state::published::Published;
use caprock_model::team::Team;
use caprock_proto::caprock::access::access_server;
use caprock_proto::caprock::access::{
    CheckPasswordRequest, CheckPasswordResponse, ClusterRules, RecordSessionResponse, RulesRequest,
    SessionRecord, TeamsRequest, TeamsResponse,
};
use caprock_tls::{Identity, Peer, Role};
use futures::stream::{self, BoxStream, StreamExt};
use http::header::{AUTHORIZATION, HeaderValue};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::{Access, check_agent, check_registration};

/// The interval at which a stream of rules checks whether this member has become ready.
const READINESS_POLL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone)]
pub struct AccessService {
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub access: Arc<Access>,
    pub session_log: Arc<SessionLog>,
}

impl AccessService {
    /// Adds this service to the master's routes.
    pub fn add_to(self: &Arc<Self>, routes: Routes) -> Routes {
        routes.add_service(access_server::AccessServer::from_arc(Arc::clone(self)))
    }

    fn recency(&self) -> Result<Recency, Status> {
        let is_leader = self.store.current_leadership().leading_term().is_some();
        let leads = is_leader && self.store.has_quorum_lease();
        let epoch = self.store.epoch();
        if epoch == 0 {
            let text = "this master has not joined the cluster yet";
            return Err(Status::unavailable(text));
        }
        Ok(Recency {
            epoch,
            applied: self.published.registry().applied(),
            leads,
        })
    }

    /// Waits until the rules differ from those that an agent has, and returns them with their
    /// recency.
    async fn next_rules(&self, sent: &ClusterRules, is_local: bool) -> (ClusterRules, Recency) {
        loop {
            let mut settings = self.published.settings.watch();
            settings.mark_unchanged();
            let mut wanted = self.published.certificates_wanted.subscribe();
            // A member that has just started may still have the rules of its own flags.
            let Some(recency) = self.store.readiness().ok().and(self.recency().ok()) else {
                tokio::time::sleep(READINESS_POLL).await;
                continue;
            };
            // The loopback address of a master's machine does not mean that of every agent's.
            let open = self.access.tls.open_networks().into_iter();
            let open = open.filter(|it| is_local || !it.network().is_loopback());
            let rules = ClusterRules {
                open: open.map(|it| it.to_string()).collect(),
                needs_certificate: *wanted.borrow(),
                ..self.access.acls.for_agents()
            };
            if rules != *sent {
                return (rules, recency);
            }
            // This service owns both senders, so neither wait can fail.
            tokio::select! {
                _ = settings.changed() => {}
                _ = wanted.changed() => {}
            }
        }
    }
}

fn with_recency<T>(message: T, recency: Recency) -> Response<T> {
    let text = recency.to_text().parse();
    let mut response = Response::new(message);
    (response.metadata_mut()).insert(RECENCY, text.expect("the text is visible ASCII"));
    response
}

#[tonic::async_trait]
impl access_server::Access for AccessService {
    type RulesStream = BoxStream<'static, Result<ClusterRules, Status>>;

    async fn rules(
        &self,
        request: Request<RulesRequest>,
    ) -> Result<Response<Self::RulesStream>, Status> {
        let peer = request.extensions().get::<Peer>();
        check_registration(&self.access, peer)?;
        let is_local = peer.is_some_and(|it| it.is_local);
        let first = (self.clone(), ClusterRules::default());
        let changes = stream::unfold(first, move |(this, sent)| async move {
            let (rules, recency) = this.next_rules(&sent, is_local).await;
            let message = ClusterRules {
                recency: recency.to_text(),
                ..rules.clone()
            };
            Some((Ok(message), (this, rules)))
        });
        Ok(Response::new(changes.boxed()))
    }

    async fn check_password(
        &self,
        request: Request<CheckPasswordRequest>,
    ) -> Result<Response<CheckPasswordResponse>, Status> {
        check_registration(&self.access, request.extensions().get())?;
        let recency = self.recency()?;
        if self.published.settings.lacks_logins() {
            let text = "this master cannot read the cluster's passwords yet";
            return Err(Status::unavailable(text));
        }
        let header = HeaderValue::from_bytes(&request.get_ref().authorization);
        let (mut parts, ()) = http::Request::new(()).into_parts();
        (parts.headers).extend(header.ok().map(|value| (AUTHORIZATION, value)));
        let principal = self.access.authenticator.identify(&parts);
        let principal = principal.unwrap_or_default();
        Ok(with_recency(CheckPasswordResponse { principal }, recency))
    }

    async fn teams(
        &self,
        request: Request<TeamsRequest>,
    ) -> Result<Response<TeamsResponse>, Status> {
        check_registration(&self.access, request.extensions().get())?;
        let (recency, registry) = (self.recency()?, self.published.registry_to_keep());
        let principal = &request.get_ref().principal;
        let without_others = |team: &Team| {
            // The agent learns a person's groups from the proxied request.
            let is_person = principal.starts_with(PERSON);
            let applies = |name: &String| {
                names::same(name, principal) || (is_person && name.starts_with(GROUP))
            };
            let own = team.members.iter().filter(|(name, _)| applies(name));
            let team = Team {
                name: team.name.clone(),
                roles: team.roles.clone(),
                users: team.users.clone(),
                members: own.map(|(name, it)| (name.clone(), *it)).collect(),
                policy: team.policy.clone(),
            };
            team.to_record()
        };
        let teams = registry.teams().iter().map(without_others).collect();
        Ok(with_recency(TeamsResponse { teams }, recency))
    }

    async fn record_session(
        &self,
        request: Request<SessionRecord>,
    ) -> Result<Response<RecordSessionResponse>, Status> {
        let (peer, session) = (request.extensions().get::<Peer>(), request.get_ref());
        // A master reports the sessions that it proxies to Mesos agents and to older ones.
        if peer.and_then(Peer::identity).map(Identity::role) != Some(Role::Master) {
            check_registration(&self.access, peer)?;
            check_agent(&self.access, peer, &session.agent_id)?;
        }
        if session.id.is_empty() || session.agent_id.is_empty() {
            return Err(Status::invalid_argument(
                "the session or its agent has no ID",
            ));
        }
        Box::pin(self.session_log.commit(session)).await?;
        Ok(Response::new(RecordSessionResponse {}))
    }
}
