//! Authentication and authorization of requests, shared by masters, agents and gateways.
//!
//! ```text
//!   request ──► policy (the route's rule) ──► credentials, token (who?) ──► acl (allowed?)
//! ```
//!
//! Reading order: [`policy`], [`credentials`], [`token`], [`acl`]. Certificates and their roles are
//! checked in `caprock-tls`. Agents and the masters' proxy share [`containers`] and [`proxied`].
//! [`standing`] ends open streams, and [`logout`] a login. [`jwt`] verifies the tokens of other
//! issuers, whose principals have the prefixes in [`names`].

pub mod acl;
pub mod containers;
pub mod credentials;
pub mod jwt;
pub mod logout;
pub mod policy;
pub mod proxied;
pub mod standing;
pub mod token;

pub use caprock_access::names;
