//! How schedulers use offers: they decline them, or launch tasks and groups of all types.

use caprock_model::Resources;
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::scheduler::{self, call};
use caprock_proto::mesos::v1::{
    CommandInfo, ExecutorId, ExecutorInfo, Filters, FrameworkId, Offer, OfferId, OperationId,
    Resource, TaskGroupInfo, TaskId, TaskInfo, executor_info,
};

use super::Known;
use crate::request::Asked;
use crate::world::World;

type Tasks = Vec<(String, String)>;

fn amount(name: &str, value: f64) -> Vec<Resource> {
    let text = format!("{name}:{value}");
    let parsed = Resources::parse(&text, "*").expect("a valid amount");
    parsed.unallocated().to_protos()
}

impl World {
    pub fn decline(&mut self, number: usize) {
        self.decline_for(number, &[0.0, 5.0, 50.0]);
    }

    /// Declines an offer with a filter of one of these numbers of ticks.
    pub fn decline_for(&mut self, number: usize, ticks: &[f64]) {
        let Some((id, _)) = self.frameworks[number].offers.pop_first() else {
            return;
        };
        let seconds = self.case.pace.tick() as f64 / 1000.0;
        let filters = Filters {
            refuse_seconds: self.rngs.frameworks.pick(ticks).map(|it| it * seconds),
        };
        let decline = call::Decline {
            offer_ids: vec![OfferId { value: id }],
            filters: Some(filters),
        };
        let call = scheduler::Call {
            decline: Some(decline),
            ..scheduler::Call::default()
        };
        self.scheduler_calls(number, call::Type::Decline, call);
    }

    /// Declines the offers whose ACCEPT or DECLINE may have been lost.
    pub fn decline_unconfirmed(&mut self, number: usize) {
        let unconfirmed = std::mem::take(&mut self.frameworks[number].unconfirmed_offers);
        if unconfirmed.is_empty() {
            return;
        }
        let decline = call::Decline {
            offer_ids: unconfirmed.into_values().flatten().collect(),
            filters: None,
        };
        let call = scheduler::Call {
            decline: Some(decline),
            ..scheduler::Call::default()
        };
        self.scheduler_calls(number, call::Type::Decline, call);
    }

    pub fn use_offers(&mut self, number: usize) {
        let Some((id, offer)) = self.frameworks[number].offers.pop_first() else {
            return;
        };
        let mut operations = Vec::new();
        let mut tasks = Vec::new();
        for _ in 0..1 + self.rngs.frameworks.below(2) {
            let operation = match self.rngs.frameworks.below(12) {
                0..=5 => self.launch(number, &offer, &mut tasks),
                6..=8 => self.launch_group(number, &offer, &mut tasks),
                9 => self.bad_reservation(),
                _ => self.reserve(number, &offer),
            };
            operations.push(operation);
        }
        let mut offer_ids = vec![OfferId { value: id }];
        if self.rngs.frameworks.chance(3) {
            offer_ids.push(OfferId {
                value: "no-such-offer".to_owned(),
            });
        }
        let accept = call::Accept {
            offer_ids,
            operations,
            filters: Some(Filters {
                refuse_seconds: Some(0.0),
            }),
        };
        let call = scheduler::Call {
            accept: Some(accept),
            ..scheduler::Call::default()
        };
        let Some(framework) = self.frameworks[number].id.clone() else {
            return;
        };
        let asked = Asked::Accept { framework, tasks };
        self.scheduler_asks(number, call::Type::Accept, call, asked);
    }

    fn bad_reservation(&mut self) -> Operation {
        Operation {
            r#type: Some(operation::Type::Reserve as i32),
            id: self.rngs.frameworks.chance(50).then(|| OperationId {
                value: "op".to_owned(),
            }),
            reserve: Some(operation::Reserve::default()),
            ..Operation::default()
        }
    }

