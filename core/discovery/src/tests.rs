//! A registry with a catalog that follows it, for the tests in the submodules.

mod catalog;
mod dns;
mod instances;
mod owners;
mod readiness;
mod unlisted;

use std::sync::Arc;

use caprock_model::{Millis, Resources};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    AdmitAgent, AgentDescription, Launch, RecordUpdates, RecordedUpdate, RequestKill,
    SubscribeFramework,
};
use caprock_proto::mesos::v1::{AgentInfo, FrameworkInfo, TaskInfo, TaskStatus};
use caprock_registry::{Limits, Outcome, Registry};
use serde_json::{Value, json};

use crate::Catalog;

const JOBS: &str = "caprock-jobs-1";

struct World {
    registry: Registry,
    catalog: Catalog,
    now: Millis,
    /// Whether each update of the catalog is compared with a new one.
    is_checked: bool,
}

fn merged(mut base: Value, extra: &Value) -> Vec<u8> {
    let fields = extra.as_object().unwrap().clone();
    base.as_object_mut().unwrap().extend(fields);
    base.to_string().into_bytes()
}

fn agent(id: &str, address: &str) -> AgentDescription {
    let resources = Resources::parse("cpus:1000;ports:[1-60000]", "*").unwrap();
    AgentDescription {
        agent_id: id.to_owned(),
        info: Some(AgentInfo {
            hostname: format!("{id}.example"),
            resources: resources.to_protos(),
            ..AgentInfo::default()
        }),
        address: address.to_owned(),
        ..AgentDescription::default()
    }
}

/// Returns the fields of an instance of a job's service with one port named `http`.
fn service(name: &str, port: u16) -> Value {
    json!({
        "name": name,
        "labels": {"labels": [{"key": "caprock_job_version", "value": "1"}]},
        "discovery": {"visibility": "CLUSTER", "name": name,
            "ports": {"ports": [{"number": port, "name": "http", "protocol": "tcp"}]}},
    })
}

impl World {
    /// Creates agents `a` and `b` with IPv4 addresses, `c` with IPv6, `d` with a host name, the job
    /// runner, and Marathon as framework `m`.
    fn new() -> Self {
        let registry = Registry::new(Limits::default());
        let mut world = Self {
            catalog: Catalog::new(Arc::new(registry.clone())),
            registry,
            now: Millis(1),
            is_checked: true,
        };
        for (id, address) in [
            ("a", "10.0.0.1:5051"),
            ("b", "10.0.0.2:5051"),
            ("c", "[fd00::3]:5051"),
            ("d", "d.example:5051"),
        ] {
            let agent = Some(agent(id, address));
            world.apply(Command::AdmitAgent(AdmitAgent { agent }));
        }
        world.subscribe(JOBS, "jobs", None);
        world.subscribe("m", "marathon", Some("10.0.0.9"));
        world
    }

    fn apply(&mut self, command: Command) {
        let entry = caprock_registry::entry(self.now, command);
        match self
            .registry
            .apply(self.registry.applied() + 1, &entry)
            .unwrap()
        {
            Outcome::Rejected(rejection) => panic!("{rejection}"),
            Outcome::Launched { rejected, .. } => assert_eq!(rejected, []),
            _ => {}
        }
        let registry = Arc::new(self.registry.clone());
        let before = self.catalog.clone();
        self.catalog = self.catalog.updated(Arc::clone(&registry));
        if self.is_checked {
            let [old, new] = [&before, &self.catalog]
                .map(|it| it.entries().filter(|entry| entry.framework_user.is_none()));
            let is_same_version = before.instances_version() == self.catalog.instances_version();
            assert!(!is_same_version || old.eq(new));
            assert!(self.catalog.entries().eq(Catalog::new(registry).entries()));
        }
    }

    fn subscribe(&mut self, id: &str, name: &str, hostname: Option<&str>) {
        let info = FrameworkInfo {
            id: Some(id.into()),
            name: name.to_owned(),
            user: "root".to_owned(),
            hostname: hostname.map(str::to_owned),
            ..FrameworkInfo::default()
        };
        self.apply(Command::SubscribeFramework(SubscribeFramework {
            info: Some(info),
            ..SubscribeFramework::default()
        }));
    }

    /// Launches a task that holds `port`.
    fn launch(&mut self, (framework, task): (&str, &str), agent: &str, port: u16, fields: &Value) {
        let base = json!({"task_id": {"value": task}, "agent_id": {"value": agent}});
        let mut info = TaskInfo::from_json(&merged(base, fields)).unwrap();
        let resources = Resources::parse(&format!("cpus:1;ports:[{port}-{port}]"), "*");
        info.resources = resources.unwrap().allocated_to("*").to_protos();
        self.apply(Command::Launch(Launch {
            framework_id: framework.to_owned(),
            agent_id: agent.to_owned(),
            tasks: vec![info],
            ..Launch::default()
        }));
    }

    /// Records a status, which is TASK_RUNNING unless `fields` has a state.
    fn update(&mut self, (framework, task): (&str, &str), fields: &Value) {
        let base = json!({"task_id": {"value": task}, "state": "TASK_RUNNING", "uuid": "AA=="});
        let status = TaskStatus::from_json(&merged(base, fields)).unwrap();
        let updates = vec![RecordedUpdate {
            framework_id: framework.to_owned(),
            latest_state: status.state,
            status: Some(status),
            ..RecordedUpdate::default()
        }];
        self.apply(Command::RecordUpdates(RecordUpdates { updates }));
    }

    fn run(&mut self, task: (&str, &str), agent: &str, port: u16, fields: &Value) {
        self.launch(task, agent, port, fields);
        self.update(task, &json!({}));
    }

    fn kill(&mut self, (framework, task): (&str, &str)) {
        self.apply(Command::RequestKill(RequestKill {
            framework_id: framework.to_owned(),
            task_id: task.to_owned(),
            ..RequestKill::default()
        }));
    }
}
