//! The gRPC services of the store: `agents` for the trees of their tasks, and `replicas` for the
//! other members. `gate` bounds the memory of incoming chunks.

mod agents;
mod gate;
mod replicas;

use std::sync::Arc;

use caprock_model::tree::Digest;
use caprock_proto::caprock::store::replicas_server::ReplicasServer;
use caprock_proto::caprock::store::store_server::StoreServer;
use tonic::service::Routes;

use crate::{Store, StoreError};

/// A commit carries two manifests.
pub(crate) const MESSAGE_BYTES_MAX: usize = 9 << 20;
/// The list of a task's inputs can have the results of a job of the largest size.
pub(crate) const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Adds the services to the master's routes.
pub fn add_to(store: &Arc<Store>, routes: Routes) -> Routes {
    let of_agents = StoreServer::new(agents::Service::new(Arc::clone(store)));
    let of_agents = of_agents.max_decoding_message_size(MESSAGE_BYTES_MAX);
    let of_members = ReplicasServer::new(replicas::Service(Arc::clone(store)));
    routes
        .add_service(gate::Gate::new(of_agents))
        .add_service(of_members.max_decoding_message_size(MESSAGE_BYTES_MAX))
}

fn digest(bytes: &[u8]) -> Result<Digest, StoreError> {
    let invalid = |_| StoreError::Invalid("a digest must have 32 bytes".into());
    Digest::try_from(bytes).map_err(invalid)
}
