//! Leader health: a leader whose disk or event loop is too slow transfers leadership if another
//! member is much faster. So does a leader that has lost most of the agents which another member
//! still reaches.
//!
//! ```text
//!   log: time of each fsync ─────┐
//!   driver: delay of each probe ─┴► Reading ──► policy ──► ask the others ──► policy ──► transfer
//! ```
//!
//! Reading order: `policy`, `reach` and `delays` (decide, without I/O), `measure`, `monitor` and
//! `transfer` (act).

use std::sync::Arc;

use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_tls::Tls;

mod delays;
mod measure;
mod monitor;
mod policy;
mod reach;
mod transfer;

pub use measure::{Health, probe};
pub use monitor::{connect, monitor};
pub use policy::Limits;
pub use transfer::transfer;

/// The measurements, with the parts of the master that a transfer of leadership uses.
#[derive(Debug)]
pub struct LeaderHealth {
    pub config: Arc<MasterConfig>,
    pub member: MemberInfo,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub tls: Tls,
    pub health: Arc<Health>,
}
