//! Masters join the quorum with a token, and the leader assigns their IDs.

mod group;
mod spares;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use caprock_proto::caprock::admin::Member;
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::cluster::free_ports;
use caprock_tests::process::launcher;
use caprock_tests::{Cluster, Framework, Process, eventually};

use crate::command;
use crate::secure_cluster::SecureCluster;

/// Creates a token with these flags, and returns its file.
async fn token(cluster: &Cluster, flags: &[&str]) -> Result<PathBuf> {
    let masters = format!("--masters={}", cluster.addresses());
    let arguments = [&["token", "create", &masters, "--timeout=30secs"], flags].concat();
    let token = eventually("a token", async || command::output(&arguments).await).await;
    let file = cluster.dir.path().join("token");
    std::fs::write(&file, token)?;
    Ok(file)
}

/// Starts a master that has the file `token`, and these addresses of masters.
fn newcomer(cluster: &Cluster, name: &str, through: &str, flags: &[&str]) -> Result<Process> {
    let (dir, port) = (cluster.dir.path(), free_ports(1)?[0]);
    let master = cluster.launcher().process(name).args([
        "master".to_owned(),
        format!("--listen=127.0.0.1:{port}"),
        format!("--data-dir={}", dir.join(name).display()),
        format!("--join={through}"),
        format!("--join-token-file={}", dir.join("token").display()),
    ]);
    Process::launch(master.args(flags), port)
}

async fn members(cluster: &Cluster) -> Result<Vec<Member>> {
    Ok(cluster.admin().leader_status().await?.1.members)
}

/// Waits until the quorum has exactly these members, and all of them vote.
async fn wait_for_voters(cluster: &Cluster, expected: &[u64]) {
    eventually("the expected voters", async || {
        let members = members(cluster).await?;
        let ids = Vec::from_iter(members.iter().map(|it| it.member_id));
        let all_vote = members.iter().all(|it| it.voter && !it.vote_changes);
        ensure!(ids == expected && all_vote, "{members:?}");
        Ok(())
    })
    .await;
}

async fn wait_for_log(master: &Process, text: &str) {
    let logged = async || {
        master
            .log()
            .contains(text)
            .then_some(())
            .context("not logged")
    };
    eventually(text, logged).await;
}

/// Checks that a master exits with this text, and with the status that prevents its restart.
async fn check_refused(master: &mut Process, text: &str) -> Result<()> {
    let status = master.ended().await;
    ensure!(status.code() == Some(2), "{status}");
    ensure!(master.log().contains(text), "{}", master.log());
    Ok(())
}

#[tokio::test]
async fn all_masters_are_replaced_and_nothing_is_reconfigured() -> Result<()> {
    const NO_TLS: [&str; 1] = ["--tls=off"];
    let mut cluster = Cluster::start_with(3, 1, &NO_TLS).await?;
    let mut framework = Framework::subscribe(cluster.target(), "joining").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;

    // The first is dead when it is replaced. The others run, and one of them has led.
    cluster.masters[0].kill();
    let mut voters = vec![1, 2, 3];
    for old in 1..=3 {
        let address = cluster.masters[usize::try_from(old)? - 1].address();
        token(&cluster, &[&format!("--replace={address}")]).await?;
        let through = cluster.masters[2].address();
        let master = newcomer(&cluster, &format!("new-{old}"), &through, &NO_TLS)?;
        cluster.masters.push(master);
        voters.remove(0);
        voters.push(old + 3);
        wait_for_voters(&cluster, &voters).await;
    }

    // Every address in any configuration is dead now, and the token is spent.
    cluster.masters.drain(..3);
    cluster.agents[0].stop().await;
    cluster.kill_masters(0..3);
    for process in cluster.masters.iter_mut().chain(&mut cluster.agents) {
        process.start_again()?;
    }
    wait_for_voters(&cluster, &voters).await;
    cluster.wait_for_agents(1).await;
    let mut later = Framework::subscribe(cluster.target(), "later").await?;
    later.launch("after", "exit 0").await?;
    later.wait_for("after", TaskState::TaskFinished).await?;
    ensure!(!cluster.masters[0].log().contains("--quorum differs"));
    Ok(())
}

