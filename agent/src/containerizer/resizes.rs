//! Decides when the cgroup of an executor follows its tasks. It grows immediately, but shrinks only
//! after a delay: the next task often needs the same limits again, and changing them takes about
//! 35 system calls.

use std::collections::BTreeMap;
use std::time::Duration;

use caprock_agent_core::ContainerResources;
use caprock_model::ContainerId;

/// The longest time for which a container keeps the limits of a finished task.
pub const SHRINK_DELAY: Duration = Duration::from_millis(250);

/// When the caller must apply a container's resources.
#[derive(Debug, PartialEq, Eq)]
pub enum Due {
    Now,
    AfterDelay,
    /// The cgroup has them already, or an earlier delay has not expired yet.
    Never,
}

/// The containers whose tasks have changed since the launch was requested.
#[derive(Debug, Default)]
pub struct Resizes(BTreeMap<ContainerId, Resize>);

#[derive(Debug, Default)]
struct Resize {
    latest: ContainerResources,
    /// The resources that the cgroup has or is being given, if they are known.
    applied: Option<ContainerResources>,
    is_delayed: bool,
}

impl Resizes {
    /// Stores a container's new resources.
    pub fn note(&mut self, container: &ContainerId, resources: ContainerResources) -> Due {
        let resize = self.0.entry(container.clone()).or_default();
        resize.latest = resources;
        match &resize.applied {
            Some(applied) if *applied == resize.latest => Due::Never,
            Some(applied) if covers(applied, &resize.latest) => {
                let was_delayed = std::mem::replace(&mut resize.is_delayed, true);
                if was_delayed {
                    Due::Never
                } else {
                    Due::AfterDelay
                }
            }
            _ => Due::Now,
        }
    }

    /// Returns a container's latest resources.
    pub fn latest(&self, container: &ContainerId) -> Option<ContainerResources> {
        self.0.get(container).map(|resize| resize.latest.clone())
    }

    /// Returns the resources that the caller must now apply, unless the cgroup has them.
    pub fn take(&mut self, container: &ContainerId) -> Option<ContainerResources> {
        let resize = self.0.get_mut(container)?;
        resize.is_delayed = false;
        if resize.applied.as_ref() == Some(&resize.latest) {
            return None;
        }
        resize.applied = Some(resize.latest.clone());
        resize.applied.clone()
    }

    /// Records that the result of [`Self::take`] could not be applied.
    pub fn note_failure(&mut self, container: &ContainerId) {
        if let Some(resize) = self.0.get_mut(container) {
            resize.applied = None;
        }
    }

    /// Forgets a container, and returns the resources that were not applied yet.
    pub fn remove(&mut self, container: &ContainerId) -> Option<ContainerResources> {
        let pending = self.take(container);
        self.0.remove(container);
        pending
    }
}

/// Returns whether `smaller` differs from `larger` only by lower amounts.
fn covers(larger: &ContainerResources, smaller: &ContainerResources) -> bool {
    let is_within = |large: &BTreeMap<String, f64>, small: &BTreeMap<String, f64>| {
        let mut amounts = small.iter();
        amounts.all(|(name, amount)| large.get(name).is_some_and(|most| amount <= most))
    };
    // An explicit limit changes which other limits are enforced.
    larger.limits.keys().eq(smaller.limits.keys())
        && is_within(&larger.limits, &smaller.limits)
        && is_within(&larger.requests, &smaller.requests)
        && larger.is_revocable == smaller.is_revocable
        && larger.borrows_cpus == smaller.borrows_cpus
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sized(cpus: f64, mem: f64) -> ContainerResources {
        ContainerResources {
            requests: BTreeMap::from([("cpus".to_owned(), cpus), ("mem".to_owned(), mem)]),
            ..ContainerResources::default()
        }
    }

    /// Returns a container whose cgroup has 2 CPUs and 64 MB.
    fn applied() -> (Resizes, ContainerId) {
        let (mut resizes, id) = (Resizes::default(), ContainerId::from("executor"));
        assert_eq!(resizes.note(&id, sized(2.0, 64.0)), Due::Now);
        assert_eq!(resizes.take(&id), Some(sized(2.0, 64.0)));
        (resizes, id)
    }

    #[test]
    fn tasks_in_sequence_leave_the_cgroup_alone() {
        let (mut resizes, id) = applied();
        assert_eq!(resizes.note(&id, sized(1.0, 32.0)), Due::AfterDelay);
        assert_eq!(resizes.note(&id, sized(2.0, 64.0)), Due::Never);
        assert_eq!(resizes.note(&id, sized(1.0, 32.0)), Due::Never);
        assert_eq!(resizes.note(&id, sized(2.0, 64.0)), Due::Never);
        assert_eq!(resizes.take(&id), None);
    }

    #[test]
    fn cgroup_shrinks_to_the_latest_resources_after_each_delay() {
        let (mut resizes, id) = applied();
        assert_eq!(resizes.note(&id, sized(2.0, 48.0)), Due::AfterDelay);
        assert_eq!(resizes.note(&id, sized(2.0, 40.0)), Due::Never);
        assert_eq!(resizes.take(&id), Some(sized(2.0, 40.0)));
        assert_eq!(resizes.note(&id, sized(2.0, 32.0)), Due::AfterDelay);
    }

    #[test]
    fn any_other_change_is_applied_immediately() {
        let changes: [fn(&mut ContainerResources); 5] = [
            |it| *it = sized(1.0, 65.0),
            |it| it.requests.extend([("disk".to_owned(), 1.0)]),
            |it| it.limits.extend([("mem".to_owned(), 32.0)]),
            |it| it.is_revocable = true,
            |it| it.borrows_cpus = true,
        ];
        for change in changes {
            let (mut resizes, id) = applied();
            let mut resources = sized(1.0, 32.0);
            assert_eq!(resizes.note(&id, resources.clone()), Due::AfterDelay);
            change(&mut resources);
            assert_eq!(resizes.note(&id, resources.clone()), Due::Now);
            assert_eq!(resizes.take(&id), Some(resources));
        }
    }

    #[test]
    fn failed_change_is_repeated_with_the_next_one() {
        let (mut resizes, id) = applied();
        resizes.note_failure(&id);
        assert_eq!(resizes.note(&id, sized(2.0, 64.0)), Due::Now);
    }

    #[test]
    fn removal_cancels_the_delay_and_returns_its_resources() {
        let (mut resizes, id) = applied();
        assert_eq!(resizes.note(&id, sized(1.0, 32.0)), Due::AfterDelay);
        assert_eq!(resizes.remove(&id), Some(sized(1.0, 32.0)));
        assert_eq!(resizes.take(&id), None);
    }
}
