//! Decides from the shell's measurements whether the machine can start tasks.
//!
//! A condition is raised by the first bad measurement. It is cleared only after the value has been
//! well above its threshold for some time, and that time doubles after each relapse. Conditions are
//! checkpointed, so a restart does not clear them.

use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis};
use caprock_proto::caprock::checkpoint;
use caprock_proto::caprock::session::{Condition, Health, LaunchProblem};

use crate::launch_subject::Subject;

/// The recovery period doubles at most this many times.
const DOUBLINGS_MAX: u32 = 5;
/// A checkpointed condition is dropped if its subject is not measured within this time, because the
/// agent no longer uses that directory or runtime.
const RESTORED_FOR: DurationMs = DurationMs::from_secs(60);
const RECOVERING: &str = "no longer so; the agent waits for the recovery period";

/// A reason why an agent cannot start tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    DiskPressure,
    InodePressure,
    MemoryPressure,
    PidPressure,
    WorkDirReadOnly,
    RuntimeBroken,
    /// Reservations need resources that the agent is no longer configured with.
    ResourcesMissing,
    /// A measurement or a checkpoint does not return.
    DiskUnresponsive,
    /// No file system is mounted on the root of a MOUNT disk.
    DiskNotMounted,
    /// A launch that the agent has made up itself fails.
    LaunchesFailing,
    /// The machine's firewall drops connections to the published ports of containers.
    PortsBlocked,
    /// The agent's process has too few descriptors left for another container.
    DescriptorPressure,
}

impl Kind {
    pub const ALL: [Self; 12] = [
        Self::DiskPressure,
        Self::InodePressure,
        Self::MemoryPressure,
        Self::PidPressure,
        Self::WorkDirReadOnly,
        Self::RuntimeBroken,
        Self::ResourcesMissing,
        Self::DiskUnresponsive,
        Self::DiskNotMounted,
        Self::LaunchesFailing,
        Self::PortsBlocked,
        Self::DescriptorPressure,
    ];

    /// Returns the name of the gauge that is 1 while the condition holds.
    pub fn metric(self) -> &'static str {
        match self {
            Self::DiskPressure => "agent/conditions/disk_pressure",
            Self::InodePressure => "agent/conditions/inode_pressure",
            Self::MemoryPressure => "agent/conditions/memory_pressure",
            Self::PidPressure => "agent/conditions/pid_pressure",
            Self::WorkDirReadOnly => "agent/conditions/work_dir_read_only",
            Self::RuntimeBroken => "agent/conditions/runtime_broken",
            Self::ResourcesMissing => "agent/conditions/resources_missing",
            Self::DiskUnresponsive => "agent/conditions/disk_unresponsive",
            Self::DiskNotMounted => "agent/conditions/disk_not_mounted",
            Self::LaunchesFailing => "agent/conditions/launches_failing",
            Self::PortsBlocked => "agent/conditions/ports_blocked",
            Self::DescriptorPressure => "agent/conditions/descriptor_pressure",
        }
    }

    /// Returns the name that masters and operators see.
    pub fn name(self) -> &'static str {
        self.metric().trim_start_matches("agent/conditions/")
    }

    /// Describes a condition that affects only some tasks, and so leaves the agent in service.
    pub(crate) fn launch_problem(self, subject: &str, message: &str) -> Option<LaunchProblem> {
        match self {
            Self::LaunchesFailing | Self::RuntimeBroken => Subject::parse(subject).problem(message),
            _ => None,
        }
    }

    /// Returns whether the condition is checkpointed. The others are found again at every start.
    pub(crate) fn is_stored(self) -> bool {
        !matches!(
            self,
            Self::ResourcesMissing
                | Self::DiskUnresponsive
                | Self::DiskNotMounted
                | Self::PortsBlocked
                | Self::DescriptorPressure
        )
    }
}

/// The least amount of something that must be free: a share of the total, up to a maximum.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Threshold {
    pub percent: f64,
    pub at_most: u64,
}

impl Threshold {
    /// Returns the free amount below which the condition is raised, and the one that clears it.
    pub fn levels(self, total: u64) -> (u64, u64) {
        let needed = ((total as f64 * self.percent / 100.0) as u64).min(self.at_most);
        // The margin must stay reachable for a threshold that is close to the total.
        let margin = (needed / 4).min(total.saturating_sub(needed) / 4);
        (needed, needed.saturating_add(margin))
    }

