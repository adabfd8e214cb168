//! The cluster's CAs, join tokens and issued certificates. It holds no secrets: private keys are
//! sealed, and only the hash of a token's secret is stored.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use caprock_model::{AgentId, Millis};
use caprock_proto::caprock::registry::snapshot_chunk::Chunk;
use caprock_proto::caprock::registry::{
    AuthoritiesRecord, AuthorityRecord, CertificateRecord, IdentityRole, JoinTokenRecord,
};

use crate::{Map, Registry};

/// The role, ID and serial number, so that the certificates of one identity sort together.
type CertificateKey = (i32, Arc<str>, Bytes);

/// CAs, join tokens and certificates.
#[derive(Clone, Debug, Default)]
pub struct PkiState {
    pub(crate) generation: u64,
    /// The trusted CAs. The last one signs new certificates.
    pub(crate) authorities: Arc<[AuthorityRecord]>,
    pub(crate) tokens: Map<Arc<str>, Arc<JoinTokenRecord>>,
    certificates: Map<CertificateKey, Arc<CertificateRecord>>,
    /// The serial numbers of revoked certificates, derived from the certificate records.
    revoked: Map<Bytes, ()>,
    summary: OnceLock<Summary>,
}

/// What periodic checks ask about all tokens and certificates. It is computed once for each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Summary {
    last_use: Option<Millis>,
    has_reusable_tokens: bool,
}

impl PkiState {
    /// Returns the generation, which increases with each change of the CAs.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns all trusted CAs. The last one signs.
    pub fn authorities(&self) -> &[AuthorityRecord] {
        &self.authorities
    }

    /// Returns the join token with this ID.
    pub fn token(&self, id: &str) -> Option<&Arc<JoinTokenRecord>> {
        self.tokens.get(id)
    }

