//! Reports to the leader the agent's conditions, its revocable resources, and volume directories
//! that belong to no volume.

use std::collections::BTreeSet;

use caprock_proto::caprock::session::{self, Condition, UnclaimedVolume, from_agent};

use crate::agent::Agent;
use crate::conditions::{Conditions, Finding, Kind, Reading};
use crate::log_line::LogLine;
use crate::volumes::Volume;

/// The maximum number of unclaimed volumes in a report.
const UNCLAIMED_MAX: usize = 256;

/// What the agent knows about its machine.
#[derive(Debug, Default)]
pub(crate) struct Health {
    pub conditions: Conditions,
    /// The directories that belonged to no volume in the last listing.
    suspects: BTreeSet<Volume>,
    /// Those that also did in the listing before. A single listing may predate a deletion.
    unclaimed: BTreeSet<Volume>,
    /// The current report, or `None` if there has never been anything to report.
    report: Option<session::Health>,
}

impl Health {
    pub fn has_conditions(&self) -> bool {
        let report = self.report.as_ref();
        report.is_some_and(|report| !report.conditions.is_empty())
    }
}

impl Agent {
    pub(crate) fn measured(&mut self, readings: Vec<Reading>) {
        let recovery = self.config.condition_recovery_period;
        for reading in readings {
            if let (Kind::MemoryPressure, Finding::Bad(_)) = (reading.kind, &reading.finding) {
                self.relieve_memory();
            }
            self.health.conditions.note(reading, self.now, recovery);
        }
        self.review_health();
    }

    pub(crate) fn volumes_found(&mut self, found: Vec<Volume>) {
        let mut suspects = BTreeSet::from_iter(found);
        for volume in self.volumes() {
            suspects.remove(&volume);
        }
        self.health.unclaimed = &suspects & &self.health.suspects;
        self.health.suspects = suspects;
        self.review_health();
    }

    /// Stops reporting directories that have become volumes.
    pub(crate) fn claim_volumes(&mut self, volumes: &[Volume]) {
        for volume in volumes {
            self.health.suspects.remove(volume);
            self.health.unclaimed.remove(volume);
        }
        self.review_health();
    }

    /// Logs and reports any change.
    pub(crate) fn review_health(&mut self) {
        let unclaimed = self.health.unclaimed.iter().take(UNCLAIMED_MAX);
        let unclaimed = unclaimed.map(|volume| UnclaimedVolume {
            role: volume.role.clone(),
            id: volume.id.clone(),
        });
        let report = session::Health {
            conditions: self.health.conditions.to_protos(),
            unclaimed_volumes: unclaimed.collect(),
            lending: self.lending().map(|it| it.to_proto()),
        };
        let before = self.health.report.clone().unwrap_or_default();
        if report == before {
            return;
        }
        let only_in = |some: &[Condition], others: &[Condition]| -> Vec<String> {
            let only = some.iter().filter(|it| !others.contains(it));
            only.map(|it| format!("{}: {}", it.kind, it.message))
                .collect()
        };
        for raised in only_in(&report.conditions, &before.conditions) {
            self.log(LogLine::warn("condition raised; this agent is not offered").detail(raised));
        }
        for cleared in only_in(&before.conditions, &report.conditions) {
            self.log(LogLine::info("condition cleared").detail(cleared));
        }
        self.health.report = Some(report);
        self.send_health();
    }

    /// Sends the report to the leader that the agent is attached to, or is attaching to.
    pub(crate) fn send_health(&mut self) {
        if let (Some(attachment), Some(report)) = (&self.attachment, &self.health.report) {
            self.send_to_master(attachment.link, from_agent::Message::Health(report.clone()));
        }
    }
}
