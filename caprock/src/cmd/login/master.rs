//! Logs in with a master's identity, and makes administrators with it. A user who can read a
//! master's key could sign any certificate anyway.

use std::path::Path;

use anyhow::{Context, ensure};
use caprock_pki::{IdentityError, LocalCertificate, Masters};
use caprock_proto::caprock::identity::{AppointRequest, RenewRequest};
use caprock_tls::files::Files;
use caprock_tls::{Mode, Tls};

use super::NO_CREDENTIALS;
use crate::cli::LoginFlags;
use crate::cmd::retry::until_answered;
use crate::connection::Connection;
use crate::operator;

/// Returns whether this user can read the certificate of a master from a package.
pub fn is_readable() -> bool {
    let directory = caprock_master::pki::directory_in(operator::MASTER.as_ref());
    directory.load().is_ok_and(|own| own.is_some())
}

/// Obtains an operator certificate for this name.
pub async fn log_in(flags: &LoginFlags, name: &str) -> anyhow::Result<LocalCertificate> {
    let wanted = RenewRequest {
        operator: name.to_owned(),
        ..RenewRequest::default()
    };
    ask(flags, async |masters| masters.renew(&wanted).await).await
}

/// Makes a principal an administrator, whichever ACL file the cluster has.
pub async fn appoint(flags: &LoginFlags, name: &str) -> anyhow::Result<()> {
    let request = AppointRequest {
        principal: name.to_owned(),
    };
    let asked = ask(flags, async |masters| {
        let answer = masters.ask_leader(&request, |mut client, request| async move {
            client.appoint(request).await
        });
        answer.await.map(drop)
    });
    let failure = || format!("cannot make '{name}' an administrator");
    asked.await.with_context(failure)
}

/// Repeats a request until a leader answers. Each attempt reads the certificate again, because a
/// master that is starting has none yet, and a new cluster replaces its first one.
async fn ask<T>(
    flags: &LoginFlags,
    call: impl AsyncFn(Masters) -> Result<T, IdentityError>,
) -> anyhow::Result<T> {
    let data_dir = flags.data_dir.as_deref();
    let data_dir = data_dir.unwrap_or(operator::MASTER.as_ref());
    let external = flags.master_cert.as_ref().map(|_| external_tls(flags));
    let external = external.transpose()?;
    ensure!(
        external.is_some() || flags.data_dir.is_some() || data_dir.exists(),
        "{NO_CREDENTIALS} ({} has no certificate)",
        data_dir.display()
    );
    let answer = until_answered(&flags.target, async |addresses| {
        let tls = external.clone().map_or_else(|| tls_of(data_dir), Ok)?;
        call(Masters { addresses, tls }).await
    });
    Ok(answer.await?)
}

/// Presents the certificate of a master that has it from an external PKI.
fn external_tls(flags: &LoginFlags) -> anyhow::Result<Tls> {
    let authorities = Connection::current().login.ca_file.clone();
    ensure!(
        authorities.is_some(),
        "--master-cert needs the master's --tls-ca in --ca-file"
    );
    let files = Files {
        certificate: flags.master_cert.clone(),
        key: flags.master_key.clone(),
        authorities,
        ..Files::default()
    };
    let tls = Tls::new(Mode::Require)?;
    tls.replace_files(files.read()?)?;
    Ok(tls)
}

fn tls_of(data_dir: &Path) -> Result<Tls, IdentityError> {
    let own = caprock_master::pki::directory_in(data_dir).load()?;
    let own = own.ok_or_else(|| {
        IdentityError::Unreachable(format!(
            "{} has no certificate: start its master, or name the directory of a running one in \
             --data-dir",
            data_dir.display()
        ))
    })?;
    let unusable = |error: caprock_tls::TlsError| IdentityError::Refused(error.to_string());
    let tls = Tls::new(Mode::Require).map_err(unusable)?;
    tls.replace(own.material()).map_err(unusable)?;
    Ok(tls)
}
