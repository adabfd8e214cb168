//! `caprock logout`: ends the login of `caprock login` on the masters, and deletes it.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use caprock_client::{AccessProblem, Operator};
use caprock_login::api::Logout;
use caprock_pki::{CertificateDir, IdentityError, LocalCertificate};

use crate::bearer;
use crate::bearer::stored::{Stored, lock};
use crate::connection::Connection;
use crate::output::{self, Format};
use crate::{block_on, learned, operator};

const TIMEOUT: Duration = Duration::from_secs(10);

pub fn run(format: Format) -> anyhow::Result<ExitCode> {
    let (mut deleted, mut remaining) = (Vec::new(), Vec::new());
    let mut ended = Ok(());
    if let Some(directory) = operator::existing_directory() {
        // A renewal in progress has not yet recorded that its certificate is from this user.
        let renewals = lock(directory.path())?;
        let own = own_certificate(&directory)?;
        drop(renewals);
        // The login leaves this machine even if no master answers.
        ended = end_login(&directory, own.as_ref());
        deleted.extend(Stored::delete(directory.path())?);
        let path = directory.identity();
        if own.is_some() {
            // The CAs stay, because they are public and other programs may read their file.
            let _renewals = lock(directory.path())?;
            std::fs::remove_file(&path)
                .with_context(|| format!("cannot delete {}", path.display()))?;
            deleted.push(path);
        } else if path.exists() {
            remaining.push(format!(
                "the certificate {}, which is not known to be from your `caprock login`; delete \
                 it if you no longer need it",
                path.display()
            ));
        }
    }
    remaining.extend(supplied_credentials());
    let deleted = Vec::from_iter(deleted.iter().map(|path| path.to_string_lossy()));
    let text = match &deleted[..] {
        [] => "there is no stored login to delete\n".to_owned(),
        paths if ended.is_err() => format!("deleted {}\n", paths.join(" and ")),
        paths => format!("logged out; deleted {}\n", paths.join(" and ")),
    };
    match format {
        Format::Table => output::write_out(output::visible_lines(&text).as_bytes())?,
        Format::Json => {
            output::print_one(&serde_json::json!({"deleted": deleted, "remaining": remaining}))?;
        }
    }
    for credential in remaining {
        let credential = output::visible(&credential);
        eprintln!("warning: commands can still authenticate with {credential}");
    }
    ended.context(
        "a copy of the login would still work, until an administrator runs `caprock cert revoke` \
         or `caprock user revoke`",
    )?;
    Ok(ExitCode::SUCCESS)
}

/// Makes the masters refuse the stored login.
fn end_login(directory: &CertificateDir, own: Option<&LocalCertificate>) -> anyhow::Result<()> {
    let own = own.filter(|it| it.is_valid(SystemTime::now()));
    // A damaged login has no token to end, and is deleted all the same.
    let stored = || Stored::load(directory.path()).ok().flatten();
    let mut logout = Logout::default();
    if let Some(own) = own {
        logout.certificate = own.serial.as_bytes().to_vec();
        operator::share_own(Some(own.clone()))?;
    } else if stored().is_some() {
        operator::share()?;
        ensure!(
            bearer::is_of_login(),
            "this command has other credentials or masters than the stored login"
        );
        // This reads the file again, because the tokens may just have been refreshed.
        logout.refresh_token = stored().and_then(|it| it.refresh_token);
    } else {
        return Ok(());
    }
    let masters = Operator::new(Connection::current().target()?, TIMEOUT);
    let sent = masters.post_path("/console/logout", serde_json::to_string(&logout)?);
    // A certificate that the handshake has accepted is still valid, even if the request is denied.
    let is_refused = |problem| own.is_none() || problem == AccessProblem::Certificate;
    match block_on(sent)? {
        // The masters refuse the login already, or its revocation has closed the connection.
        Err(error) if error.access_problem().is_some_and(is_refused) => Ok(()),
        answer => answer
            .map(drop)
            .context("the masters have not ended the login"),
    }
}

/// Returns the directory's certificate, if this user's `caprock login` has stored it. Any other may
/// be the only copy of an administrator's key, or belong to a master.
fn own_certificate(directory: &CertificateDir) -> anyhow::Result<Option<LocalCertificate>> {
    match directory.load() {
        Ok(own) => Ok(own.filter(|it| learned::is_login(directory.path(), &it.serial))),
        // A certificate of another CA has no Caprock identity, so it also counts as damaged.
        Err(IdentityError::Damaged(path)) if path == directory.identity() => Ok(None),
        Err(error) => Err(error).context("cannot load your certificate"),
    }
}

/// Describes the credentials that flags, the context and the environment name.
fn supplied_credentials() -> impl Iterator<Item = String> {
    let login = &Connection::current().login;
    let password = login.principal.iter();
    let password = password.map(|name| format!("the password of '{name}'"));
    let certificate = login.client_cert.iter().filter(|path| path.exists());
    let certificate = certificate.map(|path| format!("the certificate {}", path.display()));
    let token = bearer::variables_in_use().map(|name| format!("the token from {name}"));
    password.chain(certificate).chain(token)
}
