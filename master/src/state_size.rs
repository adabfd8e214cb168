//! The size of the replicated state, as metrics and alarms see it.

use caprock_model::sizes;
use caprock_process::metrics::{Family, Values};
use caprock_proto::caprock::registry::event_details::Severity;

use crate::acl::Audience;
use crate::config::MasterConfig;
use crate::events::alarms::Problems;
use crate::published::Published;

/// The number of owners that have a metric of their own.
const OWNERS_WITH_METRICS: usize = 20;

static OWNER_BYTES: Family = Family {
    name: "state_owner_bytes",
    help: "Size of the replicated state that one of the 20 largest owners holds",
};

pub(crate) fn gauges(
    config: &MasterConfig,
    published: &Published,
    audience: &Audience,
    values: &mut Values,
) {
    let (registry, quota) = (published.registry_to_keep(), config.sizes.max_state_size);
    let (used, history) = (registry.state_bytes(), registry.history_bytes());
    values.set("caprock/state/size_bytes", used as f64);
    values.set("caprock/state/quota_bytes", quota as f64);
    values.set("caprock/state/history_bytes", history as f64);
    let owners = registry.accounts().ranked().into_iter();
    let largest = owners.take(OWNERS_WITH_METRICS);
    for (owner, bytes) in largest.filter(|(owner, _)| audience.sees_client(Some(owner))) {
        let owner = crate::audit::clipped(owner);
        values.set_labelled(&OWNER_BYTES, &[("owner", &owner)], bytes as f64);
    }
}

/// Returns the alarms for a state of `used` bytes. A full state has both, because the end of an
/// alarm is reported as a recovery. They name no owner, because more users may read them.
pub(crate) fn problems(used: usize, quota: usize) -> Problems {
    let mut problems = Problems::new();
    let advice = "see 'caprock clients', and kill tasks, cancel jobs or raise the quota";
    if used >= quota / 2 {
        let message = format!(
            "the cluster's state has reached half of its quota of {quota} bytes \
             (--max-state-size): {advice}"
        );
        problems.insert("state_half_full".to_owned(), (Severity::Warning, message));
    }
    if sizes::is_nearly_full(used, quota) {
        let message = format!(
            "the cluster's state has reached 90% of its quota of {quota} bytes (--max-state-size), \
             so new work of its largest owners may be refused: {advice}"
        );
        problems.insert("state_full".to_owned(), (Severity::Error, message));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_full_alarm_lasts_while_the_state_is_full() {
        let alarms = |used| Vec::from_iter(problems(used, 100).into_keys());
        assert_eq!(alarms(49), [""; 0]);
        assert_eq!(alarms(50), ["state_half_full"]);
        assert_eq!(alarms(89), ["state_half_full"]);
        assert_eq!(alarms(90), ["state_full", "state_half_full"]);
    }
}
