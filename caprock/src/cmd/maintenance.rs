//! `caprock maintenance`: the maintenance schedule, and machines that are down.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use backon::{ExponentialBuilder, Retryable};
use caprock_client::{ClientError, Operator};
use caprock_proto::mesos::v1::maintenance::{Schedule, Window};
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::{DurationInfo, MachineId, TimeInfo, Unavailability};
use serde::Serialize;

use super::interaction::confirm_effects;
use super::lookup::{self, AgentState, Intent, Named, NoMatch};
use crate::block_on;
use crate::cli::QueryFlags;
use crate::cli::operate::{Machines, MaintenanceCommand, MaintenanceFlags};
use crate::output::{self, Row};

const NANOS_PER_MS: i64 = 1_000_000;
/// The pauses after a conflict. They are random, so that parallel commands stop colliding.
const CONFLICT_PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_jitter()
    .with_min_delay(Duration::from_millis(10))
    .with_max_delay(Duration::from_secs(1))
    .with_max_times(100);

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
        change(&operator, &flags.command).await?;
        list(&operator, query).await
    })?
}

/// Carries out a command.
async fn change(operator: &Operator, command: &MaintenanceCommand) -> anyhow::Result<()> {
    if matches!(command, MaintenanceCommand::List(_)) {
        return Ok(());
    }
    let agents = lookup::agents(operator).await?;
    let mut call = Call::default();
    match command {
        MaintenanceCommand::List(_) => return Ok(()),
        MaintenanceCommand::Schedule {
            machines,
            start_in,
            duration,
        } => {
            let words = machines.machines.iter();
            for name in words.filter_map(|word| machine_named(word, &agents).ok()) {
                if !agents.iter().any(|agent| is_on(agent, &new_id(name))) {
                    // It can be scheduled, but usually the name is mistyped.
                    eprintln!(
                        "warning: no agent is registered on {name}: see 'caprock agent list'"
                    );
                }
            }
            let now = output::now_ms().saturating_mul(NANOS_PER_MS);
            let add = |schedule: &mut Schedule| {
                let machine_ids = resolve_all(machines, |word| {
                    let name = machine_named(word, &agents)?;
                    Ok(scheduled(schedule, name).unwrap_or_else(|| new_id(name)))
                })?;
                reschedule(schedule, machine_ids, now, (*start_in, *duration));
                Ok(())
            };
            return edit_schedule(operator, add).await;
        }
        MaintenanceCommand::Cancel(machines) => {
            let cancel = |schedule: &mut Schedule| {
                let ids = all_scheduled(schedule, machines, &agents)?;
                remove(schedule, &ids);
                Ok(())
            };
            return edit_schedule(operator, cancel).await;
        }
        MaintenanceCommand::Start {
            machines: named,
            confirmation,
        } => {
            let machines = all_scheduled(&schedule(operator).await?, named, &agents)?;
            let names = named.machines.join(", ");
            let action = format!("shut down the agents on {names} and kill their tasks");
            let affected = agents
                .iter()
                .filter(|agent| machines.iter().any(|id| is_on(agent, id)));
            let subjects: Vec<_> = affected.map(|agent| ("shut_down", agent.id())).collect();
            if subjects.is_empty() {
                eprintln!("warning: no agent is registered on {names}: see 'caprock agent list'");
            }
            confirm_effects(confirmation.yes, &action, operator, &subjects).await?;
            if !subjects.is_empty() {
                eprintln!(
                    "jobs get their stop_grace first: keep each machine running until its agent \
                     has left 'caprock agent list'"
                );
            }
            call.set_type(call::Type::StartMaintenance);
            call.start_maintenance = Some(call::StartMaintenance { machines });
        }
        MaintenanceCommand::Finish(machines) => {
            let machines = all_scheduled(&schedule(operator).await?, machines, &agents)?;
            call.set_type(call::Type::StopMaintenance);
            call.stop_maintenance = Some(call::StopMaintenance { machines });
        }
    }
    operator.call(call).await?;
    Ok(())
}

