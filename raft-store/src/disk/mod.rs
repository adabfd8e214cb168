//! The data directory, and the checks that it can be trusted: `damage` detects lost writes, and
//! `rollback` and `contradiction` detect older copies. `log` and `snapshot` define what it stores.

pub(crate) mod blocking;
pub(crate) mod checksum;
pub(crate) mod contradiction;
pub(crate) mod damage;
pub(crate) mod db;
pub(crate) mod free_space;
pub(crate) mod identity;
pub(crate) mod rollback;
