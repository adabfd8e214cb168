//! Creates one object of each kind for a team, as its administrator.

use anyhow::{Context, Result, ensure};
use caprock_tests::eventually;
use http::Method;
use serde_json::{Value, json};

use super::client::{Caller, Door, Reads, Request, Stream, To};

/// The administrator of the cluster, who reserves disk space for each team.
pub const ADMIN: &str = "ops";
/// The operating system user of all tasks.
pub const USER: &str = "nobody";
pub const SERVICE: &str = "web";
pub const SCHEDULE: &str = "nightly";
/// The executor that receives a token, and the ID of its task.
pub const EXECUTOR: &str = "custom";
/// A session that is open in every container.
pub const SESSION: &str = "session";
/// The calls that each get an exited container of their name in every container.
pub const REMOVALS: [&str; 2] = ["REMOVE_CONTAINER", "REMOVE_NESTED_CONTAINER"];
/// Each of these has an unused volume, for one request that changes it.
const SPARE_VOLUMES: [&str; 4] = ["route", "call", "grow", "shrink"];
const FINISHED: &str = "finished";

/// What distinguishes a team.
#[derive(Debug, Clone, Copy)]
pub struct Identity {
    /// Its name, which is also its role.
    pub name: &'static str,
    pub admin: &'static str,
    pub marker: &'static str,
    /// The process that its schedulers are connected to.
    pub door: Door,
}

#[derive(Debug)]
pub struct Job {
    pub id: u64,
    pub name: String,
    pub spec: Value,
}

#[derive(Debug)]
pub struct Task {
    pub framework: String,
    pub id: String,
    /// The virtual path of its sandbox.
    pub sandbox: String,
    /// Its `ContainerID`, if it is running.
    pub container: Option<Value>,
}

#[derive(Debug)]
pub struct Framework {
    pub id: String,
    pub stream: Stream,
}

/// A team with its objects.
#[derive(Debug)]
pub struct Team {
    identity: Identity,
    pub jobs: Vec<Job>,
    /// The ID of the framework that runs the jobs of all teams.
    pub runner: String,
    pub tasks: Vec<Task>,
    pub framework: Framework,
    /// Frameworks without tasks, each for one request that removes it.
    pub spare_frameworks: [Framework; 2],
    /// The volumes as the agent has them.
    pub volumes: Vec<Value>,
    /// The token of [`EXECUTOR`].
    pub token: String,
    _sessions: Vec<Stream>,
}

impl std::ops::Deref for Team {
    type Target = Identity;

    fn deref(&self) -> &Identity {
        &self.identity
    }
}

pub fn id(value: &str) -> Value {
    json!({ "value": value })
}

pub fn text(value: &Value) -> Result<String> {
    let text = value.as_str().with_context(|| format!("no text: {value}"));
    text.map(str::to_owned)
}

pub fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub fn scalar(name: &str, value: f64) -> Value {
    json!({"name": name, "type": "SCALAR", "scalar": {"value": value}})
}

pub fn reserved_disk(megabytes: f64, role: &str, principal: &str) -> Value {
    let mut disk = scalar("disk", megabytes);
    disk["reservations"] = json!([{"type": "DYNAMIC", "role": role, "principal": principal}]);
    disk
}

/// Turns reserved disk space into a persistent volume.
pub fn volume(mut disk: Value, id: &str, principal: &str) -> Value {
    disk["disk"] = json!({
        "persistence": {"id": id, "principal": principal},
        "volume": {"mode": "RW", "container_path": "data"},
    });
    disk
}

pub fn volume_id(volume: &Value) -> &str {
    let id = volume["disk"]["persistence"]["id"].as_str();
    id.unwrap_or_default()
}

pub fn framework_info(name: &str, role: &str) -> Value {
    json!({
        "user": USER, "name": name, "roles": [role], "failover_timeout": 3600,
        "capabilities": [{"type": "MULTI_ROLE"}, {"type": "RESERVATION_REFINEMENT"}],
    })
}

