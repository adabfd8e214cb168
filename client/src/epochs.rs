//! Remembers the newest epoch that a cluster's masters have reported, and sends it with every
//! request. After a recovery or a restore, old masters that have returned then refuse the request
//! instead of accepting a change that the real cluster never sees.

use std::collections::BTreeMap;

use caprock_quorum::epochs::Claim;
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;

pub(crate) const HEADER: HeaderName = HeaderName::from_static("caprock-epoch");
/// The maximum number of addresses that are remembered.
const ADDRESSES_MAX: usize = 32;

/// The cluster ID and the epoch, by the address of the master that reported them.
pub type Known = BTreeMap<String, (String, u64)>;

static KNOWN: Mutex<Known> = Mutex::new(BTreeMap::new());

/// Returns what this process has learned, so that it can be stored for later ones.
pub fn known() -> Known {
    KNOWN.lock().clone()
}

/// Records that the master at this address was in this epoch, unless it has reported a newer one.
pub fn remember(address: &str, cluster_id: &str, epoch: u64) {
    let address = &*caprock_resolver::without_ip(address);
    let mut known = KNOWN.lock();
    let is_news = match known.get(address) {
        Some((id, newest)) => id != cluster_id || *newest < epoch,
        None => known.len() < ADDRESSES_MAX,
    };
    // Nothing is older than the first epoch.
    if is_news && epoch > 1 {
        known.insert(address.to_owned(), (cluster_id.to_owned(), epoch));
    }
}

/// Records the epoch in a response.
pub(crate) fn note(address: &str, response: &HeaderMap) {
    let text = response.get(HEADER).and_then(|value| value.to_str().ok());
    // An epoch that has not served yet may still be abandoned.
    if let Some((cluster_id, claim)) = text.and_then(|text| Claim::from_header(text).ok())
        && claim.has_served
    {
        remember(address, cluster_id, claim.epoch);
    }
}

/// Returns the cluster that a master names in its response to a probe.
pub(crate) fn cluster_id(response: &HeaderMap) -> Option<&str> {
    let text = response.get(HEADER)?.to_str().ok()?;
    Some(Claim::from_header(text).ok()?.0)
}

/// Returns the value of the header for a request, if an epoch is known.
pub(crate) fn header() -> Option<HeaderValue> {
    let mut all: Vec<String> = (KNOWN.lock().values())
        .map(|(cluster_id, epoch)| format!("{cluster_id}/{epoch}"))
        .collect();
    all.sort();
    all.dedup();
    let text = Some(all.join(",")).filter(|text| !text.is_empty())?;
    HeaderValue::try_from(text).ok()
}
