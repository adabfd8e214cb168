//! The state that the simulated hosts and their driver share: events, each member's disk, and the
//! operator's requests. It is all used on one thread.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use caprock_raft_store::simulation::{self, Connection, Disk};
use caprock_raft_store::{MemberId, Resignation};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::event::{Event, What};
use crate::narrow::Narrow;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::rolling::Fleet;
use crate::timers::MemberTimers;
use crate::uplink::Queued;

/// A request from the operator to the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorRequest {
    /// Start this member with an empty disk.
    Start(MemberId),
    /// Stop this removed member permanently.
    Retire(MemberId),
    /// Stop this member permanently, without closing its connections.
    PowerOff(MemberId),
    /// Kill this member's process, and start it again after this time.
    Restart { id: MemberId, down_ms: u64 },
    /// Delay every message between members by this time.
    Delay { one_way_ms: u64 },
}

/// A handle to the shared state.
#[derive(Clone, Debug)]
pub struct World(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    plan: Plan,
    now_ms: u64,
    events: Vec<Event>,
    wishes: Vec<OperatorRequest>,
    disks: BTreeMap<MemberId, DiskState>,
    leases: BTreeSet<MemberId>,
    /// The resignation that each member has left with its watchdog.
    resignations: BTreeMap<MemberId, Resignation>,
    /// The resignations of members whose process has exited.
    due_resignations: Vec<(MemberId, Resignation)>,
    wiped: BTreeSet<MemberId>,
    rolled_back: Option<MemberId>,
    is_forked: bool,
    /// The member whose lease clock stands still, and since when.
    frozen: Option<(MemberId, u64)>,
    /// For each member, the time in microseconds at which its outgoing queue will be empty.
    uplinks: BTreeMap<MemberId, u64>,
    /// For each member, the time until which its link loses large packets.
    narrow_until_ms: BTreeMap<MemberId, u64>,
    /// The digests that are not the usual 0.
    digests: BTreeMap<MemberId, u64>,
    found_differing: BTreeSet<MemberId>,
    are_votes_moving: bool,
    fleet: Fleet,
    idle_clients: u64,
    proposals: u64,
}

#[derive(Debug)]
struct DiskState {
    directory: PathBuf,
    life: u64,
    open: Option<Disk>,
    rng: Rng,
    slow_until_ms: u64,
    hangs_until_ms: u64,
}

