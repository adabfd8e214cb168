//! Access to running work: the owners of containers, records of sessions, reloaded files, and
//! streams that end when their caller loses access.

mod audit;
mod certificates;
mod owners;
mod reload;
mod streams;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use caprock_local_cluster::Signal;
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::wire::{self, Answer, Asked, JSON};
use caprock_tests::{Cluster, Process, eventually};
use serde_json::{Value, json};

/// Everyone has the password `p`.
const PASSWORDS: &str = "ops p\nann p\nben p\n";
const OPS: Login = ("Authorization", "Basic b3BzOnA=");
const ANN: Login = ("Authorization", "Basic YW5uOnA=");
const BEN: Login = ("Authorization", "Basic YmVuOnA=");
const AUTHENTICATE: [&str; 2] = [
    "--authenticate-http-readonly",
    "--authenticate-http-readwrite",
];

type Login = (&'static str, &'static str);

/// Returns an ACL file with the administrator `ops`, and these other bindings.
fn acls(bindings: &[Value]) -> String {
    let admin = json!({"role": "admin", "principals": ["ops"]});
    json!({"role_bindings": ([&[admin], bindings].concat())}).to_string()
}

/// Masters and one agent that read the files `acls`, `passwords` and `limits`.
struct World {
    cluster: Cluster,
}

/// A running task.
struct Task {
    id: String,
    agent: String,
    container: Value,
    sandbox: String,
}

/// A way to an agent.
struct Door {
    address: String,
    prefix: String,
}

