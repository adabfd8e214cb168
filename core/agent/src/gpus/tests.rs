//! What an agent offers, and what its tasks get, on machines with different GPUs.

use std::collections::BTreeMap;

use caprock_model::attribute;
use caprock_model::exit::Consumption;

use super::*;

fn unit(index: u32, uuid: &str, model: &str, gib: u64) -> Unit {
    Unit {
        index,
        uuid: uuid.into(),
        model: Some(model.into()),
        memory_bytes: Some(gib << 30),
    }
}

/// Returns a machine whose driver reports this many whole cards.
fn whole(count: u32) -> Machine {
    let card = |index| Card {
        whole: unit(index, &format!("GPU-{index}"), "NVIDIA H200", 140),
        minor: Some(index),
        partitions: None,
    };
    Machine {
        cards: (0..count).map(card).collect(),
        ..Machine::default()
    }
}

/// Returns a machine whose first card has two partitions, and whose second is whole.
fn split() -> Machine {
    let mut machine = whole(2);
    let partition = |at| unit(at, &format!("MIG-{at}"), "NVIDIA H200 MIG 1g.18gb", 16);
    machine.cards[0].partitions = Some(vec![partition(0), partition(1)]);
    machine
}

/// Returns a machine with a spec. Each device is its names and its nodes.
fn with_spec(machine: Machine, devices: &[(&str, &str)]) -> Machine {
    let listed = devices.iter().map(|(names, nodes)| {
        let mut names = names.split(' ').map(str::to_owned);
        Listed {
            name: names.next().unwrap(),
            aliases: names.collect(),
            nodes: nodes.split_whitespace().map(Into::into).collect(),
            is_present: true,
        }
    });
    Machine {
        listed: Some(listed.collect()),
        ..machine
    }
}

fn detected(machine: &Machine) -> Inventory {
    Inventory::new(Policy::new(None, false, Origin::New), machine)
}

fn attributes(inventory: &Inventory) -> String {
    Vec::from_iter(inventory.attributes.iter().map(attribute::format)).join(";")
}

/// Returns the blocked nodes and the variable for CUDA.
fn grant(inventory: &Inventory, own: &str, is_confined: bool) -> (String, Option<String>) {
    let own = own.split_whitespace().map(Into::into).collect();
    let grant = inventory.grant(own, is_confined, |_| true);
    let blocked = grant.blocked.iter().map(|it| it.to_str().unwrap());
    let blocked = blocked.map(|it| it.trim_start_matches("/dev/nvidia"));
    let mut variables = grant.environment.iter();
    let variable = variables.find(|it| it.0 == "CUDA_VISIBLE_DEVICES");
    (blocked.collect(), variable.map(|it| it.1.clone()))
}

#[test]
fn only_new_agents_offer_and_describe_gpus_without_being_asked() {
    const DESCRIBED: &str = "gpu_model:h200;gpu_memory_mb:143360";
    let marked = format!("{DESCRIBED};gpus_detected:true");
    for (count, has_isolator, origin, offered, described) in [
        (None, false, Origin::New, 2, marked.as_str()),
        (None, true, Origin::New, 2, DESCRIBED),
        (Some(1), false, Origin::New, 1, DESCRIBED),
        (Some(0), false, Origin::New, 0, ""),
        (None, false, Origin::Earlier, 0, ""),
        (None, true, Origin::Earlier, 2, ""),
        (Some(3), false, Origin::Earlier, 3, ""),
        (None, true, Origin::OptedIn, 2, DESCRIBED),
    ] {
        let policy = Policy::new(count, has_isolator, origin);
        let inventory = Inventory::new(policy, &whole(2));
        let found = (inventory.offered, attributes(&inventory));
        assert_eq!(found, (offered, described.to_owned()), "{policy:?}");
        assert_eq!(inventory.is_guarded, offered > 0, "{policy:?}");
        let names_step = inventory
            .obstacle
            .is_some_and(|it| it.contains("gpu/nvidia"));
        assert_eq!(names_step, policy.source == Source::Withheld, "{policy:?}");
    }
}

#[test]
fn each_model_is_an_attribute() {
    let inventory = detected(&split());
    assert_eq!(inventory.offered, 3);
    let expected = "gpu_model:h200-mig-1g.18gb;gpu_memory_mb:16384;gpu_model:h200;\
                    gpu_memory_mb:143360;gpus_detected:true";
    assert_eq!(attributes(&inventory), expected);
}

#[test]
fn gpus_that_cannot_work_are_offered_only_on_request() {
    let broken = Machine {
        driver_problem: Some("it does not respond".into()),
        nodes: vec!["/dev/nvidia0".into()],
        ..Machine::default()
    };
    let inventory = detected(&broken);
    assert_eq!(inventory.offered, 0);
    assert_eq!(grant(&inventory, "", true), ("0".into(), None));
    assert!(inventory.obstacle.unwrap().contains("does not respond"));
    let asked = Policy::new(None, true, Origin::Earlier);
    assert_eq!(Inventory::new(asked, &broken).offered, 1);

    let mut stale = with_spec(Machine::default(), &[("0", "a"), ("1", "b")]);
    stale.listed.as_mut().unwrap()[1].is_present = false;
    assert_eq!(detected(&stale).offered, 1);
    assert_eq!(Inventory::new(asked, &stale).offered, 2);
    assert_eq!(detected(&Machine::default()), Inventory::default());
}

