//! Serves `caprock.store.Replicas` to the other members. It answers from this master's own disk,
//! so two members that both lack a chunk do not ask each other in turn.

use std::sync::Arc;

use caprock_master_keys::pki::names::check_member;
use caprock_proto::caprock::store::replicas_server::Replicas;
use caprock_proto::caprock::store::{
    ChunkData, ChunkName, HoldTreeRequest, HoldTreeResponse, LocateRequest, LocateResponse,
    MemberReport, PushChunkRequest, ReportRequest, WriteChunkResponse,
};
use caprock_store_core::Key;
use tonic::{Request, Response, Status};

use super::digest;
use crate::upload::verified;
use crate::{Store, StoreError};

#[derive(Debug)]
pub(super) struct Service(pub Arc<Store>);

impl Service {
    /// Returns the message of a request that comes from a member.
    async fn admit<T: Send>(&self, request: Request<T>) -> Result<T, Status> {
        let (_, extensions, message) = request.into_parts();
        let (raft, config) = (&self.0.raft, &self.0.access.config);
        Box::pin(check_member(raft, config, extensions.get())).await?;
        Ok(message)
    }
}

fn key(name: &ChunkName) -> Result<Key, StoreError> {
    Ok(Key::new(&name.owner, digest(&name.digest)?))
}

#[tonic::async_trait]
impl Replicas for Service {
    async fn fetch_chunk(
        &self,
        request: Request<ChunkName>,
    ) -> Result<Response<ChunkData>, Status> {
        let key = key(&self.admit(request).await?)?;
        let data = self.0.shelf.get(&key).await?;
        let data = data.ok_or_else(|| Status::not_found("it does not have the chunk"))?;
        Ok(Response::new(ChunkData { data }))
    }

    async fn push_chunk(
        &self,
        request: Request<PushChunkRequest>,
    ) -> Result<Response<WriteChunkResponse>, Status> {
        let PushChunkRequest { name, data } = self.admit(request).await?;
        let key = key(&name.unwrap_or_default())?;
        let data = verified(key.digest, data).await?;
        self.0.refresh().await?;
        Box::pin(self.0.put(vec![(key, data)])).await?;
        Ok(Response::new(WriteChunkResponse {}))
    }

    async fn hold_tree(
        &self,
        request: Request<HoldTreeRequest>,
    ) -> Result<Response<HoldTreeResponse>, Status> {
        Box::pin(self.0.hold(self.admit(request).await?)).await?;
        Ok(Response::new(HoldTreeResponse {}))
    }

    async fn report(
        &self,
        request: Request<ReportRequest>,
    ) -> Result<Response<MemberReport>, Status> {
        let ReportRequest { confirm } = self.admit(request).await?;
        Ok(Response::new(self.0.own_report(confirm).await?))
    }

    async fn locate(
        &self,
        request: Request<LocateRequest>,
    ) -> Result<Response<LocateResponse>, Status> {
        let request = self.admit(request).await?;
        Ok(Response::new(
            Box::pin(self.0.answer_locations(request)).await?,
        ))
    }
}
