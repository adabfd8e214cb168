//! The TLS configuration of this process's clients. They use plaintext for `host:port`, and TLS if
//! an address starts with `https://`, trusted CAs are configured, or a password or a token goes to
//! another machine.

use std::sync::OnceLock;

use caprock_tls::Connector;
pub use caprock_tls::files::{Files, FilesError};
pub use caprock_tls::{Material, Mode, OwnCertificate, Tls, TlsError};

pub(crate) const HTTPS: &str = "https://";

/// The configuration for all clients that are created from now on.
static SHARED: OnceLock<Tls> = OnceLock::new();

/// Sets the certificates of all clients in this process. Call it once, before creating a client. If
/// they include CAs, all connections are encrypted. Without this call, `https://` trusts the
/// system's CAs or `SSL_CERT_FILE`.
///
/// # Errors
/// Returns the argument if certificates were already set.
pub fn share(tls: Tls) -> Result<(), Tls> {
    SHARED.set(tls)
}

/// Creates the connector of one client.
pub(crate) fn connector() -> Connector {
    let new = || Tls::new(Mode::Allow).expect("the system gives random numbers");
    SHARED.get_or_init(new).client()
}

/// Returns the URL of a path at an address with or without a scheme.
pub(crate) fn url(address: &str, path: &str) -> String {
    match address.starts_with(HTTPS) {
        true => format!("{address}{path}"),
        false => format!("http://{address}{path}"),
    }
}
