//! The results as tables for a terminal, and as a page.

use caprock_findings::page::Page;
use comfy_table::{Table, presets};

use crate::figures::Figure;
use crate::jobs::JobFigures;
use crate::program::Marked;
use crate::report::Report;
use crate::scale::{self, Size};

/// The columns after the first follow [`scale::FIGURES`].
#[rustfmt::skip]
const SIZE_TITLES: [&str; 1 + scale::FIGURES.len()] = [
    "AGENTS", "ATTACHED IN", "LEADER", "FOLLOWER", "IDLE CPU", "NEW LEADER", "OFFER", "LAUNCH",
    "ALL ATTACHED", "FAILED", "BROKEN", "WRITE P99", "IN SNAPSHOT", "ALL OFFERED",
];

fn table(titles: &[&str], rows: Vec<Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(titles.to_vec()).add_rows(rows);
    format!("{table}\n")
}

pub fn figures(figures: &[Figure]) -> String {
    let row = |it: &Figure| vec![it.what.clone(), format!("{:.1} {}", it.value, it.unit)];
    table(&["WHAT", "VALUE"], figures.iter().map(row).collect())
}

fn agents(count: usize, is_baseline: bool) -> String {
    format!("{count}{}", if is_baseline { " (baseline)" } else { "" })
}

pub fn sizes(sizes: &[Marked<Size>]) -> String {
    let rows = sizes.iter().map(|Marked { result: size, .. }| {
        let figures = size.figures.iter().zip(scale::FIGURES);
        let cells = figures.map(|(value, (_, unit))| match value {
            Some(value) => format!("{} {unit}", scale::round(*value)),
            None if size.kills == 0 => "-".to_owned(),
            None => "timed out".to_owned(),
        });
        let mut row = vec![agents(size.agents, size.baseline)];
        row.extend(cells);
        row
    });
    table(&SIZE_TITLES, rows.collect())
}

pub fn jobs(sizes: &[Marked<JobFigures>]) -> String {
    let cell = |value: Option<f64>, unit: &str| {
        value.map_or("-".to_owned(), |it| format!("{} {unit}", scale::round(it)))
    };
    let rows = sizes.iter().map(|Marked { result: size, .. }| {
        vec![
            agents(size.agents, size.baseline),
            cell(Some(size.start_ms), "ms"),
            cell(size.start_after_kill_ms, "ms"),
            size.tasks.to_string(),
            cell(size.tasks_per_second, "per s"),
        ]
    });
    let titles = ["AGENTS", "START", "AFTER A KILL", "TASKS", "RATE"];
    table(&titles, rows.collect())
}

pub fn failovers(report: &Report) -> String {
    let steps = report.steps.iter().filter(|step| step.rounds > 0);
    let phases = steps.chain(&report.phases).map(|phase| {
        let mut row = vec![phase.name.to_owned(), phase.rounds.to_string()];
        row.extend([phase.p50_ms, phase.p99_ms, phase.max_ms].map(|ms| format!("{ms:.0} ms")));
        row
    });
    let counts = &report.counts;
    let counts = [
        ("tasks lost", counts.lost),
        ("tasks doubled", counts.doubled),
        ("streams broken", counts.streams_broken),
        ("calls failed", counts.calls_failed),
        ("rounds incomplete", counts.rounds_incomplete),
        ("launches refused", counts.launches_refused),
        ("stale answers", counts.stale_answers),
        ("tasks accepted", counts.tasks_accepted),
        ("short tasks finished", counts.short_tasks_finished),
    ];
    let counts = counts.map(|(what, number)| vec![what.to_owned(), number.to_string()]);
    let titles = ["FROM THE FAULT TO", "ROUNDS", "P50", "P99", "MAX"];
    let phases = table(&titles, phases.collect());
    format!("{phases}\n{}", table(&["COUNTED", "NUMBER"], counts.into()))
}

pub fn failover_page(report: &Report) -> String {
    let verdict = if report.is_clean() { "clean" } else { "broken" };
    let mut page = Page::new("Failover benchmark", verdict);
    page.figure(&crate::plot::svg(report));
    page.findings(&report.verdict().findings);
    page.listing(
        "Measurements",
        &(failovers(report) + &report.notes.join("\n")),
    );
    page.finish()
}
