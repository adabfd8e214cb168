//! Reports to the leader the agent's conditions, its revocable resources, its unusable volumes,
//! volume directories that belong to no volume, the files that have mistakes, the features that
//! it is not set up for, and the masters that it cannot reach.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::log_line::LogLine;
use caprock_proto::caprock::session::{self, MissingFeature, UnclaimedVolume, from_agent};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::conditions::{Conditions, Finding, Kind, Reading};
use crate::volumes::Volume;

/// The maximum number of unclaimed volumes, and of unusable ones, in a report.
const VOLUMES_MAX: usize = 256;

/// What the agent knows about its machine.
#[derive(Debug, Default)]
pub(crate) struct Health {
    pub conditions: Conditions,
    /// The conditions that have been logged as raised.
    logged: BTreeSet<(Kind, String)>,
    /// The directories that belonged to no volume in the last listing.
    suspects: BTreeSet<Volume>,
    /// Those that also did in the listing before. A single listing may predate a deletion.
    unclaimed: BTreeSet<Volume>,
    missing_features: Vec<MissingFeature>,
    has_undecided_acls: bool,
    /// The addresses at which no master responds.
    unreached_masters: BTreeSet<String>,
    /// The current report, or `None` if there has never been anything to report.
    report: Option<session::Health>,
}

impl Health {
    pub fn has_conditions(&self) -> bool {
        let report = self.report.as_ref();
        report.is_some_and(|it| !it.conditions.is_empty() || !it.launch_problems.is_empty())
    }
}

impl Agent {
    /// Returns whether the agent has a condition of this kind.
    pub fn has_condition(&self, kind: Kind) -> bool {
        self.health.conditions.holds(kind)
    }

    pub(crate) fn measured(&mut self, readings: Vec<Reading>) {
        let recovery = self.config.condition_recovery_period;
        let mut needs_space = false;
        for mut reading in readings {
            match (reading.kind, &reading.finding) {
                (Kind::MemoryPressure, Finding::Bad(_)) => self.relieve_memory(),
                (Kind::LaunchesFailing, _) => self.launch_probed(&reading.subject),
                // The disk of a volume is not offered for others, and only that volume is missing.
                (Kind::DiskNotMounted, _) if self.ledger.uses_mount(&reading.subject) => {
                    reading.finding = Finding::Good;
                }
                _ => {}
            }
            let (kind, is_good) = (reading.kind, reading.finding == Finding::Good);
            self.health.conditions.note(reading, self.now, recovery);
            needs_space |= matches!(kind, Kind::DiskPressure | Kind::InodePressure)
                && !is_good
                && self.has_condition(kind);
        }
        if needs_space {
            self.request_disk_survey();
        }
        self.health.conditions.expire(self.now);
        self.review_health();
    }

    pub(crate) fn volumes_found(&mut self, found: Vec<Volume>) {
        let mut suspects = BTreeSet::from_iter(found);
        for volume in self.ledger.volumes() {
            suspects.remove(volume);
        }
        self.health.unclaimed = &suspects & &self.health.suspects;
        self.health.suspects = suspects;
        self.tend_volumes();
    }

    /// Stops reporting directories that have become volumes.
    pub(crate) fn claim_volumes(&mut self, volumes: &[Volume]) {
        for volume in volumes {
            self.health.suspects.remove(volume);
            self.health.unclaimed.remove(volume);
        }
        self.review_health();
    }

    pub(crate) fn features_checked(&mut self, missing: Vec<MissingFeature>) {
        self.health.missing_features = missing;
        self.review_health();
    }

    pub(crate) fn acls_read(&mut self, is_undecided: bool) {
        self.health.has_undecided_acls = is_undecided;
        self.review_health();
    }

    pub(crate) fn master_tried(&mut self, address: String, is_reached: bool) {
        if is_reached {
            self.health.unreached_masters.remove(&address);
        } else {
            self.health.unreached_masters.insert(address);
        }
        self.review_health();
    }

    /// Logs and reports any change.
    pub(crate) fn review_health(&mut self) {
        let unclaimed = self.health.unclaimed.iter().take(VOLUMES_MAX);
        let unclaimed = unclaimed.map(|volume| UnclaimedVolume {
            role: volume.role.clone(),
            id: volume.id.clone(),
        });
        let problems = self.ledger.problems().take(VOLUMES_MAX);
        self.relief
            .retain(|kind| self.health.conditions.holds(kind));
        let mut raised = self.health.conditions.to_report();
        for condition in &mut raised.conditions {
            if let Some(culprit) = self.relief.culprit(&condition.kind) {
                condition.message = format!("{}; {culprit}", condition.message);
            }
        }
        let report = session::Health {
            missing_features: self.health.missing_features.clone(),
            unclaimed_volumes: unclaimed.collect(),
            lending: self.lending().map(|it| it.to_proto()),
            volume_problems: problems.collect(),
            unreached_masters: self.health.unreached_masters.iter().cloned().collect(),
            has_undecided_acls: self.health.has_undecided_acls,
            ..raised
        };
        self.review_conditions();
        if report != self.health.report.clone().unwrap_or_default() {
            self.health.report = Some(report);
            self.send_health();
        }
    }

    /// Logs and checkpoints the conditions that were raised or cleared.
    fn review_conditions(&mut self) {
        let raised = self.health.conditions.raised();
        let raised: BTreeMap<_, _> = raised.map(|(key, it)| (key.clone(), it.clone())).collect();
        let before = std::mem::replace(&mut self.health.logged, raised.keys().cloned().collect());
        for ((kind, subject), message) in raised.iter().filter(|(key, _)| !before.contains(key)) {
            let line = LogLine::warn(match kind.launch_problem(subject, message) {
                Some(_) => "condition raised; it affects only some kinds of task",
                None if *kind == Kind::PortsBlocked => "condition raised; tasks still start",
                None => "condition raised; this agent is not offered",
            });
            self.log(line.detail(format!("{}: {message}", kind.name())));
        }
        for (kind, subject) in before.iter().filter(|key| !raised.contains_key(key)) {
            let detail = format!("{} {subject}", kind.name());
            self.log(LogLine::info("condition cleared").detail(detail.trim_end()));
        }
        let records = self.health.conditions.to_records();
        let stored = self.identity.conditions.iter();
        let is_stored = stored
            .map(|it| (&it.kind, &it.subject))
            .eq(records.iter().map(|it| (&it.kind, &it.subject)));
        // A checkpoint would block the agent on a disk that does not respond.
        if !is_stored && !self.has_condition(Kind::DiskUnresponsive) {
            self.identity.conditions = records;
            self.mark(Key::Identity);
        }
    }

    /// Sends the report to the leader that the agent is attached to, or is attaching to.
    pub(crate) fn send_health(&mut self) {
        if let (Some(attachment), Some(report)) = (&self.attachment, &self.health.report) {
            self.send_to_master(attachment.link, from_agent::Message::Health(report.clone()));
        }
    }
}
