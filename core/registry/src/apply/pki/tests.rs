//! Tests for joining, renewal and rejection.

use caprock_proto::caprock::registry::IssueCertificate;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::remove_agent::Removal;

use super::*;
use crate::testing::pki::{
    certificate_record, create_token, replace_authorities, revoke_certificates,
};
use crate::testing::{Cluster, admit, remove_agent};

const AGENT: IdentityRole = IdentityRole::Agent;

fn join(role: IdentityRole, id: &str, key: &[u8], token: &str) -> Command {
    Command::IssueCertificate(IssueCertificate {
        certificate: Some(certificate_record(role, id, key, token)),
    })
}

fn revoked(cluster: &Cluster) -> Vec<Vec<u8>> {
    let pki = cluster.registry.pki();
    pki.revoked().map(|serial| serial.to_vec()).collect()
}

#[test]
fn token_admits_only_its_role_and_its_number_of_uses() {
    let mut cluster = Cluster::new();
    cluster.done(create_token("t", AGENT, 2));
    cluster.done(join(AGENT, "a1", b"1", "t"));
    // The response was lost, so the process retries with the same key.
    cluster.done(join(AGENT, "a1", b"1", "t"));
    let other = cluster.rejected(join(IdentityRole::Master, "1", b"m", "t"));
    assert_eq!(other, Rejection::TokenOfOtherRole("agent"));
    cluster.done(join(AGENT, "a2", b"2", "t"));
    let third = cluster.rejected(join(AGENT, "a3", b"3", "t"));
    assert_eq!(third, Rejection::TokenUsed);
    let unknown = cluster.rejected(join(AGENT, "a3", b"3", "u"));
    assert_eq!(unknown, Rejection::UnknownToken);
    let revoke = |id: &str| Command::RevokeJoinToken(RevokeJoinToken { id: id.to_owned() });
    cluster.done(revoke("t"));
    assert_eq!(cluster.rejected(revoke("t")), Rejection::UnknownToken);
}

#[test]
fn a_live_identity_cannot_be_taken_with_a_token() {
    let mut cluster = Cluster::new();
    cluster.done(create_token("t", AGENT, 9));
    cluster.done(join(AGENT, "a1", b"1", "t"));
    let taken = cluster.rejected(join(AGENT, "a1", b"2", "t"));
    assert_eq!(taken, Rejection::IdentityTaken("agent", "a1".to_owned()));
    // A renewal is authenticated by the old certificate.
    cluster.done(join(AGENT, "a1", b"3", ""));
    cluster.done(revoke_certificates(AGENT, "a1", b""));
    assert_eq!(revoked(&cluster), [b"1", b"3"]);
    cluster.done(join(AGENT, "a1", b"2", "t"));
    // The agent's certificate expires, and it joins again with a new token.
    cluster.index += 3_600;
    let ended = cluster.rejected(join(AGENT, "a1", b"4", "t"));
    assert_eq!(ended, Rejection::TokenEnded);
    let Command::CreateJoinToken(mut fresh) = create_token("u", AGENT, 1) else {
        panic!("a token");
    };
    fresh.token.as_mut().unwrap().ends_ms = i64::MAX;
    cluster.done(Command::CreateJoinToken(fresh));
    cluster.done(join(AGENT, "a1", b"4", "u"));
}

#[test]
fn marking_an_agent_gone_revokes_only_its_certificates() {
    let mut cluster = Cluster::new();
    for id in ["a1", "a2"] {
        cluster.done(admit(id));
        cluster.done(join(AGENT, id, id.as_bytes(), ""));
        cluster.done(join(IdentityRole::Gateway, id, b"g", ""));
    }
    cluster.apply(remove_agent("a1", Removal::Unregistered));
    assert!(revoked(&cluster).is_empty());
    cluster.apply(remove_agent("a2", Removal::Gone));
    assert_eq!(revoked(&cluster), [b"a2"]);
    // A renewal that was in flight during the revocation is rejected.
    let late = cluster.rejected(join(AGENT, "a2", b"2", ""));
    assert_eq!(late, Rejection::AgentGone(AgentId::from("a2")));
    let unknown = cluster.rejected(revoke_certificates(AGENT, "a3", b""));
    assert_eq!(unknown, Rejection::UnknownCertificate);
    let nothing = cluster.rejected(revoke_certificates(AGENT, "", b""));
    assert_eq!(nothing, Rejection::UnknownCertificate);
    cluster.done(revoke_certificates(AGENT, "", b"a1"));
    let late = cluster.rejected(join(AGENT, "a1", b"1", ""));
    let agent_1 = Rejection::IdentityRevoked("agent", "a1".to_owned());
    assert_eq!(late, agent_1);
    assert_eq!(revoked(&cluster), [b"a1", b"a2"]);
}

