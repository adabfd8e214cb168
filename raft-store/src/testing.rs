//! Test support: a state machine that is a list of lines, and an in-process cluster with real disks
//! and loopback connections.

mod proxy;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::select_all;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

use crate::{
    ApplyError, Committed, FrozenState, MemberError, MemberId, OpenError, Options, Role,
    StateMachine, Status, Store,
};

pub(crate) use proxy::{Fault, Proxy};

/// Prints the members' logs, for debugging a test.
pub(crate) fn show_log() {
    let filter = std::env::var("CAPROCK_LOG").unwrap_or_default();
    let shown = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_test_writer()
        .try_init();
    // Another test in this process may already have installed a subscriber.
    drop(shown);
}

/// A deadline that is long enough for a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

pub(crate) type SharedLines = Arc<Mutex<Vec<String>>>;

/// Appends each command as a line; the outcome is the number of lines. `poison` cannot be applied.
/// A command from [`retry_of`] appends its line only if an earlier attempt has not done so.
#[derive(Default)]
pub(crate) struct Lines {
    lines: Vec<String>,
    pub(crate) seen: SharedLines,
}

/// Returns the command that repeats a proposal whose outcome is unknown. The state had `before`
/// lines before the first attempt.
pub(crate) fn retry_of(line: &str, before: usize) -> Bytes {
    format!("retry {before} {line}").into()
}

impl Lines {
    /// Returns the number of the command's line, counted from 1.
    fn append(&mut self, command: &str) -> usize {
        let retry = command
            .strip_prefix("retry ")
            .and_then(|it| it.split_once(' '));
        let (before, line) = match retry {
            Some((before, line)) => (before.parse().unwrap(), line),
            None => (self.lines.len(), command),
        };
        let earlier = (before..self.lines.len()).find(|index| self.lines[*index] == line);
        if let Some(index) = earlier {
            return index + 1;
        }
        self.lines.push(line.to_owned());
        self.lines.len()
    }
}

impl StateMachine for Lines {
    type Outcome = usize;

    fn apply(&mut self, batch: &[Committed]) -> Result<Vec<usize>, ApplyError> {
        let mut outcomes = Vec::new();
        for committed in batch {
            if committed.command.as_ref() == b"poison" {
                return Err(ApplyError("this version does not know 'poison'".to_owned()));
            }
            outcomes.push(self.append(&String::from_utf8_lossy(&committed.command)));
        }
        self.seen.lock().unwrap().clone_from(&self.lines);
        Ok(outcomes)
    }

    fn revision(&self) -> u32 {
        let raised = |line: &String| line.strip_prefix("revision ")?.parse::<u32>().ok();
        self.lines.iter().filter_map(raised).max().unwrap_or(0)
    }

    fn raise_command(&self, revision: u32) -> Option<Bytes> {
        Some(format!("revision {revision}").into())
    }

    fn freeze(&self) -> Box<dyn FrozenState> {
        Box::new(FrozenLines(self.lines.clone()))
    }

    fn restore(
        &mut self,
        chunks: &mut dyn Iterator<Item = anyhow::Result<Bytes>>,
    ) -> anyhow::Result<()> {
        self.lines.clear();
        for chunk in chunks {
            let text = String::from_utf8(chunk?.to_vec())?;
            self.lines.extend(text.lines().map(str::to_owned));
        }
        self.seen.lock().unwrap().clone_from(&self.lines);
        Ok(())
    }
}

struct FrozenLines(Vec<String>);

impl FrozenState for FrozenLines {
    fn write(
        self: Box<Self>,
        sink: &mut dyn FnMut(Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for lines in self.0.chunks(100) {
            sink(Bytes::from(lines.join("\n")))?;
        }
        Ok(())
    }
}

/// A running member.
pub(crate) struct Member {
    pub(crate) store: Store<Lines>,
    pub(crate) lines: SharedLines,
    runtime: OwnRuntime,
}

/// Runs all tasks of a member, so that they can be killed together like a process.
struct OwnRuntime(Option<Runtime>);

impl OwnRuntime {
    fn new() -> Self {
        let mut builder = Builder::new_multi_thread();
        Self(Some(
            builder.worker_threads(2).enable_all().build().unwrap(),
        ))
    }

    fn get(&self) -> &Runtime {
        self.0.as_ref().unwrap()
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        self.0.take().unwrap().shutdown_background();
    }
}

impl Member {
    pub(crate) async fn start(options: Options) -> Result<Self, OpenError> {
        let address = options.address.clone();
        Self::start_at(&address, options).await
    }

