//! The administration service: quorum status, leadership, membership and snapshots.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use caprock_master_access::admission::{Admission, Kind, Permit};
use caprock_master_backups::Backups;
use caprock_master_driver::discovery::Discovery;
use caprock_master_keys::secrets::{self, SecretStore};
use caprock_master_state::events::{self, MemberChange};
use caprock_master_state::machine::{Leading, RegistryStore};
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_master_store::Store;
use caprock_model::tree::Digest;
use caprock_pki::file_certificate;
use caprock_process::clock;
use caprock_process::version::CAPROCK_VERSION;
use caprock_proto::caprock::admin::admin_server::{Admin, AdminServer};
use caprock_proto::caprock::admin::{
    AddMemberRequest, DigestRequest, DigestResponse, LeaderChange, LogRevision, Member,
    MemberIntent, MemberRole, MembersResponse, PromoteMemberRequest, QuorumStatusRequest,
    QuorumStatusResponse, RemoveMemberRequest, Replication, SaveChunkRequest, SaveSnapshotRequest,
    SnapshotPiece, TransferLeaderRequest, TransferLeaderResponse, Validity, WatchLeaderRequest,
    WideOpening,
};
use caprock_raft_store::{
    Leader, Leadership, MemberError, MemberStatus, Part, Remedy, Role, TransferError,
};
use caprock_registry::REVISION;
use caprock_resolver::Trouble;
use caprock_tls::{Peer, Tls};
use futures::{Stream, StreamExt};
use tokio_stream::wrappers::WatchStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::leader_health::{self, Health, LeaderHealth};
use crate::{consistency, names, outages, peer_identity};

/// Serves `caprock.admin.Admin`.
#[derive(Debug)]
pub struct AdminService {
    pub member: MemberInfo,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub tls: Tls,
    pub admission: Arc<Admission>,
    pub health: Arc<Health>,
    pub leader_health: Arc<LeaderHealth>,
    pub secrets: Arc<SecretStore>,
    pub backups: Arc<Backups>,
    pub trees: Arc<Store>,
    pub discovery: Arc<Discovery>,
    /// The flags whose files the last reload has refused.
    pub refused_files: arc_swap::ArcSwap<Vec<String>>,
}

impl AdminService {
    /// Adds this service to the master's routes.
    pub fn add_to(self: &Arc<Self>, routes: Routes) -> Routes {
        routes.add_service(AdminServer::from_arc(Arc::clone(self)))
    }

    /// Returns the quorum as this member sees it.
    pub fn status(&self) -> QuorumStatusResponse {
        let status = self.store.status();
        let reading = self.health.reading(&self.store);
        let revision = self.store.common_revision();
        QuorumStatusResponse {
            unresolved_addresses: names::with_trouble(&status.members, Trouble::Failed),
            slowly_resolved_addresses: names::with_trouble(&status.members, Trouble::Slow),
            member: Some(Member {
                member_id: self.member.id,
                address: self.member.address.clone(),
                ..Member::default()
            }),
            cluster_id: status.cluster_id,
            role: role(status.role).into(),
            term: status.term,
            leader: status.leader.map(leader),
            applied_index: status.applied_index.0,
            members: self.with_contacts(status.members),
            has_quorum_lease: status.has_quorum_lease,
            serving: self.store.is_serving(),
            version: CAPROCK_VERSION.to_owned(),
            last_log_index: status.last_log_index.0,
            committed_index: status.committed_index.0,
            snapshot_index: status.snapshot_index.0,
            failure: status.failure.unwrap_or_default(),
            fsync_p99_ms: Some(ms(reading.fsync)),
            loop_delay_p99_ms: Some(ms(reading.loop_delay)),
            agent_sessions: Some(self.published.open().agent_streams as u64),
            unreadable_secrets: secrets::count_unreadable(&self.secrets),
            epoch: status.epoch,
            other_epoch: self.store.other_epoch().unwrap_or(0),
            not_ready: Some(self.store.why_not_ready().unwrap_or_default()),
            removed_member_ids: self.store.removed_members(),
            failure_tolerance: self.store.failure_tolerance(),
            refused_files: Vec::clone(&self.refused_files.load()),
            doubtful_files: caprock_process::doubtful_files::flags(),
            issuer_failures: self.secrets.access.authenticator.logins.failures(),
            file_certificate: file_certificate::validity(&self.tls),
            dns_failure: self.discovery.dns_failure().unwrap_or_default(),
            backup: Some(self.backups.status()),
            service_account: Some(outages::report(&self.published)),
            wide_opening: Some(WideOpening {
                networks: (self.tls.open_networks().iter().map(ToString::to_string)).collect(),
            }),
            log_revision: Some(LogRevision {
                current: revision,
                committed: revision != 0,
                supported: REVISION,
                pinned: self.store.pinned_revision(),
            }),
        }
    }

