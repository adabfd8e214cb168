//! The result of a drill. Its JSON is a public API: fields may be added but not changed.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::track::Gap;
use super::{Election, Probe, Record, Round, Track, duration};
use crate::{Finding, Status};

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

/// Everything that a drill has found.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub verdict: Outcome,
    /// What kept the drill from finishing its plan.
    pub errors: Vec<String>,
    /// The description of the cluster and the faults, for people.
    pub plan: String,
    pub duration_ms: u64,
    pub max_gap_ms: u64,
    pub findings: Vec<Finding>,
    pub rounds: Vec<RoundReport>,
    pub elections: Vec<Election>,
    pub probes: Vec<Lane>,
    pub frameworks: Vec<Lane>,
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
            gaps_ms: Probe::ALL
                .into_iter()
                .zip(record.probes.iter().map(gap))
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
        plan: String,
        record: &Record,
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
        let probes = Probe::ALL.iter().zip(&record.probes).map(|(probe, track)| {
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
            plan,
            duration_ms: end_ms,
            max_gap_ms: record.max_gap_ms,
            findings,
            rounds: rounds.collect(),
            elections: record.elections.clone(),
            probes: probes.collect(),
            frameworks: frameworks.collect(),
        }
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
            None => f.write_str("no new leader")?,
        }
        for (probe, gap) in &self.gaps_ms {
            write!(f, ", {} {}", probe.name(), measured(*gap))?;
        }
        self.frameworks_ms
            .map_or(Ok(()), |ms| write!(f, ", frameworks {}", duration(ms)))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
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
