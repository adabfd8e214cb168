//! The cluster under test, and everything that a fault can act on.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caprock_client::{Admin, Masters};
use caprock_local_cluster::{EVERYWHERE, Launcher, Spec, SyncStall, free_addresses, quorum_flag};
use caprock_proto::caprock::admin::QuorumStatusResponse;
use parking_lot::Mutex;

use crate::disk::{self, Disk};
use crate::history::{History, Phase, What};
use crate::nemesis::Kind;
use crate::net::{Kernel, Net};
use crate::nodes::Nodes;
use crate::security;
use crate::settings::{Profile, Settings};
use crate::time_shift;
use crate::work::{Work, sharing};

/// The port of every process that has its own address.
const PORT: u16 = 5050;
const RESOURCES: &str = "cpus:64;mem:65536;disk:65536;ports:[31000-39999]";
const POLL: Duration = Duration::from_millis(250);
const POLL_TIMEOUT: Duration = Duration::from_millis(1000);

/// A master's address. The member in a slot may be replaced by another.
#[derive(Debug, Clone)]
pub struct Slot {
    pub name: String,
    pub member: u64,
    /// The advertised address, which is a proxy.
    pub front: SocketAddr,
    pub real: SocketAddr,
    pub disk: Disk,
    pub clock: PathBuf,
}

impl Slot {
    /// Returns the data directory of its current member.
    pub fn data_dir(&self) -> PathBuf {
        self.disk.path.join(format!("member-{}", self.member))
    }
}

/// A member's last reported status.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    pub at: Instant,
    pub status: Option<QuorumStatusResponse>,
}

/// The complete state of a run.
#[derive(Debug)]
pub struct World {
    pub settings: Settings,
    pub history: History,
    pub net: Net,
    pub nodes: Nodes,
    slots: Mutex<Vec<Slot>>,
    view: Mutex<BTreeMap<String, MemberStatus>>,
    faults: AtomicU64,
    next_member: AtomicU64,
    /// Addresses of the gateways.
    gateways: Mutex<Vec<SocketAddr>>,
    pub has_disks: bool,
    pub faketime: Option<PathBuf>,
    /// Set if a fault needs it, and it could be built.
    pub sync_stall: Option<SyncStall>,
    /// The workload, once it is running. Faults reach the schedulers through it.
    pub work: std::sync::OnceLock<Work>,
    /// The size of the state in the wide-area profile, once the zones are separated.
    pub state_bytes: std::sync::OnceLock<u64>,
}

impl World {
    /// Starts proxies, masters, agents and gateways.
    pub async fn start(settings: Settings, history: History) -> Result<Arc<Self>> {
        let net = if settings.netns {
            Net::of_kernel(Kernel::create()?)
        } else if settings.upgrade_to.is_some() {
            Net::without_faults()
        } else {
            Net::default()
        };
        let nodes = Nodes::new(history.clone(), net.clone());
        let has_disks = settings.own_disks && disk::is_possible(&settings.dir).await;
        let count = settings.masters;
        let stalls_syncs = settings.nemeses.contains(&Kind::HungMajorityDisks);
        let sync_stall = stalls_syncs.then(|| SyncStall::new(&settings.dir));
        let sync_stall = sync_stall.and_then(|it| it.inspect_err(|why| eprintln!("{why:#}")).ok());
        let world = World {
            has_disks,
            faketime: time_shift::library(),
            sync_stall,
            settings,
            history,
            net,
            nodes,
            slots: Mutex::default(),
            view: Mutex::default(),
            faults: AtomicU64::new(1),
            next_member: AtomicU64::new(count as u64 + 1),
            gateways: Mutex::default(),
            work: std::sync::OnceLock::new(),
            state_bytes: std::sync::OnceLock::new(),
        };
        let world = Arc::new(world);
        if let Err(error) = world.start_processes().await {
            world.shut_down().await?;
            return Err(error);
        }
        tokio::spawn(Arc::clone(&world).watch());
        Ok(world)
    }

    async fn start_processes(&self) -> Result<()> {
        if self.settings.requires_tls() {
            security::prepare(self).await?;
        }
        self.start_masters(self.settings.masters).await?;
        security::log_in(self).await?;
        for number in 1..=self.settings.agents {
            let name = format!("agent-{number}");
            let attribute = format!("--attributes=number:n{number}");
            self.start_agent(&name, RESOURCES, &[&attribute]).await?;
        }
        sharing::start_agents(self).await?;
        for number in 1..=2 {
            self.start_gateway(number).await?;
        }
        Ok(())
    }

