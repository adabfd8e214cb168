//! The certificates of a restored cluster. A snapshot holds the CA's private key only in sealed
//! form, so a restore needs the unlock key or has to create a new CA.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use caprock_pki::{Authority, IdentityError, LocalCertificate, UnlockKey};
use caprock_process::clock;
use caprock_proto::caprock::registry::{AuthorityRecord, IdentityRole};
use caprock_raft_store::offline::RestoreTarget;
use caprock_registry::Registry;
use caprock_tls::identity::BadIdentity;
use caprock_tls::{Identity, Role};

use super::{directory_in, names_of, unlock};

/// The lifetime of the first certificate, which the master replaces as soon as it has a leader.
const FIRST_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// The keys with which a restore opens the CA.
#[derive(Debug, Default)]
pub struct Keys {
    /// Keys in the format of `tls/unlock.key`, which `snapshot save` also writes.
    pub saved: Vec<UnlockKey>,
    /// The key of the masters' `--unlock-key-file`. It is not stored in the data directory.
    pub external: Option<UnlockKey>,
    /// Replace the CA of the snapshot.
    pub new_ca: bool,
    /// Accept secrets whose key is missing. They have to be set again.
    pub without_secrets: bool,
}

/// What a restore has done with the CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ca {
    /// The snapshot has no CA.
    Absent,
    /// The CA was opened with the saved key, which is now in the data directory.
    Restored,
    /// The CA was opened with `--unlock-key-file`, which the master needs, too.
    RestoredWithExternalKey,
    /// A new CA replaces that of the snapshot.
    Replaced,
    /// The key is missing, but only masters had certificates.
    Locked,
}

/// Why the CA of a snapshot cannot be restored. Nothing has been written.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error(
        "the snapshot's CA is encrypted, and its key is missing: put the .key file that `caprock \
         snapshot save` wrote beside the snapshot, or name it in --key-file; if the masters ran \
         with --unlock-key-file, give that flag. If the key is lost, use --new-ca: agents and \
         gateways then need new join tokens"
    )]
    KeyMissing,
    #[error(
        "the given key does not open the snapshot's CA: use the key that was saved with this \
         snapshot, since `caprock cert rotate-ca` changes it. If that key is lost, use --new-ca"
    )]
    WrongKey,
    #[error(
        "--new-ca restores a single member, because each member would create a different CA: use \
         --listen instead of --quorum, then add members with `caprock token create --voter`"
    )]
    NewCaForSeveralMembers,
    #[error(transparent)]
    Pki(#[from] IdentityError),
    #[error(transparent)]
    Identity(#[from] BadIdentity),
}

/// The checked contents of the restored member's `tls` directory.
#[derive(Debug)]
pub struct Prepared {
    pub ca: Ca,
    own: Option<LocalCertificate>,
    stored_key: Option<UnlockKey>,
}

impl Prepared {
    pub fn write(&self, data_dir: &Path) -> Result<(), IdentityError> {
        let directory = directory_in(data_dir);
        if let Some(key) = &self.stored_key {
            UnlockKey::store(std::slice::from_ref(key), &directory.unlock_key())?;
        }
        self.own.as_ref().map_or(Ok(()), |own| directory.store(own))
    }
}

/// Returns the default path of a snapshot's key file: the snapshot's path with `.key` appended.
pub fn key_file_of(snapshot: &Path) -> PathBuf {
    snapshot.with_added_extension("key")
}

/// Adds a key to a key file. Keys that are already there stay, because older snapshots need them.
///
/// # Errors
/// Fails if the file is not a key file, or cannot be written.
pub fn save_key(key: UnlockKey, path: &Path) -> Result<(), IdentityError> {
    let mut keys = UnlockKey::load(path)?;
    keys.retain(|known| *known != key);
    keys.insert(0, key);
    UnlockKey::store(&keys, path)
}

/// Opens or replaces the CA and issues the member's first certificate, all in memory.
pub fn prepare(
    registry: &mut Registry,
    target: &RestoreTarget,
    keys: &Keys,
) -> Result<Prepared, CaError> {
    let mut prepared = Prepared {
        ca: Ca::Absent,
        own: None,
        stored_key: None,
    };
    let Some(record) = registry.pki().authorities().last().cloned() else {
        return Ok(prepared);
    };
    let cluster = registry.cluster_id().unwrap_or_default().to_owned();
    let mut given = keys.external.iter().chain(&keys.saved);
    let opened = given.find_map(|key| Some((unlock::open(&record, key).ok()?, key.clone())));
    if opened.is_none() && !keys.new_ca {
        if keys.external.is_some() || !keys.saved.is_empty() {
            return Err(CaError::WrongKey);
        }
        if has_dependents(registry) {
            return Err(CaError::KeyMissing);
        }
    }
    for id in target.members.keys() {
        registry.reinstate_member(&id.to_string());
    }
    let (authority, key) = match opened.filter(|_| !keys.new_ca) {
        Some((authority, key)) => {
            prepared.ca = match keys.external.as_ref() == Some(&key) {
                true => Ca::RestoredWithExternalKey,
                false => Ca::Restored,
            };
            (authority, key)
        }
        None if target.members.len() == 1 => {
            let key = keys.external.clone().map_or_else(UnlockKey::new, Ok)?;
            let authority = Authority::new(&cluster, None, SystemTime::now())?;
            registry.reset_identities(AuthorityRecord {
                certificate: Bytes::copy_from_slice(authority.certificate()),
                sealed_key: authority.sealed_key(&key)?.into(),
                ..AuthorityRecord::default()
            });
            prepared.ca = Ca::Replaced;
            (authority, key)
        }
        None if keys.new_ca => return Err(CaError::NewCaForSeveralMembers),
        None => {
            prepared.ca = Ca::Locked;
            return Ok(prepared);
        }
    };
    let identity = Identity::new(&cluster, Role::Master, &target.member_id.to_string())?;
    let address = target.members.get(&target.member_id);
    let names = names_of(address.map_or("", String::as_str), None);
    prepared.own = Some(authority.issue_own(&identity, &names, FIRST_CERTIFICATE_LIFETIME)?);
    prepared.stored_key = (keys.external.as_ref() != Some(&key)).then_some(key);
    Ok(prepared)
}

/// Returns whether an agent, a gateway or an operator has a valid certificate.
fn has_dependents(registry: &Registry) -> bool {
    let now = clock::wall().0;
    let mut certificates = registry.pki().certificates();
    certificates
        .any(|it| it.role() != IdentityRole::Master && it.revoked_ms.is_none() && it.ends_ms > now)
}
