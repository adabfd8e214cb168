//! Everything in a master that needs a private key: certificates, secrets, tokens and backups. Only
//! this crate decrypts a secret.
//!
//! Reading order: [`keyring`] (the keys that masters share outside the log); [`pki`] (the cluster's
//! certificates); [`secrets`] (secrets, and the keys that sign tokens); [`bearer`] (verifies a
//! request's token); [`backups`] and `snapshot_file`; [`offline`] and [`rehearsal`] (restores and
//! stopped members, for the CLI). [`chores`] starts the background tasks.
//! [`joining`] adds a master that has a token to the quorum.

pub mod backups;
pub mod bearer;
pub mod chores;
pub mod joining;
pub mod keyring;
pub mod offline;
pub mod pki;
pub mod rehearsal;
pub mod secrets;
mod snapshot_file;
