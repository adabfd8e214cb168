//! Tests of the check, and of imports into a real leader.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

use caprock_leader::{Input, MigrationStep, Reply, RequestId};
use caprock_model::AgentCapabilities;
use caprock_proto::caprock::registry::Import;
use caprock_proto::mesos::v1::master::response::{get_agents, get_frameworks};
use caprock_proto::mesos::v1::quota::{QuotaConfig, QuotaInfo};
use caprock_registry::Registry;
use serde_json::json;

use super::*;
use crate::agent::tests::{
    AGENT, Rig, framework, info, reregistration, reserved, resources, running,
};

fn source(tasks: &[&str]) -> Source {
    let mut source = Source::default();
    source.agents.agents.push(get_agents::Agent {
        agent_info: info(),
        version: "1.11.0".to_owned(),
        pid: Some("slave(1)@10.0.0.1:5051".to_owned()),
        capabilities: AgentCapabilities::ALL.to_protos(),
        total_resources: [reserved("cpus:1"), resources("cpus:3;mem:1024")].concat(),
        ..get_agents::Agent::default()
    });
    source
        .frameworks
        .frameworks
        .push(get_frameworks::Framework {
            framework_info: framework(),
            ..get_frameworks::Framework::default()
        });
    source.tasks.tasks = tasks.iter().map(|id| running(id)).collect();
    source
}

fn import(rig: &mut Rig, source: &Source, previous: &Progress) -> Reply {
    let plan = plan(source, previous);
    assert_eq!(plan.skipped.len(), 0);
    for batch in plan.batches {
        send(rig, batch);
    }
    send(rig, plan.last)
}

fn send(rig: &mut Rig, batch: Import) -> Reply {
    let request = RequestId(rig.leader.fresh());
    rig.leader.step(Input::Migrate {
        request,
        principal: None,
        step: MigrationStep::Import(Box::new(batch)),
    });
    rig.leader.reply_to(request)
}

#[test]
fn import_is_repeatable_until_the_agent_replaces_it() {
    let mut rig = Rig::new();
    let none = Progress::default();
    assert_eq!(import(&mut rig, &source(&["a", "b"]), &none), Reply::Ok);
    assert_eq!(import(&mut rig, &source(&["b", "c"]), &none), Reply::Ok);
    assert_eq!((rig.tasks(), &*rig.reserved()), (vec!["b", "c"], "1"));
    let restored = Registry::restore(rig.leader.registry.chunks()).unwrap();
    assert_eq!(restored.diff(&rig.leader.registry), [""; 0]);

    // Nothing expires while the agent is still with its Mesos master.
    rig.leader.pass(700_000);
    assert_eq!((rig.leader.unreachable_agents(), rig.tasks().len()), (0, 2));

    // Task b has finished since the import, and must not be reported as lost.
    rig.reregister(&reregistration(&[running("c"), running("d")], &[]), &[]);
    assert_eq!(rig.sent(), ["SlaveReregistered", "UpdateFramework"]);
    assert_eq!((rig.tasks(), &*rig.reserved()), (vec!["c", "d"], "0"));
    assert!(matches!(
        import(&mut rig, &source(&[]), &none),
        Reply::Conflict(_)
    ));
}

#[test]
fn import_drops_what_the_mesos_master_no_longer_has() {
    let mut rig = Rig::new();
    import(&mut rig, &source(&["a"]), &Progress::default());
    let previous = Progress {
        awaited_agents: vec![AGENT.to_owned()],
        awaited_frameworks: vec![AwaitedFramework {
            id: "f".to_owned(),
            ..AwaitedFramework::default()
        }],
        ..Progress::default()
    };
    import(&mut rig, &Source::default(), &previous);
    let registry = &rig.leader.registry;
    assert_eq!(registry.agents().count() + registry.frameworks().count(), 0);
    // The dropped agent and framework can still reregister.
    rig.reregister(&reregistration(&[running("a")], &[]), &[]);
    assert_eq!(rig.tasks(), ["a"]);
}

#[test]
fn imported_agent_that_never_switches_becomes_unreachable() {
    let mut rig = Rig::new();
    let mut source = source(&[]);
    let mut other = source.agents.agents[0].clone();
    other.agent_info.id = Some("other".into());
    other.pid = Some("slave(1)@10.0.0.2:5051".to_owned());
    source.agents.agents.push(other);
    import(&mut rig, &source, &Progress::default());
    rig.leader.pass(590_000);
    rig.reregister(&reregistration(&[], &[]), &[]);
    rig.leader.pass(590_000);
    assert_eq!(rig.leader.unreachable_agents(), 0);
    rig.leader.pass(20_000);
    assert_eq!(rig.leader.unreachable_agents(), 1);
}