    async fn start_masters(&self, count: usize) -> Result<()> {
        let megabytes = match self.settings.profile {
            Profile::Local | Profile::Operator => disk::MEGABYTES,
            // RocksDB keeps several copies of the log and of snapshots until it compacts them.
            Profile::WideArea => disk::MEGABYTES + self.settings.state_megabytes * 20,
        };
        for place in 0..count {
            let name = format!("master-{}", place + 1);
            let disk = Disk::create(&self.settings.dir, &name, self.has_disks, megabytes).await?;
            let real = self.seat(&name)?;
            let front = match self.net.kernel() {
                Some(_) => real,
                None => free_addresses(1)?[0],
            };
            let slot = Slot {
                member: place as u64 + 1,
                front,
                real,
                disk,
                clock: self.settings.dir.join(format!("{name}.clock")),
                name,
            };
            time_shift::set(&slot.clock, 0)?;
            if self.net.kernel().is_none() {
                self.net.serve(&slot.name, slot.front, slot.real).await?;
            }
            self.note_address(&slot.name, slot.front);
            self.slots.lock().push(slot);
        }
        let slots = self.slots();
        slots.iter().try_for_each(|slot| self.start_master(slot))
    }

    /// Starts the member in a slot.
    pub fn start_master(&self, slot: &Slot) -> Result<()> {
        let members = self.slots().into_iter().map(|it| (it.member, it.front));
        let mut master = self
            .launcher()
            .master_in(&slot.name, &slot.data_dir(), slot.member, slot.real)
            .args([quorum_flag(members)])
            .args(security::master_flags(self, slot))
            .args(&self.settings.master_flags);
        if let Some(library) = &self.faketime {
            let shifted = time_shift::environment(library, &slot.clock);
            master.environment.extend(shifted);
        }
        if let Some(stall) = &self.sync_stall {
            stall.preload(&mut master);
        }
        self.start_process(master)
    }

    /// Starts an agent with these resources and additional flags.
    pub async fn start_agent(&self, name: &str, resources: &str, flags: &[&str]) -> Result<()> {
        let (address, masters) = (self.seat(name)?, self.fronts().join(","));
        let mut agent = self.launcher().agent(name, address, &masters).args([
            &format!("--hostname={}", address.ip()),
            &format!("--resources={resources}"),
            "--executor-reregistration-timeout=15secs",
            "--gc-delay=5mins",
            // A task that exceeded its small request would look like one that a fault has killed.
            "--isolation=posix/cpu,posix/mem",
        ]);
        if self.uses_certificates() {
            agent = agent.args(security::join_flags(self, "agent").await?);
        }
        self.start_process(agent.args(flags))
    }

    async fn start_gateway(&self, number: usize) -> Result<()> {
        let (name, launcher) = (format!("gateway-{number}"), self.launcher());
        let address = self.seat(&name)?;
        let mut gateway = launcher.gateway(&name, address, &self.fronts().join(","));
        if self.uses_certificates() {
            gateway = gateway
                .args(security::join_flags(self, "gateway").await?)
                .args([launcher.data_dir_flag(&name)]);
        }
        self.note_address(&name, address);
        self.gateways.lock().push(address);
        self.start_process(gateway)
    }

    fn uses_certificates(&self) -> bool {
        let rotates = self.settings.nemeses.contains(&Kind::RotateCa);
        self.settings.requires_tls() || (rotates && Kind::RotateCa.missing(self).is_none())
    }

    /// Allocates a process's listening address: a free local port, or its own namespace.
    fn seat(&self, name: &str) -> Result<SocketAddr> {
        match self.net.kernel() {
            Some(kernel) => Ok(SocketAddr::from((kernel.add(name)?, PORT))),
            None => Ok(free_addresses(1)?[0]),
        }
    }

    fn note_address(&self, name: &str, address: SocketAddr) {
        let what = What::Process {
            event: "address".to_owned(),
            pid: 0,
            detail: address.to_string(),
        };
        self.history.note(name, what);
    }

    fn launcher(&self) -> Launcher {
        let Settings { caprock, dir, .. } = &self.settings;
        Launcher::new(caprock.clone(), dir)
            .open_to(EVERYWHERE)
            .variable("CAPROCK_LOG", "info")
    }

    /// Starts a process, in its network namespace if it has one.
    fn start_process(&self, mut spec: Spec) -> Result<()> {
        if let Some(kernel) = self.net.kernel() {
            spec.wrap(&kernel.prefix(&spec.name));
        }
        self.nodes.add(spec)
    }

    /// Returns the current slots.
    pub fn slots(&self) -> Vec<Slot> {
        self.slots.lock().clone()
    }

    /// Replaces the member of a slot with one that has a new ID.
    pub fn replace_member(&self, name: &str) -> Result<Slot> {
        let member = self.next_member.fetch_add(1, Ordering::Relaxed);
        let mut slots = self.slots.lock();
        let slot = slots.iter_mut().find(|slot| slot.name == name);
        let slot = slot.context("no such slot")?;
        slot.member = member;
        Ok(slot.clone())
    }

    /// Returns the masters' addresses for clients.
    pub fn fronts(&self) -> Vec<String> {
        let slots = self.slots.lock();
        slots.iter().map(|s| s.front.to_string()).collect()
    }

