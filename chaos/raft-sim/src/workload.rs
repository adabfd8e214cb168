//! The operations of a simulated scheduler: launches, status updates, acknowledgements, weight
//! changes and reads.

use caprock_model::{Millis, Resources};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    AcknowledgeTask, AdmitAgent, AgentDescription, Launch, RecordUpdates, RecordedUpdate,
    SubscribeFramework, UpdateWeights,
};
use caprock_proto::mesos::v1;
use prost::Message;
use v1::TaskState;

use crate::call::{Operation, Request};
use crate::event::Answer;
use crate::rng::Rng;

/// Virtual time zero on the wall clock, in milliseconds since 1970.
const EPOCH_MS: i64 = 1_700_000_000_000;
/// The roles whose weights all clients write and read.
const ROLES: [&str; 3] = ["red", "green", "blue"];
/// The maximum number of concurrent tasks per client.
const TASKS_MAX: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Launched,
    Running,
    Finished,
}

/// The operation in flight on a task.
#[derive(Clone, Debug)]
enum Pending {
    Launch(String),
    Move(String, State),
    Acknowledge(String),
}

/// The workload of one client.
#[derive(Debug)]
pub struct Workload {
    client: u64,
    rng: Rng,
    count: u64,
    tasks: Vec<(String, State)>,
    pending: Option<Pending>,
}

impl Workload {
    /// Creates the workload of client `client`, which depends only on `rng`.
    pub fn new(client: u64, rng: Rng) -> Self {
        Self {
            client,
            rng,
            count: 0,
            tasks: Vec::new(),
            pending: None,
        }
    }

    /// Returns the next operation, which starts at this virtual time.
    pub fn next(&mut self, now_ms: u64) -> Operation {
        self.count += 1;
        let key = format!("c{}-{}", self.client, self.count);
        if self.count == 1 {
            return write(key, now_ms, "agent", self.admit());
        }
        if self.count == 2 {
            return write(key, now_ms, "framework", self.subscribe());
        }
        match self.rng.between(0, 99) {
            0..15 => self.read(key),
            15..30 => {
                let (text, command) = self.weigh();
                write(key, now_ms, &text, command)
            }
            30..65 if self.tasks.len() < TASKS_MAX => {
                let task = format!("t{}-{}", self.client, self.count);
                let text = format!("launch {task}");
                let command = self.launch(&task);
                self.pending = Some(Pending::Launch(task));
                write(key, now_ms, &text, command)
            }
            _ => self.advance_task(key, now_ms),
        }
    }

    /// Records the outcome of the operation that `next` returned.
    pub fn ended(&mut self, answer: &Answer) {
        let done = matches!(
            answer,
            Answer::Written {
                rejection: None,
                ..
            }
        );
        match self.pending.take() {
            Some(Pending::Launch(task)) if done => self.tasks.push((task, State::Launched)),
            Some(Pending::Move(task, to)) if done => {
                for entry in &mut self.tasks {
                    if entry.0 == task {
                        entry.1 = to;
                    }
                }
            }
            Some(Pending::Acknowledge(task)) if done => self.tasks.retain(|(id, _)| *id != task),
            Some(_) | None => {}
        }
    }

    fn read(&mut self, key: String) -> Operation {
        let role = self.role();
        Operation {
            key,
            text: format!("read {role}"),
            request: Request::Read { role: role.clone() },
            role: Some(role),
        }
    }

    /// Returns the next operation on an existing task.
    fn advance_task(&mut self, key: String, now_ms: u64) -> Operation {
        let Some((task, state)) = self.rng.pick(&self.tasks) else {
            return self.read(key);
        };
        let (text, command) = match state {
            State::Launched => self.update(&task, State::Running, TaskState::TaskRunning),
            State::Running => self.update(&task, State::Finished, TaskState::TaskFinished),
            State::Finished => {
                self.pending = Some(Pending::Acknowledge(task.clone()));
                let command = Command::AcknowledgeTask(AcknowledgeTask {
                    framework_id: self.framework(),
                    task_id: task.clone(),
                    uuid: uuid_of(&task, TaskState::TaskFinished).into(),
                });
                (format!("acknowledge {task}"), command)
            }
        };
        write(key, now_ms, &text, command)
    }

