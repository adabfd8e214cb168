//! The files, users and processes of a single container. The containerizer, the launcher and
//! the fetcher all use these modules, which depend on none of them.

pub mod account;
pub mod command_tree;
pub mod engine;
pub mod ledger;
mod main_program;
pub mod members;
pub mod order;
pub mod removal;
pub mod rlimit;
pub mod run_dir;
pub mod sandbox;
pub mod signal;
pub mod stored_owner;
pub mod team_file;
#[cfg(test)]
pub mod test_support;
pub mod trees;
pub mod view;
pub mod watch;

use std::io;
use std::sync::OnceLock;

use caprock_cgroups::Hierarchies;

/// Returns the cgroup hierarchies of the host. They are detected once, because that parses the
/// mount table.
pub fn hierarchies() -> io::Result<&'static Hierarchies> {
    static FOUND: OnceLock<Hierarchies> = OnceLock::new();
    match FOUND.get() {
        Some(found) => Ok(found),
        None => Hierarchies::detect().map(|found| FOUND.get_or_init(|| found)),
    }
}
