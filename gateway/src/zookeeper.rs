//! Lets frameworks that are configured with `zk://` discover this master or gateway.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use caprock_http::server;
use caprock_process::supervise;
use caprock_process::version::MESOS_VERSION;
use caprock_quorum::Leadership;
use caprock_zookeeper::Entry;
pub use caprock_zookeeper::{MesosMasters, ZooKeeperFlags};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// After this long without a leader, frameworks are directed elsewhere, because this process may be
/// partitioned.
const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the list of the other masters is compared with the members and their IP addresses.
const LIST_INTERVAL: Duration = Duration::from_secs(1);

/// What a master contributes to its entries. A gateway has none of it.
#[derive(Debug)]
pub struct Member {
    /// The master's own address in `members`.
    pub address: String,
    /// The `host:port` of every member.
    pub members: watch::Receiver<Vec<String>>,
    /// While this is true, no agent or framework is directed to this master.
    pub awaits_import: watch::Receiver<bool>,
    /// Receives the Mesos masters that are registered at `--zk-announce`.
    pub mesos_masters: watch::Sender<MesosMasters>,
}

/// Directs frameworks to `address` until the handle is dropped. If its IP is unspecified, the
/// IP that the framework connected to is used.
pub fn start(
    flags: &ZooKeeperFlags,
    address: SocketAddr,
    member: Option<Member>,
    mut leadership: watch::Receiver<Leadership>,
) -> anyhow::Result<AbortOnDropHandle<()>> {
    let (usable, announced) = (watch::Sender::new(false), watch::Sender::new(false));
    let is_member = member.is_some();
    let others = match &member {
        Some(member) if flags.zk_listen.is_some() => other_masters(member, address),
        // A gateway lists no masters, because its clients must stay with it.
        _ => watch::channel(Vec::new()).1,
    };
    let (mut awaits_import, mesos_masters) = match member {
        Some(member) => (member.awaits_import, member.mesos_masters),
        None => (watch::channel(false).1, watch::Sender::default()),
    };
    let id = uuid::Uuid::new_v4().to_string();
    let entry = move |dialled: IpAddr| {
        let ip = ipv4(address.ip())
            .or(ipv4(dialled))
            .unwrap_or(Ipv4Addr::LOCALHOST);
        entry_of(&id, ip, address.port())
    };
    if let Some(url) = &flags.zk_announce {
        ensure!(
            ipv4(address.ip()).is_some(),
            "--zk-announce needs the IPv4 address of this process: set it with --advertise"
        );
        let entry = entry(address.ip());
        let (url, announced) = (url.clone(), announced.subscribe());
        let announce = caprock_zookeeper::announce(url, entry, announced, mesos_masters);
        tokio::spawn(supervise::essential("ZooKeeper announcement", announce));
    }
    if let Some(listen) = flags.zk_listen {
        let listener = server::bind(listen)
            .with_context(|| format!("cannot listen on {listen} (--zk-listen)"))?;
        let serve = caprock_zookeeper::serve(listener, usable.subscribe(), entry, others);
        tokio::spawn(supervise::essential("ZooKeeper server", serve));
    }
    let follow = supervise::essential("ZooKeeper leadership", async move {
        loop {
            let led = leadership.wait_for(|now| now.leader().is_some());
            let is_led = matches!(
                tokio::time::timeout(NO_LEADER_TIMEOUT, led).await,
                Ok(Ok(_))
            );
            let leads = leadership.borrow().leading_term().is_some();
            let is_ready = !*awaits_import.borrow_and_update();
            usable.send_replace(is_ready && is_led);
            announced.send_replace(is_ready && if is_member { leads } else { is_led });
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() {
                    return;
                },
                Ok(()) = awaits_import.changed() => {}
            }
        }
    });
    Ok(AbortOnDropHandle::new(tokio::spawn(follow)))
}

fn entry_of(id: &str, ip: Ipv4Addr, port: u16) -> Entry {
    Entry {
        id: id.to_owned(),
        ip,
        port,
        hostname: ip.to_string(),
        version: MESOS_VERSION.to_owned(),
    }
}

/// Follows the members other than this one, until the receiver is dropped. A member is listed once
/// its name has resolved, so that no client waits for a name server.
fn other_masters(member: &Member, own: SocketAddr) -> watch::Receiver<Vec<Entry>> {
    let (own_name, members) = (member.address.clone(), member.members.clone());
    let list = move || -> Vec<Entry> {
        let names = members.borrow().clone();
        let entries = names
            .iter()
            .filter(|it| **it != own_name)
            .filter_map(|name| {
                // A name server may change the order in each answer.
                let found = caprock_resolver::prefetch(name).into_iter().min()?;
                let entry = entry_of(name, ipv4(found.ip())?, found.port());
                (found != own).then_some(entry)
            });
        entries.collect()
    };
    let (sender, receiver) = watch::channel(list());
    tokio::spawn(async move {
        while !sender.is_closed() {
            tokio::time::sleep(LIST_INTERVAL).await;
            let entries = list();
            if *sender.borrow() != entries {
                sender.send_replace(entries);
            }
        }
    });
    receiver
}

/// Returns the IPv4 form of `ip`, because libmesos supports only IPv4.
fn ipv4(ip: IpAddr) -> Option<Ipv4Addr> {
    match ip.to_canonical() {
        IpAddr::V4(ip) if !ip.is_unspecified() => Some(ip),
        _ => None,
    }
}
