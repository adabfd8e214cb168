//! DNS messages from the query to the encoded response.

use std::collections::BTreeSet;

use caprock_model::SplitMix64;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::RecordType::{self, A, AAAA, SRV};
use hickory_proto::rr::{DNSClass, Name};

use super::*;
use crate::Cluster;
use crate::dns::{Domain, Relayed, Response, Server, Transport};

fn server() -> Server {
    Server {
        domains: vec!["caprock".parse().unwrap(), "Mesos.".parse().unwrap()],
        ttl_seconds: 3,
        forwards: false,
    }
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

fn respond(world: &World, packet: &[u8], transport: Transport, seed: u64) -> Response {
    let masters = ["10.0.1.1:5050".to_owned(), "10.0.1.2:5050".to_owned()];
    let cluster = Cluster {
        catalog: &world.catalog,
        masters: &masters,
        leader: Some(&masters[1]),
    };
    let mut resolve = |name: &str| match name {
        "d.example" => vec![[10, 0, 0, 4].into()],
        "gone.example" => Vec::new(),
        _ => panic!("{name} must not be resolved"),
    };
    server().answer(packet, transport, Some(cluster), &mut resolve, seed)
}

fn send(world: &World, request: &Message, transport: Transport, seed: u64) -> (Message, usize) {
    match respond(world, &request.to_vec().unwrap(), transport, seed) {
        Response::Send(bytes) => (Message::from_vec(&bytes).unwrap(), bytes.len()),
        other => panic!("{other:?}"),
    }
}

/// Sends a query, and returns the sorted answers or the kind of the negative answer.
pub(super) fn ask(world: &World, name: &str, kind: RecordType) -> String {
    let (response, _) = send(world, &query(name, kind), Transport::Udp, 1);
    let code = response.metadata.response_code;
    let answers: BTreeSet<String> = response
        .answers
        .iter()
        .map(|it| it.data.to_string())
        .collect();
    if matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
        assert!(response.metadata.authoritative);
        // Without an SOA record, resolvers choose how long to cache a negative answer.
        assert_eq!(response.authorities.len(), usize::from(answers.is_empty()));
        assert!(response.all_sections().all(|record| record.ttl == 3));
    }
    match code {
        ResponseCode::NoError => Vec::from_iter(answers).join(", "),
        other => format!("{other:?}"),
    }
}

