//! Plots the distribution of each phase's times, and the times for each fault in sequence.

use std::fmt::Write;

use crate::Fault;
use crate::report::{PHASES, Report, quantile};

const WIDTH: f64 = 960.0;
const LEFT: f64 = 190.0;
const RIGHT: f64 = 30.0;
const ROW: f64 = 34.0;
const TOP: f64 = 74.0;
/// The gap between the upper and the lower plot.
const GAP: f64 = 92.0;
const SERIES: f64 = 280.0;
const COLOURS: [&str; PHASES.len()] = [
    "#1b6ca8", "#2a9d3f", "#c4372b", "#8e44ad", "#d08700", "#444444", "#0f8b8d",
];
/// Candidates for the distance between lines of the grid, in milliseconds.
const STEPS: [f64; 12] = [
    10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1e3, 2e3, 5e3, 1e4, 2e4, 5e4,
];
const LINES_MAX: f64 = 8.0;

struct Scale {
    max: f64,
    step: f64,
}

impl Scale {
    fn of(report: &Report) -> Self {
        let max = report.phases.iter().map(|p| p.max_ms).fold(10.0, f64::max);
        let fits = |step: &&f64| max / **step <= LINES_MAX;
        let step = STEPS.iter().find(fits).copied().unwrap_or(1e5);
        Self {
            max: (max / step).ceil() * step,
            step,
        }
    }

    fn lines(&self) -> impl Iterator<Item = f64> + '_ {
        let count = (self.max / self.step).round() as u32;
        (0..=count).map(|i| f64::from(i) * self.step)
    }
}

/// Renders the report as an SVG document.
pub fn svg(report: &Report) -> String {
    let scale = Scale::of(report);
    let rows = ROW * PHASES.len() as f64;
    let height = TOP + rows + GAP + SERIES + 84.0;
    let mut out = String::new();
    push(
        &mut out,
        format_args!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
             font-family=\"sans-serif\" font-size=\"13\" fill=\"#222\">\n\
             <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>"
        ),
    );
    head(&mut out, report);
    spread(&mut out, report, &scale);
    series(&mut out, report, &scale, TOP + rows + GAP);
    out.push_str("</svg>\n");
    out
}

pub(crate) fn push(out: &mut String, line: std::fmt::Arguments<'_>) {
    writeln!(out, "{line}").expect("writing to a string cannot fail");
}

pub(crate) fn text(out: &mut String, x: f64, y: f64, anchor: &str, words: &str) {
    push(
        out,
        format_args!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{words}</text>"),
    );
}

pub(crate) fn line(out: &mut String, from: (f64, f64), to: (f64, f64), style: &str) {
    let ((x1, y1), (x2, y2)) = (from, to);
    push(
        out,
        format_args!("<line x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\" {style}/>"),
    );
}

fn head(out: &mut String, report: &Report) {
    let (options, counts) = (&report.options, &report.counts);
    push(
        out,
        format_args!(
            "<text x=\"16\" y=\"26\" font-size=\"17\">Failover: {} masters, {} agents, {} tasks, \
             {} frameworks behind gateways, {} faults, {} CPUs</text>",
            options.masters,
            options.agents,
            options.tasks,
            options.frameworks,
            report.rounds.len(),
            report.machine_cpus
        ),
    );
    let words = format!(
        "tasks lost {}, doubled {}; streams broken {}; calls failed {}. Times from the fault; \
         a dot per fault, bars: p50 and p99.",
        counts.lost, counts.doubled, counts.streams_broken, counts.calls_failed
    );
    text(out, 16.0, 48.0, "start", &words);
}

/// Draws one row per phase, with a dot for each round and bars for the median and p99.
fn spread(out: &mut String, report: &Report, scale: &Scale) {
    let bottom = TOP + ROW * PHASES.len() as f64;
    let x = |ms: f64| LEFT + ms / scale.max * (WIDTH - LEFT - RIGHT);
    for ms in scale.lines() {
        line(out, (x(ms), TOP), (x(ms), bottom), "stroke=\"#ddd\"");
        text(out, x(ms), bottom + 18.0, "middle", &format!("{ms} ms"));
    }
    for (row, ((name, get), colour)) in PHASES.iter().zip(COLOURS).enumerate() {
        let middle = TOP + ROW * (row as f64 + 0.5);
        text(out, LEFT - 12.0, middle + 4.0, "end", name);
        let mut times = Vec::new();
        for (index, round) in report.rounds.iter().enumerate() {
            let Some(ms) = get(&round.times) else {
                continue;
            };
            times.push(ms);
            // Offset the dots slightly, so that equal times do not hide each other.
            let y = middle + (index % 5) as f64 * 3.0 - 6.0;
            push(
                out,
                format_args!(
                    "<circle cx=\"{:.1}\" cy=\"{y:.1}\" r=\"2.6\" fill=\"{colour}\" \
                     fill-opacity=\"0.5\"/>",
                    x(ms)
                ),
            );
        }
        times.sort_by(f64::total_cmp);
        for percent in [50, 99] {
            let at = x(quantile(&times, percent));
            let style = "stroke=\"#000\" stroke-width=\"1.6\"";
            line(out, (at, middle - 13.0), (at, middle + 13.0), style);
        }
    }
}

