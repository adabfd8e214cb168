//! Each limit on requests accepts its maximum and rejects one more, and no nesting stops a master.

use anyhow::Result;
use caprock_tests::{Cluster, wire};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const JSON: [(&str, &str); 1] = [("Content-Type", "application/json")];

async fn status_of(address: &str, path: &str, body: &str) -> Result<u16> {
    Ok(wire::post(address, path, &JSON, body.as_bytes())
        .await?
        .status)
}

/// Returns a valid call whose JSON is nested `depth` levels deep.
fn nested_call(depth: usize) -> String {
    let (open, close) = ("[".repeat(depth - 1), "]".repeat(depth - 1));
    format!(r#"{{"type":"GET_HEALTH","unknown":{open}{close}}}"#)
}

#[tokio::test]
async fn request_limits_apply_one_above_the_maximum() -> Result<()> {
    let flags = ["--max-request-body=8KB", "--max-request-header=2KB"];
    let cluster = Cluster::start_with(1, 0, &flags).await?;
    let address = cluster.addresses();
    for (bytes, expected) in [(8_192, 200), (8_193, 413)] {
        let body = format!("{:bytes$}", nested_call(2));
        assert_eq!(
            status_of(&address, "/api/v1", &body).await?,
            expected,
            "{bytes} bytes"
        );
    }
    for (depth, expected) in [(127, 200), (128, 400)] {
        let body = nested_call(depth);
        assert_eq!(
            status_of(&address, "/api/v1", &body).await?,
            expected,
            "depth {depth}"
        );
    }
    for (bytes, expected) in [(2_048, "200"), (2_049, "431")] {
        let start = "GET /health HTTP/1.1\r\nHost: x\r\nX: ";
        let request = format!("{start:x<0$}\r\n\r\n", bytes - 4);
        let mut connection = TcpStream::connect(&address).await?;
        connection.write_all(request.as_bytes()).await?;
        let mut status_line = [0; 12];
        connection.read_exact(&mut status_line).await?;
        assert_eq!(
            &status_line[9..],
            expected.as_bytes(),
            "{bytes} bytes of headers"
        );
    }
    Ok(())
}

#[tokio::test]
async fn deep_input_is_rejected_and_the_master_keeps_running() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let address = cluster.addresses();
    for (levels, expected) in [(64, 200), (65, 400), (200_000, 400)] {
        let role = vec!["r"; levels].join("/");
        let weights = json!({"weight_infos": [{"role": role, "weight": 2}]});
        let quota = json!({"quota_configs": [{"role": role, "limits": {"cpus": {"value": 1}}}]});
        let call = json!({"type": "UPDATE_WEIGHTS", "update_weights": weights}).to_string();
        assert_eq!(
            status_of(&address, "/api/v1", &call).await?,
            expected,
            "{levels} levels"
        );
        if expected == 400 {
            let call = json!({"type": "UPDATE_QUOTA", "update_quota": quota}).to_string();
            assert_eq!(status_of(&address, "/api/v1", &call).await?, 400);
            let info = json!({"framework_info": {"user": "u", "name": "n", "role": role}});
            let call = json!({"type": "SUBSCRIBE", "subscribe": info}).to_string();
            let answer = wire::post(&address, "/api/v1/scheduler", &JSON, call.as_bytes()).await?;
            assert!(
                answer.text().contains("the maximum is"),
                "{}",
                answer.status
            );
        }
    }
    let deep = nested_call(200_000);
    for path in [
        "/api/v1",
        "/api/v1/scheduler",
        "/jobs",
        "/quota",
        "/maintenance/schedule",
    ] {
        assert_eq!(status_of(&address, path, &deep).await?, 400, "{path}");
    }
    // Form fields carry JSON too, and are not covered by `--max-json-depth`.
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    let body = format!("slaveId=a&resources={}", "[".repeat(200_000));
    assert_eq!(
        wire::post(&address, "/reserve", &form, body.as_bytes())
            .await?
            .status,
        400
    );
    let roles = wire::get(&address, "/roles").await?;
    assert!(roles.text().contains(&["r"; 64].join("/")));
    Ok(())
}
