//! Snapshots outside of any member: the `file` format, and how a running member writes it.
//! `offline` restores such a file.

pub(crate) mod file;
pub(crate) mod online;
