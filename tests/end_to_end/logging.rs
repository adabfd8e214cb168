//! The log formats of masters, agents and gateways.

use anyhow::{Context, Result, ensure};
use caprock_proto::MediaType;
use caprock_tests::framework::info;
use caprock_tests::wire::{self, WireScheduler};
use caprock_tests::{Cluster, eventually};
use serde_json::Value;

#[tokio::test]
async fn every_line_of_the_json_log_is_an_event() -> Result<()> {
    let flags = ["--log-format=json"];
    let mut cluster = Cluster::start_with(1, 0, &flags).await?;
    cluster.start_agent(&flags)?;
    let mut gateway = cluster.start_gateway(&flags).await?;
    cluster.wait_for_agents(1).await;
    for process in [
        &mut gateway,
        &mut cluster.agents[0],
        &mut cluster.masters[0],
    ] {
        process.stop().await;
        let log = process.log();
        assert!(!log.is_empty(), "{} logged nothing", process.name);
        for line in log.lines() {
            let event: Value = serde_json::from_str(line).with_context(|| line.to_owned())?;
            for field in ["timestamp", "level", "message"] {
                assert!(event[field].is_string(), "no {field} in {line}");
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn name_of_a_framework_cannot_forge_a_log_line() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let address = cluster.addresses();
    let info = info("etl\nFORGED\rFORGED\u{2028}FORGED");
    let _scheduler = WireScheduler::subscribe(&address, MediaType::Json, info).await?;
    eventually("the escaped name in both logs", async || {
        let served = wire::get(&address, "/log").await?.text();
        for log in [cluster.masters[0].log(), served] {
            ensure!(log.contains("FORGED"), "the name was not logged");
            let mut lines = log.split(['\n', '\r', '\u{2028}']);
            ensure!(!lines.any(|line| line.starts_with("FORGED")), "{log}");
        }
        Ok(())
    })
    .await;
    Ok(())
}
