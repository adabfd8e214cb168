//! The identities of masters, agents, gateways and operators, and TLS on every link.
//!
//! ```text
//!   Material: own certificate, trusted CAs, revocations ─── replace() ──►┐
//!                                                                       Tls
//!   connection ──► accept(): TLS or plaintext, by the first byte ◄───────┤
//!        └──► Stream, and Peer: the peer's identity                      │
//!   request ◄── Connector, for hyper and tonic ◄── link(), client() ◄────┘
//! ```
//!
//! Reading order: [`identity`], [`certificate`], [`material`], [`peer`]; [`flags`], [`files`] and
//! [`roles`] are for certificates of another PKI; `trust` checks a certificate, [`handle`] has
//! the settings of both sides, `accept` and [`connect`] use them on a connection, whose bytes go
//! through [`stream`]. [`client`] has the HTTP client and the gRPC channels. `sources` has
//! the peers that need no TLS.

mod accept;
pub mod certificate;
pub mod client;
pub mod connect;
mod explain;
pub mod files;
pub mod flags;
pub mod handle;
pub mod identity;
pub mod material;
pub mod peer;
pub mod roles;
mod sources;
pub mod stream;
#[cfg(test)]
mod tests;
mod trust;
mod validity;

pub use accept::NotAccepted;
pub use certificate::{Certificate, Serial};
pub use client::HttpClient;
pub use connect::Connector;
pub use flags::Flags;
pub use handle::{Mode, Tls, TlsError};
pub use identity::{Identity, Role};
pub use ipnet::IpNet;
pub use material::{Material, OwnCertificate};
pub use peer::{NotAllowed, Peer, is_master_principal};
pub use roles::Roles;
pub use sources::{BadNetwork, parse_network};
pub use stream::Stream;
pub use trust::VerifiedChain;
pub use validity::Validity;

/// Returns the cryptography of every TLS connection.
pub fn provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}