/// Builds the call that starts a command in a container.
pub fn launch_in(kind: &str, parent: &Value, name: &str, command: &str) -> Request {
    let container = json!({"value": name, "parent": parent});
    let fields = json!({"container_id": container, "command": {"value": command}});
    Request::call(kind, &fields).to(To::Agent)
}

/// Makes a call of the agent ask for streamed output.
pub fn streamed(request: Request) -> Request {
    let request = request.header("accept", "application/recordio");
    request.reads(Reads::Headers)
}

impl Identity {
    /// Returns the principal of a member who sends no requests.
    pub fn viewer(&self) -> String {
        format!("{}-viewer", self.marker)
    }

    pub fn secrets(&self) -> [String; 2] {
        ["key".to_owned(), format!("{}-key", self.marker)]
    }

    pub fn framework_name(&self) -> String {
        format!("{}-framework", self.marker)
    }

    pub fn host(&self) -> String {
        format!("{}.example.com", self.marker)
    }

    fn command(&self) -> String {
        format!("echo {}; exec sleep 1000", self.marker)
    }

    fn labels(&self) -> Value {
        json!({"labels": [{"key": "owner", "value": self.marker}]})
    }

    fn specs(&self) -> Vec<Value> {
        let (marker, command) = (self.marker, self.command());
        let helper = json!({"name": "helper", "command": command, "env": {"OWNER": marker}});
        let kinds = [
            json!({"name": "plain"}),
            json!({
                "name": FINISHED, "command": format!("echo {marker} | tee out"), "results": ["out"],
            }),
            json!({"name": "sidecars", "sidecars": [helper]}),
            json!({"name": "gang", "gang": true, "count": 2}),
            json!({"name": SCHEDULE, "schedule": "0 0 29 2 *", "overlap": true}),
            json!({"name": SERVICE, "ports": 1, "service": {"routes": [self.host()]},
                   "volumes": [{"name": marker, "path": "data", "size": 10}]}),
        ];
        let complete = |kind: Value| {
            let mut spec = json!({
                "user": USER, "command": command, "env": {"OWNER": marker},
                "labels": {"owner": marker}, "secrets": {"KEY": "key", "OWN": self.secrets()[1]},
            });
            for (name, value) in kind.as_object().into_iter().flatten() {
                spec[name] = value.clone();
            }
            spec
        };
        kinds.map(complete).into()
    }

    /// Creates the secrets, the unused volumes and the jobs.
    pub async fn submit(&self, admin: &Caller, agent: &str) -> Result<Vec<Job>> {
        for name in self.secrets() {
            let set = Request::new(Method::PUT, format!("/secrets/{name}"), self.marker);
            admin.text(&set).await?;
        }
        let disk = reserved_disk(10.0, self.name, ADMIN);
        let spare = |name| volume(disk.clone(), &format!("{}-{name}", self.marker), self.admin);
        let fields = json!({"agent_id": id(agent), "volumes": SPARE_VOLUMES.map(spare)});
        let create = Request::call("CREATE_VOLUMES", &fields);
        admin.text(&create).await?;
        let specs = self.specs();
        let submitted = admin.json(&Request::post("/jobs", json!(specs))).await?;
        let run = Request::post(format!("/jobs/{SCHEDULE}/run"), "");
        let run = admin.json(&run).await?;
        let ids = list(&submitted["ids"]).chain([&run["id"]]);
        let of_run = specs.iter().filter(|spec| spec["name"] == SCHEDULE);
        let job = |(id, spec): (&Value, &Value)| {
            Ok(Job {
                id: id.as_u64().context("a job ID")?,
                name: text(&spec["name"])?,
                spec: spec.clone(),
            })
        };
        ids.zip(specs.iter().chain(of_run)).map(job).collect()
    }

