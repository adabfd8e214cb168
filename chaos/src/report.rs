//! The report of a run, as JSON and as an HTML page.

pub mod faults;
mod html;
mod seconds;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use anyhow::Result;
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::check::Verdict;
use crate::clock;
use crate::history::{Fact, Op, Outcome, Record, What};

use faults::Fault;
use seconds::Second;

/// Everything that is reported.
#[derive(Debug, Serialize)]
pub struct Report {
    pub verdict: &'static str,
    /// The number of findings that checked nothing. They do not affect the verdict.
    pub promises_unchecked: usize,
    pub settings: serde_json::Value,
    /// The time of the first line of the history, in nanoseconds.
    pub zero: u64,
    /// The time from the first to the last fault.
    pub seconds: f64,
    pub faults_injected: usize,
    pub calls: u64,
    pub calls_by_kind: BTreeMap<&'static str, Calls>,
    pub leaders: usize,
    pub processes: BTreeMap<String, u64>,
    /// Time without any acknowledged write or launch, in stalls longer than half a second.
    pub unavailable_seconds: f64,
    pub worst_stall_seconds: f64,
    pub faults_by_kind: BTreeMap<String, faults::Sum>,
    pub latencies_ms: BTreeMap<&'static str, Latency>,
    pub missing: Vec<String>,
    pub counts: BTreeMap<String, u64>,
    pub findings: Vec<crate::check::Finding>,
    pub faults: Vec<Fault>,
    pub timeline: Vec<Second>,
}

/// The statistics of one type of call.
#[derive(Debug, Default, Serialize)]
pub struct Calls {
    pub made: u64,
    pub ok: u64,
    pub refused: u64,
    pub unknown: u64,
}

/// A distribution, in milliseconds.
#[derive(Debug, Serialize)]
pub struct Latency {
    pub count: u64,
    pub p50: f64,
    pub p99: f64,
    pub max: f64,
}

impl Latency {
    fn of(nanoseconds: &[u64]) -> Self {
        const HOUR_US: u64 = 3_600_000_000;
        let mut times: Histogram<u64> =
            Histogram::new_with_max(HOUR_US, 3).expect("the range and three digits are valid");
        for ns in nanoseconds {
            times.saturating_record(ns / 1000);
        }
        let at = |quantile: f64| times.value_at_quantile(quantile) as f64 / 1000.0;
        Latency {
            count: nanoseconds.len() as u64,
            p50: at(0.5),
            p99: at(0.99),
            max: at(1.0),
        }
    }
}

impl Report {
    /// Builds the report from a history that is sorted by time.
    pub fn of(records: &[Record], verdict: &Verdict) -> Self {
        let faults = faults::of(records);
        let stalls = faults::stalls(records, &faults);
        let zero = records.first().map_or(0, |r| r.at);
        let begin = faults.iter().map(|f| f.begin).min().unwrap_or(zero);
        let end = faults.iter().map(|f| f.end).max().unwrap_or(begin);
        let calls_by_kind = calls(records);
        let unavailable: u64 = stalls.iter().map(faults::Stall::length).sum();
        let worst = stalls.iter().map(faults::Stall::length).max();
        Report {
            verdict: if verdict.is_clean() {
                "clean"
            } else {
                "broken"
            },
            promises_unchecked: verdict.unchecked(),
            settings: settings(records),
            zero,
            seconds: clock::seconds(end - begin),
            faults_injected: faults.len(),
            calls: calls_by_kind.values().map(|c| c.made).sum(),
            leaders: leaders(records),
            processes: process_events(records),
            unavailable_seconds: clock::seconds(unavailable),
            worst_stall_seconds: clock::seconds(worst.unwrap_or(0)),
            faults_by_kind: faults::by_kind(&faults, &stalls),
            latencies_ms: latencies(records),
            missing: missing(records),
            counts: counts(records),
            findings: verdict.findings.clone(),
            timeline: seconds::of(records),
            faults,
            calls_by_kind,
        }
    }

    /// Writes report.json and report.html.
    pub fn write(&self, dir: &Path) -> Result<()> {
        let json = serde_json::to_vec_pretty(self)?;
        std::fs::write(dir.join("report.json"), json)?;
        std::fs::write(dir.join("report.html"), html::page(self))?;
        Ok(())
    }
}

fn settings(records: &[Record]) -> serde_json::Value {
    let first = records.iter().find_map(|r| match &r.what {
        What::Run { settings } => Some(settings.clone()),
        _ => None,
    });
    first.unwrap_or_default()
}

fn leaders(records: &[Record]) -> usize {
    let leads = |r: &&Record| matches!(r.what, What::Leads { .. });
    records.iter().filter(leads).count()
}

fn process_events(records: &[Record]) -> BTreeMap<String, u64> {
    let mut events = BTreeMap::new();
    for record in records {
        if let What::Process { event, .. } = &record.what
            && event != "address"
        {
            *events.entry(event.clone()).or_default() += 1;
        }
    }
    events
}

fn missing(records: &[Record]) -> Vec<String> {
    let missing = records.iter().filter_map(|r| match &r.what {
        What::Process { event, detail, .. } if event == "missing" => Some(detail.clone()),
        _ => None,
    });
    missing.collect()
}

