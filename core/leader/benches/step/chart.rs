//! Plots how times scale with agents and frameworks, as an SVG with logarithmic axes.

use std::fmt::Write;
use std::time::Duration;

use crate::measure::{FRAMEWORKS, Point};
use crate::report::time;
use crate::shapes::Shape;

const WIDTH: f64 = 960.0;
/// The width in pixels of a factor of ten. The next constant is its height.
const ACROSS: f64 = 122.0;
const UP: f64 = 62.0;
const PANEL: f64 = 470.0;
const LEFT: f64 = 70.0;
const TOP: f64 = 96.0;
const BETWEEN: f64 = 76.0;
const COLOURS: [&str; 5] = ["#1b6ca8", "#2a9d3f", "#c4372b", "#8e44ad", "#d08700"];

/// The number of frameworks in the panels that vary the number of agents.
const USUAL: usize = FRAMEWORKS[2];

/// One panel: a line for each shape.
struct Panel<'a> {
    title: String,
    points: Vec<&'a Point>,
    size: fn(&Point) -> usize,
    figure: fn(&Point) -> Option<Duration>,
}

/// The position of a panel and the ranges of its axes.
struct Frame {
    left: f64,
    bottom: f64,
    /// The ranges of the size and time axes, in powers of ten.
    from: (f64, f64),
    decades: (f64, f64),
}

impl Frame {
    fn place(&self, size: f64, micros: f64) -> (f64, f64) {
        (
            self.left + (size.log10() - self.from.0) * ACROSS,
            self.bottom - (micros.log10() - self.from.1) * UP,
        )
    }
}

pub fn svg(points: &[Point]) -> String {
    let largest = points.iter().map(|point| point.agents).max().unwrap_or(0);
    let by_agents: Vec<&Point> = points.iter().filter(|p| p.frameworks == USUAL).collect();
    let by_frameworks: Vec<&Point> = points.iter().filter(|p| p.agents == largest).collect();
    let cycle: fn(&Point) -> Option<Duration> = |point| Some(point.cycle);
    let event: fn(&Point) -> Option<Duration> = |point| point.event;
    let mut rows = Vec::new();
    for (what, figure) in [("Cycle from idle", cycle), ("One-agent event", event)] {
        rows.push([
            Panel {
                title: format!("{what}, by agents ({USUAL} frameworks)"),
                points: by_agents.clone(),
                size: |point| point.agents,
                figure,
            },
            Panel {
                title: format!("{what}, by frameworks ({largest} agents)"),
                points: by_frameworks.clone(),
                size: |point| point.frameworks,
                figure,
            },
        ]);
    }
    let (mut body, mut top) = (String::new(), TOP);
    for row in &rows {
        let (low, high) = range(row.iter().flat_map(Panel::times));
        let bottom = top + (high - low) * UP;
        for (place, panel) in row.iter().enumerate() {
            let sizes = panel.points.iter().map(|point| (panel.size)(point) as f64);
            let (first, last) = range(sizes);
            let frame = Frame {
                left: LEFT + place as f64 * PANEL,
                bottom,
                from: (first, low),
                decades: (last - first, high - low),
            };
            panel.draw(&mut body, &frame);
        }
        top = bottom + BETWEEN;
    }
    document(&body, top - BETWEEN + 40.0)
}

fn document(body: &str, height: f64) -> String {
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height:.0}\" \
         font-family=\"sans-serif\" font-size=\"13\" fill=\"#222\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n\
         <text x=\"16\" y=\"26\" font-size=\"17\">Time of the leader's allocator</text>\n"
    );
    for (place, (shape, colour)) in Shape::ALL.iter().zip(COLOURS).enumerate() {
        let left = 16.0 + place as f64 * 130.0;
        line(&mut out, (left, 46.0), (left + 18.0, 46.0), colour);
        text(&mut out, (left + 24.0, 50.0), "start", shape.name());
    }
    line(
        &mut out,
        (700.0, 46.0),
        (718.0, 46.0),
        "#999\" stroke-dasharray=\"3 4",
    );
    text(&mut out, (724.0, 50.0), "start", "proportional to the size");
    out + body + "</svg>\n"
}

