//! Decides when a problem that the leader finds raises an alarm, and when that is cleared. The
//! recorded events are the only state, so a new leader neither repeats nor forgets an alarm.

use std::collections::{BTreeMap, BTreeSet};

use caprock_proto::caprock::registry::event_details::Severity;
use caprock_registry::Registry;

use super::notice::Notice;
use super::{KIND_PREFIX, agent_conditions};

/// The number of consecutive checks in which a problem must be present, or absent.
const CHECKS: u32 = 3;
/// The start of the name of an alarm about a member's state. The member's ID follows.
const STATE_DIFFERS: &str = "state_differs/";
/// The kind of an alarm's events, and the action of the one that raises it. The log stores both.
const KIND: &str = "alarm";
const RAISED: &str = "raised";

/// The current problems by the name of their alarm.
pub type Problems = BTreeMap<String, (Severity, String)>;

/// Decides which alarms to raise and to clear.
#[derive(Debug, Default)]
pub struct Alarms {
    /// The messages of the raised alarms, by name.
    pub raised: BTreeMap<String, String>,
    /// For each alarm, the number of consecutive checks whose result disagreed with the alarm's
    /// state.
    differing: BTreeMap<String, u32>,
}

impl Alarms {
    pub fn recorded(registry: &Registry) -> Self {
        Self::recorded_with_prefix(registry, "")
    }

    fn recorded_with_prefix(registry: &Registry, prefix: &str) -> Self {
        let mut alarms = Self::default();
        let kinds = registry.audit_kinds();
        let own = kinds.filter(|(kind, _)| kind.strip_prefix(KIND_PREFIX) == Some(KIND));
        for record in own.flat_map(|(_, records)| records.iter()) {
            if let Some(event) = &record.event
                && let Some(name) = event.attributes.get("alarm")
                && name.starts_with(prefix)
            {
                match event.action == RAISED {
                    true => alarms.raised.insert(name.clone(), record.text.clone()),
                    false => alarms.raised.remove(name),
                };
            }
        }
        alarms
    }

    /// Returns the events to record after one check.
    pub fn check(&mut self, registry: &Registry, problems: &Problems) -> Vec<Notice> {
        let names: BTreeSet<&String> = problems.keys().chain(self.raised.keys()).collect();
        let earlier = std::mem::take(&mut self.differing);
        let mut notices = Vec::new();
        for name in names {
            let notice = match (problems.get(name), self.raised.get(name)) {
                (Some((severity, message)), None) => {
                    Notice::new(KIND, RAISED, message).severity(*severity)
                }
                (None, Some(message)) => {
                    Notice::new(KIND, "cleared", format!("resolved: {message}"))
                }
                _ => continue,
            };
            let checks = earlier.get(name).unwrap_or(&0) + 1;
            self.differing.insert(name.clone(), checks);
            if checks >= CHECKS {
                let notice = notice.with("alarm", name);
                notices.push(match agent_conditions::agent_of(name) {
                    Some(agent) => notice.of_agent(registry, agent),
                    None => notice,
                });
            }
        }
        notices
    }
}

/// Returns the members for which an alarm records that their state differs.
pub fn differing_members(registry: &Registry) -> BTreeSet<u64> {
    differing_states(registry).into_keys().collect()
}

/// Returns the same members, each with the message of its alarm.
pub fn differing_states(registry: &Registry) -> BTreeMap<u64, String> {
    let raised = Alarms::recorded_with_prefix(registry, STATE_DIFFERS).raised;
    let by_id = |(name, message): (String, String)| {
        Some((name.strip_prefix(STATE_DIFFERS)?.parse().ok()?, message))
    };
    raised.into_iter().filter_map(by_id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_changes_only_after_several_checks_in_a_row() {
        let down = Problems::from([("down".to_owned(), (Severity::Error, "it is".to_owned()))]);
        let fine = Problems::new();
        let mut alarms = Alarms::default();
        let registry = Registry::new(caprock_registry::Limits::default());
        let check = |alarms: &mut Alarms, problems: &[&Problems]| {
            let notices = problems
                .iter()
                .flat_map(|problems| alarms.check(&registry, problems));
            notices.map(|it| it.details().action).collect::<Vec<_>>()
        };
        assert_eq!(
            check(&mut alarms, &[&down, &down, &fine, &down, &down]),
            [""; 0]
        );
        assert_eq!(check(&mut alarms, &[&down]), ["raised"]);
        alarms.raised.insert("down".to_owned(), "it is".to_owned());
        assert_eq!(check(&mut alarms, &[&down, &fine, &fine]), [""; 0]);
        assert_eq!(check(&mut alarms, &[&fine]), ["cleared"]);
    }
}