#[tokio::test]
async fn token_gives_one_disk_one_id_whatever_is_interrupted() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    let data = cluster.dir.path().join("new");
    let through = cluster.addresses();
    token(&cluster, &["--voter"]).await?;

    // An address that the leader cannot reach holds the join midway.
    let advertise = format!("--advertise=127.0.0.1:{}", free_ports(1)?[0]);
    let mut master = newcomer(&cluster, "new", &through, &[&advertise])?;
    wait_for_log(&master, "must be able to connect to").await;
    master.kill();
    let mut other = newcomer(&cluster, "other", &through, &[])?;
    check_refused(&mut other, "was used by member 4").await?;

    // Another leader finishes the join.
    let leader = cluster.kill_leader().await;
    cluster.masters[leader].start_again()?;
    master.set_flag(&format!("--advertise={}", master.address()));
    master.start_again()?;
    wait_for_voters(&cluster, &[1, 2, 3, 4]).await;

    // Neither a lost log nor a whole lost disk brings the ID back.
    master.kill();
    std::fs::remove_dir_all(data.join("raft"))?;
    master.start_again()?;
    ensure!(!master.ended().await.success());
    ensure!(master.log().contains("token create --replace 4"));
    std::fs::remove_dir_all(&data)?;
    master.start_again()?;
    check_refused(&mut master, "was used by member 4").await
}

#[tokio::test]
async fn failed_replacement_is_superseded_by_the_next_attempt() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    cluster.masters[2].kill();
    let through = cluster.addresses();
    let wrong = format!("--advertise=127.0.0.1:{}", free_ports(1)?[0]);
    for (name, old) in [("first", "--replace=3"), ("second", "--replace=4")] {
        token(&cluster, &[old]).await?;
        let mut master = newcomer(&cluster, name, &through, &[&wrong])?;
        wait_for_log(&master, "the leader has assigned an ID").await;
        master.kill();
    }
    token(&cluster, &["--replace=3"]).await?;
    let _master = newcomer(&cluster, "third", &through, &[])?;
    wait_for_voters(&cluster, &[1, 2, 6]).await;
    Ok(())
}

#[tokio::test]
async fn repeated_request_gets_the_same_id() -> Result<()> {
    let cluster = Cluster::start_with(1, 0, &["--tls=off"]).await?;
    let text = std::fs::read_to_string(token(&cluster, &["--spare"]).await?)?;
    let caprock_pki::AnyToken::Join(token) = text.parse()? else {
        anyhow::bail!("not a join token");
    };
    let tls = caprock_tls::Tls::new(caprock_tls::Mode::Off)?;
    let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
    let ask = async |claim: &str, address: &str| {
        let request = caprock_proto::caprock::identity::JoinQuorumRequest {
            token_id: token.id(),
            token_secret: token.secret(),
            claim: claim.to_owned(),
            address: address.to_owned(),
            ..Default::default()
        };
        let masters = [cluster.addresses()];
        caprock_pki::Masters::join_quorum(&masters, &token, Some(&tls), &request).await
    };
    let mistaken = ask("mistaken", &cluster.addresses()).await.unwrap_err();
    ensure!(mistaken.to_string().contains("--replace 1"), "{mistaken}");
    for _ in 0..2 {
        let answer = eventually("an ID", async || ask("mine", &address).await).await;
        assert_eq!(answer.member_id, 2);
    }
    ensure!(ask("another", &address).await.is_err());
    assert_eq!(members(&cluster).await?.len(), 2);
    Ok(())
}

#[tokio::test]
async fn master_with_only_a_token_and_an_address_leads_with_the_clusters_settings() -> Result<()> {
    let flags = [
        "--root-submissions=false",
        r#"--acls={"role_bindings": [{"role": "admin", "principals": ["admin"]},
            {"role": "viewer", "principals": ["ann"]}]}"#,
    ];
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &flags).await?;
    cluster
        .output("caprock token create --voter >voter")
        .await?;
    let port = free_ports(1)?[0];
    let master = launcher(cluster.dir.path()).closed().process("new").args([
        "master".to_owned(),
        format!("--listen=127.0.0.1:{port}"),
        format!("--data-dir={}", cluster.path("new").display()),
        format!("--join={}", cluster.masters[0].address()),
        format!("--join-token-file={}", cluster.path("voter").display()),
    ]);
    cluster.masters.push(Process::launch(master, port)?);
    cluster.until("cat new/join-status", "has a vote").await;
    let transfer = "caprock quorum transfer-leader --to 4";
    cluster.until(transfer, "member 4").await;

    let at_new = format!("--masters 127.0.0.1:{port}");
    let list = format!("caprock job list $ANN {at_new}");
    cluster.until(&list, "").await;
    let create = format!("caprock token create --role agent $ANN {at_new}");
    cluster.fails(&create, "manage_tokens").await?;
    let as_root = "caprock job submit --command true --user root";
    cluster.fails(as_root, "root").await
}

