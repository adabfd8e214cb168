//! Secrets on real clusters: delivery, failover, ACLs, backups, and that no value is shown.

use std::fs;

use anyhow::Result;
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::{Environment, TaskState};
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::framework::command_task;
use caprock_tests::{Cluster, Framework};
use serde_json::json;

use crate::command::{failure, output};
use crate::secure_cluster::SecureCluster;

const ACLS: &str = r#"--acls={"role_bindings":[{"role":"admin","principals":["admin"]},
    {"role":"submitter","principals":["ann"],"users":["nobody"]}]}"#;

/// Prints checksums, so that the values appear in no file of the sandbox.
const JOB: &str = r#"
name: db
command: echo $PASSWORD | cksum; cksum < key; echo run >> data/runs; wc -l < data/runs; sleep 900
secrets: {PASSWORD: shop/password}
files: {key: {secret: key}}
volumes: {name: data, path: data, size: 10}
service: {min_healthy_time: 0s}
"#;

#[tokio::test]
async fn secrets_reach_tasks_after_failures_and_appear_nowhere_else() -> Result<()> {
    // The test looks the leader up once, in order to kill it.
    let flags = [&[ACLS][..], &LASTING_LEADER].concat();
    let mut cluster = SecureCluster::start("127.0.0.1", &["node-a"], &flags).await?;
    fs::write(cluster.path("db.yaml"), JOB)?;
    fs::write(cluster.path("key"), b"\0\xffsesame-key\n")?;
    cluster
        .fails("caprock job submit db.yaml", "caprock secret set")
        .await?;
    let set = "echo sesame-1 | caprock secret set shop/password \
               && caprock secret set key --file key && caprock job submit db.yaml --wait";
    cluster.output(set).await?;
    let expected = cluster
        .output("echo sesame-1 | cksum; cksum < key; echo 1")
        .await?;
    cluster.until("caprock job logs db", &expected).await;

    for (script, expected) in [
        ("echo x | caprock secret set key $ANN", "manage_secrets"),
        (
            "caprock job submit --user nobody --command true --secret-env A=key $ANN",
            "use_secrets",
        ),
        (
            "caprock job submit --user nobody db.yaml $ANN",
            "another user",
        ),
        ("caprock secret delete key", "Job 1 uses"),
        ("caprock task cp db key stolen", "key"),
    ] {
        cluster.fails(script, expected).await?;
    }
    let own = "echo x | caprock secret set ann/x $ANN --masters $GATEWAY > /dev/null; \
         caprock secret list $ANN | wc -l";
    cluster.prints(own, "2\n").await?;

    let change = "echo sesame-2 | caprock secret set shop/password && caprock cert rotate-ca";
    cluster.output(change).await?;
    let leader = cluster
        .output("caprock quorum status | grep -w leader")
        .await?;
    let leader = cluster
        .masters
        .iter_mut()
        .find(|it| leader.contains(&it.address()));
    leader.expect("a leader").kill();
    cluster.agents[0].kill();
    cluster.agents[0].start_again()?;
    cluster.output("caprock job restart db --wait").await?;
    let expected = cluster
        .output("echo sesame-2 | cksum; cksum < key; echo 2")
        .await?;
    cluster.until("caprock job logs db", &expected).await;

    let shown = "mkdir shown && caprock snapshot save shown/backup > shown/save && \
                 for read in 'secret list' 'job status db' 'task status db' tasks audit; do \
                 caprock $read -o json >> shown/reads || exit; done && \
                 grep -rlE 'sesame|c2VzYW1l' shown master-? node-a/meta node-a/slaves *.log; \
                 test $? = 1";
    cluster.output(shown).await?;

    let restore = "caprock snapshot restore shown/backup --take-over --listen $SPARE --data-dir";
    let restored = format!("{restore} restored && wc -l < restored/secrets.key");
    cluster.prints(&restored, "\n1\n").await?;
    let without_key = format!("rm shown/backup.key && {restore} other --new-ca");
    cluster.fails(&without_key, "--without-secrets").await?;
    let without_secrets = format!("{restore} other --new-ca --without-secrets");
    let warning = "access that was withdrawn since then is valid again";
    cluster.prints(&without_secrets, warning).await?;
    Ok(())
}

#[tokio::test]
async fn framework_resolves_references_without_tls_after_losing_the_first_leader() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let (file, masters) = (cluster.dir.path().join("value"), cluster.addresses());
    let path = file.display().to_string();
    let set = [
        "secret",
        "set",
        "login",
        "--masters",
        &masters,
        "--file",
        &path,
    ];
    fs::write(&file, vec![b'x'; 64 * 1024 + 1])?;
    assert!(failure(&set).await?.contains("65536"));
    fs::write(
        &file,
        r#"{"user": "ann", "password": "sesame", "nul": "ses\u0000ame"}"#,
    )?;
    output(&set).await?;
    cluster.kill_leader().await;
    let mut framework = Framework::subscribe(cluster.target(), "reader").await?;
    for (id, name, key, problem) in [
        ("found", "login", "password", None),
        ("unknown", "other", "password", Some("no secret 'other'")),
        ("no-key", "login", "token", Some("no key 'token'")),
        ("nul", "login", "nul", Some("NUL")),
    ] {
        let offer = framework.offer(0.1).await?;
        let mut task = command_task(id, "test $PASSWORD = sesame", &offer);
        let secret = json!({"type": "REFERENCE", "reference": {"name": name, "key": key}});
        let variables =
            json!({"variables": [{"name": "PASSWORD", "type": "SECRET", "secret": secret}]});
        let environment = Environment::from_json(variables.to_string().as_bytes())?;
        task.command.get_or_insert_default().environment = Some(environment);
        framework.accept(&offer, vec![task]).await?;
        let state = problem.map_or(TaskState::TaskFinished, |_| TaskState::TaskFailed);
        let status = framework.wait_for(id, state).await?;
        let message = status.message();
        assert!(message.contains(problem.unwrap_or_default()), "{message}");
        assert!(!message.contains("ses"), "{message}");
    }
    Ok(())
}
