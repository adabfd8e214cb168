//! What a process reports to the masters about its `--tls-cert`, which the cluster cannot renew.

use caprock_process::clock;
use caprock_proto::caprock::admin::Validity;
use caprock_tls::Tls;

/// Returns the validity of the certificate, unless the process has none from a file.
pub fn validity(tls: &Tls) -> Option<Validity> {
    let current = *tls.file_validity().borrow();
    current.map(to_proto)
}

/// Converts a validity for a report.
pub fn to_proto(validity: caprock_tls::Validity) -> Validity {
    Validity {
        starts_ms: clock::millis(validity.starts).0,
        ends_ms: clock::millis(validity.ends).0,
    }
}
