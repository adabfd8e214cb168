//! The verdict on the cluster's health, as metrics. They name no job, role or owner.

use std::collections::BTreeMap;

use caprock_health::Status;
use caprock_master_access::reads::Snapshot;
use caprock_process::metrics::{Family, Values};

use crate::health_facts::{self, HealthSources};

static PROBLEMS: Family = Family {
    name: "health_problems",
    help: "Number of objects with a problem of this kind; absent while there are none",
};
static CHECKS: Family = Family {
    name: "health_check_status",
    help: "Result of a check of the leader: -1 off, 0 ok, 1 warning, 2 critical, 3 unknown",
};

/// Adds the gauges. A follower has no snapshot, and reports only its own problems.
pub(super) fn gauges(sources: &HealthSources, snapshot: Option<&Snapshot>, values: &mut Values) {
    let mut facts = sources.facts();
    let leads = facts.quorum.own.serving;
    let snapshot = snapshot.filter(|_| leads);
    facts.agents = snapshot.map(|snapshot| health_facts::agents(sources, snapshot, |_| true));
    let verdict = caprock_health::evaluate(&facts);
    let number = |status: Status| f64::from(status as i8);
    let status = match verdict.status {
        Status::Unknown => Status::Ok,
        known => known,
    };
    values.set("caprock/health/status", number(status));
    for check in verdict.checks.iter().filter(|_| leads) {
        values.set_labelled(&CHECKS, &[("check", &check.name)], number(check.status));
    }
    let mut counts = BTreeMap::<&str, usize>::new();
    for problem in verdict.problems() {
        *counts.entry(&problem.kind).or_default() += problem.count;
    }
    for (kind, count) in counts {
        values.set_labelled(&PROBLEMS, &[("kind", kind)], count as f64);
    }
}
