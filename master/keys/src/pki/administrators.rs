//! Makes a login from a master's data directory an administrator of a cluster without an ACL file.
//! A user who can read that directory has the master's rights anyway.

use tokio::sync::Mutex;
use tonic::Status;

use crate::secrets::SecretStore;
use crate::settings::{self, ChangeError};

/// Concurrent logins would each replace the list, and one name would be lost.
static APPOINTING: Mutex<()> = Mutex::const_new(());

/// Adds a name to the setting `administrators`. `by` is the principal of the master's certificate.
pub(super) async fn appoint(secrets: &SecretStore, by: &str, name: &str) -> Result<(), Status> {
    let _appointing = APPOINTING.lock().await;
    let config = secrets.published.config();
    if config.acls.is_some() || config.administrators.iter().any(|it| it == name) {
        return Ok(());
    }
    let names = [config.administrators.as_slice(), &[name.to_owned()]].concat();
    let names = names.join(",");
    let values = [("administrators", Some(names.as_str()))];
    let failed = |error: ChangeError| format!("cannot make '{name}' an administrator: {error}");
    match settings::change(secrets, Some(by), &values).await {
        Ok(()) => Ok(()),
        Err(error @ ChangeError::Invalid(_)) => Err(Status::invalid_argument(failed(error))),
        Err(error @ ChangeError::Commit(_)) => Err(Status::unavailable(failed(error))),
    }
}
