//! Logs, files, exec and statistics through masters and gateways, and logging in to them.

use anyhow::Result;

use crate::secure_cluster::SecureCluster;

const SERVICE: &str = "caprock job submit --service --name web --user $ME --cpus 0.1 \
                       --command 'seq 100000; echo oops >&2; exec sleep 1000'";

/// Builds ACLs that deny one action to `ann`.
fn denying(action: &str) -> String {
    let entry = r#"[{"principals":{"values":["ann"]},"users":{"type":"NONE"}}]"#;
    format!(r#"--acls={{"{action}":{entry}}}"#)
}

async fn with_service(cluster: SecureCluster) -> Result<SecureCluster> {
    cluster.output(SERVICE).await?;
    cluster.until("caprock tasks", "TASK_RUNNING").await;
    cluster.until("caprock job logs web", "oops").await;
    Ok(cluster)
}

#[tokio::test]
async fn masters_apply_their_acls_to_the_user_of_the_task() -> Result<()> {
    let id = std::process::Command::new("id").arg("-un").output()?;
    let me = String::from_utf8(id.stdout)?;
    let of_ann = |users: &str| {
        let ann = r#""principals":{"values":["ann"]}"#;
        format!(
            r#"[{{{ann},"users":{{"values":["{users}"]}}}},{{{ann},"users":{{"type":"NONE"}}}}]"#
        )
    };
    let (mine, others) = (of_ann(me.trim()), of_ann("somebody-else"));
    let acls = format!(
        r#"--acls={{"permissive":true,"access_sandboxes":{mine},
        "launch_nested_container_sessions_as_user":{mine},
        "attach_containers_input":{others},"view_containers":{others},
        "kill_nested_containers":{others}}}"#
    );
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[&acls]).await?;
    let cluster = with_service(cluster).await?;
    for masters in ["$MASTERS", "$GATEWAY"] {
        let ann = format!("$ANN --masters {masters}");
        let script = format!("caprock task logs web --tail 1 {ann}");
        assert_eq!(cluster.output(&script).await?, "100000\n");
        let script = format!("echo hi | caprock exec -i {ann} web cat");
        cluster.fails(&script, "attach_containers_input").await?;
        let script = format!("caprock task kill web --yes {ann}");
        cluster.fails(&script, "kill_nested_containers").await?;
        let script = format!("caprock top -o json {ann}");
        assert_eq!(cluster.output(&script).await?, "[]\n");
    }
    cluster.prints("caprock top", "node-a").await
}

#[tokio::test]
async fn agents_apply_their_acls_to_the_caller_and_not_to_the_master() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    cluster.start_agent("node-a", &[&denying("access_sandboxes")])?;
    let cluster = with_service(cluster).await?;
    for masters in ["$MASTERS", "$GATEWAY"] {
        let script = format!("caprock job logs web $ANN --masters {masters}");
        cluster.fails(&script, "permission denied").await?;
        let script = format!("caprock exec $ANN --masters {masters} web echo allowed");
        cluster.until(&script, "allowed").await;
    }
    Ok(())
}

#[tokio::test]
async fn streams_are_complete_and_failures_are_reported() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    let mut cluster = with_service(cluster).await?;
    for at in [
        "--masters $MASTERS --context test",
        "--masters $GATEWAY $ANN",
    ] {
        let script = format!(
            "head -c 3000000 /dev/urandom > in && caprock exec -i {at} web tee copy < in > out && \
             cmp in out && caprock task cp {at} web copy back && cmp in back"
        );
        cluster.output(&script).await?;
        let script = format!("caprock exec {at} web sh -c 'exit 7'; echo status $?");
        cluster.prints(&script, "status 7").await?;
    }
    let script = "caprock task logs web --tail 60000 | sed -n '1p;$='";
    assert_eq!(cluster.output(script).await?, "40001\n60000\n");
    let script = "caprock task cp web ../../../../../../../../meta/boot_id stolen";
    cluster.fails(script, "there is no").await?;

    // The files of an agent do not depend on any one master.
    cluster.masters[0].kill();
    cluster.until("caprock job logs web", "oops").await;

    cluster.agents[0].kill();
    let unreachable = "cannot reach agent";
    cluster.fails("caprock job logs web", unreachable).await?;
    cluster.fails("caprock task logs web", unreachable).await?;
    cluster.fails("caprock exec web true", unreachable).await?;
    cluster.fails("caprock top", unreachable).await?;
    cluster.agents[0].start_again()?;
    cluster.until("caprock job logs web", "oops").await;
    Ok(())
}

#[tokio::test]
async fn login_problems_name_the_remedy() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    let ca = "--ca-file master-1/tls/authorities.pem";
    for command in [
        "quorum status",
        "status",
        "agents",
        "job list",
        "snapshot save file",
        "token list",
        "run --name a --command true",
    ] {
        for flags in ["", ca] {
            let script = format!("caprock {command} --identity none {flags}");
            cluster.fails(&script, "`caprock login").await?;
        }
    }
    let script = "caprock quorum status --identity none";
    cluster.fails(script, "not logged in").await?;
    let script = "caprock quorum status --masters https://${MASTERS%%,*}";
    cluster.fails(script, "not logged in").await?;
    let script = "caprock quorum status --masters $SPARE";
    cluster.fails(script, "cannot reach any master").await?;
    // The stored certificate must not hide a wrong password.
    let script = "CAPROCK_SECRET=wrong caprock agents --principal ann";
    cluster.fails(script, "as 'ann' failed").await?;
    let script = "caprock agents --principal ann";
    cluster.fails(script, "--secret-file").await
}

#[tokio::test]
async fn contexts_remember_masters_and_credentials() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    let script = "caprock context set ann --masters $MASTERS $ANN && cd / && \
                  CAPROCK_MASTERS=$SPARE caprock weight set web 2 --context ann";
    cluster.output(script).await?;
    cluster.prints("caprock audit --who ann", "web").await?;
    let script = "caprock context use ann && caprock weight list";
    cluster.prints(script, "web").await?;
    let script = "caprock agents --context typo";
    cluster.fails(script, "unknown context 'typo'").await?;
    let script = "caprock context set ../x --masters $MASTERS";
    cluster.fails(script, "invalid value").await?;
    cluster.fails("caprock context remove test", "--yes").await
}
