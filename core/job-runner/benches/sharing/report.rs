//! Derives the figures of a replay from the starts and exits of its processes.

use std::collections::BTreeMap;
use std::error::Error;

use caprock_core_testing::cluster::Process;
use caprock_model::Millis;

use crate::bound::least_capacity;
use crate::{GRACE, GUARANTEE, TASK_CPUS_MAX, TENANTS, Work};

/// The figures of one replay, each with its title.
pub struct Report(Vec<(String, String)>);

/// The CPUs that a tenant uses and that it waits for, or a change of them.
#[derive(Clone, Copy, Default)]
struct Load {
    used: f64,
    waiting: f64,
}

type Changes = BTreeMap<Millis, [Load; 2]>;

/// The changes in the number of running tasks, by time and by their CPUs.
type Starts = BTreeMap<Millis, BTreeMap<usize, f64>>;

impl Report {
    pub fn new(
        workload: &[Work],
        start: Millis,
        processes: &[Process],
        agent_cpus: usize,
    ) -> Result<Self, Box<dyn Error>> {
        let mut changes = Changes::new();
        let mut change = |at: Millis, work: &Work, used: f64, waiting: f64| {
            let load = &mut changes.entry(at).or_default()[work.tenant()];
            load.used += used * work.cpus;
            load.waiting += waiting * work.cpus;
        };
        let mut starts = Starts::new();
        let (mut lost, mut useful, mut evictions) = (0.0, 0.0, 0);
        // A job's wait lasts until the start of the attempt that completes.
        let mut waits: BTreeMap<(usize, i64), Vec<f64>> = BTreeMap::new();
        let mut first_waits: BTreeMap<i64, BTreeMap<&str, f64>> = BTreeMap::new();
        for process in processes {
            let name = process.task.split('.').next().unwrap_or_default();
            let work = &workload[name.trim_start_matches('j').parse::<usize>()?];
            let seconds = (process.ends_at - process.started_at).seconds_f64();
            let wait = (process.started_at - (start + work.submitted)).seconds_f64() / 60.0;
            first_waits
                .entry(work.user)
                .or_default()
                .entry(name)
                .or_insert(wait);
            change(process.started_at, work, 1.0, -1.0);
            change(
                process.ends_at,
                work,
                -1.0,
                u8::from(process.is_stopped).into(),
            );
            for (at, more) in [(process.started_at, 1.0), (process.ends_at, -1.0)] {
                let sizes = starts.entry(at).or_default();
                *sizes.entry(work.cpus as usize).or_default() += more;
            }
            if process.is_stopped {
                (lost, evictions) = (lost + seconds * work.cpus, evictions + 1);
            } else {
                useful += seconds * work.cpus;
                change(start + work.submitted, work, 0.0, 1.0);
                waits
                    .entry((work.tenant(), work.user))
                    .or_default()
                    .push(wait);
            }
        }
        let end = changes.keys().last().copied().unwrap_or(start);
        let mut rows = vec![
            (
                "Utilization while work is waiting",
                format!("{:.1} %", 100.0 * utilization(&changes)),
            ),
            (
                "The most that fragmentation allows for the same work",
                format!("{:.1} %", 100.0 * bound(&changes, &starts, agent_cpus)),
            ),
            (
                "Makespan",
                format!("{:.0} h", (end - start).seconds_f64() / 3600.0),
            ),
            ("Evictions", evictions.to_string()),
            (
                "Work lost to eviction",
                format!("{:.1} %", 100.0 * lost / useful),
            ),
        ];
        let times = shortfalls(&changes);
        let timely = times.iter().filter(|it| **it <= GRACE.seconds_f64() + 1.0);
        let longest = times.iter().copied().fold(0.0, f64::max);
        rows.push((
            "Lent guarantees returned within the grace period plus 1 s",
            format!(
                "{} of {}; longest {longest:.0} s",
                timely.count(),
                times.len()
            ),
        ));
        let (unserved, due) = guaranteed_cpu_hours(&changes);
        rows.push((
            "Guaranteed CPU hours left unserved",
            format!("{unserved:.0} of {due:.0}"),
        ));
        let all: Vec<f64> = waits.values().flatten().copied().collect();
        rows.push(("Mean wait of all jobs", format!("{:.0} min", mean(&all))));
        let by_user = waits.values().map(|it| mean(it));
        rows.push(("Mean wait of the median user", median(by_user)));
        let by_user = first_waits
            .into_values()
            .map(|it| mean(&Vec::from_iter(it.into_values())));
        rows.push(("The same until the first attempt", median(by_user)));
        let rows = rows
            .into_iter()
            .map(|(title, value)| (title.to_owned(), value));
        let users = waits.iter().map(|((tenant, user), waits)| {
            let title = format!(
                "Mean wait of user {user} ({}, {} jobs)",
                TENANTS[*tenant],
                waits.len()
            );
            (title, format!("{:.0} min", mean(waits)))
        });
        Ok(Self(rows.chain(users).collect()))
    }
}

