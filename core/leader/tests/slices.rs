//! A large cluster is allocated in slices.

mod harness;

use caprock_leader::Config;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use harness::{Harness, framework_info};

#[test]
fn every_agent_is_offered_in_its_turn_however_often_all_are_asked_for() {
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
