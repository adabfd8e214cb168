//! Everything in a master that needs a private key: certificates, secrets and tokens. Only this
//! crate decrypts a secret.
//!
//! Reading order: [`keyring`] (the keys that masters share outside the log); [`pki`] (the cluster's
//! certificates); [`secrets`] (secrets, and the keys that sign tokens); [`bearer`] (verifies a
//! request's token); [`settings`] (commits the cluster's settings).
//! [`chores`] starts the background tasks.

pub mod bearer;
pub mod chores;
pub mod keyring;
pub mod pki;
pub mod secrets;
pub mod settings;
