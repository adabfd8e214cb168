//! Makes administrators for the holder of a master's certificate, who could sign any certificate
//! anyway. No setting can prevent that, so it is the way back into a cluster that has none.

use caprock_auth::names::JOB;
use caprock_master_state::audit::{Kind, Requester};
use caprock_registry::Registry;
use caprock_registry::settings::Settings;
use tonic::Status;

use crate::secrets::SecretStore;
use crate::settings::{self, ChangeError};

/// When a name becomes an administrator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    /// Beside an ACL file, a master's directory is also used for logins with fewer rights.
    WithoutAclFile,
}

/// Adds a name to the setting `administrators`. `by` is the principal of the master's certificate.
pub(super) async fn appoint(
    secrets: &SecretStore,
    by: &str,
    name: &str,
    condition: Condition,
) -> Result<(), Status> {
    let failed = |reason: &str| format!("cannot make '{name}' an administrator: {reason}");
    if !is_principal(name) {
        let reason = "give the name of one login, without a comma";
        return Err(Status::invalid_argument(failed(reason)));
    }
    let requester = Requester::current();
    // The other settings are not validated, so that a doubtful value does not stop a rescue.
    let edit = |settings: &mut Settings, _: &Registry| {
        let applies = condition == Condition::Always || !settings.has_acl_file();
        let has_changed = applies && settings.appoint(name);
        let text = format!("added {name} to administrators");
        let record = has_changed.then(|| requester.record(Some(by), Kind::Setting, &text));
        Ok(Vec::from_iter(record))
    };
    match Box::pin(settings::commit(secrets, Some(by), edit)).await {
        Ok(()) => Ok(()),
        Err(ChangeError::Invalid(reason)) => Err(Status::invalid_argument(failed(&reason))),
        Err(ChangeError::Commit(error)) => Err(Status::unavailable(failed(&error.to_string()))),
    }
}

/// Returns whether a name is one item of the setting's list, and can have rights.
fn is_principal(name: &str) -> bool {
    !name.is_empty()
        && name.trim() == name
        && !name.starts_with(JOB)
        && !name.contains(|it: char| it == ',' || it.is_control())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_appointment_names_one_principal() {
        for name in ["ops", "oidc:ann@example.com", "group:Site Operations"] {
            assert!(is_principal(name), "{name}");
        }
        for name in ["", " ops", "ops,eve", "ops\neve", "job:web@shop"] {
            assert!(!is_principal(name), "{name:?}");
        }
    }
}
