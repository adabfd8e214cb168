//! Jobs that compete for full agents all succeed, and evictions follow their rules.

use super::Finding;
use crate::history::{Competitor, Fact, Record, What};

const PROMISE: &str = "evictions need consent and use no retry, and gangs succeed as a whole";

pub fn check(records: &[Record]) -> Finding {
    let mut violations = Vec::new();
    let mut checked = 0;
    for record in records {
        let What::Final { fact } = &record.what else {
            continue;
        };
        let problem = match fact {
            Fact::Competitor(job) => problem(job),
            Fact::Queue { order, users } => {
                (order != "fair" || *users == 0).then_some("the fair policy or its usage was lost")
            }
            _ => continue,
        };
        checked += 1;
        violations.extend(problem.map(|problem| format!("{problem}: {fact:?}")));
    }
    Finding::new(PROMISE, checked, violations)
}

fn problem(job: &Competitor) -> Option<&'static str> {
    let last = job.started.iter().flatten().max();
    // The tasks of this workload fail only when they are stopped.
    if job.failures > 0 {
        Some("an eviction used a retry")
    } else if job.state != "succeeded" || job.finished.iter().any(Vec::is_empty) {
        Some("a job did not finish its work")
    } else if !job.preemptible && job.started.iter().any(|attempts| attempts.len() > 1) {
        Some("a task was evicted without consent")
    } else if job.gang && job.finished.iter().any(|own| own.iter().max() != last) {
        Some("a gang succeeded only partially")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn violations(fact: Fact) -> usize {
        let mut history = History::default();
        history.fact(1, "jobs", fact);
        check(&history.done()).count
    }

    /// Checks a variation of a job whose first task was evicted once.
    fn evicted(change: fn(&mut Competitor)) -> usize {
        let mut job = Competitor {
            preemptible: true,
            state: "succeeded".to_owned(),
            started: vec![vec![1, 2], vec![1]],
            finished: vec![vec![2], vec![1]],
            ..Competitor::default()
        };
        change(&mut job);
        violations(Fact::Competitor(job))
    }

    #[test]
    fn eviction_needs_consent_and_uses_no_retry() {
        assert_eq!(evicted(|_| {}), 0);
        assert_eq!(evicted(|job| job.preemptible = false), 1);
        assert_eq!(evicted(|job| job.failures = 1), 1);
    }

    #[test]
    fn unfinished_work_is_found() {
        assert_eq!(evicted(|job| job.state = "queued".to_owned()), 1);
        assert_eq!(evicted(|job| job.finished[0].clear()), 1);
    }

    #[test]
    fn all_tasks_of_a_gang_must_finish_its_last_attempt() {
        assert_eq!(evicted(|job| job.gang = true), 1);
        let whole = evicted(|job| {
            job.gang = true;
            job.started[1].push(2);
            job.finished[1].push(2);
        });
        assert_eq!(whole, 0);
    }

    #[test]
    fn lost_policy_and_lost_usage_are_found() {
        for (order, users, expected) in [("fair", 1, 0), ("fcfs", 1, 1), ("fair", 0, 1)] {
            let order = order.to_owned();
            assert_eq!(violations(Fact::Queue { order, users }), expected);
        }
    }
}
