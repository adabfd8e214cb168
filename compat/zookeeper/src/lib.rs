//! Leader discovery for Mesos frameworks that use ZooKeeper.
//!
//! Frameworks are configured with `zk://a:2181,b:2181,c:2181/mesos`. A master or gateway either
//! answers them itself ([`server`]) or registers in an external ZooKeeper (`announce`). In both
//! cases they find one directory of entries, whose names and content are defined in [`entry`].
//! This is not a general ZooKeeper server, and nothing can be stored in it.
//!
//! Reading order: [`entry`], [`wire`] (bytes), `frame`, [`request`], [`answer`] (what each
//! request gets), [`server`]; [`url`], `client`, `directory`, [`mod@announce`], [`find`]. [`state`]
//! stores the variables of Java frameworks in a real ZooKeeper.

pub mod announce;
pub mod answer;
mod client;
mod directory;
pub mod entry;
pub mod find;
mod flags;
mod frame;
pub mod request;
pub mod server;
pub mod state;
pub mod url;
pub mod wire;

pub use announce::{MesosMasters, announce};
pub use entry::Entry;
pub use find::masters;
pub use flags::ZooKeeperFlags;
pub use server::serve;
pub use url::ZkUrl;