fn counts(records: &[Record]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for record in records {
        match &record.what {
            What::Final {
                fact: Fact::Count { what, count },
            } => *counts.entry(what.clone()).or_default() += count,
            What::Final {
                fact: Fact::Start { .. },
            } => *counts.entry("tasks started".to_owned()).or_default() += 1,
            What::Event { event, .. } => {
                *counts.entry(format!("events {event}")).or_default() += 1;
            }
            _ => {}
        }
    }
    counts
}

/// Returns a display name for the operation.
pub fn name(op: &Op) -> &'static str {
    match op {
        Op::Subscribe { .. } => "subscribe",
        Op::Accept { .. } => "accept",
        Op::Decline { .. } => "decline",
        Op::Acknowledge { .. } => "acknowledge",
        Op::Kill { .. } => "kill",
        Op::Reconcile { .. } => "reconcile",
        Op::Write { .. } => "write",
        Op::Read { .. } => "read",
        Op::Add { .. } => "reserve or create",
        Op::Take { .. } => "unreserve or destroy",
        Op::Submit { .. } => "submit job",
    }
}

fn calls(records: &[Record]) -> BTreeMap<&'static str, Calls> {
    let mut calls: BTreeMap<&'static str, Calls> = BTreeMap::new();
    let mut open = BTreeMap::new();
    for record in records {
        match &record.what {
            What::Invoke { call, op } => {
                open.insert(*call, name(op));
                let of = calls.entry(name(op)).or_default();
                of.made += 1;
                of.unknown += 1;
            }
            What::Complete { call, outcome, .. } => {
                let Some(name) = open.remove(call) else {
                    continue;
                };
                let of = calls.entry(name).or_default();
                match outcome {
                    Outcome::Ok => of.ok += 1,
                    Outcome::Fail => of.refused += 1,
                    Outcome::Unknown => continue,
                }
                of.unknown -= 1;
            }
            _ => {}
        }
    }
    calls
}

fn latencies(records: &[Record]) -> BTreeMap<&'static str, Latency> {
    let mut times: BTreeMap<&'static str, Vec<u64>> = BTreeMap::new();
    let mut open = BTreeMap::new();
    let mut wanted = BTreeMap::new();
    for record in records {
        match &record.what {
            What::Invoke { call, op } => {
                open.insert(*call, (record.at, name(op)));
            }
            What::Complete { call, outcome, .. } => {
                if let Some((begin, name)) = open.remove(call)
                    && *outcome == Outcome::Ok
                {
                    times.entry(name).or_default().push(record.at - begin);
                }
            }
            What::Wanted { task, .. } => {
                wanted.insert(task.as_str(), record.at);
            }
            What::Event {
                update: Some(update),
                ..
            } if update.state == "TASK_RUNNING" => {
                if let Some(begin) = wanted.remove(update.task.as_str()) {
                    let of = times.entry("launch due to RUNNING").or_default();
                    of.push(record.at - begin);
                }
            }
            _ => {}
        }
    }
    let times = times.into_iter();
    times
        .map(|(name, times)| (name, Latency::of(&times)))
        .collect()
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} faults in {:.0} s, {} calls, {} leaders; unavailable {:.1} s, worst stall {:.1} s",
            self.faults_injected,
            self.seconds,
            self.calls,
            self.leaders,
            self.unavailable_seconds,
            self.worst_stall_seconds,
        )?;
        writeln!(
            f,
            "{:<20} {:>6} {:>14} {:>12}",
            "fault", "times", "unavailable s", "worst s"
        )?;
        for (kind, sum) in &self.faults_by_kind {
            let (times, all, worst) = (sum.times, sum.unavailable_seconds, sum.worst_stall_seconds);
            writeln!(f, "{kind:<20} {times:>6} {all:>14.1} {worst:>12.1}")?;
        }
        writeln!(
            f,
            "{:<22} {:>8} {:>9} {:>9} {:>9}",
            "ms", "count", "p50", "p99", "max"
        )?;
        for (name, l) in &self.latencies_ms {
            let (count, p50, p99, max) = (l.count, l.p50, l.p99, l.max);
            writeln!(f, "{name:<22} {count:>8} {p50:>9.1} {p99:>9.1} {max:>9.1}")?;
        }
        for (what, count) in &self.counts {
            if what.starts_with("jobs evicted") {
                writeln!(f, "{what}: {count}")?;
            }
        }
        for missing in &self.missing {
            writeln!(f, "skipped {missing}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Finding;

    #[test]
    fn json_and_page_mark_a_promise_that_was_checked_zero_times() {
        let findings = vec![Finding::new("a", 2, vec![]), Finding::new("b", 0, vec![])];
        let report = Report::of(&[], &Verdict { findings });
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["verdict"], "clean");
        assert_eq!(json["promises_unchecked"], 1);
        assert_eq!(json["findings"][0]["status"], "ok");
        assert_eq!(json["findings"][1]["status"], "unchecked");
        let page = html::page(&report);
        assert!(page.contains("<tr class=unchecked><td>b<td>unchecked"));
        assert!(page.contains("1 of 2 promises unchecked"));
    }
}
