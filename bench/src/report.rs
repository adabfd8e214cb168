//! The results of a run, in human-readable and machine-readable form.

use std::time::Duration;

use caprock_findings::{Finding, Verdict};
use serde::Serialize;

use crate::start::Start;
use crate::steps::{STEPS, Steps};
use crate::watch::Marks;
use crate::{Fault, Options};

/// The result of a run.
#[derive(Debug, Serialize)]
pub struct Report {
    pub options: Options,
    /// CPUs of the machine, which ran masters, gateways, agents and frameworks alike.
    pub machine_cpus: usize,
    pub took_seconds: f64,
    /// The measurements from before the first fault.
    pub start: Start,
    /// The statistics of each phase over all rounds.
    pub phases: Vec<Phase>,
    /// The statistics of the steps before a new leader is known, over all kills.
    pub steps: Vec<Phase>,
    pub counts: Counts,
    pub rounds: Vec<Round>,
    /// Descriptions of unexpected events.
    pub notes: Vec<String>,
}

/// An event that is measured after each fault.
#[derive(Debug, Clone, Serialize)]
pub struct Phase {
    pub name: &'static str,
    /// The number of rounds in which it occurred.
    pub rounds: usize,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
}

/// Event counts over the whole run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// Tasks that were accepted with 202 and were then unknown, wrongly reported as lost, or never
    /// started.
    pub lost: u64,
    /// Tasks that were started more than once.
    pub doubled: u64,
    /// Framework event streams that closed, broke or restarted.
    pub streams_broken: u64,
    /// Calls that were not answered with success.
    pub calls_failed: u64,
    /// Rounds in which a measured event timed out.
    pub rounds_incomplete: u64,
    /// Launches that received TASK_DROPPED because their offer came from a leader that had failed.
    pub launches_refused: u64,
    /// Answers to RECONCILE that were stale, such as STAGING for a running task.
    pub stale_answers: u64,
    pub tasks_accepted: u64,
    pub short_tasks_finished: u64,
}

/// One fault and what followed, in milliseconds from the fault.
#[derive(Debug, Clone, Serialize)]
pub struct Round {
    pub number: usize,
    pub fault: Fault,
    /// The time of the fault, since the start of the run.
    pub at_seconds: f64,
    pub complete: bool,
    /// The times of the phases, in the order of [`PHASES`].
    #[serde(flatten)]
    pub times: Times,
    /// The times of the steps, in the order of the report's steps.
    pub steps_ms: [Option<f64>; STEPS.len()],
}

/// The measured times of a round in milliseconds, with `None` for events that did not occur.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Times {
    pub leader_ms: Option<f64>,
    pub offer_ms: Option<f64>,
    pub launch_ms: Option<f64>,
    pub reconcile_ms: Option<f64>,
    pub every_offer_ms: Option<f64>,
    pub attached_ms: Option<f64>,
    pub every_agent_ms: Option<f64>,
}

/// A function that reads the time of one phase from a round.
pub type Get = fn(&Times) -> Option<f64>;

/// The name of each phase, and its accessor in a round.
pub const PHASES: [(&str, Get); 7] = [
    ("new leader", |t| t.leader_ms),
    ("first offer", |t| t.offer_ms),
    ("first launch RUNNING", |t| t.launch_ms),
    ("truthful reconciliation", |t| t.reconcile_ms),
    ("every framework offered", |t| t.every_offer_ms),
    ("all agents attached", |t| t.attached_ms),
    ("all agents offered", |t| t.every_agent_ms),
];

impl Round {
    pub(crate) fn new(
        number: usize,
        fault: Fault,
        at: Duration,
        marks: &Marks,
        steps: Steps,
        complete: bool,
    ) -> Self {
        let ms = |mark: Option<Duration>| mark.map(|d| (d.as_secs_f64() * 1e5).round() / 100.0);
        let times = Times {
            leader_ms: ms(marks.leader),
            offer_ms: ms(marks.offer),
            launch_ms: ms(marks.launch),
            reconcile_ms: ms(marks.reconcile),
            every_offer_ms: ms(marks.every_offer),
            attached_ms: ms(marks.attached),
            every_agent_ms: ms(marks.every_agent),
        };
        Self {
            number,
            fault,
            at_seconds: at.as_secs_f64(),
            complete,
            times,
            steps_ms: steps.map(ms),
        }
    }

