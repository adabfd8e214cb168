//! What teams share, what they keep apart, and how they survive a failover. `two_teams` checks the
//! isolation on every route.

use anyhow::{Context, Result, ensure};
use caprock_client::Scheduler;
use caprock_model::team;
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::{Credential, Environment, FrameworkInfo, TaskState};
use caprock_tests::framework::{command_task, info};
use caprock_tests::wire::{self, Answer, JSON};
use caprock_tests::{Cluster, Framework, eventually};
use serde_json::{Value, json};

use crate::two_teams::client::{PASSWORD, authorization};

const USER: &str = "nobody";
const MEMBERS: [(&str, &str); 3] = [("shop", "ann"), ("shop", "amy"), ("blog", "ben")];

/// A principal and the master that it sends its requests to.
struct User {
    name: &'static str,
    address: String,
}

impl User {
    async fn send_with(&self, request: &str, body: &str, key: Option<&str>) -> Result<Answer> {
        let password = authorization(self.name);
        let mut headers = vec![JSON, ("Authorization", &password)];
        headers.extend(key.map(|key| ("Caprock-Idempotency-Key", key)));
        wire::send(&self.address, request, &headers, body.as_bytes()).await
    }

    async fn send(&self, request: &str, body: impl ToString) -> Result<Answer> {
        self.send_with(request, &body.to_string(), None).await
    }

    /// Sends a request that must succeed.
    async fn text(&self, request: &str, body: impl ToString) -> Result<String> {
        let answer = self.send(request, body).await?;
        let (status, text) = (answer.status, answer.text());
        ensure!(
            status == 200,
            "{} sent {request}: {status} {text}",
            self.name
        );
        Ok(text)
    }

    /// Repeats a change under one idempotency key until it succeeds, for example after an election.
    async fn insist(&self, request: &str, body: &str, key: &str) {
        eventually(request, async || {
            let answer = self.send_with(request, body, Some(key)).await?;
            ensure!(answer.status == 200, answer.text());
            Ok(())
        })
        .await;
    }

    async fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.text(&format!("GET {path}"), "").await?,
        )?)
    }

    /// Submits a job that runs until it is stopped, unless `fields` has a command. Returns its ID.
    async fn submit(&self, name: &str, fields: Value) -> Result<u64> {
        let answer = self.text("POST /jobs", job(name, fields)).await?;
        let answer: Value = serde_json::from_str(&answer)?;
        answer["ids"][0].as_u64().context("an ID")
    }

    async fn wait_for(&self, job: &str, pointer: &str, expected: impl Into<Value>) -> Value {
        let expected = expected.into();
        eventually(
            &format!("{pointer} of {job} to be {expected}"),
            async || {
                let detail = self.get(&format!("/jobs/{job}")).await?;
                ensure!(detail.pointer(pointer) == Some(&expected), "{detail}");
                Ok(detail)
            },
        )
        .await
    }

    /// Waits until the first task of a job has printed this text.
    async fn wait_for_output(&self, job: &str, expected: &str) {
        eventually(&format!("{job} to print {expected}"), async || {
            let detail = self.get(&format!("/jobs/{job}")).await?;
            let text = |pointer| detail.pointer(pointer)?.as_str();
            let fields = ["/runs/0/agent/id", "/framework_id", "/runs/0/id"].map(text);
            let [Some(agent), Some(framework), Some(task)] = fields else {
                anyhow::bail!("{detail}");
            };
            let path = format!("/frameworks/{framework}/executors/{task}/runs/latest/stdout");
            let request = format!("GET /agents/{agent}/files/download?path={path}");
            let output = self.text(&request, "").await?;
            ensure!(output.contains(expected), output);
            Ok(())
        })
        .await;
    }
}

fn job(name: &str, mut fields: Value) -> Value {
    fields["name"] = name.into();
    if fields["command"].is_null() {
        fields["command"] = "exec sleep 1000".into();
    }
    fields
}

fn user(cluster: &Cluster, name: &'static str, master: usize) -> User {
    let address = cluster.masters[master].address();
    User { name, address }
}

/// Returns the cluster's administrator and the members of [`MEMBERS`].
fn users(cluster: &Cluster) -> [User; 4] {
    ["ops", "ann", "amy", "ben"].map(|name| user(cluster, name, 0))
}

