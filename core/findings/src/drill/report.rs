//! The result of a drill. Its JSON is a public API: fields may be added but not changed.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::schedule::Fault;
use super::track::Gap;
use super::{Election, Probe, Record, Recovery, Round, Tally, Track, Work, duration};
use crate::{Finding, Status};

/// The text shows only the slowest recoveries of each round.
const RECOVERIES_SHOWN: usize = 5;
/// One long name does not widen all rows.
const TITLE_WIDTH_MAX: usize = 60;

/// The verdict of a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Clean,
    Broken,
    /// Nothing was violated, but the drill did not get through its plan.
    Incomplete,
}

/// A round with its measurements.
#[derive(Debug, Clone, Serialize)]
pub struct RoundReport {
    pub number: usize,
    #[serde(flatten)]
    pub round: Round,
    pub new_leader: Option<u64>,
    /// The longest gap of each probe, if it has run.
    pub gaps_ms: BTreeMap<Probe, Option<u64>>,
    /// The longest absence of any framework.
    pub frameworks_ms: Option<u64>,
}

/// A probe or a framework over the whole drill.
#[derive(Debug, Clone, Serialize)]
pub struct Lane {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// It is absent for a probe that could never run.
    pub longest_gap_ms: Option<u64>,
    /// For a probe, only the longest gap of each round, and those far above the usual latency.
    pub gaps: Vec<Gap>,
    #[serde(skip)]
    pub(super) observed: Option<Gap>,
}

/// A voter at the start of a drill.
#[derive(Debug, Clone, Serialize)]
pub struct Master {
    pub member: u64,
    pub address: String,
    pub version: String,
}

/// What was tested, when, and how.
#[derive(Debug, Clone, Default, Serialize)]
pub struct About {
    /// The description of the cluster and the faults, for people.
    pub plan: String,
    /// The time in UTC, as in RFC 3339.
    pub started_at: String,
    pub cluster_id: String,
    pub masters: Vec<Master>,
    /// The version of the binary that has run the drill.
    pub drill_version: String,
    /// The user's commands, by their purpose: `break`, `repair`, `probe` or `framework`.
    pub commands: BTreeMap<&'static str, String>,
}

impl About {
    /// Returns all but the plan, as names and values.
    pub(super) fn facts(&self) -> Vec<(&'static str, String)> {
        let masters = self.masters.iter();
        let masters = masters.map(|it| format!("{}={} ({})", it.member, it.address, it.version));
        let mut facts = vec![
            ("date", self.started_at.clone()),
            ("cluster", self.cluster_id.clone()),
            ("masters", Vec::from_iter(masters).join(", ")),
            ("drill", self.drill_version.clone()),
        ];
        facts.extend(self.commands.clone());
        facts
    }
}

impl fmt::Display for About {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut facts = self.facts().into_iter();
        facts.try_for_each(|(name, value)| writeln!(f, "{name:<9} {value}"))
    }
}

/// Everything that a drill has found.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub verdict: Outcome,
    /// What kept the drill from finishing its plan.
    pub errors: Vec<String>,
    #[serde(flatten)]
    pub about: About,
    pub duration_ms: u64,
    pub max_gap_ms: u64,
    pub findings: Vec<Finding>,
    pub rounds: Vec<RoundReport>,
    pub elections: Vec<Election>,
    pub probes: Vec<Lane>,
    pub frameworks: Vec<Lane>,
    /// The instances of each service that have ended.
    pub restarts: Vec<Tally>,
    /// The new tasks of each framework.
    pub launches: Vec<Tally>,
    pub recoveries: Vec<Recovery>,
}

impl RoundReport {
    /// Measures the round with this number, starting at 1.
    pub fn new(record: &Record, number: usize, now_ms: u64) -> Self {
        let round = &record.rounds[number - 1];
        let gap = |track| Record::gap_in(round, track, now_ms).map(Gap::length_ms);
        Self {
            number,
            round: round.clone(),
            new_leader: record.election_of(round).map(|it| it.member),
            gaps_ms: (record.probes.iter())
                .map(|(probe, track)| (*probe, gap(track)))
                .collect(),
            frameworks_ms: record
                .frameworks
                .values()
                .filter_map(|it| gap(&it.track))
                .max(),
        }
    }
}

