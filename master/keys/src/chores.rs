//! Starts the tasks that maintain keys, certificates, secrets and settings.

use std::sync::Arc;

use caprock_master_state::chores::restarting;
use caprock_process::supervise;
use tokio::task::JoinSet;

use crate::keyring;
use crate::pki::{self, Pki};
use crate::secrets::environments::InUse;
use crate::secrets::{self, SecretStore};

/// Adds the tasks to `chores`.
pub fn start(chores: &mut JoinSet<()>, pki: &Arc<Pki>, secrets: &Arc<SecretStore>, in_use: InUse) {
    chores.spawn(restarting("keys", &pki.keys, keyring::keep));
    chores.spawn(restarting("certificates", pki, pki::keep));
    chores.spawn(restarting("settings", secrets, crate::settings::keep));
    let secrets = Arc::clone(secrets);
    let keep = move || secrets::keep(Arc::clone(&secrets), Arc::clone(&in_use));
    chores.spawn(supervise::restarting("keys of secrets", keep));
}
