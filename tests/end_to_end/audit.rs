//! Tests that the audit log survives a failover and that secrets are never exposed.

use std::process::Command;

use anyhow::{Context, Result};
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo, TaskState};
use caprock_tests::framework::command_task;
use caprock_tests::process::binary;
use caprock_tests::wire::JSON;
use caprock_tests::{Cluster, Framework, eventually, wire};
use serde_json::{Value, json};

use crate::command::output;
use crate::program::Program;

#[tokio::test]
async fn audit_log_keeps_principal_and_source_after_a_failover() -> Result<()> {
    let credentials = r#"--credentials={"credentials":[{"principal":"alice","secret":"a"}]}"#;
    let flags = [credentials, "--authenticate-http-readwrite"];
    let mut cluster = Cluster::start_with(3, 0, &flags).await?;
    let masters = format!("--masters={}", cluster.addresses());
    let audit = ["audit", &masters, "--timeout=60secs"];
    let following = Program::start(
        Command::new(binary())
            .args(audit)
            .args(["-f", "--what=weight"]),
        cluster.dir.path().join("audit.log"),
    )?;
    let follower = cluster.follower().await;
    let address = cluster.masters[follower].address();
    let alice = [
        JSON,
        ("Authorization", "Basic YWxpY2U6YQ=="),
        ("Caprock-Client", "forged"),
    ];
    let weigh = async |weight: u32| {
        let weights = json!({"weight_infos": [{"role": "r", "weight": weight}]});
        let call = json!({"type": "UPDATE_WEIGHTS", "update_weights": weights});
        wire::post(&address, "/api/v1", &alice, call.to_string().as_bytes()).await
    };
    assert_eq!(weigh(2).await?.status, 200);
    let job = wire::post(
        &address,
        "/jobs",
        &alice,
        br#"{"name":"j","command":"true","user":"root"}"#,
    )
    .await?;
    assert_eq!(job.status, 200, "{}", job.text());
    let killed = cluster.kill_leader().await;
    cluster.leader().await;
    // After an unplanned election, the killed leader may be the member at `address`.
    cluster.masters[killed].start_again()?;
    cluster.wait_until_caught_up(killed).await;
    assert_eq!(weigh(3).await?.status, 200);

    let listed = output(&[&audit[..], &["--since=1h", "--who=alice", "-ojson"]].concat()).await?;
    let records: Vec<Value> = serde_json::from_str(&listed)?;
    let changes: Vec<_> = records.iter().map(|it| &it["change"]).collect();
    assert_eq!(changes, ["role r: 2", "submitted 1", "role r: 3"]);
    for record in &records {
        assert_eq!(record["through"], format!("member-{}", follower + 1));
        assert!(
            record["from"]
                .as_str()
                .context("from")?
                .starts_with("127.0.0.1:")
        );
    }
    eventually("each weight once", async || {
        let text = following.output();
        let weights: Vec<_> = text
            .lines()
            .filter_map(|it| Some(it.split_once("role r: ")?.1))
            .collect();
        (weights == ["2", "3"]).then_some(()).ok_or(text.clone())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn audit_log_and_process_log_are_protected_by_acls() -> Result<()> {
    let none = |list: &str, object: &str, value: Value| {
        let rule = json!({"principals": {"type": "NONE"}, object: value});
        json!({list: [rule]})
    };
    let only = |name: &str| json!({"values": [name]});
    for (acls, statuses) in [
        (none("get_endpoints", "paths", only("/audit")), [403, 200]),
        (none("view_roles", "roles", only("r")), [403, 200]),
        (none("view_frameworks", "users", only("u")), [403, 200]),
        (none("view_tasks", "users", only("u")), [403, 200]),
        (
            none("access_mesos_logs", "logs", json!({"type": "ANY"})),
            [200, 403],
        ),
    ] {
        let cluster = Cluster::start_with(1, 0, &[&format!("--acls={acls}")]).await?;
        let address = cluster.addresses();
        let trail = wire::get(&address, "/audit").await?;
        let call = br#"{"type":"READ_LOG","read_log":{}}"#;
        let log = wire::post(&address, "/api/v1", &[JSON], call).await?;
        assert_eq!([trail.status, log.status], statuses, "{acls}");
    }
    Ok(())
}

#[tokio::test]
async fn secrets_appear_in_no_response_or_log() -> Result<()> {
    let (secret, encoded) = ("swordfish", "c3dvcmRmaXNo");
    let credentials = format!(
        "--credentials={}",
        json!({"credentials": [{"principal": "alice", "secret": secret}]})
    );
    let cluster = Cluster::start_with(1, 1, &[&credentials]).await?;
    let value = json!({"type": "VALUE", "value": {"data": encoded}});
    let variable = json!({"name": "S", "type": "SECRET", "secret": value});
    let volume =
        json!({"container_path": "s", "mode": "RW", "source": {"type": "SECRET", "secret": value}});
    let script = r#"test ${#S} = 9 && test "$(cat s)" = "$S" && sleep 1000"#;
    let command = CommandInfo::from_json_value(
        &json!({"value": script, "environment": {"variables": [variable]}}),
    )?;
    let container = ContainerInfo::from_json_value(&json!({"type": "MESOS", "volumes": [volume]}))?;
    let mut framework = Framework::subscribe(cluster.target(), "secretive").await?;
    for id in ["with-executor", "plain"] {
        framework
            .launch_made(|offer| {
                let mut task = command_task(id, "", offer);
                (task.command, task.container) = (Some(command.clone()), Some(container.clone()));
                if id == "with-executor" {
                    let executor = task.executor.insert(Default::default());
                    executor.executor_id.value = id.to_owned();
                    (executor.command, executor.container) =
                        (task.command.take(), task.container.take());
                }
                task
            })
            .await?;
    }
    framework.wait_for("plain", TaskState::TaskRunning).await?;
    let mut leaks = Vec::new();
    let of_master = ["/state", "/flags", "/audit", "/tasks", "/frameworks"];
    let of_agent = ["/state", "/flags", "/containers"];
    for (process, paths) in [
        (&cluster.masters[0], &of_master[..]),
        (&cluster.agents[0], &of_agent),
    ] {
        let address = process.address();
        let state = wire::post(&address, "/api/v1", &[JSON], br#"{"type":"GET_STATE"}"#).await?;
        assert_eq!(state.status, 200, "{}", state.text());
        assert!(state.text().contains("with-executor"));
        let mut texts = vec![("log", process.log()), ("GET_STATE", state.text())];
        for path in paths {
            let answer = wire::get(&address, path).await?;
            assert_eq!(answer.status, 200, "{path} of {}", process.name);
            texts.push((path, answer.text()));
        }
        texts.retain(|(_, text)| text.contains(secret) || text.contains(encoded));
        leaks.extend(
            texts
                .iter()
                .map(|(what, _)| format!("{what} of {}", process.name)),
        );
    }
    assert_eq!(leaks, [""; 0]);
    Ok(())
}

#[tokio::test]
async fn misspelled_or_repeated_filter_is_rejected() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    for (path, status) in [
        ("/audit?what=job&team=default&team=default", 200),
        ("/audit?waht=job", 400),
        ("/audit?what=job&what=secret", 400),
        ("/allocation?limt=1", 400),
        ("/explain?role=a&agnet=b", 400),
    ] {
        let answer = wire::get(&cluster.addresses(), path).await?;
        assert_eq!(answer.status, status, "{path}: {}", answer.text());
    }
    Ok(())
}
