//! Serves `caprock.access.Access`: the teams for the decisions of agents, and the records of the
//! sessions in their containers.

use std::sync::Arc;

use caprock_auth::names::{self, GROUP, PERSON};
use caprock_auth::proxied::{RECENCY, Recency};
use caprock_master_state::audit::exec_sessions::SessionLog;
use caprock_master_state::machine::{Leading, RegistryStore};
use caprock_master_state::published::Published;
use caprock_model::team::Team;
use caprock_proto::caprock::access::access_server;
use caprock_proto::caprock::access::{
    RecordSessionResponse, SessionRecord, TeamsRequest, TeamsResponse,
};
use caprock_tls::{Identity, Peer, Role};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::{Access, check_agent, check_registration};

#[derive(Debug)]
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
}

#[tonic::async_trait]
impl access_server::Access for AccessService {
    async fn teams(
        &self,
        request: Request<TeamsRequest>,
    ) -> Result<Response<TeamsResponse>, Status> {
        check_registration(&self.access, request.extensions().get())?;
        let is_leader = self.store.current_leadership().leading_term().is_some();
        let leads = is_leader && self.store.has_quorum_lease();
        let (epoch, registry) = (self.store.epoch(), self.published.registry_to_keep());
        if epoch == 0 {
            return Err(Status::unavailable(
                "this master has not joined the cluster yet",
            ));
        }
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
        let recency = Recency {
            epoch,
            applied: registry.applied(),
            leads,
        };
        let recency = recency
            .to_text()
            .parse()
            .expect("the text is visible ASCII");
        let mut response = Response::new(TeamsResponse { teams });
        response.metadata_mut().insert(RECENCY, recency);
        Ok(response)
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
