//! Errors that a restart cannot fix, such as an invalid setting.

use std::fmt;

use caprock_agent::config::ConfigError;
use caprock_auth::acl::BadAcls;
use caprock_auth::credentials::BadCredentials;
use caprock_process::invalid_setting::InvalidSetting;

/// Gives an error its own exit status, and keeps its message.
#[derive(Debug)]
pub struct Permanent(pub anyhow::Error);

impl Permanent {
    /// The packaged systemd units do not restart after this status. An invalid flag has it too.
    pub const EXIT_STATUS: u8 = 2;
}

impl fmt::Display for Permanent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", self.0)
    }
}

impl std::error::Error for Permanent {}

/// Makes the error of a master, an agent or a gateway permanent if a restart cannot help.
pub fn classify(error: anyhow::Error) -> anyhow::Error {
    let is_invalid = |acls: &BadAcls| !matches!(acls, BadAcls::Unreadable(_));
    let is_unusable = |list: &BadCredentials| !matches!(list, BadCredentials::Unreadable(_));
    let is_permanent = error.is::<InvalidSetting>()
        || error.is::<ConfigError>()
        || error.downcast_ref::<BadAcls>().is_some_and(is_invalid)
        || error
            .downcast_ref::<BadCredentials>()
            .is_some_and(is_unusable)
        || caprock_master::is_permanent(&error);
    match is_permanent {
        true => Permanent(error).into(),
        false => error,
    }
}
