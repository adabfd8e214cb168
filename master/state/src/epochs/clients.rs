//! Exchanges the epoch with clients. A client that has seen a newer epoch is refused, so that it
//! tries its next master. Its word never stops a master, because any client could make it up.

use caprock_master_api::headers::{self, EPOCH};
use caprock_quorum::epochs::Claim;
use http::{HeaderMap, HeaderValue};

use crate::machine::RegistryStore;

/// Returns why a request is refused, if its sender knows a newer epoch of this cluster.
pub fn refusal(store: &RegistryStore, request: &HeaderMap) -> Option<String> {
    let known = headers::text(request, &EPOCH)?;
    let (cluster_id, own) = (store.cluster_id()?, store.claim().epoch);
    let mut claims = known.split(',').flat_map(Claim::from_header);
    let (_, newer) = claims.find(|(id, it)| *id == cluster_id && it.epoch > own)?;
    Some(format!(
        "This master is in epoch {own}, but the cluster was recovered or restored in epoch {}, so \
         it would lose your change. Use the masters of that epoch. If the recovery was a mistake, \
         stop them, and delete epochs.json in the CLI's configuration directory",
        newer.epoch
    ))
}

/// Adds this master's claim to a response. A cluster that was never recovered has nothing to tell
/// its clients, so it only answers probes.
pub fn announce(store: &RegistryStore, is_probe: bool, response: &mut HeaderMap) {
    if !is_probe && store.epoch() <= 1 {
        return;
    }
    let text = store.cluster_id().map(|id| store.claim().to_header(&id));
    if let Some(value) = text.and_then(|text| HeaderValue::try_from(text).ok()) {
        response.insert(EPOCH, value);
    }
}
