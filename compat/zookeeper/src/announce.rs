//! Registers a master in an external ZooKeeper, as Mesos masters do. Each master has an ephemeral
//! znode, and frameworks use the oldest one.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::client::{
    CLOSE, CREATE, Connection, EXISTS, Failure, NO_NODE, NODE_EXISTS, PING, Session, accepted,
};
use crate::entry::LABEL;
use crate::wire::Writer;
use crate::{Entry, ZkUrl};

/// The ping interval, which is a third of the session timeout as in ZooKeeper's own clients.
const PACE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_secs(1);

/// The flags for an ephemeral, sequential znode.
const EPHEMERAL_SEQUENTIAL: i32 = 3;

/// Keeps the entry in ZooKeeper while `usable` is true, and returns when its sender is dropped.
/// Failures are retried, and repeats of the same error are logged once.
pub async fn announce(url: ZkUrl, entry: Entry, mut usable: watch::Receiver<bool>) {
    let mut told = String::new();
    // The last value remains readable after the sender is dropped.
    while usable.has_changed().is_ok() && usable.wait_for(|usable| *usable).await.is_ok() {
        if let Err(error) = keep(&url, &entry, &mut usable).await {
            let error = error.to_string();
            if error != told {
                tracing::warn!(%url, %error, "cannot register in ZooKeeper; retrying");
                told = error;
            }
            tokio::time::sleep(PAUSE).await;
        } else {
            told.clear();
        }
    }
}

/// Runs one session until it is lost or this master becomes unusable.
async fn keep(
    url: &ZkUrl,
    entry: &Entry,
    usable: &mut watch::Receiver<bool>,
) -> Result<(), Failure> {
    let mut session = Session::default();
    let mut connection = session.connect(url).await?;
    create(&mut connection, url, entry).await?;
    tracing::info!(%url, "registered in ZooKeeper");
    loop {
        let withdrawn = usable.wait_for(|usable| !usable);
        if timeout(PACE, withdrawn).await.is_ok() {
            connection.ask(CLOSE, Writer::default()).await?;
            return Ok(());
        }
        if let Err(error) = connection.ask(PING, Writer::default()).await {
            tracing::info!(%url, %error, "ZooKeeper connection closed");
            connection = session.connect_again(url).await?;
        }
    }
}

/// Creates the entry and any missing parent znodes.
async fn create(connection: &mut Connection, url: &ZkUrl, entry: &Entry) -> Result<(), Failure> {
    let ends = url.path.match_indices('/').skip(1).map(|(at, _)| at);
    for end in ends.chain([url.path.len()]) {
        let folder = &url.path[..end];
        let asked = Writer::default().buffer(folder.as_bytes()).bool(false);
        // Check for existence first, which is allowed even without permission to create.
        if connection.ask(EXISTS, asked).await? == NO_NODE {
            let code = connection
                .ask(CREATE, new_node(url, folder, b"", 0))
                .await?;
            accepted("creating a parent znode", code, &[NODE_EXISTS])?;
        }
    }
    let path = format!("{}/{LABEL}", url.path);
    let node = new_node(url, &path, entry.json().as_bytes(), EPHEMERAL_SEQUENTIAL);
    let code = connection.ask(CREATE, node).await?;
    accepted("creating the master's znode", code, &[])
}

fn new_node(url: &ZkUrl, path: &str, data: &[u8], flags: i32) -> Writer {
    const READ: i32 = 1;
    const ALL: i32 = 31;
    let node = Writer::default().buffer(path.as_bytes()).buffer(data);
    // Anyone can read the entry. With a password, only its owner can change it.
    let node = match url.credential {
        Some(_) => {
            let anyone = node.int(2).int(READ).buffer(b"world").buffer(b"anyone");
            anyone.int(ALL).buffer(b"auth").buffer(b"")
        }
        None => node.int(1).int(ALL).buffer(b"world").buffer(b"anyone"),
    };
    node.int(flags)
}
