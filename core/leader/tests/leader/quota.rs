//! Tests for setting quotas and weights, and for their effect on offers.

use caprock_leader::{Config, Reply};
use caprock_model::{DurationMs, Resources};
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::quota::{QuotaConfig, QuotaRequest};
use caprock_proto::mesos::v1::scheduler::event::Type;
use caprock_proto::mesos::v1::{Offer, TaskState, WeightInfo, framework_info, value};
use framework_info::capability::Type as Capability;

use crate::harness::{Harness, Scheduler, framework_info, launch, resources, task};

const AGENT: &str = "cpus:4;mem:1024;ports:[1-10]";

fn config(role: &str, guarantees: &str, limits: &str) -> QuotaConfig {
    let amounts = |text: &str| {
        let all = Resources::parse(text, "*").unwrap().quantities();
        let amounts = all.iter().map(|(name, amount)| {
            let value = amount.to_f64();
            (name.to_string(), value::Scalar { value })
        });
        amounts.collect()
    };
    QuotaConfig {
        role: role.to_owned(),
        guarantees: amounts(guarantees),
        limits: amounts(limits),
    }
}

fn update_quota(force: bool, quota_configs: Vec<QuotaConfig>) -> Call {
    Call {
        r#type: Some(call::Type::UpdateQuota as i32),
        update_quota: Some(call::UpdateQuota {
            force: Some(force),
            mask: None,
            quota_configs,
        }),
        ..Call::default()
    }
}

fn set_quota(role: &str, guarantee: &str) -> Call {
    let quota_request = QuotaRequest {
        role: Some(role.to_owned()),
        guarantee: resources(guarantee),
        force: None,
    };
    Call {
        r#type: Some(call::Type::SetQuota as i32),
        set_quota: Some(call::SetQuota { quota_request }),
        ..Call::default()
    }
}

fn remove_quota(role: &str) -> Call {
    Call {
        r#type: Some(call::Type::RemoveQuota as i32),
        remove_quota: Some(call::RemoveQuota {
            role: role.to_owned(),
        }),
        ..Call::default()
    }
}

fn update_weights(role: &str, weight: f64) -> Call {
    let info = WeightInfo {
        role: Some(role.to_owned()),
        weight,
    };
    Call {
        r#type: Some(call::Type::UpdateWeights as i32),
        update_weights: Some(call::UpdateWeights {
            weight_infos: vec![info],
        }),
        ..Call::default()
    }
}

fn subscribe(harness: &mut Harness, roles: &[&str]) -> Scheduler {
    let mut info = framework_info(&[Capability::MultiRole]);
    info.roles = roles.iter().map(|role| (*role).to_owned()).collect();
    harness.subscribe(info)
}

fn total(offers: &[Offer], name: &str) -> f64 {
    let of_offer = |offer: &Offer| {
        let all = Resources::from_protos(&offer.resources).unwrap();
        all.scalar(name).to_f64()
    };
    offers.iter().map(of_offer).sum()
}

fn text(reply: Reply) -> String {
    match reply {
        Reply::BadRequest(text) | Reply::Conflict(text) => text,
        other => panic!("not refused: {other:?}"),
    }
}

#[test]
fn update_with_a_mask_changes_only_what_it_names() {
    let masked = |config, guarantees: &[&str], limits: &[&str]| {
        let names = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect();
        let mut call = update_quota(false, vec![config]);
        call.update_quota.as_mut().unwrap().mask = Some(call::update_quota::Mask {
            guarantees: names(guarantees),
            limits: names(limits),
        });
        call
    };
    let mut harness = Harness::new();
    harness.agent(AGENT);
    for call in [
        update_quota(false, vec![config("a", "", "cpus:1;mem:64")]),
        masked(config("a", "cpus:0.5", "cpus:3"), &["cpus"], &[]),
        masked(config("a", "", ""), &[], &["mem"]),
    ] {
        assert_eq!(harness.operate(None, call), Reply::Ok);
    }
    let above_limit = masked(config("a", "cpus:2", ""), &["cpus"], &[]);
    assert!(text(harness.operate(None, above_limit)).contains("is not contained within"));
    let a = subscribe(&mut harness, &["a/x"]);
    harness.pass(5);
    let offers = harness.offers(a.session);
    assert_eq!(
        (total(&offers, "cpus"), total(&offers, "mem")),
        (1.0, 1024.0)
    );
}

