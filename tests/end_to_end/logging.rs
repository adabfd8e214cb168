//! The log formats of masters, agents and gateways.

use anyhow::{Context, Result};
use caprock_tests::Cluster;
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
