//! The page: verdict, tables, and a timeline of faults above throughput and latency.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::Report;
use crate::check::Status;

const LANE: usize = 14;
const CHART: usize = 120;
const LEFT: usize = 130;
/// The latency axis spans five decades, from one millisecond to 100 seconds.
const DECADES: f64 = 5.0;
const COLOURS: [&str; 7] = [
    "#c0392b", "#2980b9", "#27ae60", "#8e44ad", "#d35400", "#16a085", "#7f8c8d",
];
const STYLE: &str = "body{font:14px/1.5 system-ui,sans-serif;margin:2em;color:#222}\
table{border-collapse:collapse;margin:1em 0}td,th{padding:.15em .8em;text-align:right;\
border-bottom:1px solid #ddd}td:first-child,th:first-child{text-align:left}\
.clean{color:#27ae60}.broken{color:#c0392b}div.wide{overflow-x:auto;border:1px solid #ddd}\
.unchecked{color:#7f8c8d}svg text{font:11px system-ui,sans-serif}";

/// Renders the whole page, which needs no other file.
pub fn page(report: &Report) -> String {
    let mut page = String::new();
    write_page(&mut page, report).expect("writing to a String cannot fail");
    page
}

fn write_page(page: &mut String, report: &Report) -> std::fmt::Result {
    let verdict = report.verdict;
    writeln!(
        page,
        "<!doctype html><meta charset=utf-8><title>Chaos: {verdict}</title>"
    )?;
    writeln!(page, "<style>{STYLE}</style>")?;
    writeln!(
        page,
        "<h1>Chaos: <span class={verdict}>{verdict}</span></h1>"
    )?;
    if report.promises_unchecked > 0 {
        let (some, all) = (report.promises_unchecked, report.findings.len());
        writeln!(page, "<p>{some} of {all} promises unchecked.</p>")?;
    }
    writeln!(
        page,
        "<p>{} faults in {:.0} s, {} calls, {} leaders. Without any acknowledged write: \
         {:.1} s in stalls longer than half a second, the worst {:.1} s.</p>",
        report.faults_injected,
        report.seconds,
        report.calls,
        report.leaders,
        report.unavailable_seconds,
        report.worst_stall_seconds
    )?;
    timeline(page, report)?;
    findings(page, report)?;
    tables(page, report)?;
    let settings = serde_json::to_string_pretty(&report.settings).unwrap_or_default();
    writeln!(page, "<h2>Settings</h2><pre>{}</pre>", escape(&settings))
}

fn findings(page: &mut String, report: &Report) -> std::fmt::Result {
    writeln!(
        page,
        "<h2>Promises</h2><table><tr><th>promise<th>result<th>checked<th>broken</tr>"
    )?;
    for finding in &report.findings {
        let class = match finding.status {
            Status::Ok => "clean",
            Status::Unchecked => "unchecked",
            Status::Broken => "broken",
        };
        let result = finding.status.label();
        let (promise, checked, count) = (finding.promise, finding.checked, finding.count);
        writeln!(
            page,
            "<tr class={class}><td>{promise}<td>{result}<td>{checked}<td>{count}</tr>"
        )?;
    }
    writeln!(page, "</table>")?;
    for violation in report.findings.iter().flat_map(|f| &f.violations) {
        writeln!(page, "<p class=broken>{}</p>", escape(violation))?;
    }
    Ok(())
}

fn tables(page: &mut String, report: &Report) -> std::fmt::Result {
    writeln!(
        page,
        "<h2>Faults</h2><table><tr><th>fault<th>times<th>unavailable s<th>worst stall s</tr>"
    )?;
    for (kind, sum) in &report.faults_by_kind {
        let (times, all, worst) = (sum.times, sum.unavailable_seconds, sum.worst_stall_seconds);
        writeln!(
            page,
            "<tr><td>{kind}<td>{times}<td>{all:.1}<td>{worst:.1}</tr>"
        )?;
    }
    for missing in &report.missing {
        writeln!(page, "<tr><td>without {}</tr>", escape(missing))?;
    }
    writeln!(
        page,
        "</table><h2>Calls</h2><table><tr><th>call<th>made<th>ok<th>refused<th>unknown\
         <th>p50 ms<th>p99 ms<th>max ms</tr>"
    )?;
    for (name, calls) in &report.calls_by_kind {
        let (made, ok) = (calls.made, calls.ok);
        let (refused, unknown) = (calls.refused, calls.unknown);
        write!(
            page,
            "<tr><td>{name}<td>{made}<td>{ok}<td>{refused}<td>{unknown}"
        )?;
        if let Some(l) = report.latencies_ms.get(name) {
            write!(page, "<td>{:.1}<td>{:.1}<td>{:.1}", l.p50, l.p99, l.max)?;
        }
        writeln!(page, "</tr>")?;
    }
    writeln!(page, "</table><h2>Counts</h2><table>")?;
    if let Some(l) = report.latencies_ms.get("launch due to RUNNING") {
        writeln!(
            page,
            "<tr><td>launch due to RUNNING, ms<td>p50 {:.1}<td>p99 {:.1}<td>max {:.1}</tr>",
            l.p50, l.p99, l.max
        )?;
    }
    for (what, count) in report.counts.iter().chain(&report.processes) {
        writeln!(page, "<tr><td>{}<td>{count}</tr>", escape(what))?;
    }
    writeln!(page, "</table>")
}

fn timeline(page: &mut String, report: &Report) -> std::fmt::Result {
    let kinds: BTreeSet<&str> = report.faults.iter().map(|f| f.kind.as_str()).collect();
    let kinds: Vec<&str> = kinds.into_iter().collect();
    let step = if report.timeline.len() > 1000 { 1 } else { 3 };
    let lanes = kinds.len() * LANE;
    let width = LEFT + report.timeline.len() * step + 20;
    let height = lanes + 2 * CHART + 70;
    writeln!(page, "<div class=wide><svg width={width} height={height}>")?;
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
    writeln!(page, "</svg></div>")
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

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
