//! What the probes of a drill have seen so far, and what follows from it.

use std::collections::BTreeMap;

use serde::Serialize;

use super::schedule::Fault;
use super::track::Gap;
use super::{Attendance, Roll, Track, duration};
use crate::Finding;

/// How long the probes hurry after a fault has begun.
const HURRY_MS: u64 = 5000;
/// A read that takes this much longer suggests a fault that the drill has not caused.
const SLOW_READ_MS: u64 = 150;

/// One thing that a drill keeps trying.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Probe {
    Write,
    Read,
    Job,
    Stream,
    Lookup,
    /// The user's command or URL.
    Custom,
}

impl Probe {
    /// The probes of every drill.
    pub const BUILT_IN: [Self; 5] = [
        Self::Write,
        Self::Read,
        Self::Job,
        Self::Stream,
        Self::Lookup,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Read => "read",
            Self::Job => "job",
            Self::Stream => "stream",
            Self::Lookup => "lookup",
            Self::Custom => "custom",
        }
    }

    fn promise(self) -> &'static str {
        match self {
            Self::Write => "writes resume in time",
            Self::Read => "current reads resume in time",
            Self::Job => "jobs start in time",
            Self::Stream => "a framework's stream resumes in time",
            Self::Lookup => "service lookups resume in time",
            Self::Custom => "your own probe succeeds in time",
        }
    }

    /// Returns the pause between attempts during a fault, and otherwise. Writes and jobs are rare,
    /// because each displaces an entry of the cluster's history.
    fn pauses_ms(self) -> (u64, u64) {
        match self {
            Self::Write => (40, 2000),
            Self::Job => (250, 10_000),
            Self::Custom => (100, 250),
            Self::Read | Self::Stream | Self::Lookup => (20, 100),
        }
    }
}

/// A new leader.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Election {
    /// When the drill learned of it.
    pub at_ms: u64,
    pub member: u64,
    /// The time without a leader, as the winner has measured it.
    pub leaderless_ms: Option<u64>,
}

/// One fault.
#[derive(Debug, Clone, Serialize)]
pub struct Round {
    pub fault: Fault,
    pub member: u64,
    pub begin_ms: u64,
    /// When all probes and frameworks had resumed, if they did.
    pub resumed_ms: Option<u64>,
    /// When a fault with a stated duration ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_until_ms: Option<u64>,
    /// The leader's election timeout when the fault hit it. The followers wait that long before
    /// they replace a silent leader.
    pub election_timeout_ms: Option<u64>,
    /// The host names of the agents that went away with the fault, by their IDs.
    pub agents_away: BTreeMap<String, String>,
    /// When a follower was seen to be broken. The effect of any other fault is an election.
    #[serde(skip)]
    pub follower_down_ms: Option<u64>,
    /// Whether the repair has not begun yet.
    #[serde(skip)]
    pub is_in_effect: bool,
    /// Whether the repair has begun, and the masters are not healthy yet.
    #[serde(skip)]
    pub is_under_repair: bool,
}

impl Round {
    pub fn new(fault: Fault, member: u64, begin_ms: u64) -> Self {
        Self {
            fault,
            member,
            begin_ms,
            resumed_ms: None,
            held_until_ms: None,
            election_timeout_ms: None,
            agents_away: BTreeMap::new(),
            follower_down_ms: None,
            is_in_effect: fault != Fault::Transfer,
            is_under_repair: false,
        }
    }

    /// Returns the fault and its member in words.
    pub fn title(&self) -> String {
        match self.fault {
            Fault::BreakFollower => format!("{} {}", self.fault, self.member),
            _ => format!("{} member {}", self.fault, self.member),
        }
    }

    /// Returns when the probes had resumed, and a fault with a stated duration had ended.
    pub(super) fn end_ms(&self) -> Option<u64> {
        Some(self.resumed_ms?.max(self.held_until_ms.unwrap_or(0)))
    }
}

/// How long a drill continues after a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Persistence {
    None,
    /// It continues until a probe or a framework has waited for this long.
    UntilGapOf(u64),
    /// It continues until this time.
    Until(u64),
}

/// A framework in one response of the leader.
#[derive(Debug, Clone)]
pub struct Sighting {
    pub name: String,
    pub is_connected: bool,
    /// A value that changes whenever it subscribes.
    pub subscription: i64,
}

