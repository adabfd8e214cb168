//! Warns the holder of a certificate before it expires. Nothing renews it, and the cluster's status
//! does not mention it, because only the holder can tell whether it is still needed.

use caprock_health::Certificates;
use caprock_pki::{LocalCertificate, file_certificate};
use caprock_tls::{Tls, Validity};

use crate::output;

/// Prints a warning if the `--client-cert` in `tls`, or else the login in use, expires soon.
pub fn warn(login: Option<&LocalCertificate>, tls: &Tls) {
    let (validity, subject, remedy) = match (file_certificate::validity(tls), login) {
        (Some(validity), _) => (validity, "the certificate in --client-cert", "renew it"),
        (None, Some(login)) => {
            let (starts, ends) = (login.begins, login.ends);
            let validity = file_certificate::to_proto(Validity { starts, ends });
            (validity, "your login", "run `caprock login` again")
        }
        (None, None) => return,
    };
    if Certificates::is_expiring(validity, output::now_ms()) {
        let time = output::utc(validity.ends_ms);
        eprintln!("warning: {subject} is valid only until {time}; {remedy}");
    }
}
