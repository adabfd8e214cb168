//! Follows the machine to another IP address, as after a boot with DHCP.
//!
//! A configured address that the machine does not have may be translated, as in a container. It is
//! therefore given up only if the machine once had it, which a file in the data directory records.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;

use caprock_master_state::config::MasterConfig;
use caprock_process::atomic_file::{self, Survives};
use caprock_process::own_address::Own;
use caprock_process::threads;

const FILE: &str = "own-address";

/// Returns the address of this master if it is an IP address that the machine may lose. `--listen`
/// and `--advertise` mean what they say.
fn configured(config: &MasterConfig) -> Option<SocketAddr> {
    if config.advertise.is_some() || !config.listen.ip().is_unspecified() {
        return None;
    }
    let address: SocketAddr = config.advertised_address().parse().ok()?;
    Some(address).filter(|it| !it.ip().is_loopback())
}

fn is_missing(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_err_and(|it| it.kind() == ErrorKind::AddrNotAvailable)
}

fn is_recorded(data_dir: &Path, ip: IpAddr) -> bool {
    let text = threads::compute(true, || std::fs::read_to_string(data_dir.join(FILE)));
    text.is_ok_and(|it| it.trim().parse() == Ok(ip))
}

/// Records that the machine has its configured address, if it does. Returns whether that is done.
pub(crate) fn record(config: &MasterConfig) -> bool {
    let Some(ip) = configured(config).map(|it| it.ip()) else {
        return true;
    };
    if is_missing(ip) {
        return false;
    }
    if is_recorded(&config.data_dir, ip) {
        return true;
    }
    let (path, line) = (config.data_dir.join(FILE), format!("{ip}\n"));
    let write = || atomic_file::replace(&path, line.as_bytes(), Survives::PowerFailure);
    let written = threads::compute(true, write);
    if let Err(error) = &written {
        tracing::warn!(%error, path = %path.display(), "cannot record this machine's address");
    }
    written.is_ok()
}

/// Returns the address that the machine has instead of its configured one, if it has lost that.
pub(crate) async fn instead(config: &MasterConfig) -> Option<SocketAddr> {
    let lost = configured(config).filter(|it| is_missing(it.ip()))?;
    if !is_recorded(&config.data_dir, lost.ip()) {
        return None;
    }
    let others = config.quorum.iter().filter(|(id, _)| **id != config.id);
    let own = Own {
        advertised: config.listen.to_string(),
        bound: config.listen,
        masters: others.map(|(_, address)| address.clone()).collect(),
    };
    let ip = own.published().await.address.ip();
    // While the network comes up, the machine may have no address, or only one of another protocol.
    let is_usable = !ip.is_loopback() && ip.is_ipv4() == lost.is_ipv4();
    is_usable.then(|| SocketAddr::new(ip, lost.port()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No machine has this address, which is reserved for documentation.
    const LOST: &str = "192.0.2.77";

    #[test]
    fn only_an_address_that_the_machine_once_had_is_given_up() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = MasterConfig {
            data_dir: dir.path().to_owned(),
            listen: "0.0.0.0:5050".parse().unwrap(),
            ..MasterConfig::default()
        };
        config.quorum.insert(config.id, format!("{LOST}:5050"));
        let ip = configured(&config).unwrap().ip();
        assert!(!record(&config), "it may be translated");
        assert!(!is_recorded(dir.path(), ip));
        std::fs::write(dir.path().join(FILE), format!("{LOST}\n")).unwrap();
        assert!(is_recorded(dir.path(), ip));

        config.advertise = Some(format!("{LOST}:5050"));
        assert_eq!(configured(&config), None);
    }
}