impl World {
    /// Creates the world for a plan.
    pub fn new(plan: Plan) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            plan,
            now_ms: 0,
            events: Vec::new(),
            wishes: Vec::new(),
            disks: BTreeMap::new(),
            leases: BTreeSet::new(),
            resignations: BTreeMap::new(),
            due_resignations: Vec::new(),
            wiped: BTreeSet::new(),
            rolled_back: None,
            is_forked: false,
            frozen: None,
            uplinks: BTreeMap::new(),
            narrow_until_ms: BTreeMap::new(),
            digests: BTreeMap::new(),
            found_differing: BTreeSet::new(),
            are_votes_moving: false,
            fleet: Fleet::default(),
            idle_clients: 0,
            proposals: 0,
        })))
    }

    /// Returns the plan of this run.
    pub fn plan(&self) -> Plan {
        self.0.lock().plan.clone()
    }

    /// Returns the machines of a rolling update.
    pub fn fleet(&self) -> Fleet {
        self.0.lock().fleet.clone()
    }

    /// Returns the virtual time since the start, in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.0.lock().now_ms
    }

    /// Advances the virtual time.
    pub fn set_now_ms(&self, now_ms: u64) {
        self.0.lock().now_ms = now_ms;
    }

    /// Records an event.
    pub fn record(&self, what: What) {
        let mut inner = self.0.lock();
        let at_ms = inner.now_ms;
        inner.events.push(Event { at_ms, what });
    }

    /// Returns a number for a proposal, which is higher than all earlier ones.
    pub fn next_proposal(&self) -> u64 {
        let mut inner = self.0.lock();
        inner.proposals += 1;
        inner.proposals
    }

    /// Takes the events since the last call.
    pub fn take_events(&self) -> Vec<Event> {
        std::mem::take(&mut self.0.lock().events)
    }

    /// Queues a request from the operator.
    pub fn wish(&self, wish: OperatorRequest) {
        self.0.lock().wishes.push(wish);
    }

    /// Takes the operator's requests since the last call.
    pub fn take_requests(&self) -> Vec<OperatorRequest> {
        std::mem::take(&mut self.0.lock().wishes)
    }

    /// Starts the member's next incarnation on this directory.
    pub fn begin_life(&self, id: MemberId, directory: PathBuf) {
        let mut inner = self.0.lock();
        let rng = Rng::new(inner.plan.seed).fork(1_000 + id);
        let state = inner.disks.entry(id).or_insert(DiskState {
            directory: PathBuf::new(),
            life: 0,
            open: None,
            rng,
            slow_until_ms: 0,
            hangs_until_ms: 0,
        });
        state.directory = directory;
        state.life += 1;
        state.open = None;
        inner.frozen.take_if(|(frozen, _)| *frozen == id);
    }

    /// Returns the member's directory and incarnation number.
    pub fn life(&self, id: MemberId) -> (PathBuf, u64) {
        let inner = self.0.lock();
        let state = inner.disks.get(&id);
        state.map_or_else(Default::default, |state| {
            (state.directory.clone(), state.life)
        })
    }

    /// Returns the timers of the member's current incarnation.
    pub fn timers(&self, id: MemberId) -> MemberTimers {
        let (plan, (_, life)) = (self.plan(), self.life(id));
        plan.timers.of(plan.seed, id, life)
    }

    /// Returns the member's disk, while it is open.
    pub fn disk(&self, id: MemberId) -> Option<Disk> {
        self.0.lock().disks.get(&id)?.open.clone()
    }

    /// Makes the member's syncs slow until the given time.
    pub fn slow_disk(&self, id: MemberId, until_ms: u64) {
        if let Some(state) = self.0.lock().disks.get_mut(&id) {
            state.slow_until_ms = until_ms;
        }
    }

    /// Makes the member's syncs wait until the given time.
    pub fn hang_disk(&self, id: MemberId, until_ms: u64) {
        self.record(What::Note(format!(
            "the disk of m{id} hangs until {until_ms}"
        )));
        if let Some(state) = self.0.lock().disks.get_mut(&id) {
            state.hangs_until_ms = until_ms;
        }
    }

    /// Makes the member's link lose large packets until the given time.
    pub fn narrow_link(&self, id: MemberId, until_ms: u64) {
        self.record(What::Note(format!(
            "m{id} loses large packets until {until_ms}"
        )));
        self.0.lock().narrow_until_ms.insert(id, until_ms);
    }

    /// Returns whether the member's link loses large packets.
    pub fn is_link_narrow(&self, id: MemberId) -> bool {
        let inner = self.0.lock();
        inner.narrow_until_ms.get(&id) > Some(&inner.now_ms)
    }

    /// Gives the member another digest than the others. Its registry stays correct, so that the
    /// other oracles still apply.
    pub fn set_digest(&self, id: MemberId, digest: u64) {
        self.0.lock().digests.insert(id, digest);
    }

    /// Returns the digest that the member reports in a comparison.
    pub fn digest(&self, id: MemberId) -> u64 {
        self.0.lock().digests.get(&id).copied().unwrap_or(0)
    }

    /// Records the result of a comparison.
    pub fn note_differing(&self, id: MemberId) {
        self.record(What::Differs { member: id });
        self.0.lock().found_differing.insert(id);
    }

    /// Returns whether a leader has found that the member's state differs.
    pub fn is_found_differing(&self, id: MemberId) -> bool {
        self.0.lock().found_differing.contains(&id)
    }

    /// Records whether the leader is changing the voters, or has changed their number.
    pub fn set_votes_moving(&self, are_moving: bool) {
        self.0.lock().are_votes_moving = are_moving;
    }

    /// See [`Self::set_votes_moving`].
    pub fn are_votes_moving(&self) -> bool {
        self.0.lock().are_votes_moving
    }

    /// Records whether the member holds the leader's lease.
    pub fn set_lease(&self, id: MemberId, held: bool) {
        let mut inner = self.0.lock();
        if held {
            inner.leases.insert(id);
        } else {
            inner.leases.remove(&id);
        }
    }

    /// Returns the members that hold a lease by a clock that runs.
    pub fn leases(&self) -> Vec<MemberId> {
        let holders = self.0.lock().leases.clone();
        holders
            .into_iter()
            .filter(|id| !self.is_frozen(*id))
            .collect()
    }

    /// Stops the lease clock of this member, and lets any other one catch up.
    pub fn freeze(&self, member: Option<MemberId>) {
        let mut inner = self.0.lock();
        if let Some((thawed, _)) = inner.frozen {
            inner.leases.remove(&thawed);
        }
        inner.frozen = member.zip(Some(inner.now_ms));
    }

    /// Returns whether the member's lease clock stands still.
    pub fn is_frozen(&self, id: MemberId) -> bool {
        self.0.lock().frozen.is_some_and(|(frozen, _)| frozen == id)
    }

    /// Adds bytes to the member's outgoing queue, and returns how long they stay in it.
    pub fn enqueue(&self, id: MemberId, bytes: usize) -> Duration {
        let mut inner = self.0.lock();
        let Some(bytes_per_second) = inner.plan.bytes_per_second else {
            return Duration::ZERO;
        };
        let now_us = inner.now_ms * 1_000;
        let empty_at = inner.uplinks.entry(id).or_default();
        *empty_at = now_us.max(*empty_at) + bytes as u64 * 1_000_000 / bytes_per_second;
        Duration::from_millis((*empty_at - now_us) / 1_000)
    }

    /// Records that committed entries are lost, after which any member may report a rollback.
    pub fn note_fork(&self) {
        self.0.lock().is_forked = true;
    }

    /// Stores a leader's resignation with its watchdog. It is never cleared, because a real
    /// watchdog may also hold a stale one.
    pub fn leave_resignation(&self, id: MemberId, resignation: Resignation) {
        self.0.lock().resignations.insert(id, resignation);
    }

    /// Records that the member's process has exited while its watchdog is still alive.
    pub fn wake_watchdog(&self, id: MemberId) {
        let mut inner = self.0.lock();
        let left = inner.resignations.remove_entry(&id);
        inner.due_resignations.extend(left);
    }

    /// Takes the resignations that watchdogs must deliver.
    pub fn take_resignations(&self) -> Vec<(MemberId, Resignation)> {
        std::mem::take(&mut self.0.lock().due_resignations)
    }

    /// Records that the member lost its disk and has to be replaced.
    pub fn note_wiped(&self, id: MemberId) {
        self.record(What::Wiped { member: id });
        self.0.lock().wiped.insert(id);
    }

    /// Records that the member's disk is rolled back, without the operator's knowledge.
    pub fn note_rolled_back(&self, id: MemberId) {
        self.0.lock().rolled_back = Some(id);
    }

    /// Records that a member has stopped by itself. The operator replaces a member that correctly
    /// reports a rollback or a state that differs; one that neither reports it nor catches up fails
    /// the liveness oracle.
    pub fn note_stopped(&self, id: MemberId, reason: String) {
        let (is_rolled_back, is_only_odd_one) = {
            let inner = self.0.lock();
            let is_rolled_back = inner.is_forked || inner.rolled_back == Some(id);
            (is_rolled_back, inner.digests.keys().eq([&id]))
        };
        let is_correct = (is_rolled_back && reason.contains("rolled back"))
            || (is_only_odd_one && reason.contains("differed from that of the majority"));
        if is_correct && !self.wiped().contains(&id) {
            self.note_wiped(id);
        }
        self.record(What::Stopped { member: id, reason });
    }

    /// Returns the members that lost their disks.
    pub fn wiped(&self) -> BTreeSet<MemberId> {
        self.0.lock().wiped.clone()
    }

    /// Records that a client has nothing in flight and will start nothing new.
    pub fn note_client_idle(&self) {
        self.0.lock().idle_clients += 1;
    }

    /// Returns the number of idle clients.
    pub fn idle_clients(&self) -> u64 {
        self.0.lock().idle_clients
    }

    /// Returns this member's simulated environment.
    pub fn surroundings(&self, id: MemberId) -> Arc<Environment> {
        Arc::new(Environment {
            id,
            world: self.clone(),
        })
    }

    fn sync_time(&self, id: MemberId) -> Duration {
        let mut inner = self.0.lock();
        let (low, high) = inner.plan.sync_us;
        let now_ms = inner.now_ms;
        let Some(state) = inner.disks.get_mut(&id) else {
            return Duration::ZERO;
        };
        let factor = if state.slow_until_ms > now_ms { 50 } else { 1 };
        let hang = Duration::from_millis(state.hangs_until_ms.saturating_sub(now_ms));
        hang + Duration::from_micros(state.rng.between(low, high) * factor)
    }
}

