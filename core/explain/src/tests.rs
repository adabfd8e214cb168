//! Tests that query and modify a small cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_allocator::{AgentCondition, AgentSupply, FrameworkDemand, Options, Quota, RoleDemand};
use caprock_model::{AgentId, FrameworkId, OfferId, Quantities, Resources, Role};
use caprock_proto::mesos::v1::AgentInfo;

use crate::simulate::Start;
use crate::view::{AgentView, ClusterView, FrameworkView, OfferView, Refusal};
use crate::{Answer, Question, TaskFacts, explain, explain_task, simulate};

fn resources(text: &str) -> Resources {
    Resources::parse(text, "*").unwrap()
}

/// Creates two agents with 4 CPUs and 4 GB each. `web` and `ci` want offers in the roles with those
/// names, and `idle` has suppressed offers in `ci`.
fn cluster() -> ClusterView {
    let mut cluster = ClusterView {
        total: Quantities::new(),
        roles: BTreeMap::new(),
        frameworks: BTreeMap::new(),
        agents: BTreeMap::new(),
        offers: Vec::new(),
        refusals: Vec::new(),
        turns: BTreeMap::new(),
        waiting: BTreeSet::new(),
        booked: BTreeMap::new(),
        job_roles: BTreeSet::new(),
        options: Options::default(),
    };
    for name in ["a1", "a2"] {
        let (id, total) = (AgentId::from(name), resources("cpus:4;mem:4096"));
        let info = AgentInfo {
            hostname: format!("host-{name}"),
            ..AgentInfo::default()
        };
        cluster.total += &total.quantities();
        let agent = AgentView {
            info: Arc::new(info),
            total: total.clone(),
            supply: AgentSupply::new(id.clone(), total),
            job_volumes: Resources::new(),
            condition: AgentCondition::Active,
            problems: Vec::new(),
            volumes: BTreeMap::new(),
        };
        cluster.agents.insert(id, agent);
    }
    for (id, role, suppressed) in [
        ("f-web", "web", false),
        ("f-ci", "ci", false),
        ("f-idle", "ci", true),
    ] {
        let (id, role) = (FrameworkId::from(id), Role::from(role));
        let demands = BTreeMap::from([(role.clone(), FrameworkDemand::default())]);
        let framework = FrameworkView {
            name: id.as_str()[2..].to_owned(),
            connected: true,
            is_job_runner: false,
            roles: BTreeMap::from([(role.clone(), suppressed)]),
            demands,
            constraints: None,
        };
        let entry: &mut RoleDemand = cluster.roles.entry(role).or_default();
        if !suppressed {
            entry
                .frameworks
                .insert(id.clone(), FrameworkDemand::default());
        }
        cluster.frameworks.insert(id, framework);
    }
    cluster
}

fn framework(cluster: &ClusterView, id: &str) -> crate::answer::FrameworkAnswer {
    match explain(cluster, &Question::Framework(id.into())) {
        Some(Answer::Framework(answer)) => answer,
        other => panic!("{other:?}"),
    }
}

#[test]
fn framework_answer_lists_the_next_offers() {
    let answer = framework(&cluster(), "f-web");
    assert_eq!(
        answer.roles[0].would_get.len(),
        1,
        "each of two gets one agent: {answer:?}"
    );
    assert_eq!(answer.roles[0].refused[0].reason, "NOTHING_LEFT");
    assert!(
        answer.summary.contains("resources from 1 agent."),
        "{}",
        answer.summary
    );
}

