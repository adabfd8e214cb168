//! The page: verdict, tables, and a timeline of faults above throughput and latency.

use std::collections::BTreeSet;
use std::fmt::Write;

use caprock_findings::page::{Page, escape};

use super::Report;

const LANE: usize = 14;
const CHART: usize = 120;
const LEFT: usize = 130;
/// The latency axis spans five decades, from one millisecond to 100 seconds.
const DECADES: f64 = 5.0;
const COLOURS: [&str; 7] = [
    "#c0392b", "#2980b9", "#27ae60", "#8e44ad", "#d35400", "#16a085", "#7f8c8d",
];

/// Renders the whole page, which needs no other file.
pub fn page(report: &Report) -> String {
    let mut page = Page::new("Chaos", report.verdict);
    page.paragraph(&format!(
        "{} faults in {:.0} s, {} calls, {} leaders. Without any acknowledged write: \
         {:.1} s in stalls longer than half a second, the worst {:.1} s.",
        report.faults_injected,
        report.seconds,
        report.calls,
        report.leaders,
        report.unavailable_seconds,
        report.worst_stall_seconds
    ));
    let mut svg = String::new();
    timeline(&mut svg, report).expect("writing to a String cannot fail");
    page.figure(&svg);
    page.findings(&report.findings);
    tables(&mut page, report);
    let settings = serde_json::to_string_pretty(&report.settings).unwrap_or_default();
    page.listing("Settings", &settings);
    page.finish()
}

fn tables(page: &mut Page, report: &Report) {
    let faults = report.faults_by_kind.iter().map(|(kind, sum)| {
        let (all, worst) = (sum.unavailable_seconds, sum.worst_stall_seconds);
        vec![
            kind.clone(),
            sum.times.to_string(),
            format!("{all:.1}"),
            format!("{worst:.1}"),
        ]
    });
    let missing = report
        .missing
        .iter()
        .map(|it| vec![format!("without {it}")]);
    let titles = ["fault", "times", "unavailable s", "worst stall s"];
    page.table("Faults", &titles, &Vec::from_iter(faults.chain(missing)));

    let row = |name: &str, counts: [String; 4]| {
        let latencies = report.latencies_ms.get(name).into_iter();
        let latencies = latencies.flat_map(|it| [it.p50, it.p99, it.max]);
        let cells = [name.to_owned()].into_iter().chain(counts);
        Vec::from_iter(cells.chain(latencies.map(|ms| format!("{ms:.1}"))))
    };
    let calls = report.calls_by_kind.iter().map(|(name, it)| {
        row(
            name,
            [it.made, it.ok, it.refused, it.unknown].map(|it| it.to_string()),
        )
    });
    let calls = calls.chain([row("launch due to RUNNING", Default::default())]);
    let titles = [
        "call", "made", "ok", "refused", "unknown", "p50 ms", "p99 ms", "max ms",
    ];
    page.table("Calls", &titles, &Vec::from_iter(calls));

    let counts = report.counts.iter().chain(&report.processes);
    let counts = counts.map(|(what, count)| vec![what.clone(), count.to_string()]);
    page.table("Counts", &["event", "times"], &Vec::from_iter(counts));
}

fn timeline(page: &mut String, report: &Report) -> std::fmt::Result {
    let kinds: BTreeSet<&str> = report.faults.iter().map(|f| f.kind.as_str()).collect();
    let kinds: Vec<&str> = kinds.into_iter().collect();
    let step = if report.timeline.len() > 1000 { 1 } else { 3 };
    let lanes = kinds.len() * LANE;
    let width = LEFT + report.timeline.len() * step + 20;
    let height = lanes + 2 * CHART + 70;
    writeln!(page, "<svg width={width} height={height}>")?;
    for (row, kind) in kinds.iter().enumerate() {
        let colour = COLOURS[row % COLOURS.len()];
        let y = row * LANE;
        writeln!(page, "<text x=4 y={} fill='{colour}'>{kind}</text>", y + 11)?;
        for fault in report.faults.iter().filter(|f| f.kind == *kind) {
            let x = LEFT as f64 + (offset(report, fault.begin)) * step as f64;
            let w =
                ((offset(report, fault.end) - offset(report, fault.begin)) * step as f64).max(2.0);
            writeln!(
                page,
                "<rect x={x:.1} y={} width={w:.1} height={} fill='{colour}'>\
                 <title>{}</title></rect>",
                y + 2,
                LANE - 3,
                escape(&fault.detail)
            )?;
        }
    }
    throughput(page, report, lanes + 10, step)?;
    latency(page, report, lanes + CHART + 30, step)?;
    for minute in 0..=report.timeline.len() / 60 {
        let x = LEFT + minute * 60 * step;
        writeln!(
            page,
            "<text x={x} y={} fill='#888'>{minute} min</text>",
            height - 6
        )?;
        writeln!(page, "<path d='M{x} 0V{}' stroke='#0002'/>", height - 18)?;
    }
    writeln!(page, "</svg>")
}

/// Returns the seconds since the first line of the history.
fn offset(report: &Report, at: u64) -> f64 {
    crate::clock::seconds(at.saturating_sub(report.zero))
}

fn throughput(page: &mut String, report: &Report, top: usize, step: usize) -> std::fmt::Result {
    let most = report.timeline.iter().map(|s| s.acknowledged).max();
    let most = most.unwrap_or(1).max(1) as f64;
    writeln!(page, "<text x=4 y={}>acknowledged/s</text>", top + 12)?;
    writeln!(
        page,
        "<text x=4 y={} fill='#888'>up to {most}</text>",
        top + 26
    )?;
    for (place, second) in report.timeline.iter().enumerate() {
        let x = LEFT + place * step;
        let h = second.acknowledged as f64 / most * CHART as f64;
        let y = (top + CHART) as f64 - h;
        writeln!(
            page,
            "<rect x={x} y={y:.1} width={step} height={h:.1} fill='#2980b9'/>"
        )?;
        if second.unknown > 0 {
            let y = top + CHART;
            writeln!(
                page,
                "<rect x={x} y={y} width={step} height=4 fill='#c0392b'/>"
            )?;
        }
    }
    Ok(())
}

fn latency(page: &mut String, report: &Report, top: usize, step: usize) -> std::fmt::Result {
    writeln!(page, "<text x=4 y={}>slowest, ms (log)</text>", top + 12)?;
    for decade in 0..=5 {
        let y = (top + CHART) as f64 - f64::from(decade) / DECADES * CHART as f64;
        let label = 10u32.pow(decade);
        writeln!(
            page,
            "<text x={} y={y:.0} fill='#888'>{label}</text>",
            LEFT - 40
        )?;
        let right = LEFT + report.timeline.len() * step;
        writeln!(page, "<path d='M{LEFT} {y:.0}H{right}' stroke='#0001'/>")?;
    }
    for (place, second) in report.timeline.iter().enumerate() {
        if second.slowest_ms > 0.0 {
            let x = LEFT + place * step;
            let share = (second.slowest_ms.max(1.0).log10() / DECADES).min(1.0);
            let y = (top + CHART) as f64 - share * CHART as f64;
            writeln!(page, "<circle cx={x} cy={y:.1} r=1.5 fill='#d35400'/>")?;
        }
    }
    Ok(())
}
