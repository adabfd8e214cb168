//! A large cluster is allocated, and pinged, in slices.

use caprock_leader::{Config, Effect};
use caprock_model::DurationMs;
use caprock_proto::caprock::session::from_master::Message;
use caprock_proto::mesos::v1::scheduler::{Call, call};

use crate::harness::{Harness, framework_info};

#[test]
fn repeated_full_runs_do_not_starve_any_agent() {
    for revives in [false, true] {
        let mut harness = Harness::with(Config {
            agents_per_run: 3,
            ..Config::default()
        });
        for _ in 0..10 {
            harness.agent("cpus:1;mem:64");
            harness.pass(5);
        }
        let scheduler = harness.subscribe(framework_info(&[]));
        for _ in 0..20 {
            if revives {
                harness.call(&scheduler, call::Type::Revive, Call::default());
            }
            harness.pass(1);
        }
        let events = harness.events(scheduler.session);
        let offers = events.iter().filter_map(|event| event.offers.as_ref());
        let sizes: Vec<usize> = offers.map(|event| event.offers.len()).collect();
        assert_eq!(sizes, [3, 3, 3, 1]);
    }
}

/// Returns the sizes of the first ping batches for 250 agents.
fn pings_at_once(agent_ping_timeout: DurationMs) -> Vec<usize> {
    let mut harness = Harness::with(Config {
        agent_ping_timeout,
        ..Config::default()
    });
    (harness.is_checked, harness.answers_pings) = (false, false);
    for _ in 0..250 {
        harness.agent("cpus:1;mem:64");
    }
    let is_ping = |effect: &Effect| match effect {
        Effect::ToAgent { message, .. } => matches!(**message, Message::Ping(_)),
        _ => false,
    };
    let mut counts = Vec::new();
    for _ in 0..4 * agent_ping_timeout.0 {
        harness.pass(1);
        counts.push(harness.take().into_iter().filter(is_ping).count());
    }
    assert_eq!(harness.unreachable_agents(), 0);
    let counts = counts.into_iter().filter(|count| *count > 0);
    counts.take(4).collect()
}

#[test]
fn pings_are_batched_and_finish_before_the_next_round() {
    assert_eq!(pings_at_once(DurationMs(100)), [100, 100, 50, 100]);
    assert_eq!(pings_at_once(DurationMs(13))[..3], [100, 100, 50 + 100]);
}