    /// Returns the holders of all known certificates from `--tls-cert`, with their validity.
    pub fn file_certificates(&self, followers: &[QuorumStatusResponse]) -> Vec<(String, Validity)> {
        let own = (self.member.id, file_certificate::validity(&self.tls));
        let others = followers.iter();
        let others =
            others.filter_map(|it| Some((it.member.as_ref()?.member_id, it.file_certificate)));
        let masters = [own].into_iter().chain(others);
        let masters = masters.filter_map(|(id, it)| Some((format!("master {id}"), it?)));
        masters
            .chain(self.published.file_certificates.list())
            .collect()
    }

    fn members(&self) -> Response<MembersResponse> {
        let members = self.with_contacts(self.store.status().members);
        Response::new(MembersResponse { members })
    }

    fn with_contacts(&self, members: Vec<MemberStatus>) -> Vec<Member> {
        let contacts = self.store.contacts();
        let contact = |id| {
            contacts
                .get(&id)
                .and_then(|ago| ago.as_millis().try_into().ok())
        };
        let reports = self.store.replication();
        let differing = events::differing_members(&self.published.registry_to_keep());
        let mut missing = self.store.missing_keys();
        missing.retain(|_, key| key.remedy != Remedy::Wait);
        let eligible = self.store.eligible_members();
        let members = members.into_iter().map(|status| Member {
            usable: eligible.as_ref().map(|ids| ids.contains(&status.id)),
            missing_key: (missing.get(&status.id).map(ToString::to_string)).unwrap_or_default(),
            state_differs: differing.contains(&status.id),
            replication: reports.get(&status.id).map(replication),
            last_contact_ms: contact(status.id),
            rolled_back: self.store.is_rolled_back(status.id),
            never_joined: status.voter && !self.store.has_joined(status.id),
            ..member(status)
        });
        members.collect()
    }
}

impl AdminService {
    /// Replaces the reason for a refusal if another master answers at the member's address. To the
    /// log, such a member only looks silent.
    async fn with_mismatch(&self, error: MemberError) -> MemberError {
        let MemberError::Refused { member_id, .. } = error else {
            return error;
        };
        let ours = self.status();
        let Some(member) = ours.members.iter().find(|it| it.member_id == member_id) else {
            return error;
        };
        match peer_identity::probe(&self.tls, &ours, member).await {
            Some(Err(mismatch)) => MemberError::Refused {
                member_id,
                reason: mismatch.explain(member),
            },
            Some(Ok(_)) | None => error,
        }
    }

    /// Waits for a slot of the requests that read the whole state.
    async fn turn_to_read(&self) -> Result<Permit, Status> {
        match self.admission.request(Kind::Read, None, 0).await {
            Ok(permit) => Ok(permit),
            Err(refused) => Err(Status::unavailable(
                caprock_http::reply::into_text(*refused).await,
            )),
        }
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    type SaveSnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotPiece, Status>> + Send>>;

    async fn save_snapshot(
        &self,
        request: Request<SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        let _permit = self.turn_to_read().await?;
        let stale = request.into_inner().stale;
        let version = CAPROCK_VERSION.to_owned();
        let store = &self.store;
        let pieces = store.save_snapshot(stale, clock::wall().0, version).await;
        let pieces = pieces.map_err(|error| Status::unavailable(error.to_string()))?;
        let pieces = pieces.map(|piece| match piece {
            Ok(bytes) => Ok(SnapshotPiece { bytes }),
            Err(error) => Err(Status::internal(format!("{error:#}"))),
        });
        Ok(Response::new(Box::pin(pieces)))
    }

    async fn save_chunk(
        &self,
        request: Request<SaveChunkRequest>,
    ) -> Result<Response<SnapshotPiece>, Status> {
        let SaveChunkRequest { owner, digest } = request.into_inner();
        let digest = Digest::try_from(&digest[..]);
        let digest = digest.map_err(|_| Status::invalid_argument("a digest has 32 bytes"))?;
        let bytes = self.trees.read_chunk(&owner, digest).await;
        let bytes = bytes.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(SnapshotPiece { bytes }))
    }

    type WatchLeaderStream = Pin<Box<dyn Stream<Item = Result<LeaderChange, Status>> + Send>>;

    async fn watch_leader(
        &self,
        request: Request<WatchLeaderRequest>,
    ) -> Result<Response<Self::WatchLeaderStream>, Status> {
        let store = self.store.clone();
        let leaderships = WatchStream::new(store.leadership());
        let peer = request.extensions().get::<Peer>();
        let gateway = peer.filter(|it| it.check_role(&[caprock_tls::Role::Gateway]).is_ok());
        let reported = gateway.zip(request.get_ref().file_certificate);
        let listing = reported.map(|(peer, validity)| {
            let holder = format!("gateway at {}", peer.address.ip().to_canonical());
            self.published.file_certificates.add(&holder, validity)
        });
        let changes = leaderships.map(move |now| {
            let _lasts_as_long_as_the_stream = &listing;
            Ok(leader_change(&store, &now))
        });
        Ok(Response::new(Box::pin(changes)))
    }

