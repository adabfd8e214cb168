//! Reads the ACLs, the credentials, the issuers and the rate limits again on SIGHUP.

use std::convert::Infallible;
use std::sync::Arc;

use caprock_auth::acl;
use caprock_process::hangup;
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

/// Applies or rejects each file on its own.
fn reload(master: &Master) {
    tracing::info!("received SIGHUP; reloading files");
    let (config, server) = (&master.config, &master.server);
    let (acls, credentials) = (config.acls.as_deref(), config.credentials.as_deref());
    let reload_acls = || {
        let file = acl::reload(acls)?;
        // A name must be reserved before it has any rights.
        master.pki.keystore.reload_reserved_names(config)?;
        server.acls.set_file(file);
        anyhow::Ok(())
    };
    let reload_passwords = || server.authenticator.passwords.reload(credentials);
    let oidc = config.oidc.as_deref();
    let rate_limits = config.admission.rate_limits.as_deref();
    let reload_rate_limits = || server.own_routes.admission.reload_rate_limits(config);
    let refused = [
        hangup::reload("--acls", acls, reload_acls),
        hangup::reload("--credentials", credentials, reload_passwords),
        hangup::reload("--oidc", oidc, || server.authenticator.logins.reload(oidc)),
        hangup::reload("--rate-limits", rate_limits, reload_rate_limits),
    ];
    let refused = refused.into_iter().flatten().collect();
    master.admin.refused_files.store(Arc::new(refused));
}