    /// Returns the addresses of the gateways.
    pub fn gateways(&self) -> Vec<String> {
        let gateways = self.gateways.lock();
        gateways.iter().map(ToString::to_string).collect()
    }

    /// Returns an admin client that network faults do not affect.
    pub fn admin(&self) -> Result<Admin> {
        let slots = self.slots.lock();
        let addresses: Vec<String> = slots.iter().map(|s| s.real.to_string()).collect();
        let masters: Masters = addresses.join(",").parse()?;
        Ok(Admin::new(masters))
    }

    /// Polls each member's status continuously, and records leader changes.
    async fn watch(self: Arc<Self>) {
        let mut last_term = 0;
        loop {
            for (name, status) in self.ask_all().await {
                if let Some(status) = &status
                    && status.serving
                    && status.term > last_term
                {
                    last_term = status.term;
                    let member = status.member.as_ref().map_or(0, |m| m.member_id);
                    let term = status.term;
                    self.history.note(&name, What::Leads { term, member });
                }
                let at = Instant::now();
                self.view.lock().insert(name, MemberStatus { at, status });
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn ask_all(&self) -> Vec<(String, Option<QuorumStatusResponse>)> {
        let mut asked = tokio::task::JoinSet::new();
        for slot in self.slots() {
            asked.spawn(async move {
                let address = slot.real.to_string();
                let masters: Masters = match address.parse() {
                    Ok(masters) => masters,
                    Err(_) => return (slot.name, None),
                };
                let admin = Admin::new(masters);
                let status = tokio::time::timeout(POLL_TIMEOUT, admin.status(&address)).await;
                (slot.name, status.ok().and_then(Result::ok))
            });
        }
        asked.join_all().await
    }

    /// Returns each member's last status, by slot.
    pub fn view(&self) -> BTreeMap<String, MemberStatus> {
        self.view.lock().clone()
    }

    /// Returns the slot of the member that was last seen serving as leader. If there are several,
    /// the one with the highest term is chosen.
    pub fn leader(&self) -> Option<String> {
        let view = self.view.lock();
        let serving = view.iter().filter_map(|(name, said)| {
            let status = said.status.as_ref().filter(|s| s.serving)?;
            Some((status.term, name.clone()))
        });
        serving.max().map(|(_, name)| name)
    }

    /// Records the start of a fault and returns its number.
    pub fn begin(&self, kind: &str, detail: &str) -> u64 {
        let fault = self.faults.fetch_add(1, Ordering::Relaxed);
        self.note_fault(fault, kind, Phase::Begin, detail);
        fault
    }

    /// Records the end of a fault.
    pub fn end(&self, fault: u64, kind: &str) {
        self.note_fault(fault, kind, Phase::End, "");
    }

    fn note_fault(&self, fault: u64, kind: &str, phase: Phase, detail: &str) {
        let what = What::Fault {
            fault,
            kind: kind.to_owned(),
            phase,
            detail: detail.to_owned(),
        };
        self.history.note("nemesis", what);
    }

    /// Returns the number of faults injected so far.
    pub fn faults(&self) -> u64 {
        self.faults.load(Ordering::Relaxed) - 1
    }

    /// Undoes any fault that is still active.
    pub fn heal(&self) -> Result<()> {
        self.net.heal();
        for slot in self.slots() {
            slot.disk.empty()?;
            time_shift::set(&slot.clock, 0)?;
        }
        self.nodes.heal()
    }

    /// Waits until a member serves and all others follow it.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn is_whole(&self, timeout: Duration) -> Result<()> {
        let started = Instant::now();
        loop {
            let missing = self.missing();
            if missing.is_empty() {
                return Ok(());
            }
            ensure!(started.elapsed() < timeout, "{missing}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    fn missing(&self) -> String {
        let view = self.view();
        let terms: Vec<Option<u64>> = self
            .slots()
            .iter()
            .map(|slot| {
                let said = view.get(&slot.name)?;
                let status = said.status.as_ref()?;
                let fresh = said.at.elapsed() < Duration::from_secs(2);
                (fresh && status.leader.is_some()).then_some(status.term)
            })
            .collect();
        let agree = terms.windows(2).all(|w| w[0] == w[1]);
        match (terms.iter().all(Option::is_some), agree, self.leader()) {
            (true, true, Some(_)) => String::new(),
            (_, _, leader) => {
                format!("terms of the members: {terms:?}; serving: {leader:?}")
            }
        }
    }

    /// Stops all processes and unmounts all disks.
    pub async fn shut_down(&self) -> Result<()> {
        self.net.heal();
        self.nodes.end().await;
        for slot in self.slots() {
            // A killed master may hold its file system for a moment.
            let mut tries = 0;
            while let Err(error) = slot.disk.remove().await {
                tries += 1;
                ensure!(tries < 50, "{error:#}");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
        self.net.kernel().map_or(Ok(()), Kernel::remove)
    }
}