#[test]
fn names_resolve_as_in_mesos_dns() {
    let mut world = World::new();
    for (task, agent, port) in [
        ("1", "a", 80),
        ("2", "a", 81),
        ("3", "c", 80),
        ("4", "b", 80),
    ] {
        world.run((JOBS, task), agent, port, &service("web", port));
    }
    world.kill((JOBS, "4"));
    world.launch((JOBS, "5"), "a", 82, &service("my_db", 82));
    world.run(("m", "1"), "d", 90, &json!({"name": "search.prod"}));
    world.launch(("m", "2"), "b", 91, &service("pod", 8080));
    let network = json!({"name": "overlay", "ip_addresses": [{"ip_address": "192.168.0.5"}]});
    let status = json!({"container_status": {"network_infos": [network]}});
    world.update(("m", "2"), &status);
    world.subscribe("x", "spark.eu", Some("gone.example"));
    world.subscribe("y", "loop", Some("loop.mesos"));
    let web = "0 1 80 10-0-0-1.addr.caprock., \
               0 1 80 fd000000000000000000000000000003.addr.caprock., \
               0 1 81 10-0-0-1.addr.caprock.";
    for (name, kind, expected) in [
        ("web.jobs.caprock.", A, "10.0.0.1"),
        ("WeB.Jobs.MESOS.", AAAA, "fd00::3"),
        ("_web._tcp.jobs.caprock.", SRV, web),
        ("_http._web._tcp.jobs.caprock.", SRV, web),
        ("10-0-0-1.addr.caprock.", A, "10.0.0.1"),
        (
            "fd000000000000000000000000000003.addr.caprock.",
            AAAA,
            "fd00::3",
        ),
        ("search-prod.marathon.mesos.", A, "10.0.0.4"),
        (
            "_search-prod._udp.marathon.mesos.",
            SRV,
            "0 1 90 d.example.",
        ),
        ("pod.marathon.mesos.", A, "192.168.0.5"),
        ("pod.marathon.slave.mesos.", A, "10.0.0.2"),
        (
            "_pod._tcp.marathon.mesos.",
            SRV,
            "0 1 8080 192-168-0-5.addr.mesos.",
        ),
        (
            "_pod._tcp.marathon.slave.mesos.",
            SRV,
            "0 1 91 10-0-0-2.addr.mesos.",
        ),
        ("marathon.mesos.", A, "10.0.0.9"),
        ("leader.mesos.", A, "10.0.1.2"),
        ("master.mesos.", A, "10.0.1.1, 10.0.1.2"),
        ("master0.mesos.", A, "10.0.1.1"),
        ("_leader._tcp.mesos.", SRV, "0 1 5050 10-0-1-2.addr.mesos."),
        ("slave.mesos.", A, "10.0.0.1, 10.0.0.2, 10.0.0.4"),
        ("mesos.", RecordType::NS, "ns1.mesos."),
        // These names exist, but have no records of the requested type.
        ("my_db.jobs.caprock.", A, ""),
        ("pod.marathon.mesos.", AAAA, ""),
        ("web.jobs.caprock.", RecordType::Unknown(4711), ""),
        ("jobs.caprock.", A, ""),
        ("_tcp.jobs.caprock.", A, ""),
        ("eu.caprock.", A, ""),
        ("marathon.slave.mesos.", A, ""),
        ("caprock.", A, ""),
        ("we.jobs.caprock.", A, "NXDomain"),
        ("x.web.jobs.caprock.", A, "NXDomain"),
        ("_my-db._tcp.jobs.caprock.", SRV, "NXDomain"),
        ("_web._udp.jobs.caprock.", SRV, "NXDomain"),
        ("_admin._web._tcp.jobs.caprock.", SRV, "NXDomain"),
        ("master2.mesos.", A, "NXDomain"),
        ("spark.eu.mesos.", A, "ServFail"),
        ("loop.mesos.", A, "ServFail"),
        ("example.com.", A, "Refused"),
        ("notcaprock.", A, "Refused"),
        ("caprock.", RecordType::AXFR, "Refused"),
    ] {
        assert_eq!(ask(&world, name, kind), expected, "{name} {kind}");
    }
    let request = query("WeB.jObS.CAProck.", A);
    let (response, _) = send(&world, &request, Transport::Udp, 1);
    assert_eq!(response.queries[0].name.to_ascii(), "WeB.jObS.CAProck.");
    assert_eq!(response.answers[0].name.to_ascii(), "WeB.jObS.CAProck.");
}

#[test]
fn large_answers_are_truncated_over_udp_and_shuffled() {
    let mut world = World::new();
    world.is_checked = false;
    let mut request = query("_web._tcp.jobs.caprock.", SRV);
    let mut sizes = BTreeSet::new();
    for port in 1..=600 {
        world.run((JOBS, &port.to_string()), "c", port, &service("web", port));
        if port <= 10 {
            let (response, size) = send(&world, &request, Transport::Udp, 1);
            let is_complete = response.answers.len() == usize::from(port);
            assert_eq!(response.metadata.truncation, !is_complete, "{port}");
            sizes.insert(size);
        }
    }
    assert!(sizes.last() <= Some(&512));
    request.set_edns(Edns::new().set_max_payload(4096).clone());
    let (response, size) = send(&world, &request, Transport::Udp, 1);
    assert!(response.metadata.truncation && response.edns.is_some());
    assert!((1100..=1232).contains(&size), "{size}");
    let (other, _) = send(&world, &request, Transport::Udp, 2);
    assert_ne!(other.answers, response.answers);
    let (response, _) = send(&world, &request, Transport::Tcp, 1);
    assert!(!response.metadata.truncation);
    assert_eq!(
        (response.answers.len(), response.additionals.len()),
        (500, 1)
    );
}

