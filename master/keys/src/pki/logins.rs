//! Issues and renews the certificates of people.
//!
//! A login is a first certificate with its renewals. Each of them has the join token from which the
//! login came, and only a login with a token is renewed. That of a password has none, and expires
//! unless its holder still knows the password.

use bytes::Bytes;
use caprock_model::DurationMs;
use caprock_pki::authority::series;
use caprock_process::clock;
use caprock_proto::caprock::identity::Issued;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    CertificateRecord, CreateJoinToken, IdentityRole, JoinTokenRecord,
};
use caprock_registry::{Feature, PkiState, login_of};
use caprock_tls::Role;
use tonic::Status;

use super::Pki;
use super::issue::{IssueRequest, issue, propose};

/// How long the token of a master lasts. It only has to outlive the next commit.
const TOKEN_LIFETIME: DurationMs = DurationMs::from_secs(60);
/// The maximum number of unexpired certificates of one login, which normally has six. Every user
/// can renew, and each certificate is part of the replicated state.
const CERTIFICATES_MAX: usize = 1_000;

/// Returns whether a certificate belongs to a login that the masters renew.
pub(super) fn is_renewable(record: &CertificateRecord) -> bool {
    record.role() == IdentityRole::Operator && !record.token.is_empty()
}

/// Starts a login for the holder of a master's certificate, whose principal is `master`.
///
/// The master vouches for it with a token that has its name and no secret. Like any token, that
/// admits a name whose other logins are all revoked, and marks the login as renewable.
pub(super) async fn start(
    pki: &Pki,
    master: &str,
    name: &str,
    request: &[u8],
) -> Result<Issued, Status> {
    let now = clock::wall();
    let token = Some(JoinTokenRecord {
        id: master.to_owned(),
        // No SHA-256 has this length, so nobody can present the token.
        secret_hash: Bytes::from_static(b"none"),
        role: IdentityRole::Operator.into(),
        created_ms: now.0,
        ends_ms: (now + TOKEN_LIFETIME).0,
        // Concurrent logins share the record.
        uses: u32::MAX,
        ..JoinTokenRecord::default()
    });
    let command = Command::CreateJoinToken(CreateJoinToken { token });
    propose(pki, master, command).await?;
    let wanted = IssueRequest {
        role: Role::Operator,
        id: name,
        names: &[],
        request,
        token: master,
        renews: None,
        principal: master,
    };
    issue(pki, wanted).await
}

/// Renews the login of a certificate that is not revoked.
pub(super) async fn renew(
    pki: &Pki,
    present: &CertificateRecord,
    request: &[u8],
) -> Result<Issued, Status> {
    let registry = pki.published.registry_to_keep();
    let (revision, now_ms) = (pki.store.common_revision(), clock::wall().0);
    if let Some(reason) = why_not_renewed(registry.pki(), present, revision, now_ms) {
        return Err(Status::permission_denied(reason));
    }
    let wanted = IssueRequest {
        role: Role::Operator,
        id: &present.id,
        names: &[],
        request,
        token: &present.token,
        renews: Some(present),
        principal: &present.id,
    };
    issue(pki, wanted).await
}

fn why_not_renewed(
    logged: &PkiState,
    present: &CertificateRecord,
    revision: u32,
    now_ms: i64,
) -> Option<String> {
    if !is_renewable(present) {
        return Some(
            "the masters renew a login only if they know that it came from a token or a master's \
             directory, and not from a password"
                .to_owned(),
        );
    }
    if !Feature::LoginRenewals.is_in(revision) {
        return Some(
            "the masters renew no login until their upgrade is complete and the log revision is \
             not pinned"
                .to_owned(),
        );
    }
    let own = logged.certificates_of(IdentityRole::Operator, &present.id);
    let own = own.filter(|it| login_of(it) == login_of(present) && it.ends_ms > now_ms);
    (own.count() >= CERTIFICATES_MAX).then(|| {
        format!("this login has {CERTIFICATES_MAX} valid certificates, which is the maximum")
    })
}

/// Returns a certificate of the login that an unrecorded one has renewed, after the snapshot from
/// which the cluster was restored.
pub(super) fn earlier_of<'a>(
    logged: &'a PkiState,
    name: &str,
    serial: &[u8],
) -> Option<&'a CertificateRecord> {
    let wanted = series(serial)?;
    let own = logged.certificates_of(IdentityRole::Operator, name);
    let mut own = own.map(|it| &**it);
    own.find(|it| is_renewable(it) && series(&it.serial) == Some(wanted))
}

#[cfg(test)]
mod tests {
    use caprock_model::Millis;
    use caprock_proto::caprock::registry::IssueCertificate;
    use caprock_registry::{Limits, OLDEST_REVISION, REVISION, Registry};

    use super::*;

    fn record(number: usize) -> CertificateRecord {
        let serial = |number| Bytes::from(format!("series-1{number:08}"));
        CertificateRecord {
            serial: serial(number),
            login: if number == 0 { Bytes::new() } else { serial(0) },
            role: IdentityRole::Operator.into(),
            id: "ann".to_owned(),
            token: "t".to_owned(),
            ends_ms: 100,
            ..CertificateRecord::default()
        }
    }

    fn with_certificates(count: usize) -> Registry {
        let token = Some(JoinTokenRecord {
            id: "t".to_owned(),
            secret_hash: "hash".into(),
            role: IdentityRole::Operator.into(),
            ends_ms: 100,
            uses: 1,
            ..JoinTokenRecord::default()
        });
        let certificates = (0..count).map(|number| Some(record(number)));
        let commands = certificates
            .map(|certificate| Command::IssueCertificate(IssueCertificate { certificate }));
        let mut registry = Registry::new(Limits::default());
        let create = Command::CreateJoinToken(CreateJoinToken { token });
        for command in std::iter::once(create).chain(commands) {
            let entry = caprock_registry::entry(Millis(0), command);
            registry.apply(registry.applied() + 1, &entry).unwrap();
        }
        registry
    }

    #[test]
    fn renewal_needs_a_token_the_revision_and_capacity() {
        let (new, full) = (with_certificates(2), with_certificates(CERTIFICATES_MAX));
        let of_password = CertificateRecord {
            token: String::new(),
            ..record(0)
        };
        for (registry, present, revision, now_ms, expected) in [
            (&new, record(0), REVISION, 0, None),
            (&new, record(1), REVISION, 0, None),
            (&new, of_password, REVISION, 0, Some("password")),
            (&new, record(0), OLDEST_REVISION, 0, Some("pinned")),
            (&full, record(1), REVISION, 0, Some("maximum")),
            (&full, record(1), REVISION, 100, None),
        ] {
            let reason = why_not_renewed(registry.pki(), &present, revision, now_ms);
            assert_eq!(reason.is_some(), expected.is_some(), "{reason:?}");
            assert!(
                reason
                    .zip(expected)
                    .is_none_or(|(it, part)| it.contains(part))
            );
        }
    }

    #[test]
    fn renewal_that_a_restore_has_lost_belongs_to_the_login_of_its_name_and_series() {
        let registry = with_certificates(1);
        let earlier = |name, serial: &[u8]| earlier_of(registry.pki(), name, serial).cloned();
        assert_eq!(earlier("ann", &record(5).serial), Some(record(0)));
        assert_eq!(earlier("ben", &record(5).serial), None);
        assert_eq!(earlier("ann", b"series-200000005"), None);
    }
}
