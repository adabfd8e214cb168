//! `caprock cert`: lists and revokes certificates, and rotates the CA.

use std::process::ExitCode;
use std::time::Duration;

use caprock_pki::client::{fingerprint, role_from_proto, role_to_proto};
use caprock_proto::caprock::identity::{
    ListCertificatesRequest, ListCertificatesResponse, RevokeCertificatesRequest,
    RotateAuthorityRequest,
};
use caprock_proto::caprock::registry::{AuthorityRecord, CertificateRecord};
use caprock_tls::{Role, Serial};
use serde::Serialize;

use super::interaction::confirm_on_terminal;
use crate::cli::{CertCommand, CertFlags, QueryFlags};
use crate::operator;
use crate::output::{self, Format, Row};

#[derive(Serialize)]
struct CertificateRow {
    role: &'static str,
    id: String,
    serial: String,
    issued_ms: i64,
    ends_ms: i64,
    revoked_ms: Option<i64>,
    revoked_cause: Option<String>,
    /// The SHA-256 of the issuing CA.
    authority: String,
    /// The ID of the token with which it was requested.
    token: Option<String>,
}

impl Row for CertificateRow {
    const TITLES: &'static [&'static str] = &["ROLE", "ID", "SERIAL", "EXPIRES", "REMARK"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.role.to_owned(),
            self.id.clone(),
            self.serial.clone(),
            output::utc(self.ends_ms),
            self.revoked_cause.clone().unwrap_or_default(),
        ]
    }
}

impl From<CertificateRecord> for CertificateRow {
    fn from(record: CertificateRecord) -> Self {
        let given = |text: String| Some(text).filter(|text| !text.is_empty());
        Self {
            role: role_from_proto(record.role()).map_or("unknown", Role::as_str),
            id: record.id,
            serial: Serial::new(&record.serial).to_string(),
            issued_ms: record.issued_ms,
            ends_ms: record.ends_ms,
            revoked_ms: record.revoked_ms,
            revoked_cause: given(record.revoked_cause),
            authority: Serial::new(&record.authority).to_string(),
            token: given(record.token),
        }
    }
}

#[derive(Serialize)]
struct AuthorityRow {
    sha256: String,
    signs: bool,
    trusted_until_ms: Option<i64>,
}

impl Row for AuthorityRow {
    const TITLES: &'static [&'static str] = &["SHA256", "REMARK"];

    fn cells(&self) -> Vec<String> {
        let remark = match self.trusted_until_ms {
            None => "signs".to_owned(),
            Some(until) => format!("old, trusted until {} at most", output::utc(until)),
        };
        vec![self.sha256.clone(), remark]
    }
}

impl From<AuthorityRecord> for AuthorityRow {
    fn from(record: AuthorityRecord) -> Self {
        Self {
            sha256: fingerprint(&record.certificate),
            signs: record.trusted_until_ms.is_none(),
            trusted_until_ms: record.trusted_until_ms,
        }
    }
}

pub fn run(flags: &CertFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        CertCommand::List { query, authorities } => list(query, *authorities),
        CertCommand::Revoke {
            query,
            whose,
            confirmation,
        } => {
            confirm_on_terminal(confirmation.yes, &format!("revoke {whose}"))?;
            revoke(query, whose)
        }
        CertCommand::RotateCa {
            query,
            keep_old,
            confirmation,
        } => {
            confirm_on_terminal(confirmation.yes, "replace the CA and every certificate")?;
            rotate(query, *keep_old)
        }
    }
}

fn list(query: &QueryFlags, authorities: bool) -> anyhow::Result<ExitCode> {
    let request = ListCertificatesRequest {};
    let ListCertificatesResponse {
        certificates,
        authorities: signing,
    } = operator::ask(&query.target, &request, |mut client, request| async move {
        client.list_certificates(request).await
    })?;
    if authorities {
        let rows: Vec<AuthorityRow> = signing.into_iter().map(AuthorityRow::from).collect();
        output::print(query.output, &rows, "authorities")?;
    } else {
        let rows = certificates.into_iter().map(CertificateRow::from);
        let rows: Vec<CertificateRow> = rows.collect();
        output::print(query.output, &rows, "certificates")?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses `ROLE/ID` or a serial number.
fn whose(text: &str) -> anyhow::Result<RevokeCertificatesRequest> {
    if let Some((role, id)) = text.trim().split_once('/') {
        let role: Role = role.to_ascii_lowercase().parse()?;
        return Ok(RevokeCertificatesRequest {
            role: role_to_proto(role).into(),
            id: id.to_owned(),
            ..RevokeCertificatesRequest::default()
        });
    }
    let digits = text.trim().replace(':', "");
    match hex::decode(digits).ok().filter(|serial| !serial.is_empty()) {
        Some(serial) => Ok(RevokeCertificatesRequest {
            serial: serial.into(),
            ..RevokeCertificatesRequest::default()
        }),
        None => anyhow::bail!(
            "'{text}' is neither ROLE/ID, such as agent/1f0a-S3, nor a serial number; see `caprock \
             cert list`"
        ),
    }
}

fn revoke(query: &QueryFlags, text: &str) -> anyhow::Result<ExitCode> {
    let request = whose(text)?;
    operator::ask(&query.target, &request, |mut client, request| async move {
        client.revoke_certificates(request).await
    })?;
    match query.output {
        Format::Json => output::print_one(&serde_json::json!({"id": text, "result": "revoked"}))?,
        Format::Table => println!("{text} is revoked"),
    }
    if request.role() == caprock_proto::caprock::registry::IdentityRole::Master {
        eprintln!(
            "A master also holds the CA key. If its disk may be compromised, remove it \
             with `caprock quorum remove`, then run `caprock cert rotate-ca --keep-old 1mins`."
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn rotate(query: &QueryFlags, keep_old: Duration) -> anyhow::Result<ExitCode> {
    let request = RotateAuthorityRequest {
        keep_old_ms: u64::try_from(keep_old.as_millis()).unwrap_or(u64::MAX),
    };
    let answer = operator::ask(&query.target, &request, |mut client, request| async move {
        client.rotate_authority(request).await
    })?;
    super::login::renewal::check_now();
    if answer.unreadable_secrets > 0 {
        let warning = super::secret::unreadable(&answer.unreadable_secrets);
        eprintln!("warning: {warning}");
    }
    let authority = answer.authority.unwrap_or_default();
    let signer = fingerprint(&authority.certificate);
    match query.output {
        Format::Json => output::print_one(&serde_json::json!({ "authority": signer }))?,
        Format::Table => println!("{signer} signs from now on"),
    }
    eprintln!(
        "Processes are renewing their certificates, and each login does when it is next used; \
         `caprock cert list` shows the progress. Save a new snapshot: older snapshots contain the \
         previous CA. Join tokens stop working when the previous CA is retired: put new ones into \
         the templates of machines."
    );
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_selected_by_owner_or_serial_number() {
        let agent = whose("Agent/1f0a-S3").unwrap();
        assert_eq!((agent.id.as_str(), agent.serial.len()), ("1f0a-S3", 0));
        assert_eq!(whose("40:ff:01").unwrap().serial, [0x40, 0xff, 1][..]);
        assert_eq!(whose("40FF01 ").unwrap().serial, [0x40, 0xff, 1][..]);
        for bad in ["", "x", "123", "cat/1", "zz", "\u{e9}\u{e9}"] {
            assert!(whose(bad).is_err(), "{bad:?} was accepted");
        }
    }
}
