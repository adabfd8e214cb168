//! Applies commands for CAs, join tokens and certificates.

use std::sync::Arc;

use caprock_model::{AgentId, DurationMs, Millis};
use caprock_proto::caprock::registry::{
    AuthorityRecord, CertificateRecord, ClaimJoinToken, CreateJoinToken, IdentityRole,
    IssueCertificate, JoinTokenRecord, ReplaceAuthorities, RevokeCertificates, RevokeJoinToken,
    TokenClaim,
};

use super::agent::check_not_gone;
use crate::Registry;
use crate::outcome::{Outcome, Rejection};
use crate::pki::{claimed_id, is_reusable, login_of, role_name};

/// How long expired records are kept, to allow for clock skew.
const REMEMBERED: DurationMs = DurationMs::from_secs(24 * 60 * 60);

/// How many claims a reusable token remembers. A master repeats its claim only until it has joined.
const CLAIMS_KEPT: usize = 64;

/// Replaces the whole list of CAs.
pub(super) fn replace(
    registry: &mut Registry,
    replace: &ReplaceAuthorities,
) -> Result<Outcome, Rejection> {
    if registry.pki.generation != replace.generation {
        return Err(Rejection::AuthoritiesChanged);
    }
    let signs = |authority: &&AuthorityRecord| authority.trusted_until_ms.is_none();
    let signing = replace.authorities.iter().filter(signs).count();
    if signing != 1 || !replace.authorities.last().as_ref().is_some_and(signs) {
        let text = "the last authority, and no other, has to be the one that signs".to_owned();
        return Err(Rejection::Malformed(text));
    }
    let pki = registry.pki_mut();
    pki.generation += 1;
    pki.authorities = replace.authorities.clone().into();
    Ok(Outcome::Applied)
}

/// Records a new join token.
pub(super) fn create_token(
    registry: &mut Registry,
    now: Millis,
    create: &CreateJoinToken,
) -> Result<Outcome, Rejection> {
    let token = create.token.clone().unwrap_or_default();
    let complete = !token.id.is_empty() && !token.secret_hash.is_empty() && token.uses > 0;
    if !complete || token.role() == IdentityRole::UnknownRole {
        return Err(Rejection::Malformed("incomplete join token".to_owned()));
    }
    let pki = registry.pki_mut();
    pki.forget_ended(now - REMEMBERED);
    pki.put_token(token);
    Ok(Outcome::Applied)
}

/// Counts a use of a token for the quorum, and gives its claimant an ID that no other new master
/// has or expects.
pub(super) fn claim_token(
    registry: &mut Registry,
    now: Millis,
    claim: &ClaimJoinToken,
) -> Result<Outcome, Rejection> {
    if claim.claimant.is_empty() || claim.lowest_member_id == 0 {
        return Err(Rejection::Malformed("incomplete claim".to_owned()));
    }
    let pki = registry.pki();
    let token = pki.token(&claim.id).filter(|it| it.place.is_some());
    let token = token.ok_or(Rejection::UnknownToken)?;
    if claimed_id(token, &claim.claimant).is_some() {
        return Ok(Outcome::Applied);
    }
    if token.ends_ms <= now.0 {
        return Err(Rejection::TokenEnded);
    }
    let is_free_of_charge = claim.is_return && is_reusable(token);
    if token.member_id != 0 || (token.uses == 0 && !is_free_of_charge) {
        return Err(Rejection::TokenUsed);
    }
    // An operator who adds a master by hand has chosen its ID before it is a member.
    let is_free = |id: &u64| {
        let name = id.to_string();
        let mut tokens = pki.tokens().filter(|it| it.role() == IdentityRole::Master);
        let mut certificates = pki.certificates_of(IdentityRole::Master, &name);
        let expects = |it: &Arc<JoinTokenRecord>| {
            it.member_id == *id || it.name == name || it.claims.iter().any(|it| it.member_id == *id)
        };
        certificates.next().is_none() && !tokens.any(expects)
    };
    let member_id = (claim.lowest_member_id..=u64::MAX).find(is_free);
    let member_id = member_id.ok_or_else(|| Rejection::Malformed("no ID is left".to_owned()))?;
    let mut token = JoinTokenRecord::clone(token);
    let claimant = claim.claimant.to_vec().into();
    if is_reusable(&token) {
        token.uses -= u32::from(!is_free_of_charge);
        token.claims.push(TokenClaim {
            claimant,
            member_id,
        });
        let surplus = token.claims.len().saturating_sub(CLAIMS_KEPT);
        token.claims.drain(..surplus);
    } else {
        token.uses = 0;
        token.claimant = claimant;
        token.member_id = member_id;
    }
    registry.pki_mut().put_token(token);
    Ok(Outcome::Applied)
}