fn median(minutes: impl Iterator<Item = f64>) -> String {
    let mut minutes = Vec::from_iter(minutes);
    minutes.sort_by(f64::total_cmp);
    format!("{:.0} min", minutes.get(minutes.len() / 2).unwrap_or(&0.0))
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// Returns the length in seconds and the loads of each period between two changes.
fn periods(changes: &Changes) -> impl Iterator<Item = (f64, [Load; 2])> {
    let mut loads = [Load::default(); 2];
    changes
        .iter()
        .zip(changes.keys().skip(1))
        .map(move |((at, changes), next)| {
            for (load, change) in loads.iter_mut().zip(changes) {
                load.used += change.used;
                load.waiting += change.waiting;
            }
            ((*next - *at).seconds_f64(), loads)
        })
}

fn utilization(changes: &Changes) -> f64 {
    let (mut used, mut capacity) = (0.0, 0.0);
    for (seconds, [one, other]) in periods(changes) {
        if one.waiting + other.waiting > 0.0 {
            used += seconds * (one.used + other.used);
            capacity += seconds * 2.0 * GUARANTEE;
        }
    }
    used / capacity
}

/// Returns the utilization if the work that ran while jobs were waiting were packed perfectly.
fn bound(changes: &Changes, starts: &Starts, agent_cpus: usize) -> f64 {
    let (mut running, mut work) = (BTreeMap::<usize, f64>::new(), BTreeMap::new());
    for (at, (seconds, [one, other])) in changes.keys().zip(periods(changes)) {
        for (cpus, more) in starts.get(at).into_iter().flatten() {
            *running.entry(*cpus).or_default() += more;
        }
        if one.waiting + other.waiting > 0.0 {
            for (cpus, tasks) in &running {
                *work.entry(*cpus).or_default() += seconds * tasks;
            }
        }
    }
    let used = work.iter().map(|(cpus, seconds)| *cpus as f64 * seconds);
    used.sum::<f64>() / least_capacity(&work, agent_cpus)
}

/// Returns the CPU hours that tenants asked for within their guarantees but did not get, and all
/// that they asked for within them.
fn guaranteed_cpu_hours(changes: &Changes) -> (f64, f64) {
    let (mut unserved, mut all) = (0.0, 0.0);
    for (seconds, loads) in periods(changes) {
        for load in loads {
            let due = GUARANTEE.min(load.used + load.waiting);
            unserved += (due - load.used).max(0.0) * seconds / 3600.0;
            all += due * seconds / 3600.0;
        }
    }
    (unserved, all)
}

/// Returns for how many seconds a tenant lacked CPUs that were due to it, each time that this was
/// so. Its demand is due up to its guarantee, less one task because tasks are indivisible.
/// No more is due than the other tenant uses beyond its own guarantee.
fn shortfalls(changes: &Changes) -> Vec<f64> {
    let mut all = Vec::new();
    for tenant in 0..TENANTS.len() {
        // Each open shortfall has the CPUs that still have to start, and its age.
        let (mut open, mut before) = (Vec::<(f64, f64)>::new(), Load::default());
        for (seconds, loads) in periods(changes) {
            let load = loads[tenant];
            let lent = loads[1 - tenant].used - GUARANTEE;
            let due = (load.waiting).min(lent.min(GUARANTEE - load.used) - TASK_CPUS_MAX);
            let started = (before.waiting - load.waiting).max(0.0);
            open.iter_mut()
                .for_each(|(cpus, _)| *cpus = due.min(*cpus - started));
            all.extend(
                open.extract_if(.., |(cpus, _)| *cpus <= 0.0)
                    .map(|(_, age)| age),
            );
            if due > open.last().map_or(0.0, |(cpus, _)| *cpus) {
                open.push((due, 0.0));
            }
            open.iter_mut().for_each(|(_, age)| *age += seconds);
            before = load;
        }
    }
    all
}

/// Prints a Markdown table with one column for each variant.
pub fn print(reports: &[(&str, Report)]) {
    let names: Vec<&str> = reports.iter().map(|(name, _)| *name).collect();
    println!(
        "| | {} |\n|---|{}",
        names.join(" | "),
        "---|".repeat(names.len())
    );
    for (row, (title, _)) in reports[0].1.0.iter().enumerate() {
        let values: Vec<&str> = reports.iter().map(|(_, it)| it.0[row].1.as_str()).collect();
        println!("| {title} | {} |", values.join(" | "));
    }
}