/// Returns a source without registered agents, whose registry has these agents in one list.
fn source_with_lost(list: &str, ids: &[String]) -> Source {
    let entry = |id| json!({"id": {"value": id}, "timestamp": {"nanoseconds": 5_000_000}});
    let agents: Vec<_> = ids.iter().map(entry).collect();
    let registry = json!({"master": {"info": {"id": "m"}}, list: {"slaves": agents}}).to_string();
    assert!(LostAgents::from_registry(registry.as_bytes(), "restarted").is_err());
    let mut source = source(&[]);
    source.agents.agents.clear();
    source.lost = Some(LostAgents::from_registry(registry.as_bytes(), "m").unwrap());
    source
}

#[test]
fn agent_that_is_unreachable_in_mesos_stays_so_until_it_returns() {
    let (mut rig, none) = (Rig::new(), Progress::default());
    import(&mut rig, &source(&["a"]), &none);
    let source = source_with_lost("unreachable", &[AGENT.to_owned()]);
    assert_eq!(import(&mut rig, &source, &none), Reply::Ok);
    let registry = &rig.leader.registry;
    let agent = registry.agent(&AGENT.into()).unwrap();
    assert_eq!(agent.unreachable_since().map(|at| at.0), Some(5));
    let restored = Registry::restore(registry.chunks()).unwrap();
    assert_eq!(restored.diff(registry), [""; 0]);
    assert_eq!(rig.tasks(), [""; 0]);

    rig.reregister(&reregistration(&[running("a")], &reserved("cpus:1")), &[]);
    assert_eq!((rig.tasks(), &*rig.reserved()), (vec!["a"], "1"));
    assert_eq!(rig.leader.unreachable_agents(), 0);
}

#[test]
fn agent_that_is_gone_in_mesos_is_shut_down() {
    let (mut rig, none) = (Rig::new(), Progress::default());
    import(&mut rig, &source(&["a"]), &none);
    let source = source_with_lost("gone", &[AGENT.to_owned()]);
    assert_eq!(import(&mut rig, &source, &none), Reply::Ok);
    rig.reregister(&reregistration(&[running("a")], &[]), &[]);
    assert_eq!(rig.sent(), ["SlaveReregistered", "Shutdown"]);
    assert_eq!(rig.leader.registry.agents().count(), 0);
}

#[test]
fn longest_list_of_gone_agents_is_split_into_batches() {
    let ids: Vec<String> = (0..102_400).map(|n| format!("{n:040}")).collect();
    let batches = plan(&source_with_lost("gone", &ids), &Progress::default()).batches;
    let sizes = batches.iter().map(prost::Message::encoded_len);
    assert!(sizes.max() < Some(1 << 20));
    let counts = batches.iter().map(|batch| batch.gone_agents.len());
    assert_eq!(counts.sum::<usize>(), ids.len());
}

#[test]
fn import_from_a_restarted_mesos_master_knows_agents_that_have_not_reregistered() {
    let mut restarted = Source::default();
    restarted.agents.recovered_agents.push(info());
    let mut rig = Rig::new();
    import(&mut rig, &restarted, &Progress::default());
    assert_eq!(rig.leader.only_agent().as_str(), AGENT);

    // What an earlier import knows about the agent is kept.
    import(&mut rig, &source(&["a"]), &Progress::default());
    let previous = Progress {
        awaited_agents: vec![AGENT.to_owned()],
        ..Progress::default()
    };
    import(&mut rig, &restarted, &previous);
    assert_eq!(rig.tasks(), ["a"]);
}

#[test]
fn only_the_first_import_must_run_to_its_end() {
    let (mut rig, plan) = (Rig::new(), plan(&source(&["a"]), &Progress::default()));
    let first = &plan.batches[0];
    for (batch, is_complete) in [(first, false), (&plan.last, true), (first, true)] {
        assert_eq!(send(&mut rig, batch.clone()), Reply::Ok);
        let restored = Registry::restore(rig.leader.registry.chunks()).unwrap();
        assert_eq!(restored.has_complete_import(), is_complete);
    }
}

