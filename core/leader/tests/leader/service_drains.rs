//! Drains and maintenance of an agent whose jobs never leave, because no job runner acts.

use caprock_leader::{AgentSessionId, AgentState, Reply};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::from_master::Message;
use caprock_proto::caprock::session::order::Order;
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::master::Call;

use crate::claims::{with_job_task, with_service};
use crate::harness::{AGENT, Harness};

/// Makes a call for the only agent. `fields` are its other JSON fields, with a final comma.
fn operate(harness: &mut Harness, key: Option<&str>, kind: &str, fields: &str) -> Reply {
    let (name, id) = (kind.to_uppercase(), harness.only_agent());
    let payload = format!(r#"{{{fields} "agent_id": {{"value": "{id}"}}}}"#);
    let call = format!(r#"{{"type": "{name}", "{kind}": {payload}}}"#);
    harness.operate(key, Call::from_json(call.as_bytes()).unwrap())
}

fn drain(harness: &mut Harness, key: Option<&str>, fields: &str) {
    assert_eq!(operate(harness, key, "drain_agent", fields), Reply::Ok);
}

fn force_after(seconds: i64) -> String {
    format!(r#""force_after": {{"seconds": {seconds}}},"#)
}

fn is_ordered(harness: &Harness, agent: AgentSessionId) -> bool {
    let is_drain = |it: &Message| matches!(it, Message::Attached(it) if it.drain.is_some());
    let orders = harness.orders(agent);
    orders.iter().any(|it| matches!(it, Order::Drain(_)))
        || harness.messages(agent).iter().any(is_drain)
}

fn fail_over(harness: &mut Harness) -> AgentSessionId {
    harness.elect();
    let id = harness.only_agent();
    harness.agent_as("a", id.as_str(), AGENT)
}

#[test]
fn drain_without_a_deadline_waits_until_it_is_cancelled() {
    let (mut harness, agent) = with_service();
    drain(&mut harness, None, "");
    harness.pass(900_000);
    assert!(!is_ordered(&harness, agent));
    let reply = operate(&mut harness, None, "reactivate_agent", "");
    assert_eq!(reply, Reply::Ok);
    let id = harness.only_agent();
    let known = harness.registry.agent(&id).unwrap();
    assert!(known.drain.is_none() && !known.deactivated);

    // The next drain starts without the state of the cancelled one.
    drain(&mut harness, None, "");
    harness.pass(2_000);
    assert!(!is_ordered(&harness, agent));
}

#[test]
fn drain_waits_for_a_batch_task_until_it_finishes_or_the_deadline_passes() {
    for finishes in [true, false] {
        let (mut harness, _) = with_job_task(None);
        let is_postponed = |harness: &Harness| {
            harness.leader.view().supply.agents[&harness.only_agent()].is_drain_postponed
        };
        drain(&mut harness, None, &force_after(600));
        harness.pass(10_000);
        let agent = fail_over(&mut harness);
        harness.pass(10_000);
        assert!(is_postponed(&harness) && !is_ordered(&harness, agent));
        if finishes {
            let task = ("caprock-jobs-1", "web.1.0.1");
            harness.update(agent, task, TaskState::TaskFinished, "uuid-of-16-bytes");
        }
        harness.pass(if finishes { 2_000 } else { 582_000 });
        assert!(!is_postponed(&harness) && is_ordered(&harness, agent));
    }
}

#[test]
fn drain_does_not_wait_for_a_preemptible_task() {
    let (mut harness, agent) = with_job_task(Some("caprock_priority"));
    drain(&mut harness, None, "");
    assert!(is_ordered(&harness, agent));
}

#[test]
fn drain_keeps_waiting_while_its_agent_is_unreachable() {
    let (mut harness, _) = with_job_task(None);
    drain(&mut harness, None, "");
    harness.answers_pings = false;
    harness.pass(100_000);
    assert_eq!(harness.unreachable_agents(), 1);
    let id = harness.only_agent();
    let agent = harness.agent_as("a", id.as_str(), AGENT);
    harness.pass(2_000);
    assert_eq!(harness.registry.agent(&id).unwrap().tasks.size(), 1);
    assert!(!is_ordered(&harness, agent));
}

#[test]
fn deadline_is_not_moved_by_a_failover_or_by_repeating_the_drain() {
    let (mut harness, _) = with_service();
    drain(&mut harness, None, &force_after(60));
    harness.pass(20_000);
    drain(&mut harness, None, &force_after(60));
    drain(&mut harness, None, "");
    harness.pass(20_000);
    let agent = fail_over(&mut harness);
    harness.pass(19_000);
    assert!(!is_ordered(&harness, agent));
    harness.pass(3_000);
    assert!(is_ordered(&harness, agent));

    let agent = fail_over(&mut harness);
    assert!(is_ordered(&harness, agent));
    let reply = operate(&mut harness, None, "reactivate_agent", "");
    assert!(matches!(reply, Reply::BadRequest(_)), "{reply:?}");
}

#[test]
fn another_duration_replaces_the_deadline() {
    let (mut harness, agent) = with_service();
    let reply = operate(&mut harness, None, "drain_agent", &force_after(-1));
    assert!(matches!(reply, Reply::BadRequest(_)), "{reply:?}");
    drain(&mut harness, None, &force_after(10));
    drain(&mut harness, None, &force_after(600));
    harness.pass(30_000);
    assert!(!is_ordered(&harness, agent));
    drain(&mut harness, None, &force_after(0));
    assert!(is_ordered(&harness, agent));
}

#[test]
fn second_drain_without_a_grace_period_is_forced_but_a_retry_is_not() {
    let (mut harness, _) = with_service();
    let no_grace = r#""max_grace_period": {"seconds": 0},"#;
    drain(&mut harness, Some("first"), no_grace);
    let agent = fail_over(&mut harness);
    drain(&mut harness, Some("first"), no_grace);
    harness.pass(2_000);
    assert!(!is_ordered(&harness, agent));
    drain(&mut harness, Some("second"), no_grace);
    assert!(is_ordered(&harness, agent));
}

#[test]
fn drain_and_reactivation_with_unknown_outcomes_still_reach_the_agent() {
    let mut harness = Harness::new();
    harness.answers_pings = true;
    let agent = harness.agent(AGENT);
    for kind in ["drain_agent", "reactivate_agent"] {
        harness.answers_are_lost = true;
        let reply = operate(&mut harness, Some(kind), kind, "");
        assert!(matches!(reply, Reply::Unavailable(_)), "{reply:?}");
        harness.answers_are_lost = false;
        assert_eq!(operate(&mut harness, Some(kind), kind, ""), Reply::Ok);
        harness.pass(5_000);
        let has_arrived = match harness.orders(agent).last() {
            Some(Order::Drain(_)) => kind == "drain_agent",
            Some(Order::Reactivate(_)) => kind == "reactivate_agent",
            _ => false,
        };
        assert!(has_arrived, "{kind}");
    }
}

fn start_maintenance(harness: &mut Harness) {
    let agent = harness.registry.agent(&harness.only_agent()).unwrap();
    let machines = format!(r#"[{{"hostname": "{}"}}]"#, agent.info.hostname);
    let schedule = format!(
        r#"{{"type": "UPDATE_MAINTENANCE_SCHEDULE", "update_maintenance_schedule": {{"schedule":
            {{"windows": [{{"machine_ids": {machines},
                "unavailability": {{"start": {{"nanoseconds": 0}}}}}}]}}}}}}"#
    );
    let start = format!(
        r#"{{"type": "START_MAINTENANCE", "start_maintenance": {{"machines": {machines}}}}}"#
    );
    for call in [schedule, start] {
        let call = Call::from_json(call.as_bytes()).unwrap();
        assert_eq!(harness.operate(None, call), Reply::Ok);
        harness.pass(2_000);
    }
}

#[test]
fn maintenance_waits_for_the_tasks_of_jobs_through_a_failover_but_not_forever() {
    let is_refused = |harness: &Harness, agent| {
        let messages = harness.messages(agent);
        messages.iter().any(|it| matches!(it, Message::Refused(_)))
    };
    let (mut harness, agent) = with_service();
    start_maintenance(&mut harness);
    let supply = harness.leader.view().supply;
    let stock = &supply.agents[&harness.only_agent()];
    assert_eq!((stock.state, stock.is_offerable), (AgentState::Down, false));
    harness.pass(30_000);
    assert!(!is_refused(&harness, agent));
    let agent = fail_over(&mut harness);
    harness.pass(50_000);
    assert!(!is_refused(&harness, agent));
    harness.pass(15_000);
    assert!(is_refused(&harness, agent));
    assert_eq!(harness.registry.agents().count(), 0);
}
