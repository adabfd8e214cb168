//! The jobs API as a program uses it: exit codes, logs, lists, conditional changes, blocking
//! queries and errors as JSON.

mod conditions;
mod timeline;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_tests::wire::{self, Answer, JSON};
use caprock_tests::{Cluster, eventually};
use serde_json::{Value, json};

use crate::command;
use crate::two_teams::client::{PASSWORD, authorization};

const PROBLEMS: (&str, &str) = ("Accept", "application/json, application/problem+json");

/// A principal, and the master or gateway that it sends its requests to.
struct Program(&'static str, String);

impl Program {
    async fn send(&self, request: &str, extra: &[(&str, &str)], body: &Value) -> Result<Answer> {
        let password = authorization(self.0);
        let headers = [&[JSON, PROBLEMS, ("Authorization", &password)], extra].concat();
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        wire::send(&self.1, request, &headers, body.as_bytes()).await
    }

    /// Repeats a request until it succeeds, for example after an election.
    async fn insist(&self, request: &str, extra: &[(&str, &str)], body: &Value) -> Value {
        eventually(request, async || {
            let answer = self.send(request, extra, body).await?;
            ensure!(answer.status == 200, answer.text());
            Ok(serde_json::from_slice(&answer.body)?)
        })
        .await
    }

    async fn get(&self, path: &str) -> Value {
        self.insist(&format!("GET {path}"), &[], &Value::Null).await
    }

    async fn until(&self, path: &str, pointer: &str, expected: impl Into<Value>) -> Value {
        let expected = expected.into();
        eventually(
            &format!("{pointer} of {path} to be {expected}"),
            async || {
                let found = self.get(path).await;
                ensure!(found.pointer(pointer) == Some(&expected), "{found}");
                Ok(found)
            },
        )
        .await
    }

    async fn tag(&self, path: &str) -> Result<String> {
        let answer = self.send(&format!("GET {path}"), &[], &Value::Null).await?;
        Ok(answer.header("etag").context("an ETag")?.to_owned())
    }

    /// Returns the code of a request that must fail.
    async fn code(&self, request: &str, extra: &[(&str, &str)], body: &Value) -> Result<Value> {
        let answer = self.send(request, extra, body).await?;
        let media = answer.header("content-type");
        ensure!(
            media == Some("application/problem+json"),
            "{request}: {}",
            answer.text()
        );
        let problem: Value = serde_json::from_slice(&answer.body)?;
        ensure!(problem["status"] == answer.status, "{problem}");
        Ok(problem["code"].clone())
    }

    async fn names(&self, query: &str) -> Vec<String> {
        let jobs = self.get(&format!("/jobs?{query}")).await;
        let jobs = jobs.as_array().into_iter().flatten();
        jobs.filter_map(|job| Some(job["name"].as_str()?.to_owned()))
            .collect()
    }
}

/// Starts a cluster in which `ann` is a member of the team `shop`, and `ben` of `blog`.
async fn start(masters: usize, agents: usize) -> Result<Cluster> {
    let login = |name| json!({"principal": name, "secret": PASSWORD});
    let passwords = json!(["ops", "ann", "ben", "eve"].map(login));
    let acls = json!({
        "role_bindings": [{"role": "admin", "principals": ["ops"]}],
        "view_tasks": [{"principals": {"values": ["eve"]}, "users": {"type": "ANY"}}],
    });
    let flags = [
        &format!("--credentials={passwords}"),
        &format!("--acls={acls}"),
        "--authenticate-http-readonly",
        "--authenticate-http-readwrite",
    ];
    let mut cluster = Cluster::start_with(masters, 0, &flags).await?;
    for _ in 0..agents {
        cluster.start_agent(&[])?;
    }
    let ops = Program("ops", cluster.masters[0].address());
    for (team, member) in [("shop", "ann"), ("blog", "ben")] {
        let key = [("Idempotency-Key", team)];
        ops.insist(
            "POST /teams",
            &key,
            &json!({"name": team, "users": ["nobody"]}),
        )
        .await;
        ops.insist(
            &format!("PUT /teams/{team}/members/{member}"),
            &key,
            &Value::Null,
        )
        .await;
    }
    ops.get("/jobs").await;
    Ok(cluster)
}

fn service(command: &str) -> Value {
    json!({"name": "web", "command": command, "count": 0, "service": {}})
}

#[tokio::test]
async fn exit_codes_and_logs_reach_only_the_team() -> Result<()> {
    let cluster = start(1, 1).await?;
    let [ann, ben, eve] = ["ann", "ben", "eve"].map(|it| Program(it, cluster.masters[0].address()));
    let retried = "echo out; echo err >&2; exit 75";
    let sidecar = json!({"name": "first", "command": "echo prepared", "init": true});
    let jobs = json!([
        {"name": "step", "command": retried, "retries": 1, "backoff": "10ms"},
        {"name": "killed", "command": "echo main; kill -9 $$", "sidecars": [sidecar]},
        {"name": "huge", "command": "true", "cpus": 9999},
    ]);
    ann.insist("POST /jobs", &[], &jobs).await;
    let run = &ann.until("/jobs/step", "/state", "failed").await["runs"][0];
    assert_eq!(
        [&run["exit_code"], &run["attempts"][0]["exit_code"]],
        [75, 75]
    );
    let killed = &ann.until("/jobs/killed", "/state", "failed").await["runs"][0];
    assert_eq!(
        (&killed["signal"], killed.get("exit_code")),
        (&json!(9), None)
    );

    let first = run["attempts"][0]["id"].as_str().context("an attempt")?;
    for (path, task, part) in [
        ("step/logs".to_owned(), &run["id"], "out"),
        ("step/logs?stream=stderr".to_owned(), &run["id"], "err\n"),
        (format!("step/logs?task={first}"), &json!(first), "out"),
        ("killed/logs".to_owned(), &killed["id"], "main\n"),
        (
            "killed/logs?sidecar=first".to_owned(),
            &killed["id"],
            "prepared\n",
        ),
    ] {
        let piece = ann.get(&format!("/jobs/{path}")).await;
        let has_part = piece["text"].as_str().is_some_and(|it| it.contains(part));
        assert!(
            has_part && piece["task"] == *task && piece["complete"] == true,
            "{path}: {piece}"
        );
    }
    let end = &ann.get("/jobs/step/logs").await["next_offset"];
    assert_eq!(
        ann.get(&format!("/jobs/step/logs?offset={end}")).await["text"],
        ""
    );
    assert_eq!(ann.get("/jobs/huge/logs").await["complete"], false);
    // Eve may see the job, but not its sandbox.
    eve.get("/jobs/1").await;
    for (who, path, code) in [
        (&eve, "1/logs", "forbidden"),
        (&ben, "1/logs", "forbidden"),
        (&ben, "step@shop/logs", "forbidden"),
        (&ben, "step/logs", "job_not_found"),
        (&ann, "step/logs?index=1", "not_found"),
        (&ann, "step/logs?task=killed.2.0.1", "not_found"),
        (&ann, "killed/logs?sidecar=other", "not_found"),
    ] {
        let found = who
            .code(&format!("GET /jobs/{path}"), &[], &Value::Null)
            .await?;
        assert_eq!(found, code, "{} reads {path}", who.0);
    }
    Ok(())
}

#[tokio::test]
async fn lists_are_filtered_and_paged_within_a_team() -> Result<()> {
    let cluster = start(1, 0).await?;
    let [ann, ben] = ["ann", "ben"].map(|it| Program(it, cluster.masters[0].address()));
    for (who, name, run) in [
        (&ann, "a", "1"),
        (&ben, "x", "1"),
        (&ann, "b", "2"),
        (&ann, "c", "1"),
    ] {
        let job = json!({"name": name, "command": "true", "labels": {"run": run}});
        who.insist("POST /jobs", &[], &job).await;
    }
    ann.insist("DELETE /jobs/c", &[], &Value::Null).await;
    for (query, names) in [
        ("label=run%3D1", "a"),
        ("label=run=1&all", "a c"),
        ("all=false", "a b"),
        ("state=cancelled,failed", "c"),
        ("name=b&user=nobody", "b"),
        ("all&limit=2", "a b"),
        ("all&limit=2&after=3", "c"),
    ] {
        assert_eq!(ann.names(query).await.join(" "), names, "{query}");
    }
    for query in [
        "lable=run",
        "state=done",
        "limit=0",
        "name=a&name=b",
        "wait=soon",
    ] {
        let code = ann
            .code(&format!("GET /jobs?{query}"), &[], &Value::Null)
            .await?;
        assert_eq!(code, "invalid_request", "{query}");
    }
    // The changes of one team do not wake the other.
    let tag = ben.tag("/jobs").await?;
    let known = [("If-None-Match", tag.as_str())];
    let waiting = ben.send("GET /jobs?wait=1", &known, &Value::Null);
    let (answer, _) = tokio::join!(waiting, ann.insist("DELETE /jobs/a", &[], &Value::Null));
    assert_eq!(answer?.status, 304);
    Ok(())
}

#[tokio::test]
async fn errors_are_json_only_for_clients_that_ask() -> Result<()> {
    let mut cluster = start(1, 0).await?;
    let gateway = cluster.start_gateway(&["--hold=500ms"]).await?;
    let [ann, stranger] = ["ann", "nobody"].map(|it| Program(it, gateway.address()));
    let key = [("Idempotency-Key", "k")];
    ann.insist("POST /jobs", &key, &service("one")).await;
    for (who, request, body, code) in [
        (&stranger, "GET /jobs", Value::Null, "unauthenticated"),
        (&ann, "GET /no-such-route", Value::Null, "not_found"),
        (&ann, "PUT /jobs", Value::Null, "method_not_allowed"),
        (
            &ann,
            "GET /secrets?team=none",
            Value::Null,
            "team_not_found",
        ),
        (&ann, "POST /job-plan", json!({"name": "a"}), "invalid_job"),
        (&ann, "POST /jobs", service("two"), "idempotency_key_reused"),
        (
            &ann,
            "DELETE /jobs/web?dry_run",
            Value::Null,
            "invalid_request",
        ),
    ] {
        assert_eq!(who.code(request, &key, &body).await?, code, "{request}");
    }
    let password = authorization("ann");
    let released = [("Accept", "application/json"), ("Authorization", &password)];
    let answer = wire::get_with(&ann.1, "/jobs/none", &released).await?;
    assert!(
        answer.text().starts_with("there is no job"),
        "{}",
        answer.text()
    );
    cluster.kill_leader().await;
    assert_eq!(ann.code("GET /jobs", &[], &Value::Null).await?, "no_leader");
    Ok(())
}

#[tokio::test]
async fn conditional_changes_and_waits_survive_a_leader_kill() -> Result<()> {
    let mut cluster = start(3, 0).await?;
    let (gateway, follower) = (
        cluster.start_gateway(&["--hold=3s"]).await?,
        cluster.follower().await,
    );
    let ann = Program("ann", gateway.address());
    let direct = Program("ann", cluster.masters[follower].address());
    let create = [("If-None-Match", "*"), ("Idempotency-Key", "create")];
    ann.insist("POST /jobs", &create, &service("one")).await;
    assert_eq!(
        ann.code("POST /jobs", &create[..1], &service("one"))
            .await?,
        "precondition_failed"
    );
    let stale = ann.tag("/jobs/web").await?;
    let update = |key| [("If-Match", stale.as_str()), ("Idempotency-Key", key)];
    let first = ann
        .insist("POST /jobs", &update("\"two\""), &service("two"))
        .await;
    assert_eq!(
        first["revisions"][0],
        ann.get("/jobs/web").await["revision"]
    );

    let (of_job, of_list) = (ann.tag("/jobs/web").await?, ann.tag("/jobs").await?);
    let known = [&of_job, &of_list].map(|tag| [("If-None-Match", tag.as_str())]);
    let waits = async {
        tokio::join!(
            ann.send("GET /jobs/web?wait=60", &known[0], &Value::Null),
            direct.send("GET /jobs?wait=60", &known[1], &Value::Null),
        )
    };
    tokio::pin!(waits);
    // The requests are held for longer than the gateway holds a request without a leader.
    ensure!(
        tokio::time::timeout(Duration::from_millis(3100), &mut waits)
            .await
            .is_err(),
        "returned without a change"
    );
    cluster.kill_leader_but(Some(follower)).await;
    let (job, list) = waits.await;
    let (job, list) = (job?, list?);
    assert!(
        [job.status, list.status]
            .iter()
            .all(|it| [200, 304].contains(it)),
        "{job:?} {list:?}"
    );

    assert_eq!(
        direct
            .insist("POST /jobs", &update("two"), &service("two"))
            .await,
        first
    );
    ann.until("/jobs/web", "/revision", first["revisions"][0].clone())
        .await;
    for (request, body) in [
        ("POST /jobs", service("three")),
        ("POST /jobs/web/scale", json!({"count": 1})),
        ("DELETE /jobs/web", Value::Null),
    ] {
        assert_eq!(
            ann.code(request, &update("late"), &body).await?,
            "precondition_failed",
            "{request}"
        );
    }
    let current = ann.tag("/jobs/web").await?;
    let (known, condition) = (
        [("If-None-Match", current.as_str())],
        [("If-Match", current.as_str())],
    );
    let waiting = ann.send("GET /jobs/web?wait=60", &known, &Value::Null);
    let (changed, _) = tokio::join!(
        waiting,
        direct.insist("DELETE /jobs/web", &condition, &Value::Null)
    );
    assert_eq!(changed?.status, 200);
    Ok(())
}

#[tokio::test]
async fn cli_checks_revisions_and_reports_finished_jobs() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let masters = format!("--masters={}", cluster.addresses());
    let job = async |line: &str| {
        let words = ["job"]
            .into_iter()
            .chain(line.split(' '))
            .chain([masters.as_str()]);
        command::run(&words.collect::<Vec<_>>()).await
    };
    let submit = "submit --name web --service --command true";
    assert!(job(submit).await?.success);
    let status: Value = serde_json::from_str(&job("status web -o json").await?.stdout)?;
    let revision = status["revision"].as_str().context("a revision")?;
    assert!(job("status web").await?.stdout.contains(revision));
    assert!(
        job(&format!("scale web 2 --if-revision {revision}"))
            .await?
            .success
    );
    for line in [submit, "restart web", "cancel web"] {
        let ended = job(&format!("{line} --if-revision {revision}")).await?;
        assert!(
            !ended.success && ended.stderr.contains("expected revision"),
            "{line}: {}",
            ended.stderr
        );
    }
    assert_eq!(job("cancel web").await?.stdout, "cancelled: 1\n");
    let again = job("cancel web").await?;
    assert_eq!(
        (again.success, again.stdout.as_str()),
        (true, "job 1 has already finished (cancelled)\n")
    );
    Ok(())
}