#[test]
fn framework_outlasts_its_failover_timeout_while_an_old_master_leads() {
    let mut rig = Rig::new();
    let scheduler = rig.leader.subscribe(framework());
    rig.leader.step(Input::SessionClosed(scheduler.session));
    for _ in 0..30 {
        rig.leader.pass(30_000);
        let request = RequestId(rig.leader.fresh());
        rig.leader.step(Input::Migrate {
            request,
            principal: None,
            step: MigrationStep::MesosLeads,
        });
    }
    // The reconnect grace applies, because it is longer than the failover timeout.
    rig.leader.pass(599_000);
    assert_eq!(rig.leader.registry.frameworks().count(), 1);
    rig.leader.pass(2_000);
    assert_eq!(rig.leader.registry.frameworks().count(), 0);
}

#[test]
fn check_warns_about_schedulers_that_need_zookeeper() {
    let mut source = source(&[]);
    for (name, warns) in [("web", false), ("Marathon-user", true)] {
        name.clone_into(&mut source.frameworks.frameworks[0].framework_info.name);
        let findings = check(&source, &[]).findings;
        let found = findings.iter().any(|it| it.message.contains("ZooKeeper"));
        assert_eq!(found, warns, "{name}");
    }
}

#[test]
fn quotas_of_both_forms_replace_the_current_ones() {
    let mut source = Source::default();
    source.quotas.infos.push(QuotaInfo {
        role: Some("db".to_owned()),
        guarantee: resources("cpus:2"),
        ..QuotaInfo::default()
    });
    let mut current = quotas(&source, &[]);
    assert_eq!(current[0].limits["cpus"].value, 2.0);
    current[0].role = "gone".to_owned();
    let unset = QuotaConfig {
        role: "gone".to_owned(),
        ..QuotaConfig::default()
    };
    assert_eq!(quotas(&source, &current)[1], unset);
}

#[test]
fn check_translates_flags_and_names_blockers() {
    let acls = "permissive: false\nrun_tasks {\n  principals {\n    \
                values: \"j\\303\\274: \\\"x\"\n  \
                }\n  users {\n    type: ANY\n  }\n}\nother_action {\n}\n";
    let mut source = source(&[]);
    source.flags = [
        ("slave_ping_timeout", "20secs"),
        ("allocation_interval", "1secs"),
        ("zk", "zk://a:2181/mesos"),
        ("acls", acls),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into();
    let found = check(&source, &["run_tasks"]);
    assert!(found.is_ready());
    let flags: Vec<&String> = found.config.keys().collect();
    assert_eq!(
        flags,
        [
            "acls",
            "agent-ping-timeout",
            "await-import",
            "listen",
            "zk-announce"
        ]
    );
    let acls: serde_json::Value = serde_json::from_str(&found.config["acls"]).unwrap();
    let entry = json!({"principals": {"values": ["jü: \"x"]}, "users": {"type": "ANY"}});
    assert_eq!(
        (&acls["permissive"], &acls["run_tasks"]),
        (&json!(false), &json!([entry]))
    );
    let mut messages = found.findings.iter().map(|finding| &finding.message);
    assert!(messages.any(|text| text == "the list other_action is ignored"));

    let lists_only = "run_tasks {\n}\n".to_owned();
    source.flags.insert("acls".to_owned(), lists_only);
    let found = check(&source, &["run_tasks"]);
    assert!(found.config["acls"].contains(r#""permissive":true"#));

    source.agents.agents[0].capabilities.truncate(5);
    source
        .flags
        .insert("authorizers".to_owned(), "com_example".to_owned());
    let found = check(&source, &[]);
    let blockers = found
        .findings
        .iter()
        .take_while(|it| it.level == Level::Blocker);
    assert_eq!(
        blockers.map(|it| it.subject).collect::<Vec<_>>(),
        ["flags", "agents"]
    );
}

#[test]
fn check_prints_an_opening_for_each_agent_and_scheduler() {
    let mut source = source(&[]);
    let info = &mut source.frameworks.frameworks[0].framework_info;
    (info.name, info.principal) = ("Spark Pi; $(reboot)".to_owned(), None);
    let unknown = check(&source, &[]);
    let of_agent = "caprock cluster open 10.0.0.1 --for mesos-agents";
    assert_eq!(unknown.openings, [of_agent]);
    let mut messages = unknown.findings.iter().map(|it| &it.message);
    assert!(messages.any(|it| it.contains("open ADDRESS")));
    source.scheduler_addresses = [("f".to_owned(), [10, 2, 0, 5].into())].into();
    let of_scheduler = "caprock cluster open 10.2.0.5 --for frameworks,read --as Spark-Pi-reboot";
    assert_eq!(check(&source, &[]).openings, [of_agent, of_scheduler]);
}
