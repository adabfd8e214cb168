//! The size of the replicated state, as metrics.

use caprock_master_access::Caller;
use caprock_master_state::published::Published;
use caprock_process::metrics::{Family, Values};

/// The number of owners that have a metric of their own.
const OWNERS_WITH_METRICS: usize = 20;

static OWNER_BYTES: Family = Family {
    name: "state_owner_bytes",
    help: "Size of the replicated state that one of the 20 largest owners holds",
};

pub(crate) fn gauges(published: &Published, caller: &Caller, values: &mut Values) {
    let registry = published.registry_to_keep();
    let quota = published.config().sizes.max_state_size;
    let (used, history) = (registry.state_bytes(), registry.history_bytes());
    values.set("caprock/state/size_bytes", used as f64);
    values.set("caprock/state/quota_bytes", quota as f64);
    values.set("caprock/state/history_bytes", history as f64);
    let owners = registry.accounts().ranked().into_iter();
    let largest = owners.take(OWNERS_WITH_METRICS);
    for (owner, bytes) in largest.filter(|(owner, _)| caller.sees_client(Some(owner))) {
        let owner = caprock_master_state::audit::clipped(owner);
        values.set_labelled(&OWNER_BYTES, &[("owner", &owner)], bytes as f64);
    }
}