    /// Returns whether the threshold is an amount that can never be free.
    pub fn exceeds(self, total: u64) -> bool {
        total > 0 && self.levels(total).0 >= total
    }

    /// Compares a free amount with the threshold. A total of 0 means that there is no limit.
    /// `describe` receives an amount that is not free, and `show` formats an amount.
    pub fn judge(
        self,
        (free, total): (u64, u64),
        show: impl Fn(u64) -> String,
        describe: impl Fn(&str) -> String,
    ) -> Finding {
        let (needed, clearing) = self.levels(total);
        let text = |level| {
            let lack = describe(&show(level));
            format!("{lack}; the agent is offered again at {}", show(clearing))
        };
        match free {
            _ if free < needed => Finding::Bad(text(needed)),
            _ if free < clearing => Finding::Marginal(text(clearing)),
            _ => Finding::Good,
        }
    }
}

/// The result of one measurement. A worse one is greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    Good,
    /// Neither bad enough to raise the condition, nor good enough to clear it.
    Marginal(String),
    /// What is wrong, for the operator.
    Bad(String),
}

/// One measurement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    pub kind: Kind,
    /// What was measured, such as a directory. Each subject is tracked separately.
    pub subject: String,
    pub finding: Finding,
}

#[derive(Debug, Default)]
struct Tracked {
    /// The last bad finding. It is set while the condition holds.
    message: Option<String>,
    good_since: Option<Millis>,
    cleared_at: Option<Millis>,
    relapses: u32,
    /// Set from a restart until the next measurement.
    restored_at: Option<Millis>,
}

/// The conditions of an agent.
#[derive(Debug, Default)]
pub(crate) struct Conditions(BTreeMap<(Kind, String), Tracked>);

impl Conditions {
    /// Takes a measurement into account. `recovery` is how long measurements must be good before a
    /// condition is cleared.
    pub fn note(&mut self, reading: Reading, now: Millis, recovery: DurationMs) {
        let tracked = self.0.entry((reading.kind, reading.subject)).or_default();
        let doubled = |times: u32| DurationMs(recovery.0.saturating_mul(1 << times));
        tracked.restored_at = None;
        match (reading.finding, tracked.message.is_some()) {
            (Finding::Bad(message), false) => {
                let is_relapse = |at: Millis| now.since(at) < doubled(DOUBLINGS_MAX);
                tracked.relapses = match tracked.cleared_at.is_some_and(is_relapse) {
                    true => DOUBLINGS_MAX.min(tracked.relapses + 1),
                    false => 0,
                };
                tracked.message = Some(message);
            }
            (Finding::Bad(message) | Finding::Marginal(message), true) => {
                (tracked.message, tracked.good_since) = (Some(message), None);
            }
            (Finding::Good, true) => {
                // The clock may have been set back.
                let since = tracked.good_since.map_or(now, |since| since.min(now));
                tracked.good_since = Some(since);
                if now.since(since) >= doubled(tracked.relapses) {
                    (tracked.message, tracked.good_since) = (None, None);
                    tracked.cleared_at = Some(now);
                }
            }
            (Finding::Good | Finding::Marginal(_), false) => {}
        }
    }

    /// Drops the checkpointed conditions whose subjects are no longer measured.
    pub fn expire(&mut self, now: Millis) {
        let is_stale = |at: Millis| now.since(at) > RESTORED_FOR;
        self.0.retain(|_, it| !it.restored_at.is_some_and(is_stale));
    }

    /// Raises or clears a condition that does not depend on measurements.
    pub fn set(&mut self, kind: Kind, message: Option<String>) {
        self.0.entry((kind, String::new())).or_default().message = message;
    }

    pub fn holds(&self, kind: Kind) -> bool {
        self.raised().any(|((raised, _), _)| *raised == kind)
    }

    /// Returns the subjects for which a condition holds.
    pub fn subjects(&self, kind: Kind) -> impl Iterator<Item = &String> {
        let raised = self.raised().filter(move |((it, _), _)| *it == kind);
        raised.map(|((_, subject), _)| subject)
    }

    pub fn to_records(&self) -> Vec<checkpoint::Condition> {
        let stored = self.0.iter().filter(|((kind, _), _)| kind.is_stored());
        let records = stored.filter_map(|((kind, subject), tracked)| {
            Some(checkpoint::Condition {
                kind: kind.name().to_owned(),
                subject: subject.clone(),
                message: tracked.message.clone()?,
                relapses: tracked.relapses,
            })
        });
        records.collect()
    }