/// Deletes a join token, so that it can no longer be used.
pub(super) fn revoke_token(
    registry: &mut Registry,
    revoke: &RevokeJoinToken,
) -> Result<Outcome, Rejection> {
    let pki = registry.pki_mut();
    match pki.tokens.remove_mut(revoke.id.as_str()) {
        true => Ok(Outcome::Applied),
        false => Err(Rejection::UnknownToken),
    }
}

/// Records a certificate, and counts a use of the token with which it was requested.
pub(super) fn issue(
    registry: &mut Registry,
    now: Millis,
    issue: &IssueCertificate,
) -> Result<Outcome, Rejection> {
    let record = issue.certificate.clone().unwrap_or_default();
    let complete = !record.id.is_empty() && !record.serial.is_empty();
    if !complete || record.role() == IdentityRole::UnknownRole {
        return Err(Rejection::Malformed("incomplete certificate".to_owned()));
    }
    if record.role() == IdentityRole::Agent {
        check_not_gone(registry, &AgentId::from(record.id.as_str()))?;
    }
    let token = if !record.login.is_empty() {
        check_login_continues(registry, &record).map(|()| None)?
    } else if record.token.is_empty() {
        check_not_revoked(registry, &record).map(|()| None)?
    } else {
        use_token(registry, now, &record)?
    };
    let pki = registry.pki_mut();
    if let Some(token) = token {
        pki.put_token(token);
    }
    pki.forget_ended_of(record.role(), &record.id, now - REMEMBERED);
    pki.put_certificate(record);
    Ok(Outcome::Applied)
}

/// Checks that a login has not ended while its renewal was in flight. Other logins of the same name
/// do not count.
fn check_login_continues(registry: &Registry, record: &CertificateRecord) -> Result<(), Rejection> {
    let own = registry.pki().certificates_of(record.role(), &record.id);
    let mut own = own.filter(|it| *login_of(it) == record.login).peekable();
    if own.peek().is_none() || own.any(|it| it.revoked_ms.is_some()) {
        return Err(Rejection::LoginEnded);
    }
    Ok(())
}

/// Checks that the certificate presented for a renewal was not revoked while the command was in
/// flight.
fn check_not_revoked(registry: &Registry, record: &CertificateRecord) -> Result<(), Rejection> {
    let pki = registry.pki();
    let own = pki.certificates_of(record.role(), &record.id);
    // A user who has logged out may log in again.
    let mut own = own
        .filter(|it| it.revoked_cause != crate::logouts::LOGGED_OUT)
        .peekable();
    let revoked = own.peek().is_some() && own.all(|it| it.revoked_ms.is_some());
    match revoked {
        true => {
            let role = role_name(record.role());
            Err(Rejection::IdentityRevoked(role, record.id.clone()))
        }
        false => Ok(()),
    }
}

/// Returns the token with its remaining uses decremented, or `None` if this process already joined
/// with the token and is retrying because it lost the response.
fn use_token(
    registry: &Registry,
    now: Millis,
    record: &CertificateRecord,
) -> Result<Option<JoinTokenRecord>, Rejection> {
    let pki = registry.pki();
    let token = pki.token(&record.token);
    let token = token.ok_or(Rejection::UnknownToken)?;
    if token.role() != record.role() {
        return Err(Rejection::TokenOfOtherRole(role_name(token.role())));
    }
    if token.ends_ms <= now.0 {
        return Err(Rejection::TokenEnded);
    }
    let before = || pki.certificates_of(record.role(), &record.id);
    if before().any(|it| it.token == record.token && it.key_hash == record.key_hash) {
        return Ok(None);
    }
    let other = |it: &Arc<CertificateRecord>| {
        it.revoked_ms.is_none() && it.ends_ms > now.0 && it.key_hash != record.key_hash
    };
    // Operators may have several machines, each with its own key.
    if record.role() != IdentityRole::Operator && before().any(other) {
        let role = role_name(record.role());
        return Err(Rejection::IdentityTaken(role, record.id.clone()));
    }
    let uses = token.uses.checked_sub(1).ok_or(Rejection::TokenUsed)?;
    Ok(Some(JoinTokenRecord {
        uses,
        ..JoinTokenRecord::clone(token)
    }))
}

/// Revokes certificates.
pub(super) fn revoke(
    registry: &mut Registry,
    now: Millis,
    revoke: &RevokeCertificates,
) -> Result<Outcome, Rejection> {
    if revoke.serial.is_empty() && revoke.id.is_empty() {
        return Err(Rejection::UnknownCertificate);
    }
    let (role, id, serial) = (revoke.role(), revoke.id.as_str(), &revoke.serial);
    match registry.revoke_certificates(role, id, serial, &revoke.cause, now) {
        0 => Err(Rejection::UnknownCertificate),
        _ => Ok(Outcome::Applied),
    }
}

#[cfg(test)]
mod tests;
