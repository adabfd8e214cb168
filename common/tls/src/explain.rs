//! Turns TLS errors into actionable messages, and rate-limits their logging.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// The minimum interval between identical messages about one peer.
const INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of remembered messages.
const PEERS_MAX: usize = 1_000;
const CHECK_CLOCKS: &str = "check the clocks of both machines; if they are right, it has expired";

/// Prevents peers that keep retrying from flooding the log.
#[derive(Debug, Default)]
pub(crate) struct Complaints(Mutex<BTreeMap<String, Instant>>);

impl Complaints {
    /// Returns whether this message should be logged now.
    pub(crate) fn is_due(&self, text: &str) -> bool {
        let mut reported = self.0.lock();
        if reported.get(text).is_some_and(|at| at.elapsed() < INTERVAL) {
            return false;
        }
        if reported.len() >= PEERS_MAX {
            reported.clear();
        }
        reported.insert(text.to_owned(), Instant::now());
        true
    }
}

/// Returns the TLS error inside an I/O error.
pub(crate) fn of_tls(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns whether the peer responded with something other than TLS.
pub(crate) fn is_plain_text(error: &io::Error) -> bool {
    matches!(
        of_tls(error),
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType))
    )
}

/// Describes a TLS error.
pub(crate) fn cause(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => format!("its certificate {}", of_certificate(error)),
        Error::AlertReceived(alert) => format!("the peer {}", of_alert(*alert)),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the peer does not support TLS".to_owned()
        }
        error => error.to_string(),
    }
}

/// Like [`cause`]. A server without a certificate presents a self-signed one, which its peers
/// accept only within the wide opening.
pub(crate) fn cause_for_server(error: &Error, has_certificate: bool) -> String {
    let is_untrusted = matches!(
        error,
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError)
    );
    if is_untrusted && !has_certificate {
        return "this process has no certificate, and the peer requires one outside its wide \
                opening; if that has ended, start this process with a join token"
            .to_owned();
    }
    cause(error)
}

fn of_certificate(error: &CertificateError) -> String {
    match error {
        // A running process renews its certificate, so a wrong clock is the more likely cause.
        CertificateError::ExpiredContext { time, not_after } => format!(
            "is not valid by the clock of this machine, which is {} past its end: {CHECK_CLOCKS}",
            roughly(time.as_secs().saturating_sub(not_after.as_secs()))
        ),
        CertificateError::Expired => {
            format!("is not valid by the clock of this machine: {CHECK_CLOCKS}")
        }
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "is not valid yet by the clock of this machine, which is {} before its start: check \
             the clocks of both machines",
            roughly(not_before.as_secs().saturating_sub(time.as_secs()))
        ),
        CertificateError::NotValidYet => {
            "is not valid yet: check the clocks of both machines".to_owned()
        }
        CertificateError::Revoked => "was revoked".to_owned(),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is signed by an untrusted CA; does it belong to another cluster, or has it not joined?"
                .to_owned()
        }
        CertificateError::BadEncoding => "cannot be parsed".to_owned(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "has the wrong key usage: processes need both TLS server and TLS client authentication"
                .to_owned()
        }
        CertificateError::Other(error) => format!("was rejected: {}", error.0),
        error => format!("was rejected: {error}"),
    }
}

/// Spells a time in its largest unit. It is part of a message that is logged once while it repeats.
fn roughly(seconds: u64) -> String {
    match seconds {
        ..7_200 => "less than 2 hours".to_owned(),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

fn of_alert(alert: AlertDescription) -> String {
    let reason = match alert {
        // TLS has one alert for both ends of the validity period.
        AlertDescription::CertificateExpired => {
            "by the peer's clock it is not valid yet or has expired; check the clocks of both \
             machines"
        }
        AlertDescription::CertificateRevoked => "it was revoked",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it trusts another CA; does it belong to another cluster?"
        }
        AlertDescription::CertificateRequired => return "requires a client certificate".to_owned(),
        AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied
        | AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate => "see its log for the reason",
        alert => return format!("refuses: {alert:?}"),
    };
    format!("rejected the certificate of this process: {reason}")
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::UnixTime;

    use super::*;

    #[test]
    fn every_error_about_dates_names_the_clock() {
        let day = |days: u64| UnixTime::since_unix_epoch(Duration::from_hours(days * 24));
        let (time, not_after, not_before) = (day(60), day(30), day(63));
        for (error, expected) in [
            (
                CertificateError::ExpiredContext { time, not_after }.into(),
                "30 days past",
            ),
            (
                CertificateError::NotValidYetContext { time, not_before }.into(),
                "3 days before",
            ),
            (CertificateError::Expired.into(), "this machine"),
            (CertificateError::NotValidYet.into(), "not valid yet"),
            (
                Error::AlertReceived(AlertDescription::CertificateExpired),
                "peer's clock",
            ),
        ] {
            let text = cause(&error);
            assert!(
                text.contains(expected) && text.contains("check the clocks"),
                "{text}"
            );
        }
    }
}
