//! Injects the faults that the seed chooses: network partitions, lost packets, crashes with data
//! loss, and slow or hung disks. From `heal_at_ms` on, there are no faults.

mod hung_majority;
mod outage;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use caprock_raft_store::MemberId;
use turmoil::Sim;

use crate::aim::{Aim, TargetedFault, Victims};
use crate::call::{OPERATOR_HOST, client_host, host};
use crate::disks::{Disks, Loss};
use crate::event::{Event, What};
use crate::member;
use crate::network::{Cut, Network};
use crate::plan::{CLIENTS, Plan, Scenario};
use crate::rng::Rng;
use crate::timers::Timers;
use crate::world::{OperatorRequest, World};

/// How long a member is down after a crash.
const DOWN_MS: (u64, u64) = (20, 2_500);
/// The downtime after a targeted crash, short enough that the others are still in the same phase.
const DOWN_SHORTLY_MS: (u64, u64) = (1, 60);
/// The duration of a network partition.
const CUT_MS: (u64, u64) = (100, 3_000);
/// The duration of a targeted partition, during which the others restart and elect a leader.
const CUT_OFF_MS: (u64, u64) = (600, 3_000);
/// The delay before a crash. It is two steps, so that the messages already sent arrive first.
const CRASH_DELAY_MS: u64 = 2;
/// The quiet period after a targeted fault, which lets its consequences play out.
const AFTERMATH_MS: u64 = 1_200;
/// How long a member is down while its disk is rolled back: the others elect a leader meanwhile.
const DOWN_FOR_ROLLBACK_MS: (u64, u64) = (800, 1_500);
/// The quiet period after a rollback. The other members keep the member's acknowledgements only in
/// memory, so a rollback cannot be detected if all of them restart at the same time.
const ROLLBACK_AFTERMATH_MS: u64 = 3_000;

/// A scheduled crash, delayed so that the messages already sent arrive first.
#[derive(Clone, Copy, Debug)]
struct PendingCrash {
    loss: Loss,
    back_in_ms: u64,
    due_ms: u64,
}

/// The fault injector.
#[derive(Debug)]
pub struct Nemesis {
    plan: Plan,
    rng: Rng,
    world: World,
    disks: Disks,
    /// Hosts that exist, running or not.
    present: BTreeSet<MemberId>,
    doomed: BTreeMap<MemberId, PendingCrash>,
    /// Crashed members and when they start again.
    down: BTreeMap<MemberId, u64>,
    retired: BTreeSet<MemberId>,
    network: Network,
    /// The member to isolate, and when.
    to_cut_off: Option<(MemberId, u64)>,
    slow_links_until_ms: Option<u64>,
    next_fault_ms: u64,
    next_wipe_ms: Option<u64>,
    next_rollback_ms: Option<u64>,
    next_hang_ms: Option<u64>,
    /// The member whose disk was copied for a later rollback.
    imaged: Option<MemberId>,
    leader: Option<MemberId>,
    /// The voters according to that leader.
    voters: BTreeSet<MemberId>,
    /// The last term that each member has reported.
    terms: BTreeMap<MemberId, u64>,
    outage: Option<outage::Outage>,
    witnesses: witnesses::Witnesses,
    aim: Aim,
    is_healed: bool,
}

impl Nemesis {
    /// Creates a nemesis that stays idle until the plan's first fault.
    pub fn new(world: World, disks: Disks) -> Self {
        let plan = world.plan();
        Self {
            rng: Rng::new(plan.seed).fork(2),
            next_fault_ms: plan.faults_from_ms,
            next_wipe_ms: plan.wipe_from_ms,
            next_rollback_ms: plan.rollback_from_ms,
            next_hang_ms: plan.hang_from_ms,
            imaged: None,
            plan,
            world,
            disks,
            present: BTreeSet::new(),
            doomed: BTreeMap::new(),
            down: BTreeMap::new(),
            retired: BTreeSet::new(),
            network: Network::default(),
            to_cut_off: None,
            slow_links_until_ms: None,
            leader: None,
            voters: BTreeSet::new(),
            terms: BTreeMap::new(),
            outage: None,
            witnesses: witnesses::Witnesses::default(),
            aim: Aim::default(),
            is_healed: false,
        }
    }

