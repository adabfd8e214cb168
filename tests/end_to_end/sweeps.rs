//! An array over values that gives up, and the retry of its pipeline, through the CLI.

use anyhow::Result;

use crate::secure_cluster::SecureCluster;

#[tokio::test]
async fn sweep_gives_up_and_one_retry_finishes_its_pipeline() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    // It occupies the agent until the whole pipeline is queued.
    let gate = r#"caprock job submit --name gate --user $ME --cpus 4 \
        --command "until test -e $PWD/open; do sleep 0.1; done""#;
    cluster.output(gate).await?;
    cluster
        .until("caprock job status gate | grep -F gate.1.", "running")
        .await;
    let script = r#"caprock job submit --name sweep --user $ME --max-running 1 --max-failures 2 \
        --values -0.10,1e-3 --values 007,no \
        --command "echo got \$CAPROCK_JOB_VALUE; test -e $PWD/repaired" 2>&1"#;
    cluster.prints(script, "job 2 (sweep): 4 tasks").await?;
    let script = "caprock job submit --name report --user $ME --after sweep --command true && \
                  caprock job submit --name mail --user $ME --after report --command true && \
                  touch open && ! caprock job wait mail";
    cluster.output(script).await?;

    cluster.masters[0].kill();
    let reason = "gave up after 2 failures (max_failures), and skipped 2 tasks";
    cluster.until("caprock job status sweep", reason).await;
    let script = "caprock job status sweep | grep -F '2 (007)'";
    cluster.prints(script, "skipped").await?;

    let requeued = "job 3 (report): requeued\njob 4 (mail): requeued\n";
    let script = "touch repaired && caprock job retry sweep";
    cluster.prints(script, requeued).await?;
    cluster.output("caprock job wait mail").await?;
    for line in [
        ".0.2 (-0.10): got -0.10",
        ".1.2 (1e-3): got 1e-3",
        ".3.1 (no): got no",
    ] {
        cluster.prints("caprock job logs sweep", line).await?;
    }
    let script = "caprock job retry sweep --index 2 --wait && caprock job logs sweep -o json";
    cluster.prints(script, r#""task":"sweep.2.2.2""#).await?;
    let script = "caprock job logs sweep --index 2 -o json";
    cluster.prints(script, r#""value":"007""#).await
}
