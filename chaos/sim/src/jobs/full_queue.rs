//! Services on a cluster whose queue is always full, so that whatever they give up is lost.
//!
//! They have volumes, fixed ports and `every_agent`, and go through crashes, valid and invalid
//! updates, moves to a team, drains, maintenance and failovers.

use caprock_job_runner::Action;
use caprock_jobs::Spec;
use caprock_jobs::spec::{Megabytes, Port, Service, Span, Volume};
use caprock_model::{DurationMs, Millis};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{ChangeTeam, TeamSettings, change_team};

use super::user::{Request, small_job};
use crate::case::{Case, Planned};
use crate::fault::Fault;
use crate::operator::Operation;
use crate::rng::Rng;
use crate::world::World;

/// All seeds from this one on have this scenario.
pub const FIRST_SEED: u64 = 9_000_000_000_000_000_000;
/// The team to which services move, and its role.
pub const TEAM: &str = "shop";
const NAMES: [&str; 4] = ["proxy", "db", "gate", "web"];
/// An eighth of an agent's memory.
const MEM: f64 = 128.0;
/// The time by which the services usually run, and the queue is full.
const READY_AT: i64 = 3_000;

impl Case {
    pub fn has_full_queue(&self) -> bool {
        self.seed >= FIRST_SEED
    }

    pub(crate) fn of_full_queue(seed: u64) -> Self {
        let rng = &mut Rng::new(seed, 90);
        let mut case = Self {
            agents: 2 + rng.index(2),
            frameworks: (0..rng.index(2)).collect(),
            trouble: 15_000,
            ..Self::calm(seed)
        };
        case.plan_deployments(rng);
        for _ in 0..2 + rng.index(4) {
            case.plan_crash(rng);
        }
        for _ in 0..rng.index(3) {
            case.plan_operation(rng);
        }
        case
    }

    fn plan_deployments(&mut self, rng: &mut Rng) {
        let mut services = Vec::from(NAMES.map(|name| self.first_version(name, rng)));
        let is_evictable = rng.chance(40);
        let batch = |name, command, count| Spec {
            count,
            cpus: 0.1,
            mem: Megabytes(MEM),
            preemptible: is_evictable,
            priority: -i32::from(is_evictable),
            ..small_job(self, name, command)
        };
        let long = batch("long", "serve", 8 * self.agents as u32);
        let queue = vec![batch("short", "succeed", 1 + rng.below(4) as u32), long];
        let mut requests = vec![
            (0, Request::Submit(services.clone())),
            (2_000, Request::Submit(queue)),
        ];
        let mut at = READY_AT;
        for number in 1..=2 + rng.index(3) {
            at += rng.between(0, 3_000);
            let which = rng.index(services.len());
            let request = change(services[which].clone(), number, rng);
            if matches!(request, Request::Move(_)) {
                services.remove(which);
            }
            requests.push((at, request));
        }
        let planned = |(number, (at, what))| Planned { number, at, what };
        self.job_requests = requests.into_iter().enumerate().map(planned).collect();
    }

    fn first_version(&self, name: &str, rng: &mut Rng) -> Spec {
        let mut spec = small_job(self, name, "serve 0");
        (spec.cpus, spec.mem, spec.stop_grace) = (0.1, Megabytes(MEM), Some(Span::secs(6)));
        spec.service = Some(Service {
            stop_first: name == "gate",
            min_healthy_time: Some(Span(DurationMs(rng.between(100, 1_000)))),
            progress_deadline: Some(Span::secs(15)),
            stop_delay: Some(Span(DurationMs::ZERO)),
            ..Service::default()
        });
        let port = |number| [("http".to_owned(), Port::Fixed(number))].into();
        let count = 1 + rng.below(2) as u32;
        match name {
            "proxy" => (spec.every_agent, spec.named_ports) = (true, port(1)),
            "gate" => (spec.count, spec.named_ports) = (count, port(2)),
            "db" => {
                spec.count = count;
                spec.volumes.push(Volume {
                    path: "data".to_owned(),
                    name: Some("data".to_owned()),
                    size: Some(Megabytes(1.0)),
                    ..Volume::default()
                });
            }
            _ => {}
        }
        spec
    }

