//! Tests that volumes keep their data while they are resized across failures, and that read-only
//! volumes cannot be written.

use anyhow::{Context, Result};
use caprock_model::{Resources, Scalar};
use caprock_proto::mesos::v1::offer::{self, operation};
use caprock_proto::mesos::v1::{self, Offer, OperationState, Resource, TaskState, master, value};
use caprock_tests::framework::scalar;
use caprock_tests::operations::{
    accept, create, finished, launch, of_kind, offer_with, reserve, reserved, volume,
};
use caprock_tests::{Cluster, Framework, eventually, wire};

use crate::reservations::{agent_of, pending, resources_at, total_of};

fn grow(of: Resource, by: u32, id: &str) -> offer::Operation {
    offer::Operation {
        grow_volume: Some(operation::GrowVolume {
            volume: of,
            addition: reserved(&format!("disk:{by}")).remove(0),
        }),
        ..of_kind(operation::Type::GrowVolume, id)
    }
}

/// Sends an operator's SHRINK_VOLUME call.
async fn shrink(cluster: &Cluster, of: Resource, by: f64) -> Result<()> {
    let call = master::call::ShrinkVolume {
        agent_id: agent_of(cluster).await?.agent_info.id,
        volume: of,
        subtract: value::Scalar { value: by },
    };
    let call = master::Call {
        r#type: Some(master::call::Type::ShrinkVolume as i32),
        shrink_volume: Some(call),
        ..master::Call::default()
    };
    cluster.operator().call(call).await?;
    Ok(())
}

/// Reserves disk space, creates a volume from part of it, and writes a file to the volume.
async fn written(framework: &mut Framework, of: &Resource) -> Result<()> {
    let offer = framework.offer(0.1).await?;
    let operations = vec![
        reserve("disk:256", ""),
        create(of.clone(), ""),
        launch("writer", "echo kept > data/file", &offer, of.clone()),
    ];
    accept(framework, &offer, operations).await?;
    framework
        .wait_for("writer", TaskState::TaskFinished)
        .await?;
    Ok(())
}

/// Returns one offer with the volume and the agent's other resources. If they are in separate
/// offers, both are declined so that they are merged.
async fn whole_offer(framework: &mut Framework) -> Result<Offer> {
    loop {
        let offer = offer_with(framework, "v1").await?;
        if framework.offers.is_empty() && scalar(&offer.resources, "disk") > 64.0 {
            return Ok(offer);
        }
        let parts = std::mem::take(&mut framework.offers).into_iter();
        let parts = parts.chain([offer]).map(|part| part.id).collect();
        framework.scheduler().decline(parts, Some(0.0)).await?;
    }
}

async fn run(framework: &mut Framework, task: &str, command: &str, of: &Resource) -> Result<()> {
    let offer = offer_with(framework, "v1").await?;
    let operations = vec![launch(task, command, &offer, of.clone())];
    accept(framework, &offer, operations).await?;
    framework.wait_for(task, TaskState::TaskFinished).await?;
    Ok(())
}

/// Waits until the master and the agent both report the volume with this size, and the rest of the
/// reservation as plain disk.
async fn wait_for_size(cluster: &Cluster, size: i64) {
    eventually(&format!("a volume of {size} MB"), async || {
        let text = |error: anyhow::Error| error.to_string();
        let total = total_of(cluster).await.map_err(text)?;
        let address = cluster.agents[0].address();
        let at_agent = resources_at(&address).await.map_err(text)?;
        let is_volume = |entry: &caprock_model::Resource| entry.persistence_id().is_some();
        let disk = |of: &Resources| of.quantities().get("disk");
        let (volumes, rest) = (total.filter(is_volume), total.reserved());
        let is_resized =
            disk(&volumes) == Scalar::from_units(size) && disk(&rest) == Scalar::from_units(256);
        let waiting = pending(cluster).await.map_err(text)?;
        if is_resized && at_agent == total && waiting == 0 {
            return Ok(());
        }
        Err(format!("{waiting} pending; {total} and {at_agent}"))
    })
    .await;
}