#[test]
fn limit_applies_to_the_next_offers() {
    let mut harness = Harness::new();
    let agent = harness.agent(AGENT);
    let limit = update_quota(false, vec![config("a", "", "cpus:1")]);
    assert_eq!(harness.operate(None, limit), Reply::Ok);
    let a = subscribe(&mut harness, &["a"]);
    harness.pass(5);
    let offers = harness.offers(a.session);
    assert_eq!((offers.len(), total(&offers, "cpus")), (1, 1.0));
    assert_eq!(
        total(&offers, "mem"),
        1024.0,
        "what has no limit is not cut"
    );
    // Running tasks count too.
    harness.accept(
        &a,
        &[&offers[0]],
        vec![launch(vec![task("t", &offers[0], "cpus:0.7")])],
    );
    harness.take();
    harness.pass(1_000);
    let offers = harness.offers(a.session);
    assert_eq!(total(&offers, "cpus"), 0.3);
    harness.accept(&a, &[&offers[0]], vec![]);
    harness.update(agent, (&a.id, "t"), TaskState::TaskFinished, "u");
    harness.take();
    harness.pass(1_000);
    assert_eq!(total(&harness.offers(a.session), "cpus"), 1.0);
}

#[test]
fn lower_limit_rescinds_offers_and_higher_limit_makes_new_ones() {
    let mut harness = Harness::new();
    harness.agent(AGENT);
    harness.agent(AGENT);
    let a = subscribe(&mut harness, &["a"]);
    harness.pass(5);
    assert_eq!(total(&harness.offers(a.session), "cpus"), 8.0);
    harness.take();
    let limit = update_quota(false, vec![config("a", "", "cpus:5")]);
    assert_eq!(harness.operate(None, limit), Reply::Ok);
    assert_eq!(
        harness.kinds(a.session),
        [Type::Rescind],
        "no more than needed"
    );
    harness.pass(5);
    assert_eq!(total(&harness.offers(a.session), "cpus"), 1.0);
    harness.take();
    let limit = update_quota(false, vec![config("a", "", "cpus:7")]);
    assert_eq!(harness.operate(None, limit), Reply::Ok);
    assert_eq!(harness.kinds(a.session), []);
    harness.pass(5);
    assert_eq!(total(&harness.offers(a.session), "cpus"), 2.0);
}

#[test]
fn guarantee_rescinds_offers_from_other_roles() {
    let mut harness = Harness::new();
    harness.agent(AGENT);
    harness.agent(AGENT);
    let greedy = subscribe(&mut harness, &["b"]);
    harness.pass(5);
    assert_eq!(total(&harness.offers(greedy.session), "cpus"), 8.0);
    harness.take();
    let guarantee = update_quota(false, vec![config("a", "cpus:3", "")]);
    assert_eq!(harness.operate(None, guarantee), Reply::Ok);
    assert_eq!(harness.kinds(greedy.session), [Type::Rescind]);
    harness.pass(5);
    assert_eq!(total(&harness.offers(greedy.session), "cpus"), 1.0);
    let a = subscribe(&mut harness, &["a"]);
    harness.pass(5);
    assert_eq!(total(&harness.offers(a.session), "cpus"), 3.0);
    // The next leader enforces the quota immediately.
    harness.elect();
    harness.take();
    harness.agent(AGENT);
    let greedy = subscribe(&mut harness, &["b"]);
    harness.pass(1_000);
    assert_eq!(total(&harness.offers(greedy.session), "cpus"), 1.0);
}

#[test]
fn agents_outside_the_run_count_as_headroom() {
    let mut harness = Harness::new();
    harness.agent(AGENT);
    let guarantee = update_quota(false, vec![config("a", "cpus:4", "")]);
    assert_eq!(harness.operate(None, guarantee), Reply::Ok);
    let greedy = subscribe(&mut harness, &["b"]);
    harness.pass(2_000);
    assert_eq!(total(&harness.offers(greedy.session), "cpus"), 0.0);
    // An allocation run over only the new agent must still count the other agent as free.
    harness.agent(AGENT);
    harness.pass(5);
    assert_eq!(total(&harness.offers(greedy.session), "cpus"), 4.0);
}