    fn note(&self, text: String) {
        self.world.record(What::Note(text));
    }

    /// Returns the running members.
    pub fn up(&self) -> Vec<MemberId> {
        let is_up = |id: &&MemberId| !self.down.contains_key(id) && !self.retired.contains(id);
        self.present.iter().filter(is_up).copied().collect()
    }

    /// Starts a member for the first time.
    pub fn start(&mut self, sim: &mut Sim<'_>, id: MemberId) -> io::Result<()> {
        self.disks.create(id)?;
        self.present.insert(id);
        let world = self.world.clone();
        sim.host(host(id), move || member::run(id, world.clone()));
        Ok(())
    }

    /// Observes an event, which may trigger a targeted fault.
    pub fn observe(&mut self, sim: &Sim<'_>, event: &Event) {
        if let What::Status { member, view, .. } = &event.what {
            self.terms.insert(*member, view.term);
            if view.ready && !self.world.is_frozen(*member) {
                self.leader = Some(*member);
                let voters = view.members.iter().filter(|(_, votes)| *votes);
                self.voters = voters.map(|(id, _)| *id).collect();
            }
        }
        if self.witnesses.is_fork(&event.what, self.up()) {
            self.world.note_fork();
            self.world.record(What::Forked);
        }
        if let Some((member, blow)) = self.aim.observe(event) {
            self.deal(sim, member, blow);
        }
    }

    /// Performs the actions that are due.
    pub fn step(&mut self, sim: &mut Sim<'_>) -> io::Result<()> {
        let now_ms = self.world.now_ms();
        for wish in self.world.take_requests() {
            match wish {
                OperatorRequest::Start(id) => self.start(sim, id)?,
                OperatorRequest::Retire(id) => self.retire(sim, id)?,
                OperatorRequest::PowerOff(id) => {
                    let end = |sim: &mut Sim<'_>| sim.crash(host(id));
                    self.network.silently(sim, &self.present, id, end);
                    self.world.set_lease(id, false);
                    self.retired.insert(id);
                }
                OperatorRequest::Delay { one_way_ms } => {
                    Network::delay(sim, &self.present, Duration::from_millis(one_way_ms));
                }
                OperatorRequest::Restart { id, down_ms } => {
                    self.doom(sim, id, Loss::Nothing, (down_ms, down_ms));
                }
            }
        }
        let due = self.doomed.iter().filter(|(_, doom)| doom.due_ms <= now_ms);
        let due: Vec<(MemberId, PendingCrash)> = due.map(|(id, doom)| (*id, *doom)).collect();
        for (id, doom) in due {
            self.doomed.remove(&id);
            self.crash(sim, id, doom)?;
        }
        let due = self.down.iter().filter(|(_, at)| **at <= now_ms);
        let due: Vec<MemberId> = due.map(|(id, _)| *id).collect();
        for id in due {
            self.down.remove(&id);
            sim.bounce(host(id));
            self.disks.clean(id)?;
        }
        if self.network.is_due(now_ms) {
            self.heal(sim);
        }
        if self.slow_links_until_ms.is_some_and(|at| at <= now_ms) {
            self.slow_links_until_ms = None;
            sim.set_max_message_latency(Duration::from_millis(self.plan.latency_ms.1));
        }
        if now_ms >= self.plan.heal_at_ms {
            self.stop_faults(sim);
            return Ok(());
        }
        if let Some((member, _)) = self.to_cut_off.take_if(|(_, at)| *at <= now_ms) {
            self.cut_off(sim, member, now_ms);
        }
        if self.next_wipe_ms.is_some_and(|at| at <= now_ms) {
            self.wipe(sim);
        }
        if let Some(due_ms) = self.next_rollback_ms {
            self.roll_back(sim, now_ms, due_ms)?;
        }
        self.step_outage(sim, now_ms);
        if now_ms >= self.next_fault_ms {
            let (low, high) = self.plan.fault_gap_ms;
            self.next_fault_ms = now_ms + self.rng.between(low, high);
            self.strike(sim, now_ms);
        }
        Ok(())
    }

