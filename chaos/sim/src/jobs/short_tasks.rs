//! A workload of arrays whose tasks take milliseconds, so that the runner launches them in lists.
//! An array finishes within about a second, so requests, drains and faults aim at that second.

use caprock_job_runner::Action;
use caprock_jobs::Spec;
use caprock_jobs::spec::{IndexSet, Megabytes};

use super::user::{Request, small_job};
use crate::case::{Case, Planned};
use crate::fault::{self, Fault};
use crate::operator::{self, Operation};
use crate::rng::Rng;

/// The command of short tasks. The longest usual duration in milliseconds follows, and then the
/// percentages of the tasks that take much longer, and of those that fail.
pub const BRIEF: &str = "brief";
/// The seeds with this scenario start after the fixed seeds of the others.
const FIRST_SEED: u64 = 5_001;
/// It is prime, so that the scenario meets all those that are chosen by a remainder of the seed.
const EVERY: u64 = 11;
/// The time after a submission at which the other events aim.
const BUSY_MS: i64 = 700;

/// Returns the seed with this number among those that have the scenario.
pub fn seed(number: u64) -> u64 {
    FIRST_SEED + number * EVERY
}

pub fn is_chosen(seed: u64) -> bool {
    seed.checked_sub(FIRST_SEED)
        .is_some_and(|offset| offset.is_multiple_of(EVERY))
}

/// Draws the duration of a task with a [`BRIEF`] command, and whether it fails.
pub fn draw_run(command: &str, rng: &mut Rng) -> (i64, bool) {
    let numbers = command.split(' ').filter_map(|word| word.parse().ok());
    let [usual_ms, slow, failing] = Vec::<u64>::from_iter(numbers)[..] else {
        panic!("'{command}' does not have three numbers");
    };
    let longest_ms = if rng.chance(slow) { 600 } else { usual_ms };
    (rng.below(longest_ms) as i64, rng.chance(failing))
}

/// Makes a job an array of short tasks, of which two or three fit on an agent.
pub(super) fn shorten(spec: &mut Spec, count: u32, rng: &mut Rng) {
    let usual_ms = [2, 10, 40][rng.index(3)];
    let (slow, failing) = (2 * rng.below(2), [0, 0, 4][rng.index(3)]);
    spec.command = format!("{BRIEF} {usual_ms} {slow} {failing}");
    spec.count = count;
    spec.cpus = 0.3;
    spec.mem = Megabytes([300.0, 400.0][rng.index(2)]);
}

impl Case {
    /// Returns whether any job has short tasks.
    pub fn has_short_tasks(&self) -> bool {
        self.planned_jobs().any(|it| it.command.starts_with(BRIEF))
    }

    pub(crate) fn of_short_tasks(seed: u64) -> Self {
        let rng = &mut Rng::new(seed, 122);
        let mut case = Self {
            agents: 1 + rng.index(3),
            frameworks: Vec::from_iter(rng.chance(15).then_some(0)),
            trouble: 5_000,
            snapshot_every: [20, 60, 300][rng.index(3)],
            ..Self::calm(seed)
        };
        case.faults = fault::plan(&case, rng);
        if rng.chance(25) {
            case.operations = operator::plan(&case, rng);
        }
        if rng.chance(30) {
            let (role, cpus) = ("jobs", 1);
            case.add_operation(rng.between(0, 1_000), Operation::SetQuota { role, cpus });
        }
        let mut requests = Vec::new();
        let mut at = rng.between(300, 1_000);
        for number in 0..2 {
            let array = case.array_of_short_tasks(number, rng);
            let later = case.requests_about(&array, rng);
            requests.push((at, Request::Submit(vec![array])));
            requests.extend(later.into_iter().map(|what| (at, what)));
            case.aim_faults(at, rng);
            at += rng.between(0, 3 * BUSY_MS);
        }
        let planned = |(number, (at, what))| Planned { number, at, what };
        case.job_requests = requests.into_iter().enumerate().map(planned).collect();
        case
    }

    fn array_of_short_tasks(&self, number: usize, rng: &mut Rng) -> Spec {
        let mut spec = small_job(self, &format!("short{number}"), BRIEF);
        shorten(&mut spec, 30 + rng.below(60) as u32, rng);
        spec.retries = rng.below(3) as u32;
        spec.preemptible = rng.chance(40);
        if rng.chance(30) {
            spec.max_running = 1 + rng.below(3) as u32;
        }
        if rng.chance(20) {
            spec.max_failures = 1 + rng.below(3) as u32;
        }
        spec
    }

    /// Generates the requests that follow the submission of an array, three ticks apart.
    fn requests_about(&self, array: &Spec, rng: &mut Rng) -> Vec<Request> {
        let name = || array.name.clone();
        let mut other = small_job(self, &format!("{}-other", array.name), BRIEF);
        shorten(&mut other, 1 + rng.below(4) as u32, rng);
        match rng.below(7) {
            0 => vec![Request::Cancel(name())],
            1 | 2 => {
                // Every third index hits running, waiting and finished tasks of the lists.
                let indexes = (0..array.count).step_by(3).map(|it| it.to_string());
                let indexes = Vec::from_iter(indexes).join(",");
                let indexes = IndexSet::parse(&indexes).expect("the indexes are valid");
                let mut requests = vec![Request::CancelTasks(name(), indexes.clone())];
                if rng.chance(50) {
                    requests.push(Request::Retry(name(), Some(indexes)));
                }
                requests
            }
            3 => vec![
                Request::Act(name(), Action::Hold),
                Request::Act(name(), Action::Release),
            ],
            4 | 5 if array.preemptible => {
                other.priority = 1;
                vec![Request::Submit(vec![other])]
            }
            4 => {
                other.after.push(name());
                vec![Request::Submit(vec![other])]
            }
            _ => Vec::new(),
        }
    }

    /// Adds faults and a drain to the time in which an array runs.
    fn aim_faults(&mut self, submitted_at: i64, rng: &mut Rng) {
        for _ in 0..rng.index(4) {
            let (agent, ms) = (rng.index(self.agents), rng.between(10, 500));
            let (back, one_way) = (ms, rng.chance(40));
            let fault = match rng.below(14) {
                0 | 1 => Fault::CrashLeader { back },
                2 => Fault::TransferLeader { to: rng.index(3) },
                3 => Fault::PowerOffLeader { back },
                4 | 5 => Fault::CrashAgent { agent, back },
                6 | 7 => Fault::RebootAgent { agent, back },
                8 => Fault::CutLink { agent },
                9 => Fault::PauseAgent { agent, ms },
                10 => Fault::IsolateLeader { one_way, ms },
                11 => Fault::DamageAgentDisk { agent, back },
                12 => Fault::RetireAgent { agent },
                _ => {
                    // The longest outlast `lost_after` and the leader's ping timeout.
                    let ms = 12 * ms;
                    Fault::IsolateAgent { agent, one_way, ms }
                }
            };
            self.add_fault(submitted_at + rng.between(50, BUSY_MS), fault);
        }
        if rng.chance(15) {
            let (agent, gone) = (rng.index(self.agents), rng.chance(20));
            let at = submitted_at + rng.between(50, BUSY_MS);
            self.add_operation(at, Operation::Drain { agent, gone });
        }
    }
}