#[test]
fn update_quota_is_checked_as_a_whole() {
    let mut harness = Harness::new();
    harness.agent(AGENT);
    let both = vec![config("a", "", "cpus:1"), config("a/b", "", "cpus:1")];
    let refused = harness.operate(None, update_quota(true, both));
    let expected = "Updating quota on nested role 'a/b' is not supported yet";
    assert_eq!(text(refused), expected);
    assert!(harness.registry.has_no_quota());
    let much = || vec![config("a", "cpus:3", ""), config("b", "cpus:2", "")];
    let refused = harness.operate(None, update_quota(false, much()));
    assert_eq!(
        text(refused),
        "Invalid QuotaConfig: total quota guarantees 'cpus:5' exceed cluster capacity 'cpus:4; \
         mem:1024' (use 'force' flag to bypass this check)"
    );
    assert_eq!(harness.operate(None, update_quota(true, much())), Reply::Ok);
    assert_eq!(harness.registry.quotas().count(), 2);
    assert_eq!(
        harness.operate(None, update_quota(false, vec![])),
        Reply::Ok
    );
}

#[test]
fn limits_below_current_usage_require_force() {
    let mut harness = Harness::new();
    harness.agent(AGENT);
    let a = subscribe(&mut harness, &["a/x"]);
    harness.pass(5);
    let offers = harness.offers(a.session);
    harness.accept(
        &a,
        &[&offers[0]],
        vec![launch(vec![task("t", &offers[0], "cpus:2")])],
    );
    let low = || vec![config("a", "", "cpus:1")];
    let refused = harness.operate(None, update_quota(false, low()));
    assert_eq!(
        text(refused),
        "Invalid QuotaConfig: Role 'a' is already consuming 'cpus:2'; this is more than the \
         requested limits 'cpus:1' (use 'force' flag to bypass this check)"
    );
    assert_eq!(harness.operate(None, update_quota(true, low())), Reply::Ok);
}

#[test]
fn legacy_calls_set_once_and_remove_only_existing_quotas() {
    let mut harness = Harness::new();
    harness.agent(AGENT);
    assert_eq!(
        harness.operate(None, set_quota("a", "cpus:5")),
        Reply::Conflict(
            "Quota guarantees overcommit the cluster (use 'force' to bypass this check): Total \
             quota guarantees 'cpus:5' exceed cluster capacity 'cpus:4; mem:1024'"
                .to_owned()
        )
    );
    assert_eq!(harness.operate(None, set_quota("a", "cpus:1")), Reply::Ok);
    let again = harness.operate(None, set_quota("a", "cpus:2"));
    assert_eq!(
        text(again),
        "Failed to validate set quota request: Cannot set quota for role 'a' which already has \
         quota"
    );
    assert_eq!(harness.operate(None, remove_quota("a")), Reply::Ok);
    let twice = harness.operate(None, remove_quota("a"));
    assert_eq!(
        text(twice),
        "Failed to remove quota: Role 'a' has no quota set"
    );
    assert!(text(harness.operate(None, set_quota("*", "cpus:1"))).contains("'*' role"));
}

#[test]
fn weight_change_redistributes_all_offers() {
    let mut harness = Harness::new();
    for _ in 0..3 {
        harness.agent(AGENT);
    }
    let (a, b) = (
        subscribe(&mut harness, &["a"]),
        subscribe(&mut harness, &["b"]),
    );
    harness.pass(5);
    harness.take();
    assert_eq!(harness.operate(None, update_weights("c", 2.0)), Reply::Ok);
    assert_eq!(harness.kinds(a.session), [], "no framework has that role");
    assert_eq!(harness.operate(None, update_weights(" b ", 5.0)), Reply::Ok);
    let rescinded = [a.session, b.session].map(|session| harness.kinds(session).len());
    assert_eq!(rescinded.iter().sum::<usize>(), 3, "all offers");
    harness.take();
    harness.pass(5);
    // Role `a` gets the first offer because of its name. Role `b` gets the next two, because its
    // weighted share is smaller.
    assert_eq!(harness.offers(a.session).len(), 1);
    assert_eq!(harness.offers(b.session).len(), 2);
    let refused = text(harness.operate(None, update_weights("b", 0.0)));
    assert!(refused.ends_with("Weights must be positive"), "{refused}");
    harness.elect();
    assert_eq!(harness.registry.weight(&"b".into()), 5.0);
}

#[test]
fn only_known_roles_have_quotas_and_weights() {
    let mut harness = Harness::with(Config {
        batch_delay: DurationMs(1),
        roles: Some(["a".into()].into()),
        ..Config::default()
    });
    let quota = |role| update_quota(true, vec![config(role, "", "cpus:1")]);
    assert_eq!(harness.operate(None, quota("a")), Reply::Ok);
    assert_eq!(
        text(harness.operate(None, quota("x"))),
        "Invalid QuotaConfig: 'x' is not on the roles whitelist"
    );
    let weight = text(harness.operate(None, update_weights("x", 2.0)));
    assert!(weight.ends_with("Unknown role 'x'"), "{weight}");
}