    fn stop_faults(&mut self, sim: &mut Sim<'_>) {
        if self.is_healed {
            return;
        }
        self.is_healed = true;
        self.note("no more faults".to_owned());
        self.aim.clear();
        self.heal(sim);
        sim.set_fail_rate(0.0);
        // A randomly failed link recovers only by chance, and only while it is used.
        for caller in (1..=CLIENTS).map(client_host).chain([OPERATOR_HOST.into()]) {
            for id in &self.present {
                sim.repair(caller.as_str(), host(*id));
            }
        }
        sim.set_max_message_latency(Duration::from_millis(self.plan.latency_ms.1));
        let now_ms = self.world.now_ms();
        for at in self.down.values_mut() {
            *at = now_ms;
        }
        for doom in self.doomed.values_mut() {
            doom.back_in_ms = 1;
        }
        for id in &self.present {
            self.world.slow_disk(*id, 0);
        }
    }

    /// Picks the member for the next fault.
    fn victim(&mut self) -> Option<MemberId> {
        let up = self.up();
        let aimed = self.rng.chance(self.plan.aim_at_leader);
        match self.leader.filter(|id| aimed && up.contains(id)) {
            Some(leader) => Some(leader),
            None => self.rng.pick(&up),
        }
    }

    fn strike(&mut self, sim: &Sim<'_>, now_ms: u64) {
        if self.hang_majority(sim, now_ms) {
            return;
        }
        if self.plan.timers == Timers::Lowered && self.rng.chance(40) {
            return self.restart_behind_the_leader(sim, now_ms);
        }
        match self.rng.between(0, 99) {
            0..26 => self.cut(sim, now_ms),
            26..33 => self.freeze(sim, now_ms),
            33..52 => {
                if let Some(victim) = self.victim() {
                    let loss = self.loss();
                    self.doom(sim, victim, loss, DOWN_MS);
                }
            }
            52..58 => {
                self.note("the power fails everywhere".to_owned());
                for id in self.up() {
                    self.doom(sim, id, Loss::Unsynced, (10, 400));
                }
            }
            58..66 => {
                if let Some(victim) = self.victim() {
                    let until_ms = now_ms + self.rng.between(200, 2_000);
                    self.note(format!("the disk of m{victim} is slow until {until_ms}"));
                    self.world.slow_disk(victim, until_ms);
                }
            }
            66..72 => {
                let latency_ms = self.rng.between(50, 250);
                self.note(format!("messages take up to {latency_ms} ms"));
                sim.set_max_message_latency(Duration::from_millis(latency_ms));
                self.slow_links_until_ms = Some(now_ms + self.rng.between(300, 2_000));
            }
            72..76 => {
                if let Some(victim) = self.victim() {
                    let until_ms = self
                        .plan
                        .heal_at_ms
                        .min(now_ms + self.rng.between(500, 7_000));
                    match self.rng.chance(50) {
                        true => self.world.hang_disk(victim, until_ms),
                        false => self.world.narrow_link(victim, until_ms),
                    }
                }
            }
            _ => {
                let blow = TargetedFault::draw(&mut self.rng);
                self.aim.add(blow);
            }
        }
    }

    /// Injects a targeted fault whose trigger has occurred.
    fn deal(&mut self, sim: &Sim<'_>, member: MemberId, blow: TargetedFault) {
        let TargetedFault { moment, whom, cuts } = blow;
        self.note(format!(
            "m{member}: {moment:?} triggers a crash of {whom:?}"
        ));
        for id in self.up() {
            let hit = match whom {
                Victims::It => id == member,
                Victims::Others => id != member && self.rng.chance(85),
                Victims::Some => self.rng.chance(50),
            };
            if hit {
                self.doom(sim, id, Loss::Unsynced, DOWN_SHORTLY_MS);
            }
        }
        let now_ms = self.world.now_ms();
        self.next_fault_ms = self.next_fault_ms.max(now_ms + AFTERMATH_MS);
        if cuts {
            // Delay it like the crashes, so that the messages already sent arrive first.
            self.to_cut_off = Some((member, now_ms + CRASH_DELAY_MS));
        }
    }