    /// Waits until the jobs run, and returns their tasks.
    pub async fn tasks_of(admin: &Caller, jobs: &[Job]) -> Result<Vec<Task>> {
        let mut tasks = Vec::new();
        for job in jobs {
            let detail = eventually(&job.name, async || {
                let detail = admin
                    .json(&Request::get(format!("/jobs/{}", job.id)))
                    .await?;
                let state = if job.name == FINISHED {
                    "succeeded"
                } else {
                    "running"
                };
                let is_ready = list(&detail["runs"]).all(|run| run["state"] == state);
                ensure!(is_ready || detail["kind"] == "scheduled", "{detail}");
                Ok(detail)
            })
            .await;
            let framework = text(&detail["framework_id"])?;
            for id in list(&detail["runs"]).filter_map(|run| run["id"].as_str()) {
                let helpers = list(&job.spec["sidecars"]).map(|_| format!("{id}.helper"));
                for id in helpers.chain([id.to_owned()]) {
                    tasks.push(Task::find(admin, &framework, &id).await);
                }
            }
        }
        Ok(tasks)
    }

    async fn subscribe(&self, admin: &Caller, name: &str, is_idle: bool) -> Result<Framework> {
        let mut info = framework_info(name, self.name);
        (info["labels"], info["principal"]) = (self.labels(), self.admin.into());
        let suppressed = Vec::from_iter(is_idle.then_some(self.name));
        let fields = json!({"framework_info": info, "suppressed_roles": suppressed});
        let call = json!({"type": "SUBSCRIBE", "subscribe": fields});
        let stream = admin
            .open(&Request::post("/api/v1/scheduler", call))
            .await?;
        let id = text(&stream.wait_for("/subscribed/framework_id/value").await)?;
        Ok(Framework { id, stream })
    }

    /// Builds the launch of a command task, a pod and a task with a custom executor.
    fn operations(&self, framework: &str, agent: &str) -> Value {
        let mut resources =
            [("cpus", 0.1), ("mem", 64.0), ("disk", 32.0)].map(|it| scalar(it.0, it.1));
        for resource in &mut resources {
            resource["allocation_info"] = json!({"role": self.name});
        }
        let variables = json!({"variables": [{"name": "OWNER", "value": self.marker}]});
        let command = json!({"value": self.command(), "environment": variables});
        let task = |name: &str, field: &str, value: &Value| {
            json!({
                "name": format!("{}-{name}", self.marker), "task_id": id(name), field: value,
                "agent_id": id(agent), "resources": resources, "labels": self.labels(),
            })
        };
        let executor = |name: &str, kind: &str| {
            json!({
                "type": kind, "executor_id": id(name), "framework_id": id(framework),
                "name": self.marker, "resources": resources,
            })
        };
        let mut custom = executor(EXECUTOR, "CUSTOM");
        let keep_token = "echo $MESOS_EXECUTOR_AUTHENTICATION_TOKEN > token";
        custom["command"] = json!({"value": format!("{keep_token}; {}", self.command())});
        let tasks = [
            task("solo", "command", &command),
            task(EXECUTOR, "executor", &custom),
        ];
        let pod = json!({"tasks": [task("member", "command", &command)]});
        json!([
            {"type": "LAUNCH", "launch": {"task_infos": tasks}},
            {"type": "LAUNCH_GROUP",
             "launch_group": {"executor": executor("pod", "DEFAULT"), "task_group": pod}},
        ])
    }

    /// Subscribes a framework and launches its tasks. It then stops receiving offers.
    pub async fn launch(&self, admin: &Caller, agent: &str) -> Result<Framework> {
        let framework = self.subscribe(admin, &self.framework_name(), false).await?;
        let offer = framework.stream.wait_for("/offers/offers/0/id").await;
        let operations = self.operations(&framework.id, agent);
        let accept = json!({"offer_ids": [offer], "operations": operations});
        admin.text(&framework.call("SUPPRESS", &json!({}))).await?;
        admin.text(&framework.call("ACCEPT", &accept)).await?;
        Ok(framework)
    }

