//! Registers a master in an external ZooKeeper, as Mesos masters do. Each master has an ephemeral
//! znode, and frameworks use the oldest one.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::client::{CLOSE, CREATE, Connection, Failure, PING, Session, accepted, new_node};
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
    let mut reported = String::new();
    // The last value remains readable after the sender is dropped.
    while usable.has_changed().is_ok() && usable.wait_for(|usable| *usable).await.is_ok() {
        if let Err(error) = keep(&url, &entry, &mut usable).await {
            let error = error.to_string();
            if error != reported {
                tracing::warn!(%url, %error, "cannot register in ZooKeeper; retrying");
                reported = error;
            }
            tokio::time::sleep(PAUSE).await;
        } else {
            reported.clear();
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
    connection.create_directory(url).await?;
    let path = format!("{}/{LABEL}", url.path);
    let node = new_node(url, &path, entry.json().as_bytes(), EPHEMERAL_SEQUENTIAL);
    let code = connection.ask(CREATE, node).await?;
    accepted("creating the master's znode", code, &[])
}
