//! Replays a workload through the queue to measure how long jobs wait under each policy.

use std::collections::BTreeSet;

use caprock_model::{DurationMs, Millis, Quantities};

use crate::job::JobId;
use crate::queue::{Anywhere, Item, Node, Rules, plan, sort};

/// A job of the workload.
#[derive(Clone, Debug)]
pub struct Work {
    pub submitted: Millis,
    /// The job's actual run time.
    pub takes: DurationMs,
    /// The duration that its user declared.
    pub declared: Option<DurationMs>,
    pub demand: Quantities,
}

/// How long each job waited, and when the last one finished.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The waiting time of each job, in the order of the workload.
    pub waits: Vec<DurationMs>,
    /// The time from the first submission until the last job finished.
    pub makespan: DurationMs,
}

/// Runs the workload, in the order of its submissions, on these agents. A job that runs longer than
/// declared is not killed.
pub fn run(rules: Rules, agents: &[Quantities], workload: &[Work]) -> Report {
    let start = workload.first().map_or(Millis(0), |work| work.submitted);
    let mut report = Report {
        waits: vec![DurationMs::ZERO; workload.len()],
        makespan: DurationMs::ZERO,
    };
    let mut nodes: Vec<Node> = agents.iter().map(empty).collect();
    // The running jobs are ordered by the time at which they finish.
    let mut running: BTreeSet<(Millis, usize, usize)> = BTreeSet::new();
    let mut expected: Vec<Millis> = vec![Millis(0); workload.len()];
    let mut waiting: Vec<Item> = Vec::new();
    let mut arrived = 0;
    loop {
        let arrival = workload.get(arrived).map(|work| work.submitted);
        let end = running.first().map(|(at, ..)| *at);
        let Some(now) = arrival.into_iter().chain(end).min() else {
            return report;
        };
        while let Some(work) = workload.get(arrived).filter(|work| work.submitted <= now) {
            waiting.push(item(arrived, work));
            arrived += 1;
        }
        while running.first().is_some_and(|(at, ..)| *at <= now) {
            if let Some((at, node, place)) = running.pop_first() {
                nodes[node].free += &workload[place].demand;
                report.makespan = report.makespan.max(at - start);
            }
        }
        for node in &mut nodes {
            node.ends.clear();
        }
        for (_, node, place) in &running {
            // An overdue job may finish at any moment.
            let at = expected[*place].max(now);
            nodes[*node]
                .ends
                .push((at, workload[*place].demand.clone()));
        }
        sort(rules.order, DurationMs::ZERO, &mut waiting);
        let starts = plan(rules, now, &waiting, &mut nodes, &mut Anywhere).starts;
        let mut started = BTreeSet::new();
        for (item, node) in starts {
            let place = usize::try_from(waiting[item].job).unwrap_or(usize::MAX);
            let work = &workload[place];
            report.waits[place] = now - work.submitted;
            expected[place] = now + work.declared.unwrap_or(work.takes);
            running.insert((now + work.takes, node, place));
            started.insert(item);
        }
        let mut place = 0;
        waiting.retain(|_| {
            place += 1;
            !started.contains(&(place - 1))
        });
    }
}

fn empty(total: &Quantities) -> Node {
    Node {
        free: total.clone(),
        total: total.clone(),
        attainable: total.clone(),
        offered: true,
        ..Node::default()
    }
}

fn item(place: usize, work: &Work) -> Item {
    Item {
        job: place as JobId,
        index: 0,
        priority: 0,
        expected: work.declared,
        demand: work.demand.clone(),
        ..Item::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::Order;

    fn work(submitted: i64, takes: i64, cpus: u32) -> Work {
        Work {
            submitted: Millis(submitted * 1000),
            takes: DurationMs::from_secs(takes),
            declared: Some(DurationMs::from_secs(takes)),
            demand: Quantities::parse(&format!("cpus:{cpus}")).unwrap(),
        }
    }

    fn waits(order: Order, backfill: bool) -> (Vec<i64>, i64) {
        let agents = [Quantities::parse("cpus:4").unwrap()];
        let workload = [
            work(0, 100, 3),
            work(1, 50, 4),
            work(2, 10, 1),
            work(3, 200, 4),
        ];
        let report = run(Rules { order, backfill }, &agents, &workload);
        let waits = report.waits.iter().map(|wait| wait.0 / 1000).collect();
        (waits, report.makespan.0 / 1000)
    }

    #[test]
    fn waiting_times_match_a_manual_calculation() {
        assert_eq!(waits(Order::Fcfs, false), (vec![0, 99, 148, 157], 360));
        assert_eq!(waits(Order::Fcfs, true), (vec![0, 99, 0, 147], 350));
        assert_eq!(waits(Order::Sjf, false), (vec![0, 99, 0, 147], 350));
    }
}