    /// Waits until all tasks run, and creates the remaining objects.
    pub async fn complete(
        self,
        admin: &Caller,
        (jobs, mut tasks): (Vec<Job>, Vec<Task>),
        framework: Framework,
    ) -> Result<Team> {
        let runner = tasks.first().context("no task")?.framework.clone();
        framework.acknowledge_until_running(admin, 2).await;
        for name in ["solo", "member"] {
            tasks.push(Task::find(admin, &framework.id, name).await);
        }
        let sandbox = format!(
            "/frameworks/{}/executors/{EXECUTOR}/runs/latest",
            framework.id
        );
        let custom = Task {
            framework: framework.id.clone(),
            id: EXECUTOR.to_owned(),
            sandbox,
            container: None,
        };
        let token = custom.wait_for_line(admin, "token").await;
        tasks.push(custom);
        let mut sessions = Vec::new();
        for task in &tasks {
            task.wait_for_line(admin, "stdout").await;
            let Some(parent) = &task.container else {
                continue;
            };
            for name in REMOVALS {
                admin
                    .text(&launch_in("LAUNCH_CONTAINER", parent, name, "true"))
                    .await?;
            }
            let session = launch_in("LAUNCH_NESTED_CONTAINER_SESSION", parent, SESSION, "cat");
            sessions.push(admin.open(&streamed(session)).await?);
        }
        let agents = admin.json(&Request::get("/slaves")).await?;
        let reserved = list(&agents["slaves"][0]["reserved_resources_full"][self.name]);
        let volumes: Vec<Value> = reserved
            .filter(|it| !volume_id(it).is_empty())
            .cloned()
            .collect();
        ensure!(volumes.len() == SPARE_VOLUMES.len() + 1, "{agents}");
        let spare = format!("{}-spare", self.marker);
        let spare_frameworks = [
            self.subscribe(admin, &spare, true).await?,
            self.subscribe(admin, &spare, true).await?,
        ];
        Ok(Team {
            identity: self,
            jobs,
            runner,
            tasks,
            framework,
            spare_frameworks,
            volumes,
            token,
            _sessions: sessions,
        })
    }
}

impl Task {
    async fn find(admin: &Caller, framework: &str, id: &str) -> Self {
        let request = Request::get(format!("/console/tasks?framework={framework}&id={id}"));
        eventually(id, async || {
            let detail = admin.json(&request).await?;
            let is_running = detail["state"] == "running";
            ensure!(is_running || detail["state"] == "finished", "{detail}");
            Ok(Self {
                framework: framework.to_owned(),
                id: id.to_owned(),
                sandbox: text(&detail["sandbox"])?,
                container: is_running.then(|| detail["container_id"].clone()),
            })
        })
        .await
    }

    /// Waits until a file in the sandbox has a complete line, and returns it.
    async fn wait_for_line(&self, admin: &Caller, file: &str) -> String {
        let path = format!("/files/download?path={}/{file}", self.sandbox);
        eventually(&path, async || {
            let text = admin.text(&Request::get(&path).to(To::Agent)).await?;
            anyhow::Ok(text.split_once('\n').context("no line")?.0.to_owned())
        })
        .await
    }
}

impl Framework {
    /// Builds a call with the ID of the framework's stream.
    pub fn call(&self, kind: &str, fields: &Value) -> Request {
        let call = json!({"type": kind, "framework_id": id(&self.id), kind.to_lowercase(): fields});
        let stream = self.stream.header("mesos-stream-id").unwrap_or_default();
        Request::post("/api/v1/scheduler", call).header("mesos-stream-id", stream)
    }

    async fn acknowledge_until_running(&self, admin: &Caller, tasks: usize) {
        let mut running = std::collections::BTreeSet::new();
        let mut seen = 0;
        eventually("the framework's tasks", async || {
            let records = self.stream.records()?;
            for status in records[seen..].iter().map(|it| &it["update"]["status"]) {
                if status["uuid"].is_string() {
                    admin.text(&self.call("ACKNOWLEDGE", status)).await?;
                }
                if status["state"] == "TASK_RUNNING" {
                    running.insert(status["task_id"].to_string());
                }
            }
            seen = records.len();
            ensure!(running.len() == tasks, self.stream.response().text);
            Ok(())
        })
        .await;
    }
}
