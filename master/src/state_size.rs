//! The size of the replicated state, as metrics, alarms and handlers see it.

use caprock_model::sizes::StateSpace;
use caprock_process::metrics::Values;
use caprock_proto::caprock::registry::event_details::Severity;

use crate::config::MasterConfig;
use crate::events::alarms::Problems;
use crate::published::Published;

pub(crate) fn space(config: &MasterConfig, published: &Published) -> StateSpace {
    StateSpace {
        used: published.registry().state_bytes(),
        quota: config.sizes.max_state_size,
    }
}

pub(crate) fn gauges(config: &MasterConfig, published: &Published, values: &mut Values) {
    let StateSpace { used, quota } = space(config, published);
    let history = published.registry().history_bytes();
    values.set("caprock/state/size_bytes", used as f64);
    values.set("caprock/state/quota_bytes", quota as f64);
    values.set("caprock/state/history_bytes", history as f64);
}

/// Returns the alarms for the thresholds that the state has reached. A full state has both, because
/// the end of an alarm is reported as a recovery.
pub(crate) fn problems(space: StateSpace) -> Problems {
    let mut problems = Problems::new();
    if space.admit(usize::MAX).is_err() {
        let message = format!(
            "the cluster's state has reached half of its quota of {} bytes (--max-state-size), so \
             new objects over 64 KB are refused: kill tasks, cancel jobs or raise the quota",
            space.quota
        );
        problems.insert("state_half_full".to_owned(), (Severity::Warning, message));
    }
    if let Err(full) = space.admit(0) {
        problems.insert("state_full".to_owned(), (Severity::Error, full.to_string()));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_full_alarm_lasts_while_the_state_is_full() {
        let alarms = |used| Vec::from_iter(problems(StateSpace { used, quota: 100 }).into_keys());
        assert_eq!(alarms(49), [""; 0]);
        assert_eq!(alarms(50), ["state_half_full"]);
        assert_eq!(alarms(99), ["state_half_full"]);
        assert_eq!(alarms(100), ["state_full", "state_half_full"]);
    }
}
