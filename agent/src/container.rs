//! The files, users and processes of a single container. The containerizer, the launcher and
//! the fetcher all use these modules, which depend on none of them.

pub mod account;
pub mod engine;
pub mod removal;
pub mod rlimit;
pub mod run_dir;
pub mod sandbox;
pub mod signal;
#[cfg(test)]
pub mod test_support;
pub mod watch;