impl Lane {
    fn new(
        name: &str,
        track: &Track,
        observed: Option<Gap>,
        rounds: &[Round],
        now_ms: u64,
    ) -> Self {
        let longest = Vec::from_iter(
            rounds
                .iter()
                .filter_map(|it| Record::gap_in(it, track, now_ms)),
        );
        let notable_ms = track.notable_ms(now_ms);
        let is_listed = |it: &Gap| it.length_ms() >= notable_ms || longest.contains(it);
        Self {
            name: name.to_owned(),
            id: None,
            longest_gap_ms: observed.map(|_| track.longest_ms(now_ms)),
            gaps: track.gaps_until(now_ms).filter(is_listed).collect(),
            observed,
        }
    }
}

impl Report {
    /// Judges a drill whose probes have stopped at `end_ms`. `audited` has the other findings.
    pub fn new(
        about: About,
        record: &Record,
        work: &Work,
        end_ms: u64,
        audited: Vec<Finding>,
        mut errors: Vec<String>,
    ) -> Self {
        let mut findings = record.findings(end_ms);
        findings.extend(audited);
        let is_broken = findings.iter().any(|it| it.status == Status::Broken);
        if !is_broken && errors.is_empty() && record.finished_rounds().count() == 0 {
            errors.push("no failover was seen, so the drill proves nothing".to_owned());
        }
        let probes = record.probes.iter().map(|(probe, track)| {
            let observed = track
                .gaps_until(end_ms)
                .next()
                .map(|it| Gap { end_ms, ..it });
            Lane::new(probe.name(), track, observed, &record.rounds, end_ms)
        });
        let frameworks = record.frameworks.iter().map(|(id, it)| {
            let observed = Some(Gap {
                begin_ms: it.first_seen_ms,
                end_ms: it.last_seen_ms,
            });
            let lane = Lane::new(&it.latest.name, &it.track, observed, &record.rounds, end_ms);
            Lane {
                id: Some(id.clone()),
                gaps: it.track.gaps_until(end_ms).collect(),
                ..lane
            }
        });
        let rounds = (1..=record.rounds.len()).map(|it| RoundReport::new(record, it, end_ms));
        Self {
            verdict: match (is_broken, errors.is_empty()) {
                (true, _) => Outcome::Broken,
                (false, false) => Outcome::Incomplete,
                (false, true) => Outcome::Clean,
            },
            errors,
            about,
            duration_ms: end_ms,
            max_gap_ms: record.max_gap_ms,
            findings,
            rounds: rounds.collect(),
            elections: record.elections.clone(),
            probes: probes.collect(),
            frameworks: frameworks.collect(),
            restarts: work.restarts(record.rounds.len()),
            launches: work.launches(record.rounds.len()),
            recoveries: work.recoveries(),
        }
    }

    /// Describes a drill that has no result, because it could not start or was aborted.
    pub fn unfinished(about: About, error: String) -> Self {
        Self {
            verdict: Outcome::Incomplete,
            errors: vec![error],
            about,
            duration_ms: 0,
            max_gap_ms: 0,
            findings: Vec::new(),
            rounds: Vec::new(),
            elections: Vec::new(),
            probes: Vec::new(),
            frameworks: Vec::new(),
            restarts: Vec::new(),
            launches: Vec::new(),
            recoveries: Vec::new(),
        }
    }

    /// Returns the rows of a table with one column for each round. Each starts with its title.
    pub(super) fn by_round(&self) -> Vec<Vec<String>> {
        let mut rows = Vec::new();
        let timeouts = self.rounds.iter().map(|it| it.round.election_timeout_ms);
        if timeouts.clone().any(|it| it.is_some()) {
            let title = "election timeout".to_owned();
            rows.push([title].into_iter().chain(timeouts.map(measured)).collect());
        }
        for (tallies, kind) in [
            (&self.restarts, "restarts of service"),
            (&self.launches, "launches of framework"),
        ] {
            rows.extend(tallies.iter().filter(|it| !it.rounds.is_empty()).map(|it| {
                let counts = it.rounds.iter().map(u64::to_string);
                let title = format!("{kind} {}", it.name);
                Vec::from_iter([title].into_iter().chain(counts))
            }));
        }
        rows
    }

