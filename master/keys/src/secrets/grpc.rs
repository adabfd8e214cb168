//! Serves secrets to the agents that run tasks with them, and keys to other masters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use caprock_master_access as access;
use caprock_master_state::secret_names::{is_environment, is_internal};
use caprock_model::AgentId;
use caprock_model::job_task::PseudoSecret;
use caprock_model::secrets::HasSecrets;
use caprock_proto::caprock::secrets::secrets_server::{Secrets, SecretsServer};
use caprock_proto::caprock::secrets::{
    FetchKeyResponse, HoldKeyResponse, KeyRequest, ResolveRequest, ResolveResponse,
    SubmitFlagsRequest, SubmitFlagsResponse,
};
use caprock_registry::Registry;
use caprock_tls::Peer;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::{SecretStore, cipher, identity};
use crate::keyring::{KeyError, Wanted};
use crate::pki::names::check_member;

/// Serves `caprock.secrets.Secrets`.
#[derive(Debug, Clone)]
struct SecretService(Arc<SecretStore>);

/// Adds the service to the master's routes.
pub fn add_to(secrets: &Arc<SecretStore>, routes: Routes) -> Routes {
    routes.add_service(SecretsServer::new(SecretService(Arc::clone(secrets))))
}

/// Explains a request for a pseudo-secret, which an agent that knows it does not make.
fn unsupported(pseudo: PseudoSecret<'_>) -> &'static str {
    match pseudo {
        PseudoSecret::Template(_) => {
            "the task has templates, which this agent cannot fill in: upgrade it"
        }
        PseudoSecret::FileMode(_) | PseudoSecret::Argument(_) => {
            "the task has a file with a mode or a template in its arguments, which this agent \
             does not support: upgrade it"
        }
        PseudoSecret::Identity(_) => {
            "only a job can have an identity, and its agent must support that: upgrade the agent"
        }
        PseudoSecret::Transfers(_) => {
            "only a job can have a workspace, results or inputs, and its agent must support them: \
             upgrade the agent"
        }
    }
}

/// Returns the secrets that the unfinished tasks of an executor refer to, or `None` if it has no
/// such task.
fn granted(registry: &Registry, request: &ResolveRequest) -> Option<BTreeSet<String>> {
    let agent = registry.agent(&AgentId::from(request.agent_id.as_str()))?;
    let tasks = agent.tasks.iter();
    let tasks = tasks.filter(|(framework, _)| framework.as_str() == request.framework_id);
    let tasks = tasks.filter_map(|(framework, task)| registry.task(framework, task));
    let tasks =
        tasks.filter(|it| it.executor_id.as_str() == request.executor_id && !it.has_ended());
    let names = tasks.map(|task| task.info.without_resources().secret_names());
    names.reduce(|all, more| &all | &more)
}

impl SecretService {
    async fn check_member(&self, peer: Option<&Peer>) -> Result<(), Status> {
        check_member(&self.0.store, &self.0.config, peer).await
    }
}

#[tonic::async_trait]
impl Secrets for SecretService {
    /// Resolves secrets for an agent. The agent tries the next master after any status except
    /// `NotFound`.
    async fn resolve(
        &self,
        request: Request<ResolveRequest>,
    ) -> Result<Response<ResolveResponse>, Status> {
        let (secrets, peer) = (&*self.0, request.extensions().get::<Peer>());
        let request = request.get_ref();
        access::check_registration(&secrets.access, peer)?;
        access::check_agent(&secrets.access, peer, &request.agent_id)?;
        // A member that has applied the launch also has the values that were set before it.
        let registry = secrets.published.registry_to_keep();
        let granted = granted(&registry, request).unwrap_or_default();
        let mut values = BTreeMap::new();
        for name in &request.names {
            if !granted.contains(name) {
                let text = format!("no task of this executor refers to the secret '{name}'");
                return Err(Status::permission_denied(text));
            }
            if let Some(pseudo) = PseudoSecret::named(name) {
                return Err(Status::not_found(unsupported(pseudo)));
            }
            // A framework can refer to any name.
            let record = registry.secret(name);
            let record = record.filter(|_| !is_internal(name));
            let is_job = || registry.is_job_runner(&request.framework_id.as_str().into());
            if is_environment(name) && (record.is_none() || !is_job()) {
                let text = "the environment of the script is not available: submit it again";
                return Err(Status::not_found(text));
            }
            let record = record.ok_or_else(|| {
                let text =
                    format!("there is no secret '{name}': create it with 'caprock secret set'");
                Status::not_found(text)
            })?;
            let key = cipher::key(secrets, &record.key_id).await;
            let value = key.and_then(|key| cipher::open(&key, record));
            let value = value.map_err(|error| {
                Status::failed_precondition(format!("cannot decrypt the secret '{name}': {error}"))
            })?;
            values.insert(name.clone(), value);
        }
        let identity = match &request.identity {
            Some(task) => Some(Box::pin(identity::issue(secrets, &request.agent_id, task)).await?),
            None => None,
        };
        Ok(Response::new(ResolveResponse { values, identity }))
    }

    async fn hold_key(
        &self,
        request: Request<KeyRequest>,
    ) -> Result<Response<HoldKeyResponse>, Status> {
        self.check_member(request.extensions().get()).await?;
        let KeyRequest { key_id, is_for_ca } = request.into_inner();
        let wanted = match is_for_ca {
            true => Wanted::NextCa(key_id),
            false => Wanted::Secrets(key_id),
        };
        self.0.keys.keyring.postpone_discarding();
        match Box::pin(self.0.keys.obtain(&wanted)).await {
            Ok(_) => Ok(Response::new(HoldKeyResponse {})),
            Err(KeyError::Missing(_)) => Err(Status::not_found("it cannot obtain the key")),
            Err(error) => Err(Status::internal(error.to_string())),
        }
    }

    async fn submit_flags(
        &self,
        request: Request<SubmitFlagsRequest>,
    ) -> Result<Response<SubmitFlagsResponse>, Status> {
        let peer = request.extensions().get::<Peer>();
        self.check_member(peer).await?;
        Box::pin(crate::settings::receive(&self.0, peer, request.get_ref())).await?;
        Ok(Response::new(SubmitFlagsResponse {}))
    }

    async fn fetch_key(
        &self,
        request: Request<KeyRequest>,
    ) -> Result<Response<FetchKeyResponse>, Status> {
        self.check_member(request.extensions().get()).await?;
        let wanted = Wanted::Secrets(request.into_inner().key_id);
        let key = self.0.keys.keyring.find_stored(&wanted);
        let key = key.ok_or_else(|| Status::not_found("this master does not store that key"))?;
        let key = Bytes::copy_from_slice(key.as_bytes());
        Ok(Response::new(FetchKeyResponse { key }))
    }
}