/// Starts a cluster with the teams `shop` and `blog`.
async fn start(masters: usize, agents: usize) -> Result<Cluster> {
    let login = |name| json!({"principal": name, "secret": PASSWORD});
    let passwords = json!(["ops", "ann", "amy", "ben"].map(login));
    let flags = [
        &format!("--credentials={passwords}"),
        r#"--acls={"role_bindings": [{"role": "admin", "principals": ["ops"]}]}"#,
        "--authenticate-http-readonly",
        "--authenticate-http-readwrite",
        "--authenticate-http-frameworks",
    ];
    let mut cluster = Cluster::start_with(masters, 0, &flags).await?;
    for _ in 0..agents {
        cluster.start_agent(&[])?;
    }
    let ops = user(&cluster, "ops", 0);
    for name in ["shop", "blog"] {
        let team = json!({"name": name, "users": [USER]});
        ops.insist("POST /teams", &team.to_string(), name).await;
    }
    for (team, member) in MEMBERS {
        let request = format!("PUT /teams/{team}/members/{member}");
        ops.insist(&request, "", member).await;
    }
    eventually("the job runner", async || ops.get("/jobs").await).await;
    Ok(cluster)
}

fn assert_refused(answer: &Answer, status: u16, part: &str) {
    let text = answer.text();
    assert!(
        answer.status == status && text.contains(part),
        "{}: {text}",
        answer.status
    );
}

#[tokio::test]
async fn each_team_has_its_own_service_web() -> Result<()> {
    let cluster = start(1, 1).await?;
    let [ops, ann, _, ben] = users(&cluster);
    let web = |count: u32| json!({"service": {}, "ports": 1, "count": count});
    let shop = ann.submit("web", web(1)).await?;
    let blog = ben.submit("web", web(2)).await?;
    for (member, team, id, count) in [(&ann, "shop", shop, 1), (&ben, "blog", blog, 2)] {
        let detail = member.wait_for("web", "/tasks/running", count).await;
        assert_eq!((&detail["id"], &detail["team"]), (&id.into(), &team.into()));
        assert_eq!(detail["spec"]["user"], USER);
        for (caller, name) in [
            (member, "web".to_owned()),
            (&ops, format!("web@{team}")),
            (&ops, format!("web?team={team}")),
        ] {
            assert_eq!(caller.get(&format!("/jobs/{name}")).await?["id"], id);
            eventually(&name, async || {
                let service = caller.get(&format!("/services/{name}")).await?;
                let instances = service["instances"].as_array().map(Vec::len);
                ensure!(instances == Some(count), "{service}");
                Ok(())
            })
            .await;
        }
    }
    assert_eq!(ops.send("GET /jobs/web", "").await?.status, 404);
    ann.text("DELETE /jobs/web", "").await?;
    ann.wait_for("web", "/state", "cancelled").await;
    assert_eq!(ben.get("/jobs/web").await?["tasks"]["running"], 2);
    Ok(())
}

#[tokio::test]
async fn colleagues_share_a_secret_and_a_volume() -> Result<()> {
    let cluster = start(1, 1).await?;
    let [_, ann, amy, ben] = users(&cluster);
    ann.text("PUT /secrets/key", "of-shop").await?;
    ben.text("PUT /secrets/key", "of-blog").await?;
    let db = |command: &str| {
        json!({
            "service": {}, "secrets": {"KEY": "key"}, "command": format!("{command}; sleep 1000"),
            "volumes": [{"name": "data", "path": "data", "size": 10}],
        })
    };
    ann.submit("db", db("echo rows > data/file; echo written"))
        .await?;
    ann.wait_for_output("db", "written").await;
    amy.text("DELETE /jobs/db", "").await?;
    amy.wait_for("db", "/state", "cancelled").await;

    let read = "echo \"$KEY [$(cat data/file)]\"";
    ben.submit("db", db(read)).await?;
    ben.wait_for_output("db", "of-blog []").await;
    amy.submit("db", db(read)).await?;
    amy.wait_for_output("db", "of-shop [rows]").await;
    Ok(())
}