/// A framework that has been connected during the drill.
#[derive(Debug, Clone)]
pub(super) struct Framework {
    pub latest: Sighting,
    pub first_seen_ms: u64,
    pub last_seen_ms: u64,
    pub track: Track,
}

/// The observations of a drill.
#[derive(Debug, Clone)]
pub struct Record {
    pub(super) max_gap_ms: u64,
    pub rounds: Vec<Round>,
    /// It starts with the leader that the drill has found.
    pub elections: Vec<Election>,
    pub agents: Roll,
    pub(super) probes: BTreeMap<Probe, Track>,
    pub(super) frameworks: BTreeMap<String, Framework>,
    reads: u64,
    stale_reads: Vec<String>,
}

impl Record {
    pub fn new(leader: u64, max_gap_ms: u64) -> Self {
        let elections = vec![Election {
            at_ms: 0,
            member: leader,
            leaderless_ms: None,
        }];
        Self {
            max_gap_ms,
            rounds: Vec::new(),
            elections,
            agents: Roll::default(),
            probes: Probe::BUILT_IN.map(|it| (it, Track::default())).into(),
            frameworks: BTreeMap::new(),
            reads: 0,
            stale_reads: Vec::new(),
        }
    }

    /// Returns the history of a probe. The user's own is part of the drill from its first use.
    pub fn probe(&mut self, probe: Probe) -> &mut Track {
        self.probes.entry(probe).or_default()
    }

    /// Returns the latest leader that the drill knows of.
    pub fn leader(&self) -> u64 {
        self.elections.last().map_or(0, |it| it.member)
    }

    /// Returns the last leader other than this member before its latest election.
    pub fn leader_before(&self, member: u64) -> Option<u64> {
        let leaders = self.elections.iter().rev().map(|it| it.member);
        leaders
            .skip_while(|it| *it != member)
            .find(|it| *it != member)
    }

    /// Returns the members that may take over from a leader which has stranded an agent, best
    /// first. There are none if the drill has found it as the leader.
    pub fn successors_of(&self, member: u64, voters: &[u64]) -> Vec<u64> {
        let Some(previous) = self.leader_before(member) else {
            return Vec::new();
        };
        let mut successors = voters.to_vec();
        successors.retain(|it| *it != member && Some(*it) != self.broken_member());
        successors.sort_by_key(|it| *it != previous);
        successors
    }

    /// Returns the member that is broken now.
    pub fn broken_member(&self) -> Option<u64> {
        let round = self.rounds.last().filter(|it| it.is_in_effect);
        round.map(|it| it.member)
    }

    /// Returns the member whose whole machine a fault may be keeping down now.
    pub fn victim(&self) -> Option<u64> {
        let round = self.rounds.last().filter(|it| it.fault.may_stop_agents())?;
        (round.is_in_effect || round.is_under_repair).then_some(round.member)
    }

    /// Notes a listing of the agents that was received at this time.
    pub fn note_agents(&mut self, at_ms: u64, listed: &BTreeMap<String, Attendance>) {
        let (leader, has_victim) = (self.leader(), self.victim().is_some());
        let is_during_fault = has_victim && self.broken_member().is_some();
        let away = self.agents.note(at_ms, leader, listed, is_during_fault);
        if let Some(round) = self
            .rounds
            .last_mut()
            .filter(|it| it.fault.may_stop_agents())
        {
            round.agents_away.extend(away);
        }
    }

    /// Returns whether the job probe may leave a job on this agent behind, and submit another. The
    /// agent must be gone, and the leader that accepted the job must not have been able to know: a
    /// leader that was elected after the fault has to avoid that agent.
    pub fn excuses_job(&self, agent: &str, submitted_ms: u64) -> bool {
        let round = self.rounds.last();
        let elected = round.and_then(|it| self.election_of(it));
        self.agents.gone().contains(agent) && elected.is_none_or(|it| submitted_ms < it.at_ms)
    }

    /// Returns whether a probe should run, if its previous attempt ended at `idle_since_ms`.
    pub fn is_due(&self, probe: Probe, idle_since_ms: u64, now_ms: u64) -> bool {
        let track = &self.probes[&probe];
        let round = self.rounds.last().filter(|it| it.resumed_ms.is_none());
        let is_new = |it: &Round| track.settled_ms < Some(it.begin_ms);
        if track.waiting_since_ms.is_none() && round.is_some_and(is_new) {
            return true;
        }
        let hurries = round.is_some_and(|it| now_ms < it.begin_ms + HURRY_MS)
            || self.read_hangs(now_ms)
            || track.waiting_since_ms.is_some()
            || !self.has_met_the_fault(track);
        let (short, long) = probe.pauses_ms();
        now_ms >= idle_since_ms + if hurries { short } else { long }
    }

