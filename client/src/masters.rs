//! The addresses of the quorum, or of gateways.

use std::str::FromStr;

use crate::ClientError;
use crate::tls::HTTPS;

/// A list of `host:port` or `https://host:port` addresses. They are tried in order, starting with
/// the one that responded last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Masters {
    addresses: Vec<String>,
    preferred: usize,
}

impl Masters {
    /// Returns all addresses, starting with the preferred one.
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

    /// Prefers the address that has just responded.
    pub fn prefer(&mut self, at: usize) {
        self.preferred = at % self.addresses.len();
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
