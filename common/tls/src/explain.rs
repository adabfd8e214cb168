//! Errors of TLS in words that say what to do, told once in a while.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// How often the same is told of the same peer.
const INTERVAL: Duration = Duration::from_secs(60);
/// Peers that are remembered for that.
const PEERS_MAX: usize = 1_000;

/// Keeps those who try again and again from filling the log.
#[derive(Debug, Default)]
pub(crate) struct Complaints(Mutex<BTreeMap<String, Instant>>);

impl Complaints {
    /// Whether to tell this now.
    pub(crate) fn is_due(&self, text: &str) -> bool {
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if told.get(text).is_some_and(|at| at.elapsed() < INTERVAL) {
            return false;
        }
        if told.len() >= PEERS_MAX {
            told.clear();
        }
        told.insert(text.to_owned(), Instant::now());
        true
    }
}

/// The error of TLS behind one of a connection.
pub(crate) fn of_tls(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether the other side has answered, and not in TLS.
pub(crate) fn is_plain_text(error: &io::Error) -> bool {
    matches!(
        of_tls(error),
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType))
    )
}

/// What went wrong.
pub(crate) fn cause(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => format!("its certificate {}", of_certificate(error)),
        Error::AlertReceived(alert) => format!("the other side {}", of_alert(*alert)),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side does not speak TLS".to_owned()
        }
        error => error.to_string(),
    }
}

fn of_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: check the clocks of both machines".to_owned()
        }
        CertificateError::Revoked => "was revoked".to_owned(),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is of no authority that is trusted here; is it of another cluster?".to_owned()
        }
        CertificateError::BadEncoding => "cannot be read".to_owned(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not for this purpose: processes need both, TLS server and TLS client".to_owned()
        }
        CertificateError::Other(error) => format!("is refused: {}", error.0),
        error => format!("is refused: {error}"),
    }
}

fn of_alert(alert: AlertDescription) -> String {
    let reason = match alert {
        AlertDescription::CertificateExpired => "it has expired",
        AlertDescription::CertificateRevoked => "it was revoked",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it trusts another authority; is it of another cluster?"
        }
        AlertDescription::CertificateRequired => return "asks for a certificate".to_owned(),
        AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied
        | AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate => "its log says why",
        alert => return format!("refuses: {alert:?}"),
    };
    format!("refuses the certificate of this process: {reason}")
}
