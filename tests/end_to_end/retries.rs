//! Tests that a request means one thing and takes effect once, however often it is sent.

use anyhow::{Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::{Cluster, Framework, eventually, wire};
use serde_json::{Value, json};

const CREDENTIALS: &str = r#"--credentials={"credentials": [
    {"principal": "alice", "secret": "a"}, {"principal": "bob", "secret": "b"}]}"#;
const ALICE: &str = "Basic YWxpY2U6YQ==";
const BOB: &str = "Basic Ym9iOmI=";

/// Sends a request to a running master until it is answered, and returns the status and the body.
async fn send(
    cluster: &Cluster,
    (who, key): (&str, &str),
    request: &str,
    body: &Value,
) -> (u16, String) {
    let headers = [
        ("Authorization", who),
        ("Caprock-Idempotency-Key", key),
        wire::JSON,
    ];
    let body = body.to_string();
    eventually(request, async || {
        let address = cluster.masters[cluster.leader().await].address();
        let answer = wire::send(&address, request, &headers, body.as_bytes()).await?;
        let text = answer.text();
        ensure!(answer.status != 503, text);
        Ok((answer.status, text))
    })
    .await
}

fn is_reuse((status, text): &(u16, String)) -> bool {
    *status == 409 && text.contains("already used for a different request")
}

fn service(command: &str) -> Value {
    json!({"name": "web", "user": "root", "command": command, "service": {}})
}

#[tokio::test]
async fn a_retry_gets_the_first_response_after_other_changes_and_an_election() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    let requests = [
        ("k1", "POST /jobs", service("one")),
        ("k2", "POST /jobs", service("two")),
        ("k3", "POST /jobs/web/scale", json!({"count": 1})),
        ("k4", "POST /jobs/web/scale", json!({"count": 3})),
        ("k5", "PUT /job-queue", json!({"order": "sjf"})),
        ("k6", "PUT /job-queue", json!({"order": "fcfs"})),
        ("k7", "PUT /secrets/db", json!("one")),
        ("k8", "DELETE /secrets/db", json!({})),
        ("k9", "PUT /secrets/db", json!("two")),
        ("ka", "PUT /secrets/db", json!("three")),
    ];
    let mut responses = Vec::new();
    for (key, request, body) in &requests {
        let response = send(&cluster, (ALICE, key), request, body).await;
        assert_eq!(response.0, 200, "{request}: {}", response.1);
        responses.push(response);
    }
    cluster.kill_leader().await;
    for ((key, request, body), first) in requests.iter().zip(&responses).rev() {
        assert_eq!(send(&cluster, (ALICE, key), request, body).await, *first);
        let other = send(&cluster, (ALICE, key), request, &json!({"count": 7})).await;
        assert!(is_reuse(&other), "{request}: {other:?}");
    }
    let read = async |request| {
        let (_, text) = send(&cluster, (ALICE, "read"), request, &Value::Null).await;
        serde_json::from_str::<Value>(&text)
    };
    let spec = &read("GET /jobs/web").await?["spec"];
    assert_eq!(
        (&spec["command"], &spec["count"]),
        (&json!("two"), &json!(3))
    );
    assert_eq!(read("GET /secrets").await?[0]["version"], 2);
    Ok(())
}

#[tokio::test]
async fn a_key_belongs_to_one_principal_and_one_request() -> Result<()> {
    let flags = [
        CREDENTIALS,
        "--authenticate-http-frameworks",
        "--authenticate-http-readwrite",
    ];
    let cluster = Cluster::start_with(1, 0, &flags).await?;
    let job = json!({"name": "a", "user": "root", "command": "true"});
    for (who, id) in [(ALICE, 1), (BOB, 2), (ALICE, 1)] {
        let (_, ids) = send(&cluster, (who, "k"), "POST /jobs", &job).await;
        assert_eq!(ids, json!({"ids": [id]}).to_string());
        let (_, secret) = send(&cluster, (who, "k"), "PUT /secrets/db", &json!("x")).await;
        assert!(secret.contains(&format!(r#""version":{id}"#)), "{secret}");
    }
    let weigh = async |weight: u32| {
        let weights = json!({"weight_infos": [{"role": "r", "weight": weight}]});
        let call = json!({"type": "UPDATE_WEIGHTS", "update_weights": weights});
        send(&cluster, (ALICE, "k"), "POST /api/v1", &call).await
    };
    assert_eq!([weigh(2).await.0, weigh(2).await.0], [200, 200]);
    assert!(is_reuse(&weigh(3).await));
    Ok(())
}

#[tokio::test]
async fn a_retried_kill_is_accepted_after_the_task_has_ended() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "killed").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    let kill = json!({"framework_id": framework.id().value, "task_id": "t"});
    let status = async |key| {
        send(&cluster, (ALICE, key), "POST /kill-task", &kill)
            .await
            .0
    };
    assert_eq!(status("first").await, 202);
    framework.wait_for("t", TaskState::TaskKilled).await?;
    assert_eq!([status("first").await, status("second").await], [202, 409]);
    Ok(())
}

#[tokio::test]
async fn only_the_payload_of_the_authorized_type_is_executed() -> Result<()> {
    let acls =
        json!({"drain_agents": [{"principals": {"type": "ANY"}, "agents": {"type": "NONE"}}]});
    let cluster = Cluster::start_with(1, 1, &[&format!("--acls={acls}")]).await?;
    let operate =
        async |key, call: Value| send(&cluster, (ALICE, key), "POST /api/v1", &call).await;
    let agent = async || {
        let (_, text) = operate("read", json!({"type": "GET_AGENTS"})).await;
        serde_json::from_str::<Value>(&text).map(|all| all["get_agents"]["agents"][0].clone())
    };
    let payload = json!({"agent_id": agent().await?["agent_info"]["id"]});
    for (kind, status) in [("DRAIN_AGENT", 403), ("DEACTIVATE_AGENT", 200)] {
        let call = json!({"type": kind, "drain_agent": payload, "deactivate_agent": payload});
        assert_eq!(operate(kind, call).await.0, status);
    }
    let agent = agent().await?;
    assert!(
        agent["deactivated"] == true && agent["drain_info"].is_null(),
        "{agent}"
    );
    Ok(())
}
