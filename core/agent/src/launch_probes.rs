//! Finds out whether launches fail because of the machine or because of their tasks.
//!
//! An error does not tell them apart, and a user must not be able to take an agent out of service.
//! So failures only make the agent launch a container of its own, to which no task contributes
//! anything. The result of that probe is the measurement.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::DurationMs;

use crate::agent::Agent;
use crate::conditions::Kind;
use crate::effect::Effect;
use crate::input::TimerKey;
use crate::launch_subject::Subject;

/// The number of failed launches that cause one probe.
const FAILURES_PER_PROBE: u32 = 3;
/// The interval between probes while the condition holds.
const INTERVAL: DurationMs = DurationMs::from_secs(5);

/// The probes of an agent, by subject: the part of the machine that a launch needs.
#[derive(Debug, Default)]
pub(crate) struct LaunchProbes {
    failures: BTreeMap<Subject, u32>,
    running: BTreeSet<Subject>,
}

impl Agent {
    pub(crate) fn launch_suspect(&mut self, subject: Subject) {
        let failures = self.probes.failures.entry(subject.clone()).or_default();
        *failures += 1;
        if *failures >= FAILURES_PER_PROBE {
            self.probe_launch(subject);
        }
    }

    pub(crate) fn launch_probed(&mut self, subject: &str) {
        self.probes.running.remove(&Subject::parse(subject));
        self.wake(self.after(INTERVAL), TimerKey::LaunchProbe);
    }

    /// Probes each subject whose condition holds, because no task arrives that could clear it.
    pub(crate) fn repeat_launch_probes(&mut self) {
        let subjects = self.health.conditions.subjects(Kind::LaunchesFailing);
        for subject in Vec::from_iter(subjects.map(|it| Subject::parse(it))) {
            self.probe_launch(subject);
        }
    }

    fn probe_launch(&mut self, subject: Subject) {
        if self.probes.running.insert(subject.clone()) {
            self.probes.failures.remove(&subject);
            self.emit(Effect::ProbeLaunch(subject));
        }
    }
}