    /// Plans the crash of an instance, often close to a fault of the leader or of an agent.
    fn plan_crash(&mut self, rng: &mut Rng) {
        let (at, back) = (rng.between(READY_AT, self.trouble), rng.between(50, 1_500));
        self.add_fault(
            at,
            Fault::CrashInstance {
                instance: rng.index(60),
            },
        );
        let fault = match rng.below(10) {
            0 => Fault::CrashLeader { back },
            1 | 2 => Fault::TransferLeader { to: rng.index(60) },
            3 => Fault::CrashAgent {
                agent: rng.index(60),
                back,
            },
            _ => return,
        };
        self.add_fault(at + rng.between(-200, 200), fault);
    }

    fn plan_operation(&mut self, rng: &mut Rng) {
        let (at, agent) = (rng.between(READY_AT, self.trouble), rng.index(self.agents));
        let until = at + rng.between(2_000, 9_000);
        match rng.below(6) {
            0 | 1 => {
                self.add_operation(at, Operation::Drain { agent, gone: false });
                self.add_operation(until, Operation::Reactivate { agent });
            }
            2 | 3 => {
                self.add_operation(at - 500, Operation::Schedule { agent, after_s: 0 });
                self.add_operation(at, Operation::StartMaintenance { agent });
                self.add_operation(until, Operation::StopMaintenance { agent });
            }
            4 => self.add_operation(
                at,
                Operation::SetQuota {
                    role: "jobs",
                    cpus: 1,
                },
            ),
            _ => self.add_operation(
                at,
                Operation::SetQuota {
                    role: TEAM,
                    cpus: 0,
                },
            ),
        }
    }
}

/// Returns a request that replaces the instances of a service.
fn change(mut spec: Spec, number: usize, rng: &mut Rng) -> Request {
    spec.command = format!("serve {number}");
    match rng.below(10) {
        0 => return Request::Act(spec.name, Action::Restart),
        1 => return Request::Act(spec.name, Action::Rollback(None)),
        2 => return Request::Move(spec.name),
        3 => spec.mem.0 *= 2.0,
        4 => spec.mem.0 *= [7.5, 100.0][rng.index(2)],
        5 => spec.constraints = vec!["hostname == nowhere".to_owned()],
        // The rollback of this version needs more than it has.
        6 | 7 => {
            (spec.command, spec.mem.0) = ("fail".to_owned(), 1.0);
            spec.service.get_or_insert_default().min_healthy_time = Some(Span::secs(10));
        }
        _ => {}
    }
    Request::Submit(vec![spec])
}

impl World {
    /// Has a leader create the team of this scenario, unless it exists.
    pub(super) fn create_team(&mut self, member: usize, now: Millis) {
        let teams = self.members[member].registry.teams();
        if self.case.has_full_queue() && teams.get(Some(TEAM)).is_none() {
            let settings = TeamSettings {
                users: vec!["user".to_owned()],
                ..TeamSettings::default()
            };
            let command = Command::ChangeTeam(ChangeTeam {
                name: TEAM.to_owned(),
                change: Some(change_team::Change::Create(settings)),
            });
            self.append(member, caprock_registry::entry(now, command));
        }
    }

    /// Makes one of the running instances fail.
    pub(crate) fn crash_instance(&mut self, number: usize) {
        let mut running = Vec::new();
        for (agent, host) in self.agents.iter().enumerate() {
            let containers = host.containers.iter();
            let serving =
                containers.filter(|(_, it)| it.is_alive() && it.command.starts_with("serve "));
            running.extend(serving.map(|(id, _)| (agent, id.clone())));
        }
        if let Some((agent, id)) = running.get(number % running.len().max(1)) {
            self.end_container(*agent, id, 256);
        }
    }
}