    fn role(&mut self) -> String {
        self.rng.pick(&ROLES).unwrap_or_default().to_owned()
    }

    fn framework(&self) -> String {
        format!("f{}", self.client)
    }

    fn agent(&self) -> String {
        format!("a{}", self.client)
    }

    fn admit(&self) -> Command {
        let id = self.agent();
        let info = v1::AgentInfo {
            hostname: format!("{id}.example"),
            resources: resources("cpus:1000;mem:100000"),
            ..v1::AgentInfo::default()
        };
        let agent = AgentDescription {
            agent_id: id.clone(),
            info: Some(info),
            version: "1".to_owned(),
            address: format!("{id}.example:5051"),
            registration_id: format!("registration-{id}"),
            capabilities: Vec::new(),
        };
        Command::AdmitAgent(AdmitAgent { agent: Some(agent) })
    }

    fn subscribe(&self) -> Command {
        let capability = v1::framework_info::Capability {
            r#type: Some(v1::framework_info::capability::Type::MultiRole.into()),
        };
        let info = v1::FrameworkInfo {
            user: "user".to_owned(),
            name: self.framework(),
            id: Some(v1::FrameworkId {
                value: self.framework(),
            }),
            roles: vec!["eng".to_owned()],
            capabilities: vec![capability],
            ..v1::FrameworkInfo::default()
        };
        Command::SubscribeFramework(SubscribeFramework {
            info: Some(info),
            ..SubscribeFramework::default()
        })
    }

    fn weigh(&mut self) -> (String, Command) {
        let role = self.role();
        // Use a value that no other operation writes.
        let weight = (self.count * 10 + self.client) as f64;
        let info = v1::WeightInfo {
            weight,
            role: Some(role.clone()),
        };
        let command = Command::UpdateWeights(UpdateWeights {
            weight_infos: vec![info],
        });
        (format!("weight {role} {weight}"), command)
    }

    fn launch(&self, task: &str) -> Command {
        let info = v1::TaskInfo {
            name: task.to_owned(),
            task_id: v1::TaskId {
                value: task.to_owned(),
            },
            resources: Resources::parse("cpus:1;mem:64", "*")
                .map(|resources| resources.allocated_to("eng").to_protos())
                .expect("the text is a constant"),
            ..v1::TaskInfo::default()
        };
        Command::Launch(Launch {
            framework_id: self.framework(),
            agent_id: self.agent(),
            tasks: vec![info],
            group: false,
            ..Launch::default()
        })
    }

    fn update(&mut self, task: &str, to: State, state: TaskState) -> (String, Command) {
        self.pending = Some(Pending::Move(task.to_owned(), to));
        let status = v1::TaskStatus {
            task_id: v1::TaskId {
                value: task.to_owned(),
            },
            state: state.into(),
            uuid: Some(uuid_of(task, state).into()),
            ..v1::TaskStatus::default()
        };
        let update = RecordedUpdate {
            framework_id: self.framework(),
            agent_id: self.agent(),
            status: Some(status),
            latest_state: state.into(),
        };
        let command = Command::RecordUpdates(RecordUpdates {
            updates: vec![update],
        });
        (format!("{} {task}", state.as_str_name()), command)
    }
}

fn resources(text: &str) -> Vec<v1::Resource> {
    let parsed = Resources::parse(text, "*").expect("the text is a constant");
    parsed.to_protos()
}

fn uuid_of(task: &str, state: TaskState) -> Vec<u8> {
    format!("{task} {}", state.as_str_name()).into_bytes()
}

fn write(key: String, now_ms: u64, text: &str, command: Command) -> Operation {
    let time = Millis(EPOCH_MS + i64::try_from(now_ms).unwrap_or(i64::MAX - EPOCH_MS));
    let mut entry = caprock_registry::entry(time, command);
    entry.idempotency_key.clone_from(&key);
    Operation {
        key,
        text: text.to_owned(),
        request: Request::Write(entry.encode_to_vec()),
        role: None,
    }
}