    /// Describes the agents that went away in each round, and the recovery of their jobs.
    pub(super) fn agent_losses(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for RoundReport { number, round, .. } in &self.rounds {
            if round.agents_away.is_empty() {
                continue;
            }
            let agents = Vec::from_iter(round.agents_away.values().cloned()).join(", ");
            lines.push(format!(
                "Round {number} also stopped the agent on {agents}."
            ));
            let mut jobs = Vec::from_iter(self.recoveries.iter().filter(|it| it.round == *number));
            jobs.sort_by_key(|it| std::cmp::Reverse(it.recovered_after_ms.unwrap_or(u64::MAX)));
            for job in jobs.iter().take(RECOVERIES_SHOWN) {
                lines.push(match job.recovered_after_ms {
                    Some(ms) => format!("  {} recovered within {}", job.title(), duration(ms)),
                    None => format!("  {} did not recover", job.title()),
                });
            }
            if let more @ 1.. = jobs.len().saturating_sub(RECOVERIES_SHOWN) {
                lines.push(format!("  and {more} more"));
            }
        }
        lines
    }
}

/// Formats a gap that may not have been measured.
pub(super) fn measured(ms: Option<u64>) -> String {
    ms.map_or("-".to_owned(), duration)
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Clean => "clean",
            Self::Broken => "broken",
            Self::Incomplete => "incomplete",
        })
    }
}

impl fmt::Display for RoundReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.new_leader {
            Some(member) => write!(f, "member {member} leads")?,
            None if self.round.fault == Fault::BreakFollower => f.write_str("no election")?,
            None => f.write_str("no new leader")?,
        }
        for (probe, gap) in &self.gaps_ms {
            write!(f, ", {} {}", probe.name(), measured(*gap))?;
        }
        if let Some(ms) = self.frameworks_ms {
            write!(f, ", frameworks {}", duration(ms))?;
        }
        match self.round.election_timeout_ms {
            Some(ms) => write!(f, " (election timeout {})", duration(ms)),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.about)?;
        writeln!(f, "Longest gaps (limit {}):", duration(self.max_gap_ms))?;
        for (lanes, kind) in [(&self.probes, ""), (&self.frameworks, "framework ")] {
            for lane in lanes {
                writeln!(
                    f,
                    "{:>8}  {kind}{}",
                    measured(lane.longest_gap_ms),
                    lane.name
                )?;
            }
        }
        writeln!(f)?;
        let rows = self.by_round();
        if !rows.is_empty() {
            writeln!(f, "In each round:")?;
            let width = |at: usize| rows.iter().map(|it| it[at].chars().count()).max();
            let widths = Vec::from_iter((0..=self.rounds.len()).filter_map(width));
            for row in &rows {
                write!(f, "  {:<1$}", row[0], widths[0].min(TITLE_WIDTH_MAX))?;
                let mut cells = row.iter().zip(widths.iter().copied()).skip(1);
                cells.try_for_each(|(cell, width)| write!(f, "  {cell:>width$}"))?;
                writeln!(f)?;
            }
            writeln!(f)?;
        }
        let losses = self.agent_losses();
        if !losses.is_empty() {
            writeln!(f, "{}\n", losses.join("\n"))?;
        }
        self.findings.iter().try_for_each(|it| write!(f, "{it}"))?;
        self.errors
            .iter()
            .try_for_each(|it| writeln!(f, "error: {it}"))?;
        let unchecked = self
            .findings
            .iter()
            .filter(|it| it.status == Status::Unchecked);
        write!(f, "verdict: {}", self.verdict)?;
        match unchecked.count() {
            0 => writeln!(f),
            some => writeln!(f, " ({some} of {} promises unchecked)", self.findings.len()),
        }
    }
}
