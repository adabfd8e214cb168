//! Machine statistics from /proc, under the names that libprocess uses (Mesos:
//! 3rdparty/libprocess/src/metrics/system.cpp). Values that cannot be read are omitted.

use std::fs;

use serde_json::{Map, Value};

use crate::metrics::Values;

/// The name of each statistic as a metric and in `/system/stats.json`.
const NAMES: [(&str, &str); 6] = [
    ("system/load_1min", "avg_load_1min"),
    ("system/load_5min", "avg_load_5min"),
    ("system/load_15min", "avg_load_15min"),
    ("system/cpus_total", "cpus_total"),
    ("system/mem_total_bytes", "mem_total_bytes"),
    ("system/mem_free_bytes", "mem_free_bytes"),
];

/// Adds the statistics to the metrics.
pub fn gauges(values: &mut Values) {
    for ((name, _), figure) in NAMES.into_iter().zip(figures()) {
        if let Some(figure) = figure {
            values.set(name, figure);
        }
    }
}

/// The document of `/system/stats.json`.
pub fn stats() -> Value {
    let figures = NAMES.into_iter().zip(figures());
    let fields = figures.filter_map(|((_, name), figure)| Some((name.to_owned(), figure?.into())));
    Value::Object(fields.collect::<Map<_, _>>())
}

fn figures() -> [Option<f64>; 6] {
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let mut load = load.split_whitespace().map(|word| word.parse().ok());
    let mut average = || load.next().flatten();
    let cpus = std::thread::available_parallelism();
    [
        average(),
        average(),
        average(),
        cpus.ok().map(|count| count.get() as f64),
        bytes_of(&memory, "MemTotal"),
        bytes_of(&memory, "MemFree"),
    ]
}

fn bytes_of(memory: &str, name: &str) -> Option<f64> {
    let line = |line: &&str| line.strip_prefix(name).is_some_and(|l| l.starts_with(':'));
    let line = memory.lines().find(line)?;
    let kilobytes: f64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kilobytes * 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meminfo_is_in_kilobytes() {
        let memory = "MemTotal:       2048 kB\nMemFree:  1 kB\nMemAvailable: 9 kB\n";
        assert_eq!(bytes_of(memory, "MemTotal"), Some(2_097_152.0));
        assert_eq!(bytes_of(memory, "MemFree"), Some(1_024.0));
        assert_eq!(bytes_of(memory, "Mem"), None);
    }

    #[test]
    fn gauges_report_memory_and_cpus() {
        let mut values = Values::default();
        gauges(&mut values);
        assert_eq!(values.named.len(), NAMES.len());
        let total = values.named["system/mem_total_bytes"];
        assert!(total > values.named["system/mem_free_bytes"]);
        assert_eq!(stats()["mem_total_bytes"], total);
        assert!(values.named["system/cpus_total"] >= 1.0);
    }
}
