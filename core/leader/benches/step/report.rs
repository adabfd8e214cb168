//! Formats the results and writes them into the documentation.

use std::fmt::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::chart;
use crate::measure::{Comparison, FRAMEWORKS, Point};
use crate::shapes::Shape;

const COMPARED: &str = "\
| Mesos' own benchmarks | Mesos | allocator alone | ratio | whole leader | ratio |
|---|---|---|---|---|---|
";

const BEGIN: &str = "<!-- figures -->\n";
const END: &str = "<!-- end of figures -->\n";

pub struct Report {
    pub comparisons: Vec<Comparison>,
    pub points: Vec<Point>,
    begun: Instant,
    /// The machine's load from other processes.
    load: String,
}

impl Report {
    pub fn begin() -> Self {
        let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        Self {
            comparisons: Vec::new(),
            points: Vec::new(),
            begun: Instant::now(),
            load: load.split(' ').next().unwrap_or_default().to_owned(),
        }
    }

    fn summary(&self) -> String {
        let mut text = format!(
            "Medians of processor time, taken in {} s on a machine with {} processors; its load \
             was {} before.\n\n",
            self.begun.elapsed().as_secs(),
            std::thread::available_parallelism().map_or(1, usize::from),
            self.load,
        );
        if !self.comparisons.is_empty() {
            text += COMPARED;
        }
        for one in &self.comparisons {
            let _ = writeln!(text, "{}", comparison(one));
        }
        text
    }

    /// Returns the summary, followed by every figure.
    pub fn markdown(&self) -> String {
        let mut text = self.summary();
        self.table(&mut text, "Cycle from idle", |point| Some(point.cycle));
        self.table(&mut text, "One-agent event", |point| point.event);
        self.table(&mut text, "Storm of declined offers", |point| {
            Some(point.storm)
        });
        self.table(&mut text, "Interval with nothing free", |point| {
            Some(point.nothing)
        });
        text
    }

    fn table(&self, text: &mut String, title: &str, figure: fn(&Point) -> Option<Duration>) {
        let _ = write!(text, "\n| {title}, agents | frameworks: ");
        for frameworks in FRAMEWORKS {
            let _ = write!(text, "{} | ", number(frameworks));
        }
        let _ = writeln!(text, "\n|---|{}", "---|".repeat(FRAMEWORKS.len()));
        for shape in Shape::ALL {
            let of_shape: Vec<_> = self.points.iter().filter(|p| p.shape == shape).collect();
            for row in of_shape.chunk_by(|a, b| a.agents == b.agents) {
                let _ = write!(text, "| {}, {} |", shape.name(), number(row[0].agents));
                for point in row {
                    let time = figure(point).map_or("–".to_owned(), time);
                    let _ = write!(text, " {time} |");
                }
                text.push('\n');
            }
        }
    }

    /// Replaces the figures in `performance.md`, and its plot. `directory` is `docs/`.
    pub fn write(&self, directory: &Path) -> std::io::Result<()> {
        let page = directory.join("reference/performance.md");
        let text = std::fs::read_to_string(&page)?;
        let missing = || std::io::Error::other("no place for figures in performance.md");
        let (before, rest) = text.split_once(BEGIN).ok_or_else(missing)?;
        let (_, after) = rest.split_once(END).ok_or_else(missing)?;
        let figures = self.summary();
        std::fs::write(page, format!("{before}{BEGIN}\n{figures}\n{END}{after}"))?;
        let plot = directory.join("images/allocation.svg");
        std::fs::write(plot, chart::svg(&self.points))
    }
}

pub fn comparison(one: &Comparison) -> String {
    let ratio = |own: Duration| one.mesos_ms / 1e3 / own.as_secs_f64().max(1e-9);
    let mut text = format!(
        "| {} | {} | {} | {:.0} |",
        one.name,
        time(Duration::from_secs_f64(one.mesos_ms / 1e3)),
        time(one.allocator),
        ratio(one.allocator),
    );
    let _ = write!(text, " {} | {:.0} |", time(one.leader), ratio(one.leader));
    text
}

pub fn point(point: &Point) -> String {
    format!(
        "{}, {} agents, {} frameworks: cycle {}, event {}, storm {}, nothing free {}",
        point.shape.name(),
        number(point.agents),
        number(point.frameworks),
        time(point.cycle),
        point.event.map_or("–".to_owned(), time),
        time(point.storm),
        time(point.nothing),
    )
}

fn number(number: usize) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{thousands},{:03}", number % 1_000),
    }
}

/// Formats a time with two or three significant digits.
pub fn time(time: Duration) -> String {
    let micros = time.as_secs_f64() * 1e6;
    let (amount, unit) = match micros {
        ..1e3 => (micros, "µs"),
        ..1e6 => (micros / 1e3, "ms"),
        _ => (micros / 1e6, "s"),
    };
    let digits = usize::from(amount < 10.0);
    format!("{amount:.digits$} {unit}")
}
