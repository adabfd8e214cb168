//! The leader's side: which tokens for the quorum may be created, and what their holders get.

use std::net::SocketAddr;

use caprock_master_access::Access;
use caprock_master_keys::pki::Pki;
use caprock_master_keys::pki::issue::{IssueRequest, check_leads, issue};
use caprock_master_state::config::MemberId;
use caprock_master_state::events::{self, MemberChange};
use caprock_pki::names::host_of;
use caprock_proto::caprock::identity::{CreateTokenRequest, JoinQuorumRequest, JoinQuorumResponse};
use caprock_proto::caprock::registry::{IdentityRole, QuorumPlace};
use caprock_raft_store::{Enrollment, MemberError, MemberStatus};
use caprock_tls::{Identity, Peer, Role};
use tonic::Status;

use crate::permit::Permit;

/// Checks a request for a token that changes the members, and returns the place that it gives.
pub(crate) fn check_new_token(
    pki: &Pki,
    access: &Access,
    (peer, principal): (&Peer, &str),
    request: &CreateTokenRequest,
    mut place: QuorumPlace,
) -> Result<QuorumPlace, Status> {
    // ACLs do not apply to masters.
    let is_master = peer.identity().map(Identity::role) == Some(Role::Master);
    let principal = Some(principal).filter(|it| !it.is_empty());
    let action = caprock_auth::acl::Action::ManageMembers;
    if !is_master
        && !access
            .acls
            .rules(peer.is_open())
            .allows(action, principal, None)
    {
        return Err(Status::permission_denied(format!(
            "this token changes the members, and the masters' --acls deny {action} to {}",
            principal.unwrap_or("an anonymous user")
        )));
    }
    place.reusable = place.spare && request.uses > 1;
    let has_valid_uses = place.reusable || request.uses == 1;
    if request.role() != IdentityRole::Master || !has_valid_uses || !request.name.is_empty() {
        return Err(Status::invalid_argument(
            "a token for a place in the quorum has the role master and no name, and one use \
             unless it is for spares",
        ));
    }
    if !request.replaces.is_empty() {
        let members = pki.store.status().members;
        // An unfinished replacement on the old member's machine does not make its name ambiguous.
        let shares_host = |new: &MemberStatus| {
            let old = members.iter().find(|it| Some(it.id) == new.intent.replaces);
            old.is_some_and(|old| host_of(&old.address) == host_of(&new.address))
        };
        let members = members.iter().filter(|it| !shares_host(it));
        let members = members.map(|it| (it.id, it.address.as_str()));
        place.replaces = member_named(members, &request.replaces).ok_or_else(|| {
            Status::invalid_argument(format!(
                "'{}' does not name exactly one member: pass its ID from `caprock quorum status`",
                request.replaces
            ))
        })?;
    }
    if place.spare && place.replaces != 0 {
        return Err(Status::invalid_argument(
            "a token either adds a spare or replaces a member",
        ));
    }
    replaced(pki, place)?;
    Ok(place)
}

/// Returns the ID that a word is, or that of the one member whose address or host it names.
fn member_named<'a>(
    members: impl Iterator<Item = (MemberId, &'a str)>,
    word: &str,
) -> Option<MemberId> {
    if let Ok(id) = word.parse::<MemberId>() {
        return Some(id).filter(|id| *id != 0);
    }
    let mut named = members.filter(|(_, address)| {
        let host = host_of(address).trim_matches(['[', ']']);
        [Some(*address), Some(host), host.split('.').next()].contains(&Some(word))
    });
    let (id, _) = named.next()?;
    named.next().is_none().then_some(id)
}

/// Returns the member that a token replaces, if any.
fn replaced(pki: &Pki, place: QuorumPlace) -> Result<Option<MemberStatus>, Status> {
    let mut members = pki.store.status().members.into_iter();
    let member = members.find(|it| it.id == place.replaces);
    if member.is_none() && place.replaces != 0 {
        return Err(Status::invalid_argument(format!(
            "there is no member {} to replace: see `caprock quorum status`, or add a master with \
             `caprock token create --voter`",
            place.replaces
        )));
    }
    Ok(member)
}

