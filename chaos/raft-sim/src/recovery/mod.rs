//! The scenario `recovery`: an operator recovers member 1, rightly or by mistake, and the old and
//! the new epoch meet (ADR 16).
//!
//! The other scenarios check one history. A recovery starts a second one, so this scenario has its
//! own script and its own promises: a quorum that works outlasts a recovery, old members accept
//! nothing after a real one, and one of two recovered `survivors` continues. `site` models the
//! agents, and `process` runs a member.

mod process;
mod site;
mod survivors;

use std::fs;
use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use caprock_raft_store::offline::{self, NewEpoch};
use caprock_raft_store::simulation::database_path;
use turmoil::Sim;

use crate::call::host;
use crate::disks::{Disks, Loss};
use crate::machine::Machine;
use crate::rng::Rng;
use crate::run::Report;
use crate::world::World;
use site::{Host, Site};

/// The epoch that the recovery starts.
const EPOCH: u64 = 7;
/// The machine on which a copy of member 1's disk is recovered.
const SPARE: Host = 9;
/// The time within which every member must have acted on what it can learn.
const SETTLE_MS: u64 = 12_000;
/// The time for which a recovered member waits for other survivors before it serves.
const RIVALS_MS: u64 = 2_000;

const WORKING: &str = "a working quorum outlasts a recovery";
const OLD: &str = "old members accept nothing";

/// Why the operator recovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    /// The cluster works.
    Mistake,
    /// The cluster works, and the operator has decided to replace it.
    TakeOver,
    /// The other members are off, and return later.
    PowerCut,
    /// The other members cannot reach each other, and later can again.
    Partition,
    /// All members were off, and a tool recovers both 1 and 2.
    Survivors,
}

struct Script<'a, 's> {
    sim: &'a mut Sim<'s>,
    world: World,
    disks: Disks,
    site: Site,
    rng: Rng,
    /// The machines of the members other than 1.
    old: Vec<Host>,
    /// The machine of the recovered member.
    new: Host,
    sink: &'a mut dyn FnMut(&str),
    report: Report,
}

/// Runs the scenario.
pub fn run(
    sim: &mut Sim<'_>,
    world: &World,
    disks: Option<&Path>,
    sink: &mut dyn FnMut(&str),
) -> Result<Report> {
    let plan = world.plan();
    let mut rng = Rng::new(plan.seed).fork(7);
    let cases = [
        Case::Mistake,
        Case::PowerCut,
        Case::TakeOver,
        Case::Partition,
    ];
    let case = match plan.seed % 8 {
        5 => Case::Survivors,
        other => cases[(other % 4) as usize],
    };
    let mut script = Script {
        sim,
        disks: Disks::new(world.clone(), disks)?,
        world: world.clone(),
        site: Site::default(),
        old: (2..=plan.members).collect(),
        new: if rng.chance(50) { SPARE } else { 1 },
        rng,
        sink,
        report: Report::default(),
    };
    let failure = script.play(case).err();
    // The databases have to be closed before the process ends.
    for machine in script.site.started() {
        script.sim.crash(host(machine));
    }
    Ok(Report {
        failure: failure.map(|error| error.to_string()),
        answered: script.site.accepted_count(),
        rest_at_ms: world.now_ms(),
        ..script.report
    })
}

impl Script<'_, '_> {
    fn play(&mut self, case: Case) -> Result<()> {
        self.site
            .note(0, &format!("{case:?}, recovered on m{}", self.new));
        for machine in 1..=self.world.plan().members {
            self.disks.create(machine)?;
            self.start(machine);
        }
        self.pass(3_000, 5_000)?;
        ensure!(self.site.accepted_since(1, 0), "the cluster did not form");
        match case {
            Case::Mistake => self.mistake(),
            Case::TakeOver => self.take_over(),
            Case::PowerCut | Case::Partition => self.disaster(case),
            Case::Survivors => self.two_survivors(),
        }
    }

    /// The recovered member may first run where it reaches nobody, as a rehearsal would.
    fn mistake(&mut self) -> Result<()> {
        let is_cut_off = self.rng.chance(60);
        self.recover(false)?;
        if is_cut_off {
            self.cut_off(self.new, true);
            self.pass(RIVALS_MS + 2_000, RIVALS_MS + 9_000)?;
            self.cut_off(self.new, false);
            if self.new == SPARE && self.site.accepted_since(EPOCH, 0) {
                self.restart_beside_forgotten_member()?;
            }
        }
        self.pass(SETTLE_MS, SETTLE_MS)?;
        let stopped = self.old.iter().find(|it| self.site.has_stopped(**it));
        ensure!(stopped.is_none(), "{WORKING}: {stopped:?} has stopped");
        let works = self.site.accepted_since(1, self.world.now_ms() - 1_000);
        ensure!(works, "{WORKING}: it accepts nothing");
        ensure!(self.site.all_follow(1), "{WORKING}: it has lost an agent");
        let has_stopped = self.site.has_stopped(self.new);
        ensure!(has_stopped, "{WORKING}: the recovered member keeps running");
        Ok(())
    }

