//! Finds the masters that are registered under a ZooKeeper URL.

use std::collections::BTreeMap;

use crate::client::{CLOSE, Failure, Session};
use crate::wire::Writer;
use crate::{ZkUrl, directory};

/// Why no master was found.
#[derive(Debug, thiserror::Error)]
pub enum NoMaster {
    #[error("no master is registered in {0}")]
    Empty(ZkUrl),
    #[error("{0} (ZooKeeper): {1}")]
    Failed(String, String),
}

/// Returns the `host:port` of each master, oldest first. Every server is queried, because a
/// gateway that emulates ZooKeeper lists only itself.
///
/// # Errors
/// Returns the last error if no server reported a master.
pub async fn masters(url: &ZkUrl) -> Result<Vec<String>, NoMaster> {
    let mut found = BTreeMap::new();
    let mut last = NoMaster::Empty(url.clone());
    for server in &url.servers {
        if let Err(error) = ask(server, url, &mut found).await {
            last = NoMaster::Failed(server.clone(), error.to_string());
        }
    }
    let mut masters: Vec<String> = Vec::new();
    for master in found.into_values() {
        if !masters.contains(&master) {
            masters.push(master);
        }
    }
    if masters.is_empty() {
        Err(last)
    } else {
        Ok(masters)
    }
}

/// Adds the entries from one server, keyed by name.
async fn ask(
    server: &str,
    url: &ZkUrl,
    found: &mut BTreeMap<String, String>,
) -> Result<(), Failure> {
    let mut connection = Session::default().connect_to(server, url).await?;
    let entries = directory::read(&mut connection, url).await?;
    found.extend(entries.into_iter().map(|it| (it.name, it.address)));
    connection.ask(CLOSE, Writer::default()).await.map(|_| ())
}