#[tokio::test]
async fn quota_binds_a_member_whatever_role_the_job_names() -> Result<()> {
    let cluster = start(1, 1).await?;
    let [ops, ann, amy, ben] = users(&cluster);
    let quota = json!({"quota_configs": [{"role": "shop", "limits": {"cpus": {"value": 2}}}]});
    let call = json!({"type": "UPDATE_QUOTA", "update_quota": quota});
    ops.text("POST /api/v1", &call).await?;
    assert_refused(
        &ann.send("POST /api/v1", &call).await?,
        403,
        "update_quotas",
    );

    ann.submit("omitted", json!({"cpus": 1, "count": 3}))
        .await?;
    ann.wait_for("omitted", "/tasks/running", 2).await;
    for role in ["shpo", "Shop", "blog", "blog/shop", "jobs", "*"] {
        let answer = ann.send("POST /jobs", job("other", json!({"role": role})));
        assert_refused(&answer.await?, 403, role);
    }
    amy.submit("subrole", json!({"cpus": 1, "role": "shop/mine"}))
        .await?;
    // This job starts later than the others could have, and shows that the agent has room.
    ben.submit("later", json!({"cpus": 1})).await?;
    ben.wait_for("later", "/runs/0/state", "running").await;
    for (owner, name, running) in [(&ann, "omitted", 2), (&amy, "subrole", 0)] {
        let detail = owner.get(&format!("/jobs/{name}")).await?;
        assert_eq!(detail["tasks"]["running"], running, "{detail}");
        assert!(detail["reason"].to_string().contains("quota"), "{detail}");
    }
    Ok(())
}

#[tokio::test]
async fn invented_subroles_gain_nothing_under_the_fair_policy() -> Result<()> {
    let mut cluster = start(1, 0).await?;
    let [ops, ann, _, ben] = users(&cluster);
    ops.text("PUT /job-queue", json!({"order": "fair"})).await?;
    for number in 0..7 {
        let fields = json!({"cpus": 1, "count": 8, "role": format!("shop/mine{number}")});
        ann.submit("greedy", fields).await?;
    }
    ben.submit("modest", json!({"cpus": 1, "count": 8})).await?;
    // The agent has 8 CPUs, and joins when both teams are waiting.
    cluster.start_agent(&[])?;
    eventually("a full agent", async || {
        let queue = ops.get("/job-queue").await?;
        ensure!(queue["running"] == 8, "{queue}");
        Ok(())
    })
    .await;
    let modest = ben.get("/jobs/modest").await?;
    assert_eq!(modest["tasks"]["running"], 4, "{modest}");
    Ok(())
}

#[tokio::test]
async fn dependency_is_resolved_in_the_team() -> Result<()> {
    let cluster = start(1, 1).await?;
    let [_, ann, amy, ben] = users(&cluster);
    let own = ann.submit("prepare", json!({})).await?;
    for name in ["prepare", "fetch"] {
        ben.submit(name, json!({"command": "true"})).await?;
        ben.wait_for(name, "/state", "succeeded").await;
    }
    let of_colleague = amy.send("POST /jobs", job("report", json!({"after": ["prepare"]})));
    assert_refused(&of_colleague.await?, 400, "needs its ID");
    ann.submit("report", json!({"after": ["prepare"]})).await?;
    let report = ann.get("/jobs/report").await?;
    assert_eq!(
        (&report["after"], &report["state"]),
        (&json!([own]), &json!("blocked"))
    );
    let foreign = amy.send("POST /jobs", job("other", json!({"after": ["fetch"]})));
    assert_refused(&foreign.await?, 400, "fetch");
    Ok(())
}

async fn subscribe(cluster: &Cluster, principal: &str, info: FrameworkInfo) -> Result<Framework> {
    let mut scheduler = Scheduler::new(cluster.target(), info);
    scheduler.set_credential(&Credential {
        principal: principal.to_owned(),
        secret: Some(PASSWORD.to_owned()),
    });
    Framework::subscribe_with(scheduler).await
}

/// Launches a task that finishes only if the secret has the value `of-shop`.
async fn use_secret(framework: &mut Framework, task: &str, name: &str) -> Result<()> {
    let secret = json!({"type": "REFERENCE", "reference": {"name": name}});
    let variables = json!({"variables": [{"name": "KEY", "type": "SECRET", "secret": secret}]});
    let environment = Environment::from_json_value(&variables)?;
    let launched = framework.launch_made(|offer| {
        let mut task = command_task(task, "test $KEY = of-shop", offer);
        task.command.get_or_insert_default().environment = Some(environment.clone());
        task
    });
    launched.await?;
    framework.wait_for(task, TaskState::TaskFinished).await?;
    Ok(())
}

