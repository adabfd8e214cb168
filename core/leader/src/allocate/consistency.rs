//! Checks that three views of allocation agree: the incremental allocator, allocation from scratch,
//! and the view shown to operators. Also checks that the periodic allocation misses no agent.

use caprock_allocator::{Grant, allocate_within};
use caprock_registry::Registry;

use super::explain::Presence;
use super::restrictions::Known;
use crate::state::LeaderState;

impl LeaderState {
    /// Runs a full cycle in each of these ways, without changing any state, and returns the
    /// differences.
    pub(crate) fn check_allocator(&self, registry: &Registry) -> Vec<String> {
        let cluster = self.cluster(registry);
        let mut mirror = self.allocation.mirror.clone();
        let (agents, frameworks) = (self.agents.touched(), self.sessions.touched());
        let touched = self.offers.touched().clone();
        let touched = touched.and(agents.clone(), frameworks.clone());
        mirror.refresh(&cluster, touched, None);
        mirror.follow_revivals(self.filters.revivals());
        let whole = cluster.whole();
        let mut found = Vec::new();
        for supply in &whole.agents {
            let known = mirror.allocator.available(&supply.id);
            if known != Some(&supply.available) {
                found.push(format!(
                    "the allocator knows {known:?} of agent {}, where {} is free",
                    supply.id, supply.available
                ));
            }
        }
        let seed = self.allocation.seed.wrapping_add(1);
        let constraints = mirror.constraints.clone();
        let now = self.elected_at;
        let known = Known::new(
            registry,
            now,
            &self.filters,
            &self.offers,
            &self.allocation.failures,
            &constraints,
            &self.allocation.jobs,
        );
        let mut options = self.allocation.policy.options.clone();
        options.seed = seed;
        let request = whole.request(&options);
        let expected = allocate_within(&request, &whole.surroundings, &known).grants;

        let awake = mirror.allocator.awake().clone();
        let all = whole.agents.iter().map(|supply| &supply.id);
        let asleep = all.filter(|id| !awake.contains(*id));
        let missed = mirror.allocator.cycle(seed, asleep, &known);
        if !missed.is_empty() {
            found.push(format!("the periodic allocation would miss {missed:?}"));
            return found;
        }

        let mut compare = |who: &str, grants: &[Grant]| {
            if grants != expected {
                found.push(format!(
                    "{who} grants {grants:?}, from scratch {expected:?}"
                ));
            }
        };
        let remembered = mirror.allocator.cycle_all(seed, &known);
        compare("the allocator that remembers", &remembered);
        let mut view = self.cluster_view(registry, now, Presence::AsSeen);
        view.options.seed = seed;
        compare("what operators are shown", &view.allocate().grants);
        found
    }
}
