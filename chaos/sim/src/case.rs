//! The scenario of a seed: its participants, faults and operator actions. A [`Cut`] removes parts
//! of it, to find out which ones a failure needs.

use std::fmt;

use caprock_jobs::Spec;

use crate::agent::machine;
use crate::fault::{self, Fault};
use crate::jobs::{self, Request};
use crate::operator::{self, Operation};
use crate::pace::Pace;
use crate::rng::Rng;

/// An action scheduled at a time since the start, in milliseconds.
#[derive(Debug, Clone, PartialEq)]
pub struct Planned<T> {
    /// Its index in the seed's full plan, which a cut does not change.
    pub number: usize,
    pub at: i64,
    pub what: T,
}

/// The initial configuration of a simulated world.
#[derive(Debug, Clone)]
pub struct Case {
    pub seed: u64,
    pub pace: Pace,
    pub members: usize,
    pub agents: usize,
    /// The numbers of the frameworks that take part.
    pub frameworks: Vec<usize>,
    /// The duration of the fault phase, in milliseconds.
    pub trouble: i64,
    pub faults: Vec<Planned<Fault>>,
    pub operations: Vec<Planned<Operation>>,
    /// The requests to the job runner. Without any, the runner is not started.
    pub job_requests: Vec<Planned<Request>>,
    /// The number of entries between a member's snapshots.
    pub snapshot_every: usize,
    /// Whether agents lend revocable resources.
    pub lends: bool,
    /// Whether agents have GPUs, for which gangs compete.
    pub has_gpus: bool,
    /// Whether the schedulers have default settings, and only masters fail.
    pub has_default_schedulers: bool,
    /// Whether the frameworks use subroles of the roles that have quotas.
    pub has_subroles: bool,
}

/// The parts of a seed's scenario to keep.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cut {
    /// The faults to keep, by number, or `None` for all.
    pub faults: Option<Vec<usize>>,
    pub operations: Option<Vec<usize>>,
    pub job_requests: Option<Vec<usize>>,
    pub frameworks: Option<Vec<usize>>,
    pub agents: Option<usize>,
    pub trouble: Option<i64>,
}

impl Case {
    pub fn of(seed: u64) -> Self {
        let mut case = Self::without_resumptions(seed);
        crate::resumptions::plan(&mut case, &mut Rng::new(seed, 500));
        case
    }

    fn without_resumptions(seed: u64) -> Self {
        if seed >= jobs::full_queue::FIRST_SEED {
            return Self::of_full_queue(seed);
        }
        if seed >= jobs::projects::FIRST_SEED {
            return Self::of_projects(seed);
        }
        if jobs::short_tasks::is_chosen(seed) {
            return Self::of_short_tasks(seed);
        }
        if crate::outages::is_chosen(seed) {
            return Self::of_long_outages(seed);
        }
        if jobs::writers::is_chosen(seed) {
            return Self::of_single_writers(seed);
        }
        let mut case = Self::without_lending(seed);
        jobs::plan_time_limits(&mut case, &mut Rng::new(seed, 400));
        crate::lending::plan(&mut case, &mut Rng::new(seed, 50));
        jobs::plan_gangs(&mut case, &mut Rng::new(seed, 23));
        jobs::plan_arrays(&mut case, &mut Rng::new(seed, 24));
        jobs::plan_teams(&mut case, &mut Rng::new(seed, 75));
        crate::lost_machines::plan(&mut case, &mut Rng::new(seed, 103));
        case
    }

    /// Returns a cluster with one agent, and without faults, frameworks, jobs or an operator.
    pub(crate) fn calm(seed: u64) -> Self {
        Self {
            seed,
            pace: Pace::Dense,
            members: 3,
            agents: 1,
            frameworks: Vec::new(),
            trouble: 0,
            faults: Vec::new(),
            operations: Vec::new(),
            job_requests: Vec::new(),
            snapshot_every: 300,
            lends: false,
            has_gpus: false,
            has_default_schedulers: false,
            has_subroles: false,
        }
    }

    /// Returns the scenario of a seed without guarantees, GPUs or revocable resources.
    fn without_lending(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 1);
        let pace = if rng.chance(75) {
            Pace::Dense
        } else {
            Pace::Real
        };
        let members = *rng.pick(&[3, 3, 3, 5]).unwrap_or(&3);
        let agents = 1 + rng.index(4);
        let frameworks = (0..1 + rng.index(4)).collect();
        let ticks = rng.between(60, 160);
        let trouble = ticks * pace.tick();
        let snapshot_every = *rng.pick(&[20, 60, 300]).unwrap_or(&60);
        let mut case = Self {
            seed,
            pace,
            members,
            agents,
            frameworks,
            trouble,
            faults: Vec::new(),
            operations: Vec::new(),
            job_requests: Vec::new(),
            snapshot_every,
            lends: false,
            has_gpus: false,
            has_default_schedulers: false,
            has_subroles: false,
        };
        case.faults = fault::plan(&case, &mut Rng::new(seed, 2));
        case.operations = operator::plan(&case, &mut Rng::new(seed, 3));
        case.job_requests = jobs::plan(&case, &mut Rng::new(seed, 20));
        machine::plan(&mut case, &mut Rng::new(seed, 40));
        case
    }

    /// Returns the definitions that the user submits.
    pub fn planned_jobs(&self) -> impl Iterator<Item = &Spec> {
        self.job_requests.iter().flat_map(|it| match &it.what {
            Request::Submit(specs) => &specs[..],
            _ => &[],
        })
    }

    pub fn add_fault(&mut self, at: i64, what: Fault) {
        let number = self.faults.len();
        self.faults.push(Planned { number, at, what });
    }

    pub fn add_operation(&mut self, at: i64, what: Operation) {
        let number = self.operations.len();
        self.operations.push(Planned { number, at, what });
    }

    /// Applies the cut to this case.
    pub fn cut(mut self, cut: &Cut) -> Self {
        if let Some(keep) = &cut.faults {
            self.faults.retain(|fault| keep.contains(&fault.number));
        }
        if let Some(keep) = &cut.operations {
            self.operations.retain(|one| keep.contains(&one.number));
        }
        if let Some(keep) = &cut.job_requests {
            self.job_requests.retain(|one| keep.contains(&one.number));
        }
        if let Some(keep) = &cut.frameworks {
            self.frameworks.retain(|number| keep.contains(number));
        }
        if let Some(agents) = cut.agents {
            self.agents = agents.max(1);
        }
        if let Some(trouble) = cut.trouble {
            self.trouble = trouble;
            self.faults.retain(|fault| fault.at <= trouble);
            self.operations.retain(|one| one.at <= trouble);
            self.job_requests.retain(|one| one.at <= trouble);
        }
        self
    }
}

impl fmt::Display for Cut {
    /// Formats the cut as command-line arguments.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |numbers: &Vec<usize>| {
            let words: Vec<String> = numbers.iter().map(ToString::to_string).collect();
            if words.is_empty() {
                "none".to_owned()
            } else {
                words.join(",")
            }
        };
        let lists = [
            ("faults", &self.faults),
            ("operations", &self.operations),
            ("job-requests", &self.job_requests),
            ("frameworks", &self.frameworks),
        ];
        for (name, numbers) in lists {
            if let Some(numbers) = numbers {
                write!(f, " --{name} {}", list(numbers))?;
            }
        }
        if let Some(agents) = self.agents {
            write!(f, " --agents {agents}")?;
        }
        if let Some(trouble) = self.trouble {
            write!(f, " --trouble {trouble}")?;
        }
        Ok(())
    }
}
