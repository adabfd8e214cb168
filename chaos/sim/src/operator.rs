//! Simulated operators: their requests and retries.

use caprock_leader::Reply;
use caprock_model::{Resources, marks};
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::resource::{DiskInfo, ReservationInfo, disk_info, reservation_info};
use caprock_proto::mesos::v1::{
    AgentId, MachineId, Resource, TimeInfo, Unavailability, Volume, WeightInfo, maintenance, value,
    volume,
};

use crate::case::{Case, Planned};
use crate::event::{Event, What};
use crate::node::Node;
use crate::request::Asked;
use crate::rng::Rng;
use crate::world::World;

/// An operator action. Agent and member numbers are taken modulo their count.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Operation {
    SetQuota { role: &'static str, cpus: u64 },
    RemoveQuota { role: &'static str },
    SetGuarantee { cpus: u64, mem: u64 },
    SetGpuQuota { limit: Option<u64>, guarantee: u64 },
    SetWeight { role: &'static str, weight: u64 },
    Reserve { agent: usize, role: &'static str },
    Unreserve { agent: usize, role: &'static str },
    ReserveDisk { agent: usize },
    CreateVolume { agent: usize },
    Drain { agent: usize, gone: bool },
    Deactivate { agent: usize },
    Reactivate { agent: usize },
    MarkGone { agent: usize },
    Schedule { agent: usize, after_s: i64 },
    StartMaintenance { agent: usize },
    StopMaintenance { agent: usize },
    AddMember,
    RemoveMember { member: usize },
}

const ROLES: [&str; 3] = ["a", "b", "*"];
/// The maximum number of attempts per action.
const ATTEMPTS: u32 = 5;
/// Operation numbers from this one on reactivate agents and lift quotas after the last fault.
const HEALING: usize = usize::MAX / 2;

pub fn plan(case: &Case, rng: &mut Rng) -> Vec<Planned<Operation>> {
    let count = rng.index(14);
    let mut planned: Vec<(i64, Operation)> = (0..count)
        .map(|_| (rng.between(0, case.trouble), draw(rng)))
        .collect();
    planned.sort_by_key(|(at, _)| *at);
    let planned = planned.into_iter().enumerate();
    planned
        .map(|(number, (at, what))| Planned { number, at, what })
        .collect()
}

fn draw(rng: &mut Rng) -> Operation {
    let role = ROLES[rng.index(ROLES.len())];
    let named = ROLES[rng.index(2)];
    let agent = rng.index(8);
    match rng.below(30) {
        0..=4 => {
            let cpus = 1 + rng.below(4);
            Operation::SetQuota { role: named, cpus }
        }
        5 | 6 => Operation::RemoveQuota { role: named },
        7 | 8 => {
            let weight = 1 + rng.below(5);
            Operation::SetWeight { role, weight }
        }
        9..=12 => Operation::Reserve { agent, role: named },
        13..=15 => Operation::Unreserve { agent, role: named },
        16..=18 => {
            let gone = rng.chance(15);
            Operation::Drain { agent, gone }
        }
        19 => Operation::Deactivate { agent },
        20..=22 => Operation::Reactivate { agent },
        23 => Operation::MarkGone { agent },
        24 | 25 => {
            let after_s = rng.between(0, 60);
            Operation::Schedule { agent, after_s }
        }
        26 => Operation::StartMaintenance { agent },
        27 => Operation::StopMaintenance { agent },
        28 => Operation::AddMember,
        _ => Operation::RemoveMember {
            member: rng.index(8),
        },
    }
}

/// Builds a generic reservation for the role.
pub fn reservation(role: &str) -> ReservationInfo {
    ReservationInfo {
        r#type: Some(reservation_info::Type::Dynamic as i32),
        role: Some(role.to_owned()),
        ..ReservationInfo::default()
    }
}

fn reserved(role: &str) -> Vec<Resource> {
    let parsed = Resources::parse("cpus:0.5;mem:64;disk:32", "*").expect("a valid list");
    let mut resources = parsed.unallocated().to_protos();
    for resource in &mut resources {
        resource.reservations = vec![reservation(role)];
    }
    resources
}

/// Returns disk space for a role that no framework has, so that it stays reserved.
fn reserved_disk() -> Vec<Resource> {
    let mut resources = reserved("archive");
    resources.retain(|resource| resource.name == "disk");
    resources
}

fn persistent_volume() -> Vec<Resource> {
    let disk = DiskInfo {
        persistence: Some(disk_info::Persistence {
            id: "archive".to_owned(),
            principal: None,
        }),
        volume: Some(Volume {
            mode: volume::Mode::Rw as i32,
            container_path: "data".to_owned(),
            ..Volume::default()
        }),
        source: None,
    };
    let mut resources = reserved_disk();
    resources[0].disk = Some(disk);
    resources
}

fn quota(role: &str, limit: Option<(&str, u64)>, guarantees: &[(&str, u64)]) -> Call {
    let scalar = |value: u64| value::Scalar {
        value: value as f64,
    };
    let limits = limit.map(|(name, amount)| (name.to_owned(), scalar(amount)));
    let config = QuotaConfig {
        role: role.to_owned(),
        limits: limits.into_iter().collect(),
        guarantees: guarantees
            .iter()
            .map(|(name, it)| ((*name).to_owned(), scalar(*it)))
            .collect(),
    };
    Call {
        r#type: Some(call::Type::UpdateQuota as i32),
        update_quota: Some(call::UpdateQuota {
            force: Some(true),
            mask: None,
            quota_configs: vec![config],
        }),
        ..Call::default()
    }
}

fn of(kind: call::Type, rest: Call) -> Call {
    Call {
        r#type: Some(kind as i32),
        ..rest
    }
}

impl World {
    /// Returns the call for an operation, or `None` if it needs no call or does not apply now.
    fn operator_call(&self, operation: Operation) -> Option<Call> {
        use Operation as O;

        let none = Call::default();
        match operation {
            O::SetQuota { role, cpus } => Some(quota(role, Some(("cpus", cpus)), &[])),
            O::RemoveQuota { role } => Some(quota(role, None, &[])),
            O::SetGuarantee { cpus, mem } => Some(quota(
                crate::lending::OWNER,
                None,
                &[("cpus", cpus), ("mem", mem)],
            )),
            O::SetGpuQuota { limit, guarantee } => Some(quota(
                crate::jobs::GPU_ROLE,
                limit.map(|it| ("gpus", it)),
                &[("gpus", guarantee)],
            )),
            O::SetWeight { role, weight } => {
                let weight_infos = vec![WeightInfo {
                    role: Some(role.to_owned()),
                    weight: weight as f64,
                }];
                let update_weights = Some(call::UpdateWeights { weight_infos });
                let rest = Call {
                    update_weights,
                    ..none
                };
                Some(of(call::Type::UpdateWeights, rest))
            }
            O::Reserve { agent, role } => {
                let reserve_resources = Some(call::ReserveResources {
                    agent_id: self.agent_id(agent)?,
                    source: Vec::new(),
                    resources: reserved(role),
                });
                let rest = Call {
                    reserve_resources,
                    ..none
                };
                Some(of(call::Type::ReserveResources, rest))
            }
            O::Unreserve { agent, role } => {
                let unreserve_resources = Some(call::UnreserveResources {
                    agent_id: self.agent_id(agent)?,
                    resources: reserved(role),
                });
                let rest = Call {
                    unreserve_resources,
                    ..none
                };
                Some(of(call::Type::UnreserveResources, rest))
            }
            operation => self.agent_call(operation),
        }
    }

    /// Returns the call for an operation on an agent or a machine.
    fn agent_call(&self, operation: Operation) -> Option<Call> {
        use Operation as O;

        let mut rest = Call::default();
        let kind = match operation {
            O::ReserveDisk { agent } => {
                rest.reserve_resources = Some(call::ReserveResources {
                    agent_id: self.agent_id(agent)?,
                    source: Vec::new(),
                    resources: reserved_disk(),
                });
                call::Type::ReserveResources
            }
            O::CreateVolume { agent } => {
                rest.create_volumes = Some(call::CreateVolumes {
                    agent_id: self.agent_id(agent)?,
                    volumes: persistent_volume(),
                });
                call::Type::CreateVolumes
            }
            O::Drain { agent, gone } => {
                let grace = caprock_proto::google::protobuf::Duration {
                    seconds: self.case.pace.tick() * 2 / 1000,
                    nanos: 500_000_000,
                };
                rest.drain_agent = Some(call::DrainAgent {
                    agent_id: self.agent_id(agent)?,
                    max_grace_period: Some(grace),
                    mark_gone: Some(gone),
                    force_after: gone.then_some(grace),
                });
                call::Type::DrainAgent
            }
            O::Deactivate { agent } => {
                let agent_id = self.agent_id(agent)?;
                rest.deactivate_agent = Some(call::DeactivateAgent { agent_id });
                call::Type::DeactivateAgent
            }
            O::Reactivate { agent } => {
                let agent_id = self.agent_id(agent)?;
                rest.reactivate_agent = Some(call::ReactivateAgent { agent_id });
                call::Type::ReactivateAgent
            }
            O::MarkGone { agent } => {
                let agent_id = self.agent_id(agent)?;
                rest.mark_agent_gone = Some(call::MarkAgentGone { agent_id });
                call::Type::MarkAgentGone
            }
            O::Schedule { agent, after_s } => {
                let schedule = self.schedule(agent, after_s);
                rest.update_maintenance_schedule = Some(call::UpdateMaintenanceSchedule {
                    schedule,
                    replaces: None,
                });
                call::Type::UpdateMaintenanceSchedule
            }
            O::StartMaintenance { agent } => {
                let machines = vec![self.machine(agent)];
                rest.start_maintenance = Some(call::StartMaintenance { machines });
                call::Type::StartMaintenance
            }
            O::StopMaintenance { agent } => {
                let machines = vec![self.machine(agent)];
                rest.stop_maintenance = Some(call::StopMaintenance { machines });
                call::Type::StopMaintenance
            }
            _ => return None,
        };
        Some(of(kind, rest))
    }

    fn agent_id(&self, number: usize) -> Option<AgentId> {
        let host = &self.agents[number % self.agents.len()];
        let value = host.id.clone();
        (!value.is_empty()).then_some(AgentId { value })
    }

    fn machine(&self, number: usize) -> MachineId {
        MachineId {
            hostname: Some(format!("host{}", number % self.agents.len())),
            ip: None,
        }
    }

    fn schedule(&self, agent: usize, after_s: i64) -> maintenance::Schedule {
        let start = TimeInfo {
            nanoseconds: (self.now + after_s * 1000) * 1_000_000,
        };
        let window = maintenance::Window {
            machine_ids: vec![self.machine(agent)],
            unavailability: Unavailability {
                start,
                duration: None,
            },
        };
        maintenance::Schedule {
            windows: vec![window],
        }
    }

    /// Starts or retries an operation of the plan.
    pub fn operate(&mut self, number: usize, attempt: u32) {
        if number == usize::MAX {
            return self.healing_operations();
        }
        if number >= HEALING {
            return self.healing_operation(number - HEALING, attempt);
        }
        if self.quiet {
            // Do not retry operations that would disturb the cluster after the faults have stopped.
            marks::reach_if("retry_of_an_operation_is_due_after_the_faults", attempt > 0);
            return;
        }
        let planned = self.case.operations.iter();
        let found = planned.clone().find(|planned| planned.number == number);
        if let Some(what) = found.map(|planned| planned.what) {
            self.operate_now(what, number, attempt);
        }
    }

    fn operate_now(&mut self, what: Operation, number: usize, attempt: u32) {
        self.note(|| format!("an operator wants {what:?}"));
        match what {
            Operation::AddMember if attempt == 0 => return self.add_member(),
            Operation::RemoveMember { member } => {
                let member = member % self.members.len();
                self.remove_voter(member);
                return;
            }
            _ => {}
        }
        let Some(call) = self.operator_call(what) else {
            return;
        };
        let member = self.quorum.leader.unwrap_or(0);
        let asked = Asked::Operation { number, attempt };
        let what = What::Operator(Box::new(call), format!("operation-{number}"));
        self.call(Node::Operator, member, what, asked);
    }

    /// Retries a call that was not accepted, for a limited number of attempts.
    pub fn operator_answered(&mut self, asked: Asked, reply: Option<Reply>) {
        let Asked::Operation { number, attempt } = asked else {
            return;
        };
        self.note(|| format!("an operator is answered {reply:?}"));
        let again = match &reply {
            None | Some(Reply::Unavailable(_) | Reply::NoSpace(_)) => true,
            // An agent can be reactivated only after it has killed its tasks.
            Some(Reply::BadRequest(text)) => number >= HEALING && text.contains("still draining"),
            Some(_) => false,
        };
        let attempts = if number >= HEALING { 100 } else { ATTEMPTS };
        if !again || attempt + 1 >= attempts {
            return;
        }
        let attempt = attempt + 1;
        let tick = self.case.pace.tick();
        self.after(tick * 3, Event::Operate { number, attempt });
    }

    /// Undoes all operations after the faults: agents are active, machines are up, and quotas are
    /// lifted.
    pub fn healing_operations(&mut self) {
        for which in 0..self.agents.len() * 2 + 3 {
            self.healing_operation(which, 0);
        }
    }

    fn healing_operation(&mut self, which: usize, attempt: u32) {
        let agents = self.agents.len();
        let what = match which {
            // An instance that crashes during its move has never had quota in the new team.
            0 if self.case.has_full_queue() => Operation::RemoveQuota {
                role: crate::jobs::full_queue::TEAM,
            },
            0 => Operation::RemoveQuota { role: "a" },
            1 => Operation::RemoveQuota { role: "b" },
            2 => Operation::RemoveQuota { role: "*" },
            _ if which - 3 < agents => Operation::StopMaintenance { agent: which - 3 },
            _ => Operation::Reactivate {
                agent: which - 3 - agents,
            },
        };
        self.operate_now(what, HEALING + which, attempt);
    }
}