#[test]
fn indexes_count_only_the_devices_that_can_be_opened() {
    let four = detected(&whole(4));
    let counted = Policy::new(Some(2), false, Origin::New);
    let without_nodes = Inventory::new(counted, &Machine::default());
    for (inventory, own, is_confined, blocked, variable) in [
        (&four, "3 1", true, "02", Some("1,0")),
        (&four, "", true, "0123", None),
        (&four, "3 1", false, "", Some("3,1")),
        (&four, "", false, "", None),
        (&without_nodes, "1", true, "", Some("1")),
        (&without_nodes, "", true, "", Some("")),
    ] {
        let expected = (blocked.into(), variable.map(Into::into));
        assert_eq!(grant(inventory, own, is_confined), expected, "{own}");
    }
}

#[test]
fn machine_with_mig_uses_uuids() {
    let named = [("1 GPU-1", "b"), ("MIG-0 0:0", "a x"), ("MIG-1 0:1", "a y")];
    let indexed = [("1", "b"), ("0:0", "a x"), ("0:1", "a y")];
    let without_driver = with_spec(Machine::default(), &named);
    let without_uuids = with_spec(Machine::default(), &indexed);
    let mut with_gap = whole(2);
    with_gap.cards.remove(0);
    for (machine, own, blocked, variable) in [
        (&split(), "1", "0", "GPU-1"),
        (&split(), "MIG-1", "1", "MIG-1"),
        (&without_driver, "1", "axy", "GPU-1"),
        (&without_driver, "MIG-1", "bx", "MIG-1"),
        (&with_spec(split(), &indexed), "0:1", "bx", "MIG-1"),
        (&without_uuids, "1", "axy", "0"),
        (&with_gap, "1", "", "GPU-1"),
    ] {
        let expected = (blocked.into(), Some(variable.into()));
        assert_eq!(
            grant(&detected(machine), own, true),
            expected,
            "{machine:?}"
        );
    }
    assert_eq!(grant(&detected(&split()), "1", false).1.unwrap(), "GPU-1");
}

#[test]
fn existing_agent_without_a_spec_keeps_counting_cards() {
    let inventory = Inventory::new(Policy::new(None, true, Origin::Earlier), &split());
    assert_eq!(inventory.offered, 2);
    assert_eq!(grant(&inventory, "0", true).1.unwrap(), "MIG-0");
}

#[test]
fn assignment_under_any_name_reserves_its_devices() {
    let by_uuid = [("GPU-1", "b"), ("MIG-0", "a x"), ("MIG-1", "a y")];
    for machine in [split(), with_spec(split(), &by_uuid)] {
        let inventory = detected(&machine);
        for (stored, expected) in [
            ("0", "MIG-0 MIG-1"),
            ("1", "GPU-1"),
            ("gpu1", "GPU-1"),
            ("GPU-1", "GPU-1"),
            ("0:1", "MIG-1"),
            ("MIG-0", "MIG-0"),
            ("2", ""),
        ] {
            let reserved = inventory.devices.iter().filter(|it| it.is_named(stored));
            let reserved = Vec::from_iter(reserved.map(|it| it.uuid.clone().unwrap()));
            assert_eq!(reserved.join(" "), expected, "{stored}");
        }
    }
}

#[test]
fn spec_whose_indexes_differ_from_those_of_the_driver_gives_each_task_one_gpu() {
    let inventory = detected(&with_spec(whole(2), &[("0 GPU-1", "b"), ("1 GPU-0", "a")]));
    for (name, blocked, for_cuda) in [("0", "a", "1"), ("1", "b", "0")] {
        let reserved = inventory.devices.iter().filter(|it| it.is_named(name));
        assert_eq!(reserved.count(), 1, "{name}");
        let confined = grant(&inventory, name, true);
        assert_eq!(confined, (blocked.into(), Some("0".into())));
        assert_eq!(grant(&inventory, name, false).1.unwrap(), for_cuda);
    }
}

#[test]
fn usage_is_the_sum_over_the_devices_or_unknown() {
    let sample = |busy_percent, gib: u64| Sample {
        busy_percent,
        used_bytes: Some(gib << 30),
    };
    let samples = BTreeMap::from([
        ("GPU-0".to_owned(), sample(Some(100), 4)),
        ("GPU-1".to_owned(), sample(Some(50), 2)),
        ("MIG-0".to_owned(), sample(None, 1)),
    ]);
    let both = detected(&whole(3)).usage(&["0".into(), "1".into()], &samples);
    assert_eq!(both.busy(), Some(1.5));
    assert_eq!(
        (both.used_bytes, both.total_bytes),
        (Some(6 << 30), Some(280 << 30))
    );
    let partition = detected(&split()).usage(&["MIG-0".into()], &samples);
    assert_eq!(
        (partition.busy(), partition.used_bytes),
        (None, Some(1 << 30))
    );
    let silent = detected(&whole(3)).usage(&["0".into(), "2".into()], &samples);
    assert_eq!((silent.busy(), silent.used_bytes), (None, None));
}

#[test]
fn short_gaps_count_like_the_measured_time() {
    let mut meter = Meter::default();
    for (busy_percent, mb) in [(Some(100), Some(30)), (Some(0), Some(10)), (None, None)] {
        let usage = Usage {
            busy_percent,
            used_bytes: mb.map(|it: u64| it << 20),
            total_bytes: None,
        };
        meter.add(usage, 1000);
    }
    let over = |ms| {
        let used = meter.complete(Consumption {
            ran_ms: Some(ms),
            ..Consumption::default()
        });
        (used.gpu_ms, used.gpu_mem_mb_ms)
    };
    assert_eq!(over(2000), (Some(1000), Some(40_000)));
    assert_eq!(over(3000), (Some(1500), Some(60_000)));
    assert_eq!(over(5000), (None, None));
}
