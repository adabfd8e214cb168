//! Metrics under the names that exporters and dashboards of Mesos know, and the same for
//! [`prometheus`]. Mesos' names hold whose a metric is, such as its role; for Prometheus that is a
//! label.

use std::collections::BTreeMap;

/// What was measured.
#[derive(Debug, Default, PartialEq)]
pub struct Values {
    /// By Mesos' names.
    pub named: BTreeMap<String, f64>,
    /// What there is one of for each role, framework and the like.
    pub labelled: BTreeMap<Series, f64>,
}

/// The metrics of one name that differ in their labels.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Family {
    /// Letters, digits and underscores; `caprock_` is put before it, and `_total` after that of a
    /// counter.
    pub name: &'static str,
    /// What it tells, in a sentence.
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

    /// Sets the value of a metric with labels, which Mesos' name does not tell apart.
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

    /// Takes in others.
    pub fn extend(&mut self, others: Self) {
        self.named.extend(others.named);
        self.labelled.extend(others.labelled);
    }
}
