//! Two name servers on the loopback interface of a test's own network, which the test can silence.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use parking_lot::{Mutex, MutexGuard};

use crate::own_machines::shell;

const HEADER_BYTES: usize = 12;
const TYPE_A: [u8; 2] = [0, 1];

#[derive(Debug, Default)]
pub struct Zone {
    pub records: BTreeMap<String, Vec<Ipv4Addr>>,
    /// How many of the servers are silent, beginning with the first.
    pub silent_servers: usize,
    /// The names for which no server responds.
    pub unanswered: BTreeSet<String>,
}

#[derive(Debug, Clone, Default)]
pub struct NameServers(Arc<Mutex<Zone>>);

impl NameServers {
    /// Makes them the only name servers of this mount namespace. `options` are those of
    /// `resolv.conf`.
    pub fn start(dir: &Path, options: &str) -> Result<Self> {
        let servers = Self::default();
        let mut settings = format!("options {options}\n");
        for (place, ip) in ["127.0.0.53", "127.0.0.54"].into_iter().enumerate() {
            let (socket, servers) = (UdpSocket::bind((ip, 53))?, servers.clone());
            std::thread::spawn(move || servers.serve(&socket, place));
            settings += &format!("nameserver {ip}\n");
        }
        let path = dir.join("resolv.conf");
        std::fs::write(&path, settings)?;
        // With systemd-resolved, the file is a link into /run, which is empty here.
        shell(&format!(
            r#"file=$(readlink -m /etc/resolv.conf)
            test -e "$file" || install -D /dev/null "$file"
            mount --bind {} "$file""#,
            path.display()
        ))?;
        Ok(servers)
    }

    pub fn zone(&self) -> MutexGuard<'_, Zone> {
        self.0.lock()
    }

    fn serve(&self, socket: &UdpSocket, place: usize) -> std::io::Result<()> {
        let mut query = [0; 512];
        loop {
            let (length, client) = socket.recv_from(&mut query)?;
            if let Some(response) = self.zone().respond(&query[..length], place) {
                socket.send_to(&response, client)?;
            }
        }
    }
}

impl Zone {
    fn respond(&self, query: &[u8], place: usize) -> Option<Vec<u8>> {
        let mut labels = Vec::new();
        let mut end = HEADER_BYTES;
        while let length @ 1.. = usize::from(*query.get(end)?) {
            labels.push(String::from_utf8_lossy(query.get(end + 1..=end + length)?));
            end += 1 + length;
        }
        let name = labels.join(".");
        if place < self.silent_servers || self.unanswered.contains(&name) {
            return None;
        }
        let known = self.records.get(&name);
        let wants_ipv4 = query.get(end + 1..end + 3)? == TYPE_A;
        let found = known.filter(|_| wants_ipv4).cloned().unwrap_or_default();
        let no_such_name = if known.is_some() { 0 } else { 3 };
        let count = u8::try_from(found.len()).ok()?;
        let mut response = query[..2].to_vec();
        response.extend([0x81, 0x80 | no_such_name, 0, 1, 0, count, 0, 0, 0, 0]);
        response.extend(query.get(HEADER_BYTES..end + 5)?);
        for ip in found {
            // The name of the question, type A, class IN, a lifetime of 30 seconds, and 4 bytes.
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 30, 0, 4]);
            response.extend(ip.octets());
        }
        Some(response)
    }
}
