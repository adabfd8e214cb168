//! Each accepted launch happens once, and its terminal state is reported. The final kills would
//! hide a launch that never reached its agent, so masters and agents must agree before them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Finding;
use crate::history::{Fact, Op, Outcome, Record, TaskKind, What};
use crate::work::book::is_terminal;

const PROMISE: &str = "accepted tasks start exactly once, and no healthy task is terminated";

/// The history of one task.
#[derive(Debug, Default)]
struct TaskHistory<'a> {
    kind: Option<TaskKind>,
    accept: Option<Outcome>,
    starts: usize,
    /// The first reported terminal state, and its reason.
    end: Option<(&'a str, &'a str)>,
    killed: bool,
}

pub fn check(records: &[Record]) -> Finding {
    let stories = stories(records);
    let mut violations = misplaced(records);
    for (task, story) in &stories {
        if let Some(problem) = problem(story) {
            violations.push(format!("{task}: {problem} ({story:?})"));
        }
    }
    Finding::new(PROMISE, stories.len() as u64, violations)
}

fn misplaced(records: &[Record]) -> Vec<String> {
    let mut violations = Vec::new();
    for record in records {
        if let What::Final {
            fact: Fact::Placements { masters, agents },
        } = &record.what
        {
            let missing = masters.difference(agents);
            violations.extend(missing.map(|task| format!("{task}: live only for the masters")));
            let unknown = agents.difference(masters);
            violations.extend(unknown.map(|task| format!("{task}: live only for its agent")));
        }
    }
    violations
}

fn stories(records: &[Record]) -> BTreeMap<&str, TaskHistory<'_>> {
    let mut stories: BTreeMap<&str, TaskHistory<'_>> = BTreeMap::new();
    let mut accepts: HashMap<u64, &Vec<String>> = HashMap::new();
    let mut asked: BTreeSet<&str> = BTreeSet::new();
    for record in records {
        match &record.what {
            What::Wanted { task, kind } => {
                stories.entry(task).or_default().kind = Some(*kind);
            }
            What::Invoke { call, op } => match op {
                Op::Accept { tasks } => {
                    accepts.insert(*call, tasks);
                    for task in tasks {
                        stories.entry(task).or_default().accept = Some(Outcome::Unknown);
                    }
                }
                Op::Kill { task } => {
                    asked.insert(task);
                }
                _ => {}
            },
            What::Complete { call, outcome, .. } => {
                for task in accepts.remove(call).into_iter().flatten() {
                    stories.entry(task).or_default().accept = Some(*outcome);
                }
            }
            What::Event {
                update: Some(update),
                ..
            } if is_terminal(&update.state) => {
                let story = stories.entry(&update.task).or_default();
                story.end.get_or_insert((&update.state, &update.reason));
            }
            What::Final {
                fact: Fact::Start { task, .. },
            } => stories.entry(task).or_default().starts += 1,
            _ => {}
        }
    }
    for task in asked {
        stories.entry(task).or_default().killed = true;
    }
    stories
}

fn problem(story: &TaskHistory<'_>) -> Option<&'static str> {
    if story.starts > 1 {
        return Some("started more than once");
    }
    let Some(accept) = story.accept else {
        return (story.starts > 0 || story.end.is_some()).then_some("never launched");
    };
    if accept == Outcome::Fail && story.starts > 0 {
        return Some("started although its launch was rejected");
    }
    match (story.starts, story.end.map(|(state, _)| state)) {
        (0, Some("TASK_FINISHED")) => Some("finished without having started"),
        (0, None) if accept == Outcome::Ok => Some("accepted, but no status update arrived"),
        (0, _) => None,
        (_, None) => Some("started, but no terminal status was reported"),
        (_, Some("TASK_FINISHED")) => {
            let stays = matches!(story.kind, Some(TaskKind::Long | TaskKind::Victim));
            stays.then_some("finished although it should run forever")
        }
        (_, Some("TASK_KILLED")) if story.killed => None,
        (_, Some(_)) => Some("terminated although it was healthy"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn of(outcome: Outcome, starts: usize, end: Option<&str>) -> usize {
        let mut history = History::default();
        history.wanted(0, "t", TaskKind::Short);
        history.accept(1, 2, "t", outcome);
        for _ in 0..starts {
            history.start("t", 1);
        }
        if let Some(end) = end {
            history.update(5, "t", end, Some("u"));
        }
        check(&history.done()).count
    }

    #[test]
    fn valid_launch_histories_are_accepted() {
        assert_eq!(of(Outcome::Ok, 1, Some("TASK_FINISHED")), 0);
        assert_eq!(of(Outcome::Unknown, 1, Some("TASK_FINISHED")), 0);
        assert_eq!(of(Outcome::Unknown, 0, None), 0);
        assert_eq!(of(Outcome::Unknown, 0, Some("TASK_UNKNOWN")), 0);
        assert_eq!(of(Outcome::Ok, 0, Some("TASK_DROPPED")), 0);
        assert_eq!(of(Outcome::Fail, 0, None), 0);
    }

    #[test]
    fn invalid_launch_histories_are_detected() {
        assert_eq!(of(Outcome::Ok, 2, Some("TASK_FINISHED")), 1, "twice");
        assert_eq!(of(Outcome::Unknown, 2, Some("TASK_FINISHED")), 1, "twice");
        assert_eq!(of(Outcome::Ok, 0, None), 1, "lost");
        assert_eq!(of(Outcome::Ok, 1, None), 1, "silent");
        assert_eq!(of(Outcome::Fail, 1, Some("TASK_FINISHED")), 1, "refused");
        assert_eq!(of(Outcome::Ok, 1, Some("TASK_LOST")), 1, "healthy, lost");
        assert_eq!(
            of(Outcome::Ok, 1, Some("TASK_KILLED")),
            1,
            "no kill was requested"
        );
        assert_eq!(of(Outcome::Ok, 0, Some("TASK_FINISHED")), 1, "invented");
        assert_eq!(of(Outcome::Ok, 1, Some("TASK_UNKNOWN")), 1, "denied");
    }

    #[test]
    fn masters_and_agents_must_have_the_same_live_tasks() {
        let violations = |masters: &[&str], agents: &[&str]| {
            let set = |names: &[&str]| names.iter().map(ToString::to_string).collect();
            let (masters, agents) = (set(masters), set(agents));
            let mut history = History::default();
            history.fact(1, "run", Fact::Placements { masters, agents });
            check(&history.done()).count
        };
        assert_eq!(violations(&["a"], &["a"]), 0);
        assert_eq!(violations(&["a", "b"], &["a"]), 1);
        assert_eq!(violations(&[], &["a"]), 1);
    }

    #[test]
    fn a_long_lived_task_ends_only_when_it_is_killed() {
        let mut history = History::default();
        history.wanted(0, "t", TaskKind::Long);
        history.accept(1, 2, "t", Outcome::Ok);
        history.start("t", 1);
        let task = "t".to_owned();
        history.call(3, 4, Op::Kill { task }, Outcome::Ok, None);
        history.update(5, "t", "TASK_KILLED", Some("u"));
        assert_eq!(check(&history.done()).count, 0);
        let mut history = History::default();
        history.wanted(0, "t", TaskKind::Long);
        history.accept(1, 2, "t", Outcome::Ok);
        history.start("t", 1);
        history.update(5, "t", "TASK_FINISHED", Some("u"));
        assert_eq!(check(&history.done()).count, 1);
    }
}
