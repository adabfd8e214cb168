//! Reports a firewall that blocks the published ports of running containers. Their health checks
//! do not pass it, so nothing else would notice.

use std::time::Duration;

use caprock_agent_core::Input;
use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_networks::{LastTest, Networks};

use crate::inbox::Inbox;

const INTERVAL: Duration = Duration::from_secs(10);

/// Never returns.
pub(super) async fn watch(networks: Networks, inbox: Inbox) {
    let mut last = LastTest::default();
    let mut has_failed = false;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let result = networks.test_published_ports(&mut last).await;
        if let Err(error) = &result
            && !has_failed
        {
            tracing::warn!(%error, "cannot test whether the firewall blocks published ports");
        }
        has_failed = result.is_err();
        let finding = match result {
            Ok(Some(found)) => Finding::Bad(format!("{}; {}", found.cause, found.remedy)),
            Ok(None) | Err(_) => Finding::Good,
        };
        let reading = Reading {
            kind: Kind::PortsBlocked,
            subject: String::new(),
            finding,
        };
        inbox.input(Input::Measured(vec![reading])).await;
    }
}