#[test]
fn framework_answer_explains_missing_offers() {
    let mut cluster = cluster();
    for agent in ["a1", "a2"] {
        cluster.refusals.push(Refusal {
            framework: "f-web".into(),
            role: "web".into(),
            agent: agent.into(),
            resources: resources("cpus:4;mem:4096"),
            remaining_ms: 1_500,
        });
    }
    let answer = framework(&cluster, "f-web");
    assert_eq!(answer.roles[0].would_get, []);
    assert_eq!(answer.roles[0].refused[0].reason, "FILTERED");
    assert_eq!(answer.roles[0].refused[0].examples, ["a1", "a2"]);
    assert_eq!(answer.refusals[0].remaining_seconds, 1.5);
    assert!(answer.summary.contains("REVIVE"), "{}", answer.summary);

    let total = cluster.total.clone();
    for framework in cluster.frameworks.values_mut() {
        for demand in framework.demands.values_mut() {
            demand.allocated = total.clone();
        }
    }
    let suppressed = framework(&cluster, "f-idle");
    assert_eq!(suppressed.roles[0].share, 1.0, "also of who takes no part");
    assert!(
        suppressed.summary.contains("suppressed"),
        "{}",
        suppressed.summary
    );
    cluster.frameworks.get_mut("f-web").unwrap().connected = false;
    assert!(
        framework(&cluster, "f-web")
            .summary
            .contains("not connected")
    );
    assert_eq!(
        explain(&cluster, &Question::Framework("nobody".into())),
        None
    );
}

#[test]
fn quota_use_is_shown_for_a_role_that_wants_no_offers() {
    let mut cluster = cluster();
    let web = cluster.roles.get_mut("web").unwrap();
    web.frameworks.clear();
    web.charged = Quantities::parse("cpus:3").unwrap();
    web.quota = Some(Quota {
        guarantees: Quantities::parse("cpus:4").unwrap(),
        limits: BTreeMap::from([("cpus".into(), 5.0.into())]),
    });
    let role = cluster
        .roles
        .keys()
        .find(|it| it.as_str() == "web")
        .unwrap();
    let quota = crate::role::explain(&cluster, role).unwrap().quota.unwrap();
    let cpus = [quota.consumed, quota.missing, quota.below_limits].map(|it| it["cpus"]);
    assert_eq!(cpus, [3.0, 1.0, 2.0]);
}

#[test]
fn exhausted_quota_is_reported_as_the_reason() {
    let mut cluster = cluster();
    let web = cluster.roles.get_mut("web").unwrap();
    web.quota = Some(Quota {
        guarantees: Quantities::new(),
        limits: BTreeMap::from([("cpus".into(), 0.0.into())]),
    });
    let answer = framework(&cluster, "f-web");
    let quota = answer.roles[0].quota.as_ref().unwrap();
    assert_eq!(quota.limits["cpus"], 0.0);
    assert_eq!(quota.below_limits["cpus"], 0.0);
    let got = &answer.roles[0].would_get;
    assert!(
        got.iter().all(|line| !line.resources.contains("cpus")),
        "{got:?}"
    );
}

fn role(cluster: &ClusterView, name: &str) -> crate::answer::RoleAnswer {
    crate::role::explain(cluster, &Role::from(name)).unwrap()
}

#[test]
fn exhausted_quota_is_the_reason_whether_or_not_the_rest_was_declined() {
    let mut cluster = cluster();
    cluster.roles.remove("ci");
    let web = cluster.roles.get_mut("web").unwrap();
    web.charged = Quantities::parse("cpus:0.3").unwrap();
    web.quota = Some(Quota {
        guarantees: Quantities::new(),
        limits: BTreeMap::from([("cpus".into(), 0.3.into())]),
    });
    for declined in [vec![], vec!["a1", "a2"]] {
        cluster.refusals = Vec::from_iter(declined.iter().map(|agent| Refusal {
            framework: "f-web".into(),
            role: "web".into(),
            agent: (*agent).into(),
            resources: resources("mem:4096"),
            remaining_ms: 1_500,
        }));
        let answer = framework(&cluster, "f-web");
        assert!(answer.summary.contains("its quota"), "{answer:?}");
        assert!(!answer.summary.contains("REVIVE"), "{answer:?}");
        let in_role = &role(&cluster, "web").frameworks[0];
        for lines in [&answer.roles[0].refused, &in_role.refused] {
            let reasons = Vec::from_iter(lines.iter().map(|it| (it.reason.as_str(), it.agents)));
            assert_eq!(reasons, [("QUOTA_LIMIT", 2)]);
        }
    }
    let agent = crate::agent::explain(&cluster, &"a1".into()).unwrap();
    assert_eq!(agent.candidates[0].reason, "QUOTA_LIMIT");
}