    async fn quorum_status(
        &self,
        _request: Request<QuorumStatusRequest>,
    ) -> Result<Response<QuorumStatusResponse>, Status> {
        Ok(Response::new(self.status()))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        let to = Some(request.into_inner().to_member_id).filter(|id| *id != 0);
        let new_leader =
            leader_health::transfer(&self.leader_health, to, "an operator requested it")
                .await
                .map_err(|error| transfer_error(&error))?;
        let status = self.store.status();
        let known = status
            .members
            .into_iter()
            .find(|member| member.id == new_leader)
            .map(member);
        let leader = known.unwrap_or(Member {
            member_id: new_leader,
            ..Member::default()
        });
        Ok(Response::new(TransferLeaderResponse {
            leader: Some(leader),
            term: status.term,
        }))
    }

    async fn digest(
        &self,
        request: Request<DigestRequest>,
    ) -> Result<Response<DigestResponse>, Status> {
        let index = request.get_ref().checkpoint_index;
        // The leader's comparison of checkpoints does not wait behind clients.
        let _permit = match index {
            0 => Some(self.turn_to_read().await?),
            _ => None,
        };
        let digest = consistency::digest(&self.published, index);
        digest.await.map(Response::new)
    }

    async fn add_member(
        &self,
        request: Request<AddMemberRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        let AddMemberRequest { member_id, address } = request.into_inner();
        let change = MemberChange::Added {
            address: address.clone(),
        };
        self.store
            .add_learner(member_id, address)
            .await
            .map_err(|error| member_error(&error))?;
        events::note_member(&self.store, member_id, change).await;
        Ok(self.members())
    }

    async fn promote_member(
        &self,
        request: Request<PromoteMemberRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        let PromoteMemberRequest { member_id, force } = request.into_inner();
        if let Err(error) = self.store.promote(member_id, force).await {
            return Err(member_error(&self.with_mismatch(error).await));
        }
        events::note_member(&self.store, member_id, MemberChange::Promoted).await;
        Ok(self.members())
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        let RemoveMemberRequest { member_id, force } = request.into_inner();
        if !force {
            self.trees.prepare_removal(member_id).await;
        }
        self.store
            .remove(member_id, force)
            .await
            .map_err(|error| member_error(&error))?;
        events::note_member(&self.store, member_id, MemberChange::Removed).await;
        Ok(self.members())
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn leader_change(store: &RegistryStore, leadership: &Leadership) -> LeaderChange {
    LeaderChange {
        term: store.status().term,
        leader: leadership.leader().cloned().map(leader),
        serving: leadership.leading_term().is_some(),
        epoch: store.epoch(),
    }
}

fn role(role: Role) -> MemberRole {
    match role {
        Role::Leader => MemberRole::Leader,
        Role::Follower => MemberRole::Follower,
        Role::Candidate => MemberRole::Candidate,
        Role::Learner => MemberRole::Learner,
        Role::Stopped => MemberRole::Stopped,
    }
}

fn leader(leader: Leader) -> Member {
    Member {
        member_id: leader.member_id,
        address: leader.address,
        ..Member::default()
    }
}

fn member(status: MemberStatus) -> Member {
    let intent = match status.intent.part {
        Part::Manual | Part::Evicted => MemberIntent::Manual,
        Part::Joining => MemberIntent::Joining,
        Part::Voter => MemberIntent::Voter,
        Part::Spare => MemberIntent::Spare,
    };
    Member {
        member_id: status.id,
        address: status.address,
        voter: status.voter,
        matched_index: status.matched_index.map(|index| index.0),
        lag_entries: status.lag_entries,
        vote_changes: status.vote_changes,
        intent: intent.into(),
        replaces: status.intent.replaces.unwrap_or(0),
        ..Member::default()
    }
}

fn replication(report: &caprock_raft_store::Replication) -> Replication {
    let (snapshot_received_bytes, snapshot_bytes) = report.snapshot.unwrap_or_default();
    Replication {
        state: report.state.name().to_owned(),
        description: report.to_string(),
        bytes_per_second: report.bytes_per_second,
        snapshot_bytes,
        snapshot_received_bytes,
    }
}

fn transfer_error(error: &TransferError) -> Status {
    let text = error.to_string();
    match error {
        TransferError::NotLeader { .. } | TransferError::Stopped => Status::unavailable(text),
        TransferError::BadTarget { .. } => Status::invalid_argument(text),
        TransferError::NoCandidate => Status::failed_precondition(text),
        TransferError::TimedOut { .. } | TransferError::Reelected => {
            Status::deadline_exceeded(text)
        }
    }
}

fn member_error(error: &MemberError) -> Status {
    let text = error.to_string();
    match error {
        MemberError::NotLeader { .. } | MemberError::Stopped => Status::unavailable(text),
        MemberError::Refused { .. } => Status::failed_precondition(text),
        // Clients repeat a promotion while its precondition fails.
        MemberError::LacksKey { .. } | MemberError::TooOld { .. } => Status::invalid_argument(text),
        MemberError::InProgress => Status::aborted(text),
        MemberError::Unknown { .. } => Status::unknown(text),
    }
}
