//! Teams, records of sessions and reloaded files with `--tls require` and users with certificates.

use anyhow::Result;
use caprock_local_cluster::Signal;
use caprock_tests::cluster::test_dir;
use serde_json::json;

use super::acls;
use crate::secure_cluster::SecureCluster;

#[tokio::test]
async fn certificate_users_enter_their_teams_tasks_until_they_are_removed() -> Result<()> {
    let dir = test_dir()?;
    let file = dir.path().join("acls");
    let admin = json!({"role": "admin", "principals": ["admin"]});
    std::fs::write(&file, acls(std::slice::from_ref(&admin)))?;
    let flag = format!("--acls={}", file.display());
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &[&flag]).await?;
    cluster.start_agent("node-a", &[&flag])?;
    let script = "set -e; for pair in shop:cara blog:dave; do team=${pair%:*} name=${pair#*:}
        caprock team create $team --users $ME; caprock team add $team $name
        caprock token create --role operator --name $name > $name.token
        XDG_CONFIG_HOME=$PWD/$name caprock login --masters $MASTERS --join-token-file $name.token
        done";
    cluster.output(script).await?;
    let by = |name: &str, script: &str| {
        format!("export XDG_CONFIG_HOME=$PWD/{name} CAPROCK_MASTERS=$MASTERS; {script}")
    };
    let script = "caprock job submit --service --name web --cpus 0.1 \
                  --command 'echo private; exec sleep 1000'";
    cluster.output(&by("cara", script)).await?;
    cluster
        .until(&by("cara", "caprock job logs web"), "private")
        .await;
    cluster
        .until(&by("cara", "caprock tasks"), "TASK_RUNNING")
        .await;
    let script = "echo typed | caprock exec -i web cat";
    cluster.prints(&by("cara", script), "typed").await?;
    cluster
        .fails(&by("dave", "caprock exec web true"), "web")
        .await?;
    let script = by("dave", "caprock job submit --team shop --command true");
    let refusal = "Not authorized to run jobs in this team: ";
    cluster.fails(&script, refusal).await?;

    let script = "caprock exec web sh -c 'echo open; exec sleep 1000' > session 2>&1; \
                  echo status $? >> session";
    let script = by("cara", script);
    let removal = async {
        cluster.until("cat session", "open").await;
        cluster.output("caprock team remove shop cara").await
    };
    tokio::try_join!(cluster.output(&script), removal)?;
    // The session's input and its exit status are refused with different texts, in either order.
    let refusal = "permission denied for 'cara'";
    cluster.prints("cat session", refusal).await?;
    let script = by("cara", "caprock job logs web@shop");
    cluster.fails(&script, "caprock team add shop cara").await?;
    let script = "caprock audit --what session --who cara | grep -c 'task web'";
    cluster.until(script, "2").await;

    let joiner = json!({"role": "viewer", "principals": ["erin"]});
    std::fs::write(&file, acls(&[admin, joiner]))?;
    for master in &cluster.masters {
        master.signal(Signal::HUP);
        let script = format!("cat {}", master.spec.log.display());
        cluster.until(&script, "reloaded a file").await;
    }
    cluster.output("caprock team add blog fred").await?;
    for name in ["erin", "fred"] {
        let script = "caprock token create --role operator > unnamed.token";
        cluster.output(script).await?;
        let script = format!("caprock login --join-token-file unnamed.token --name {name}");
        cluster.fails(&by(name, &script), "has rights").await?;
    }
    Ok(())
}

#[tokio::test]
async fn acl_file_without_a_default_keeps_teams_and_their_members_apart() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &["--acls={}"]).await?;
    cluster.start_agent("node-a", &["--acls={}"])?;
    let script = r#"set -e; caprock team create shop --users $ME; caprock team add shop cara
        for name in cara dave; do
            caprock token create --role operator --name $name > $name.token
            export XDG_CONFIG_HOME=$PWD/$name CAPROCK_MASTERS=$MASTERS
            caprock login --join-token-file $name.token
            caprock job submit --wait --name of-$name --user $ME --command "echo $name wrote"
            export XDG_CONFIG_HOME=$ADMIN
        done"#;
    let script = format!("ADMIN=$XDG_CONFIG_HOME; {script}");
    cluster.output(&script).await?;
    let agent = cluster.agents[0].address();
    for (name, other) in [("cara", "of-dave@default"), ("dave", "of-cara@shop")] {
        let by = format!("export XDG_CONFIG_HOME=$PWD/{name} CAPROCK_MASTERS=$MASTERS");
        let script = format!("{by}; caprock job logs of-{name} && ! caprock job logs {other}");
        cluster.prints(&script, &format!("{name} wrote")).await?;
        let script = format!(
            "curl -qsk --noproxy '*' --cert $(find {name} -name identity.pem) \
             https://{agent}/state | grep -oE 'of-(cara|dave)' | sort -u"
        );
        assert_eq!(cluster.output(&script).await?.trim(), format!("of-{name}"));
    }
    // Outside her team, the file would let Cara run tasks as root. `ann` is in the flag
    // --administrators, which the file overrides.
    for (name, command, refusal) in [
        ("cara", "team remove shop cara", "login that is in no team"),
        ("dave", "team add shop dave", "manage_teams"),
        ("dave", "token create --role operator", "manage_tokens"),
        ("dave", "settings unset acls", "manage_tokens"),
        ("dave", "token create --role agent $ANN", "manage_tokens"),
    ] {
        let script = format!(
            "export XDG_CONFIG_HOME=$PWD/{name} CAPROCK_MASTERS=$MASTERS; caprock {command}"
        );
        cluster.fails(&script, refusal).await?;
    }
    for warning in ["the ACL file has neither", "such as node-a, has neither"] {
        cluster.until("caprock status; true", warning).await;
    }
    Ok(())
}
