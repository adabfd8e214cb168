//! Derives the place of an instance from its previous place and from the facts about it.
//!
//! An instance holds the resources of its tasks, and keeps them until its next task has started. If
//! it was down during an update, it keeps them until the update is complete, so that a rollback
//! finds them. For example, a database with 3 CPUs is updated to a version with 1. It holds 3 while
//! it is down, while the new version is on trial, and through a drain, and 1 afterwards.

use std::collections::BTreeMap;

use caprock_model::{AgentId, Ranges, Resources};

use super::union;
use crate::task::without_ports;

/// Resources in allocated form, by agent.
pub(crate) type ByAgent = BTreeMap<AgentId, Resources>;

/// What belongs to an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holding {
    pub held: ByAgent,
    /// Whether it has lost its last task, or its cover, since it last held nothing but its tasks.
    pub was_down: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// Its task is there to stay.
    Running,
    /// Its task runs, but may be rolled back or has yet to be replaced.
    OnTrial,
    /// Its task is exiting, and the next one waits for that.
    Leaving,
    /// It waits for its next task.
    Down,
    /// It waits too, but has no claim to what it had.
    GivenUp,
}

pub(super) struct Facts<'a> {
    pub standing: Standing,
    /// Whether all of its tasks have been killed, or it has none.
    pub is_unserved: bool,
    /// The resources of the tasks that it depends on.
    pub serving: ByAgent,
    /// The resources of such tasks that have ended since the last review.
    pub ended: ByAgent,
    /// The resources of its other tasks, if those are all that it has.
    pub exiting: ByAgent,
    /// The fixed ports that it will not need again.
    pub spare_ports: Ranges,
    /// Returns whether an agent is part of the cluster, in whichever state.
    pub exists: &'a dyn Fn(&AgentId) -> bool,
    /// The agent that has its volumes. It may be away, and then returns with another ID.
    pub home: Option<AgentId>,
}

impl Holding {
    /// Adds resources that the instance has had before.
    pub fn resume(&mut self, had: &ByAgent) {
        self.add(had);
        self.was_down |= !had.is_empty();
    }

    fn add(&mut self, resources: &ByAgent) {
        for (agent, resources) in resources {
            let held = self.held.entry(agent.clone()).or_default();
            *held = union(held, &keepable(resources));
        }
    }
}

/// Leaves out volumes, which belong to their instance anyway, and what is only borrowed.
pub(crate) fn keepable(resources: &Resources) -> Resources {
    resources.filter(|it| !it.is_persistent_volume() && !it.is_revocable())
}

pub(super) fn next_holding(mut holding: Holding, facts: &Facts<'_>) -> Holding {
    holding.resume(&facts.ended);
    holding.was_down |= facts.is_unserved;
    let retains = match facts.standing {
        Standing::Leaving | Standing::Down => true,
        // An old instance that ran beside the new one has left its room to the next one's turn.
        Standing::OnTrial => holding.was_down,
        Standing::Running | Standing::GivenUp => false,
    };
    let mut next = Holding::default();
    if retains {
        holding.add(&facts.exiting);
        next.was_down = holding.was_down;
        for (agent, held) in holding.held {
            if let Some(agent) = Some(agent).filter(facts.exists).or(facts.home.clone()) {
                next.add(&[(agent, without_ports(held, &facts.spare_ports))].into());
            }
        }
    }
    next.add(&facts.serving);
    next
}

#[cfg(test)]
mod tests {
    use super::Standing::{Down, GivenUp, Leaving, OnTrial, Running};
    use super::*;

    /// Parses entries such as `a:2`, which stands for two CPUs on the agent `a`.
    fn cpus(text: &str) -> ByAgent {
        let entries = text.split_whitespace().filter_map(|it| it.split_once(':'));
        let parse = |cpus| Resources::parse(&format!("cpus:{cpus}"), "*").unwrap();
        entries
            .map(|(agent, it)| (agent.into(), parse(it)))
            .collect()
    }

    fn facts(standing: Standing, serving: &str) -> Facts<'static> {
        Facts {
            standing,
            is_unserved: matches!(standing, Leaving | Down | GivenUp),
            serving: cpus(serving),
            ended: ByAgent::new(),
            exiting: ByAgent::new(),
            spare_ports: Ranges::default(),
            exists: &|agent| agent.as_str() != "gone",
            home: None,
        }
    }

    fn holding(held: &str, was_down: bool) -> Holding {
        let held = cpus(held);
        Holding { held, was_down }
    }

    #[test]
    fn place_follows_from_the_previous_one_and_the_standing() {
        for (case, held, was_down, standing, serving, expected, stays_down) in [
            ("first task", "", false, Running, "a:1", "a:1", false),
            ("crash", "a:1", false, Down, "", "a:1", true),
            ("restart", "a:1", true, Running, "a:1", "a:1", false),
            (
                "restart elsewhere",
                "a:1",
                true,
                Running,
                "b:1",
                "b:1",
                false,
            ),
            (
                "stop for an update",
                "a:3",
                false,
                Leaving,
                "a:3",
                "a:3",
                true,
            ),
            ("smaller version", "a:3", true, OnTrial, "a:1", "a:3", true),
            ("larger version", "a:1", true, OnTrial, "a:3", "a:3", true),
            (
                "moved version",
                "a:3",
                true,
                OnTrial,
                "b:1",
                "a:3 b:1",
                true,
            ),
            (
                "complete update",
                "a:3 b:1",
                true,
                Running,
                "b:1",
                "b:1",
                false,
            ),
            (
                "overlapping update",
                "a:3 b:1",
                false,
                OnTrial,
                "b:1",
                "b:1",
                false,
            ),
            ("too many crashes", "a:1", true, GivenUp, "", "", false),
            ("removed agent", "a:1 gone:3", true, Down, "", "a:1", true),
        ] {
            let next = next_holding(holding(held, was_down), &facts(standing, serving));
            assert_eq!(next, holding(expected, stays_down), "{case}");
        }
    }

    #[test]
    fn place_follows_the_volumes_through_maintenance() {
        for (home, expected) in [("gone", "gone:2"), ("back", "back:2")] {
            let facts = Facts {
                home: Some(home.into()),
                ..facts(Down, "")
            };
            assert_eq!(
                next_holding(holding("gone:2", true), &facts).held,
                cpus(expected)
            );
        }
    }

    #[test]
    fn task_that_no_review_has_seen_leaves_its_place() {
        for (case, standing, serving, ended, exiting, expected) in [
            ("crash in a failover", Down, "", "a:2", "", "a:2"),
            ("stop in a failover", Down, "", "", "a:2", "a:2"),
            ("crash of a cover", OnTrial, "b:1", "a:2", "", "a:2 b:1"),
            ("last crash", GivenUp, "", "a:2", "", ""),
        ] {
            let facts = Facts {
                ended: cpus(ended),
                exiting: cpus(exiting),
                ..facts(standing, serving)
            };
            let next = next_holding(Holding::default(), &facts);
            assert_eq!(next.held, cpus(expected), "{case}");
        }
    }
}
