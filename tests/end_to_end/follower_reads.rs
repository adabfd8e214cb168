//! Followers answer reads of the registry themselves, and never with stale state.

use anyhow::{Result, ensure};
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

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
    for other in (0..3).filter(|other| *other != place) {
        cluster.masters[other].kill();
    }
    assert_eq!(wire::get(&follower, "/weights").await?.status, 503);
    Ok(())
}