    /// It compares with the previous read, because all reads of a distant cluster are slow.
    fn read_hangs(&self, now_ms: u64) -> bool {
        let reads = &self.probes[&Probe::Read];
        let previous_ms = reads.gaps.last().map_or(0, |it| it.length_ms());
        reads.waiting_ms(now_ms) > SLOW_READ_MS + previous_ms
    }

    fn has_met_the_fault(&self, track: &Track) -> bool {
        let down_ms = self.rounds.last().and_then(|it| it.follower_down_ms);
        track.settled_ms >= self.elections.last().map(|it| it.at_ms).max(down_ms)
    }

    /// Returns whether all probes and frameworks work with the latest leader, and without a
    /// broken follower.
    pub fn has_resumed(&self) -> bool {
        let is_present = |it: &Framework| it.track.waiting_since_ms.is_none();
        self.probes.values().all(|it| self.has_met_the_fault(it))
            && self.frameworks.values().all(is_present)
    }

    /// Returns whether a probe has been waiting since this time. Its gap has no length yet.
    pub fn has_open_gap_from(&self, at_ms: u64) -> bool {
        let mut open = self.probes.values().filter_map(|it| it.waiting_since_ms);
        open.any(|since_ms| since_ms <= at_ms)
    }

    pub fn has_frameworks(&self) -> bool {
        !self.frameworks.is_empty()
    }

    /// Notes which write a read has returned, and which one was acknowledged before it began.
    pub fn note_read(&mut self, acknowledged: u64, returned: Option<u64>) {
        self.reads += 1;
        if returned < Some(acknowledged) {
            let returned = returned.map_or("nothing".to_owned(), |it| format!("write {it}"));
            self.stale_reads.push(format!(
                "write {acknowledged} was acknowledged, but a later read returned {returned}"
            ));
        }
    }

    /// Notes all registered frameworks by their IDs. An absence begins with the last response that
    /// has shown the previous subscription, so its length is an upper bound.
    pub fn note_frameworks(&mut self, now_ms: u64, mut seen: BTreeMap<String, Sighting>) {
        for (id, known) in &mut self.frameworks {
            let Some(sighting) = seen.remove(id) else {
                known.track.succeed(now_ms);
                continue;
            };
            if !sighting.is_connected || sighting.subscription != known.latest.subscription {
                known.track.begin(known.last_seen_ms);
            }
            if sighting.is_connected {
                known.track.succeed(now_ms);
            }
            (known.latest, known.last_seen_ms) = (sighting, now_ms);
        }
        for (id, latest) in seen.into_iter().filter(|it| it.1.is_connected) {
            let track = Track::default();
            let new = Framework {
                latest,
                first_seen_ms: now_ms,
                last_seen_ms: now_ms,
                track,
            };
            self.frameworks.insert(id, new);
        }
    }

    /// Returns whether one of the [`Self::findings`] is broken.
    pub fn is_violated(&self, now_ms: u64) -> bool {
        let is_late = |it: &Track| it.longest_ms(now_ms) > self.max_gap_ms;
        !self.stale_reads.is_empty() || self.tracks().any(is_late)
    }

