//! Machine statistics from /proc, under the names that libprocess uses (Mesos:
//! 3rdparty/libprocess/src/metrics/system.cpp). Values that cannot be read are omitted.

use procfs::{Current, LoadAverage, Meminfo};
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

/// Returns the document of `/system/stats.json`.
pub fn stats() -> Value {
    let figures = NAMES.into_iter().zip(figures());
    let fields = figures.filter_map(|((_, name), figure)| Some((name.to_owned(), figure?.into())));
    Value::Object(fields.collect::<Map<_, _>>())
}

fn figures() -> [Option<f64>; 6] {
    let load = LoadAverage::current().ok();
    let memory = Meminfo::current().ok();
    let cpus = std::thread::available_parallelism();
    [
        load.as_ref().map(|load| to_hundredths(load.one)),
        load.as_ref().map(|load| to_hundredths(load.five)),
        load.as_ref().map(|load| to_hundredths(load.fifteen)),
        cpus.ok().map(|count| count.get() as f64),
        memory.as_ref().map(|memory| memory.mem_total as f64),
        memory.as_ref().map(|memory| memory.mem_free as f64),
    ]
}

/// Rounds to the two decimals that the kernel reports. Otherwise 0.1 would become 0.10000000149.
fn to_hundredths(load: f32) -> f64 {
    (f64::from(load) * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_averages_keep_two_decimals() {
        assert_eq!(to_hundredths(0.1).to_string(), "0.1");
        assert_eq!(to_hundredths(123.57).to_string(), "123.57");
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
