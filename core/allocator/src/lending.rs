//! Keeps offers consistent on agents that lend their idle resources. These are free in both the
//! regular and the revocable form, and a task on the regular form evicts one on the other.

use caprock_model::lending::{as_revocable, is_lendable, lendable};
use caprock_model::task::is_job_runner;
use caprock_model::{Amount, FrameworkId, Quantities, Resource, Resources};

/// Returns the revocable resources that cease to be idle when these resources are offered.
pub(crate) fn counterpart(offered: &Resources) -> Resources {
    as_revocable(&lendable(offered))
}

/// Removes the part of an offer with which a framework would evict its own tasks.
///
/// An ordinary framework may use everything in an offer, so it gets as revocable only what it does
/// not get as regular. The job runner gets both forms and chooses one for each task. It also
/// chooses its own victims, so it gets no unreserved resources beyond `room`.
pub(crate) fn trim(offered: &Resources, framework: &FrameworkId, room: &Quantities) -> Resources {
    if !is_job_runner(framework.as_str()) {
        return offered - &counterpart(offered);
    }
    let limit = |entry: &Resource| match entry.scalar() {
        Some(amount) if is_lendable(entry) && entry.is_unreserved() => {
            entry.with_amount(Amount::Scalar(amount.min(room.of(entry.name()))))
        }
        _ => entry.clone(),
    };
    offered
        .iter()
        .map(limit)
        .filter(|entry| !entry.is_empty())
        .collect()
}
