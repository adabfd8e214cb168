//! The committed log revision and its pin.
//! `script/rolling-upgrade` runs the released binaries.

mod choice;

use anyhow::{Result, ensure};
use caprock_registry::OLDEST_REVISION;
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::{Cluster, fixtures};

use crate::command::run;
use crate::quorum_faults::succeeds;

#[tokio::test]
async fn old_cluster_has_the_floor_as_soon_as_a_majority_serves() -> Result<()> {
    let (release, dir) = (fixtures::release("b59d11f"), test_dir()?);
    fixtures::unpack(&release.join("masters.tar.gz"), dir.path())?;
    let members = fixtures::expected(&release)?["members"]
        .as_array()
        .map_or(0, Vec::len);
    let pin = format!("--pin-revision={OLDEST_REVISION}");
    let mut cluster = Cluster::start_masters(dir, &free_ports(members)?, &[pin.as_str()])?;
    cluster.masters[0].kill();
    succeeds(&cluster, "weight set role 2").await;
    let status = succeeds(&cluster, "quorum status").await;
    let floor = format!("Log revision: {OLDEST_REVISION} ");
    ensure!(status.contains(&floor), "{status}");

    cluster.masters[0].start_again()?;
    cluster.assert_members_agree().await;
    Ok(())
}

#[tokio::test]
async fn new_cluster_has_the_newest_revision_as_soon_as_it_serves() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let status = succeeds(&cluster, "quorum status").await;
    ensure!(status.contains("(final;"), "{status}");
    Ok(())
}

#[test]
fn package_checks_the_floor_of_this_version() {
    let script = include_str!("../../packaging/debian/caprock.preinst");
    let previous = caprock_model::release::PREVIOUS;
    assert!(script.contains(&format!("\nprevious={previous}\nfloor={OLDEST_REVISION}\n")));
}

#[tokio::test]
async fn pin_must_be_a_revision_that_this_version_can_keep() -> Result<()> {
    for (value, expected) in [
        ("11", "remove the pin from every master"),
        ("1000", "expected a log revision"),
        ("0.9.0", "expected a log revision"),
    ] {
        let ended = run(&["master", "--pin-revision", value]).await?;
        ensure!(ended.stderr.contains(expected), "{ended:?}");
    }
    Ok(())
}
