//! Compares the replicated state of the masters.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use caprock_client::{Admin, Masters};
use caprock_findings::{Finding, checks};
use futures::future::try_join_all;

const PROMISE: &str = "all members hold the same registry";
/// A digest reads the whole state, so a busy cluster is not asked for long.
const ATTEMPTS: usize = 5;
const PAUSE: Duration = Duration::from_millis(300);

pub async fn compare_members(masters: &Masters, voters: &BTreeMap<u64, String>) -> Finding {
    match differences(&Admin::new(masters.clone()), voters).await {
        Ok(violations) => Finding::new(PROMISE, voters.len() as u64, violations),
        Err(error) => Finding::new(PROMISE, 0, Vec::new()).unchecked_because(&error.to_string()),
    }
}

async fn differences(admin: &Admin, voters: &BTreeMap<u64, String>) -> Result<Vec<String>> {
    for _ in 0..ATTEMPTS {
        let states = voters.iter().map(async |(id, address)| {
            let state = admin.digest(address).await?;
            let digest = String::from_iter(state.digest.iter().map(|it| format!("{it:02x}")));
            anyhow::Ok((format!("member {id}"), state.applied_index, digest))
        });
        let states = try_join_all(states).await?;
        if states.windows(2).all(|pair| pair[0].1 == pair[1].1) {
            let states = states.iter().map(|it| (it.0.as_str(), it.1, it.2.as_str()));
            return Ok(checks::digests(&Vec::from_iter(states)));
        }
        tokio::time::sleep(PAUSE).await;
    }
    bail!("the state changed too often to compare the members at one index")
}
