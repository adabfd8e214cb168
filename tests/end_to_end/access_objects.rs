//! Access decisions that depend on more than the route: origins and owners.

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::process::binary;
use caprock_tests::wire::JSON;
use caprock_tests::{Cluster, Framework, Process, eventually, wire};
use serde_json::{Value, json};

const CREDENTIALS: &str =
    r#"--credentials=[{"principal":"alice","secret":"a"},{"principal":"bob","secret":"b"}]"#;
const ALICE: (&str, &str) = ("Authorization", "Basic YWxpY2U6YQ==");
const BOB: (&str, &str) = ("Authorization", "Basic Ym9iOmI=");

const READ: &[u8] = br#"{"type":"GET_STATE"}"#;
const CHANGE: &[u8] =
    br#"{"type":"SET_LOGGING_LEVEL","set_logging_level":{"level":0,"duration":{"nanoseconds":0}}}"#;

#[tokio::test]
async fn only_trusted_web_pages_can_change_anything() -> Result<()> {
    let trusted = "https://ui.example.com";
    for (origins, foreign_read) in [(trusted.to_owned(), 403), (format!("{trusted},*"), 200)] {
        let cors = format!("--cors-allow-origin={origins}");
        let flags = [cors.as_str()];
        let mut cluster = Cluster::start_with(2, 0, &flags).await?;
        cluster.start_agent(&[&cors])?;
        cluster.wait_for_agents(1).await;
        let gateway = cluster.start_gateway(&[&cors]).await?;
        let processes = cluster.masters.iter().chain(&cluster.agents);
        for address in processes.chain([&gateway]).map(Process::address) {
            let post = async |origin: &str, path: &str, body: &[u8]| {
                let headers = [JSON, ("Origin", origin)];
                anyhow::Ok(wire::post(&address, path, &headers, body).await?.status)
            };
            let (own, foreign) = (format!("http://{address}"), "http://other.example");
            assert_eq!(post(&own, "/api/v1", CHANGE).await?, 200, "{address}");
            assert_eq!(post(trusted, "/api/v1", CHANGE).await?, 200, "{address}");
            assert_eq!(post(foreign, "/api/v1", CHANGE).await?, 403, "{address}");
            assert_eq!(post(foreign, "/logging/toggle", b"").await?, 403);
            assert_eq!(post(foreign, "/api/v1", READ).await?, foreign_read);
            for (headers, status) in [(&[("Sec-Fetch-Site", "cross-site")][..], 403), (&[], 200)] {
                let script = wire::get_with(&address, "/state?jsonp=f", headers).await?;
                assert_eq!(script.status, status, "{address}");
                let policy = script.header("cross-origin-resource-policy");
                assert_eq!(policy, Some("same-origin"), "{address}");
            }
        }
        let job = br#"{"name":"j","user":"nobody","command":"true","cpus":1000}"#;
        let form = ("Content-Type", "application/x-www-form-urlencoded");
        for (headers, status) in [
            (&[form, ("Sec-Fetch-Site", "cross-site")][..], 403),
            (&[form, ("Origin", "null")], 403),
            (&[form], 200),
        ] {
            let answer = wire::post(&gateway.address(), "/jobs", headers, job).await?;
            assert_eq!(answer.status, status, "{headers:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn submitter_cannot_replace_the_job_of_another_user() -> Result<()> {
    let acls = json!({"role_bindings": [{"role": "submitter", "principals": ["alice", "bob"]}]});
    let acls = format!("--acls={acls}");
    let flags = [CREDENTIALS, "--authenticate-http-readwrite", &acls];
    let cluster = Cluster::start_with(1, 0, &flags).await?;
    let address = cluster.addresses();
    for (name, kind, value) in [
        ("web", "service", json!({})),
        ("backup", "schedule", json!("@daily")),
    ] {
        let submit = async |who: (&str, &str), user: &str| {
            let job = json!({"name": name, "user": user, "command": "true", kind: value});
            wire::post(&address, "/jobs", &[who], job.to_string().as_bytes()).await
        };
        let first = eventually("the first submission", async || {
            let answer = submit(ALICE, "alice").await?;
            ensure!(answer.status == 200, answer.text());
            Ok(answer.text())
        })
        .await;
        let replaced = submit(BOB, "bob").await?;
        assert_eq!(replaced.status, 403, "{}", replaced.text());
        let shown = wire::get_with(&address, &format!("/jobs/{name}"), &[ALICE]).await?;
        let shown: Value = serde_json::from_slice(&shown.body)?;
        assert_eq!(shown["user"], "alice");
        let first: Value = serde_json::from_str(&first)?;
        let again: Value = serde_json::from_slice(&submit(ALICE, "alice").await?.body)?;
        for field in ["ids", "revisions"] {
            assert_eq!(again[field], first[field]);
        }
    }
    Ok(())
}

#[tokio::test]
async fn explanations_omit_hidden_tasks_and_frameworks() -> Result<()> {
    let only_alice = json!([
        {"principals": {"values": ["alice"]}, "users": {"type": "ANY"}},
        {"principals": {"type": "ANY"}, "users": {"type": "NONE"}},
    ]);
    let acls = json!({"view_tasks": only_alice, "view_frameworks": only_alice});
    let acls = format!("--acls={acls}");
    let flags = [CREDENTIALS, "--authenticate-http-readonly", &acls];
    let mut cluster = Cluster::start_with(1, 0, &flags).await?;
    cluster.start_agent(&[])?;
    let mut framework = Framework::subscribe(cluster.target(), "hidden").await?;
    framework.launch("t1", "sleep 1000").await?;
    framework.wait_for("t1", TaskState::TaskRunning).await?;
    let (address, id) = (cluster.addresses(), framework.id().to_string());
    let task = wire::get_with(&address, "/explain?task=t1", &[ALICE]).await?;
    let task: Value = serde_json::from_slice(&task.body)?;
    let role = format!("role={}", task["role"].as_str().context("a role")?);
    for (who, sees) in [(ALICE, true), (BOB, false)] {
        for query in ["task=t1", "framework=hidden", role.as_str()] {
            let answer = wire::get_with(&address, &format!("/explain?{query}"), &[who]).await?;
            let text = answer.text();
            assert_eq!(text.contains(&id), sees, "{query}: {text}");
        }
        let task = wire::get_with(&address, "/explain?task=t1", &[who]).await?;
        assert_eq!(task.status, if sees { 200 } else { 404 });
    }
    Ok(())
}

#[tokio::test]
async fn executor_token_is_rejected_on_other_routes() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    let key = cluster.dir.path().join("key");
    std::fs::write(&key, "secret")?;
    cluster.start_agent(&[
        "--authenticate-http-readonly",
        "--authenticate-http-executors",
        &format!("--jwt-secret-key={}", key.display()),
        &CREDENTIALS.replace("--credentials", "--http-credentials"),
    ])?;
    cluster.wait_for_agents(1).await;
    // The token has the claims fid=f, eid=e and cid=c, and is signed with the key above.
    let token = "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.\
                 eyJjaWQiOiJjIiwiZWlkIjoiZSIsImZpZCI6ImYifQ.\
                 0CAWCOKdGOeTecjYxPGJ7wLp8OMagMEZ7a1-wslFvME";
    let address = cluster.agents[0].address();
    for path in ["/state", "/files/debug", "/containers"] {
        for (who, status) in [(ALICE, 200), (("Authorization", token), 403)] {
            let answer = wire::get_with(&address, path, &[who]).await?;
            assert_eq!(answer.status, status, "{path}");
        }
    }
    Ok(())
}

#[test]
fn job_runs_as_the_submitter_without_user_variables() -> Result<()> {
    use std::os::unix::process::CommandExt;

    // If the command ran as root, the test could not distinguish the submitting user from a
    // fallback to root, so it runs as another user. That user may have no access to the build
    // directory, so the binary is started through an open file descriptor.
    let file = std::fs::File::open(binary())?;
    let mut command = std::process::Command::new("/proc/self/fd/0");
    command.stdin(file).env_clear().current_dir("/");
    if rustix::process::geteuid().is_root() {
        command.uid(65534);
    }
    let output = command.args(["job", "submit", "--command=id", "--dry-run"]);
    let output = output.output()?;
    ensure!(output.status.success(), "{output:?}");
    let jobs: Value = serde_json::from_slice(&output.stdout)?;
    assert_ne!(jobs[0]["user"].as_str().context("a user")?, "root");
    Ok(())
}
