//! The example of the Rust SDK, and the types that a program needs to call its methods.

use std::fs;
use std::process::Command;

use anyhow::Result;
use caprock_client::http::{HeaderValue, Method};
use caprock_client::proto::mesos::v1::master::call;
use caprock_client::{Bytes, tls};
use caprock_tests::{Cluster, eventually};

use crate::program::Program;

#[tokio::test]
async fn example_scheduler_runs_its_task_once_across_a_failover() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let directory = cluster.dir.path().to_owned();
    let user = String::from_utf8(Command::new("id").arg("-un").output()?.stdout)?;
    let script = format!(
        "cd {}; echo started >> starts; until [ -e stop ]; do sleep 0.1; done",
        directory.display()
    );
    let mut command = Command::new(env!("CARGO_BIN_EXE_caprock-example-scheduler"));
    command.args([&cluster.addresses(), user.trim(), &script]);
    let mut example = Program::start(&mut command, directory.join("example.log"))?;
    eventually("a running task", async || {
        let output = example.output();
        output.contains("TASK_RUNNING").then_some(()).ok_or(output)
    })
    .await;
    cluster.kill_leader().await;
    fs::write(directory.join("stop"), "")?;
    let output = example.finished().await?;
    assert!(output.contains("TASK_FINISHED"), "{output}");
    assert_eq!(fs::read_to_string(directory.join("starts"))?, "started\n");
    let frameworks = cluster.operator().get(call::Type::GetFrameworks).await?;
    let frameworks = frameworks.get_frameworks.unwrap_or_default();
    assert_eq!(frameworks.completed_frameworks.len(), 1, "{frameworks:?}");
    Ok(())
}

#[tokio::test]
async fn arguments_need_no_other_crate_than_the_sdk() -> Result<()> {
    tls::Tls::new(tls::Mode::Allow)?.replace_files(tls::Files::default().read()?)?;
    let cluster = Cluster::start(1, 0).await?;
    let operator = cluster.operator();
    let job = Bytes::from(r#"[{"name": "exported", "user": "nobody", "command": "true"}]"#);
    let submitted = operator.send_bytes(Method::POST, "/jobs", "application/json", job);
    submitted.await?;
    let old = HeaderValue::from_static("\"old\"");
    let (jobs, _) = operator.get_tagged("/jobs", Some(old)).await?;
    assert!(str::from_utf8(&jobs)?.contains("exported"));
    Ok(())
}
