//! The committed log revision and its pin.
//! `script/rolling-upgrade` runs the released binaries.

use anyhow::{Result, ensure};
use caprock_registry::REVISION;
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::{Cluster, fixtures};

use crate::command::run;
use crate::quorum_faults::{shows, succeeds};

#[tokio::test]
async fn released_cluster_keeps_its_revision_until_the_last_pin_is_lifted() -> Result<()> {
    let (release, dir) = (fixtures::release("b59d11f"), test_dir()?);
    fixtures::unpack(&release.join("masters.tar.gz"), dir.path())?;
    let members = fixtures::expected(&release)?["members"]
        .as_array()
        .map_or(0, Vec::len);
    let mut cluster = Cluster::start_masters(dir, &free_ports(members)?, &["--pin-revision=8"])?;
    for place in 0..members {
        succeeds(&cluster, &format!("weight set role{place} 2")).await;
        shows(&cluster, "quorum status", "Log revision: 8 of").await;
        shows(&cluster, "quorum status", "without --pin-revision").await;
        restart(&mut cluster, place, &format!("--pin-revision={REVISION}"))?;
    }
    shows(&cluster, "quorum status", "(final;").await;
    cluster.assert_members_agree().await;

    for place in 0..members {
        restart(&mut cluster, place, "--pin-revision=8")?;
    }
    shows(&cluster, "quorum status", "cannot lower the revision").await;
    Ok(())
}

fn restart(cluster: &mut Cluster, place: usize, flag: &str) -> Result<()> {
    let master = &mut cluster.masters[place];
    master.kill();
    master.set_flag(flag);
    master.start_again()
}

#[tokio::test]
async fn new_cluster_has_the_newest_revision_as_soon_as_it_serves() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let status = succeeds(&cluster, "quorum status").await;
    ensure!(status.contains("(final;"), "{status}");
    Ok(())
}

#[tokio::test]
async fn pin_must_be_a_revision_that_this_version_can_keep() -> Result<()> {
    for value in ["7", "1000", "0.6.0"] {
        let ended = run(&["master", "--pin-revision", value]).await?;
        ensure!(ended.stderr.contains("a log revision from 8"), "{ended:?}");
    }
    Ok(())
}
