//! What Mesos frameworks look for in ZooKeeper: who leads.
//!
//! Frameworks are configured with `zk://a:2181,b:2181,c:2181/mesos`. A master or a gateway answers
//! them itself ([`server`]), or is announced in a ZooKeeper that is there for other reasons
//! ([`announce`]). Either way they find one folder with one entry, whose name and content
//! [`entry`] knows. This is no ZooKeeper: nothing can be stored in it.
//!
//! Reading order: [`entry`], [`wire`] (bytes), `frame`, [`request`], [`answer`] (what each
//! request gets), [`server`]; [`url`], `client`, [`announce`], [`find`].

pub mod announce;
pub mod answer;
mod client;
pub mod entry;
pub mod find;
mod frame;
pub mod request;
pub mod server;
pub mod url;
pub mod wire;

pub use announce::announce;
pub use entry::Entry;
pub use find::masters;
pub use server::serve;
pub use url::ZkUrl;
