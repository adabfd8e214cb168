//! Finds the masters that are registered under a ZooKeeper URL.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::ZkUrl;
use crate::client::{CLOSE, Failure, GET_CHILDREN, GET_DATA, NO_NODE, Session, accepted};
use crate::entry::LABEL;
use crate::wire::{Reader, Writer};

/// Returns the `host:port` of each master, oldest first. Every server is queried, because a master
/// that emulates ZooKeeper knows only itself.
///
/// # Errors
/// Returns the last error if no server reported a master.
pub async fn masters(url: &ZkUrl) -> Result<Vec<String>, String> {
    let mut found = BTreeMap::new();
    let mut last = format!("no master is registered in {url}");
    for server in &url.servers {
        if let Err(error) = ask(server, url, &mut found).await {
            last = format!("{server} (ZooKeeper): {error}");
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
    let directory = Writer::default().buffer(url.path.as_bytes()).bool(false);
    let (code, names) = connection.get(GET_CHILDREN, directory).await?;
    accepted("listing the masters", code, &[NO_NODE])?;
    let names = if code == 0 {
        Reader(&names).texts()?
    } else {
        Vec::new()
    };
    for name in names.into_iter().filter(|name| name.starts_with(LABEL)) {
        let path = format!("{}/{name}", url.path);
        let entry = Writer::default().buffer(path.as_bytes()).bool(false);
        let (code, data) = connection.get(GET_DATA, entry).await?;
        // The entry may have been deleted in the meantime.
        accepted("reading a master's znode", code, &[NO_NODE])?;
        if code == 0
            && let Some(address) = address(Reader(&data).buffer()?)
        {
            found.insert(name.to_owned(), address);
        }
    }
    connection.ask(CLOSE, Writer::default()).await.map(|_| ())
}

/// Extracts the address from a `MasterInfo`.
fn address(entry: &[u8]) -> Option<String> {
    let entry: Value = serde_json::from_slice(entry).ok()?;
    let (_, address) = entry["pid"].as_str()?.split_once('@')?;
    Some(address.to_owned())
}