    /// Cuts the leader off, and restarts one follower while the leader still has its lease.
    fn restart_behind_the_leader(&mut self, sim: &Sim<'_>, now_ms: u64) {
        let Some(leader) = self.leader else { return };
        if let Some(follower) = self.up().into_iter().find(|id| *id != leader) {
            self.cut_off(sim, leader, now_ms);
            self.doom(sim, follower, Loss::Nothing, DOWN_SHORTLY_MS);
            self.next_fault_ms = self.next_fault_ms.max(now_ms + AFTERMATH_MS);
        }
    }

    /// Stops the clock of the leader's lease, and cuts the leader off from the other members. To
    /// clients it looks like a virtual machine that has just resumed after a migration.
    fn freeze(&mut self, sim: &Sim<'_>, now_ms: u64) {
        let leader = self.leader.filter(|id| self.up().contains(id));
        if let Some(leader) = leader.filter(|_| self.network.is_whole()) {
            self.cut_off(sim, leader, now_ms);
            self.note(format!("the clock of m{leader} is frozen"));
            self.world.freeze(Some(leader));
        }
    }

    /// Isolates a member, replacing any other partition.
    fn cut_off(&mut self, sim: &Sim<'_>, member: MemberId, now_ms: u64) {
        let until_ms = now_ms + self.rng.between(CUT_OFF_MS.0, CUT_OFF_MS.1);
        self.note(format!("only m{member} is cut off"));
        self.world.freeze(None);
        self.network.heal(sim, &self.present);
        let others = self.others(member);
        let cuts = others.iter().map(|other| Cut::Both(member, *other));
        self.network.cut(sim, cuts.collect(), until_ms);
    }

    fn loss(&mut self) -> Loss {
        match self.rng.between(0, 9) {
            0..5 => Loss::Unsynced,
            5..8 => Loss::Torn,
            _ => Loss::Nothing,
        }
    }

    /// Returns whether the cluster must survive the permanent loss of a member.
    fn is_settled(&self) -> bool {
        self.down.is_empty() && self.doomed.is_empty() && self.network.is_whole()
    }

    /// Makes a member lose its disk or part of its log, once per run. The others always keep
    /// theirs.
    fn wipe(&mut self, sim: &Sim<'_>) {
        let settled = self.is_settled();
        let founders = self.up().into_iter();
        let founders: Vec<MemberId> = founders.filter(|id| *id <= self.plan.members).collect();
        let Some(victim) = self.rng.pick(&founders).filter(|_| settled) else {
            return;
        };
        self.next_wipe_ms = None;
        self.world.note_wiped(victim);
        let loss = if self.rng.chance(50) {
            Loss::Damaged
        } else {
            Loss::Everything
        };
        self.doom(sim, victim, loss, (5, 500));
    }

    /// Takes an image of a member's disk when the faults begin, and restores it after `due_ms`.
    fn roll_back(&mut self, sim: &Sim<'_>, now_ms: u64, due_ms: u64) -> io::Result<()> {
        let Some(victim) = self.imaged else {
            if now_ms >= self.plan.faults_from_ms
                && let Some(victim) = self.victim()
                && self.world.disk(victim).is_some()
            {
                self.disks.take_image(victim)?;
                self.imaged = Some(victim);
            }
            return Ok(());
        };
        if now_ms >= due_ms && self.is_settled() && self.to_cut_off.is_none() {
            self.next_rollback_ms = None;
            self.aim.clear();
            if self.plan.scenario == Scenario::Outage {
                self.prepare_outage(sim, victim, now_ms);
                return Ok(());
            }
            self.next_fault_ms = now_ms + ROLLBACK_AFTERMATH_MS;
            self.world.note_rolled_back(victim);
            self.witnesses.note_rollback(victim);
            self.doom(sim, victim, Loss::RolledBack, DOWN_FOR_ROLLBACK_MS);
        }
        Ok(())
    }