#[tokio::test]
async fn framework_keeps_its_team_and_uses_its_secrets() -> Result<()> {
    let cluster = start(1, 1).await?;
    let [ops, ann, _, ben] = users(&cluster);
    for (owner, value) in [(&ops, "of-default"), (&ann, "of-shop"), (&ben, "of-blog")] {
        owner.text("PUT /secrets/key", value).await?;
    }
    // With the permission to use both teams, only the framework's own team limits it.
    ops.text("PUT /teams/blog/members/ann", "").await?;
    let mut info = FrameworkInfo {
        user: USER.to_owned(),
        roles: vec!["shop".to_owned()],
        ..info("spark")
    };
    for (number, label) in [Some("blog"), None, Some("blog")].into_iter().enumerate() {
        team::set_label(&mut info.labels, label);
        let mut framework = subscribe(&cluster, "ann", info.clone()).await?;
        info.id = Some(framework.id());
        use_secret(&mut framework, &format!("own-{number}"), "key").await?;
        let foreign = format!("foreign-{number}");
        assert!(
            use_secret(&mut framework, &foreign, "key@blog")
                .await
                .is_err()
        );
        assert_eq!(framework.states(&foreign), [TaskState::TaskError]);
        let id = framework.id().value;
        assert!(
            user(&cluster, "amy", 0)
                .text("GET /frameworks", "")
                .await?
                .contains(&id)
        );
        assert!(!ben.text("GET /frameworks", "").await?.contains(&id));
    }
    info.roles = vec!["blog".to_owned()];
    assert!(subscribe(&cluster, "ann", info).await.is_err());
    Ok(())
}

#[tokio::test]
async fn teams_and_a_retried_change_survive_a_leader_kill() -> Result<()> {
    let mut cluster = start(3, 0).await?;
    let [ops, ann, ..] = users(&cluster);
    let id = ann.submit("web", json!({"service": {}})).await?;
    let changes = [
        ("POST /teams", r#"{"name": "wiki"}"#, "create", 409),
        ("DELETE /teams/shop/members/amy", "", "remove", 404),
    ];
    for (request, body, key, _) in changes {
        ops.insist(request, body, key).await;
    }
    let teams = ops.get("/teams").await?;

    let survivor = (cluster.kill_leader().await + 1) % 3;
    let [ops, ann, ben] = ["ops", "ann", "ben"].map(|name| user(&cluster, name, survivor));
    let detail = eventually("a new leader", async || ann.get("/jobs/web").await).await;
    assert_eq!(
        (&detail["id"], &detail["team"]),
        (&id.into(), &"shop".into())
    );
    for (request, body, key, status_without_key) in changes {
        ops.insist(request, body, key).await;
        assert_eq!(ops.send(request, body).await?.status, status_without_key);
    }
    assert_eq!(ops.get("/teams").await?, teams);
    assert_refused(
        &ben.send(&format!("DELETE /jobs/{id}"), "").await?,
        403,
        "not a member of its team",
    );
    cluster.assert_members_agree().await;
    Ok(())
}

#[tokio::test]
async fn removed_member_is_refused_immediately_on_every_master() -> Result<()> {
    let cluster = start(3, 1).await?;
    let [ops, ann, ..] = users(&cluster);
    let id = ann
        .submit("web", json!({"service": {}, "ports": 1}))
        .await?;
    let amy = [0, 1, 2].map(|master| user(&cluster, "amy", master));
    let service = "/services/web@shop";
    for amy in &amy {
        eventually(service, async || amy.get(service).await).await;
    }
    let remove = "DELETE /teams/shop/members/amy";
    ops.insist(remove, "", "remove").await;
    for amy in &amy {
        for (request, body, remedy) in [
            (format!("GET /jobs/{id}"), "", "not a member of its team"),
            (format!("DELETE /jobs/{id}"), "", "not a member of its team"),
            (
                "PUT /secrets/key@shop".to_owned(),
                "value",
                "caprock team add shop amy",
            ),
        ] {
            assert_refused(&amy.send(&request, body).await?, 403, remedy);
        }
    }
    // A follower answers this route from its own copy, which trails the leader's by a moment.
    for (master, amy) in amy.iter().enumerate() {
        cluster.wait_until_caught_up(master).await;
        let status = amy.send(&format!("GET {service}"), "").await?.status;
        assert!([403, 404].contains(&status), "{status}");
    }
    assert_eq!(ann.get("/jobs/web").await?["state"], "running");
    Ok(())
}

#[tokio::test]
async fn team_with_jobs_cannot_be_deleted() -> Result<()> {
    let cluster = start(1, 0).await?;
    let [ops, ann, ..] = users(&cluster);
    ann.submit("queued", json!({})).await?;
    assert_refused(&ops.send("DELETE /teams/shop", "").await?, 409, "cancel");
    ops.text("DELETE /teams/blog", "").await?;
    ann.text("DELETE /jobs/queued", "").await?;
    ann.wait_for("queued", "/state", "cancelled").await;
    ops.text("DELETE /teams/shop", "").await?;
    let late = ann.send("POST /jobs?team=shop", job("late", json!({})));
    assert_refused(&late.await?, 404, "shop");
    Ok(())
}