    /// Formats the round as one line.
    pub(crate) fn line(&self, of: usize, not_started: usize) -> String {
        let ms = |time: Option<f64>| time.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.0}"));
        let t = &self.times;
        let mut line = format!(
            "{}/{of} {:<7} leader {:>4}  offer {:>4}  launch {:>4}  reconcile {:>4}  \
             frameworks offered {:>4}  all attached {:>4} ms",
            self.number,
            self.fault.name(),
            ms(t.leader_ms),
            ms(t.offer_ms),
            ms(t.launch_ms),
            ms(t.reconcile_ms),
            ms(t.every_offer_ms),
            ms(t.attached_ms),
        );
        if not_started > 0 {
            line.push_str(&format!("  ({not_started} tasks have not started yet)"));
        }
        line
    }
}

impl Report {
    pub(crate) fn new(
        options: Options,
        start: Start,
        rounds: Vec<Round>,
        counts: Counts,
        notes: Vec<String>,
        took: Duration,
    ) -> Self {
        let phases = PHASES.map(|(name, get)| {
            let seen = rounds.iter().filter_map(|round| get(&round.times));
            Phase::new(name, seen.collect())
        });
        let steps = STEPS.iter().enumerate().map(|(place, (name, _))| {
            let seen = rounds.iter().filter_map(|round| round.steps_ms[place]);
            Phase::new(name, seen.collect())
        });
        Self {
            options,
            machine_cpus: std::thread::available_parallelism().map_or(1, usize::from),
            took_seconds: took.as_secs_f64(),
            start,
            phases: phases.to_vec(),
            steps: steps.collect(),
            counts,
            rounds,
            notes,
        }
    }

    /// Returns whether nothing was lost, duplicated or broken, and every round was complete.
    pub fn is_clean(&self) -> bool {
        self.verdict().is_clean()
    }

    pub(crate) fn verdict(&self) -> Verdict {
        let (counts, rounds) = (&self.counts, self.rounds.len() as u64);
        let (tasks, streams) = (counts.tasks_accepted, self.options.frameworks as u64);
        let findings = vec![
            Finding::counted("no task is lost", tasks, counts.lost),
            Finding::counted("no task starts twice", tasks, counts.doubled),
            Finding::counted("no stream breaks", streams, counts.streams_broken),
            Finding::counted("work resumes in time", rounds, counts.rounds_incomplete),
        ];
        Verdict { findings }
    }
}

impl Phase {
    fn new(name: &'static str, mut times: Vec<f64>) -> Self {
        times.sort_by(f64::total_cmp);
        Self {
            name,
            rounds: times.len(),
            p50_ms: quantile(&times, 50),
            p99_ms: quantile(&times, 99),
            max_ms: times.last().copied().unwrap_or_default(),
        }
    }
}

/// Returns the nearest-rank percentile, or 0 if there are no values.
pub(crate) fn quantile(sorted: &[f64], percent: usize) -> f64 {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted
        .get(rank.saturating_sub(1))
        .copied()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_values_that_were_measured() {
        let hundred: Vec<f64> = (1..=100).map(f64::from).collect();
        assert_eq!(quantile(&hundred, 50), 50.0);
        assert_eq!(quantile(&hundred, 99), 99.0);
        assert_eq!(quantile(&[1.0, 2.0, 9.0], 50), 2.0);
        assert_eq!(quantile(&[1.0, 2.0, 9.0], 99), 9.0);
        assert_eq!(quantile(&[], 50), 0.0);
    }

    #[test]
    fn a_round_without_a_launch_is_shown_as_such() {
        let marks = Marks {
            leader: Some(Duration::from_micros(300_400)),
            ..Marks::default()
        };
        let steps = Steps::default();
        let round = Round::new(1, Fault::Kill, Duration::ZERO, &marks, steps, false);
        assert_eq!(round.times.leader_ms, Some(300.4));
        let line = round.line(9, 2);
        assert!(
            line.contains("leader  300") && line.contains("launch    -"),
            "{line}"
        );
        assert!(line.contains("2 tasks"), "{line}");
        let report = Report::new(
            Options::new("caprock".into()),
            Start::default(),
            vec![round],
            Counts {
                rounds_incomplete: 1,
                ..Counts::default()
            },
            Vec::new(),
            Duration::ZERO,
        );
        assert!(!report.is_clean());
        assert_eq!((report.phases[0].rounds, report.phases[2].rounds), (1, 0));
    }
}
