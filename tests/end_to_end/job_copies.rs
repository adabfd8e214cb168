//! `caprock job cp`, `GET /jobs/JOB/files`, and the logs of tasks whose machine is gone.

use anyhow::Result;

use crate::secure_cluster::SecureCluster;

const SUBMIT: &str = "caprock job submit --user $ME --cpus 0.1 --wait";
const CURL: &str = "curl -qsSgkf --noproxy '*' -u ann:a";

#[tokio::test]
async fn directories_are_copied_with_their_modes_through_every_entrance() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    let command = "mkdir -p out/plots out/empty && seq 500000 > out/plots/loss && \
                   echo true > out/run && chmod 700 out/run && ln -s /etc out/door";
    let submit = format!("{SUBMIT} --name fit --command '{command}'");
    cluster.output(&submit).await?;
    let script = "n=0; for at in $(echo $MASTERS | tr , ' ') $GATEWAY; do n=$((n + 1)); \
                  caprock job cp 1 out job-$n $ANN --masters $at && \
                  caprock task cp 1 out task-$n $ANN --masters $at && \
                  seq 500000 | cmp - job-$n/plots/loss && \
                  diff -r --no-dereference job-$n task-$n || exit; done; \
                  stat -c %a job-4/run && readlink job-4/door && test -d job-4/empty";
    assert_eq!(cluster.output(script).await?, "700\n/etc\n");

    let script = "mkdir here && caprock job cp fit out/plots here -o json && ls here/plots/loss";
    cluster.prints(script, "\"here/plots\"").await?;
    let script = format!("{CURL} \"https://$GATEWAY/jobs/1/files?path=out\" | tar -xO out/run");
    assert_eq!(cluster.output(&script).await?, "true\n");
    for (arguments, expected) in [
        (
            "fit out/door/passwd stolen",
            "there is no 'out/door/passwd'",
        ),
        ("fit ../latest stolen", "contains '..'"),
        ("fit out stolen --index 1", "no task with the index 1"),
        ("fit out -", "out is not a regular file"),
    ] {
        let script = format!("caprock job cp {arguments}");
        cluster.fails(&script, expected).await?;
    }
    assert!(!cluster.path("stolen").exists());
    Ok(())
}

#[tokio::test]
async fn tasks_of_a_dead_machine_are_named_unless_their_results_are_stored() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &["node-a", "node-b"], &[]).await?;
    // Each task waits for the other, so they run on different agents.
    for (name, flags) in [("plain", ""), ("kept", "--result loss")] {
        let command = format!(
            "echo loss $CAPROCK_JOB_INDEX | tee loss; touch {0}$CAPROCK_JOB_INDEX; \
             until [ -e {0}0 -a -e {0}1 ]; do sleep 0.1; done",
            cluster.path(name).display()
        );
        let submit = "caprock job submit --user $ME --cpus 3 --count 2 --wait";
        let submit = format!("{submit} --name {name} {flags} --command '{command}'");
        cluster.output(&submit).await?;
    }
    cluster.agents[0].kill();

    let script = "caprock job cp kept loss all && caprock job cp kept . one --index 1 && \
                  cat all/0/loss all/1/loss one/loss";
    assert_eq!(cluster.output(script).await?, "loss 0\nloss 1\nloss 1\n");
    let logs = cluster.output("caprock job logs kept | sort").await?;
    assert_eq!(logs, "kept.2.0.1: loss 0\nkept.2.1.1: loss 1\n");

    let script = "caprock job cp plain loss some";
    cluster.fails(script, "cannot reach agent").await?;
    assert_eq!(cluster.output("cat some/*/loss | wc -l").await?, "1\n");
    let script = format!(
        "{CURL} \"https://$GATEWAY/jobs/1/files?path=loss\" > some.tar && ! tar -xf some.tar && \
         cat INCOMPLETE.txt"
    );
    cluster.prints(&script, "cannot reach agent").await
}

#[tokio::test]
async fn gang_is_copied_although_only_its_first_task_has_results() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    let command = "test $CAPROCK_JOB_INDEX != 0 || echo 7 > model";
    let submit = format!("{SUBMIT} --name g --gang --count 2 --result model --command '{command}'");
    cluster.output(&submit).await?;
    let script = "caprock job cp g model to && ls to && cat to/0/model";
    assert_eq!(cluster.output(script).await?, "0\n7\n");
    Ok(())
}

#[tokio::test]
async fn saved_end_of_a_long_log_is_announced() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    let submit = format!("{SUBMIT} --name long --result out --command 'seq 2000000; touch out'");
    cluster.output(&submit).await?;
    let whole = "caprock job logs long | sed -n '1p;$p'";
    assert_eq!(cluster.output(whole).await?, "1\n2000000\n");
    let piece = format!("{CURL} https://$GATEWAY/jobs/1/logs | sed 's/\"text\":\"[^\"]*\"//'");
    assert!(!cluster.output(&piece).await?.contains("saved_end"));

    cluster.agents[0].kill();
    let script = "caprock job logs long > end && test $(head -1 end) != 1 && \
                  seq 2000000 | tail -c $(wc -c < end) | cmp - end";
    cluster.prints(script, "only the saved end").await?;
    let last = cluster.output("caprock job logs long --tail 1").await?;
    assert_eq!(last, "2000000\n");
    cluster.prints(&piece, "\"saved_end\":true").await
}

#[tokio::test]
async fn stored_results_and_logs_need_access_to_the_sandbox() -> Result<()> {
    let entry = r#"[{"principals":{"values":["ann"]},"users":{"type":"NONE"}}]"#;
    let acls = format!(r#"--acls={{"permissive":true,"access_sandboxes":{entry}}}"#);
    let mut cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[&acls]).await?;
    let submit = format!("{SUBMIT} --name fit --result out --command 'seq 7 7 | tee out'");
    cluster.output(&submit).await?;
    cluster.agents[0].kill();
    for command in ["caprock job cp 1 out -", "caprock job logs 1"] {
        assert_eq!(cluster.output(command).await?, "7\n");
        let script = format!("{command} $ANN");
        cluster.fails(&script, "access_sandboxes").await?;
    }
    Ok(())
}

#[tokio::test]
async fn download_that_breaks_fails_and_leaves_no_partial_file() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    let submit = format!("{SUBMIT} --name big --command 'truncate -s 100G big'");
    cluster.output(&submit).await?;
    // The agent cannot send the size that it has declared once the file has shrunk.
    let script = format!(
        "big=$(find node-a -name big -type f); mkdir to; \
         (timeout 60 sh -c 'until ls -A to | grep -q .; do sleep 0.01; done'; \
         truncate -s 0 $big) & \
         ! caprock job cp big big to && test -z \"$(ls -A to)\" && truncate -s 100G $big && \
         ({CURL} \"https://$GATEWAY/jobs/1/files?path=big\" || echo curl has failed >&2) | \
         (head -c 1000000; truncate -s 0 $big; cat) > /dev/null"
    );
    let printed = cluster.output(&script).await?;
    assert!(
        printed.contains("the copy of 'big' is incomplete"),
        "{printed}"
    );
    assert!(printed.contains("curl has failed"), "{printed}");
    Ok(())
}