    /// Reserves part of an offer for its role, or releases a reservation.
    fn reserve(&mut self, number: usize, offer: &Offer) -> Operation {
        let next = self.frameworks[number].next_task;
        self.frameworks[number].next_task += 1;
        let id = self.rngs.frameworks.chance(60).then(|| OperationId {
            value: format!("op{}-{next}", self.frameworks[number].generations),
        });
        let reserved = offer.resources.iter().find(|resource| {
            let dynamic = !resource.reservations.is_empty();
            dynamic && resource.disk.is_none()
        });
        if let Some(resource) = reserved {
            return Operation {
                r#type: Some(operation::Type::Unreserve as i32),
                id,
                unreserve: Some(operation::Unreserve {
                    resources: vec![resource.clone()],
                }),
                ..Operation::default()
            };
        }
        let role = offer
            .allocation_info
            .as_ref()
            .and_then(|info| info.role.clone());
        let role = role.unwrap_or_else(|| "*".to_owned());
        let mut resources = amount("cpus", 0.1);
        resources.extend(amount("disk", 8.0));
        for resource in &mut resources {
            resource.reservations = vec![crate::operator::reservation(&role)];
            resource.allocation_info = offer.allocation_info.clone();
        }
        Operation {
            r#type: Some(operation::Type::Reserve as i32),
            id,
            reserve: Some(operation::Reserve {
                resources,
                ..operation::Reserve::default()
            }),
            ..Operation::default()
        }
    }

    fn new_task(&mut self, number: usize, offer: &Offer, tasks: &mut Tasks) -> TaskInfo {
        let bad = self.rngs.frameworks.chance(5);
        let choice = [0.1, 0.5, 1.0][self.rngs.frameworks.index(3)];
        let cpus = if bad { 100.0 } else { choice };
        let framework = &mut self.frameworks[number];
        framework.next_task += 1;
        let id = format!("t{}-{}", framework.generations, framework.next_task);
        let agent = offer.agent_id.value.clone();
        tasks.push((id.clone(), agent.clone()));
        let known = Known {
            agent,
            over: false,
            accepted: false,
            rejected: false,
        };
        framework.tasks.insert(id.clone(), known);
        let mut resources = amount("cpus", cpus);
        resources.extend(amount("mem", 10.0));
        if self.case.lends {
            crate::lending::fit_to_offer(&mut resources, offer, &mut self.rngs.frameworks);
        }
        let task = TaskInfo {
            name: id.clone(),
            task_id: TaskId { value: id },
            agent_id: offer.agent_id.clone(),
            resources,
            command: Some(CommandInfo {
                value: Some("true".to_owned()),
                ..CommandInfo::default()
            }),
            ..TaskInfo::default()
        };
        self.inflate_task(number, task)
    }

    fn executor_info(&mut self, number: usize, kind: executor_info::Type) -> ExecutorInfo {
        let which = self.rngs.frameworks.below(3);
        let mut resources = amount("cpus", 0.1);
        if self.case.lends && number == crate::lending::BORROWER && which > 0 {
            resources[0].revocable = Some(Default::default());
        }
        resources.extend(amount("mem", 32.0));
        resources.extend(amount("disk", 1.0));
        let is_custom = kind == executor_info::Type::Custom;
        let id = self.frameworks[number].id.clone().unwrap_or_default();
        ExecutorInfo {
            r#type: Some(kind as i32),
            executor_id: ExecutorId {
                value: format!("{}{which}", kind.as_str_name()),
            },
            framework_id: Some(FrameworkId { value: id }),
            command: is_custom.then(CommandInfo::default),
            resources,
            ..ExecutorInfo::default()
        }
    }

    fn launch(&mut self, number: usize, offer: &Offer, tasks: &mut Tasks) -> Operation {
        let mut infos = Vec::new();
        for _ in 0..self.rngs.frameworks.below(4) {
            let mut info = self.new_task(number, offer, tasks);
            if self.rngs.frameworks.chance(30) {
                info.command = None;
                info.executor = Some(self.executor_info(number, executor_info::Type::Custom));
            }
            infos.push(info);
        }
        Operation {
            r#type: Some(operation::Type::Launch as i32),
            launch: Some(operation::Launch { task_infos: infos }),
            ..Operation::default()
        }
    }

    fn launch_group(&mut self, number: usize, offer: &Offer, tasks: &mut Tasks) -> Operation {
        let infos = (0..1 + self.rngs.frameworks.below(3))
            .map(|_| self.new_task(number, offer, tasks))
            .collect();
        let executor = self.executor_info(number, executor_info::Type::Default);
        Operation {
            r#type: Some(operation::Type::LaunchGroup as i32),
            launch_group: Some(operation::LaunchGroup {
                executor,
                task_group: TaskGroupInfo { tasks: infos },
            }),
            ..Operation::default()
        }
    }
}