#[test]
fn unsupported_requests_get_their_error_codes() {
    let world = World::new();
    let code = |change: fn(&mut Message)| {
        let mut request = query("leader.mesos.", A);
        change(&mut request);
        let (response, _) = send(&world, &request, Transport::Udp, 1);
        assert_eq!(response.metadata.id, 7);
        u16::from(response.metadata.response_code)
    };
    assert_eq!(code(|it| it.queries.clear()), 1);
    assert_eq!(code(|it| it.metadata.op_code = OpCode::Notify), 4);
    assert_eq!(code(|it| it.queries[0].query_class = DNSClass::CH), 5);
    assert_eq!(
        code(|it| it.edns = Some(Edns::new().set_version(1).clone())),
        16
    );
}

#[test]
fn every_response_copies_the_dnssec_bit() {
    let world = World::new();
    for name in ["leader.mesos.", "nothing.mesos.", "example.com."] {
        for bit in [false, true] {
            let mut request = query(name, A);
            request.set_edns(Edns::new().set_dnssec_ok(bit).clone());
            let (response, _) = send(&world, &request, Transport::Udp, 1);
            assert_eq!(response.edns.unwrap().flags().dnssec_ok, bit, "{name}");
        }
    }
}

#[test]
fn relayed_response_must_match_the_query_and_fit_the_transport() {
    let mut world = World::new();
    for port in 1..=60 {
        world.run((JOBS, &port.to_string()), "c", port, &service("web", port));
    }
    let exchange = |name| {
        let packet = query(name, SRV).to_vec().unwrap();
        match respond(&world, &packet, Transport::Tcp, 1) {
            Response::Send(response) => (packet, response),
            other => panic!("{other:?}"),
        }
    };
    let (packet, large) = exchange("_web._tcp.jobs.caprock.");
    let relay = |response: &[u8], transport| Relayed::new(&packet, response.to_vec(), transport);
    assert_eq!(relay(&large, Transport::Tcp).unwrap().bytes, large);
    let cut = Message::from_vec(&relay(&large, Transport::Udp).unwrap().bytes).unwrap();
    assert!(cut.metadata.truncation && cut.answers.is_empty() && cut.queries.len() == 1);
    let other_id = [&[9, 9], &large[2..]].concat();
    for wrong in [&packet[..], &other_id, &large[..5]] {
        assert_eq!(relay(wrong, Transport::Udp), None);
    }
    let fails = |name| relay(&exchange(name).1, Transport::Udp).unwrap().is_failure;
    assert!(fails("example.com.") && !fails("nothing.mesos."));
}

#[test]
fn damaged_packets_get_an_error_or_no_response() {
    let world = World::new();
    let valid = query("_leader._tcp.mesos.", SRV).to_vec().unwrap();
    let Response::Send(response) = respond(&world, &valid, Transport::Udp, 1) else {
        panic!("no response");
    };
    for ignored in [&valid[..11], &response] {
        assert_eq!(
            respond(&world, ignored, Transport::Udp, 1),
            Response::Ignore
        );
    }
    let mut random = SplitMix64::new(1);
    for _ in 0..2_000 {
        let mut packet = valid.clone();
        for _ in 0..3 {
            packet[random.next_u64() as usize % valid.len()] = random.next_u64() as u8;
        }
        if let Response::Send(bytes) = respond(&world, &packet, Transport::Udp, 1) {
            assert_eq!(bytes[..2], packet[..2]);
        }
    }
}

#[test]
fn master_without_state_fails_for_its_domains_and_still_forwards() {
    let mut server = server();
    server.forwards = true;
    let answer = |name| {
        let packet = query(name, A).to_vec().unwrap();
        server.answer(&packet, Transport::Udp, None, &mut |_| Vec::new(), 1)
    };
    assert!(matches!(answer("example.com."), Response::Forward { .. }));
    let Response::Send(bytes) = answer("web.jobs.caprock.") else {
        panic!("no response");
    };
    let response = Message::from_vec(&bytes).unwrap();
    assert_eq!(response.metadata.response_code, ResponseCode::ServFail);
}

#[test]
fn invalid_domains_are_rejected() {
    for text in ["", ".", "a..b", "a b", "*.a", &"a".repeat(64)] {
        assert!(text.parse::<Domain>().is_err(), "{text}");
    }
}
