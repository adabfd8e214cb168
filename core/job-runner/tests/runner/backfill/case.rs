//! A random cluster and its workload. Times are seconds from the start.

use caprock_jobs::spec::{Megabytes, Span};
use caprock_jobs::{Order, Rules, Spec};
use proptest::option::weighted;
use proptest::prelude::*;

/// Only the first role may have a limit.
pub const ROLES: [&str; 3] = ["a", "b", "c"];
/// The role of the framework, whose weight is 1.
pub const FRAMEWORK: &str = "framework";
/// What the plan adds to a time limit: a second for the start, and the grace period.
const OVERHEAD: i64 = 4;

/// CPUs, memory in units of 1,000 MB, and GPUs.
pub type Size = [i64; 3];

#[derive(Clone, Debug)]
pub struct Case {
    pub rules: Rules,
    pub agents: Vec<Agent>,
    /// The CPUs that the first role may use.
    pub limit: Option<i64>,
    pub weights: [i64; 3],
    /// The size and the duration of each task that the framework launches when it can.
    pub framework: Vec<(Size, i64)>,
    pub jobs: Vec<Work>,
}

#[derive(Clone, Debug)]
pub struct Agent {
    pub size: Size,
    pub rack: u8,
    /// The start and the end of its maintenance.
    pub window: Option<(i64, i64)>,
}

#[derive(Clone, Debug)]
pub struct Work {
    /// The time since the previous submission.
    pub gap: i64,
    pub role: usize,
    pub user: u8,
    pub priority: i32,
    pub size: Size,
    pub count: u32,
    pub is_gang: bool,
    /// Whether the tasks of a gang need an agent each.
    pub is_apart: bool,
    pub rack: Option<u8>,
    /// The longest that a task runs, and whether that is its time limit.
    pub seconds: i64,
    pub has_limit: bool,
    /// How much of that time its tasks take, in percent.
    pub percent: i64,
}

impl Work {
    pub fn spec(&self) -> Spec {
        Spec {
            role: Some(ROLES[self.role].to_owned()),
            user: format!("user{}", self.user),
            priority: self.priority,
            cpus: self.size[0] as f64,
            mem: Megabytes(self.size[1] as f64 * 1000.0),
            gpus: self.size[2] as u32,
            count: self.count,
            gang: self.is_gang,
            one_per_agent: self.is_apart,
            constraints: Vec::from_iter(self.rack.map(|rack| format!("rack == r{rack}"))),
            time_limit: self.has_limit.then(|| Span::secs(self.seconds)),
            stop_grace: Some(Span::secs(OVERHEAD - 1)),
            // No duration is learnt for a job that is named after its command.
            ..Spec::new("work", "work")
        }
    }

    /// Returns the number of tasks that start together.
    pub fn tasks(&self) -> i64 {
        if self.is_gang { self.count.into() } else { 1 }
    }

    /// Returns the longest that a task can hold its resources.
    pub fn span(&self) -> Option<i64> {
        self.has_limit.then_some(self.seconds + OVERHEAD)
    }

    /// Returns how long the task with this number takes.
    pub fn takes(&self, number: usize) -> i64 {
        let percent = (self.percent + 17 * (number as i64 % 3)).min(100);
        1 + (self.seconds + OVERHEAD - 1) * percent / 100
    }
}

fn any_agent() -> impl Strategy<Value = Agent> {
    let window = (10..300i64, 5..100i64).prop_map(|(start, length)| (start, start + length));
    ([2..=8i64, 4..=16, 0..=2], 0..2u8, weighted(0.3, window))
        .prop_map(|(size, rack, window)| Agent { size, rack, window })
}

fn any_size() -> impl Strategy<Value = Size> {
    prop_oneof![
        2 => [1..=2i64, 1..=2, 0..=0],
        2 => [1..=8i64, 1..=10, 0..=0],
        1 => [1..=3i64, 1..=6, 1..=2],
    ]
}

fn any_work() -> impl Strategy<Value = Work> {
    let often = prop::bool::weighted;
    let who = (0..12i64, 0..ROLES.len(), 0..2u8, often(0.12));
    let size = (any_size(), 1..=4u32, often(0.35), often(0.3));
    let time = (prop_oneof![2..20i64, 20..150i64], often(0.75), 5..130i64);
    (who, size, weighted(0.3, 0..2u8), time).prop_map(|(who, size, rack, time)| Work {
        gap: who.0,
        role: who.1,
        user: who.2,
        priority: who.3.into(),
        size: size.0,
        count: size.1,
        is_gang: size.2,
        is_apart: size.2 && size.3,
        rack,
        seconds: time.0,
        has_limit: time.1,
        percent: time.2,
    })
}

pub fn any_case() -> impl Strategy<Value = Case> {
    let order = prop::sample::select(vec![Order::Fcfs, Order::Fcfs, Order::Sjf, Order::Fair]);
    let rules =
        (order, prop::bool::weighted(0.85)).prop_map(|(order, backfill)| Rules { order, backfill });
    let agents = prop::collection::vec(any_agent(), 1..5);
    let jobs = prop::collection::vec(any_work(), 3..15);
    let kind = (1..=ROLES.len(), prop::bool::weighted(0.7));
    let framework = weighted(0.3, prop::collection::vec((any_size(), 5..200i64), 1..12));
    let others = (
        weighted(0.25, 3..14i64),
        [1..=3i64, 1..=3, 1..=3],
        framework,
    );
    let all = (rules, agents, others, jobs, kind);
    all.prop_map(|(rules, agents, others, mut jobs, (roles, has_limits))| {
        let (limit, weights, framework) = others;
        for work in &mut jobs {
            work.role %= roles;
            work.has_limit |= has_limits;
        }
        Case {
            rules,
            agents,
            limit,
            weights,
            framework: framework.unwrap_or_default(),
            jobs,
        }
    })
}