    /// Starts a member whose advertised address differs from its listening address.
    pub(crate) async fn start_at(address: &str, options: Options) -> Result<Self, OpenError> {
        let address: SocketAddr = address.parse().unwrap();
        let listener = bind(address).await;
        let machine = Lines::default();
        let lines = machine.seen.clone();
        let runtime = OwnRuntime::new();
        let opened = runtime.get().spawn(Store::open(options, machine));
        let store = opened.await.unwrap()?;
        let routes = store.routes();
        runtime.get().spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
            let incoming = incoming.inspect_ok(|stream| stream.set_nodelay(true).unwrap());
            let server = tonic::transport::Server::builder().add_routes(routes);
            server.serve_with_incoming(incoming).await.unwrap();
        });
        Ok(Self {
            store,
            lines,
            runtime,
        })
    }

    /// Simulates a crash: all tasks stop immediately and connections break.
    pub(crate) async fn stop(self) {
        drop(self.runtime);
        self.store.close_after_crash().await;
    }

    /// Shuts the member down cleanly.
    pub(crate) async fn shut_down(self) {
        self.store.shutdown().await;
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.lines.lock().unwrap().clone()
    }

    /// Waits until the status satisfies the predicate.
    pub(crate) async fn wait(&self, what: &str, wanted: impl Fn(&Status) -> bool) -> Status {
        let mut watch = self.store.watch();
        let waited = tokio::time::timeout(DEADLINE, watch.wait_for(|status| wanted(status))).await;
        match waited {
            Ok(status) => status.unwrap().clone(),
            Err(_) => panic!("timed out waiting for {what}; {:?}", self.store.status()),
        }
    }
}

/// Binds a port with retries, because the previous member may hold it a moment longer.
async fn bind(address: SocketAddr) -> std::net::TcpListener {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener.into_std().unwrap(),
            Err(error) if tokio::time::Instant::now() > deadline => panic!("{address}: {error}"),
            Err(_) => tokio::task::yield_now().await,
        }
    }
}

/// The members of one cluster, running or not, each with its directory and port.
pub(crate) struct Cluster {
    pub(crate) dirs: BTreeMap<MemberId, TempDir>,
    pub(crate) addresses: BTreeMap<MemberId, String>,
    /// The listening addresses of members that are reached through a proxy.
    pub(crate) listen: BTreeMap<MemberId, String>,
    pub(crate) members: BTreeMap<MemberId, Member>,
    pub(crate) change: fn(&mut Options),
}

impl Cluster {
    pub(crate) async fn new(size: u64) -> Self {
        show_log();
        let mut addresses = BTreeMap::new();
        let mut dirs = BTreeMap::new();
        for id in 1..=size {
            addresses.insert(id, free_address().await);
            dirs.insert(id, tempfile::tempdir().unwrap());
        }
        Self {
            dirs,
            addresses,
            listen: BTreeMap::new(),
            members: BTreeMap::new(),
            change: |_| (),
        }
    }

    pub(crate) async fn started(size: u64, change: fn(&mut Options)) -> Self {
        let mut cluster = Self::new(size).await;
        cluster.change = change;
        for id in 1..=size {
            cluster.start(id).await;
        }
        // A member that has not joined yet could not replace one that a test stops.
        for member in cluster.members.values() {
            let follows = |status: &Status| status.leader.is_some();
            member.wait("its place", follows).await;
        }
        cluster
    }

    pub(crate) fn options(&self, id: MemberId) -> Options {
        let mut options = options(id, &self.addresses[&id], self.dirs[&id].path());
        options.members = self.addresses.clone();
        (self.change)(&mut options);
        options
    }

    pub(crate) async fn start(&mut self, id: MemberId) {
        self.start_with(self.options(id)).await;
    }

    pub(crate) async fn start_with(&mut self, options: Options) {
        let id = options.member_id;
        let listen = self.listen.get(&id).unwrap_or(&options.address).clone();
        let member = Member::start_at(&listen, options).await.unwrap();
        self.members.insert(id, member);
    }

    pub(crate) async fn stop(&mut self, id: MemberId) {
        self.members.remove(&id).unwrap().stop().await;
    }

    pub(crate) async fn stop_all(&mut self) {
        for (_, member) in std::mem::take(&mut self.members) {
            member.stop().await;
        }
    }

    /// Waits until a running member is the leader, has a quorum and has caught up.
    pub(crate) async fn leader(&self) -> MemberId {
        let leads = |status: &Status| status.is_ready_to_lead && status.has_quorum_lease;
        let waits = self.members.iter().map(|(id, member)| {
            Box::pin(async move {
                member.wait("a leader", leads).await;
                *id
            })
        });
        select_all(waits).await.0
    }