    /// Iterates over the join tokens, ordered by ID.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<JoinTokenRecord>> {
        self.tokens.values()
    }

    /// Iterates over the certificates, ordered by role and ID.
    pub fn certificates(&self) -> impl Iterator<Item = &Arc<CertificateRecord>> {
        self.certificates.values()
    }

    /// Returns the certificates of one identity.
    pub fn certificates_of(
        &self,
        role: IdentityRole,
        id: &str,
    ) -> impl Iterator<Item = &Arc<CertificateRecord>> {
        let role = i32::from(role);
        let first = (role, Arc::from(id), Bytes::new());
        let all = self.certificates.range(first..);
        let own = all.take_while(move |(key, record)| key.0 == role && record.id == id);
        own.map(|(_, record)| record)
    }

    /// Returns the certificate with this role, ID and serial number.
    pub fn certificate(
        &self,
        role: IdentityRole,
        id: &str,
        serial: &[u8],
    ) -> Option<&Arc<CertificateRecord>> {
        let key = (role.into(), id.into(), Bytes::copy_from_slice(serial));
        self.certificates.get(&key)
    }

    /// Returns the serial numbers of revoked certificates that have not expired.
    pub fn revoked(&self) -> impl Iterator<Item = &Bytes> {
        self.revoked.keys()
    }

    /// Returns whether a token is valid, or a certificate that is not a master's.
    pub fn is_used_at(&self, now: Millis) -> bool {
        self.summary().last_use > Some(now)
    }

    /// Returns whether any token, valid or not, admits several masters.
    pub fn has_reusable_tokens(&self) -> bool {
        self.summary().has_reusable_tokens
    }

    fn summary(&self) -> &Summary {
        self.summary.get_or_init(|| self.summarize())
    }

    fn summarize(&self) -> Summary {
        let issued = self.certificates();
        let issued =
            issued.filter(|it| it.role() != IdentityRole::Master && it.revoked_ms.is_none());
        let ends = issued
            .map(|it| it.ends_ms)
            .chain(self.tokens().map(|it| it.ends_ms));
        Summary {
            last_use: ends.max().map(Millis),
            has_reusable_tokens: self.tokens().any(|it| is_reusable(it)),
        }
    }

    pub(crate) fn put_token(&mut self, token: JoinTokenRecord) {
        let id = token.id.as_str().into();
        self.tokens.insert_mut(id, Arc::new(token));
    }

    pub(crate) fn put_certificate(&mut self, mut record: CertificateRecord) {
        // Copy the fields, because decoded bytes keep the whole entry in memory.
        for bytes in [
            &mut record.serial,
            &mut record.authority,
            &mut record.key_hash,
            &mut record.login,
        ] {
            *bytes = Bytes::copy_from_slice(bytes);
        }
        match record.revoked_ms {
            Some(_) => self.revoked.insert_mut(record.serial.clone(), ()),
            None => drop(self.revoked.remove_mut(&record.serial)),
        }
        self.certificates.insert_mut(key(&record), Arc::new(record));
    }

    /// Removes an identity's expired certificates.
    pub(crate) fn forget_ended_of(&mut self, role: IdentityRole, id: &str, before: Millis) {
        let own = self.certificates_of(role, id);
        let ended = own.filter(|record| record.ends_ms < before.0);
        self.forget_certificates(ended.cloned().collect());
    }

    fn forget_certificates(&mut self, records: Vec<Arc<CertificateRecord>>) {
        for record in records {
            self.certificates.remove_mut(&key(&record));
            self.revoked.remove_mut(&record.serial);
        }
    }

    /// Removes expired tokens and certificates.
    pub(crate) fn forget_ended(&mut self, before: Millis) {
        let ended = |record: &&Arc<CertificateRecord>| record.ends_ms < before.0;
        self.forget_certificates(self.certificates().filter(ended).cloned().collect());
        let ended = |token: &&Arc<JoinTokenRecord>| token.ends_ms < before.0;
        let tokens: Vec<_> = self.tokens().filter(ended).cloned().collect();
        for token in tokens {
            self.tokens.remove_mut(token.id.as_str());
        }
    }

    /// Returns the records for a snapshot, which are empty until there is a CA.
    pub(crate) fn records(&self) -> impl Iterator<Item = Chunk> {
        let authorities = (self.generation > 0).then(|| {
            Chunk::Authorities(AuthoritiesRecord {
                generation: self.generation,
                authorities: self.authorities.to_vec(),
            })
        });
        let tokens = self.tokens();
        let tokens = tokens.map(|token| Chunk::JoinToken(JoinTokenRecord::clone(token)));
        let certificates = self.certificates();
        let certificates =
            certificates.map(|record| Chunk::Certificate(CertificateRecord::clone(record)));
        authorities.into_iter().chain(tokens).chain(certificates)
    }

    /// Adds a record from a snapshot.
    pub(crate) fn add_record(&mut self, chunk: &Chunk) {
        match chunk {
            Chunk::Authorities(record) => {
                self.generation = record.generation;
                self.authorities = record.authorities.clone().into();
            }
            Chunk::JoinToken(record) => self.put_token(record.clone()),
            Chunk::Certificate(record) => self.put_certificate(record.clone()),
            _ => {}
        }
    }

    /// Returns each record's name and text, for comparisons.
    pub(crate) fn texts(&self) -> impl Iterator<Item = (String, String)> {
        let authorities = (self.generation, &self.authorities);
        let authorities = ("authorities".to_owned(), format!("{authorities:?}"));
        let tokens = self.tokens();
        let tokens = tokens.map(|token| (format!("token {}", token.id), format!("{token:?}")));
        let certificates = self.certificates().map(|record| {
            let role = record.role().as_str_name().to_ascii_lowercase();
            let name = format!("certificate {role}/{} {:?}", record.id, record.serial);
            (name, format!("{record:?}"))
        });
        std::iter::once(authorities)
            .chain(tokens)
            .chain(certificates)
    }

    /// Checks the invariants, and describes a violation.
    pub(crate) fn check(&self) -> Option<String> {
        if *self.summary() != self.summarize() {
            return Some("certificates: the summary is outdated".to_owned());
        }
        let signing = |record: &&AuthorityRecord| record.trusted_until_ms.is_none();
        let one_signs = self.authorities.iter().filter(signing).count() == 1
            && self.authorities.last().as_ref().is_some_and(signing);
        let without = self.generation == 0 && self.authorities.is_empty();
        let revoked = |record: &&Arc<CertificateRecord>| record.revoked_ms.is_some();
        let count = self.certificates().filter(revoked).count();
        let mut revoked = self.certificates().filter(revoked);
        let indexed = count == self.revoked.size()
            && revoked.all(|record| self.revoked.contains_key(&record.serial));
        match (one_signs || without, indexed) {
            (true, true) => None,
            (false, _) => Some("authorities: not exactly the last one signs".to_owned()),
            (_, false) => Some("certificates: the index of the revoked ones is wrong".to_owned()),
        }
    }
}

