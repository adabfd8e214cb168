//! The leader evaluates the cluster's health every second, and records its problems as alarms.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caprock_health::{Agents, Problem, Status};
use caprock_leader::LeaderView;
use caprock_master_state::events::alarms::{Alarms, Problems};
use caprock_master_state::events::{agent_conditions, notice};
use caprock_model::Millis;
use caprock_process::pauses;
use caprock_proto::caprock::registry::event_details::Severity;
use caprock_raft_store::LeadershipId;

use crate::health_facts::HealthSources;

const TICK: Duration = Duration::from_secs(1);
/// After this delay, every running member has responded to a new leader.
const FIRST_CHECK: Duration = Duration::from_secs(5);

/// Runs until it is dropped.
pub(crate) async fn run(checks: Arc<HealthSources>) {
    let mut leadership = checks.store.leadership();
    loop {
        let leading = leadership.wait_for(|now| now.leading_term().is_some());
        let Ok(Some(own)) = leading.await.map(|now| now.own()) else {
            return;
        };
        let deposed = async {
            leadership
                .wait_for(|now| now.own() != Some(own))
                .await
                .is_ok()
        };
        tokio::select! {
            () = lead(&checks, own) => {}
            () = checks.keep_sampling() => {}
            () = checks.keep_asking_followers() => {}
            _ = deposed => {}
        }
    }
}

async fn lead(checks: &HealthSources, own: LeadershipId) {
    tokio::time::sleep(FIRST_CHECK).await;
    let mut alarms = Alarms::recorded(&checks.published.registry_to_keep());
    loop {
        tokio::time::sleep(TICK).await;
        let facts = checks.facts();
        // A leader without a lease lacks most facts, which must not clear their alarms.
        if !facts.quorum.own.serving {
            continue;
        }
        let verdict = caprock_health::evaluate(&facts);
        let mut problems: Problems = verdict.problems().filter_map(alarm_of).collect();
        // The alarms about agents outlast an election, until the agents have attached again.
        let (registry, view) = (checks.published.registry_to_keep(), checks.published.view());
        problems.extend(agent_conditions::problems(&registry, &view, &alarms.raised));
        let ping_timeout = Duration::from_millis(checks.published.config().agent_ping_timeout_ms);
        problems.extend(of_mass_loss(
            &view,
            &alarms.raised,
            ping_timeout,
            pauses::running(),
        ));
        let notices = alarms.check(&registry, &problems);
        drop((registry, view));
        if notices.is_empty() {
            continue;
        }
        let records = notices.into_iter().map(|it| it.record(None)).collect();
        let entry = notice::entry(&checks.store, records);
        if let Err(error) = checks.store.propose_in(own, entry).await {
            tracing::warn!(%error, "cannot record an alarm");
        }
        alarms.raised = Alarms::recorded(&checks.published.registry_to_keep()).raised;
    }
}

fn alarm_of(problem: &Problem) -> Option<(String, (Severity, String))> {
    let alarm = problem.alarm.as_ref()?;
    let severity = match problem.status {
        _ if alarm.is_urgent => Severity::Error,
        Status::Critical => Severity::Error,
        Status::Warning => Severity::Warning,
        Status::Ok | Status::Off | Status::Unknown => Severity::Info,
    };
    Some((alarm.name.clone(), (severity, problem.message.clone())))
}

/// Reports a mass loss of agents. The previous leader's alarm lasts until this one has counted the
/// missing agents, which it does one ping timeout after the last has had its turn to attach.
fn of_mass_loss(
    view: &LeaderView,
    raised: &BTreeMap<String, String>,
    ping_timeout: Duration,
    now: Millis,
) -> Option<(String, (Severity, String))> {
    const NAME: &str = "agents_missing";
    let waited = Duration::from_millis(now.since(view.announced_by).0.try_into().unwrap_or(0));
    let is_unknown = view.unconfirmed_agents > 0 && waited < ping_timeout + TICK;
    let message = match view.mass_loss {
        Some(count) => Agents::describe_mass_loss(count),
        None => raised.get(NAME).filter(|_| is_unknown)?.clone(),
    };
    Some((NAME.to_owned(), (Severity::Error, message)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_of_the_previous_leader_lasts_until_the_agents_are_counted() {
        let none = BTreeMap::new();
        let raised = BTreeMap::from([("agents_missing".to_owned(), "6 agents".to_owned())]);
        let is_raised = |unconfirmed_agents, raised, now| {
            let view = LeaderView {
                announced_by: Millis(25_000),
                unconfirmed_agents,
                ..LeaderView::default()
            };
            of_mass_loss(&view, raised, Duration::from_secs(15), Millis(now)).is_some()
        };
        assert!(is_raised(6, &raised, 6_000));
        assert!(is_raised(6, &raised, 40_000));
        assert!(!is_raised(6, &raised, 41_000));
        assert!(!is_raised(0, &raised, 6_000));
        assert!(!is_raised(6, &none, 6_000));
    }
}
