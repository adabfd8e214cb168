//! Offer filters, which record the resources that each framework declined and for how long (Mesos:
//! RefusedOfferFilter in src/master/allocator/mesos/hierarchical.cpp).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use caprock_model::{AgentId, DurationMs, FrameworkId, Millis, Resources, Role};
use caprock_proto::mesos::v1;

use crate::context::StepContext;
use crate::input::TimerKey;
use crate::offers::handler::OfferHandler;
use crate::offers::turns::Turns;
use crate::view::Refusals;

/// The default of `Filters.refuse_seconds`.
const DEFAULT_REFUSAL: DurationMs = DurationMs(5_000);
const MAX_REFUSAL: DurationMs = DurationMs(365 * 24 * 3_600 * 1_000);

/// One offer filter.
#[derive(Debug)]
struct Filter {
    framework: FrameworkId,
    role: Role,
    refused: Resources,
    until: Millis,
}

/// The filters for one agent, ordered by framework and role. A list takes far less memory than
/// maps, and an idle cluster has a filter for every agent and framework.
#[derive(Debug, Default)]
pub(crate) struct FiltersOfAgent(Vec<Filter>);

impl FiltersOfAgent {
    /// Returns whether an offer of these unallocated resources is filtered, which is the case if it
    /// is a subset of the declined resources.
    pub fn refuse(
        &self,
        framework: &FrameworkId,
        role: &Role,
        offered: &Resources,
        now: Millis,
    ) -> bool {
        let mut filters = self.0[self.positions(framework, role)].iter();
        filters.any(|filter| filter.until > now && filter.refused.contains(offered))
    }

    /// Returns the positions of a framework's filters for a role.
    fn positions(&self, framework: &FrameworkId, role: &Role) -> Range<usize> {
        let order = |filter: &Filter| (&filter.framework, &filter.role).cmp(&(framework, role));
        let start = self.0.partition_point(|filter| order(filter).is_lt());
        let own = self.0[start..].iter().take_while(|it| order(it).is_eq());
        start..start + own.count()
    }
}

/// The framework and role that own a filter.
type Party = (FrameworkId, Role);

/// All offer filters.
#[derive(Debug, Default)]
pub(crate) struct Filters {
    by_agent: BTreeMap<AgentId, FiltersOfAgent>,
    /// The filtered agents of each framework and role.
    agents_of: BTreeMap<Party, BTreeSet<AgentId>>,
    by_role: Refusals,
    /// The filters in order of expiry.
    ends: BTreeSet<(Millis, FrameworkId, Role, AgentId)>,
    /// The earliest expiry for which a timer was requested.
    wake_at: Option<Millis>,
    revivals: u64,
    pub turns: Turns,
}

/// Returns how long declined resources are filtered, or `None` if they are not.
pub(crate) fn refusal(
    filters: Option<&v1::Filters>,
    allocation_interval: DurationMs,
) -> Option<DurationMs> {
    let asked = match filters.and_then(|filters| filters.refuse_seconds) {
        None => DEFAULT_REFUSAL,
        Some(0.0) => return None,
        Some(seconds) if seconds.is_nan() || seconds < 0.0 => DEFAULT_REFUSAL,
        Some(seconds) if seconds > MAX_REFUSAL.seconds_f64() => MAX_REFUSAL,
        Some(seconds) => DurationMs::from_seconds_f64(seconds).unwrap_or(DEFAULT_REFUSAL),
    };
    // A shorter filter would expire before the next periodic allocation.
    Some(asked.max(allocation_interval))
}

impl Filters {
    /// Returns the filters for an agent.
    pub fn of_agent(&self, agent: &AgentId) -> Option<&FiltersOfAgent> {
        self.by_agent.get(agent)
    }

    /// Returns the number of times that all filters of a framework in a role were removed.
    pub fn revivals(&self) -> u64 {
        self.revivals
    }

    /// Returns the number of filters for each role.
    pub fn by_role(&self) -> &Refusals {
        &self.by_role
    }

    /// Iterates over all filters with their expiry times.
    pub fn iter(
        &self,
    ) -> impl Iterator<Item = (&FrameworkId, &Role, &AgentId, &Resources, Millis)> {
        self.by_agent.iter().flat_map(|(agent, of_agent)| {
            let filters = of_agent.0.iter();
            filters.map(move |it| (&it.framework, &it.role, agent, &it.refused, it.until))
        })
    }

    fn add(&mut self, key: (&FrameworkId, &Role, &AgentId), mut refused: Resources, until: Millis) {
        let (framework, role, agent) = key;
        self.ends
            .insert((until, framework.clone(), role.clone(), agent.clone()));
        let party = (framework.clone(), role.clone());
        let agents = self.agents_of.entry(party).or_default();
        agents.insert(agent.clone());
        let of_agent = self.by_agent.entry(agent.clone()).or_default();
        // The same free resources are usually declined by one framework after another.
        if let Some(first) = of_agent.0.first() {
            refused.share_memory_with(&first.refused);
        }
        let filter = Filter {
            framework: framework.clone(),
            role: role.clone(),
            refused,
            until,
        };
        let position = of_agent.positions(framework, role).end;
        of_agent.0.insert(position, filter);
        let count = self.by_role.get(role).copied().unwrap_or(0) + 1;
        self.by_role.insert_mut(role.clone(), count);
    }

