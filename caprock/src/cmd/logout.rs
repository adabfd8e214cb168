//! `caprock logout`: deletes what `caprock login` has stored.

use std::process::ExitCode;

use anyhow::Context;
use caprock_pki::{CertificateDir, IdentityError};

use crate::bearer::{self, stored::Stored};
use crate::connection::Connection;
use crate::output::{self, Format};
use crate::{learned, operator};

pub fn run(format: Format) -> anyhow::Result<ExitCode> {
    let (mut deleted, mut remaining) = (Vec::new(), Vec::new());
    if let Some(directory) = operator::existing_directory() {
        deleted.extend(Stored::delete(directory.path())?);
        let path = directory.identity();
        if has_own_certificate(&directory)? {
            // The CAs stay, because they are public and other programs may read their file.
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
    Ok(ExitCode::SUCCESS)
}

/// Returns whether this user's `caprock login` has stored the directory's certificate. Any other
/// may be the only copy of an administrator's key, or belong to a master.
fn has_own_certificate(directory: &CertificateDir) -> anyhow::Result<bool> {
    match directory.load() {
        Ok(own) => Ok(own.is_some_and(|it| learned::is_login(directory.path(), &it.serial))),
        // A certificate of another CA has no Caprock identity, so it also counts as damaged.
        Err(IdentityError::Damaged(path)) if path == directory.identity() => Ok(false),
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
