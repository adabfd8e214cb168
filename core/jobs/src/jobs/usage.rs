//! What the runner's own tasks use, and what that leaves on each agent.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{Quantities, Ranges};

use super::Jobs;
use crate::cluster::Host;
use crate::job::Live;

/// The resources that some of the runner's tasks use.
#[derive(Clone, Debug, Default)]
pub(super) struct Used {
    /// All resources except revocable ones.
    pub all: Quantities,
    /// The part of `all` that services use. Services do not finish, so waiting does not free it.
    pub services: Quantities,
    /// The reserved part of `all`.
    pub reserved: Quantities,
    /// The revocable resources.
    pub borrowed: Quantities,
}

static NOTHING: Used = Used {
    all: Quantities::new(),
    services: Quantities::new(),
    reserved: Quantities::new(),
    borrowed: Quantities::new(),
};

impl Used {
    /// Returns the usage of one task, without counting it as a service.
    pub fn by(task: &Live) -> Self {
        let mut used = Self::default();
        used.add_task(task);
        used
    }

    fn add_task(&mut self, task: &Live) {
        self.all += &task.resources;
        self.all -= &task.borrowed;
        self.reserved += &task.reserved;
        self.borrowed += &task.borrowed;
    }

    /// Adds or removes the usage of other tasks.
    pub fn change(&mut self, by: &Self, is_added: bool) {
        for (sum, part) in [
            (&mut self.all, &by.all),
            (&mut self.services, &by.services),
            (&mut self.reserved, &by.reserved),
            (&mut self.borrowed, &by.borrowed),
        ] {
            match is_added {
                true => *sum += part,
                false => *sum -= part,
            }
        }
    }

    /// Returns the part that counts towards a quota in addition to the role's reservations.
    pub fn unreserved(&self) -> Quantities {
        self.all.clone() - &self.reserved
    }

    /// Returns the regular resources that this usage leaves on an agent. Unreserved resources that
    /// the runner has borrowed are not among them, because the leader does not offer it those.
    pub fn free_on(&self, host: &Host) -> Quantities {
        let ours = host.total.clone() - &host.foreign;
        let mut displaced = match host.lending.lends_idle {
            true => self.borrowed.clone() - &host.lending.oversubscribed,
            false => Quantities::new(),
        };
        let Some(reserved) = host.left_of(|it| !it.is_unreserved()) else {
            return ours - &self.all - &displaced;
        };
        displaced -= &(reserved - &self.reserved);
        let unreserved = host.unreserved();
        let ours = ours - &unreserved - &self.reserved;
        unreserved - &self.unreserved() - &displaced + &ours
    }

    /// Returns the revocable resources that this usage leaves on an agent.
    pub fn revocable_on(&self, host: &Host) -> Quantities {
        let mut lent = host.lending.oversubscribed.clone();
        if host.lending.lends_idle {
            lent += &(host.left_of(|_| true).unwrap_or_else(|| host.unreserved()) - &self.all);
            lent.take(&"ports".into(), lent.get("ports"));
        }
        lent - &self.borrowed - &host.lent_to_others
    }

    /// Returns the usage that remains when all batch tasks have finished.
    pub fn lasting(&self) -> Self {
        Self {
            all: self.services.clone(),
            reserved: self.reserved.least(&self.services),
            ..Self::default()
        }
    }
}

/// The resources and ports that the runner's tasks use.
#[derive(Debug, Default)]
pub(super) struct Usage<'a> {
    /// The total usage of each role.
    pub totals: BTreeMap<&'a str, Used>,
    pub agents: BTreeMap<&'a str, Used>,
    pub ports: BTreeSet<(&'a str, u64)>,
}

impl<'a> Usage<'a> {
    pub fn of(jobs: &'a Jobs) -> Self {
        let mut usage = Self::default();
        for (job, _, live) in jobs.batch_tasks() {
            usage.add(live, jobs.role_of(&job.spec), false);
        }
        for job in jobs.services.iter().filter_map(|id| jobs.jobs.get(id)) {
            for live in job.live() {
                let version = job.history.get(&live.version);
                let spec = version.map_or(&job.spec, |version| &version.spec);
                usage.add(live, jobs.role_of(spec), true);
            }
        }
        usage
    }

    /// Returns the resources that the tasks in one role use.
    pub fn total(&self, role: &str) -> Used {
        self.totals.get(role).cloned().unwrap_or_default()
    }

    /// Returns the resources that the tasks on one agent use.
    pub fn on(&self, agent: &str) -> &Used {
        self.agents.get(agent).unwrap_or(&NOTHING)
    }

    /// Returns the ports of an agent that no task uses.
    pub fn free_ports(&self, agent: &'a str, host: &Host) -> Ranges {
        let used = self.ports.range((agent, 0)..=(agent, u64::MAX));
        host.ports
            .minus(&Ranges::new(used.map(|(_, port)| (*port, *port))))
    }

    fn add(&mut self, live: &'a Live, role: &'a str, is_service: bool) {
        let agent = live.agent.id.as_str();
        for used in [
            self.totals.entry(role).or_default(),
            self.agents.entry(agent).or_default(),
        ] {
            used.add_task(live);
            if is_service {
                used.services += &live.resources;
            }
        }
        self.ports
            .extend(live.ports.iter().map(|port| (agent, *port)));
    }

    /// Returns the resources that are free on an agent now, and those that will be free when its
    /// batch tasks have finished.
    pub fn free_on(&self, agent: &str, host: &Host) -> (Quantities, Quantities) {
        let used = self.on(agent);
        (
            used.free_on(host),
            host.total.clone() - &host.foreign - &used.services,
        )
    }

    /// Returns whether an agent has these ports and nothing uses them.
    pub fn has_ports(&self, agent: &str, host: &Host, ports: &Ranges) -> bool {
        let mut numbers = ports.iter().flat_map(|(first, last)| first..=last);
        host.ports.contains(ports) && !numbers.any(|port| self.ports.contains(&(agent, port)))
    }
}
