//! Waits until host ports can be mapped again. A pod's ports are offered before it is detached, and
//! a failed detach is retried later. Until then the old mapping receives the traffic, because the
//! first rule that matches wins.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use crate::error::Error;
use crate::ports::PortMapping;
use crate::record::Record;
use crate::request::{Network, Request};
use crate::{Networks, REMOVALS_MAX, blocking, containers_in};

const POLL: Duration = Duration::from_millis(100);

impl Networks {
    /// Waits until no other container maps a host port of the request. Fails if one still does
    /// after all retries of a detach are due.
    pub async fn wait_for_ports(&self, container: &str, request: &Request) -> Result<(), Error> {
        let Network::Joined(all) = &request.network else {
            return Ok(());
        };
        let ports: Vec<PortMapping> = all.iter().flat_map(|it| &it.ports).copied().collect();
        if ports.is_empty() {
            return Ok(());
        }
        let settings = &self.shared.settings;
        let deadline = Instant::now() + settings.retry_delay * REMOVALS_MAX;
        loop {
            let (dir, own, ports) = (
                settings.state_dir.clone(),
                container.to_owned(),
                ports.clone(),
            );
            let found = blocking(move || holder(&dir, &own, &ports)).await?;
            match found.map_err(|error| Error::io("list the port mappings", error))? {
                None => return Ok(()),
                Some((port, container)) if Instant::now() > deadline => {
                    return Err(Error::PortInUse { port, container });
                }
                Some(_) => tokio::time::sleep(POLL).await,
            }
        }
    }
}

/// Returns one of the host ports that a container other than `own` maps, and that container.
fn holder(state_dir: &Path, own: &str, ports: &[PortMapping]) -> io::Result<Option<(u16, String)>> {
    for container in containers_in(state_dir)?.into_iter().filter(|it| it != own) {
        // An unreadable record was only partly written, so no plugin has run.
        let Ok(Some(record)) = Record::read(&state_dir.join(&container)) else {
            continue;
        };
        let mapped = record
            .networks
            .iter()
            .flat_map(|it| it.status().port_mappings);
        for old in mapped {
            let is_same = |new: &&PortMapping| {
                old.host_port == u32::from(new.host_port) && old.protocol() == new.protocol.as_str()
            };
            if let Some(new) = ports.iter().find(is_same) {
                return Ok(Some((new.host_port, container)));
            }
        }
    }
    Ok(None)
}