#[tokio::test]
async fn a_volume_grows_and_shrinks_while_leaders_die_and_keeps_its_data() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    // The gateway ensures that each call is applied once across failovers.
    let gateway = cluster.start_gateway(&[]).await?;
    let mut framework = Framework::subscribe(gateway.address().parse()?, "resizing").await?;
    let small = volume(64, "v1");
    written(&mut framework, &small).await?;

    let offer = whole_offer(&mut framework).await?;
    accept(&framework, &offer, vec![grow(small, 64, "op-grow")]).await?;
    // The operation is in the log. The next leader must deliver it if the agent has not received
    // it.
    let killed = cluster.kill_leader().await;
    let status = finished(&mut framework, "op-grow").await?;
    let state = status.state();
    assert_eq!(state, OperationState::OperationFinished, "{status:?}");
    wait_for_size(&cluster, 128).await;
    let large = volume(128, "v1");
    let read = "test \"$(cat data/file)\" = kept";
    run(&mut framework, "after-growth", read, &large).await?;
    cluster.masters[killed].start_again()?;
    cluster.wait_until_caught_up(killed).await;

    shrink(&cluster, large, 96.0).await?;
    cluster.kill_leader().await;
    wait_for_size(&cluster, 32).await;
    // The framework's offers came from the leader that died.
    framework.connect().await?;
    run(&mut framework, "after-shrinking", read, &volume(32, "v1")).await?;
    cluster.assert_members_agree().await;
    Ok(())
}

#[tokio::test]
async fn the_files_of_a_volume_are_read_through_the_sandbox() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "browsing").await?;
    let of = volume(64, "v1");
    written(&mut framework, &of).await?;
    let offer = offer_with(&mut framework, "v1").await?;
    // Symlinks that the task creates must not be followed.
    let command = "ln -s /etc out; ln -s ../../../../../../../../../meta up; echo x > data/x; \
        ln -s /etc data/out; touch ready; exec sleep 1000";
    let operations = vec![launch("browsed", command, &offer, of)];
    accept(&framework, &offer, operations).await?;
    framework
        .wait_for("browsed", TaskState::TaskRunning)
        .await?;

    let framework_id = framework.id().to_string();
    let latest = format!("/frameworks/{framework_id}/executors/browsed/runs/latest");
    let address = cluster.agents[0].address();
    let get = async |what: &str, path: &str| {
        let url = format!("/files/{what}?path={latest}/{path}&offset=0");
        wire::get(&address, &url).await
    };
    eventually("the task has written", async || {
        let status = get("read", "ready").await?.status;
        anyhow::ensure!(status == 200, "{status}");
        Ok(())
    })
    .await;
    let directory = get("browse", "data").await?.text();
    assert!(
        directory.contains("data/file") && directory.contains("data/x"),
        "{directory}"
    );
    assert_eq!(
        get("read", "data/x").await?.text(),
        r#"{"data":"x\n","offset":0}"#
    );
    assert_eq!(get("download", "data/x").await?.text(), "x\n");
    for bad in ["out/passwd", "up", "data/out/passwd", "data/../../x"] {
        assert_eq!(get("read", bad).await?.status, 404, "{bad}");
    }
    Ok(())
}

fn read_only(mut of: Resource) -> Resource {
    let disk = of.disk.as_mut();
    if let Some(used) = disk.and_then(|disk| disk.volume.as_mut()) {
        used.mode = v1::volume::Mode::Ro as i32;
    }
    of
}

#[tokio::test]
async fn read_only_volume_cannot_be_written() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        // Without root, volumes are symlinks, as with Mesos' filesystem/posix isolator, and cannot
        // be read-only.
        return Ok(());
    }
    let cluster = Cluster::start(1, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "reading").await?;
    let of = volume(64, "v1");
    written(&mut framework, &of).await?;
    let directory = cluster.dir.path().join("agent-1/volumes/roles/test/v1");
    let try_to_write = format!(
        "test \"$(cat data/file)\" = kept && ! touch data/new && ! touch {}/new",
        directory.display()
    );
    run(
        &mut framework,
        "reader",
        &try_to_write,
        &read_only(of.clone()),
    )
    .await?;
    // Only that task's mount was read-only, so the next task can write.
    run(&mut framework, "writer-again", "touch data/new", &of).await?;
    let name = directory.join("new");
    name.exists().then_some(()).context("it is written")
}
