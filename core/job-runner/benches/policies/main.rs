//! Compares the policies of the queue over a recorded workload:
//! `cargo bench -p caprock-job-runner --bench policies`. With `CAPROCK_WRITE_DOCS=1` it draws
//! `docs/images/policies.svg`.

mod chart;
mod replay;

use std::error::Error;
use std::path::Path;

use caprock_jobs::{Order, Rules};
use caprock_model::{DurationMs, Millis, Resources};

use replay::{Report, Work};

/// The number of machines, each with as many CPUs as most of the recorded ones.
const AGENTS: usize = 80;
const AGENT: &str = "cpus:12";

const POLICIES: [(&str, Rules); 4] = [
    ("FCFS", rules(Order::Fcfs, false)),
    ("FCFS, backfill", rules(Order::Fcfs, true)),
    ("SJF", rules(Order::Sjf, false)),
    ("SJF, backfill", rules(Order::Sjf, true)),
];

const fn rules(order: Order, backfill: bool) -> Rules {
    Rules { order, backfill }
}

/// Waits of one policy in minutes, shortest first, and its makespan in hours.
struct Line {
    name: &'static str,
    waits: Vec<f64>,
    makespan: f64,
}

impl Line {
    fn new(name: &'static str, report: &Report) -> Self {
        let minutes = |wait: &DurationMs| wait.seconds_f64() / 60.0;
        let mut waits: Vec<f64> = report.waits.iter().map(minutes).collect();
        waits.sort_by(f64::total_cmp);
        Self {
            name,
            waits,
            makespan: report.makespan.seconds_f64() / 3600.0,
        }
    }

    fn mean(&self) -> f64 {
        self.waits.iter().sum::<f64>() / self.waits.len() as f64
    }

    fn percentile(&self, percent: usize) -> f64 {
        self.waits[(self.waits.len() - 1) * percent / 100]
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let workload = workload(include_str!("gaia.txt"))?;
    // The workload has no figures for memory, so there is plenty.
    let each = Resources::parse(&format!("{AGENT};mem:1000000"), "*")?;
    let mut lines = Vec::new();
    for (name, rules) in POLICIES {
        let report = replay::run(rules, (AGENTS, &each), &workload)?;
        lines.push(Line::new(name, &report));
    }
    println!("{} jobs on {AGENTS} agents with {AGENT}\n", workload.len());
    println!("| Policy | Mean wait | Median | 95th percentile | Makespan |");
    println!("|---|---|---|---|---|");
    for line in &lines {
        println!(
            "| {} | {:.0} min | {:.0} min | {:.0} min | {:.1} h |",
            line.name,
            line.mean(),
            line.percentile(50),
            line.percentile(95),
            line.makespan
        );
    }
    if std::env::var_os("CAPROCK_WRITE_DOCS").is_some() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/images/policies.svg");
        std::fs::write(path, chart::svg(&lines))?;
    }
    Ok(())
}

fn workload(text: &str) -> Result<Vec<Work>, Box<dyn Error>> {
    let jobs = text.lines().filter(|line| !line.starts_with(';'));
    let read = |line: &str| -> Result<Work, Box<dyn Error>> {
        let fields: Result<Vec<i64>, _> = line.split(' ').map(str::parse).collect();
        let [submitted, takes, cpus, declared, _user] = fields?[..] else {
            return Err(format!("not five numbers: {line}").into());
        };
        Ok(Work {
            submitted: Millis(submitted * 1000),
            takes: DurationMs::from_secs(takes),
            declared: DurationMs::from_secs(declared),
            cpus: cpus as f64,
        })
    };
    jobs.map(read).collect()
}
