//! Changes to an agent's machine: its disk fills up, or it returns from a reboot with other
//! resources.

use caprock_agent_core::Input;
use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_model::Resources;

use crate::case::Case;
use crate::event::Event;
use crate::fault::Fault;
use crate::operator::Operation;
use crate::rng::Rng;
use crate::world::{START, World};

/// The resources that a machine may have after a reboot. The first is too small for a volume, and
/// the last is at least as large as any machine.
const SIZES: [&str; 4] = [
    "cpus:1;mem:512;disk:16;ports:[1-10]",
    "cpus:1;mem:1000;disk:1024;ports:[1-20]",
    "cpus:3;mem:1024;disk:900;ports:[1-20]",
    "cpus:4;mem:2048;disk:2048;ports:[1-30]",
];
/// The number of ticks for which a machine is measured after the faults. It exceeds the longest
/// recovery period.
const MEASURED_TICKS: i64 = 40;

/// Adds volumes and changes of machines to some of the cases.
pub fn plan(case: &mut Case, rng: &mut Rng) {
    if !rng.chance(40) {
        return;
    }
    let tick = case.pace.tick();
    for agent in 0..case.agents {
        let at = rng.between(5 * tick, case.trouble / 2);
        case.add_operation(at, Operation::ReserveDisk { agent });
        case.add_operation(at + 2 * tick, Operation::CreateVolume { agent });
    }
    for _ in 0..=rng.below(5) {
        let (agent, ms) = (rng.index(case.agents), rng.between(tick, 20 * tick));
        let fault = match rng.below(5) {
            0 => Fault::RetireAgent { agent },
            1 | 2 => Fault::DiskPressure { agent, ms },
            _ => Fault::ResizeAgent {
                agent,
                size: rng.index(SIZES.len()),
                back: ms,
            },
        };
        case.add_fault(rng.between(tick, case.trouble - 1), fault);
    }
}

impl World {
    /// Reboots a machine, which returns with the resources of one of `SIZES`.
    pub fn resize_agent(&mut self, agent: usize, size: usize, back: i64) {
        let resources = Resources::parse(SIZES[size], "*").expect("a valid list");
        self.reboot_agent(agent, back);
        let host = &mut self.agents[agent];
        host.config.info.resources = resources.to_protos();
        host.config.info.resources.extend(self.case.gpus());
        host.may_be_too_small = size + 1 < SIZES.len();
    }

    /// Sometimes reboots a machine on which a task has just started. Planned faults rarely hit the
    /// moment at which the task's record is neither synced nor reported.
    pub fn maybe_lose_power(&mut self, agent: usize) {
        if self.case.seed % 7 == 2 && !self.quiet && self.rngs.faults.chance(20) {
            self.reboot_agent(agent, self.case.pace.tick());
        }
    }

    /// Gives each resized machine enough resources for any reservations that it has.
    pub fn enlarge_agents(&mut self) {
        for agent in 0..self.agents.len() {
            if self.agents[agent].may_be_too_small {
                self.resize_agent(agent, SIZES.len() - 1, 1);
            }
        }
    }

    pub fn begin_disk_pressure(&mut self, agent: usize, ms: i64) {
        let host = &mut self.agents[agent];
        let is_measured = host.pressure_until.replace(self.now + ms).is_some();
        if !is_measured {
            let life = host.process.life;
            self.after(0, Event::Measure { agent, life });
        }
    }

    /// Measures a machine whose disk is or was short of space, and schedules the next measurement.
    pub fn measure(&mut self, agent: usize, life: u32) {
        let host = &self.agents[agent];
        let Some(until) = host.pressure_until.filter(|_| host.process.lives(life)) else {
            return;
        };
        let finding = match self.now < until && !self.quiet {
            true => Finding::Bad("the disk is almost full".to_owned()),
            false => Finding::Good,
        };
        let reading = Reading {
            kind: Kind::DiskPressure,
            subject: String::new(),
            finding,
        };
        self.step_agent(agent, Input::Measured(vec![reading]));
        let tick = self.case.pace.tick();
        // A condition outlasts a restart, which may come after the measured ticks.
        let holds = self.agents[agent].core.has_condition(Kind::DiskPressure);
        if holds || self.now < START + self.case.trouble + MEASURED_TICKS * tick {
            self.after(tick, Event::Measure { agent, life });
        }
    }
}