/// The compose file and the Kubernetes manifests give all masters the same flags and token file.
#[tokio::test]
async fn master_with_shared_settings_replaces_itself_on_an_empty_disk() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    cluster.masters[2].kill();
    std::fs::remove_dir_all(cluster.path("master-3"))?;
    for master in &mut cluster.masters {
        master.set_flag("--id=0");
    }
    // Its service manager starts it under the old ID first.
    cluster.masters[2].start_again()?;
    let log = cluster.path("master-3/raft/CURRENT");
    eventually("a new log", async || std::fs::metadata(&log)).await;
    cluster.masters[2].kill();

    cluster
        .output("caprock token create --replace 3 >master.token")
        .await?;
    cluster.masters[2].start_again()?;
    cluster
        .until("cat master-3/join-status", "done: member 4 has a vote")
        .await;
    for master in &mut cluster.masters {
        master.kill();
        master.start_again()?;
    }
    cluster
        .until("caprock quorum transfer-leader --to 4", "member 4")
        .await;
    cluster
        .prints("caprock cluster audit", "to replace member 3")
        .await?;
    let shown = cluster.output("caprock quorum status -o json").await?;
    ensure!(!shown.contains(r#""member_id": 3"#), shown);
    Ok(())
}

#[tokio::test]
async fn tokens_keep_to_their_purpose() -> Result<()> {
    let acls = r#"--acls={"manage_tokens": [{"principals": {"values": ["admin", "ann"]}}],
        "manage_members": [{"principals": {"values": ["admin"]}}]}"#;
    let cluster = SecureCluster::start("127.0.0.1", &[], &[acls]).await?;
    cluster
        .output("caprock token create --role agent $ANN")
        .await?;
    cluster
        .fails("caprock token create --voter $ANN", "manage_members")
        .await?;
    cluster
        .fails("caprock token create --replace 9", "no member 9")
        .await?;
    cluster
        .fails("caprock token create --replace m9", "exactly one member")
        .await?;
    cluster
        .output("caprock token create --role master >plain")
        .await?;
    cluster
        .output("caprock token create --voter >voter")
        .await?;

    let start = "caprock master --listen $SPARE --data-dir new --tls require";
    for (script, refusal) in [
        (
            format!("{start} --join $MASTERS --join-token-file plain"),
            "--join needs a token",
        ),
        // The leader does not believe the prefix.
        (
            format!("{start} --join $MASTERS --join-token $(sed s/-join-/-member-/ plain)"),
            "cannot change the members",
        ),
        (format!("{start} --join-token-file voter"), "pass --join"),
        (
            format!("{start} --join $MASTERS --id 7 --join-token-file voter"),
            "omit --id",
        ),
        (
            format!(
                "{start} --id 7 --quorum 1=${{MASTERS%%,*}},7=$SPARE \
                 --join-token $(sed s/-member-/-join-/ voter)"
            ),
            "starts with --join",
        ),
    ] {
        cluster.fails(&script, refusal).await?;
    }
    Ok(())
}

#[tokio::test]
async fn unreachable_address_is_reported_and_can_be_corrected() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    token(&cluster, &["--voter"]).await?;
    let wrong = format!("127.0.0.1:{}", free_ports(1)?[0]);
    let advertise = format!("--advertise={wrong}");
    let mut master = newcomer(&cluster, "new", &cluster.addresses(), &[&advertise])?;
    wait_for_log(&master, &format!("must be able to connect to {wrong}")).await;
    ensure!(!members(&cluster).await?[1].voter);

    master.kill();
    master.set_flag(&format!("--advertise={}", master.address()));
    master.start_again()?;
    wait_for_voters(&cluster, &[1, 2]).await;
    Ok(())
}
