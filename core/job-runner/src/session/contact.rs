//! Notices within seconds that an agent with instances of services has stopped answering, so that
//! they receive no more requests. Replacing them takes much longer, and is decided elsewhere.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};

use caprock_leader_api::{JobCall, LeaderView};
use caprock_model::{AgentId, DurationMs, Millis};

use crate::runner::Jobs;

/// How long a ping may stay unanswered. A restart of an agent usually takes less.
const ANSWER_TIMEOUT: DurationMs = DurationMs::from_secs(3);
/// The agents that are pinged in one round. In a larger cluster, they take turns.
const PINGS_MAX: usize = 500;
/// The fewest silent agents that suggest a problem on the side of the masters.
const MASS_MIN: usize = 3;

/// Pings the agents of services in rounds.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// The agent that was pinged last.
    last: String,
}

impl Watch {
    /// Withdraws and restores the instances of agents, and returns the pings of the next round.
    pub fn round(&mut self, jobs: &mut Jobs, view: &LeaderView, now: Millis) -> Option<JobCall> {
        let watched = jobs.agents_of_services()?;
        let silent = silent(
            &watched,
            jobs.withdrawn_agents(),
            view,
            jobs.clock.running_time(now),
        );
        let pings = self.next_agents(&watched);
        jobs.withdraw_agents(silent);
        (!pings.is_empty()).then_some(JobCall::Ping(pings))
    }

    fn next_agents(&mut self, watched: &BTreeSet<&str>) -> Vec<AgentId> {
        let last = self.last.as_str();
        let later = watched.range::<str, _>((Excluded(last), Unbounded));
        let earlier = watched.range::<str, _>((Unbounded, Included(last)));
        let next = later.chain(earlier).take(PINGS_MAX);
        let next: Vec<AgentId> = next.map(|id| AgentId::from(*id)).collect();
        self.last = next.last().map(AgentId::to_string).unwrap_or_default();
        next
    }
}

/// Returns the agents whose instances should get no traffic. `before` is the previous result, which
/// may be that of another leader.
fn silent(
    watched: &BTreeSet<&str>,
    before: &BTreeSet<String>,
    view: &LeaderView,
    now: Millis,
) -> BTreeSet<String> {
    let has_answered =
        |id: &str| view.attached_at.contains_key(id) && !view.unanswered.contains_key(id);
    let still = before.iter().map(String::as_str);
    let still = still.filter(|id| watched.contains(id) && !has_answered(id));
    let still: BTreeSet<&str> = still.collect();
    let overdue = view.unanswered.iter();
    let overdue = overdue.filter(|(_, since)| now >= **since + ANSWER_TIMEOUT);
    let overdue = overdue.map(|(id, _)| id.as_str());
    let mut all = still.clone();
    all.extend(overdue.filter(|id| watched.contains(id)));
    // If most agents are silent, their tasks are probably fine, and the rest would be overloaded.
    let is_mass = all.len() >= MASS_MIN && 2 * all.len() > watched.len();
    let silent = if is_mass { still } else { all };
    silent.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the silent ones among the agents `a` to `f`, which are single letters.
    fn judge(before: &str, attached: &str, unanswered: &str, now: i64) -> String {
        let ids = |all: &str| -> Vec<String> { all.chars().map(String::from).collect() };
        let times = |all| {
            ids(all)
                .into_iter()
                .map(|id| (id.into(), Millis(0)))
                .collect()
        };
        let view = LeaderView {
            attached_at: times(attached),
            unanswered: times(unanswered),
            ..LeaderView::default()
        };
        let watched = ["a", "b", "c", "d", "e", "f"].into();
        let before = ids(before).into_iter().collect();
        silent(&watched, &before, &view, Millis(now))
            .into_iter()
            .collect()
    }

    #[test]
    fn agent_is_silent_from_the_timeout_until_it_answers() {
        assert_eq!(judge("", "ab", "a", 2_999), "");
        assert_eq!(judge("", "ab", "a", 3_000), "a");
        assert_eq!(judge("a", "ab", "", 9_000), "");
        assert_eq!(judge("z", "z", "z", 9_000), "", "it has no instances");
    }

    #[test]
    fn new_leader_keeps_an_agent_silent_until_it_attaches() {
        assert_eq!(judge("a", "", "", 0), "a");
        assert_eq!(judge("a", "a", "", 0), "");
    }

    #[test]
    fn loss_of_most_agents_withdraws_no_further_ones() {
        assert_eq!(judge("", "abcdef", "abc", 3_000), "abc");
        assert_eq!(judge("a", "abcdef", "abcd", 3_000), "a");
    }

    #[test]
    fn agents_of_a_large_cluster_take_turns() {
        let ids: Vec<String> = (0..2 * PINGS_MAX - 1).map(|it| it.to_string()).collect();
        let (watched, mut watch) = (ids.iter().map(String::as_str).collect(), Watch::default());
        let rounds = [watch.next_agents(&watched), watch.next_agents(&watched)];
        assert!(rounds.iter().all(|round| round.len() == PINGS_MAX));
        assert_eq!(BTreeSet::from_iter(rounds.concat()).len(), ids.len());
    }
}
