//! The maintenance schedule, and the set of machines that are down (Mesos:
//! src/master/maintenance.cpp). A machine that is not in any window is up.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use caprock_proto::MesosMessage;
use caprock_proto::caprock::registry::MaintenanceRecord;
use caprock_proto::mesos::v1::maintenance::Schedule;
use caprock_proto::mesos::v1::{MachineId, Unavailability};

use crate::{Agent, Registry, Rejection, Set};

/// A machine identified by hostname, IP address or both. Hostnames are case-insensitive.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Machine {
    hostname: Arc<str>,
    ip: Arc<str>,
}

impl From<&MachineId> for Machine {
    fn from(id: &MachineId) -> Self {
        Self {
            hostname: id.hostname().to_lowercase().into(),
            ip: id.ip().into(),
        }
    }
}

impl Machine {
    /// Returns the machines that match an agent with this hostname and `host:port` address. Every
    /// field that a machine has must match. Mesos requires both the hostname and the IP address.
    pub fn matching(hostname: &str, address: &str) -> BTreeSet<Self> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let ip: Arc<str> = host.trim_matches(['[', ']']).into();
        let (hostname, none): (Arc<str>, _) = (hostname.to_lowercase().into(), Arc::default());
        let machine = |(hostname, ip): (&Arc<str>, &Arc<str>)| Self {
            hostname: Arc::clone(hostname),
            ip: Arc::clone(ip),
        };
        [(&hostname, &ip), (&hostname, &none), (&none, &ip)]
            .map(machine)
            .into()
    }

    fn to_proto(&self) -> MachineId {
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        MachineId {
            hostname: given(&self.hostname),
            ip: given(&self.ip),
        }
    }
}

/// The schedule and the state of its machines.
#[derive(Clone, Debug)]
pub struct Maintenance {
    /// The schedule as the operator submitted it.
    pub schedule: Arc<Schedule>,
    /// Machines of the schedule that are down; the others are draining.
    pub down: Set<Machine>,
    /// The position of each machine's window in the schedule.
    window_indexes: Arc<BTreeMap<Machine, usize>>,
}

impl Default for Maintenance {
    fn default() -> Self {
        Self {
            schedule: Arc::default(),
            down: Set::new_sync(),
            window_indexes: Arc::default(),
        }
    }
}

impl Maintenance {
    /// Returns whether no maintenance is scheduled.
    pub fn is_empty(&self) -> bool {
        self.schedule.windows.is_empty()
    }

    /// Returns the machines of the schedule with their windows.
    pub fn machines(&self) -> impl Iterator<Item = (&MachineId, &Unavailability)> {
        self.schedule.windows.iter().flat_map(|window| {
            let ids = window.machine_ids.iter();
            ids.map(|id| (id, &window.unavailability))
        })
    }

    /// Returns whether a machine of the schedule is down.
    pub fn is_down(&self, machine: &MachineId) -> bool {
        self.down.contains(&Machine::from(machine))
    }

    /// Returns the maintenance window of the agent's machine. If the schedule names the machine in
    /// several ways, the first window applies.
    pub fn window_of(&self, agent: &Agent) -> Option<&Unavailability> {
        if self.is_empty() {
            return None;
        }
        let machines = Machine::matching(&agent.info.hostname, &agent.address);
        let windows = machines.iter().filter_map(|it| self.window_indexes.get(it));
        Some(&self.schedule.windows[*windows.min()?].unavailability)
    }

    /// Returns whether an agent with this hostname and `host:port` address is on a machine that is
    /// down.
    pub fn forbids(&self, hostname: &str, address: &str) -> bool {
        let is_down = |machine| self.down.contains(&machine);
        !self.down.is_empty()
            && Machine::matching(hostname, address)
                .into_iter()
                .any(is_down)
    }

    /// Returns whether nothing has changed since an earlier version, without comparing contents.
    pub fn is_unchanged_since(&self, earlier: &Self) -> bool {
        Arc::ptr_eq(&self.schedule, &earlier.schedule) && self.down.ptr_eq(&earlier.down)
    }

    pub(crate) fn set_schedule(&mut self, schedule: Schedule) {
        let windows = schedule.windows.iter().enumerate();
        let indexes = windows.flat_map(|(index, window)| {
            let ids = window.machine_ids.iter();
            ids.map(move |id| (Machine::from(id), index))
        });
        self.window_indexes = Arc::new(indexes.collect());
        self.schedule = Arc::new(schedule);
    }

    /// Validates a new schedule. Errors use Mesos' text.
    pub fn check_schedule(&self, schedule: &Schedule) -> Result<(), Rejection> {
        let mut seen = BTreeSet::new();
        for window in &schedule.windows {
            if window.machine_ids.is_empty() {
                return Err(Rejection::Maintenance(
                    "List of machines in the maintenance window is empty".to_owned(),
                ));
            }
            let duration = window.unavailability.duration;
            if duration.is_some_and(|duration| duration.nanoseconds < 0) {
                return Err(Rejection::Maintenance(
                    "Unavailability 'duration' is negative".to_owned(),
                ));
            }
            check_ids(&window.machine_ids, &mut seen)?;
        }
        let missing = self.down.iter().find(|machine| !seen.contains(*machine));
        missing.map_or(Ok(()), |machine| {
            let text = text_of(&machine.to_proto());
            Err(Rejection::Maintenance(format!(
                "Machine '{text}' is deactivated and cannot be removed from the schedule"
            )))
        })
    }