    /// Schedules a crash of the member.
    fn doom(&mut self, sim: &Sim<'_>, id: MemberId, loss: Loss, down_ms: (u64, u64)) {
        let back_in_ms = self.rng.between(down_ms.0, down_ms.1);
        let is_up = !self.down.contains_key(&id) && !self.retired.contains(&id);
        if !is_up || self.doomed.contains_key(&id) {
            return;
        }
        Network::let_arrive(sim, id);
        let doom = PendingCrash {
            loss,
            back_in_ms,
            due_ms: self.world.now_ms() + CRASH_DELAY_MS,
        };
        self.doomed.insert(id, doom);
    }

    fn crash(&mut self, sim: &mut Sim<'_>, id: MemberId, doom: PendingCrash) -> io::Result<()> {
        let disk = self.disks.crash(id, doom.loss)?;
        if doom.loss == Loss::Nothing {
            sim.crash(host(id));
            self.world.wake_watchdog(id);
        } else {
            let end = |sim: &mut Sim<'_>| sim.crash(host(id));
            self.network.silently(sim, &self.present, id, end);
        }
        self.world.set_lease(id, false);
        self.world.record(What::Crashed { member: id, disk });
        self.down.insert(id, self.world.now_ms() + doom.back_in_ms);
        Ok(())
    }

    fn retire(&mut self, sim: &mut Sim<'_>, id: MemberId) -> io::Result<()> {
        if !self.down.contains_key(&id) {
            self.disks.crash(id, Loss::Nothing)?;
            sim.crash(host(id));
        }
        self.doomed.remove(&id);
        self.down.remove(&id);
        self.retired.insert(id);
        self.world.set_lease(id, false);
        self.note(format!("m{id} is retired"));
        self.disks.clean(id)
    }

    fn others(&self, id: MemberId) -> Vec<MemberId> {
        let others = self.present.iter().filter(|other| **other != id);
        others.copied().collect()
    }

    fn heal(&mut self, sim: &Sim<'_>) {
        self.note("the network is healed".to_owned());
        self.world.freeze(None);
        self.network.heal(sim, &self.present);
    }

    /// Starts a network partition, unless there already is one.
    fn cut(&mut self, sim: &Sim<'_>, now_ms: u64) {
        let victim = self.victim().filter(|_| self.network.is_whole());
        let Some(victim) = victim else {
            return;
        };
        let until_ms = now_ms + self.rng.between(CUT_MS.0, CUT_MS.1);
        let others = self.others(victim);
        let each = |cut: fn(MemberId, MemberId) -> Cut| {
            let cuts = others.iter().map(|other| cut(victim, *other));
            cuts.collect::<Vec<Cut>>()
        };
        let (text, cuts) = match self.rng.between(0, 5) {
            0 => (format!("m{victim} is cut off"), each(Cut::Both)),
            1 => {
                let cuts = each(|victim, other| Cut::OneWay(other, victim));
                (format!("nothing reaches m{victim}"), cuts)
            }
            2 => (format!("nothing leaves m{victim}"), each(Cut::OneWay)),
            3 => {
                let other = self.rng.pick(&others).unwrap_or(victim);
                let cut = (other != victim).then_some(Cut::Both(victim, other));
                let text = format!("m{victim} and m{other} are cut from each other");
                (text, cut.into_iter().collect())
            }
            4 => {
                let text = format!("messages of m{victim} are held: it pauses");
                (text, each(Cut::Held))
            }
            _ => self.split(victim, &others),
        };
        self.note(text);
        self.network.cut(sim, cuts, until_ms);
    }

    /// Puts the victim and some other members on one side, and the rest on the other.
    fn split(&mut self, victim: MemberId, others: &[MemberId]) -> (String, Vec<Cut>) {
        let mut here = vec![victim];
        let mut there = Vec::new();
        for other in others {
            let side = if self.rng.chance(50) {
                &mut here
            } else {
                &mut there
            };
            side.push(*other);
        }
        let pairs = here.iter().flat_map(|a| there.iter().map(|b| (*a, *b)));
        let cuts = pairs.map(|(a, b)| Cut::Both(a, b)).collect();
        let text = format!("{here:?} and {there:?} are cut from each other");
        (text, cuts)
    }
}