    pub fn forget_framework(&mut self, framework: &FrameworkId) {
        let first = (framework.clone(), Role::default());
        let parties = self.agents_of.range(first..);
        let own = parties.take_while(|((id, _), _)| id == framework);
        let roles: Vec<Role> = own.map(|((_, role), _)| role.clone()).collect();
        for role in roles {
            self.forget_role(framework, &role);
        }
        self.turns.forget_framework(framework);
    }

    /// Removes a framework's filters in a role. It has still had its turn for what it declined.
    pub fn revive(&mut self, framework: &FrameworkId, role: &Role) {
        let agents = self.agents_of.get(&(framework.clone(), role.clone()));
        for agent in agents.into_iter().flatten() {
            let of_agent = self.by_agent.get(agent);
            let own = of_agent.map(|it| &it.0[it.positions(framework, role)]);
            for filter in own.unwrap_or_default() {
                self.turns.pass((framework, role, agent), &filter.refused);
            }
        }
        self.forget_role(framework, role);
    }

    pub fn forget_role(&mut self, framework: &FrameworkId, role: &Role) {
        let party = (framework.clone(), role.clone());
        self.revivals += u64::from(self.agents_of.contains_key(&party));
        for agent in self.agents_of.remove(&party).into_iter().flatten() {
            self.retain(&party, &agent, |_| false);
        }
    }

    pub fn forget_agent(&mut self, agent: &AgentId) {
        let known = self.by_agent.get(agent);
        let filters = known.into_iter().flat_map(|known| &known.0);
        let parties: BTreeSet<Party> = filters
            .map(|filter| (filter.framework.clone(), filter.role.clone()))
            .collect();
        for party in parties {
            self.retain(&party, agent, |_| false);
        }
        self.turns.forget_agent(agent);
    }

    /// Removes expired filters. Returns the agents that may be offered again and the next expiry
    /// time.
    fn expire(&mut self, now: Millis) -> (BTreeSet<AgentId>, Option<Millis>) {
        let mut freed = BTreeSet::new();
        while let Some((until, ..)) = self.ends.first()
            && *until <= now
        {
            let Some((_, framework, role, agent)) = self.ends.pop_first() else {
                break;
            };
            self.retain(&(framework, role), &agent, |filter| filter.until > now);
            freed.insert(agent);
        }
        (freed, self.ends.first().map(|(until, ..)| *until))
    }

    /// Keeps only the matching filters of a framework and role on an agent, and removes empty maps.
    fn retain(&mut self, party: &Party, agent: &AgentId, keep: impl Fn(&Filter) -> bool) {
        let (framework, role) = party;
        let Some(of_agent) = self.by_agent.get_mut(agent) else {
            return;
        };
        let positions = of_agent.positions(framework, role);
        let (before, mut dropped) = (positions.len(), 0);
        for filter in of_agent.0.extract_if(positions, |filter| !keep(filter)) {
            let end = (filter.until, filter.framework, filter.role, agent.clone());
            self.ends.remove(&end);
            dropped += 1;
        }
        match self.by_role.get(role).map(|count| count - dropped) {
            None | Some(0) => drop(self.by_role.remove_mut(role)),
            Some(left) => self.by_role.insert_mut(role.clone(), left),
        }
        if dropped < before {
            return;
        }
        if of_agent.0.is_empty() {
            self.by_agent.remove(agent);
        }
        if let Some(agents) = self.agents_of.get_mut(party) {
            agents.remove(agent);
            if agents.is_empty() {
                self.agents_of.remove(party);
            }
        }
    }
}

