//! A master that can lead has the keys of the CA and the secrets.

use std::fs;

use anyhow::{Result, ensure};
use caprock_tests::cluster::{LASTING_LEADER, test_dir};
use caprock_tests::{Cluster, eventually};

use crate::command::output;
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
async fn rotations_of_the_ca_succeed_while_older_cas_are_retired() -> Result<()> {
    let cluster = Cluster::start_with(1, 0, &[]).await?;
    let masters = cluster.addresses();
    let rotate = ["cert", "rotate-ca", "--keep-old=1ms", "--masters", &masters];
    eventually("the first rotation", async || output(&rotate).await).await;
    // Each rotation causes a retirement, which then coincides with another rotation.
    let repeat = async || {
        for _ in 0..15 {
            output(&rotate).await?;
        }
        anyhow::Ok(())
    };
    tokio::try_join!(repeat(), repeat(), repeat())?;
    Ok(())
}
