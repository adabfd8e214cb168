//! A timer metric in the style of libprocess, which reports the last duration and the distribution
//! of recent ones (Mesos: 3rdparty/libprocess/include/process/metrics/timer.hpp).

use std::collections::VecDeque;
use std::time::Duration;

use caprock_process::metrics::Values;
use parking_lot::Mutex;

/// The number of times from which the distribution is computed.
const KEPT: usize = 1_000;

const PERCENTILES: [(&str, f64); 6] = [
    ("p50", 0.5),
    ("p90", 0.9),
    ("p95", 0.95),
    ("p99", 0.99),
    ("p999", 0.999),
    ("p9999", 0.9999),
];

/// The last times, in milliseconds.
#[derive(Debug, Default)]
pub struct Timer(Mutex<VecDeque<f64>>);

impl Timer {
    /// Adds one measured time.
    pub fn record(&self, took: Duration) {
        let mut times = self.0.lock();
        if times.len() == KEPT {
            times.pop_front();
        }
        times.push_back(took.as_secs_f64() * 1_000.0);
    }

    /// Adds `NAME_ms`, `NAME_ms/count` and so on. Nothing is added before the first sample, and the
    /// distribution needs at least two.
    pub fn write(&self, name: &str, values: &mut Values) {
        let times = self.0.lock().clone();
        let Some(last) = times.back() else { return };
        values.set(format!("{name}_ms"), *last);
        if times.len() < 2 {
            return;
        }
        let mut sorted: Vec<f64> = times.into();
        sorted.sort_by(f64::total_cmp);
        let end = sorted.len() - 1;
        values.set(format!("{name}_ms/count"), sorted.len() as f64);
        values.set(format!("{name}_ms/min"), sorted[0]);
        values.set(format!("{name}_ms/max"), sorted[end]);
        for (percentile, share) in PERCENTILES {
            let place = (end as f64 * share).round() as usize;
            values.set(format!("{name}_ms/{percentile}"), sorted[place]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn distribution_needs_two_samples() {
        let timer = Timer::default();
        let written = |timer: &Timer| {
            let mut values = Values::default();
            timer.write("x", &mut values);
            values.named
        };
        assert!(written(&timer).is_empty());
        timer.record(Duration::from_millis(3));
        assert_eq!(written(&timer), BTreeMap::from([("x_ms".to_owned(), 3.0)]));
        for ms in 1..=100 {
            timer.record(Duration::from_millis(ms));
        }
        let values = written(&timer);
        assert_eq!(values["x_ms"], 100.0);
        assert_eq!(values["x_ms/count"], 101.0);
        assert_eq!((values["x_ms/min"], values["x_ms/max"]), (1.0, 100.0));
        assert_eq!(values["x_ms/p50"], 50.0);
        assert_eq!(values.len(), 10);
    }
}
