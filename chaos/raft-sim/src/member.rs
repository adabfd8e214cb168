//! One member's process: the real store with the real registry, its gRPC service for the other
//! members, and a small service for clients.

use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use caprock_model::Role as ResourceRole;
use caprock_raft_store::{
    Enrollment, Finding, MemberError, MemberId, MemberStatus, Options, Part, ProposeError, Status,
    Store, TransferError,
};
use futures::stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

use crate::call::{
    CLIENT_PORT, PEER_PORT, Purpose, Request, Response, Roster, address, receive, send,
};
use crate::event::{View, What};
use crate::large_entries;
use crate::leading::{self, STAMP_BYTES};
use crate::machine::{Machine, Shared, first_of, rejection_of};
use crate::plan::Scenario;
use crate::rolling;
use crate::world::World;

/// The interval between comparisons of the members' digests.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);

/// Runs one member's process until its store stops by itself.
pub async fn run(id: MemberId, world: World) -> turmoil::Result {
    let (data_dir, life) = world.life(id);
    world.record(What::Started { member: id, life });
    let peers = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PEER_PORT)).await?;
    let clients = TcpListener::bind((Ipv4Addr::UNSPECIFIED, CLIENT_PORT)).await?;
    let machine = Machine::new(id, world.clone());
    let registry = machine.shared();
    let mut options = options(id, &world);
    options.data_dir = data_dir;
    world.timers(id).apply(&mut options);
    let store = match Store::open(options, machine).await {
        Ok(store) => store,
        Err(error) => {
            world.note_stopped(id, without_path(&error.to_string()));
            return Ok(());
        }
    };
    store.set_evicts(world.plan().is_group);
    let server = tonic::transport::Server::builder().add_routes(store.routes());
    tokio::spawn(server.serve_with_incoming(incoming(peers)));
    tokio::spawn(serve_clients(
        clients,
        store.clone(),
        registry,
        world.clone(),
    ));
    tokio::spawn(leading::serve(store.clone(), world.clone()));
    tokio::spawn(leading::watch_lease(store.clone(), world.clone()));
    tokio::spawn(watch_status(id, life, store.clone(), world.clone()));
    tokio::spawn(compare_digests(store.clone(), world.clone()));
    if world.plan().scenario == Scenario::RollingUpdate {
        tokio::spawn(rolling::attend(store.clone(), world.fleet()));
    }
    let reason = store.failed().await;
    world.set_lease(id, false);
    world.note_stopped(id, without_path(&reason));
    store.shutdown().await;
    Ok(())
}

