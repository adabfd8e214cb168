//! Reads the ACLs, the credentials, the issuers and the rate limits again on SIGHUP.

use std::convert::Infallible;
use std::sync::Arc;

use caprock_master_state::config::MasterConfig;
use tokio::signal::unix::Signal;

use super::parts::Master;

/// Reloads the files after each signal.
pub(super) async fn on(hangups: &mut Signal, master: &Arc<Master>) -> Infallible {
    while hangups.recv().await.is_some() {
        let master = Arc::clone(master);
        if let Err(error) = tokio::task::spawn_blocking(move || reload(&master)).await {
            tracing::error!(%error, "cannot reload the files");
        }
    }
    std::future::pending().await
}

/// Accepts or refuses each file on its own. The changed ones are submitted to the leader.
fn reload(master: &Master) {
    tracing::info!("received SIGHUP; reloading files");
    let published = &master.server.published;
    let mut own = MasterConfig::clone(&published.settings.own().borrow());
    let refused = own.reload_files(|own| published.set_own_config(own.clone()));
    master.admin.refused_files.store(Arc::new(refused));
}