/// Draws one line per phase across the rounds, and marks each round's fault below it.
fn series(out: &mut String, report: &Report, scale: &Scale, top: f64) {
    let bottom = top + SERIES;
    let last = report.rounds.len().max(2) - 1;
    let x = |index: usize| 70.0 + index as f64 / last as f64 * (WIDTH - 70.0 - RIGHT);
    let y = |ms: f64| bottom - ms / scale.max * SERIES;
    for ms in scale.lines() {
        line(
            out,
            (70.0, y(ms)),
            (WIDTH - RIGHT, y(ms)),
            "stroke=\"#ddd\"",
        );
        text(out, 62.0, y(ms) + 4.0, "end", &format!("{ms}"));
    }
    text(out, 16.0, top - 14.0, "start", "ms, from fault to fault");
    for (place, ((name, get), colour)) in PHASES.iter().zip(COLOURS).enumerate() {
        let seen = report.rounds.iter().enumerate();
        let points = seen.filter_map(|(i, round)| Some((i, get(&round.times)?)));
        let points: Vec<String> = points
            .map(|(i, ms)| format!("{:.1},{:.1}", x(i), y(ms)))
            .collect();
        push(
            out,
            format_args!(
                "<polyline fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.4\" points=\"{}\"/>",
                points.join(" ")
            ),
        );
        let left = 16.0 + place as f64 * 157.0;
        let style = format!("stroke=\"{colour}\" stroke-width=\"3\"");
        let low = bottom + 58.0;
        line(out, (left, low), (left + 16.0, low), &style);
        text(out, left + 20.0, low + 4.0, "start", name);
    }
    marks_of_faults(out, report, x, bottom);
}

fn marks_of_faults(out: &mut String, report: &Report, x: impl Fn(usize) -> f64, bottom: f64) {
    let (mut reported, every) = (Vec::new(), report.rounds.len().div_ceil(50));
    for (index, round) in report.rounds.iter().enumerate() {
        let letter = letter(round.fault);
        if !reported.contains(&round.fault) {
            reported.push(round.fault);
        }
        if index % every == 0 {
            text(out, x(index), bottom + 18.0, "middle", letter);
        }
    }
    let words: Vec<String> = reported
        .into_iter()
        .map(|fault| format!("{}: {}", letter(fault), fault.name()))
        .collect();
    text(out, 70.0, bottom + 36.0, "start", &words.join(", "));
}

fn letter(fault: Fault) -> &'static str {
    match fault {
        Fault::Kill => "k",
        Fault::Pause => "p",
        Fault::Isolate => "i",
        Fault::Stop => "s",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Options;
    use crate::report::{Counts, Round};
    use crate::start::Start;
    use crate::watch::Marks;

    #[test]
    fn plot_has_a_dot_and_a_point_for_each_measured_time() {
        let mark = |ms| Some(Duration::from_millis(ms));
        let marks = Marks {
            leader: mark(300),
            offer: mark(320),
            ..Marks::default()
        };
        let steps = crate::steps::Steps::default();
        let round = |number, fault| Round::new(number, fault, Duration::ZERO, &marks, steps, true);
        let rounds = vec![round(1, Fault::Kill), round(2, Fault::Pause)];
        let options = Options::new("caprock".into());
        let took = Duration::from_secs(1);
        let report = Report::new(
            options,
            Start::default(),
            rounds,
            Counts::default(),
            Vec::new(),
            took,
        );
        let svg = svg(&report);
        assert_eq!(svg.matches("<circle").count(), 4);
        assert_eq!(svg.matches("<polyline").count(), PHASES.len());
        assert!(svg.contains("k: kill, p: pause"), "{svg}");
        // The largest time is 320 ms, and the grid ends at the next line above it.
        assert!(
            svg.contains(">350 ms<") && !svg.contains(">400 ms<"),
            "{svg}"
        );
    }
}
