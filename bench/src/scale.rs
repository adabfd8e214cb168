//! Repeats the benchmark for several cluster sizes, to show how each figure scales with the number
//! of agents.

use anyhow::{Context, Result};
use serde::Serialize;

use crate::plot::{line, push, text};
use crate::report::Report;
use crate::{Options, run};

/// The results for one cluster size.
#[derive(Debug, Clone, Serialize)]
pub struct Size {
    pub agents: usize,
    pub tasks: usize,
    pub kills: usize,
    /// The figures in the order of [`FIGURES`], with `None` for any that timed out or needs a kill.
    pub figures: [Option<f64>; FIGURES.len()],
    /// Whether no task was lost or started twice, no stream broke, and every round was complete.
    pub clean: bool,
    /// Whether the masters and gateways ran the binary to compare with.
    pub baseline: bool,
}

/// Names and units of what is measured.
pub const FIGURES: [(&str, &str); 13] = [
    ("all agents attached first", "s"),
    ("memory of the leader", "MB"),
    ("memory of a follower", "MB"),
    ("CPU of the idle masters", "%"),
    ("fault to new leader, p50", "ms"),
    ("fault to first offer, p50", "ms"),
    ("fault to first launch, p50", "ms"),
    ("fault to all agents attached, p50", "ms"),
    ("failed while filling", "calls"),
    ("broken while filling", "sessions"),
    ("write, p99", "ms"),
    ("write during a snapshot, p99", "ms"),
    ("fault to all agents offered, p50", "ms"),
];
/// The failover phases to show, as indexes into [`PHASES`].
const SHOWN: [usize; 5] = [0, 1, 2, 5, 6];

/// The number of tasks for which the timeout is extended by its original length.
const TASKS_PER_TIMEOUT: f64 = 250_000.0;

/// Runs the benchmark with this many agents.
///
/// # Errors
/// Returns the errors of [`run`].
pub async fn measure(options: Options, agents: usize, tasks_per_agent: usize) -> Result<Size> {
    let tasks = (agents * tasks_per_agent).max(options.frameworks);
    (options.progress)(&format!("{agents} agents, {tasks} tasks"));
    let options = Options {
        agents,
        tasks,
        // A restarted master first restores its snapshot.
        timeout: options
            .timeout
            .mul_f64(1.0 + tasks as f64 / TASKS_PER_TIMEOUT),
        ..options
    };
    let report = run(options).await;
    let report = report.with_context(|| format!("with {agents} agents"))?;
    Ok(Size::of(&report))
}

impl Size {
    fn of(report: &Report) -> Self {
        let start = &report.start;
        let [leader, offer, launch, attached, offered] = SHOWN.map(|place| {
            let phase = &report.phases[place];
            (phase.rounds > 0).then_some(phase.p50_ms)
        });
        let figures = [
            Some(start.attach_seconds),
            Some(start.leader_mb),
            Some(start.follower_mb),
            Some(start.cpu_percent),
            leader,
            offer,
            launch,
            attached,
            Some(start.calls_failed as f64),
            Some(start.reconnects as f64),
            start.write_p99_ms.map(|[outside, _]| outside),
            start.write_p99_ms.map(|[_, during]| during),
            offered,
        ];
        Self {
            agents: report.options.agents,
            tasks: report.options.tasks,
            kills: report.options.kills,
            figures,
            clean: report.is_clean(),
            baseline: false,
        }
    }
}

const PANEL: (f64, f64) = (460.0, 170.0);
const MARGIN: (f64, f64) = (70.0, 42.0);

/// Plots each figure against the number of agents. Both axes start at zero, so linear growth is a
/// straight line.
pub fn svg(sizes: &[Size]) -> String {
    let rows = FIGURES.len().div_ceil(2) as f64;
    let (width, height) = (2.0 * PANEL.0 + 20.0, rows * PANEL.1 + 50.0);
    let mut out = String::new();
    push(
        &mut out,
        format_args!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
             font-family=\"sans-serif\" font-size=\"13\" fill=\"#222\">\n\
             <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>"
        ),
    );
    text(
        &mut out,
        16.0,
        26.0,
        "start",
        "Figures over the number of agents",
    );
    for (place, (name, unit)) in FIGURES.iter().enumerate() {
        let corner = (
            (place % 2) as f64 * PANEL.0,
            (place / 2) as f64 * PANEL.1 + 36.0,
        );
        let points = sizes
            .iter()
            .filter(|size| !size.baseline)
            .filter_map(|size| Some((size.agents as f64, size.figures[place]?)));
        panel(
            &mut out,
            corner,
            &format!("{name}, {unit}"),
            &points.collect::<Vec<_>>(),
        );
    }
    out.push_str("</svg>\n");
    out
}

fn panel(out: &mut String, corner: (f64, f64), title: &str, points: &[(f64, f64)]) {
    let most = |of: fn(&(f64, f64)) -> f64| points.iter().map(of).fold(f64::MIN_POSITIVE, f64::max);
    let (widest, highest) = (most(|p| p.0), most(|p| p.1));
    let (left, bottom) = (corner.0 + MARGIN.0, corner.1 + PANEL.1 - MARGIN.1);
    let (wide, high) = (PANEL.0 - MARGIN.0 - 30.0, PANEL.1 - MARGIN.1 - 46.0);
    let at = |(x, y): (f64, f64)| (left + x / widest * wide, bottom - y / highest * high);
    text(out, left, corner.1 + 16.0, "start", title);
    let axis = "stroke=\"#999\"";
    line(out, (left, bottom), (left + wide, bottom), axis);
    line(out, (left, bottom), (left, bottom - high), axis);
    // A reference line shows linear growth up to the largest cluster.
    line(
        out,
        (left, bottom),
        at((widest, highest)),
        "stroke=\"#ddd\"",
    );
    let path: Vec<String> = points
        .iter()
        .map(|point| at(*point))
        .map(|(x, y)| format!("{x:.1},{y:.1}"))
        .collect();
    push(
        out,
        format_args!(
            "<polyline fill=\"none\" stroke=\"#1b6ca8\" stroke-width=\"2\" points=\"{}\"/>",
            path.join(" ")
        ),
    );
    for point in points {
        let (x, y) = at(*point);
        push(
            out,
            format_args!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\" fill=\"#1b6ca8\"/>"),
        );
        text(out, x, bottom + 16.0, "middle", &point.0.to_string());
        text(out, x - 6.0, y - 6.0, "end", &round(point.1));
    }
}

/// Rounds a figure to three digits.
pub fn round(value: f64) -> String {
    match value {
        value if value < 10.0 && value.fract() != 0.0 => format!("{value:.1}"),
        value => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::PHASES;

    #[test]
    fn selected_phases_match_their_titles() {
        let named = SHOWN.map(|phase| PHASES[phase].0);
        let expected = [
            "new leader",
            "first offer",
            "first launch RUNNING",
            "all agents attached",
            "all agents offered",
        ];
        assert_eq!(named, expected);
    }

    #[test]
    fn plot_has_a_point_for_each_measured_figure() {
        let size = |agents, value| Size {
            agents,
            tasks: 10 * agents,
            kills: 1,
            figures: [value; FIGURES.len()],
            clean: true,
            baseline: false,
        };
        let svg = svg(&[
            size(1000, Some(4.26)),
            size(5000, Some(20.4)),
            size(9000, None),
        ]);
        assert_eq!(svg.matches("<circle").count(), 2 * FIGURES.len());
        assert_eq!(svg.matches(">4.3<").count(), FIGURES.len());
        assert_eq!(svg.matches(">20<").count(), FIGURES.len());
    }
}
