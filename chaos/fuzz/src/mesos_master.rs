//! The state and the ACLs that `caprock migrate` reads from a Mesos master: each is rejected, or is
//! assessed and imported into a leader that stays consistent.

use caprock_core_testing::LeaderRig;
use caprock_leader::{Input, MigrationStep, RequestId};
use caprock_mesos::migrate::{Progress, Source, check, plan};
use caprock_model::AgentCapabilities;
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::master::response::GetState;
use prost::Message;

/// Reads the input as ACLs in protobuf's text format, and as the response to `GET_STATE`.
pub fn run(input: &[u8]) {
    let state = GetState::decode_checked(input.to_vec()).unwrap_or_default();
    let acls = String::from_utf8_lossy(input).into_owned();
    let source = Source {
        flags: [("acls".to_owned(), acls)].into(),
        agents: state.get_agents.unwrap_or_default(),
        frameworks: state.get_frameworks.unwrap_or_default(),
        executors: state.get_executors.unwrap_or_default(),
        tasks: state.get_tasks.unwrap_or_default(),
        ..Source::default()
    };
    let plan = plan(&source, &Progress::default());
    let is_blocked = !check(&source, &["run_tasks"]).is_ready();
    assert!(
        !is_blocked || !plan.skipped.is_empty(),
        "imported a blocked agent"
    );
    let mut leader = LeaderRig::new();
    // An import can be repeated. The harness checks the leader after every step.
    for batch in plan.batches.iter().chain(&plan.batches) {
        let request = RequestId(leader.fresh());
        leader.step(Input::Migrate {
            request,
            principal: None,
            step: MigrationStep::Import(Box::new(batch.clone())),
        });
    }
}

/// Returns ACLs, and a cluster with one task.
pub fn seeds() -> Vec<Vec<u8>> {
    let acls = "permissive: false\nrun_tasks {\n  principals {\n    \
                values: \"j\\303\\274\"\n  }\n}\n";
    let cpus = r#""name": "cpus", "type": "SCALAR", "scalar": {"value": 2}"#;
    let used = format!(r#"[{{{cpus}, "allocation_info": {{"role": "*"}}}}]"#);
    let (agent, framework) = (r#"{"value": "a"}"#, r#"{"value": "f"}"#);
    let json = format!(
        r#"{{
        "get_agents": {{"agents": [{{"active": true, "version": "1.11.0",
            "pid": "slave(1)@10.0.0.1:5051", "total_resources": [{{{cpus}}}],
            "agent_info": {{"id": {agent}, "hostname": "a", "resources": [{{{cpus}}}]}}}}]}},
        "get_frameworks": {{"frameworks": [{{"active": true, "connected": true, "recovered": false,
            "framework_info": {{"id": {framework}, "user": "u", "name": "n"}}}}]}},
        "get_executors": {{"executors": [{{"agent_id": {agent},
            "executor_info": {{"executor_id": {{"value": "e"}}, "framework_id": {framework}}}}}]}},
        "get_tasks": {{"tasks": [{{"name": "t", "task_id": {{"value": "t"}}, "agent_id": {agent},
            "framework_id": {framework}, "executor_id": {{"value": "e"}},
            "state": "TASK_RUNNING", "resources": {used}}}]}}
        }}"#
    );
    let mut state: GetState = crate::examples::read(&json);
    for agent in state.get_agents.iter_mut().flat_map(|it| &mut it.agents) {
        agent.capabilities = AgentCapabilities::ALL.to_protos();
    }
    vec![acls.as_bytes().to_vec(), state.encode_to_vec()]
}