async fn schedule(operator: &Operator) -> anyhow::Result<Schedule> {
    let response = operator.get(call::Type::GetMaintenanceSchedule).await?;
    let response = response.get_maintenance_schedule.unwrap_or_default();
    Ok(response.schedule)
}

/// Reads, changes and writes the schedule, and starts again if another client has changed it.
async fn edit_schedule(
    operator: &Operator,
    edit: impl Fn(&mut Schedule) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let attempt = || async {
        let before = schedule(operator).await?;
        let mut after = before.clone();
        edit(&mut after)?;
        let call = Call {
            r#type: Some(call::Type::UpdateMaintenanceSchedule.into()),
            update_maintenance_schedule: Some(call::UpdateMaintenanceSchedule {
                schedule: after,
                replaces: Some(before),
            }),
            ..Call::default()
        };
        operator.call(call).await?;
        anyhow::Ok(())
    };
    let is_conflict = |error: &anyhow::Error| {
        matches!(
            error.downcast_ref(),
            Some(ClientError::Status { status: 409, .. })
        )
    };
    match attempt.retry(CONFLICT_PAUSES).when(is_conflict).await {
        Err(error) if is_conflict(&error) => Err(error.context(
            "no machine was changed: other clients keep changing the schedule, or the ACL action \
             'get_maintenance_schedules' hides it from you",
        )),
        result => result,
    }
}

