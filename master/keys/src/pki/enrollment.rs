//! Decides which identity a process or user gets for a join token, credentials or a certificate.

use std::collections::BTreeSet;

use bytes::Bytes;
use caprock_master_access::Authenticator;
use caprock_master_state::config::MasterConfig;
use caprock_model::AgentId;
use caprock_model::opening::Source;
use caprock_pki::client::role_to_proto;
use caprock_pki::request::key_hash;
use caprock_pki::sha256;
use caprock_process::clock;
use caprock_proto::caprock::identity::JoinRequest;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::remove_agent::Removal;
use caprock_proto::caprock::registry::{
    CertificateRecord, IdentityRole, IssueCertificate, JoinTokenRecord, RevokeCertificates,
};
use caprock_registry::{Feature, Registry, login_of};
use caprock_tls::{Certificate, Identity, Role};
use serde_json::Value;
use tonic::Status;

use super::issue::propose;
use super::{Pki, logins};

/// Names that have rights through `--acls`, `--credentials` or `--operators`. Logging in under one
/// requires a token that is bound to it.
#[derive(Debug, Default)]
pub(super) struct ReservedNames {
    listed: BTreeSet<String>,
}

impl ReservedNames {
    pub fn new(config: &MasterConfig) -> anyhow::Result<Self> {
        let mut listed: BTreeSet<String> = config.operators.iter().cloned().collect();
        if let Some(text) = &config.acls {
            listed.extend(principals_in(serde_json::from_str(text)?));
        }
        Ok(Self { listed })
    }

    fn contains(&self, name: &str, authenticator: &Authenticator) -> bool {
        // `master-ID` is the principal of a master's certificate.
        name.starts_with("master-")
            || self.listed.contains(name)
            || authenticator.password_of(name).is_some()
    }
}