impl OfferHandler<'_> {
    /// Filters declined resources for the time that the framework requested.
    pub(crate) fn refuse(
        &mut self,
        cx: &mut StepContext<'_>,
        key: (&FrameworkId, &Role, &AgentId),
        refused: &Resources,
        filters: Option<&v1::Filters>,
    ) {
        let Some(length) = refusal(filters, cx.config.allocation_interval) else {
            return;
        };
        if refused.is_empty() {
            return;
        }
        let until = cx.now + length;
        self.filters.add(key, refused.unallocated(), until);
        self.wake_for_filters(cx, until);
    }

    /// Handles an offer of which the framework used nothing.
    pub(crate) fn return_unused(
        &mut self,
        cx: &mut StepContext<'_>,
        key: (&FrameworkId, &Role, &AgentId),
        offered: &Resources,
        filters: Option<&v1::Filters>,
    ) {
        match refusal(filters, cx.config.allocation_interval) {
            Some(_) => self.refuse(cx, key, offered, filters),
            None => self.filters.turns.pass(key, &offered.unallocated()),
        }
    }

    pub(super) fn wake_for_filters(&mut self, cx: &mut StepContext<'_>, until: Millis) {
        if self.filters.wake_at.is_none_or(|at| until < at) {
            self.filters.wake_at = Some(until);
            cx.wake(until, TimerKey::ExpireFilters);
        }
    }

    pub(crate) fn expire_filters(&mut self, cx: &mut StepContext<'_>) {
        let (freed, next) = self.filters.expire(cx.now);
        self.filters.wake_at = None;
        if let Some(next) = next {
            self.wake_for_filters(cx, next);
        }
        for agent in freed {
            self.allocation.filter_expired(cx, &agent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: DurationMs = DurationMs(1_000);

    fn seconds(seconds: f64) -> Option<DurationMs> {
        refusal(
            Some(&v1::Filters {
                refuse_seconds: Some(seconds),
            }),
            INTERVAL,
        )
    }

    #[test]
    fn filter_durations_are_clamped() {
        assert_eq!(refusal(None, INTERVAL), Some(DEFAULT_REFUSAL));
        assert_eq!(
            refusal(Some(&v1::Filters::default()), INTERVAL),
            Some(DEFAULT_REFUSAL)
        );
        assert_eq!(seconds(0.0), None);
        assert_eq!(seconds(0.1), Some(INTERVAL));
        assert_eq!(seconds(-1.0), Some(DEFAULT_REFUSAL));
        assert_eq!(seconds(f64::NAN), Some(DEFAULT_REFUSAL));
        assert_eq!(seconds(1e300), Some(MAX_REFUSAL));
        assert_eq!(seconds(120.5), Some(DurationMs(120_500)));
    }

    #[test]
    fn filter_blocks_smaller_offers_but_not_larger_ones() {
        let (framework, role, agent) = ("f".into(), "r".into(), "a".into());
        let resources = |text| Resources::parse(text, "*").unwrap();
        let mut filters = Filters::default();
        filters.add(
            (&framework, &role, &agent),
            resources("cpus:4;mem:8192"),
            Millis(10),
        );
        let refused = |text, now| {
            let of_agent = filters.of_agent(&agent).unwrap();
            of_agent.refuse(&framework, &role, &resources(text), Millis(now))
        };
        assert!(refused("cpus:4;mem:4096", 9));
        assert!(!refused("cpus:5;mem:1024", 9));
        assert!(!refused("cpus:4;mem:8192;ports:[1-2]", 9));
        assert!(!refused("cpus:4;mem:4096", 10));
    }

    #[test]
    fn filter_applies_only_to_its_framework_and_role() {
        let (agent, mut filters) = ("a".into(), Filters::default());
        let cpus = |count: u8| Resources::parse(&format!("cpus:{count}"), "*").unwrap();
        let declined = [("g", "r", 3), ("f", "s", 2), ("g", "r", 1), ("f", "r", 1)];
        for (framework, role, count) in declined {
            let key = (&framework.into(), &role.into(), &agent);
            filters.add(key, cpus(count), Millis(10));
        }
        let most_refused = |filters: &Filters| {
            let of_agent = filters.of_agent(&agent).unwrap();
            [("f", "r"), ("f", "s"), ("g", "r"), ("g", "s")].map(|(framework, role)| {
                let (framework, role) = (framework.into(), role.into());
                let refuses = |n: &u8| of_agent.refuse(&framework, &role, &cpus(*n), Millis(0));
                (1..=4).filter(refuses).count()
            })
        };
        assert_eq!(most_refused(&filters), [1, 2, 3, 0]);
        filters.forget_role(&"f".into(), &"s".into());
        assert_eq!(most_refused(&filters), [1, 0, 3, 0]);
    }

    #[test]
    fn expiry_returns_the_affected_agents() {
        let (framework, role) = ("f".into(), "r".into());
        let mut filters = Filters::default();
        for (agent, until) in [("a", 10), ("b", 20)] {
            let refused = Resources::parse("cpus:1", "*").unwrap();
            filters.add((&framework, &role, &agent.into()), refused, Millis(until));
        }
        assert_eq!(
            filters.expire(Millis(10)),
            (["a".into()].into(), Some(Millis(20)))
        );
        assert_eq!(filters.expire(Millis(20)), (["b".into()].into(), None));
        assert!(filters.by_agent.is_empty() && filters.agents_of.is_empty());
        assert!(filters.by_role().is_empty());
    }

    #[test]
    fn removed_filters_leave_no_index_entries() {
        let refused = || Resources::parse("cpus:1", "*").unwrap();
        let all = || {
            let mut filters = Filters::default();
            for (framework, role, agent) in [("f", "r", "a"), ("f", "s", "b"), ("g", "r", "a")] {
                let key = (&framework.into(), &role.into(), &agent.into());
                filters.add(key, refused(), Millis(10));
                filters.add(key, refused(), Millis(20));
            }
            filters
        };
        let left = |filters: Filters| {
            let counted: usize = filters.by_role().values().sum();
            assert_eq!(counted, filters.iter().count());
            (filters.ends.len(), filters.by_agent.len())
        };
        let mut filters = all();
        filters.forget_framework(&"f".into());
        assert_eq!(left(filters), (2, 1));
        let mut filters = all();
        filters.forget_role(&"f".into(), &"s".into());
        assert_eq!(left(filters), (4, 1));
        let mut filters = all();
        filters.forget_agent(&"a".into());
        assert_eq!(left(filters), (2, 1));
    }
}
