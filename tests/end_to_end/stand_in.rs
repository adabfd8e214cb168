//! A client that starts at a gateway or at a master's ZooKeeper emulation finds addresses that it
//! can use.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::scheduler::{Call, Event, call};
use caprock_proto::mesos::v1::{MasterInfo, master};
use caprock_tests::cluster::free_ports;
use caprock_tests::{Cluster, eventually, framework, wire};
use serde_json::Value;

use crate::handover::lead;
use crate::libmesos::Driver;
use crate::program::given;

/// Returns every spelling of the address in a `MasterInfo`.
fn addresses_in(info: Option<MasterInfo>) -> Result<Vec<String>> {
    let info = info.context("no MasterInfo")?;
    let address = info.address.clone().context("no address")?;
    Ok(vec![
        SocketAddr::from((info.ip.to_le_bytes(), u16::try_from(info.port)?)).to_string(),
        info.pid().replace("master@", ""),
        format!("{}:{}", info.hostname(), info.port),
        format!("{}:{}", address.ip(), address.port),
        format!("{}:{}", address.hostname(), address.port),
    ])
}

/// Returns the distinct addresses that the Mesos API at `server` gives for the master.
async fn named_by(server: &str) -> Result<Vec<String>> {
    let redirect = wire::get(server, "/master/redirect").await?;
    ensure!(redirect.status == 307, "{}", redirect.text());
    let location = redirect.header("location").context("no location")?;
    let mut named = vec![location.replace("//", "")];

    for path in ["/state", "/master/state?jsonp=f"] {
        let text = wire::get(server, path).await?.text();
        let state: Value = serde_json::from_str(text.trim_matches(['f', '(', ')']))?;
        let field = |pointer| state.pointer(pointer).and_then(Value::as_str).unwrap_or("");
        let pids = ["/leader", "/pid", "/leader_info/pid"];
        named.extend(pids.map(|it| field(it).replace("master@", "")));
        let port = &state["leader_info"]["port"];
        named.extend(
            ["/hostname", "/leader_info/hostname"].map(|it| format!("{}:{port}", field(it))),
        );
    }

    for media in [MediaType::Json, MediaType::Protobuf] {
        let headers = [("Content-Type", media.as_str()), ("Accept", media.as_str())];
        let get_master = master::Call {
            r#type: Some(master::call::Type::GetMaster as i32),
            ..Default::default()
        };
        let body = wire::encoded(media, &get_master);
        let answer = wire::post(server, "/api/v1", &headers, &body).await?;
        let response: master::Response = caprock_proto::decode(media, answer.body)?;
        named.extend(addresses_in(
            response.get_master.and_then(|it| it.master_info),
        )?);

        let subscribe = Call {
            r#type: Some(call::Type::Subscribe as i32),
            subscribe: Some(call::Subscribe {
                framework_info: framework::info("reader"),
                ..Default::default()
            }),
            ..Default::default()
        };
        let body = wire::encoded(media, &subscribe);
        let stream = wire::ask(server, "/api/v1/scheduler", &headers, &body).await?;
        let chunk = stream.first_chunk().await?.body;
        let record = chunk.splitn(2, |byte| *byte == b'\n').last();
        let event: Event = caprock_proto::decode(media, record.unwrap_or_default().to_vec())?;
        named.extend(addresses_in(
            event.subscribed.and_then(|it| it.master_info),
        )?);
    }
    let mut named = Vec::from_iter(named.iter().map(|it| it.replace("localhost", "127.0.0.1")));
    named.sort();
    named.dedup();
    Ok(named)
}

#[tokio::test]
async fn gateway_names_itself_and_a_master_names_the_leader() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let behind_nat = ["--advertise=127.0.0.9:7000"];
    let behind_nat = cluster.start_gateway(&behind_nat).await?;
    for _ in 0..2 {
        let leader = cluster.masters[cluster.leader().await].address();
        assert_eq!(named_by(&leader).await?, [leader]);
        assert_eq!(named_by(&gateway.address()).await?, [gateway.address()]);
        assert_eq!(named_by(&behind_nat.address()).await?, ["127.0.0.9:7000"]);
        let killed = cluster.kill_leader().await;
        cluster.masters[killed].start_again()?;
        cluster.wait_until_caught_up(killed).await;
    }
    // Most HTTP libraries accept gzip, in which the leader's address would stay.
    let gzip = [("Accept-Encoding", "gzip")];
    let state = wire::get_with(&gateway.address(), "/state", &gzip).await?;
    let state: Value = serde_json::from_slice(&state.body)?;
    assert_eq!(state["leader"], format!("master@{}", gateway.address()));
    Ok(())
}

#[tokio::test]
async fn gateway_names_itself_to_a_libmesos_driver() -> Result<()> {
    let Some(libmesos) = given("CAPROCK_TEST_LIBMESOS") else {
        return Ok(());
    };
    let cluster = Cluster::start(1, 0).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let arguments = [&gateway.address(), "master=1"];
    let driver = Driver::start_in(&libmesos, cluster.dir.path(), &arguments)?;
    assert_eq!(
        driver.hears("master").await,
        format!("master@{}", gateway.address())
    );
    Ok(())
}

#[tokio::test]
async fn zookeeper_emulation_lists_the_other_members_after_its_master() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    let server = format!("127.0.0.1:{}", free_ports(1)?[0]);
    cluster.masters[1].kill();
    cluster.masters[1].set_flag(&format!("--zk-listen={server}"));
    cluster.masters[1].start_again()?;
    let url = format!("zk://{server}/mesos").parse()?;
    let lists = async |places: &[usize]| {
        let wanted = Vec::from_iter(places.iter().map(|it| cluster.masters[*it].address()));
        eventually("the masters are listed", async || {
            let listed = caprock_zookeeper::masters(&url).await?;
            ensure!(listed == wanted, "{listed:?}");
            Ok(())
        })
        .await;
    };
    lists(&[1, 0, 2]).await;
    eventually("the removal", async || {
        lead(&cluster, 0).await;
        cluster.admin().remove_member(3, false).await
    })
    .await;
    lists(&[1, 0]).await;
    Ok(())
}