#[test]
fn quota_of_the_parent_explains_the_offers_to_a_subrole() {
    let mut cluster = cluster();
    let mut subrole = cluster.roles.remove("web").unwrap();
    subrole.charged = Quantities::parse("cpus:0.3").unwrap();
    cluster.roles.insert("eng/web".into(), subrole);
    cluster.roles.entry("eng".into()).or_default().quota = Some(Quota {
        guarantees: Quantities::new(),
        limits: BTreeMap::from([("cpus".into(), 0.3.into())]),
    });
    let web = cluster.frameworks.get_mut("f-web").unwrap();
    web.roles = BTreeMap::from([("eng/web".into(), false)]);
    web.demands = BTreeMap::from([("eng/web".into(), FrameworkDemand::default())]);
    let answer = framework(&cluster, "f-web");
    let mut refused = answer.roles[0].refused.iter();
    assert!(refused.any(|it| it.reason == "QUOTA_LIMIT"), "{answer:?}");
    assert!(answer.summary.contains("quota"), "{answer:?}");
}

#[test]
fn framework_that_holds_all_offers_is_named_unless_it_is_hidden() {
    let mut cluster = cluster();
    for (id, agent) in &mut cluster.agents {
        cluster.offers.push(OfferView {
            id: OfferId::from(id.as_str()),
            framework: "f-ci".into(),
            role: "ci".into(),
            agent: id.clone(),
            resources: std::mem::take(&mut agent.supply.available).allocated_to("ci"),
        });
    }
    let summary = framework(&cluster, "f-web").summary;
    assert!(summary.contains("offers to 'ci' (2 of"), "{summary}");
    let in_role = &role(&cluster, "web").frameworks[0];
    assert_eq!(in_role.refused[0].reason, "OFFERED_TO_OTHERS");
    let holder = framework(&cluster, "f-ci");
    assert_eq!(holder.roles[0].refused[0].reason, "ALREADY_OFFERED");

    cluster.frameworks.get_mut("f-ci").unwrap().name.clear();
    let summary = framework(&cluster, "f-web").summary;
    assert!(summary.contains("offers to another framework"), "{summary}");
}

#[test]
fn parent_role_covers_its_subroles() {
    let mut cluster = cluster();
    let demand = cluster.roles.entry("eng/dev".into()).or_default();
    demand.allocated = Quantities::parse("cpus:2").unwrap();
    let idle = cluster.frameworks.get_mut("f-idle").unwrap();
    idle.roles.insert("eng/dev".into(), true);
    let answer = role(&cluster, "eng");
    assert_eq!((answer.allocated["cpus"], answer.share), (2.0, 0.25));
    assert!(answer.summary.contains("subroles"), "{answer:?}");
    assert_eq!(explain(&cluster, &Question::Role("en".into())), None);
}

#[test]
fn a_role_lists_its_frameworks() {
    let Some(Answer::Role(answer)) = explain(&cluster(), &Question::Role("ci".into())) else {
        panic!("the role is known");
    };
    let suppressed: Vec<_> = answer.frameworks.iter().map(|f| f.suppressed).collect();
    assert_eq!(suppressed.iter().filter(|s| **s).count(), 1);
    assert!(
        answer.summary.starts_with("1 of its frameworks want"),
        "{}",
        answer.summary
    );
    assert_eq!(explain(&cluster(), &Question::Role("nobody".into())), None);
}

#[test]
fn agent_answer_lists_the_recipients() {
    let mut cluster = cluster();
    let Some(Answer::Agent(answer)) = explain(&cluster, &Question::Agent("a1".into())) else {
        panic!("the agent is known");
    };
    let [first, second] = &answer.candidates[..] else {
        panic!("{answer:?}");
    };
    assert!(first.resources.contains("cpus"), "{answer:?}");
    assert_eq!(second.resources, "");
    assert!(!second.reason.is_empty() && !second.text.is_empty());

    cluster.agents.get_mut("a1").unwrap().condition = AgentCondition::Draining;
    let Some(Answer::Agent(answer)) = explain(&cluster, &Question::Agent("a1".into())) else {
        panic!("the agent is known");
    };
    assert_eq!(answer.candidates, []);
    assert!(answer.summary.contains("draining"), "{}", answer.summary);
}

