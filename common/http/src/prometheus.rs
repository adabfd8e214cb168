//! Metrics in the text formats of Prometheus: `master/cpus_total` is `caprock_master_cpus_total`.
//!
//! The conversion can produce collisions, for example for the roles `a/b` and `a-b`. Duplicate
//! series are invalid, so colliding metrics are omitted. Each of them also has a labelled series,
//! which cannot collide.

use std::collections::BTreeMap;
use std::fmt::Write;

use caprock_process::metrics::Values;
use http::HeaderMap;
use http::header::ACCEPT;

use crate::{Reply, accept, reply};

const PREFIX: &str = "caprock_";
const OPEN_METRICS: &str = "application/openmetrics-text";

/// How the values of a metric change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The value only increases until the process restarts.
    Counter,
    Gauge,
    /// The kind is not declared.
    Unknown,
}

/// The two exposition formats. Scrapers that support OpenMetrics request it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Text,
    OpenMetrics,
}

impl Format {
    fn content_type(self) -> &'static str {
        match self {
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// Returns a response with all of these metrics.
pub fn answer(request: &HeaderMap, metrics: &[(Kind, Values)]) -> Reply {
    let is_asked_for = |value: &http::HeaderValue| {
        let value = value.to_str().unwrap_or_default();
        value.contains(OPEN_METRICS)
    };
    let named = request.get_all(ACCEPT).iter().any(is_asked_for);
    let format = match named && accept::allows(request, OPEN_METRICS) {
        true => Format::OpenMetrics,
        false => Format::Text,
    };
    reply::ok(request, format.content_type(), encode(metrics, format))
}

/// The series of one name.
struct Group<'a> {
    kind: Kind,
    help: &'a str,
    /// The formatted labels and the value of each series.
    series: Vec<(String, f64)>,
}

fn encode(metrics: &[(Kind, Values)], format: Format) -> String {
    let mut text = String::new();
    for (name, group) in groups(metrics) {
        let series = series_name(&name, group.kind);
        let (described, kind) = match (format, group.kind) {
            (Format::Text, Kind::Counter) => (&series, "counter"),
            (Format::OpenMetrics, Kind::Counter) => (&name, "counter"),
            (_, Kind::Gauge) => (&name, "gauge"),
            (Format::Text, Kind::Unknown) => (&name, "untyped"),
            (Format::OpenMetrics, Kind::Unknown) => (&name, "unknown"),
        };
        // The formats do not agree on how to write a quotation mark here.
        let help = escaped(&group.help.replace('"', "'"));
        // Writing to a string cannot fail.
        let _ = writeln!(text, "# HELP {described} {help}");
        let _ = writeln!(text, "# TYPE {described} {kind}");
        for (labels, value) in group.series {
            let _ = writeln!(text, "{series}{labels} {}", number(value));
        }
    }
    if format == Format::OpenMetrics {
        text.push_str("# EOF\n");
    }
    text
}

fn groups(metrics: &[(Kind, Values)]) -> BTreeMap<String, Group<'_>> {
    let mut groups = BTreeMap::new();
    for (kind, values) in metrics {
        for (series, value) in &values.labelled {
            let name = format!("{PREFIX}{}", series.family.name);
            let group = groups.entry(name).or_insert(Group {
                kind: *kind,
                help: series.family.help,
                series: Vec::new(),
            });
            group.series.push((format_labels(&series.labels), *value));
        }
    }
    let named = metrics.iter().flat_map(|(kind, values)| {
        let named = values.named.iter();
        named.map(move |(name, value)| (*kind, name, metric_name(name), *value))
    });
    let named: Vec<_> = named.collect();
    // A counter reserves two names: one with the `_total` suffix and one without it.
    let mut taken: BTreeMap<String, usize> = BTreeMap::new();
    let labelled = groups.iter().map(|(name, group)| (group.kind, name));
    let all = named.iter().map(|(kind, _, name, _)| (*kind, name));
    for (kind, name) in labelled.chain(all) {
        *taken.entry(name.clone()).or_default() += 1;
        if kind == Kind::Counter {
            *taken.entry(series_name(name, kind)).or_default() += 1;
        }
    }
    for (kind, help, name, value) in named {
        if taken[&name] == 1 && taken[&series_name(&name, kind)] == 1 {
            let series = vec![(String::new(), value)];
            groups.insert(name, Group { kind, help, series });
        }
    }
    groups
}