/// Returns the powers of ten that bracket the values.
fn range(values: impl Iterator<Item = f64>) -> (f64, f64) {
    let (low, high) = values.fold((f64::MAX, 1.0_f64), |(low, high), value| {
        (low.min(value), high.max(value))
    });
    let (low, high) = (low.min(high).log10().floor(), high.log10().ceil());
    (low, high.max(low + 1.0))
}

impl Panel<'_> {
    fn times(&self) -> impl Iterator<Item = f64> {
        let figures = self.points.iter().filter_map(|point| (self.figure)(point));
        figures.map(|time| time.as_secs_f64() * 1e6)
    }

    fn draw(&self, out: &mut String, frame: &Frame) {
        let (right, upper) = (
            frame.left + frame.decades.0 * ACROSS,
            frame.bottom - frame.decades.1 * UP,
        );
        text(out, (frame.left, upper - 12.0), "start", &self.title);
        for decade in 0..=frame.decades.1 as i32 {
            let micros = 10_f64.powf(frame.from.1 + f64::from(decade));
            let (_, y) = frame.place(1.0, micros);
            line(out, (frame.left, y), (right, y), "#ddd");
            let label = time(Duration::from_secs_f64(micros / 1e6));
            text(
                out,
                (frame.left - 8.0, y + 4.0),
                "end",
                &label.replace(".0", ""),
            );
        }
        for decade in 0..=frame.decades.0 as i32 {
            let size = 10_f64.powf(frame.from.0 + f64::from(decade));
            let (x, _) = frame.place(size, 1.0);
            line(out, (x, upper), (x, frame.bottom), "#ddd");
            text(
                out,
                (x, frame.bottom + 20.0),
                "middle",
                &format!("{size:.0}"),
            );
        }
        self.draw_linear(out, frame);
        for (shape, colour) in Shape::ALL.iter().zip(COLOURS) {
            let mut path = Vec::new();
            for point in self.points.iter().filter(|point| point.shape == *shape) {
                let Some(time) = (self.figure)(point) else {
                    continue;
                };
                let (x, y) = frame.place((self.size)(point) as f64, time.as_secs_f64() * 1e6);
                path.push(format!("{x:.1},{y:.1}"));
                let _ = writeln!(
                    out,
                    "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\" fill=\"{colour}\"/>"
                );
            }
            let _ = writeln!(
                out,
                "<polyline fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.6\" points=\"{}\"/>",
                path.join(" ")
            );
        }
    }

    /// Draws a reference line for linear growth from the first point.
    fn draw_linear(&self, out: &mut String, frame: &Frame) {
        let first = self.points.iter().min_by_key(|point| (self.size)(point));
        let Some((size, time)) = first.and_then(|p| Some(((self.size)(p), (self.figure)(p)?)))
        else {
            return;
        };
        let (size, micros) = (size as f64, time.as_secs_f64() * 1e6);
        let highest = 10_f64.powf(frame.from.1 + frame.decades.1);
        let widest = 10_f64.powf(frame.from.0 + frame.decades.0);
        let factor = (highest / micros).min(widest / size);
        let (from, to) = (
            frame.place(size, micros),
            frame.place(size * factor, micros * factor),
        );
        line(out, from, to, "#999\" stroke-dasharray=\"3 4");
    }
}

fn text(out: &mut String, (x, y): (f64, f64), anchor: &str, words: &str) {
    let _ = writeln!(
        out,
        "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{words}</text>"
    );
}

fn line(out: &mut String, (x1, y1): (f64, f64), (x2, y2): (f64, f64), colour: &str) {
    let _ = writeln!(
        out,
        "<line x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\" stroke=\"{colour}\"/>"
    );
}
