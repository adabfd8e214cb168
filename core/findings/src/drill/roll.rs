//! Follows the agents through a drill: which went away with a fault, and which are cut off from
//! the leader although they run.

use std::collections::{BTreeMap, BTreeSet};

use super::duration;
use crate::Finding;

/// How long an agent may have no session with the leader. A service's default `lost_after` is a
/// minute, after which its instances would run twice.
const SESSION_LIMIT_MS: u64 = 10_000;
/// The same for an agent that returns after a fault. It responds before it has recovered its tasks,
/// and its old connections have to time out.
const RETURN_LIMIT_MS: u64 = 30_000;

/// An agent in one listing of the leader.
#[derive(Debug, Clone, Default)]
pub struct Attendance {
    pub hostname: String,
    pub is_active: bool,
    /// Whether an operator has deactivated it, for example for a drain. It may still run tasks.
    pub is_deactivated: bool,
    /// Whether it has had no session with this leader, or has been marked unreachable.
    pub is_missing: bool,
    /// Whether it runs on the machine of the master that is broken, or has not returned yet.
    pub is_beside_victim: bool,
    /// Whether any master reaches it, if the drill has asked.
    pub responds: Option<bool>,
}

/// Agents that a leader has waited for in vain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stranded {
    pub leader: u64,
    /// The host name of each agent, by its ID.
    pub agents: BTreeMap<String, String>,
    /// What the drill has done about it.
    pub remedy: Option<String>,
}

#[derive(Debug, Clone)]
struct Watched {
    hostname: String,
    /// Whether masters could reach it at the start. Otherwise its silence means nothing.
    is_reachable: bool,
    /// It went away with a fault, and has not returned.
    is_gone: bool,
    /// Since when it has been missing although no fault explains that.
    overdue_since_ms: Option<u64>,
}

/// The agents that worked at the start of a drill.
#[derive(Debug, Clone, Default)]
pub struct Roll {
    agents: BTreeMap<String, Watched>,
    /// When the latest listing was received.
    pub listed_ms: Option<u64>,
    /// The leader of the latest listing, and the fewest agents that it has waited for.
    fewest: Option<(u64, usize)>,
    /// When that number last fell. The agents of a large cluster attach one after another.
    progress_ms: u64,
    pub stranded: Option<Stranded>,
}

impl Roll {
    /// Takes a listing that was received at `at_ms`. It returns the host names of the agents that
    /// are away because of a fault, by their IDs.
    pub(super) fn note(
        &mut self,
        at_ms: u64,
        leader: u64,
        listed: &BTreeMap<String, Attendance>,
        is_during_fault: bool,
    ) -> BTreeMap<String, String> {
        if self.listed_ms.replace(at_ms).is_none() {
            self.enrol(listed);
        }
        let mut away = BTreeMap::new();
        for (id, agent) in &mut self.agents {
            let seen = listed.get(id);
            let is_missing = seen.is_none_or(|it| it.is_missing);
            let responds = seen.and_then(|it| it.responds);
            let is_beside_victim = seen.is_some_and(|it| it.is_beside_victim);
            // A busy agent is silent too, so silence needs a second sign.
            let is_suspect =
                agent.is_gone || is_beside_victim || seen.is_some_and(|it| !it.is_active);
            let is_silent = match responds {
                Some(true) => false,
                Some(false) => is_missing || (agent.is_reachable && is_suspect),
                None => is_missing,
            };
            // A machine that shuts down may stop its agent long after its master.
            if is_silent && (is_during_fault || is_beside_victim) {
                agent.is_gone = true;
                away.insert(id.clone(), agent.hostname.clone());
            }
            agent.is_gone &= is_silent || is_missing;
            let is_overdue = is_missing && !(agent.is_gone && is_silent);
            agent.overdue_since_ms = is_overdue.then(|| agent.overdue_since_ms.unwrap_or(at_ms));
        }
        self.judge(at_ms, leader);
        away
    }

    fn enrol(&mut self, listed: &BTreeMap<String, Attendance>) {
        for (id, seen) in listed {
            let is_reachable = seen.responds == Some(true);
            if seen.is_active || (seen.is_deactivated && !seen.is_missing && is_reachable) {
                let agent = Watched {
                    hostname: seen.hostname.clone(),
                    is_reachable,
                    is_gone: false,
                    overdue_since_ms: None,
                };
                self.agents.insert(id.clone(), agent);
            }
        }
    }

    fn judge(&mut self, at_ms: u64, leader: u64) {
        let overdue = self.overdue().count();
        let is_stuck = |(member, fewest)| member == leader && fewest > 0 && fewest <= overdue;
        if !self.fewest.is_some_and(is_stuck) {
            (self.fewest, self.progress_ms) = (Some((leader, overdue)), at_ms);
        }
        let stranded = self.overdue().filter(|(_, agent, since_ms)| {
            let limit_ms = if agent.is_gone {
                RETURN_LIMIT_MS
            } else {
                SESSION_LIMIT_MS
            };
            at_ms >= self.progress_ms.max(*since_ms) + limit_ms
        });
        let agents = BTreeMap::from_iter(stranded.map(|it| (it.0.clone(), it.1.hostname.clone())));
        if self.stranded.is_none() && !agents.is_empty() {
            self.stranded = Some(Stranded {
                leader,
                agents,
                remedy: None,
            });
        }
    }

