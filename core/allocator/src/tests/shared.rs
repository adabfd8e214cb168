//! Tests for shared volumes, which many frameworks may hold but which are offered once per cycle.

use super::*;

const VOLUME: &str = r#"[{"name":"disk","type":"SCALAR","scalar":{"value":10},
    "reservations":[{"type":"STATIC","role":"a"}],"shared":{},
    "disk":{"persistence":{"id":"v"},"volume":{"container_path":"d","mode":"RW"}}}]"#;

fn world() -> World {
    let mut world = World::new(1, "cpus:2", &[("a", "f1"), ("a", "f2")]);
    let volume = Resources::parse(VOLUME, "*").unwrap();
    world.agents[0].available += &volume;
    world.total += &volume.quantities();
    world.options.min_allocatable = Vec::new();
    for framework in ["f1", "f2"] {
        world.framework("a", framework).capabilities = everything();
    }
    world
}

#[test]
fn shared_volume_is_offered_once_per_cycle() {
    let mut world = world();
    let first = world.run().grants;
    assert_eq!(first.len(), 1);
    assert_eq!(first[0].framework, "f1");
    assert_eq!(first[0].resources.shared().len(), 1);
    world.count(&first);
    let second = world.run().grants;
    assert_eq!(second.len(), 1);
    assert_eq!(second[0].framework, "f2");
    let volume = Resources::parse(VOLUME, "*").unwrap();
    assert_eq!(second[0].resources, volume.allocated_to("a"));
}

#[test]
fn incremental_allocator_keeps_offering_shared_volumes() {
    let world = world();
    let mut allocator = crate::Allocator::load(&world.request(), &Default::default());
    for expected in ["f1", "f2", "f1"] {
        let grants = allocator.cycle_all(1, &Unrestricted);
        assert_eq!(grants.len(), 1, "{expected}");
        assert_eq!(grants[0].framework, expected);
        assert_eq!(grants[0].resources.shared().len(), 1);
        let grant = &grants[0];
        allocator.release(
            &grant.role,
            &grant.framework,
            &grant.agent,
            &grant.resources,
        );
    }
    let available = allocator.available(&"S0".into()).unwrap();
    assert_eq!(*available, world.agents[0].available);
}

/// One framework that uses the volume, and one that holds an offer for it.
struct Holders {
    user: &'static str,
    offered: &'static str,
    volume: Resources,
}

impl Holders {
    fn new(user: &'static str, offered: &'static str) -> Self {
        Self {
            user,
            offered,
            volume: Resources::parse(VOLUME, "*").unwrap().allocated_to("a"),
        }
    }
}

impl Restrictions for Holders {
    fn used<'a>(&'a self, framework: &FrameworkId, _: &AgentId) -> Option<&'a Resources> {
        (framework.as_str() == self.user).then_some(&self.volume)
    }

    fn unanswered<'a>(&'a self, framework: &FrameworkId, _: &AgentId) -> Vec<&'a Resources> {
        let offer = (framework.as_str() == self.offered).then_some(&self.volume);
        offer.into_iter().collect()
    }
}

#[test]
fn copies_of_a_shared_volume_count_once() {
    let share_after = |holder| {
        let mut world = world();
        world.agents[0].available = world.agents[0].available.shared();
        let mut allocator = crate::Allocator::load(&world.request(), &Default::default());
        allocator.cycle_all(1, &Holders::new(holder, ""));
        allocator
            .cycle_all(1, &Holders::new(holder, ""))
            .swap_remove(0)
            .framework
    };
    assert_eq!(share_after(""), FrameworkId::from("f2"));
    // The first framework's share is still zero, but it has had one more grant.
    assert_eq!(share_after("f1"), FrameworkId::from("f2"));
}

#[test]
fn offered_volume_alone_does_not_trigger_a_second_offer() {
    let mut world = world();
    world.agents[0].available = world.agents[0].available.shared();
    let granted = |world: &World, offered| {
        let grants = world.run_with(&Holders::new("", offered)).grants;
        grants[0].framework.clone()
    };
    assert_eq!(granted(&world, ""), FrameworkId::from("f1"));
    assert_eq!(granted(&world, "f1"), FrameworkId::from("f2"));
    let allocation = world.run_with(&Holders::new("", "f1"));
    let tally = &allocation.tallies[&("a".into(), "f1".into())];
    assert_eq!(tally.refused(Reason::AlreadyOffered), 1);
    // Together with other resources, the volume is offered again.
    world.agents[0].available += &Resources::parse("cpus:2", "*").unwrap();
    assert_eq!(granted(&world, "f1"), FrameworkId::from("f1"));
}