/// Gives machines a window. Each keeps the start and the duration that the command omits, unless
/// its previous window has passed. `now` is in nanoseconds.
fn reschedule(
    schedule: &mut Schedule,
    machines: Vec<MachineId>,
    now: i64,
    (start_in, duration): (Option<Duration>, Option<Duration>),
) {
    let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    let start = start_in.map(|it| TimeInfo {
        nanoseconds: now.saturating_add(nanos(it)),
    });
    let duration = duration.map(|it| DurationInfo {
        nanoseconds: nanos(it),
    });
    let has_passed = |it: &Unavailability| {
        let length = it.duration.map_or(i64::MAX, |it| it.nanoseconds);
        it.start.nanoseconds.saturating_add(length) <= now
    };
    let before = schedule.windows.clone();
    remove(schedule, &machines);
    let mut added: Vec<Window> = Vec::new();
    for id in machines {
        let old = before.iter().find(|it| it.machine_ids.contains(&id));
        let old = old.map(|it| it.unavailability).filter(|it| !has_passed(it));
        let start = start.or(old.map(|it| it.start));
        let unavailability = Unavailability {
            start: start.unwrap_or(TimeInfo { nanoseconds: now }),
            duration: duration.or(old.and_then(|it| it.duration)),
        };
        match added
            .iter_mut()
            .find(|it| it.unavailability == unavailability)
        {
            Some(window) => window.machine_ids.push(id),
            None => added.push(Window {
                machine_ids: vec![id],
                unavailability,
            }),
        }
    }
    schedule.windows.extend(added);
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

fn all_scheduled(
    schedule: &Schedule,
    named: &Machines,
    agents: &[AgentState],
) -> anyhow::Result<Vec<MachineId>> {
    let id = |word: &String| {
        if let Some(id) = scheduled(schedule, word) {
            return Ok(id);
        }
        // The agents of a machine that is down are gone, so its short name must match here.
        let ids = schedule.windows.iter().flat_map(|it| &it.machine_ids);
        let ids = ids.filter(|id| lookup::is_same_host(id.hostname(), word));
        if let [only] = ids.collect::<Vec<_>>()[..] {
            return Ok(only.clone());
        }
        scheduled(schedule, machine_named(word, agents)?).with_context(|| {
            format!("machine '{word}' is not scheduled: see `caprock maintenance schedule`")
        })
    };
    resolve_all(named, id)
}

/// Resolves every machine, or reports every one that is wrong. A single call changes them all.
fn resolve_all(
    named: &Machines,
    resolve: impl Fn(&String) -> anyhow::Result<MachineId>,
) -> anyhow::Result<Vec<MachineId>> {
    let (mut ids, mut problems) = (Vec::new(), Vec::new());
    for word in &named.machines {
        match resolve(word) {
            Ok(id) if ids.contains(&id) => {}
            Ok(id) => ids.push(id),
            Err(error) => problems.push(format!("{error:#}")),
        }
    }
    let problems = problems.join("; ");
    anyhow::ensure!(problems.is_empty(), "no machine was changed: {problems}");
    Ok(ids)
}

fn remove(schedule: &mut Schedule, ids: &[MachineId]) {
    schedule.windows.retain_mut(|window| {
        window.machine_ids.retain(|id| !ids.contains(id));
        !window.machine_ids.is_empty()
    });
}

fn is_on(agent: &AgentState, machine: &MachineId) -> bool {
    let has_name = |name: &String| agent.name().eq_ignore_ascii_case(name);
    let has_ip = |ip: &String| lookup::ip_of(agent) == Some(ip.as_str());
    machine.hostname.as_ref().is_none_or(has_name) && machine.ip.as_ref().is_none_or(has_ip)
}

/// Returns the name under which the masters know a machine. The schedule takes only host names and
/// IP addresses, so an agent's ID or short name would match nothing.
fn machine_named<'a>(word: &'a str, agents: &'a [AgentState]) -> Result<&'a str, NoMatch> {
    if agents.iter().any(|agent| is_on(agent, &new_id(word))) {
        return Ok(word);
    }
    match lookup::find(Intent::Change, "agent", word, agents) {
        // A mere prefix of an ID may well be the name of a machine that has no agent yet.
        Ok(agent) if agent.id() == word || agent.has_alias(word) => Ok(agent.name()),
        Err(ambiguous) if agents.iter().any(|agent| agent.has_alias(word)) => Err(ambiguous),
        _ => Ok(word),
    }
}

async fn list(operator: &Operator, query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let response = operator.get(call::Type::GetMaintenanceStatus).await?;
    let status = response.get_maintenance_status.unwrap_or_default().status;
    let key = |id: &MachineId| (id.hostname().to_ascii_lowercase(), id.ip().to_owned());
    let down: BTreeSet<_> = status.down_machines.iter().map(key).collect();
    let mut rows = Vec::new();
    for window in schedule(operator).await?.windows {
        let start_ms = window.unavailability.start.nanoseconds / NANOS_PER_MS;
        let duration = window.unavailability.duration.as_ref();
        let end_ms = duration.map(|duration| start_ms + duration.nanoseconds / NANOS_PER_MS);
        for id in window.machine_ids {
            let is_down = down.contains(&key(&id));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_keeps_what_a_command_omits_until_it_has_passed() {
        let mut schedule = Schedule::default();
        let mut set = |names: &[&str], now, start_in: Option<u64>, duration: Option<u64>| {
            let times = (
                start_in.map(Duration::from_nanos),
                duration.map(Duration::from_nanos),
            );
            let machines = names.iter().map(|it| new_id(it)).collect();
            reschedule(&mut schedule, machines, now, times);
            let windows = schedule.windows.iter().map(|it| it.unavailability);
            let times =
                windows.map(|it| (it.start.nanoseconds, it.duration.map(|it| it.nanoseconds)));
            Vec::from_iter(times)
        };
        assert_eq!(set(&["a"], 0, Some(50), Some(10)), [(50, Some(10))]);
        assert_eq!(set(&["a"], 1, None, Some(20)), [(50, Some(20))]);
        let moved = set(&["a", "b"], 2, Some(60), None);
        assert_eq!(moved, [(62, Some(20)), (62, None)]);
        assert_eq!(set(&["a"], 90, None, None), [(62, None), (90, None)]);
    }
}