impl World {
    async fn start(masters: usize, bindings: &[Value], flags: &[&str]) -> Result<Self> {
        let dir = test_dir()?;
        let file = |flag: &str, name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text)?;
            anyhow::Ok(format!("--{flag}={}", dir.path().join(name).display()))
        };
        let acls = file("acls", "acls", &acls(bindings))?;
        let of_masters = file("credentials", "passwords", PASSWORDS)?;
        let of_agent = file("http-credentials", "passwords", PASSWORDS)?;
        let limits = file("rate-limits", "limits", "{}")?;
        let own = [
            &acls,
            &of_masters,
            &limits,
            "--authenticate-http-frameworks",
        ];
        let flags = [&own[..], &AUTHENTICATE, flags].concat();
        let mut cluster = Cluster::start_masters(dir, &free_ports(masters)?, &flags)?;
        // The users of the jobs need no accounts.
        let own = [
            &acls,
            &of_agent,
            "--switch-user=false",
            "--resources=cpus:4;mem:4096;disk:4096;cpus(blog):1",
        ];
        cluster.start_agent(&[&own[..], &AUTHENTICATE].concat())?;
        cluster.leader().await;
        Ok(Self { cluster })
    }

    /// Starts a cluster in which `ann` is in the team `shop` and `ben` in `blog`. Both teams run as
    /// the same user.
    async fn with_teams(masters: usize) -> Result<Self> {
        let world = Self::start(masters, &[], &[]).await?;
        for (team, member) in [("shop", "ann"), ("blog", "ben")] {
            let settings = json!({"name": team, "users": ["www"]});
            world.ok(OPS, "POST /teams", &settings).await?;
            world.add(team, member).await?;
        }
        Ok(world)
    }

    async fn add(&self, team: &str, member: &str) -> Result<()> {
        let request = format!("PUT /teams/{team}/members/{member}");
        let permissions = json!({"permissions": "submitter"});
        self.ok(OPS, &request, &permissions).await.map(drop)
    }

    /// Sends a request to the leader, and returns the body of its successful response.
    async fn ok(&self, who: Login, request: &str, body: &Value) -> Result<Value> {
        let leader = self.cluster.masters[self.cluster.leader().await].address();
        let body = body.is_object().then(|| body.to_string());
        let body = body.unwrap_or_default();
        let answer = wire::send(&leader, request, &[who, JSON], body.as_bytes()).await?;
        ensure!(answer.status / 100 == 2, "{request}: {}", answer.text());
        Ok(serde_json::from_slice(&answer.body).unwrap_or_default())
    }

    /// Runs a service with a sidecar, and returns its main task once it has written its output.
    async fn run_group(&self, who: Login, user: &str) -> Result<Task> {
        let job = json!({
            "name": "paired", "user": user, "service": {}, "cpus": 0.1,
            "command": "echo private; exec sleep 1000",
            "sidecars": [{"name": "side", "command": "exec sleep 1000"}]});
        self.ok(who, "POST /jobs", &job).await?;
        let task = eventually("a running task", async || {
            let tasks = self.ok(OPS, "GET /tasks", &Value::Null).await?;
            let mut all = tasks["tasks"].as_array().into_iter().flatten();
            let main =
                all.find(|it| it["id"] == it["executor_id"] && it["state"] == "TASK_RUNNING");
            main.cloned().ok_or_else(|| anyhow::anyhow!("{tasks}"))
        })
        .await;
        let text = |name: &str| task[name].as_str().unwrap_or_default().to_owned();
        let (id, framework) = (text("id"), text("framework_id"));
        let status = task["statuses"].as_array().and_then(|all| all.last());
        let status = status.cloned().unwrap_or_default();
        let task = Task {
            sandbox: format!("/frameworks/{framework}/executors/{id}/runs/latest/tasks/{id}"),
            container: status["container_status"]["container_id"].clone(),
            agent: text("slave_id"),
            id,
        };
        for door in self.doors(&task) {
            eventually("the task's output", async || {
                let answer = door.get(OPS, &task.stdout()).await?;
                ensure!(answer.text().contains("private"), "{}", answer.text());
                Ok(())
            })
            .await;
        }
        Ok(task)
    }

    /// Returns the agent itself, and the proxy of each running master.
    fn doors(&self, task: &Task) -> Vec<Door> {
        let masters = self.cluster.masters.iter().filter(|it| it.pid().is_some());
        let proxies = masters.map(|master| Door::proxy(master, task));
        std::iter::once(self.agent()).chain(proxies).collect()
    }

    fn agent(&self) -> Door {
        let (address, prefix) = (self.cluster.agents[0].address(), String::new());
        Door { address, prefix }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir.path().join(name)
    }

    /// Replaces a file, and waits until all processes have handled a SIGHUP.
    async fn reload(&self, name: &str, text: &str) -> Result<()> {
        std::fs::write(self.path(name), text)?;
        for (processes, last) in [
            (&self.cluster.masters, "--rate-limits"),
            (&self.cluster.agents, "--http-credentials"),
        ] {
            for process in processes {
                let reloads = || anyhow::Ok(log_of(process)?.matches(last).count());
                let before = reloads()?;
                process.signal(Signal::HUP);
                eventually("a reload", async || {
                    ensure!(reloads()? > before, "{}", process.log());
                    Ok(())
                })
                .await;
            }
        }
        Ok(())
    }
}

fn log_of(process: &Process) -> Result<String> {
    Ok(std::fs::read_to_string(&process.spec.log)?)
}

impl Task {
    fn stdout(&self) -> String {
        format!("/files/download?path={}/stdout", self.sandbox)
    }
}

/// Builds the call that runs a command in a container.
fn session(parent: &Value, name: &str, command: &str) -> Value {
    json!({"type": "LAUNCH_NESTED_CONTAINER_SESSION", "launch_nested_container_session": {
        "container_id": {"value": name, "parent": parent}, "command": {"value": command}}})
}

impl Door {
    fn proxy(process: &Process, task: &Task) -> Self {
        let (address, prefix) = (process.address(), format!("/agents/{}", task.agent));
        Self { address, prefix }
    }

    async fn get(&self, who: Login, path: &str) -> Result<Answer> {
        wire::get_with(&self.address, &format!("{}{path}", self.prefix), &[who]).await
    }

    async fn ask(&self, who: Login, call: &Value) -> Result<Asked> {
        let (path, body) = (format!("{}/api/v1", self.prefix), call.to_string());
        wire::ask(&self.address, &path, &[who, JSON], body.as_bytes()).await
    }

    async fn call(&self, who: Login, call: &Value) -> Result<Answer> {
        self.ask(who, call).await?.answer().await
    }
}