    /// The recovered member reaches the members but no agent, and all of those members restart.
    fn restart_beside_forgotten_member(&mut self) -> Result<()> {
        self.site.set_reaches_agents(self.new, false);
        let members = 1..=self.world.plan().members;
        members
            .clone()
            .try_for_each(|machine| self.crash(machine))?;
        for machine in members {
            self.start(machine);
            self.pass(0, 4_000)?;
        }
        self.pass(SETTLE_MS, SETTLE_MS)?;
        self.site.set_reaches_agents(self.new, true);
        Ok(())
    }

    fn take_over(&mut self) -> Result<()> {
        self.recover(true)?;
        self.pass(SETTLE_MS / 2, SETTLE_MS / 2)?;
        self.check_succession()
    }

    fn disaster(&mut self, case: Case) -> Result<()> {
        self.crash(1)?;
        for machine in self.old.clone() {
            match case {
                Case::PowerCut => self.crash(machine)?,
                _ => self.cut_off(machine, true),
            }
        }
        self.pass(7_000, 9_000)?;
        self.recover(false)?;
        self.pass(RIVALS_MS + 3_000, RIVALS_MS + 5_000)?;
        let serves = self.site.accepted_since(EPOCH, 0) && self.site.all_follow(EPOCH);
        ensure!(serves, "the recovered member does not serve");
        // The old members can ask the recovered one, the agents, or both.
        let hidden = self.rng.between(0, 2);
        for machine in self.old.clone() {
            match case {
                Case::PowerCut => self.start(machine),
                _ => self.cut_off(machine, false),
            }
            match hidden {
                0 => self.sim.partition(host(machine), host(self.new)),
                1 if self.new == 1 => self.site.set_reaches_agents(machine, false),
                _ => {}
            }
        }
        self.check_succession()
    }

    /// Checks that only the new epoch accepts changes from now on.
    fn check_succession(&mut self) -> Result<()> {
        let since_ms = self.world.now_ms();
        self.pass(SETTLE_MS, SETTLE_MS)?;
        let accepted = self.site.accepted_since(1, since_ms);
        ensure!(!accepted, "{OLD}: one has acknowledged a change");
        let running = self.old.iter().find(|it| !self.site.has_stopped(**it));
        ensure!(running.is_none(), "{OLD}: {running:?} keeps running");
        let works = self.site.accepted_since(EPOCH, self.world.now_ms() - 1_000);
        ensure!(
            works && self.site.all_follow(EPOCH),
            "the recovered member does not serve"
        );
        Ok(())
    }

    /// Recovers member 1's disk, or a copy of it, and starts the result.
    fn recover(&mut self, takes_over: bool) -> Result<()> {
        if self.new == SPARE {
            self.disks.create(SPARE)?;
            let [from, to] = [1, SPARE].map(|it| database_path(&self.world.life(it).0));
            fs::create_dir_all(&to)?;
            for file in fs::read_dir(from)? {
                let file = file?;
                fs::copy(file.path(), to.join(file.file_name()))?;
            }
        } else {
            self.crash(1)?;
        }
        let epoch = NewEpoch {
            takes_over,
            ..NewEpoch::numbered(EPOCH)
        };
        let (directory, _) = self.world.life(self.new);
        offline::recover(&directory, epoch, Machine::new(1, self.world.clone()))?;
        self.start(self.new);
        Ok(())
    }

    fn start(&mut self, machine: Host) {
        let (world, site) = (self.world.clone(), self.site.clone());
        let id = if machine == SPARE { 1 } else { machine };
        if self.site.note_start(self.world.now_ms(), machine) {
            let run = move || process::run(id, machine, world.clone(), site.clone());
            self.sim.host(host(machine), run);
        } else {
            self.sim.bounce(host(machine));
        }
    }

    fn crash(&mut self, machine: Host) -> Result<()> {
        self.disks.crash(machine, Loss::Unsynced)?;
        self.sim.crash(host(machine));
        self.site.set_serving(machine, None);
        self.report.crashes += 1;
        Ok(())
    }

    /// Cuts or repairs all links of a machine.
    fn cut_off(&mut self, machine: Host, is_cut: bool) {
        self.site.set_reaches_agents(machine, !is_cut);
        for other in self.site.started().into_iter().filter(|it| *it != machine) {
            match is_cut {
                true => self.sim.partition(host(machine), host(other)),
                false => self.sim.repair(host(machine), host(other)),
            }
        }
    }

    /// Lets a random time between the bounds pass.
    fn pass(&mut self, min_ms: u64, max_ms: u64) -> Result<()> {
        let end_ms = self.world.now_ms() + self.rng.between(min_ms, max_ms);
        while self.world.now_ms() < end_ms {
            let stepped = self.sim.step();
            stepped.map_err(|error| anyhow!("a host failed: {error}"))?;
            let now_ms = u64::try_from(self.sim.elapsed().as_millis())?;
            self.world.set_now_ms(now_ms);
            // The events describe one history, which this scenario does not check.
            self.world.take_events();
            self.site.move_agents(now_ms);
            for line in self.site.take_notes() {
                self.report.trace(&line);
                (self.sink)(&line);
            }
        }
        Ok(())
    }
}
