//! Leaders that resume in the same term. In these seeds, a leader without a majority usually keeps
//! its term while nobody else can be elected. Additional faults make all followers hang, often just
//! as an entry is appended, and their disks may return after their heartbeats.

use caprock_model::{job_runner, marks};
use caprock_proto::caprock::registry::Entry;
use caprock_proto::caprock::registry::entry::Command;

use crate::case::Case;
use crate::event::Event;
use crate::fault::Fault;
use crate::jobs::full_queue;
use crate::node::Node;
use crate::rng::Rng;
use crate::world::World;

/// Each workload has a range of seeds that starts at a multiple of this.
const RANGE: u64 = 1_000_000_000_000_000_000;
/// In each range, the seeds with resumptions start after the fixed seeds of the other scenarios.
const FIRST_SEED: u64 = 20_000;
/// It is prime, so that the scenario meets all those that are chosen by a remainder of the seed.
const PERIOD: u64 = 17;

/// Returns whether leaders resume in this seed, which is so for about a third of them.
pub fn is_chosen(seed: u64) -> bool {
    seed % RANGE >= FIRST_SEED && (4..9).contains(&(seed % PERIOD))
}

/// Returns the seeds with resumptions, starting at this one.
pub fn seeds_from(first: u64) -> impl Iterator<Item = u64> {
    (first..u64::MAX).filter(|seed| is_chosen(*seed))
}

/// Returns the seed with this number among those that have resumptions.
pub fn seed(number: u64) -> u64 {
    let found = seeds_from(FIRST_SEED).nth(number as usize);
    found.unwrap_or(FIRST_SEED)
}

/// A kind of entry on which the leader must act once it is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Launch,
    Teardown,
    Drain,
    Kill,
    JobLaunch,
    JobWrite,
}

impl Kind {
    const ALL: [Self; 6] = [
        Self::Launch,
        Self::Teardown,
        Self::Drain,
        Self::Kill,
        Self::JobLaunch,
        Self::JobWrite,
    ];

    fn of(entry: &Entry) -> Option<Self> {
        Some(match entry.command.as_ref()? {
            Command::Launch(it) if job_runner::is_reserved_id(&it.framework_id) => Self::JobLaunch,
            Command::Launch(_) => Self::Launch,
            Command::RemoveFramework(it) if it.expired_deadline_ms.is_none() => Self::Teardown,
            Command::DrainAgent(_) => Self::Drain,
            Command::RequestKill(_) => Self::Kill,
            Command::WriteJobs(_) => Self::JobWrite,
            _ => return None,
        })
    }

    fn note_commit_in_a_gap(self) {
        match self {
            Self::Launch => marks::reach("launch_commits_in_a_gap"),
            Self::Teardown => marks::reach("teardown_commits_in_a_gap"),
            Self::Drain => marks::reach("drain_commits_in_a_gap"),
            Self::Kill => marks::reach("kill_commits_in_a_gap"),
            Self::JobLaunch => marks::reach("launch_of_a_job_commits_in_a_gap"),
            Self::JobWrite => marks::reach("write_of_the_job_runner_commits_in_a_gap"),
        }
    }
}

/// A pause of all followers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hang {
    /// The entry with which it begins. Without one, it begins immediately.
    awaits: Option<Kind>,
    ms: i64,
    /// How much longer the followers' disks hang.
    disks_ms: i64,
}

/// Adds hangs to the faults of these seeds.
pub(crate) fn plan(case: &mut Case, rng: &mut Rng) {
    if !is_chosen(case.seed) {
        return;
    }
    let election = case.pace.election();
    // The oracles of the other workloads expect that no agent is disturbed.
    let may_pause_agents = !case.has_default_schedulers && case.seed < full_queue::FIRST_SEED;
    for _ in 0..rng.between(2, 6) {
        let at = rng.between(case.pace.tick(), case.trouble - election);
        let mut hang = Hang {
            awaits: None,
            ms: rng.between(2 * election, 8 * election),
            disks_ms: rng.between(-2 * election, 4 * election).max(0),
        };
        match rng.below(10) {
            0..=5 => {
                hang.awaits = rng.pick(&Kind::ALL).copied();
                case.add_fault(at / 2, Fault::HangFollowers(hang));
            }
            // An agent reads the greeting of a new leader only after that leader has resumed.
            6 | 7 if may_pause_agents => {
                let (agent, to) = (rng.index(60), rng.index(60));
                let ms = 2 * election + hang.ms + hang.disks_ms;
                case.add_fault(at, Fault::PauseAgent { agent, ms });
                case.add_fault(at, Fault::TransferLeader { to });
                case.add_fault(at + election, Fault::HangFollowers(hang));
            }
            _ => case.add_fault(at, Fault::HangFollowers(hang)),
        }
    }
}

impl World {
    /// Begins a hang, or lets it wait for its entry.
    pub(crate) fn prepare_hang(&mut self, hang: Hang) {
        match hang.awaits {
            Some(_) => self.quorum.traps.push(hang),
            None => self.hang_followers(hang),
        }
    }

    /// Begins a hang that has waited for this entry, before the followers receive it.
    pub(crate) fn spring_trap(&mut self, entry: &Entry) {
        let (kind, traps) = (Kind::of(entry), &mut self.quorum.traps);
        if let Some(at) = traps.iter().position(|it| it.awaits == kind)
            && !self.quiet
        {
            let hang = traps.remove(at);
            self.hang_followers(hang);
        }
    }

    fn hang_followers(&mut self, hang: Hang) {
        let Some(leader) = self.quorum.leader else {
            return;
        };
        for member in (0..self.members.len()).filter(|it| *it != leader) {
            let node = Node::Member(member);
            self.pause(node, hang.ms);
            self.members[member].disk_hangs = true;
            self.after(hang.ms + hang.disks_ms, Event::DiskFits { node });
        }
    }

    /// Draws whether a leader without a majority keeps its term for another election timeout.
    pub(crate) fn keeps_term(&mut self) -> bool {
        is_chosen(self.case.seed)
            && self.candidates().is_empty()
            && self.rngs.resumptions.chance(95)
    }

    /// Draws whether an agent gets no notice of a gap. A real master sends the notices in slices,
    /// and stops when it resumes.
    pub(crate) fn skips_notice(&mut self, member: usize) -> bool {
        self.quorum.is_suspended(member) && self.rngs.resumptions.chance(60)
    }

    /// Records a resumption. The entries after `committed` were in flight when the gap began.
    pub(crate) fn note_resumption(&mut self, member: usize, committed: usize) {
        self.note(|| format!("member {member} resumes in its term"));
        marks::reach("leader_resumes");
        let in_flight = self.quorum.log[committed..].iter().flatten();
        for kind in in_flight.filter_map(|entry| Kind::of(entry)) {
            kind.note_commit_in_a_gap();
        }
    }
}
