//! Disables openraft's histograms by replacing the crate that implements them.
//!
//! openraft always fills its histograms, but exposes them only with the `runtime-stats` feature,
//! which Caprock does not use. For the first histogram, base2histogram (up to 0.2.4) builds 26 MB
//! of tables, three quarters of an idle master's allocations. Remove this crate when either
//! changes.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that records nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Drops the value.
    pub fn record(&mut self, _value: u64) {}

    /// Drops the values.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns the statistics of an empty histogram.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Percentile statistics, which are always zero.
#[derive(Debug, Clone, Copy, Default)]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}

/// A chart that renders nothing.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates an empty chart.
    pub fn new() -> Self {
        Self
    }

    /// Drops the histogram.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
