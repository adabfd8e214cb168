//! Per-container usage metrics for Prometheus.

use caprock_agent_core::gpus;
use caprock_agent_core::view::AgentView;
use caprock_auth::acl::Action::ViewContainers;
use caprock_cgroups::Usage;
use caprock_process::metrics::{Family, Values};

use super::{Context, containers};

/// A metric of containers. It is omitted if the host does not measure it.
type Metric<T = Usage> = (Family, fn(&T) -> Option<f64>);

static COUNTERS: [Metric; 4] = [
    (
        Family {
            name: "container_cpu_seconds",
            help: "CPU time that a container has used",
        },
        |usage| {
            let found = &usage.statistics;
            Some(found.cpus_user_time_secs? + found.cpus_system_time_secs?)
        },
    ),
    (
        Family {
            name: "container_cpu_throttled_seconds",
            help: "Time for which a container was throttled by its CPU limit",
        },
        |usage| usage.statistics.cpus_throttled_time_secs,
    ),
    (
        Family {
            name: "container_cpu_throttled_periods",
            help: "Number of 100 ms periods in which a container was throttled",
        },
        |usage| usage.statistics.cpus_nr_throttled.map(f64::from),
    ),
    (
        Family {
            name: "container_oom_kills",
            help: "Number of processes in a container that were OOM-killed",
        },
        |usage| usage.oom_kills.map(|count| count as f64),
    ),
];

static GAUGES: [Metric; 7] = [
    (
        Family {
            name: "container_cpus_limit",
            help: "CPU limit of a container",
        },
        |usage| usage.statistics.cpus_limit,
    ),
    (
        Family {
            name: "container_memory_bytes",
            help: "Memory usage of a container, including its page cache",
        },
        |usage| usage.statistics.mem_total_bytes.map(|bytes| bytes as f64),
    ),
    (
        Family {
            name: "container_memory_rss_bytes",
            help: "Anonymous memory of a container, excluding its page cache",
        },
        |usage| usage.statistics.mem_rss_bytes.map(|bytes| bytes as f64),
    ),
    (
        Family {
            name: "container_memory_peak_bytes",
            help: "Peak memory usage of a container",
        },
        |usage| usage.memory_peak_bytes.map(|bytes| bytes as f64),
    ),
    (
        Family {
            name: "container_memory_limit_bytes",
            help: "Memory limit above which a container is OOM-killed",
        },
        |usage| usage.statistics.mem_limit_bytes.map(|bytes| bytes as f64),
    ),
    (
        Family {
            name: "container_processes",
            help: "Number of processes in a container",
        },
        |usage| usage.statistics.processes.map(f64::from),
    ),
    (
        Family {
            name: "container_threads",
            help: "Number of threads in a container",
        },
        |usage| usage.statistics.threads.map(f64::from),
    ),
];

static GPU_GAUGES: [Metric<gpus::Usage>; 3] = [
    (
        Family {
            name: "container_gpus_used",
            help: "Utilization of a container's GPUs, each from 0 to 1, added up",
        },
        gpus::Usage::busy,
    ),
    (
        Family {
            name: "container_gpu_memory_bytes",
            help: "Memory in use on a container's GPUs",
        },
        |usage| usage.used_bytes.map(|bytes| bytes as f64),
    ),
    (
        Family {
            name: "container_gpu_memory_limit_bytes",
            help: "Total memory of a container's GPUs",
        },
        |usage| usage.total_bytes.map(|bytes| bytes as f64),
    ),
];

/// Returns the counters and gauges of the running containers that the caller may see.
pub async fn of(context: &Context, view: &AgentView) -> (Values, Values) {
    let (mut counters, mut gauges) = (Values::default(), Values::default());
    // The agent's other metrics matter most while the masters are unreachable.
    let viewer = context.permission.viewer(&[ViewContainers]).await;
    let viewer = viewer.unwrap_or_else(|_| context.permission.viewer_without_teams());
    for executor in containers::running(view) {
        if !viewer.may(ViewContainers, executor) {
            continue;
        }
        let Some(usage) = containers::measure(context, executor).await else {
            continue;
        };
        let labels = [
            ("framework_id", executor.framework_id.as_str()),
            ("executor_id", executor.id.as_str()),
            ("container_id", executor.container.as_str()),
        ];
        for (metrics, values) in [(&COUNTERS[..], &mut counters), (&GAUGES[..], &mut gauges)] {
            for (family, of) in metrics {
                if let Some(value) = of(&usage) {
                    values.set_labelled(family, &labels, value);
                }
            }
        }
        let of_gpus = containers::measure_gpus(context, executor).unwrap_or_default();
        for (family, of) in &GPU_GAUGES {
            if let Some(value) = of(&of_gpus) {
                gauges.set_labelled(family, &labels, value);
            }
        }
    }
    (counters, gauges)
}
