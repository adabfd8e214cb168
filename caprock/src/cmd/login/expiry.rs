//! Tells the holder of a certificate that it is about to expire, or has expired. The cluster's
//! status does not mention it, because only the holder can tell whether it is still needed.

use std::time::SystemTime;

use caprock_health::Certificates;
use caprock_pki::{LocalCertificate, file_certificate};
use caprock_tls::{Tls, Validity};

use super::ms;
use crate::output;

/// Prints a warning if the `--client-cert` in `tls` expires soon.
pub fn warn_of_file(tls: &Tls) {
    let validity = file_certificate::validity(tls);
    if let Some(validity) = validity.filter(|it| Certificates::is_expiring(*it, output::now_ms())) {
        let time = output::utc(validity.ends_ms);
        eprintln!("warning: the certificate in --client-cert is valid only until {time}; renew it");
    }
}

/// Returns the warning about a login whose renewal has failed, if it will end soon.
pub fn of_login(own: &LocalCertificate, has_old_ca: bool, cause: &anyhow::Error) -> Option<String> {
    let (starts, ends) = (own.begins, own.ends);
    let validity = file_certificate::to_proto(Validity { starts, ends });
    let end = if has_old_ca {
        "ends when the previous CA is retired".to_owned()
    } else if Certificates::is_expiring(validity, output::now_ms()) {
        format!("is valid only until {}", output::utc(validity.ends_ms))
    } else {
        return None;
    };
    let remedy = remedy(own);
    Some(format!(
        "your login {end}, and cannot be renewed: {cause:#}. {remedy}"
    ))
}

/// Explains a stored certificate that is not valid by this machine's clock.
pub fn of_invalid(own: &LocalCertificate) -> String {
    let now = output::utc(output::now_ms());
    if SystemTime::now() < own.begins {
        let time = output::utc(ms(own.begins));
        return format!(
            "your login is not valid before {time}, and this machine's time is {now}: correct the \
             clocks, or run `caprock login` with a new token"
        );
    }
    let (time, remedy) = (output::utc(ms(own.ends)), remedy(own));
    format!("your login expired at {time}, and this machine's time is {now}. {remedy}")
}

/// Says how the holder of a login gets a new one.
pub fn remedy(own: &LocalCertificate) -> String {
    format!(
        "Run `caprock login` with your password, or with a token that an administrator creates \
         with `caprock token create --role operator --name {}`",
        own.identity.id()
    )
}
