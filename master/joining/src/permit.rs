//! Authenticates a request to join: by its token, or as the return of an evicted member.

use caprock_master_keys::pki::issue::propose;
use caprock_master_keys::pki::{Pki, removed, tokens};
use caprock_master_state::config::MemberId;
use caprock_pki::request::key_hash;
use caprock_pki::sha256;
use caprock_process::clock;
use caprock_proto::caprock::identity::{FormerMember, JoinQuorumRequest};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    ClaimJoinToken, IdentityRole, JoinTokenRecord, QuorumPlace,
};
use caprock_registry::{PkiState, claimed_id, is_reusable};
use tonic::Status;

/// The right of one disk to a place in the quorum.
#[derive(Debug)]
pub(crate) struct Permit {
    token: String,
    claimant: [u8; 32],
    is_return: bool,
    pub place: QuorumPlace,
    /// The ID that an earlier request of this disk has got.
    pub member_id: Option<MemberId>,
}

/// Returns the valid tokens that admit several spares. While there is one, failed members are
/// evicted, and may return.
pub(crate) fn reusable_tokens(logged: &PkiState) -> Vec<JoinTokenRecord> {
    // Most clusters have none, and need not check any CA.
    if !logged.has_reusable_tokens() {
        return Vec::new();
    }
    let valid = tokens::valid(logged).into_iter();
    valid.filter(is_reusable).collect()
}

impl Permit {
    /// Checks a request. It may be repeated, but only until its disk has been admitted.
    pub fn of(pki: &Pki, request: &JoinQuorumRequest) -> Result<Self, Status> {
        match &request.former {
            Some(former) => Self::of_former_member(pki, former, &request.request),
            None => Self::of_token(pki, request),
        }
    }

    fn of_token(pki: &Pki, request: &JoinQuorumRequest) -> Result<Self, Status> {
        let denied = |problem: &str| {
            Status::permission_denied(format!(
                "the join token {problem}: create a new one with `caprock token create` and \
                 --voter, --spare or --replace"
            ))
        };
        let registry = pki.published.registry_to_keep();
        let token = registry.pki().token(&request.token_id);
        let token = token.filter(|it| has_secret(it, &request.token_secret));
        let token = token.ok_or_else(|| denied("is unknown, has expired or was revoked"))?;
        let place = token.place;
        let place = place.ok_or_else(|| denied("cannot change the members"))?;
        let claimant = sha256(request.claim.as_bytes());
        let member_id = claimed_id(token, &claimant);
        let used_by = |id| denied(&format!("was used by member {id}"));
        match member_id {
            Some(id) if is_spent(pki, id) => Err(used_by(id)),
            None if token.member_id != 0 => Err(used_by(token.member_id)),
            None if token.ends_ms <= clock::wall().0 => Err(denied("has expired")),
            None if token.uses == 0 => Err(denied("has no uses left")),
            _ => Ok(Self {
                token: token.id.clone(),
                claimant,
                is_return: false,
                place,
                member_id,
            }),
        }
    }

    fn of_former_member(pki: &Pki, former: &FormerMember, key: &[u8]) -> Result<Self, Status> {
        let old = former.member_id;
        if !pki.store.was_evicted(old) {
            return Err(Status::unavailable(format!("member {old} is not evicted")));
        }
        let denied = |problem: &str| {
            Status::permission_denied(format!("member {old} was evicted, but {problem}"))
        };
        let registry = pki.published.registry_to_keep();
        let tokens = reusable_tokens(registry.pki());
        let is_shown =
            |it: &JoinTokenRecord| it.id == former.token_id && has_secret(it, &former.token_secret);
        if !tokens.iter().any(is_shown) && !is_key_of(registry.pki(), old, key) {
            return Err(denied(
                "this master has neither a certificate of that member nor a valid token for \
                 several spares: put such a token into its --join-token-file",
            ));
        }
        // The copies of one disk get one ID, which is bound to the first of them.
        let claimant = sha256(format!("return of member {old}").as_bytes());
        let mut earlier = tokens.iter();
        let earlier = earlier.find(|it| claimed_id(it, &claimant).is_some());
        let token = earlier.or(tokens.first()).ok_or_else(|| {
            denied(
                "no token for several spares is valid: create one with `caprock token create \
                 --spare --uses N`, or stop this master",
            )
        })?;
        let member_id = claimed_id(token, &claimant);
        if let Some(id) = member_id.filter(|id| is_spent(pki, *id)) {
            return Err(denied(&format!(
                "has returned as member {id}: stop this copy"
            )));
        }
        Ok(Self {
            token: token.id.clone(),
            claimant,
            is_return: true,
            place: token.place.unwrap_or_default(),
            member_id,
        })
    }

    /// Counts the use of the token, and returns the ID that the registry has chosen.
    pub async fn claim(&self, pki: &Pki) -> Result<MemberId, Status> {
        if let Some(id) = self.member_id {
            return Ok(id);
        }
        let claim = ClaimJoinToken {
            id: self.token.clone(),
            claimant: self.claimant.to_vec().into(),
            lowest_member_id: pki.store.next_member_id(),
            is_return: self.is_return,
        };
        propose(pki, "", Command::ClaimJoinToken(claim)).await?;
        let registry = pki.published.registry_to_keep();
        let token = registry.pki().token(&self.token);
        let id = token.and_then(|it| claimed_id(it, &self.claimant));
        id.ok_or_else(|| Status::unavailable("the token has just changed: try again"))
    }
}

fn has_secret(token: &JoinTokenRecord, secret: &str) -> bool {
    token.secret_hash == sha256(secret.as_bytes())[..]
}

fn is_spent(pki: &Pki, id: MemberId) -> bool {
    pki.store.has_joined(id) || pki.store.removed_members().contains(&id)
}

/// Returns whether a certificate request is signed with the key of a certificate of this member
/// that would be valid without its removal. The new certificate is for the same key, so a copy of
/// the request is of no use.
fn is_key_of(logged: &PkiState, member: MemberId, request: &[u8]) -> bool {
    let Ok(key) = key_hash(request) else {
        return false;
    };
    let id = member.to_string();
    let mut records = logged.certificates_of(IdentityRole::Master, &id);
    records.any(|record| {
        let mut authorities = logged.authorities().iter();
        record.key_hash == key[..]
            && record.ends_ms > clock::wall().0
            && (record.revoked_ms.is_none() || record.revoked_cause == removed::CAUSE)
            && authorities.any(|it| record.authority == sha256(&it.certificate)[..])
    })
}