    /// Raises the checkpointed conditions again. Their recovery period starts again.
    pub fn restore(&mut self, records: Vec<checkpoint::Condition>, now: Millis) {
        for record in records {
            let Some(kind) = Kind::ALL.into_iter().find(|it| it.name() == record.kind) else {
                continue;
            };
            let tracked = Tracked {
                message: Some(record.message),
                relapses: record.relapses.min(DOUBLINGS_MAX),
                restored_at: Some(now),
                ..Tracked::default()
            };
            self.0.insert((kind, record.subject), tracked);
        }
    }

    /// Returns a report with the conditions, grouped by the tasks that they keep away.
    pub fn to_report(&self) -> Health {
        let mut report = Health::default();
        for ((kind, subject), tracked) in &self.0 {
            // The alarm about a short problem may be raised only after it has passed.
            let message = match (&tracked.message, tracked.good_since) {
                (None, _) => continue,
                (Some(cause), Some(_)) => format!("{cause} ({RECOVERING})"),
                (Some(cause), None) => cause.clone(),
            };
            match kind.launch_problem(subject, &message) {
                Some(problem) => report.launch_problems.push(problem),
                // A firewall may admit only certain clients, and a local proxy does not pass it.
                None if *kind == Kind::PortsBlocked => report.blocked_ports = Some(message),
                None => report.conditions.push(Condition {
                    kind: kind.name().to_owned(),
                    message,
                }),
            }
        }
        report
    }

    /// Returns the kind, the subject and the message of each condition that holds.
    pub fn raised(&self) -> impl Iterator<Item = (&(Kind, String), &String)> {
        let all = self.0.iter();
        all.filter_map(|(key, tracked)| Some((key, tracked.message.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLD: Threshold = Threshold {
        percent: 5.0,
        at_most: 1_000,
    };

    fn judge(free: u64, total: u64) -> Finding {
        THRESHOLD.judge(
            (free, total),
            |it| it.to_string(),
            |it| format!("below {it}"),
        )
    }

    #[test]
    fn threshold_is_a_share_up_to_a_maximum() {
        let text =
            |level, clearing| format!("below {level}; the agent is offered again at {clearing}");
        assert_eq!(judge(99, 2_000), Finding::Bad(text(100, 125)));
        assert_eq!(judge(100, 2_000), Finding::Marginal(text(125, 125)));
        assert_eq!(judge(125, 2_000), Finding::Good);
        assert_eq!(judge(999, u64::MAX), Finding::Bad(text(1_000, 1_250)));
        assert_eq!(judge(0, 0), Finding::Good, "btrfs reports no inodes");
    }

    #[test]
    fn condition_keeps_its_cause_while_the_agent_recovers() {
        let mut conditions = Conditions::default();
        for (at, free) in [(0, 50), (1, 500), (2, 500)] {
            let reading = Reading {
                kind: Kind::DiskPressure,
                subject: "/work".into(),
                finding: judge(free, 2_000),
            };
            conditions.note(reading, Millis(at), DurationMs::from_secs(10));
        }
        let expected = format!("below 100; the agent is offered again at 125 ({RECOVERING})");
        assert_eq!(conditions.to_report().conditions[0].message, expected);
    }

    #[test]
    fn condition_clears_late_and_later_after_a_relapse() {
        let mut conditions = Conditions::default();
        let mut holds_after = |seconds: i64, free: u64| {
            let reading = Reading {
                kind: Kind::DiskPressure,
                subject: "/work".into(),
                finding: judge(free, 2_000),
            };
            conditions.note(reading, Millis(seconds * 1_000), DurationMs::from_secs(10));
            conditions.holds(Kind::DiskPressure)
        };
        for (seconds, free, holds) in [
            (0, 110, false),
            (1, 50, true),
            (2, 110, true),
            (50, 110, true),
            (51, 500, true),
            (55, 110, true),
            (62, 500, true),
            (72, 500, false),
            (80, 50, true),
            (81, 500, true),
            (100, 500, true),
            (101, 500, false),
            (1_000, 50, true),
            (1_001, 500, true),
            (1_011, 500, false),
        ] {
            assert_eq!(holds_after(seconds, free), holds, "after {seconds} s");
        }
    }
}
