//! The addresses of the quorum, or of gateways.

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use crate::ClientError;
use crate::members::Members;
use crate::tls::HTTPS;

/// A list of `host:port` or `https://host:port` addresses. Clients learn the other members of the
/// cluster from them, and start with the master that responded last. Clones share what is learned.
/// A name with several IP addresses counts as several masters.
#[derive(Clone)]
pub struct Masters {
    addresses: Vec<String>,
    preferred: usize,
    learns: bool,
    /// It is created on first use, because a program parses its flags before it sets a store.
    members: Arc<OnceLock<Mutex<Members>>>,
}

impl fmt::Debug for Masters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Masters")
            .field("addresses", &self.addresses)
            .field("preferred", &self.preferred)
            .finish()
    }
}

impl PartialEq for Masters {
    fn eq(&self, other: &Self) -> bool {
        (&self.addresses, self.preferred) == (&other.addresses, other.preferred)
    }
}

impl Eq for Masters {}

impl Masters {
    /// Returns a list whose clients use only these addresses, for example to inspect one master.
    #[must_use]
    pub fn pinned(&self) -> Self {
        Self {
            learns: false,
            members: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns the given and the learned addresses, starting with the one that answered last.
    pub fn known(&self) -> Vec<String> {
        self.members().directory.in_order()
    }

    /// Works like [`Self::known`], with an `IP@host:port` for each master behind a shared name.
    pub(crate) fn servers(&self) -> Vec<String> {
        self.members().servers()
    }

    /// Waits until some address is usable. A first lookup can take longer than any timeout that
    /// suits a master.
    pub(crate) async fn resolved(&self) {
        caprock_resolver::wait_for_any(&self.known()).await;
    }

    /// Returns whether any of them has answered this client and identified itself as a master.
    pub fn has_reached_a_master(&self) -> bool {
        self.members().has_reached_a_master
    }

    pub(crate) fn members(&self) -> MutexGuard<'_, Members> {
        let members = self.members.get_or_init(|| {
            let given = self.in_order().map(|(_, it)| it.to_owned()).collect();
            Mutex::new(Members::new(given, self.learns))
        });
        members.lock()
    }

    /// Returns the given addresses, starting with the preferred one.
    pub fn in_order(&self) -> impl Iterator<Item = (usize, &str)> {
        let n = self.addresses.len();
        (0..n).map(move |i| {
            let at = (self.preferred + i) % n;
            (at, self.addresses[at].as_str())
        })
    }

    /// Returns the preferred address.
    pub fn first(&self) -> &str {
        &self.addresses[self.preferred]
    }

    /// Starts at this address. Earlier clones are not affected.
    pub fn prefer(&mut self, at: usize) {
        self.preferred = at % self.addresses.len();
        self.members = Arc::default();
    }

    /// Moves to the next address after a failure.
    pub fn rotate(&mut self) {
        self.prefer(self.preferred + 1);
    }

    /// Returns the list as it was given.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }
}

/// Hides everything before the last `@`, for error messages. A password may contain any character.
pub fn without_password(text: &str) -> String {
    match text.rsplit_once('@') {
        Some((before, rest)) if before.contains(':') => format!("***@{rest}"),
        _ => text.to_owned(),
    }
}

impl FromStr for Masters {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<Self, ClientError> {
        let addresses: Vec<String> = text
            .split(',')
            .map(str::trim)
            .filter(|a| !a.is_empty())
            .map(normalized)
            .collect();
        let valid = |a: &String| {
            let address = a.strip_prefix(HTTPS).unwrap_or(a);
            let has_password = address
                .rsplit_once('@')
                .is_some_and(|it| it.0.contains(':'));
            let parts = address.rsplit_once(':').filter(|_| !has_password);
            parts.is_some_and(|(host, port)| {
                !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
            })
        };
        if addresses.is_empty() || !addresses.iter().all(valid) {
            return Err(ClientError::BadAddress(without_password(text)));
        }
        Ok(Masters {
            addresses,
            preferred: 0,
            learns: true,
            members: Arc::default(),
        })
    }
}

/// Normalizes to `host:port`, but keeps `https://` because it selects the protocol.
fn normalized(address: &str) -> String {
    let address = address.trim_end_matches('/');
    match address.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest.to_owned(),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => format!("{HTTPS}{rest}"),
        _ => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_list_with_and_without_scheme() {
        let m: Masters = "http://a:1/, b:2,".parse().unwrap();
        assert_eq!(m.addresses(), ["a:1", "b:2"]);
        let m: Masters = "https://a:1/,HTTPS://b:2".parse().unwrap();
        assert_eq!(m.addresses(), ["https://a:1", "https://b:2"]);
    }

    #[test]
    fn invalid_address_is_rejected() {
        for bad in [
            "",
            ",",
            "a",
            "a:",
            ":5050",
            "a:99999",
            "a:1,b",
            "https://",
            "ftp://a:1",
        ] {
            assert!(bad.parse::<Masters>().is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn a_password_is_rejected_and_not_repeated() {
        for bad in [
            "ann:s3cret@a:1",
            "https://ann:s3,cret@a:1,b:2",
            "ann:s3@cret@a",
        ] {
            let error = bad.parse::<Masters>().unwrap_err().to_string();
            assert!(!error.contains("s3") && !error.contains("cret"), "{error}");
        }
    }

    #[test]
    fn rotation_starts_at_the_preferred_master() {
        let mut m: Masters = "a:1,b:2,c:3".parse().unwrap();
        m.prefer(2);
        let order: Vec<&str> = m.in_order().map(|(_, a)| a).collect();
        assert_eq!(order, ["c:3", "a:1", "b:2"]);
        m.rotate();
        assert_eq!(m.first(), "a:1");
    }
}