    fn overdue(&self) -> impl Iterator<Item = (&String, &Watched, u64)> {
        let agents = self.agents.iter();
        agents.filter_map(|(id, it)| Some((id, it, it.overdue_since_ms?)))
    }

    /// Returns whether the leader waits for an agent that no fault has stopped.
    pub fn has_overdue(&self) -> bool {
        self.overdue().next().is_some()
    }

    /// Returns the IDs of the agents that went away with a fault, and have not returned.
    pub fn gone(&self) -> BTreeSet<&str> {
        let gone = self.agents.iter().filter(|it| it.1.is_gone);
        gone.map(|it| it.0.as_str()).collect()
    }

    /// Returns whether it tells anything if this agent does not respond.
    pub fn is_reachable(&self, id: &str) -> bool {
        self.agents.get(id).is_some_and(|it| it.is_reachable)
    }

    /// Judges the sessions of the agents.
    pub fn finding(&self) -> Finding {
        let mut violations = Vec::new();
        if let Some(stranded) = &self.stranded {
            let (leader, limit) = (stranded.leader, duration(SESSION_LIMIT_MS));
            violations.extend(stranded.agents.iter().map(|(id, name)| {
                format!("agent {name} ({id}) had no session with member {leader} for {limit}")
            }));
        }
        let promise = "agents reach each new leader";
        let mut finding = Finding::new(promise, self.agents.len() as u64, violations)
            .unchecked_because("no agent was active");
        if let Some(stranded) = &self.stranded {
            finding.note.clone_from(&stranded.remedy);
        }
        finding
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A listing of the agents `a` and `b`. A capital letter is missing, `!` does not respond, and
    /// `*` runs beside the broken master.
    fn listing(text: &str) -> BTreeMap<String, Attendance> {
        let agents = text.split(' ').map(|word| {
            let (name, is_missing) = (word[..1].to_lowercase(), word != word.to_lowercase());
            let seen = Attendance {
                hostname: name.clone(),
                is_active: !is_missing,
                is_deactivated: false,
                is_missing,
                is_beside_victim: word.contains('*'),
                responds: Some(!word.ends_with('!')),
            };
            (name, seen)
        });
        agents.collect()
    }

    /// Takes listings of member 2 with their second, and whether a fault is in effect. Returns the
    /// agents that went away, and the stranded ones.
    fn follow(first: &str, listings: &[(u64, &str, bool)]) -> (String, String) {
        let (mut roll, mut away) = (Roll::default(), BTreeMap::new());
        roll.note(0, 1, &listing(first), false);
        for (second, text, is_during_fault) in listings {
            away.extend(roll.note(second * 1000, 2, &listing(text), *is_during_fault));
        }
        let stranded = roll.stranded.clone().map(|it| it.agents);
        let stranded = stranded.unwrap_or_default();
        assert_eq!(roll.finding().count, stranded.len());
        (away.into_keys().collect(), stranded.into_keys().collect())
    }

    #[test]
    fn agent_without_a_session_is_stranded_after_ten_seconds() {
        let after = |second| follow("a b", &[(1, "A b", false), (second, "A b", false)]).1;
        assert_eq!((after(10), after(11)), (String::new(), "a".to_owned()));
        assert_eq!(
            follow("A b", &[(1, "A b", false), (99, "A b", false)]).1,
            ""
        );
        assert_eq!(follow("a b", &[(1, "b", false), (11, "b", false)]).1, "a");
    }

    #[test]
    fn agents_that_attach_one_after_another_are_not_stranded() {
        let listings = [(1, "A B", false), (9, "a B", false), (18, "a B", false)];
        assert_eq!(follow("a b", &listings).1, "");
    }

    #[test]
    fn fault_explains_only_an_agent_that_no_master_reaches() {
        let found = follow("a b", &[(1, "A! B", true), (11, "A! B", true)]);
        assert_eq!(found, ("a".to_owned(), "b".to_owned()));
        let found = follow("a b", &[(1, "A! b", false), (11, "A! b", false)]);
        assert_eq!(found, (String::new(), "a".to_owned()));
    }

    #[test]
    fn agent_may_boot_slowly_but_must_then_reach_the_leader() {
        let after = |second| {
            let down = [(1, "A! b", true), (200, "A! b", false)];
            let up = [(201, "A b", false), (second, "A b", false)];
            follow("a b", &[down, up].concat()).1
        };
        assert_eq!((after(230), after(231)), (String::new(), "a".to_owned()));
    }

    #[test]
    fn silence_counts_before_the_leader_notices_unless_masters_never_reached_the_agent() {
        assert_eq!(follow("a b!", &[(1, "a*! b*!", true)]).0, "a");
    }

    #[test]
    fn slow_agent_on_another_machine_is_not_away() {
        assert_eq!(follow("a b", &[(1, "a*! b!", true)]).0, "a");
    }

    #[test]
    fn only_the_victims_own_agent_may_go_away_after_the_repair_has_begun() {
        assert_eq!(follow("a b", &[(1, "a*! B!", false)]).0, "a");
    }

    #[test]
    fn draining_agent_is_watched_if_it_runs() {
        for (first, is_watched) in [("a", true), ("a!", false)] {
            let mut listed = listing(first);
            for agent in listed.values_mut() {
                (agent.is_active, agent.is_deactivated) = (false, true);
            }
            let mut roll = Roll::default();
            roll.note(0, 1, &listed, false);
            assert_eq!(roll.finding().checked == 1, is_watched);
        }
    }
}
