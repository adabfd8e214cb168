//! Makes the parts that hold a parsed copy of a setting follow the cluster's settings. All other
//! parts read `Published::config` when they need a value, or watch it in their own task.

use caprock_master_access::admission::Admission;
use caprock_master_access::{Acls, Authenticator};
use caprock_master_keys::pki::Pki;
use caprock_master_keys::secrets::SecretStore;

use super::parts::Master;

/// Call this before the master answers its first request.
pub(super) fn follow_settings(master: &Master) {
    let access = &master.access;
    let settings = &access.published.settings;
    // A name must be reserved before it has any rights.
    settings.follow(&master.pki, |pki: &Pki, config| {
        report("certificates", pki.keystore.follow(config));
    });
    settings.follow(&access.acls, |acls: &Acls, config| {
        report("ACLs", acls.follow(config));
    });
    settings.follow(&access.authenticator, |it: &Authenticator, config| {
        report("authentication", it.follow(config));
    });
    settings.follow(&master.admin.admission, |admission: &Admission, config| {
        report("rate limits", admission.follow(config));
    });
    settings.follow(&master.secrets, |secrets: &SecretStore, config| {
        secrets.store.set_spare_delay(config.spare_delay_ms);
    });
}

/// The leader has validated the settings, so this fails only if it runs another version.
fn report(part: &str, result: anyhow::Result<()>) {
    if let Err(error) = result {
        let error = format!("{error:#}");
        tracing::error!(
            part,
            error,
            "cannot apply a setting; keeping the previous one"
        );
    }
}
