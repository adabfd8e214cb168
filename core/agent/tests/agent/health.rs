//! The reports of conditions and unclaimed volumes.

use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_agent_core::launch_subject::Subject;
use caprock_agent_core::{Effect, Effects, Input, Volume, VolumeDisk};
use caprock_core_testing::agent::*;
use caprock_proto::caprock::session::{Health, from_agent::Message};

pub fn report(effects: &Effects) -> Option<Health> {
    let mut messages = to_masters(effects).into_iter();
    messages.find_map(|(_, message)| match message {
        Message::Health(health) => Some(health),
        _ => None,
    })
}

fn measure(rig: &mut AgentRig, finding: Finding) -> Option<Health> {
    let reading = Reading {
        kind: Kind::PidPressure,
        subject: String::new(),
        finding,
    };
    report(&rig.step(Input::Measured(vec![reading])))
}

#[test]
fn only_changes_are_reported() {
    let mut rig = AgentRig::attached();
    assert_eq!(measure(&mut rig, Finding::Good), None);
    let raised = measure(&mut rig, Finding::Bad("few".into())).unwrap();
    assert_eq!(raised.conditions[0].kind, "pid_pressure");
    assert_eq!(measure(&mut rig, Finding::Bad("few".into())), None);
    let current = measure(&mut rig, Finding::Marginal("more".into())).unwrap();
    assert_eq!(current.conditions[0].message, "more");
    assert!(measure(&mut rig, Finding::Good).is_some());
    assert_eq!(measure(&mut rig, Finding::Good), None);
    rig.advance(rig.config.condition_recovery_period.0);
    assert_eq!(measure(&mut rig, Finding::Good), Some(Health::default()));
}

#[test]
fn conditions_precede_the_registration() {
    let mut rig = AgentRig::new();
    measure(&mut rig, Finding::Bad("few".into()));
    let mut effects = rig.step(Input::LinkUp(LINK));
    effects.extend(rig.master(LINK, 1, standing(true)));
    let sent = to_masters(&effects);
    assert!(
        matches!(
            sent[..],
            [.., (_, Message::Health(_)), (_, Message::Attach(_))]
        ),
        "{sent:?}"
    );
}

#[test]
fn directory_is_unclaimed_once_it_is_in_two_listings() {
    let mut rig = AgentRig::attached();
    let found = vec![Volume {
        role: "eng".into(),
        id: "v1".into(),
        disk: VolumeDisk::WorkDir,
    }];
    assert_eq!(report(&rig.step(Input::VolumesFound(found.clone()))), None);
    let unclaimed = report(&rig.step(Input::VolumesFound(found))).unwrap();
    assert_eq!(unclaimed.unclaimed_volumes[0].id, "v1");
    let emptied = report(&rig.step(Input::VolumesFound(Vec::new())));
    assert_eq!(emptied, Some(Health::default()));
}

#[test]
fn missing_feature_is_reported_once_and_is_no_condition() {
    let mut rig = AgentRig::attached();
    let missing = vec![caprock_proto::caprock::session::MissingFeature::default()];
    let expected = Health {
        missing_features: missing.clone(),
        ..Health::default()
    };
    let mut check = |missing| report(&rig.step(Input::FeaturesChecked(missing)));
    assert_eq!(check(missing.clone()), Some(expected));
    assert_eq!(check(missing), None);
    assert_eq!(check(Vec::new()), Some(Health::default()));
}

#[test]
fn restart_does_not_clear_a_condition_early() {
    let mut rig = AgentRig::attached();
    measure(&mut rig, Finding::Bad("few".into()));
    rig.restart(alive);
    let period = rig.config.condition_recovery_period.0;
    for finding in [Finding::Marginal("more".into()), Finding::Good] {
        rig.advance(period);
        measure(&mut rig, finding);
        assert!(rig.agent.has_condition(Kind::PidPressure));
    }
    rig.advance(period);
    measure(&mut rig, Finding::Good);
    rig.restart(alive);
    assert!(!rig.agent.has_condition(Kind::PidPressure));
}

#[test]
fn failed_launches_raise_a_condition_only_if_a_probe_fails_too() {
    let mut rig = AgentRig::attached();
    let probes = |effects: Effects| {
        let is_probe = |it: &&Effect| matches!(it, Effect::ProbeLaunch(_));
        effects.iter().filter(is_probe).count()
    };
    for (finding, holds) in [(Finding::Good, false), (Finding::Bad("no".into()), true)] {
        let suspect = |_| probes(rig.step(Input::LaunchSuspect(Subject::Commands)));
        assert_eq!([0; 3].map(suspect), [0, 0, 1]);
        assert!(!rig.agent.has_condition(Kind::LaunchesFailing));
        rig.step(Input::Measured(vec![Reading {
            kind: Kind::LaunchesFailing,
            subject: "commands".into(),
            finding,
        }]));
        assert_eq!(rig.agent.has_condition(Kind::LaunchesFailing), holds);
        assert_eq!(probes(rig.advance(5_000)), usize::from(holds));
    }
}

#[test]
fn broken_network_leaves_the_agent_in_service() {
    let reading = Reading {
        kind: Kind::LaunchesFailing,
        subject: "containers in the network lab".into(),
        finding: Finding::Bad("no".into()),
    };
    let health = report(&AgentRig::attached().step(Input::Measured(vec![reading]))).unwrap();
    assert_eq!(health.conditions, []);
    assert_eq!(health.launch_problems[0].only_network(), "lab");
}

#[test]
fn unreached_master_is_reported_until_it_responds() {
    let mut rig = AgentRig::attached();
    let mut tried = |is_reached| {
        let address = "m2:5050".to_owned();
        report(&rig.step(Input::MasterTried {
            address,
            is_reached,
        }))
    };
    let expected = Health {
        unreached_masters: vec!["m2:5050".to_owned()],
        ..Health::default()
    };
    assert_eq!(tried(false), Some(expected));
    assert_eq!(tried(true), Some(Health::default()));
}

#[test]
fn blocked_ports_are_reported_in_a_field_that_older_masters_ignore() {
    let reading = Reading {
        kind: Kind::PortsBlocked,
        subject: String::new(),
        finding: Finding::Bad("no".into()),
    };
    let health = report(&AgentRig::attached().step(Input::Measured(vec![reading]))).unwrap();
    assert_eq!(health.conditions, []);
    assert_eq!(health.launch_problems, []);
    assert_eq!(health.blocked_ports.as_deref(), Some("no"));
}