    /// Proposes to the current leader until the proposal is accepted. A failed attempt may have
    /// been committed, but the line is appended only once.
    pub(crate) async fn propose(&self, line: &str) -> usize {
        let deadline = tokio::time::Instant::now() + DEADLINE;
        let mut lines_before = None;
        loop {
            let leader = &self.members[&self.leader().await];
            let command = match lines_before {
                Some(before) => retry_of(line, before),
                None => Bytes::from(line.to_owned()),
            };
            lines_before.get_or_insert_with(|| leader.lines.lock().unwrap().len());
            match leader.store.propose(command).await {
                Ok(proposed) => return proposed.outcome,
                Err(error) if tokio::time::Instant::now() > deadline => panic!("{line}: {error}"),
                Err(_) => tokio::task::yield_now().await,
            }
        }
    }

    /// Retries a membership change on the current leader until it is accepted. A busy member may
    /// respond late, and the leader learns a new member's progress with a delay.
    pub(crate) async fn change_members(
        &self,
        change: impl AsyncFn(&Store<Lines>) -> Result<(), MemberError>,
    ) {
        let deadline = tokio::time::Instant::now() + DEADLINE;
        loop {
            let leader = self.leader().await;
            match change(&self.members[&leader].store).await {
                Ok(()) => return,
                Err(error) if tokio::time::Instant::now() > deadline => panic!("{error}"),
                Err(_) => tokio::task::yield_now().await,
            }
        }
    }

    /// Waits until all running members have the same number of lines, and compares them.
    pub(crate) async fn all_have(&self, expected: &[String]) {
        for (id, member) in &self.members {
            let mut watch = member.store.watch();
            let waited = tokio::time::timeout(DEADLINE, async {
                while member.lines().len() < expected.len() {
                    watch.changed().await.unwrap();
                }
            });
            let count = expected.len();
            assert!(
                waited.await.is_ok(),
                "member {id} has {} of {count}",
                member.lines().len()
            );
            assert_eq!(member.lines(), expected, "member {id}");
        }
    }
}

impl Cluster {
    /// Waits until this is the last line on every member, checks that all have the same lines, and
    /// returns them.
    pub(crate) async fn all_end_with(&self, last: &str) -> Vec<String> {
        let mut first: Option<Vec<String>> = None;
        for (id, member) in &self.members {
            let mut watch = member.store.watch();
            let waited = tokio::time::timeout(DEADLINE, async {
                while member.lines().last().is_none_or(|line| line != last) {
                    watch.changed().await.unwrap();
                }
            });
            assert!(
                waited.await.is_ok(),
                "member {id}: {:?}",
                member.store.status()
            );
            let lines = member.lines();
            assert_eq!(
                first.get_or_insert_with(|| lines.clone()),
                &lines,
                "member {id}"
            );
        }
        first.unwrap_or_default()
    }
}

pub(crate) fn options(id: MemberId, address: &str, data_dir: &Path) -> Options {
    Options {
        member_id: id,
        address: address.to_owned(),
        data_dir: data_dir.to_owned(),
        ..Options::default()
    }
}

/// Lengthens the lease for a test that needs a stable leader, because a busy machine may stall it
/// for longer than the usual lease.
pub(crate) fn steady(options: &mut Options) {
    options.election_timeout_ms = (3_000, 3_100);
}

/// Returns the error with which the peers reject this member. It queries them only briefly at
/// startup, so it is restarted if they are too busy to respond.
pub(crate) async fn refusal(options: &Options) -> OpenError {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    loop {
        match Member::start(options.clone()).await {
            Err(error) => return error,
            Ok(member) => member.stop().await,
        }
        let now = tokio::time::Instant::now();
        assert!(now < deadline, "the member was not rejected");
    }
}

/// Returns an unused address that no other test receives.
pub(crate) async fn free_address() -> String {
    format!(
        "127.0.0.1:{}",
        caprock_local_cluster::free_ports(1).unwrap()[0]
    )
}

/// Starts a single-member cluster and waits until it is ready.
pub(crate) async fn single(options: Options) -> Member {
    let member = Member::start(options).await.unwrap();
    member
        .wait("leadership", |status| status.is_ready_to_lead)
        .await;
    member
}

pub(crate) fn has_stopped(status: &Status) -> bool {
    status.role == Role::Stopped
}

/// Waits until the condition holds.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
