//! Metric values, under the names that Mesos exporters and dashboards expect. Mesos puts the
//! subject of a metric, such as a role, into its name; for Prometheus it is a label.

use std::collections::BTreeMap;

/// A set of metric values.
#[derive(Debug, Default, PartialEq)]
pub struct Values {
    /// The values by their Mesos names.
    pub named: BTreeMap<String, f64>,
    /// The values that exist for each role, framework or similar object.
    pub labelled: BTreeMap<Series, f64>,
}

/// The metrics of one name that differ in their labels.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Family {
    /// The name, in letters, digits and underscores. It is exported with the prefix `caprock_`, and
    /// for a counter with the suffix `_total`.
    pub name: &'static str,
    /// A one-sentence description.
    pub help: &'static str,
}

/// One metric of a family.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series {
    pub family: &'static Family,
    pub labels: Vec<(&'static str, String)>,
}

impl Values {
    /// Sets the value of a metric.
    pub fn set(&mut self, name: impl Into<String>, value: f64) {
        self.named.insert(name.into(), value);
    }

    /// Sets the value of a metric with labels.
    pub fn set_labelled(
        &mut self,
        family: &'static Family,
        labels: &[(&'static str, &str)],
        value: f64,
    ) {
        let labels = labels.iter().map(|(name, of)| (*name, (*of).to_owned()));
        let labels = labels.collect();
        self.labelled.insert(Series { family, labels }, value);
    }

    /// Adds another set of values.
    pub fn extend(&mut self, others: Self) {
        self.named.extend(others.named);
        self.labelled.extend(others.labelled);
    }
}