/// Returns every string in the ACLs that could be a principal.
fn principals_in(acls: Value) -> Vec<String> {
    let (mut found, mut open) = (Vec::new(), vec![acls]);
    while let Some(value) = open.pop() {
        match value {
            Value::String(name) => found.push(name),
            Value::Array(values) => open.extend(values),
            Value::Object(mut fields) => {
                // The other field of an entry is its object, such as a Unix user or a role.
                if fields.contains_key("principals") {
                    fields.retain(|key, _| key.ends_with("principals"));
                }
                open.extend(fields.into_iter().map(|(_, value)| value));
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    found
}

/// Authenticates a join request, and returns the id for the certificate.
pub(crate) async fn admit(pki: &Pki, role: Role, request: &JoinRequest) -> Result<String, Status> {
    if !request.principal.is_empty() {
        return by_credentials(pki, role, request);
    }
    let key = key_hash(&request.request);
    let key = key.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let registry = pki.published.registry_to_keep();
    if request.token_id.is_empty() {
        return by_key(&registry, role, &request.id, &key);
    }
    let id = by_token(&registry, pki, role, request)?;
    if role != Role::Operator {
        let superseded = superseded(&registry, request.role(), &id, &key);
        let issued = || registry.pki().certificates_of(request.role(), &id);
        let is_repeated = issued().any(|it| it.token == request.token_id && it.key_hash == key[..]);
        let is_taken = issued().any(|it| {
            it.key_hash != key[..] && is_valid(&registry, it) && !superseded.contains(&it.serial)
        });
        if is_taken && !is_repeated {
            return Err(identity_taken(role, &id));
        }
        for serial in superseded {
            revoke(pki, request.role(), &id, serial, "superseded").await?;
        }
    }
    Ok(id)
}

/// Explains a join that the registry would reject, with the remedy.
fn identity_taken(role: Role, id: &str) -> Status {
    let remedy = match role {
        Role::Master => "A new or reinstalled master needs an ID that was never used: start it \
                         with --join and a token from `caprock token create` with --voter or \
                         --replace, or with the ID that `caprock token create --role master` prints"
            .to_owned(),
        _ => format!(
            "If this process is its rightful holder, as after the restore of an older snapshot, \
             run `caprock cert revoke {role}/{id}` and start it again with a new token"
        ),
    };
    Status::permission_denied(format!(
        "The identity {role}/{id} has a certificate already, of another key. {remedy}"
    ))
}

fn by_credentials(pki: &Pki, role: Role, request: &JoinRequest) -> Result<String, Status> {
    let principal = &request.principal;
    if role != Role::Operator {
        return Err(Status::permission_denied(
            "only operators can log in with credentials; other roles join with a token from \
             `caprock token create`",
        ));
    }
    if !pki.authenticator.knows(principal, &request.secret) {
        return Err(Status::unauthenticated(
            "wrong principal or secret: check --credentials of the masters",
        ));
    }
    match pki.published.config().operators.contains(principal) {
        true => Ok(principal.clone()),
        false => Err(Status::permission_denied(format!(
            "'{principal}' is not an operator: add it to --operators of the masters, or log in \
             with a token from `caprock token create --role operator --name {principal}`"
        ))),
    }
}

/// Admits the holder of a key that has a valid certificate, who could renew it anyway. This path is
/// for a certificate that the handshake rejects because it was issued while the clock was ahead.
fn by_key(registry: &Registry, role: Role, id: &str, key: &[u8]) -> Result<String, Status> {
    let now = clock::wall().0;
    let mut records = registry.pki().certificates_of(role_to_proto(role), id);
    let is_entitled = records.any(|record| {
        record.key_hash == key && record.issued_ms > now && is_valid(registry, record)
    });
    match is_entitled {
        true => Ok(id.to_owned()),
        false => Err(Status::permission_denied(format!(
            "a join token is required: create one with `caprock token create --role {role}`"
        ))),
    }
}

fn by_token(
    registry: &Registry,
    pki: &Pki,
    role: Role,
    request: &JoinRequest,
) -> Result<String, Status> {
    let denied = |problem: &str| {
        Status::permission_denied(format!(
            "the join token {problem}: create a new one with `caprock token create --role {role}`"
        ))
    };
    let token = registry.pki().token(&request.token_id);
    let token = token.filter(|it| it.secret_hash == sha256(request.token_secret.as_bytes())[..]);
    let token = token.ok_or_else(|| denied("is unknown, has expired or was revoked"))?;
    if token.role() != request.role() {
        return Err(denied("is for another role"));
    }
    // The holder would get any member's ID, instead of one that the leader assigns.
    if token.place.is_some() {
        return Err(denied("is for a master that starts with --join"));
    }
    if token.ends_ms <= clock::wall().0 {
        return Err(denied("has expired"));
    }
    let id = id_for(token, role, &request.id)?;
    let logged = registry.pki();
    let records: Vec<_> = logged.certificates_of(token.role(), &id).collect();
    // The registry lets a process repeat its join without consuming a use of the token, in case the
    // response was lost.
    if token.uses == 0
        && records
            .iter()
            .any(|it| it.token == token.id && it.revoked_ms.is_some())
    {
        return Err(denied("has no uses left"));
    }
    if role == Role::Gateway && token.name.is_empty() {
        let (openings, source) = (registry.openings(), Source::Gateway(id.clone()));
        let has_rights = openings.iter().any(|it| *it.source == source)
            || openings.earlier_gateways().contains(&id);
        if has_rights && !records.iter().any(|it| it.token == token.id) {
            return Err(Status::permission_denied(format!(
                "{source} has an opening, and the join token is not bound to it: create one with \
                 `caprock token create --role gateway --name {id}`"
            )));
        }
    }
    if role == Role::Operator && token.name.is_empty() {
        let is_taken = records
            .iter()
            .any(|it| it.token != token.id && is_valid(registry, it));
        let is_member = registry.teams().of_member(&id).next().is_some();
        let reserved = pki.keystore.reserved.load();
        let is_administrator = pki.published.config().administrators.contains(&id);
        if is_taken || is_member || is_administrator || reserved.contains(&id, &pki.authenticator) {
            return Err(Status::permission_denied(format!(
                "the name '{id}' is in use or has rights in this cluster, and the join token is \
                 not bound to it: create one with `caprock token create --role operator --name \
                 {id}`, or log in with another --name"
            )));
        }
    }
    Ok(id)
}

fn id_for(token: &JoinTokenRecord, role: Role, wanted: &str) -> Result<String, Status> {
    let id = match (token.name.as_str(), wanted) {
        ("", id) | (id, "") => id,
        (bound, id) if bound == id => id,
        (bound, id) => {
            let text = format!("the join token is bound to the name '{bound}', not to '{id}'");
            return Err(Status::permission_denied(text));
        }
    };
    match role {
        Role::Master => match id.parse::<u64>() {
            Ok(id) if id > 0 => Ok(id.to_string()),
            _ => Err(Status::invalid_argument(
                "a master must join with its member id",
            )),
        },
        _ if !id.is_empty() => Ok(id.to_owned()),
        Role::Operator => Err(Status::invalid_argument(
            "the join token is not bound to a name: log in with --name",
        )),
        Role::Agent => Ok(new_agent_id()),
        Role::Gateway => Ok(uuid::Uuid::new_v4().to_string()),
    }
}

/// Generates an ID in the form that the leader uses for agents without a certificate.
fn new_agent_id() -> String {
    format!("{}-S0", uuid::Uuid::new_v4())
}

fn is_valid(registry: &Registry, record: &CertificateRecord) -> bool {
    record.revoked_ms.is_none() && record.ends_ms > clock::wall().0 && is_trusted(registry, record)
}

fn is_trusted(registry: &Registry, record: &CertificateRecord) -> bool {
    let mut authorities = registry.pki().authorities().iter();
    authorities.any(|it| record.authority == sha256(&it.certificate)[..])
}

/// Returns the certificates that must not block a join: those from a retired CA, and those that the
/// joining process has itself replaced by a renewal. The registry rejects a join while the ID has a
/// certificate for another key.
fn superseded(registry: &Registry, role: IdentityRole, id: &str, key: &[u8]) -> Vec<Bytes> {
    let now = clock::wall().0;
    let all = registry.pki().certificates_of(role, id);
    let live = all.filter(|it| it.revoked_ms.is_none() && it.ends_ms > now);
    let (own, others): (Vec<_>, Vec<_>) = live.partition(|it| it.key_hash == key);
    let newest_own = own.iter().map(|it| it.issued_ms).max();
    let others = others.into_iter();
    others
        .filter(|it| Some(it.issued_ms) < newest_own || !is_trusted(registry, it))
        .map(|it| it.serial.clone())
        .collect()
}

/// Returns the ID for an agent that has a certificate but no ID in its checkpoints. Its `tls`
/// directory may be a copy of another agent's, so it gets a new ID only if that agent has
/// unregistered.
pub(crate) fn successor_of(registry: &Registry, id: &str) -> Result<String, Status> {
    let agent = AgentId::from(id);
    match (registry.agent(&agent), registry.removed_agent(&agent)) {
        // The agent joined, but stopped before it registered.
        (None, None) => Ok(id.to_owned()),
        (None, Some(removed)) if removed.removal == Removal::Unregistered => Ok(new_agent_id()),
        _ => Err(Status::permission_denied(format!(
            "the certificate belongs to agent {id}, but this work directory does not have that \
             agent's checkpoints"
        ))),
    }
}

/// Records a certificate that was issued after the snapshot that this cluster was restored from, so
/// that revoking its identity revokes it, too. Fails if that identity is revoked.
pub(crate) async fn adopt(
    pki: &Pki,
    identity: &Identity,
    certificate: &Certificate,
) -> Result<CertificateRecord, Status> {
    let (registry, serial) = (
        pki.published.registry_to_keep(),
        certificate.serial.as_bytes(),
    );
    let earlier = logins::earlier_of(registry.pki(), identity.id(), serial);
    let earlier = earlier.filter(|_| {
        identity.role() == Role::Operator
            && Feature::LoginRenewals.is_in(pki.store.common_revision())
    });
    let record = CertificateRecord {
        serial: Bytes::copy_from_slice(serial),
        login: earlier.map(login_of).cloned().unwrap_or_default(),
        token: earlier.map(|it| it.token.clone()).unwrap_or_default(),
        role: role_to_proto(identity.role()).into(),
        id: identity.id().to_owned(),
        issued_ms: clock::millis(certificate.not_before).0,
        ends_ms: clock::millis(certificate.not_after).0,
        ..CertificateRecord::default()
    };
    let certificate = Some(record.clone());
    let command = Command::IssueCertificate(IssueCertificate { certificate });
    propose(pki, "", command).await.map(|()| record)
}

/// Revokes one certificate of an identity, or all of them if `serial` is empty.
pub(crate) async fn revoke(
    pki: &Pki,
    role: IdentityRole,
    id: &str,
    serial: Bytes,
    cause: &str,
) -> Result<(), Status> {
    let command = Command::RevokeCertificates(RevokeCertificates {
        serial,
        role: role.into(),
        id: id.to_owned(),
        cause: cause.to_owned(),
    });
    propose(pki, "", command).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_token_gives_only_its_name() {
        let token = JoinTokenRecord {
            name: "alice".to_owned(),
            ..JoinTokenRecord::default()
        };
        let id = |wanted| id_for(&token, Role::Operator, wanted).ok();
        assert_eq!(id("").as_deref(), Some("alice"));
        assert_eq!(id("alice").as_deref(), Some("alice"));
        assert_eq!([id("Alice"), id("root")], [None, None]);
    }

    #[test]
    fn principals_with_rights_are_reserved_but_unix_users_are_not() {
        let acls = r#"{"run_tasks": [
            {"principals": {"values": ["alice"]}, "users": {"values": ["www"]}}]}"#;
        let config = MasterConfig {
            acls: Some(acls.to_owned()),
            credentials: Some(r#"[{"principal": "bob", "secret": "s"}]"#.to_owned()),
            operators: vec!["carol".to_owned()],
            ..MasterConfig::default()
        };
        let reserved = ReservedNames::new(&config).unwrap();
        let authenticator = Authenticator::new(&config).unwrap();
        let contains = |name| reserved.contains(name, &authenticator);
        for name in ["alice", "bob", "carol", "master-1"] {
            assert!(contains(name), "{name}");
        }
        assert!(!contains("www") && !contains("dave"));
    }
}
