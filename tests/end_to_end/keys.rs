//! A master that can lead has the keys of the CA and the secrets.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use caprock_tests::cluster::{LASTING_LEADER, test_dir};
use caprock_tests::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use crate::secure_cluster::SecureCluster;

#[tokio::test]
async fn master_without_the_key_file_neither_votes_nor_stays_the_leader() -> Result<()> {
    let dir = test_dir()?;
    let file = dir.path().join("unlock");
    fs::write(&file, "1".repeat(64))?;
    let flag = format!("--unlock-key-file={}", file.display());
    let flags = [&[&*flag][..], &LASTING_LEADER].concat();
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &flags).await?;
    let token = "caprock token create --role master > master.token";
    cluster.prints(token, "--id 4").await?;
    cluster.start_master(4, &LASTING_LEADER)?;
    let add = "caprock quorum add $SPARE";
    cluster.fails(add, "the same --unlock-key-file").await?;
    cluster.output("caprock quorum promote 4 --force").await?;
    let lacks = "lacks the unlock key of the CA";
    let transfer = "caprock quorum transfer-leader --to 4";
    cluster.fails(transfer, lacks).await?;
    cluster.until("caprock quorum status", lacks).await;
    cluster.until("! caprock status", lacks).await;
    let ready = "curl --silent --insecure --noproxy '*' https://$SPARE/ready";
    cluster.until(ready, lacks).await;
    for _repeated in 0..2 {
        cluster.output("caprock quorum remove 4 --yes").await?;
    }

    // Only member 1 keeps the right key, and it returns after the others have elected a leader.
    cluster.masters[0].kill();
    fs::write(dir.path().join("wrong"), "2".repeat(64))?;
    let wrong = format!("--unlock-key-file={}/wrong", dir.path().display());
    for master in &mut cluster.masters[1..3] {
        master.kill();
        master.set_flag(&wrong);
        master.start_again()?;
    }
    let locked = "no running master has the unlock key";
    cluster.until("! caprock status", locked).await;
    cluster.masters[0].start_again()?;
    let leader = "caprock quorum status | awk '$3 == \"leader\" { print \"member \" $1 }'";
    cluster.until(leader, "member 1").await;
    cluster.output("caprock token create --role agent").await?;
    cluster
        .fails("caprock quorum remove 1 --yes", "differs")
        .await
}

#[tokio::test]
async fn keys_survive_the_loss_of_the_leader_that_has_just_rotated_them() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &LASTING_LEADER).await?;
    let script = "caprock quorum transfer-leader --to 1 && echo x | caprock secret set db && \
                  caprock cert rotate-ca --yes";
    cluster.output(script).await?;
    cluster.masters[0].kill();
    cluster.until("caprock token create --role agent", "").await;
    let listed = cluster.output("caprock secret list -o json").await?;
    ensure!(
        listed.replace(' ', "").contains(r#""readable":true"#),
        "{listed}"
    );
    Ok(())
}

#[tokio::test]
async fn rotation_of_the_ca_succeeds_while_an_older_ca_is_retired() -> Result<()> {
    let patient = [
        "--heartbeat-interval=200ms",
        "--election-timeout-min=10secs",
        "--election-timeout-max=20secs",
    ];
    let cluster = SecureCluster::start("127.0.0.1", &[], &patient).await?;
    // The certificate of `admin` keeps the first CA until its time is up.
    let script = "caprock quorum transfer-leader --to 1 && \
                  caprock cert rotate-ca --yes --keep-old 3secs";
    cluster.output(script).await?;
    let shortly_before_its_end = Instant::now() + Duration::from_millis(2_500);
    let login = "caprock login --data-dir master-1 --name second";
    cluster.until(login, "second").await;
    sleep_until(shortly_before_its_end).await;

    // The rotation has read the list of CAs when it waits for the followers to store its key.
    let signal = |signal| cluster.masters[1..].iter().for_each(|it| it.signal(signal));
    signal(Signal::STOP);
    let continue_after_retirement = async {
        sleep(Duration::from_secs(3)).await;
        signal(Signal::CONT);
    };
    let rotation = cluster.output("caprock cert rotate-ca --yes");
    tokio::join!(rotation, continue_after_retirement).0?;
    Ok(())
}
