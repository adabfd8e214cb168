//! Tests of which requests get the principal of an opening.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use caprock_master_state::published::{Published, Shown};
use caprock_model::Millis;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{ChangeOpenings, SubscribeFramework};
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_registry::{Limits, REVISION, Registry};
use caprock_tls::{Certificate, Mode, Serial};

use super::*;

const SCHEDULER: &str = "/api/v1/scheduler";
const LOCAL: (&str, &str) = ("caprock-client", "127.0.0.1:1");
const FORWARDED: (&str, &str) = ("caprock-forwarded-by", "x");

fn open(source: &str, purpose: Purpose, principal: &str) -> Command {
    Command::ChangeOpenings(ChangeOpenings {
        source: source.to_owned(),
        purposes: vec![purpose.name().to_owned()],
        principal: principal.to_owned(),
        close: false,
    })
}

/// The cluster had a framework of `earlier` before it had openings.
fn authenticator() -> Authenticator {
    let earlier = SubscribeFramework {
        info: Some(FrameworkInfo {
            id: Some("f".into()),
            principal: Some("earlier".to_owned()),
            ..FrameworkInfo::default()
        }),
        ..SubscribeFramework::default()
    };
    let mut registry = Registry::new(Limits::default());
    for command in [
        Command::SubscribeFramework(earlier),
        Command::RaiseRevision(REVISION),
        open("10.2.0.5", Purpose::Frameworks, "marathon"),
        open("10.2.0.5", Purpose::Read, "marathon"),
        open("10.1.0.0/16", Purpose::MesosAgents, ""),
        open("gateway/spark", Purpose::Frameworks, "spark"),
    ] {
        let entry = caprock_registry::entry(Millis(0), command);
        registry.apply(registry.applied() + 1, &entry).unwrap();
    }
    let published = Arc::new(Published::new(Shown {
        completed_frameworks: 0,
        completed_tasks_per_framework: 0,
        unreachable_tasks_per_framework: 0,
    }));
    published.set_registry(registry);
    Authenticator::default().with_revocations_of(&published)
}

/// Builds a POST over TLS from an address, with a certificate such as `gateway/spark` or none.
fn request(address: &str, identity: &str, path: &str, headers: &[(&str, &str)]) -> Parts {
    let address: IpAddr = address.parse().unwrap();
    let mut peer = Peer::plain((address, 4000).into(), [10, 0, 0, 1].into(), Mode::Require);
    peer.is_encrypted = true;
    peer.certificate = (!identity.is_empty()).then(|| {
        Arc::new(Certificate {
            identity: Some(format!("caprock://c/{identity}").parse().unwrap()),
            name: identity.to_owned(),
            hosts: [].into(),
            serial: Serial::new(&[1]),
            not_before: UNIX_EPOCH,
            not_after: UNIX_EPOCH,
        })
    });
    let mut request = http::Request::post(path).extension(peer);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(()).unwrap().into_parts().0
}

/// Returns the principal, or the status of the refusal.
fn verdict(realm: Realm, mut parts: Parts) -> String {
    let authenticator = authenticator();
    authenticator.limit_vouching(&mut parts);
    match authenticator.authenticate(realm, &parts) {
        Ok(principal) => principal.unwrap_or_default(),
        Err(reply) => reply.status().as_str().to_owned(),
    }
}

#[test]
fn opening_covers_only_its_source_and_its_purposes() {
    for realm in Realm::ALL {
        let expected = match realm {
            Realm::Public => "",
            Realm::Scheduler | Realm::Driver | Realm::ReadOnly | Realm::Query => "marathon",
            _ => "401",
        };
        let inside = request("10.2.0.5", "", "/api/v1", &[]);
        assert_eq!(verdict(realm, inside), expected, "{realm:?}");
    }
    for address in ["10.2.0.6", "10.1.0.1"] {
        let outside = request(address, "", SCHEDULER, &[]);
        assert_eq!(verdict(Realm::Scheduler, outside), "401");
    }
    let own_change = request("10.2.0.5", "", "/console/logout", &[]);
    assert_eq!(verdict(Realm::Query, own_change), "401");
}

#[test]
fn wrong_token_and_web_page_get_no_opening() {
    for header in [("authorization", "Bearer x"), ("origin", "http://a.test")] {
        let parts = request("10.2.0.5", "", SCHEDULER, &[header]);
        assert_eq!(verdict(Realm::Scheduler, parts), "401", "{header:?}");
    }
}

#[test]
fn only_a_master_names_the_address_of_its_client() {
    let (inside, outside) = ("10.2.0.5:1", "10.9.0.1:1");
    for (address, identity, client, expected) in [
        ("10.0.0.2", "master/2", inside, "marathon"),
        ("10.2.0.5", "master/2", outside, "401"),
        ("10.0.0.2", "gateway/other", inside, "401"),
        ("10.2.0.5", "gateway/other", outside, "401"),
        ("10.2.0.5", "gateway/other", LOCAL.1, "marathon"),
        ("10.0.0.2", "gateway/spark", LOCAL.1, "spark"),
        ("10.0.0.2", "gateway/spark", outside, "401"),
    ] {
        let headers = [FORWARDED, ("caprock-client", client)];
        let parts = request(address, identity, SCHEDULER, &headers);
        let case = format!("{identity} at {address} for {client}");
        assert_eq!(verdict(Realm::Scheduler, parts), expected, "{case}");
    }
}

#[test]
fn gateway_vouches_only_for_its_opening_and_for_earlier_frameworks() {
    for (name, realm, path, expected) in [
        ("spark", Realm::Scheduler, SCHEDULER, "spark"),
        ("spark", Realm::Jobs, "/jobs", "403"),
        ("ops", Realm::Scheduler, SCHEDULER, "403"),
        ("ops", Realm::Jobs, "/jobs", "403"),
        ("earlier", Realm::Scheduler, SCHEDULER, "earlier"),
        ("earlier", Realm::Jobs, "/jobs", "403"),
    ] {
        let headers = [FORWARDED, ("caprock-principal", name)];
        let parts = request("10.0.0.2", "gateway/spark", path, &headers);
        assert_eq!(verdict(realm, parts), expected, "{name} at {path}");
    }
}

#[test]
fn framework_may_not_claim_a_principal_that_has_its_own_way_in() {
    let authenticator = authenticator();
    for name in ["marathon", "anything"] {
        assert!(authenticator.may_claim("marathon", name));
    }
    for name in ["spark", "oidc:ann", "master-1"] {
        assert!(!authenticator.may_claim("marathon", name), "{name}");
    }
}

#[test]
fn mesos_agent_needs_the_opening_of_its_address() {
    let authenticator = authenticator();
    for (address, is_admitted) in [("10.1.2.3", true), ("10.2.0.5", false)] {
        let admitted = authenticator.mesos_agent("", false, address.parse().ok());
        assert_eq!(admitted.is_ok(), is_admitted, "{address}");
    }
}
