//! Followers answer reads of the registry themselves, and never with stale state.

use anyhow::{Context, Result, ensure};
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

/// Returns the number of requests that these masters have answered successfully.
async fn responses(masters: &[String]) -> Result<f64> {
    let mut sum = 0.0;
    for master in masters {
        let answer = wire::get(master, "/metrics/snapshot").await?;
        let metrics: Value = serde_json::from_slice(&answer.body)?;
        let count = metrics["caprock/http/responses_2xx"].as_f64();
        sum += count.context("the metric is missing")?;
    }
    Ok(sum)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_shows_every_acknowledged_write_and_nothing_without_a_quorum() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    let place = cluster.follower().await;
    let follower = cluster.masters[place].address();
    let read = async || {
        let answer = wire::get(&follower, "/weights").await?;
        ensure!(answer.status == 200, "{}", answer.text());
        Ok(serde_json::from_slice::<Value>(&answer.body)?)
    };
    for weight in 2..30 {
        let weights = json!([{"role": "web", "weight": f64::from(weight)}]);
        let call = json!({"type": "UPDATE_WEIGHTS", "update_weights": {"weight_infos": weights}});
        cluster
            .operator()
            .post_path("/api/v1", call.to_string())
            .await?;
        assert_eq!(eventually("a response", &read).await, weights);
    }
    // A follower may forward a read, for example during an election, but not as a rule.
    eventually("reads that the leader does not see", async || {
        let others = (0..3).filter(|other| *other != place);
        let others = Vec::from_iter(others.map(|other| cluster.masters[other].address()));
        let before = responses(&others).await?;
        for _ in 0..20 {
            read().await?;
        }
        let seen = responses(&others).await? - before;
        ensure!(seen < 20.0, "the other members answered {seen} requests");
        Ok(())
    })
    .await;
    cluster.kill_masters((0..3).filter(|other| *other != place));
    assert_eq!(wire::get(&follower, "/weights").await?.status, 503);
    Ok(())
}