#[test]
fn logout_or_revocation_of_any_certificate_ends_its_login_and_no_other() {
    const OPERATOR: IdentityRole = IdentityRole::Operator;
    let renew = |login: &'static str, serial: &[u8]| {
        let certificate = Some(CertificateRecord {
            login: login.into(),
            ..certificate_record(OPERATOR, "ann", serial, "t")
        });
        Command::IssueCertificate(IssueCertificate { certificate })
    };
    let log_out = |serial: &'static str| {
        Command::EndLogin(caprock_proto::caprock::registry::EndLogin {
            principal: "ann".to_owned(),
            certificate: serial.into(),
            tokens: Vec::new(),
        })
    };
    let revoke = |serial| revoke_certificates(IdentityRole::UnknownRole, "", serial);
    for end in [log_out("a1"), log_out("a3"), revoke(b"a1"), revoke(b"a2")] {
        let mut cluster = Cluster::new();
        cluster.done(create_token("t", OPERATOR, 2));
        cluster.done(join(OPERATOR, "ann", b"a1", "t"));
        cluster.done(join(OPERATOR, "ann", b"b1", "t"));
        // A renewal needs no use of the token, and two copies of a login may both renew it.
        cluster.done(renew("a1", b"a2"));
        cluster.done(renew("a1", b"a3"));
        cluster.done(end);
        assert_eq!(revoked(&cluster), [b"a1", b"a2", b"a3"]);
        assert_eq!(cluster.rejected(renew("a1", b"a4")), Rejection::LoginEnded);
        assert_eq!(cluster.rejected(renew("c1", b"c2")), Rejection::LoginEnded);
        cluster.done(renew("b1", b"b2"));
    }
}

#[test]
fn concurrent_ca_changes_do_not_overwrite_each_other() {
    let mut cluster = Cluster::new();
    let replace =
        |generation, signs| Command::ReplaceAuthorities(replace_authorities(generation, signs));
    let none_signs = cluster.rejected(replace(0, false));
    assert!(matches!(none_signs, Rejection::Malformed(_)));
    cluster.done(replace(0, true));
    assert_eq!(
        cluster.rejected(replace(0, true)),
        Rejection::AuthoritiesChanged
    );
    cluster.done(replace(1, true));
    let pki = cluster.registry.pki();
    assert_eq!(pki.generation(), 2);
    let certificates = pki.authorities().iter();
    let names: Vec<&[u8]> = certificates
        .map(|AuthorityRecord { certificate, .. }| &certificate[..])
        .collect();
    assert_eq!(names, [b"old", b"new"]);
}

#[test]
fn snapshot_keeps_identities_and_is_unchanged_without_them() {
    let mut cluster = Cluster::new();
    let chunks = |cluster: &Cluster| cluster.registry.chunks().count();
    let empty = chunks(&cluster);
    cluster.done(Command::ReplaceAuthorities(replace_authorities(0, true)));
    cluster.done(create_token("t", AGENT, 1));
    cluster.done(join(AGENT, "a1", b"1", "t"));
    cluster.done(revoke_certificates(AGENT, "a1", b"1"));
    assert_eq!(chunks(&cluster), empty + 3);
    let restored = Registry::restore(cluster.registry.chunks()).unwrap();
    assert_eq!(restored.diff(&cluster.registry), [""; 0]);
    assert_eq!(restored.pki().revoked().count(), 1);
    let differences = restored.diff(&Registry::new(crate::Limits::default()));
    assert_eq!(differences.len(), 3, "{differences:?}");
}

#[test]
fn token_for_the_quorum_gives_one_master_an_id_that_no_other_has() {
    const MASTER: IdentityRole = IdentityRole::Master;
    let claim = |id: &str, claimant: &'static str| {
        Command::ClaimJoinToken(ClaimJoinToken {
            id: id.to_owned(),
            claimant: claimant.into(),
            lowest_member_id: 4,
            is_return: false,
        })
    };
    let mut cluster = Cluster::new();
    for id in ["first", "second"] {
        let mut create = create_token(id, MASTER, 1);
        if let Command::CreateJoinToken(CreateJoinToken { token: Some(token) }) = &mut create {
            token.place.get_or_insert_default();
        }
        cluster.done(create);
    }
    cluster.done(create_token("plain", MASTER, 2));
    cluster.done(join(MASTER, "5", b"key", "plain"));
    assert_eq!(
        cluster.rejected(claim("plain", "a")),
        Rejection::UnknownToken
    );

    cluster.done(claim("first", "a"));
    cluster.done(claim("second", "b"));
    cluster.done(claim("first", "a"));
    assert_eq!(cluster.rejected(claim("first", "b")), Rejection::TokenUsed);
    let id_of = |token| cluster.registry.pki().token(token).unwrap().member_id;
    assert_eq!(["first", "second"].map(id_of), [4, 6]);
}

#[test]
fn reusable_token_gives_each_claimant_its_own_id_and_a_return_costs_no_use() {
    let claim = |claimant: &'static str, is_return| {
        Command::ClaimJoinToken(ClaimJoinToken {
            id: "group".to_owned(),
            claimant: claimant.into(),
            lowest_member_id: 4,
            is_return,
        })
    };
    let mut cluster = Cluster::new();
    let mut create = create_token("group", IdentityRole::Master, 2);
    if let Command::CreateJoinToken(CreateJoinToken { token: Some(token) }) = &mut create {
        token.place.get_or_insert_default().reusable = true;
    }
    cluster.done(create);
    for claimant in ["a", "a", "b", "a"] {
        cluster.done(claim(claimant, false));
    }
    assert_eq!(cluster.rejected(claim("c", false)), Rejection::TokenUsed);
    cluster.done(claim("d", true));
    let token = cluster.registry.pki().token("group").unwrap();
    let ids = ["a", "b", "c", "d"].map(|it| crate::pki::claimed_id(token, it.as_bytes()));
    assert_eq!(ids, [Some(4), Some(5), None, Some(6)]);
}