#[test]
fn task_answer_reports_waiting_for_the_agent() {
    let mut cluster = cluster();
    cluster.agents.get_mut("a1").unwrap().condition = AgentCondition::NotAttached;
    let facts = TaskFacts {
        task_id: "t".to_owned(),
        framework: "f-web".into(),
        agent: "a1".into(),
        state: "TASK_STAGING".to_owned(),
        ..TaskFacts::default()
    };
    let Answer::Task(answer) = explain_task(&cluster, &facts) else {
        panic!("the answer is about a task");
    };
    assert!(
        answer.summary.contains("as soon as the agent attaches"),
        "{}",
        answer.summary
    );
    assert_eq!(answer.framework.unwrap().name, "web");
}

#[test]
fn simulation_shows_the_effect_of_a_change() {
    let sets = ["quota.ci.cpus=0".to_owned(), "quota.ci.mem=0".to_owned()];
    let result = simulate(&cluster(), &sets, Start::default()).unwrap();
    let of = |name: &str| result.shares.iter().find(|line| line.name == name).unwrap();
    assert_eq!((of("web").agents, of("web").agents_after), (1, 2));
    assert_eq!((of("ci").agents, of("ci").agents_after), (1, 0));
    assert_eq!(of("ci").refused_after[0].reason, "QUOTA_LIMIT");
    assert_eq!(of("web").offered_after["cpus"], 8.0);
    let json = serde_json::to_string(&result).unwrap();
    let back: crate::Simulation = serde_json::from_str(&json).unwrap();
    assert_eq!(back, result);
}

#[test]
fn simulation_rescinds_offers_first() {
    let mut cluster = cluster();
    let taken = resources("cpus:4;mem:4096");
    cluster.agents.get_mut("a1").unwrap().supply.available = Resources::new();
    cluster.roles.get_mut("ci").unwrap().allocated = taken.quantities();
    cluster.offers.push(OfferView {
        id: OfferId::from("o"),
        framework: "f-ci".into(),
        role: "ci".into(),
        agent: "a1".into(),
        resources: taken.allocated_to("ci"),
    });
    let sets = ["agents=2*cpus:1;mem:64".to_owned()];
    let kept = Start {
        keep_offers: true,
        ..Start::default()
    };
    let agents = |start| {
        let shares = simulate(&cluster, &sets, start).unwrap().shares;
        let before: u32 = shares.iter().map(|line| line.agents).sum();
        let after: u32 = shares.iter().map(|line| line.agents_after).sum();
        (before, after)
    };
    assert_eq!(agents(kept), (1, 3));
    assert_eq!(agents(Start::default()), (2, 4));
}

#[test]
fn invalid_edits_are_explained() {
    let cluster = cluster();
    for (set, part) in [
        ("quota", "not KEY=VALUE"),
        ("quota.web=1", "quota.ROLE.NAME"),
        ("quota.web/eu.cpus=1", "top-level role"),
        ("quota.web.cpus=-1", "not a number"),
        ("weight.web=0", "greater than 0"),
        ("weight.web=x", "not a number"),
        ("suppressed.nobody=true", "no framework 'nobody'"),
        ("deactivated.nowhere=true", "no agent 'nowhere'"),
        ("deactivated=true", "needs a name"),
        ("agents=cpus:1", "not N*RESOURCES"),
        ("agents=9999999*cpus:1", "too many"),
        ("placement=tidy", "Unknown placement"),
        ("colour=red", "cannot be set"),
    ] {
        let error = simulate(&cluster, &[set.to_owned()], Start::default()).unwrap_err();
        assert!(error.0.contains(part), "{set}: {error}");
    }
}
