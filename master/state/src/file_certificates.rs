//! The certificates in the `--tls-cert` of the agents and gateways that are connected to this
//! master. They report to every master, so a new leader knows them all.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_process::clock;
use caprock_proto::caprock::admin::Validity;
use parking_lot::Mutex;

const HOLDER_CHARS_MAX: usize = 128;
/// For how long, and for how many holders, a certificate is listed whose expiry has ended its
/// holder's connection. The warning would otherwise end just when the outage begins.
const EXPIRED_LISTED_MS: i64 = 86_400_000;
const EXPIRED_MAX: usize = 256;

/// The current reports.
#[derive(Debug, Default)]
pub struct FileCertificates(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last_key: u64,
    connected: BTreeMap<u64, (String, Validity)>,
    expired: BTreeMap<String, Validity>,
}

/// Keeps a certificate listed until it is dropped with the stream that has reported it.
#[derive(Debug)]
pub struct Listing {
    all: Arc<FileCertificates>,
    key: u64,
}

impl FileCertificates {
    /// Lists the certificate of a holder such as `agent a1`.
    pub fn add(self: &Arc<Self>, holder: &str, validity: Validity) -> Listing {
        let holder: String = holder.escape_debug().take(HOLDER_CHARS_MAX).collect();
        let mut state = self.0.lock();
        state.expired.remove(&holder);
        state.last_key += 1;
        let (all, key) = (Arc::clone(self), state.last_key);
        state.connected.insert(key, (holder, validity));
        Listing { all, key }
    }

    /// Returns the holders with their certificates.
    pub fn list(&self) -> Vec<(String, Validity)> {
        let oldest_ms = clock::wall().0 - EXPIRED_LISTED_MS;
        let mut state = self.0.lock();
        state.expired.retain(|_, it| it.ends_ms > oldest_ms);
        let connected = state.connected.values().cloned();
        connected.chain(state.expired.clone()).collect()
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        let mut state = self.all.0.lock();
        let Some((holder, validity)) = state.connected.remove(&self.key) else {
            return;
        };
        if validity.ends_ms <= clock::wall().0
            && state.expired.len() < EXPIRED_MAX
            && state.connected.values().all(|(other, _)| *other != holder)
        {
            state.expired.insert(holder, validity);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_expired_certificate_outlasts_its_stream_until_its_holder_returns() {
        let ending = |in_ms| Validity {
            starts_ms: 0,
            ends_ms: clock::wall().0 + in_ms,
        };
        let (valid, expired) = (ending(600_000), ending(-1));
        let all = Arc::new(FileCertificates::default());
        drop([all.add("a", valid), all.add("b", expired)]);
        drop(all.add("c", ending(-EXPIRED_LISTED_MS)));
        assert_eq!(all.list(), [("b".to_owned(), expired)]);
        let listing = all.add("b", valid);
        assert_eq!(all.list(), [("b".to_owned(), valid)]);
        drop(listing);
        assert!(all.list().is_empty());
    }
}