fn key(record: &CertificateRecord) -> CertificateKey {
    (
        record.role,
        record.id.as_str().into(),
        record.serial.clone(),
    )
}

/// Returns the role as it is written in certificates and on the command line.
pub(crate) fn role_name(role: IdentityRole) -> &'static str {
    match role {
        IdentityRole::UnknownRole => "unknown",
        IdentityRole::Master => "master",
        IdentityRole::Agent => "agent",
        IdentityRole::Gateway => "gateway",
        IdentityRole::Operator => "operator",
    }
}

impl Registry {
    /// Returns the CAs, join tokens and certificates. An identical `Arc` means that nothing has
    /// changed.
    pub fn pki(&self) -> &Arc<PkiState> {
        &self.pki
    }

    /// Returns them for a change. Every change must begin here.
    pub(crate) fn pki_mut(&mut self) -> &mut PkiState {
        let pki = Arc::make_mut(&mut self.pki);
        pki.summary.take();
        pki
    }

    /// Makes this the only CA, and drops all certificates and join tokens, which belong to the
    /// previous CAs. An offline restore uses this.
    pub fn reset_identities(&mut self, authority: AuthorityRecord) {
        self.pki = Arc::new(PkiState {
            generation: self.pki.generation + 1,
            authorities: vec![authority].into(),
            ..PkiState::default()
        });
    }

    /// Drops a removed member's revoked certificates, which would keep it from getting a new one.
    /// An offline restore uses this when it reuses the member's ID.
    pub fn reinstate_member(&mut self, id: &str) {
        let own = self.pki.certificates_of(IdentityRole::Master, id);
        let own: Vec<_> = own.cloned().collect();
        let is_revoked = !own.is_empty() && own.iter().all(|it| it.revoked_ms.is_some());
        if is_revoked {
            self.pki_mut().forget_certificates(own);
        }
    }

    /// Revokes a gone agent's certificates, so that its machine cannot return with them.
    pub(crate) fn revoke_certificates_of_agent(&mut self, id: &AgentId, why: &str, now: Millis) {
        self.revoke_certificates(IdentityRole::Agent, id.as_str(), &[], why, now);
    }

    /// Revokes the certificates of an identity, or the one with the serial number and the others of
    /// its login. Returns how many there were.
    pub(crate) fn revoke_certificates(
        &mut self,
        role: IdentityRole,
        id: &str,
        serial: &[u8],
        cause: &str,
        now: Millis,
    ) -> usize {
        let mut found: Vec<_> = if id.is_empty() {
            self.pki.certificates().cloned().collect()
        } else {
            self.pki.certificates_of(role, id).cloned().collect()
        };
        if !serial.is_empty() {
            // The first certificate of a login may be forgotten, while its renewals still name it.
            let named = found.iter().find(|it| it.serial == serial);
            let login = named.map_or(serial, |it| &login_of(it)[..]).to_vec();
            found.retain(|it| *login_of(it) == login);
        }
        let valid = found.iter().filter(|record| record.revoked_ms.is_none());
        let revoked: Vec<_> = valid
            .map(|record| CertificateRecord {
                revoked_ms: Some(now.0),
                revoked_cause: cause.to_owned(),
                ..CertificateRecord::clone(record)
            })
            .collect();
        if !revoked.is_empty() {
            let pki = self.pki_mut();
            for record in revoked {
                pki.put_certificate(record);
            }
        }
        found.len()
    }
}

/// Returns what a certificate shares with the renewals of its login: the first serial number.
pub fn login_of(record: &CertificateRecord) -> &Bytes {
    if record.login.is_empty() {
        &record.serial
    } else {
        &record.login
    }
}

/// Returns whether a token admits several masters to the quorum.
pub fn is_reusable(token: &JoinTokenRecord) -> bool {
    token.place.is_some_and(|it| it.reusable)
}

/// Returns the member ID that a token for the quorum has given to this claimant.
pub fn claimed_id(token: &JoinTokenRecord, claimant: &[u8]) -> Option<u64> {
    let mut claims = token.claims.iter().map(|it| (&it.claimant, it.member_id));
    let only = (token.claimant[..] == *claimant).then_some(token.member_id);
    let found = claims.find(|(it, _)| it[..] == *claimant).map(|(_, id)| id);
    found.or(only).filter(|id| *id != 0)
}
