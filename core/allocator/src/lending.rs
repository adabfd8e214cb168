//! Keeps offers consistent on agents that lend their idle resources. These are free in both the
//! regular and the revocable form, and a task on the regular form evicts one on the other.

use caprock_model::Resources;
use caprock_model::lending::{as_revocable, lendable};

/// Returns the revocable resources that cease to be idle when these resources are offered.
pub(crate) fn counterpart(offered: &Resources) -> Resources {
    as_revocable(&lendable(offered))
}

/// Removes the part of an offer with which a framework would evict its own tasks: it gets as
/// revocable only what it does not get as regular.
pub(crate) fn trim(offered: &Resources) -> Resources {
    offered - &counterpart(offered)
}
