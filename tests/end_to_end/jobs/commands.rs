//! The options of `caprock job`, and commands that follow something in a pipe.

use anyhow::Result;

use crate::secure_cluster::SecureCluster;

const WEB: &str = "
variables: {stage: null, count: 1}
name: web-${{ var.stage }}
command: echo $WORD; exec sleep 900
count: ${{ var.count }}
env: {WORD: '${{ var.stage }}'}
service: {min_healthy_time: 0s}
";

async fn start() -> Result<SecureCluster> {
    SecureCluster::start("127.0.0.1", &["node-a"], &[]).await
}

#[tokio::test]
async fn variables_and_flags_change_a_submitted_file() -> Result<()> {
    let cluster = start().await?;
    std::fs::write(cluster.path("web.yaml"), WEB)?;
    std::fs::write(cluster.path("live.yaml"), "stage: live\ncount: 2\n")?;
    let failure = ("caprock job plan web.yaml", "web.yaml:2: variable 'stage'");
    cluster.fails(failure.0, failure.1).await?;
    for (script, expected) in [
        (
            "caprock job submit web.yaml --var-file live.yaml --wait",
            "(web-live)",
        ),
        ("caprock job status web-live | grep -c '(ready)'", "2"),
        (
            "caprock job plan web.yaml --var stage=live",
            "the count changes from 2 to 1",
        ),
        (
            "caprock job submit web.yaml --var stage=live 2>&1",
            "the count changes from 2 to 1",
        ),
        (
            "caprock job submit web.yaml --var stage=a --name b --env WORD=flag",
            "(b)",
        ),
        (
            "caprock job submit web.yaml --var stage=ill --health-command false",
            "(web-ill)",
        ),
        (
            "caprock job submit --command 'sleep 900' --wait --deadline 1s; echo exit $?",
            "exit 124",
        ),
        // The deadline includes the first read of the job, which a busy machine may delay.
        (
            "caprock job wait sleep --deadline 8s -o json || true",
            "\"name\": \"sleep\"",
        ),
    ] {
        cluster.prints(script, expected).await?;
    }
    cluster.until("caprock job logs b", "flag").await;
    cluster
        .until(
            "caprock job status web-ill | grep '(not ready)'",
            "health check",
        )
        .await;

    let cancel = "caprock job submit --command 'sleep 901' > /dev/null; \
                  caprock job cancel b web sleep 2>&1; echo exit $?";
    let text = cluster.output(cancel).await?;
    for part in [
        "cannot cancel 'web'",
        "cancelled: 2 5",
        "such as job 4",
        "exit 1",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }

    for command in [
        "submit --command x",
        "scale b 1",
        "restart b",
        "retry b",
        "rollback b",
        "promote b",
        "run b",
    ] {
        cluster
            .fails(
                &format!("caprock job {command} --deadline 1s"),
                "add --wait",
            )
            .await?;
    }
    for noun in ["agent", "framework", "role"] {
        cluster
            .fails(
                &format!("caprock {noun} explain a --framework b"),
                "only to 'task explain'",
            )
            .await?;
    }
    let restore = "caprock snapshot restore a --data-dir b --quorum 1=c:1 --listen 0.0.0.0:2";
    cluster.fails(restore, "contradicts --quorum").await
}

#[tokio::test]
async fn tail_applies_to_a_task_that_is_still_starting() -> Result<()> {
    let cluster = start().await?;
    let sidecar = "{name: setup, init: true, command: 'seq 3; echo end; exec sleep 900'}";
    let job = format!("{{name: slow, command: 'true', sidecars: [{sidecar}]}}");
    std::fs::write(cluster.path("slow.yaml"), job)?;
    cluster.output("caprock job submit slow.yaml").await?;
    let logs = "caprock job logs slow --sidecar setup";
    cluster.until(logs, "end").await;
    let tail = cluster.output(&format!("{logs} --tail 2")).await?;
    assert_eq!(tail.trim_end(), "3\nend");
    Ok(())
}

#[tokio::test]
async fn logs_select_their_lines_and_end_with_their_reader() -> Result<()> {
    let cluster = start().await?;
    let submit = "caprock job submit --name quiet --command \
                  'seq 3; seq 7 9 >&2; printf end; exec sleep 900'";
    cluster.output(submit).await?;
    cluster.until("caprock job logs quiet", "end").await;
    for (flags, expected) in [
        ("--tail 2 2> /dev/null", "3\nend"),
        ("--tail 2 --stderr", "8\n9"),
        ("--tail 0 2>&1", ""),
    ] {
        let text = cluster
            .output(&format!("caprock job logs quiet {flags}"))
            .await?;
        assert_eq!(text.trim_end(), expected, "{flags}");
    }
    let json = cluster
        .output("caprock job logs quiet --tail 1 -o json")
        .await?;
    let mut lines = Vec::new();
    for line in json.lines() {
        let object: serde_json::Value = serde_json::from_str(line)?;
        lines.push(format!("{} {}", object["stream"], object["line"]));
    }
    lines.sort();
    assert_eq!(lines, [r#""stderr" "9""#, r#""stdout" "end""#]);

    // The reader leaves after the last write, so no write can fail.
    for command in [
        "job logs -f quiet",
        "task logs -f quiet",
        "cluster events -f",
        "cluster audit -f",
    ] {
        let script =
            format!("{{ caprock {command}; echo exit $? > status; }} | sleep 2; cat status");
        cluster.prints(&script, "exit 0").await?;
    }
    Ok(())
}
