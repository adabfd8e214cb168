//! `caprock maintenance`: the maintenance schedule, and machines that are down.

use std::net::IpAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use caprock_client::Operator;
use caprock_proto::mesos::v1::maintenance::{Schedule, Window};
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::{DurationInfo, MachineId, TimeInfo, Unavailability};
use serde::Serialize;

use super::interaction::confirm;
use super::lookup::{self, Named};
use crate::block_on;
use crate::cli::QueryFlags;
use crate::cli::operate::{Machines, MaintenanceCommand, MaintenanceFlags};
use crate::output::{self, Row};

const NANOS_PER_MS: i64 = 1_000_000;

#[derive(Serialize)]
struct MachineRow {
    hostname: Option<String>,
    ip: Option<String>,
    state: &'static str,
    start_ms: i64,
    end_ms: Option<i64>,
}

impl Row for MachineRow {
    const TITLES: &'static [&'static str] = &["MACHINE", "STATE", "START", "END"];

    fn cells(&self) -> Vec<String> {
        let name = self.hostname.as_ref().or(self.ip.as_ref());
        vec![
            name.cloned().unwrap_or_default(),
            self.state.to_owned(),
            output::utc(self.start_ms),
            self.end_ms.map_or_else(|| "-".to_owned(), output::utc),
        ]
    }
}

/// Runs a command, and then prints the resulting schedule.
pub fn run(flags: &MaintenanceFlags) -> anyhow::Result<ExitCode> {
    let query = match &flags.command {
        MaintenanceCommand::List(query) => query,
        MaintenanceCommand::Schedule { machines, .. }
        | MaintenanceCommand::Start { machines, .. }
        | MaintenanceCommand::Cancel(machines)
        | MaintenanceCommand::Finish(machines) => &machines.query,
    };
    let operator = lookup::operator(&query.target);
    block_on(async {
        if let Some(call) = change(&operator, &flags.command).await? {
            operator.call(call).await?;
        }
        list(&operator, query).await
    })?
}

/// Returns the call that implements a command, or `None` if the command changes nothing.
async fn change(operator: &Operator, command: &MaintenanceCommand) -> anyhow::Result<Option<Call>> {
    let mut schedule = match command {
        MaintenanceCommand::List(_) => return Ok(None),
        _ => schedule(operator).await?,
    };
    let mut call = Call::default();
    match command {
        MaintenanceCommand::List(_) => {}
        MaintenanceCommand::Schedule {
            machines,
            start_in,
            duration,
        } => {
            warn_about_unknown(operator, machines).await?;
            let id = |name: &String| scheduled(&schedule, name).unwrap_or_else(|| new_id(name));
            let machine_ids: Vec<MachineId> = machines.machines.iter().map(id).collect();
            remove(&mut schedule, &machine_ids);
            schedule.windows.push(Window {
                machine_ids,
                unavailability: unavailability(*start_in, *duration),
            });
            call = update(schedule);
        }
        MaintenanceCommand::Cancel(machines) => {
            let ids = all_scheduled(&schedule, machines)?;
            remove(&mut schedule, &ids);
            call = update(schedule);
        }
        MaintenanceCommand::Start {
            machines: named,
            confirmation,
        } => {
            let machines = all_scheduled(&schedule, named)?;
            let names = named.machines.join(", ");
            let action = format!("shut down the agents on {names} and kill their tasks");
            confirm(confirmation.yes, &action)?;
            call.set_type(call::Type::StartMaintenance);
            call.start_maintenance = Some(call::StartMaintenance { machines });
        }
        MaintenanceCommand::Finish(machines) => {
            let machines = all_scheduled(&schedule, machines)?;
            call.set_type(call::Type::StopMaintenance);
            call.stop_maintenance = Some(call::StopMaintenance { machines });
        }
    }
    Ok(Some(call))
}