/// One member's view of the world.
#[derive(Debug)]
pub struct Environment {
    id: MemberId,
    world: World,
}

impl simulation::World for Environment {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Connection>>> {
        let (id, world) = (self.id, self.world.clone());
        async move {
            let stream = turmoil::net::TcpStream::connect(address).await?;
            let connection = match world.plan().bytes_per_second {
                Some(_) => Box::new(Queued::new(stream, id, world.clone())) as Box<dyn Connection>,
                None => Box::new(stream),
            };
            Ok(Box::new(Narrow::new(connection, id, world)) as Box<dyn Connection>)
        }
        .boxed()
    }

    fn sync_time(&self) -> Duration {
        self.world.sync_time(self.id)
    }

    fn missed_time(&self) -> Duration {
        let inner = self.world.0.lock();
        let frozen = inner.frozen.filter(|(id, _)| *id == self.id);
        Duration::from_millis(frozen.map_or(0, |(_, since_ms)| inner.now_ms - since_ms))
    }

    fn disk_opened(&self, disk: Disk) {
        self.world.record(What::Opened {
            member: self.id,
            log: disk.log().unwrap_or_default(),
        });
        if let Some(state) = self.world.0.lock().disks.get_mut(&self.id) {
            state.open = Some(disk);
        }
    }
}