    /// Checks that maintenance can start on these machines.
    pub fn check_start(&self, machines: &[MachineId]) -> Result<(), Rejection> {
        self.check_scheduled(machines, false, "DRAINING", "down")
    }

    /// Checks that maintenance can stop on these machines.
    pub fn check_stop(&self, machines: &[MachineId]) -> Result<(), Rejection> {
        self.check_scheduled(machines, true, "DOWN", "up")
    }

    fn check_scheduled(
        &self,
        machines: &[MachineId],
        down: bool,
        mode: &str,
        direction: &str,
    ) -> Result<(), Rejection> {
        if machines.is_empty() {
            return Err(Rejection::Maintenance(
                "List of machines is empty".to_owned(),
            ));
        }
        check_ids(machines, &mut BTreeSet::new())?;
        for id in machines {
            let text = text_of(id);
            if !self.window_indexes.contains_key(&Machine::from(id)) {
                return Err(Rejection::Maintenance(format!(
                    "Machine '{text}' is not part of a maintenance schedule"
                )));
            }
            if self.is_down(id) != down {
                return Err(Rejection::Maintenance(format!(
                    "Machine '{text}' is not in {mode} mode and cannot be brought {direction}"
                )));
            }
        }
        Ok(())
    }

    /// Removes machines from the schedule, along with any windows that become empty.
    pub(crate) fn remove(&mut self, machines: &[MachineId]) {
        let gone: BTreeSet<Machine> = machines.iter().map(Machine::from).collect();
        let mut schedule = Schedule::clone(&self.schedule);
        for window in &mut schedule.windows {
            window
                .machine_ids
                .retain(|id| !gone.contains(&Machine::from(id)));
        }
        schedule
            .windows
            .retain(|window| !window.machine_ids.is_empty());
        self.set_schedule(schedule);
        for machine in &gone {
            self.down.remove_mut(machine);
        }
    }

    pub(crate) fn to_record(&self) -> Option<MaintenanceRecord> {
        (!self.is_empty()).then(|| MaintenanceRecord {
            schedule: Some(Schedule::clone(&self.schedule)),
            down: self.down.iter().map(Machine::to_proto).collect(),
        })
    }

    pub(crate) fn from_record(record: &MaintenanceRecord) -> Self {
        let mut maintenance = Self {
            down: record.down.iter().map(Machine::from).collect(),
            ..Self::default()
        };
        maintenance.set_schedule(record.schedule.clone().unwrap_or_default());
        maintenance
    }

    /// Describes any inconsistency.
    pub(crate) fn check(&self) -> Option<String> {
        self.check_schedule(&self.schedule)
            .err()
            .map(|text| format!("maintenance: {text}"))
    }
}

impl Registry {
    /// Returns the maintenance schedule and the machines that are down.
    pub fn maintenance(&self) -> &Maintenance {
        &self.maintenance
    }
}

fn check_ids(machines: &[MachineId], seen: &mut BTreeSet<Machine>) -> Result<(), Rejection> {
    for id in machines {
        if id.hostname().is_empty() && id.ip().is_empty() {
            return Err(Rejection::Maintenance(
                "Both 'hostname' and 'ip' for a machine are empty".to_owned(),
            ));
        }
        if !id.ip().is_empty() && id.ip().parse::<IpAddr>().is_err() {
            return Err(Rejection::Maintenance(format!(
                "Failed to parse the IP '{}'",
                id.ip()
            )));
        }
        if !seen.insert(Machine::from(id)) {
            let text = text_of(id);
            return Err(Rejection::Maintenance(format!(
                "Machine '{text}' appears more than once in the schedule"
            )));
        }
    }
    Ok(())
}

fn text_of(id: &MachineId) -> String {
    let mut out = Vec::new();
    id.write_json(&mut out);
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_matches_when_all_its_given_fields_match() {
        let machine = |hostname: &str, ip: &str| {
            Machine::from(&MachineId {
                hostname: Some(hostname.to_owned()),
                ip: Some(ip.to_owned()),
            })
        };
        let is_at = |machine: Machine, hostname, address| {
            Machine::matching(hostname, address).contains(&machine)
        };
        assert!(is_at(
            machine("Node1", "10.0.0.1"),
            "node1",
            "10.0.0.1:5051"
        ));
        assert!(is_at(machine("node1", ""), "NODE1", "10.0.0.1:5051"));
        assert!(is_at(machine("", "::1"), "node1", "[::1]:5051"));
        assert!(!is_at(
            machine("node1", "10.0.0.2"),
            "node1",
            "10.0.0.1:5051"
        ));
        assert!(!is_at(
            machine("node2", "10.0.0.1"),
            "node1",
            "10.0.0.1:5051"
        ));
    }
}