/// Gives the holder of a token its ID and its certificate, and adds it to the members.
pub(crate) async fn admit(
    pki: &Pki,
    peer: &Peer,
    request: JoinQuorumRequest,
) -> Result<JoinQuorumResponse, Status> {
    check_leads(pki)?;
    let permit = Permit::of(pki, &request)?;
    let members = pki.store.status().members;
    let added = members.iter().find(|it| Some(it.id) == permit.member_id);
    let mut place = permit.place;
    let address = match added {
        Some(added) => added.address.clone(),
        // This precedes the claim, so that a mistake does not use up the token.
        None => {
            if place.reusable {
                place.replaces = previous_occupant(pki, &request.address)?.unwrap_or(0);
            }
            choose_address(pki, peer, &request, place).await?
        }
    };
    let member_id = permit.claim(pki).await?;
    let wanted = IssueRequest {
        role: Role::Master,
        id: &member_id.to_string(),
        names: &request.names,
        request: &request.request,
        token: "",
        renews: None,
        principal: "",
    };
    let issued = if request.request.is_empty() {
        None
    } else {
        Some(issue(pki, wanted).await?)
    };
    let enrollment = match place.replaces {
        0 if place.spare => Enrollment::Spare,
        0 => Enrollment::Voter,
        old => Enrollment::Replace(old),
    };
    let enrolled = pki
        .store
        .enroll(member_id, address.clone(), enrollment)
        .await;
    enrolled.map_err(|error| status_of(&error))?;
    if !members.iter().any(|it| it.id == member_id) {
        let address = address.clone();
        events::note_member(&pki.store, member_id, MemberChange::Added { address }).await;
    }
    let voters = members
        .into_iter()
        .filter(|it| it.voter && it.address != address);
    Ok(JoinQuorumResponse {
        member_id,
        voters: voters.map(|it| (it.id, it.address)).collect(),
        address,
        issued,
    })
}

/// Returns the member that had this address until it failed. A cloud may give the address of a dead
/// machine to its successor, and no operator is there to name the member to replace.
fn previous_occupant(pki: &Pki, address: &str) -> Result<Option<MemberId>, Status> {
    let mut members = pki.store.status().members.into_iter();
    let Some(id) = members.find(|it| it.address == address).map(|it| it.id) else {
        return Ok(None);
    };
    let usable = pki.store.eligible_members();
    if usable.is_none_or(|it| it.contains(&id)) {
        return Err(Status::unavailable(format!(
            "member {id} has the address {address}, and has not failed: if this is another \
             machine, correct its --advertise"
        )));
    }
    Ok(Some(id))
}

/// Returns the address of a new member. One that takes the machine of the member that it replaces
/// keeps that member's host name, under which clients know it.
async fn choose_address(
    pki: &Pki,
    peer: &Peer,
    request: &JoinQuorumRequest,
    place: QuorumPlace,
) -> Result<String, Status> {
    let address = &request.address;
    let port = address
        .rsplit_once(':')
        .map(|(_, port)| port.parse::<u16>());
    if host_of(address).is_empty() || !matches!(port, Some(Ok(1..))) {
        let text = format!("invalid address '{address}': set --advertise to HOST:PORT");
        return Err(Status::invalid_argument(text));
    }
    let numeric = address.parse::<SocketAddr>().ok();
    if numeric.is_some_and(|it| it.ip().is_loopback()) && !peer.is_local {
        return Err(Status::invalid_argument(format!(
            "other machines cannot reach this master at {address}: set --listen or --advertise"
        )));
    }
    let old = replaced(pki, place)?;
    // Both sides of an unfinished replacement make way for the new attempt.
    let original = old.as_ref().map(|it| it.intent.replaces.unwrap_or(it.id));
    let makes_way = |it: &MemberStatus| Some(it.intent.replaces.unwrap_or(it.id)) == original;
    let mut members = pki.store.status().members.into_iter();
    if let Some(other) = members.find(|it| it.address == *address && !makes_way(it)) {
        return Err(Status::invalid_argument(format!(
            "member {0} has the address {address}: to take its place, use a token from `caprock \
             token create --replace {0}`",
            other.id
        )));
    }
    if let (Some(old), Some(numeric), true) = (old, numeric, request.is_address_derived)
        && caprock_resolver::confirmed(&old.address)
            .await
            .contains(&numeric)
    {
        return Ok(old.address);
    }
    Ok(address.clone())
}

fn status_of(error: &MemberError) -> Status {
    match error {
        MemberError::Refused { .. } | MemberError::TooOld { .. } => {
            Status::invalid_argument(error.to_string())
        }
        _ => Status::unavailable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_must_name_exactly_one_member() {
        let members = [
            (1, "m1.a.test:5050"),
            (2, "m1.b.test:5050"),
            (3, "m3.a.test:5050"),
            (4, "10.0.0.4:5050"),
            (5, "10.0.0.4:5150"),
            (6, "[fd00::6]:5050"),
        ];
        for (word, expected) in [
            ("10", Some(10)),
            ("0", None),
            ("m1", None),
            ("m1.b.test", Some(2)),
            ("m3", Some(3)),
            ("m3.b.test", None),
            ("10.0.0.4", None),
            ("10.0.0.4:5150", Some(5)),
            ("fd00::6", Some(6)),
        ] {
            assert_eq!(member_named(members.into_iter(), word), expected, "{word}");
        }
    }
}