/// Converts a name to the allowed characters: letters, digits and underscores.
fn metric_name(name: &str) -> String {
    let own = name.strip_prefix("caprock/").unwrap_or(name);
    let allowed = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    PREFIX.chars().chain(own.chars().map(allowed)).collect()
}

fn series_name(name: &str, kind: Kind) -> String {
    let suffix = if kind == Kind::Counter { "_total" } else { "" };
    format!("{name}{suffix}")
}

fn format_labels(labels: &[(&'static str, String)]) -> String {
    let labels = labels
        .iter()
        .map(|(name, value)| format!("{name}=\"{}\"", escaped(value)));
    format!("{{{}}}", labels.collect::<Vec<_>>().join(","))
}

fn escaped(text: &str) -> String {
    let text = text.replace('\\', r"\\").replace('\n', r"\n");
    text.replace('"', "\\\"")
}

fn number(value: f64) -> String {
    match value {
        f64::INFINITY => "+Inf".to_owned(),
        f64::NEG_INFINITY => "-Inf".to_owned(),
        value => format!("{value:?}"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use caprock_process::metrics::Family;

    static SHARE: Family = Family {
        name: "role_share",
        help: "What a role has.",
    };

    fn values(named: &[(&str, f64)]) -> Values {
        let mut values = Values::default();
        for (name, value) in named {
            values.set(*name, *value);
        }
        values
    }

    #[test]
    fn metrics_are_encoded_in_both_formats() {
        let metrics = [
            (Kind::Counter, values(&[("master/tasks_finished", 3.0)])),
            (Kind::Gauge, values(&[("caprock/log/term", 7.0)])),
        ];
        let text = encode(&metrics, Format::Text);
        assert_eq!(
            text,
            "# HELP caprock_log_term caprock/log/term\n\
             # TYPE caprock_log_term gauge\n\
             caprock_log_term 7.0\n\
             # HELP caprock_master_tasks_finished_total master/tasks_finished\n\
             # TYPE caprock_master_tasks_finished_total counter\n\
             caprock_master_tasks_finished_total 3.0\n"
        );
        let text = encode(&metrics, Format::OpenMetrics);
        assert!(text.contains("# TYPE caprock_master_tasks_finished counter\n"));
        assert!(text.contains("\ncaprock_master_tasks_finished_total 3.0\n"));
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn colliding_names_are_omitted() {
        let mut gauges = Values::default();
        for (role, share) in [("a/b", 0.1), ("a-b", 0.2), ("c", 0.3)] {
            gauges.set(format!("roles/{role}/share"), share);
            gauges.set_labelled(&SHARE, &[("role", role)], share);
        }
        // The series of the counter `runs` is named `runs_total`.
        gauges.set("runs_total", 1.0);
        let counters = values(&[("runs", 2.0), ("ends", 4.0)]);
        let text = encode(
            &[(Kind::Counter, counters), (Kind::Gauge, gauges)],
            Format::Text,
        );
        let series = text.lines().filter(|line| !line.starts_with('#'));
        let series: Vec<&str> = series.map(|line| line.split(' ').next().unwrap()).collect();
        let unique: BTreeSet<_> = series.iter().collect();
        assert_eq!(unique.len(), series.len(), "{text}");
        assert_eq!(
            series,
            [
                "caprock_ends_total",
                "caprock_role_share{role=\"a-b\"}",
                "caprock_role_share{role=\"a/b\"}",
                "caprock_role_share{role=\"c\"}",
                "caprock_roles_c_share",
            ]
        );
    }

    #[test]
    fn labels_are_escaped() {
        let mut gauges = Values::default();
        gauges.set_labelled(&SHARE, &[("role", "a\"b\\c\nd")], f64::INFINITY);
        let text = encode(&[(Kind::Gauge, gauges)], Format::Text);
        assert!(
            text.ends_with("caprock_role_share{role=\"a\\\"b\\\\c\\nd\"} +Inf\n"),
            "{text}"
        );
    }

    #[test]
    fn openmetrics_is_used_only_on_request() {
        let content_type = |accept: &str| {
            let mut request = HeaderMap::new();
            request.insert(ACCEPT, accept.parse().unwrap());
            let reply = answer(&request, &[]);
            let value = reply.headers()["content-type"].to_str().unwrap();
            value.split(';').next().unwrap().to_owned()
        };
        assert_eq!(content_type("*/*"), "text/plain");
        assert_eq!(
            content_type("application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3"),
            OPEN_METRICS
        );
    }
}