/// Runs the watchdogs of all members on a separate host, so that no partition blocks a resignation.
pub async fn watchdogs(world: World) -> turmoil::Result {
    loop {
        for (id, resignation) in world.take_resignations() {
            let surroundings = world.surroundings(id);
            // Members that cannot be notified wait for the lease to expire.
            tokio::spawn(async move { resignation.deliver(None, Some(surroundings)).await });
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Removes the random directory names, which would make the trace non-deterministic.
pub fn without_path(text: &str) -> String {
    let words = text.split(' ');
    let words = words.map(|word| if word.contains("/m") { "DIR" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the options of a member, without its directory and timers.
pub fn options(id: MemberId, world: &World) -> Options {
    let plan = world.plan();
    // A member that is added later is given all earlier ones, because the initial members may be
    // gone.
    let known = 1..=plan.members.max(id);
    let members = known.map(|id| (id, address(id))).collect();
    let revision = if plan.spares > 0 || plan.is_group {
        caprock_registry::REVISION
    } else {
        0
    };
    Options {
        member_id: id,
        address: address(id),
        members,
        snapshot_every_entries: plan.snapshot_every_entries,
        snapshot_every_bytes: plan.snapshot_every_bytes,
        keep_entries_after_snapshot: plan.keep_entries_after_snapshot,
        max_command_bytes: usize::try_from(plan.max_command_bytes).unwrap_or(usize::MAX),
        propose_timeout_ms: 1_200,
        revision,
        oldest_revision: revision,
        spare_delay_ms: plan.spare_delay_ms,
        world: Some(world.surroundings(id)),
        ..Options::default()
    }
}

/// Compares the digests of the usable members, as a leading master does.
async fn compare_digests(store: Store<Machine>, world: World) {
    loop {
        tokio::time::sleep(COMPARISON_INTERVAL).await;
        let digest = |id| (id, Bytes::from(world.digest(id).to_string()));
        let digests = store.usable_members().into_iter().map(digest).collect();
        for (id, finding) in store.compare_states(store.status().applied_index, &digests) {
            if finding == Finding::Differs {
                world.note_differing(id);
            }
        }
    }
}

async fn watch_status(member: MemberId, life: u64, store: Store<Machine>, world: World) {
    let mut watch = store.watch();
    let mut before = None;
    let usual_voters = world.plan().members;
    loop {
        let status = watch.borrow_and_update().clone();
        if status.is_leader() {
            let voters = status.members.iter().filter(|it| it.voter).count();
            let is_joint = status.members.iter().any(|it| it.vote_changes);
            // One more voter needs no joint configuration, so only their number shows it.
            world.set_votes_moving(is_joint || voters as u64 != usual_voters);
        }
        let view = view(&status);
        if before.as_ref() != Some(&view) {
            before = Some(view.clone());
            world.record(What::Status { member, life, view });
        }
        if let Some(resignation) = store.resignation() {
            world.leave_resignation(member, resignation);
        }
        if watch.changed().await.is_err() {
            return;
        }
    }
}

fn view(status: &Status) -> View {
    let members = status.members.iter();
    View {
        term: status.term,
        role: status.role,
        leader: status.leader.as_ref().map(|leader| leader.member_id),
        applied: status.applied_index,
        committed: status.committed_index,
        last_log: status.last_log_index,
        snapshot: status.snapshot_index,
        ready: status.is_ready_to_lead && status.has_quorum_lease,
        members: members.map(|member| (member.id, member.voter)).collect(),
    }
}

async fn serve_clients(
    listener: TcpListener,
    store: Store<Machine>,
    registry: Shared,
    world: World,
) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let (store, registry, world) = (store.clone(), registry.clone(), world.clone());
        tokio::spawn(async move {
            // The client handles a broken connection.
            if let Ok(request) = receive(&mut stream).await {
                let is_write = matches!(request, Request::Write(_));
                let response = answer(&store, &registry, &world, request).await;
                if is_write && matches!(response, Response::NotLeader(_)) {
                    let status = store.status();
                    if status.is_leader() {
                        world.record(What::Refused {
                            member: status.member_id,
                        });
                    }
                }
                drop(send(&mut stream, &response).await);
            }
        });
    }
}

async fn answer(
    store: &Store<Machine>,
    registry: &Shared,
    world: &World,
    request: Request,
) -> Response {
    match request {
        Request::Write(entry) => write(store, world, &entry).await,
        Request::WriteLarge { number, bytes } => {
            let entry = large_entries::entry(number, bytes - STAMP_BYTES);
            write(store, world, &entry).await
        }
        Request::Read { role } => read(store, registry, &role).await,
        Request::AddLearner { id } => changed(store.add_learner(id, address(id)).await),
        Request::Promote { id } => changed(store.promote(id, false).await),
        Request::Remove { id } => changed(store.remove(id, false).await),
        Request::Enroll { id, purpose } => {
            let enrollment = match purpose {
                Purpose::Voter => Enrollment::Voter,
                Purpose::Spare => Enrollment::Spare,
                Purpose::Replace(old) => Enrollment::Replace(old),
            };
            changed(store.enroll(id, address(id), enrollment).await)
        }
        Request::HasJoined { id, replaces } => {
            let is_replaced = replaces.is_none_or(|old| store.removed_members().contains(&old));
            confirm(store, id, |it| {
                it.intent.part != Part::Joining && is_replaced
            })
        }
        Request::HasNoVote { id } => confirm(store, id, |member| !member.voter),
        Request::Roster => roster(store),
        Request::Snapshot => {
            store.take_snapshot().await;
            Response::Done
        }
        Request::Transfer => match store.transfer_leadership(None).await {
            Ok(_) => Response::Done,
            Err(TransferError::NotLeader { leader }) => {
                Response::NotLeader(leader.map(|leader| leader.member_id))
            }
            Err(error) => Response::Refused(error.to_string()),
        },
    }
}

/// Succeeds if this member leads, and the condition holds for a member whose vote is not changing.
fn confirm(
    store: &Store<Machine>,
    id: MemberId,
    condition: impl Fn(&MemberStatus) -> bool,
) -> Response {
    let status = store.status();
    if !status.has_quorum_lease {
        return Response::NotLeader(status.leader.map(|leader| leader.member_id));
    }
    let mut members = status.members.iter();
    if members.any(|it| it.id == id && !it.vote_changes && condition(it)) {
        return Response::Done;
    }
    Response::Refused("not yet".to_owned())
}

/// Describes the members, if this one leads and no vote is changing.
fn roster(store: &Store<Machine>) -> Response {
    let status = store.status();
    if !status.has_quorum_lease || status.members.iter().any(|it| it.vote_changes) {
        return Response::NotLeader(status.leader.map(|leader| leader.member_id));
    }
    let ids = |condition: fn(&MemberStatus) -> bool| -> Vec<MemberId> {
        let members = status.members.iter().filter(|it| condition(it));
        members.map(|it| it.id).collect()
    };
    let removed = store.removed_members();
    let evicted = removed.iter().copied().filter(|id| store.was_evicted(*id));
    Response::Roster(Roster {
        members: ids(|_| true),
        voters: ids(|it| it.voter),
        seats: ids(|it| {
            it.intent.part == Part::Voter || (it.intent.part == Part::Manual && it.voter)
        }),
        evicted: evicted.collect(),
        removed,
    })
}

async fn write(store: &Store<Machine>, world: &World, entry: &[u8]) -> Response {
    match leading::propose(store, world, entry).await {
        Ok(proposed) => Response::Written {
            index: proposed.index.0,
            first: first_of(&proposed.outcome),
            rejection: rejection_of(&proposed.outcome),
        },
        Err(error) => no_outcome(error),
    }
}

/// Reads from the registry as a master does, after a quorum has confirmed the leader.
async fn read(store: &Store<Machine>, registry: &Shared, role: &str) -> Response {
    let confirmed = match store.status().is_leader() {
        true => store.ensure_linearizable().await,
        false => store.ensure_current().await,
    };
    match confirmed {
        Ok(_) => {
            let registry = registry.lock();
            Response::Read {
                applied: registry.applied(),
                weight: weight_of(&registry, role),
            }
        }
        Err(error) => no_outcome(error),
    }
}

/// Returns the weight of a role, as a read reports it.
pub fn weight_of(registry: &caprock_registry::Registry, role: &str) -> Option<f64> {
    registry
        .applied()
        .ne(&0)
        .then(|| registry.weight(&ResourceRole::from(role)))
}

fn no_outcome(error: ProposeError) -> Response {
    match error {
        ProposeError::NotLeader { leader } => {
            Response::NotLeader(leader.map(|leader| leader.member_id))
        }
        ProposeError::Stopped | ProposeError::Overloaded => Response::NotLeader(None),
        other => Response::Unknown(other.to_string()),
    }
}

fn changed(result: Result<(), MemberError>) -> Response {
    match result {
        Ok(()) => Response::Done,
        Err(MemberError::NotLeader { leader }) => {
            Response::NotLeader(leader.map(|leader| leader.member_id))
        }
        Err(MemberError::Stopped) => Response::NotLeader(None),
        Err(error @ MemberError::Refused { .. }) => Response::Refused(error.to_string()),
        Err(other) => Response::Unknown(other.to_string()),
    }
}

/// Returns the connections of a listener.
pub fn incoming(listener: TcpListener) -> impl futures::Stream<Item = io::Result<Accepted>> {
    stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await.map(|(stream, _)| Accepted(stream));
        Some((accepted, listener))
    })
}

/// An accepted connection, wrapped for tonic.
pub struct Accepted(TcpStream);

impl tonic::transport::server::Connected for Accepted {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
