//! The results of measurements, as table rows.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::output;
use crate::report::quantile;

/// One measured number.
#[derive(Debug, Clone, Serialize)]
pub struct Figure {
    pub what: String,
    pub value: f64,
    pub unit: &'static str,
}

/// The rows of one or several measurements.
#[derive(Debug, Clone, Default)]
pub struct Figures(pub(crate) Vec<Figure>);

impl Figures {
    /// Adds a row.
    pub fn push(&mut self, what: impl Into<String>, value: f64, unit: &'static str) {
        self.0.push(Figure {
            what: what.into(),
            value,
            unit,
        });
    }

    /// Adds p50, p99 and the maximum of some times.
    pub fn push_times(&mut self, what: &str, times: &Times) {
        for (name, value) in [
            ("p50", times.at(50)),
            ("p99", times.at(99)),
            ("max", times.at(100)),
        ] {
            self.push(format!("{what}, {name}"), value, "ms");
        }
    }

    /// Adds the rows of another measurement.
    pub fn append(&mut self, mut other: Figures) {
        self.0.append(&mut other.0);
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&output::figures(&self.0))
    }
}

/// A distribution of times, in milliseconds.
#[derive(Debug, Default)]
pub struct Times(Vec<f64>);

impl Times {
    /// Records one time.
    pub fn record(&mut self, time: Duration) {
        self.0.push(time.as_secs_f64() * 1e3);
    }

    /// Returns a percentile in milliseconds.
    pub fn at(&self, percent: usize) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        quantile(&sorted, percent)
    }
}