    /// Returns whether a probe or a framework is still waiting, and has exceeded the limit.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        self.longest_wait_ms(now_ms) > self.max_gap_ms
    }

    /// Returns whether no leader has answered for longer than the limit.
    pub fn has_outage(&self, now_ms: u64) -> bool {
        self.probes[&Probe::Read].waiting_ms(now_ms) > self.max_gap_ms
    }

    /// Returns whether a violation ends the drill now.
    pub fn must_stop(&self, now_ms: u64, persistence: Persistence) -> bool {
        self.is_violated(now_ms)
            && match persistence {
                Persistence::None => true,
                Persistence::UntilGapOf(limit_ms) => self.longest_wait_ms(now_ms) > limit_ms,
                Persistence::Until(end_ms) => now_ms >= end_ms,
            }
    }

    fn longest_wait_ms(&self, now_ms: u64) -> u64 {
        let waits = self.tracks().map(|it| it.waiting_ms(now_ms));
        waits.max().unwrap_or(0)
    }

    fn tracks(&self) -> impl Iterator<Item = &Track> {
        let frameworks = self.frameworks.values().map(|it| &it.track);
        self.probes.values().chain(frameworks)
    }

    /// Returns the longest gap that overlaps a round.
    pub(super) fn gap_in(round: &Round, track: &Track, now_ms: u64) -> Option<Gap> {
        let end_ms = round.end_ms().unwrap_or(now_ms);
        let overlaps = |it: &Gap| it.end_ms >= round.begin_ms && it.begin_ms <= end_ms;
        track
            .gaps_until(now_ms)
            .filter(overlaps)
            .max_by_key(|it| it.length_ms())
    }

    /// Returns how often a framework has been present from a fault until the recovery.
    pub fn framework_failovers(&self) -> u64 {
        let present = |round: &Round| {
            let stayed = |it: &&Framework| {
                let effect_ms = self.effect_ms(round);
                it.first_seen_ms <= round.begin_ms
                    && effect_ms.is_some_and(|effect_ms| it.last_seen_ms >= effect_ms)
            };
            self.frameworks.values().filter(stayed).count() as u64
        };
        self.finished_rounds().map(present).sum()
    }

    pub(super) fn finished_rounds(&self) -> impl Iterator<Item = &Round> {
        self.rounds.iter().filter(|it| it.resumed_ms.is_some())
    }

    /// Returns the last election of a round.
    pub(super) fn election_of(&self, round: &Round) -> Option<&Election> {
        let times = round.begin_ms..=round.resumed_ms.unwrap_or(u64::MAX);
        self.elections
            .iter()
            .skip(1)
            .rfind(|it| times.contains(&it.at_ms))
    }

    /// Returns when the drill saw the effect of a round's fault.
    fn effect_ms(&self, round: &Round) -> Option<u64> {
        let elected_ms = self.election_of(round).map(|it| it.at_ms);
        elected_ms.max(round.follower_down_ms)
    }

    /// Judges the probes and the frameworks.
    pub fn findings(&self, now_ms: u64) -> Vec<Finding> {
        let mut findings =
            Vec::from_iter(self.probes.keys().map(|it| self.judge_probe(*it, now_ms)));
        let late = self.frameworks.values().flat_map(|it| {
            let excesses = self.excesses(&it.track, now_ms);
            excesses.map(|excess| format!("framework {} was disconnected {excess}", it.latest.name))
        });
        let promise = "frameworks resubscribe in time";
        let frameworks = Finding::new(promise, self.framework_failovers(), late.collect());
        findings.push(frameworks.unchecked_because("no framework went through a whole failover"));
        let promise = "a read shows every write that was acknowledged before it";
        findings.push(Finding::new(promise, self.reads, self.stale_reads.clone()));
        findings
    }

    fn judge_probe(&self, probe: Probe, now_ms: u64) -> Finding {
        let track = &self.probes[&probe];
        // A success from before the election proves nothing about the new leader.
        let has_succeeded = |round: &&Round| {
            let times = self.effect_ms(round)..=round.resumed_ms;
            track.gaps.iter().any(|it| times.contains(&Some(it.end_ms)))
        };
        let checked = self.finished_rounds().filter(has_succeeded).count();
        let excess = self
            .excesses(track, now_ms)
            .map(|it| format!("no success {it}"));
        let mut finding = Finding::new(probe.promise(), checked as u64, Vec::from_iter(excess));
        if checked < self.finished_rounds().count() {
            finding.note.clone_from(&track.obstacle);
        }
        finding
    }

    /// Describes each gap that exceeds the limit.
    fn excesses(&self, track: &Track, now_ms: u64) -> impl Iterator<Item = String> {
        let gaps = track.gaps_until(now_ms);
        gaps.filter(|it| it.length_ms() > self.max_gap_ms)
            .map(|gap| {
                let (length, limit) = (duration(gap.length_ms()), duration(self.max_gap_ms));
                let (text, error) = match track.waiting_since_ms == Some(gap.begin_ms) {
                    true => (
                        format!("for more than the limit of {limit}"),
                        track.error.as_ref(),
                    ),
                    false => (
                        format!("for {length}, and the limit is {limit}"),
                        track.past_errors.get(&gap.begin_ms),
                    ),
                };
                text + &error.map(|it| format!(": {it}")).unwrap_or_default()
            })
    }
}