async fn schedule(operator: &Operator) -> anyhow::Result<Schedule> {
    let response = operator.get(call::Type::GetMaintenanceSchedule).await?;
    let response = response.get_maintenance_schedule.unwrap_or_default();
    Ok(response.schedule)
}

fn update(schedule: Schedule) -> Call {
    Call {
        r#type: Some(call::Type::UpdateMaintenanceSchedule.into()),
        update_maintenance_schedule: Some(call::UpdateMaintenanceSchedule { schedule }),
        ..Call::default()
    }
}

fn unavailability(start_in: Duration, duration: Option<Duration>) -> Unavailability {
    let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    let now = output::now_ms().saturating_mul(NANOS_PER_MS);
    Unavailability {
        start: TimeInfo {
            nanoseconds: now.saturating_add(nanos(start_in)),
        },
        duration: duration.map(|duration| DurationInfo {
            nanoseconds: nanos(duration),
        }),
    }
}

fn new_id(name: &str) -> MachineId {
    let is_address = name.parse::<IpAddr>().is_ok();
    MachineId {
        hostname: (!is_address).then(|| name.to_owned()),
        ip: is_address.then(|| name.to_owned()),
    }
}

/// Returns a machine's entry as stored in the schedule, where another tool may have set both name
/// and IP.
fn scheduled(schedule: &Schedule, name: &str) -> Option<MachineId> {
    let mut ids = schedule.windows.iter().flat_map(|it| &it.machine_ids);
    let is_named = |id: &&MachineId| id.hostname().eq_ignore_ascii_case(name) || id.ip() == name;
    ids.find(|id| !name.is_empty() && is_named(id)).cloned()
}

fn all_scheduled(schedule: &Schedule, named: &Machines) -> anyhow::Result<Vec<MachineId>> {
    let id = |name: &String| {
        scheduled(schedule, name).with_context(|| {
            format!("machine '{name}' is not scheduled: see `caprock maintenance schedule`")
        })
    };
    named.machines.iter().map(id).collect()
}

fn remove(schedule: &mut Schedule, ids: &[MachineId]) {
    schedule.windows.retain_mut(|window| {
        window.machine_ids.retain(|id| !ids.contains(id));
        !window.machine_ids.is_empty()
    });
}

/// Warns about machines without an agent. They can be scheduled, but usually the name is mistyped.
async fn warn_about_unknown(operator: &Operator, named: &Machines) -> anyhow::Result<()> {
    let agents = lookup::agents(operator).await?;
    for name in &named.machines {
        let is_known = agents.iter().any(|agent| {
            let host = lookup::address_of(agent).and_then(|address| address.rsplit_once(':'));
            let ip = host.map(|(host, _)| host.trim_matches(['[', ']']));
            agent.name().eq_ignore_ascii_case(name) || ip == Some(name.as_str())
        });
        if !is_known {
            eprintln!("warning: no agent is registered on {name}");
        }
    }
    Ok(())
}

async fn list(operator: &Operator, query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let response = operator.get(call::Type::GetMaintenanceStatus).await?;
    let status = response.get_maintenance_status.unwrap_or_default().status;
    let mut rows = Vec::new();
    for window in schedule(operator).await?.windows {
        let start_ms = window.unavailability.start.nanoseconds / NANOS_PER_MS;
        let duration = window.unavailability.duration.as_ref();
        let end_ms = duration.map(|duration| start_ms + duration.nanoseconds / NANOS_PER_MS);
        for id in window.machine_ids {
            let is_down = status.down_machines.iter().any(|down| {
                down.hostname().eq_ignore_ascii_case(id.hostname()) && down.ip() == id.ip()
            });
            rows.push(MachineRow {
                hostname: id.hostname,
                ip: id.ip,
                state: if is_down { "down" } else { "scheduled" },
                start_ms,
                end_ms,
            });
        }
    }
    output::print(query.output, &rows, "machines are scheduled")?;
    Ok(ExitCode::SUCCESS)
}
