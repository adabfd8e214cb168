//! A workload in which two users submit pipelines with workspaces, results and inputs, and cancel
//! and clean some of their jobs. Meanwhile the masters' disks fill up or are lost, uploads are
//! abandoned, and masters are replaced.

use caprock_jobs::Spec;

use super::user::{Request, small_job};
use crate::case::{Case, Planned};
use crate::fault::{self, Fault};
use crate::operator::{self, Operation};
use crate::rng::Rng;
use crate::store::{OWNERS, contents};

/// The seeds with this scenario start here, and end where those with a full queue begin.
pub const FIRST_SEED: u64 = 8_000_000_000_000_000_000;
/// The number of these seeds.
pub const SEEDS: u64 = super::full_queue::FIRST_SEED - FIRST_SEED;
/// In one of this many seeds, the second job has short tasks.
const SHORT_EVERY: u64 = 5;

/// Returns the seed with this number among those with short tasks.
pub fn seed_with_short_tasks(number: u64) -> u64 {
    FIRST_SEED + number * SHORT_EVERY + 1
}

impl Case {
    /// Returns whether the masters have stores.
    pub fn has_store(&self) -> bool {
        (FIRST_SEED..FIRST_SEED + SEEDS).contains(&self.seed)
    }

    pub(crate) fn of_projects(seed: u64) -> Self {
        let rng = &mut Rng::new(seed, 130);
        let mut case = Self {
            members: if rng.chance(20) { 5 } else { 3 },
            agents: 1 + rng.index(3),
            // Holds and retentions end within this time.
            trouble: rng.between(30_000, 70_000),
            snapshot_every: *rng.pick(&[20, 60, 300]).unwrap_or(&60),
            ..Self::calm(seed)
        };
        case.faults = fault::plan(&case, &mut Rng::new(seed, 2));
        case.operations = operator::plan(&case, &mut Rng::new(seed, 3));
        // Only replacements change the members here, because they ask the store first.
        let changes_members =
            |it: Operation| matches!(it, Operation::AddMember | Operation::RemoveMember { .. });
        case.operations.retain(|it| !changes_members(it.what));
        case.plan_pipelines(rng);
        case.plan_faults_of_stores(rng);
        // Damage excuses a missing copy, so most seeds have none.
        if seed % 4 == 3 {
            for _ in 0..10 {
                let (at, member) = (rng.between(100, case.trouble), rng.index(60));
                case.add_fault(at, Fault::DamageChunk { member });
            }
        }
        super::nightly::plan(&mut case);
        super::releases::plan(&mut case);
        case
    }

    fn plan_pipelines(&mut self, rng: &mut Rng) {
        let count = 5 + rng.index(10);
        let mut times = Vec::from_iter((0..count).map(|_| rng.between(0, self.trouble)));
        times.sort_unstable();
        let mut jobs: Vec<Spec> = Vec::new();
        for (number, at) in times.into_iter().enumerate() {
            let earlier = rng.pick(&jobs).map(|it| it.name.clone());
            let what = match (rng.below(10), earlier) {
                (0..=2, Some(name)) => Request::Clean(name),
                (3, Some(name)) => Request::Cancel(name),
                _ => Request::Submit(self.pipeline(rng, &mut jobs)),
            };
            self.job_requests.push(Planned { number, at, what });
        }
    }

    /// Generates jobs with one workspace, which read each other's results and those of earlier
    /// jobs.
    fn pipeline(&self, rng: &mut Rng, jobs: &mut Vec<Spec>) -> Vec<Spec> {
        let (first, owner) = (jobs.len(), OWNERS[rng.index(OWNERS.len())]);
        let workspace = contents::workspace(rng.index(contents::WORKSPACES)).id();
        for _ in 0..1 + rng.index(3) {
            let command = if rng.chance(10) { "fail" } else { "succeed" };
            let mut spec = small_job(self, &format!("step{}", jobs.len()), command);
            owner.clone_into(&mut spec.user);
            spec.count = 1 + rng.below(3) as u32;
            if self.seed % SHORT_EVERY == 1 && jobs.len() == 1 {
                super::short_tasks::shorten(&mut spec, 8 * self.agents as u32, rng);
            }
            spec.retries = rng.below(4) as u32;
            spec.workspace = rng.chance(80).then(|| workspace.to_string());
            spec.results
                .extend(rng.chance(85).then(|| "out".to_owned()));
            // An older input has often expired, which makes the runner refuse all of these jobs.
            let oldest = if rng.chance(20) { 0 } else { first };
            let readable = jobs[oldest..].iter();
            let readable = readable.filter(|it| it.user == owner && !it.results.is_empty());
            let inputs = readable.rev().take(rng.index(3));
            spec.inputs = inputs.map(|it| it.name.clone()).collect();
            jobs.push(spec);
        }
        jobs[first..].to_vec()
    }

    fn plan_faults_of_stores(&mut self, rng: &mut Rng) {
        for _ in 0..rng.index(9) {
            let (at, member) = (rng.between(100, self.trouble), rng.index(60));
            let ms = rng.between(500, 20_000);
            let fault = match rng.below(4) {
                0 => Fault::AbandonUpload { owner: member },
                1 => Fault::WipeMember { member, back: 500 },
                _ => Fault::FillStore { member, ms },
            };
            self.add_fault(at, fault);
        }
        if self.members == 3 && rng.chance(50) {
            let mut at = rng.between(self.trouble / 4, self.trouble / 2);
            for _ in 0..self.members {
                let full_ms = rng.chance(50).then(|| rng.between(500, 15_000));
                self.add_fault(at, Fault::ReplaceMember { full_ms });
                at += rng.between(0, self.trouble / 8);
            }
        }
    }
}
