//! Tests both sides of a connection, with CAs that the tests create.

use std::io;
use std::time::{Duration, SystemTime};

use http::Uri;
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
    SerialNumber,
};
use rustls::HandshakeKind;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::{Connector, Material, Mode, OwnCertificate, Peer, Role, Serial, Stream, Tls};

/// A deadline far longer than any operation takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const MASTER: &str = "caprock://c/master/1";
const AGENT: &str = "caprock://c/agent/a";

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: rcgen::Certificate,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let issuer = Issuer::new(params, key);
        Self {
            issuer,
            certificate,
        }
    }

    fn material(&self, identity: &str) -> Material {
        self.changed(identity, |_| {})
    }

    fn changed(&self, identity: &str, change: impl FnOnce(&mut CertificateParams)) -> Material {
        let mut params = CertificateParams::default();
        params.serial_number = Some(SerialNumber::from_slice(&[7]));
        params.subject_alt_names = vec![SanType::URI(identity.try_into().unwrap())];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let own = OwnCertificate {
            chain: vec![certificate.into()],
            key: PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
        };
        Material {
            own: Some(own),
            authorities: vec![self.certificate.der().clone()],
            ..Material::default()
        }
    }

    fn tls(&self, mode: Mode, identity: &str) -> Tls {
        tls(mode, self.material(identity))
    }
}

fn tls(mode: Mode, material: Material) -> Tls {
    let tls = Tls::new(mode).unwrap();
    tls.replace(material).unwrap();
    tls
}

fn bare(mode: Mode) -> Tls {
    Tls::new(mode).unwrap()
}

/// Both ends of an established connection, and the peer that the server saw.
type Met = (Stream, Stream, Peer);

struct Server {
    listener: TcpListener,
    tls: Tls,
}

impl Server {
    async fn new(tls: Tls) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self { listener, tls }
    }

    fn uri(&self, scheme: &str) -> Uri {
        let address = self.listener.local_addr().unwrap();
        format!("{scheme}://{address}").parse().unwrap()
    }

    /// Connects and exchanges a message. On failure, returns the errors of both sides.
    async fn meet(&self, connector: Connector, scheme: &str) -> Result<Met, [String; 2]> {
        let calling = async {
            let mut stream = connector.connect(self.uri(scheme)).await?;
            stream.write_all(b"GET").await?;
            stream.flush().await?;
            // Only the response proves that the server has accepted the certificate.
            let mut answer = [0; 2];
            stream.read_exact(&mut answer).await?;
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(stream)
        };
        let accepting = async {
            loop {
                let (tcp, _) = self.listener.accept().await?;
                let (mut stream, peer) = self
                    .tls
                    .accept(tcp, std::time::Duration::from_secs(10))
                    .await?;
                let mut request = [0; 3];
                match stream.read_exact(&mut request).await {
                    // The client retries with plaintext.
                    Err(_) if self.tls.mode() == Mode::Off => continue,
                    read => read?,
                };
                stream.write_all(b"ok").await?;
                stream.flush().await?;
                return Ok::<_, Box<dyn std::error::Error + Send + Sync>>((stream, peer));
            }
        };
        let both = async { tokio::join!(calling, accepting) };
        match tokio::time::timeout(WAIT_TIMEOUT, both).await.unwrap() {
            (Ok(client), Ok((server, peer))) => Ok((client, server, peer)),
            (client, server) => {
                let text = |error: Option<String>| error.unwrap_or_default();
                Err([
                    text(client.err().map(|error| error.to_string())),
                    text(server.err().map(|error| error.to_string())),
                ])
            }
        }
    }

    async fn link(&self, from: &Tls) -> Result<Met, [String; 2]> {
        self.meet(from.link(Role::Master), "http").await
    }
}

#[tokio::test]
async fn links_without_certificates_are_encrypted_but_anonymous() {
    let server = Server::new(bare(Mode::Allow)).await;
    let (client, _, peer) = server.link(&bare(Mode::Allow)).await.unwrap();
    assert!(client.is_encrypted() && peer.is_encrypted && peer.is_local);
    assert_eq!(peer.identity(), None);
    // This client has a certificate that the server cannot verify.
    let (_, _, peer) = server
        .link(&Authority::new().tls(Mode::Allow, AGENT))
        .await
        .unwrap();
    assert_eq!(peer.identity(), None);
}

#[tokio::test]
async fn server_without_a_certificate_does_not_blame_another_cluster() {
    let server = Server::new(bare(Mode::Allow)).await;
    let closed = Authority::new().tls(Mode::Require, AGENT);
    let [_, server] = server.link(&closed).await.map(drop).unwrap_err();
    assert!(
        server.contains("this process has no certificate"),
        "{server}"
    );
}

#[tokio::test]
async fn connection_without_data_is_not_reported_as_plaintext() {
    let server = Server::new(bare(Mode::Require)).await;
    let address = server.listener.local_addr().unwrap();
    drop(tokio::net::TcpStream::connect(address).await.unwrap());
    let (tcp, _) = server.listener.accept().await.unwrap();
    let result = server.tls.accept(tcp, WAIT_TIMEOUT).await;
    assert!(matches!(result, Err(crate::accept::NotAccepted::Broken(_))));
}

#[tokio::test]
async fn both_sides_authenticate_each_other() {
    let authority = Authority::new();
    for mode in [Mode::Allow, Mode::Require] {
        let server = Server::new(authority.tls(mode, MASTER)).await;
        let agent = authority.tls(mode, AGENT);
        assert_eq!(agent.identity().unwrap().to_string(), AGENT);
        let (_, _, peer) = server.link(&agent).await.unwrap();
        assert_eq!(peer.identity().unwrap().to_string(), AGENT);
    }
}

/// Tries certificates that would each have an identity in the cluster if they were valid.
#[tokio::test]
async fn server_rejects_invalid_client_certificates() {
    let (authority, other) = (Authority::new(), Authority::new());
    let mut revoking = authority.material(MASTER);
    revoking.revoked.insert(Serial::new(&[9]));
    let old = |params: &mut CertificateParams| params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let revoked = |params: &mut CertificateParams| {
        params.serial_number = Some(SerialNumber::from_slice(&[9]));
    };
    let strangers = [
        (other.material(AGENT), "another cluster"),
        (authority.material("caprock://d/agent/a"), "another cluster"),
        (authority.changed(AGENT, old), "expired"),
        (authority.changed(AGENT, revoked), "revoked"),
    ];
    for mode in [Mode::Allow, Mode::Require] {
        let server = Server::new(tls(mode, revoking.clone())).await;
        for (stranger, reason) in &strangers {
            let stranger = Material {
                // The client accepts any server, so that it gets as far as possible.
                authorities: Vec::new(),
                ..stranger.clone()
            };
            let met = server.link(&tls(Mode::Allow, stranger)).await;
            let [client, server] = met.map(|_| ()).unwrap_err();
            assert!(server.contains(reason), "{server} is not for '{reason}'");
            assert!(client.contains("rejected the certificate"), "{client}");
        }
    }
}

#[tokio::test]
async fn client_rejects_a_server_that_is_not_a_master() {
    let (authority, other) = (Authority::new(), Authority::new());
    let client = authority.tls(Mode::Allow, AGENT);
    for (server, reason) in [
        (
            authority.tls(Mode::Allow, "caprock://c/agent/b"),
            "the role master is required",
        ),
        (
            authority.tls(Mode::Allow, "caprock://d/master/1"),
            "another cluster",
        ),
        (other.tls(Mode::Allow, MASTER), "another cluster"),
    ] {
        let server = Server::new(server).await;
        let [client, _] = server.link(&client).await.map(|_| ()).unwrap_err();
        assert!(client.contains(reason), "{client} is not for '{reason}'");
    }
    // A server without a certificate is accepted only if TLS is not required.
    let server = Server::new(bare(Mode::Allow)).await;
    assert!(server.link(&client).await.is_ok());
    let strict = authority.tls(Mode::Require, AGENT);
    assert!(server.link(&strict).await.is_err());
}

#[tokio::test]
async fn links_fall_back_to_plaintext_for_members_without_tls() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    // This is how earlier versions respond to anything other than HTTP.
    let old = async {
        loop {
            let (mut tcp, _) = listener.accept().await?;
            let mut request = [0; 4096];
            let length = tcp.read(&mut request).await?;
            if request[..length].starts_with(b"GET") {
                tcp.write_all(b"ok").await?;
                return Ok::<_, io::Error>(tcp);
            }
            tcp.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await?;
        }
    };
    let uri: Uri = format!("http://{address}").parse().unwrap();
    let calling = async {
        let refused = bare(Mode::Require).link(Role::Master).connect(uri.clone());
        let refused = refused.await.unwrap_err().to_string();
        assert!(refused.contains("does not support TLS"), "{refused}");
        let mut stream = bare(Mode::Allow)
            .link(Role::Master)
            .connect(uri.clone())
            .await?;
        assert!(!stream.is_encrypted());
        stream.write_all(b"GET").await?;
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(stream)
    };
    let both = async { tokio::join!(old, calling) };
    let (server, client) = tokio::time::timeout(WAIT_TIMEOUT, both).await.unwrap();
    assert!(server.is_ok() && client.is_ok());
}

#[tokio::test]
async fn plaintext_is_rejected_in_the_protocol_of_the_client() {
    let ask = async |tls: Tls, request: &[u8]| {
        let server = Server::new(tls).await;
        let address = server.listener.local_addr().unwrap();
        let asking = async {
            let mut tcp = TcpStream::connect(address).await.unwrap();
            tcp.write_all(request).await.unwrap();
            let mut answer = Vec::new();
            // An accepted connection is dropped without being read.
            let _ = tcp.read_to_end(&mut answer).await;
            String::from_utf8_lossy(&answer).into_owned()
        };
        let accepting = async {
            let (tcp, _) = server.listener.accept().await.unwrap();
            server
                .tls
                .accept(tcp, std::time::Duration::from_secs(10))
                .await
                .is_ok()
        };
        let both = async { tokio::join!(asking, accepting) };
        tokio::time::timeout(WAIT_TIMEOUT, both).await.unwrap()
    };
    let (answer, accepted) = ask(bare(Mode::Require), b"GET / HTTP/1.1\r\n\r\n").await;
    assert!(!accepted && answer.starts_with("HTTP/1.1 400 "), "{answer}");
    assert!(answer.contains("https://"), "{answer}");
    assert!(!answer.contains("opening"), "{answer}");
    let (answer, _) = ask(
        bare(Mode::Require),
        b"POST /api/v1/scheduler HTTP/1.1\r\n\r\n",
    )
    .await;
    assert!(
        answer.contains("caprock cluster open 127.0.0.1 "),
        "{answer}"
    );
    let (answer, accepted) = ask(bare(Mode::Require), b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    assert!(!accepted && answer.contains("https://"), "{answer}");
    for tls in [
        bare(Mode::Allow),
        bare(Mode::Off),
        bare(Mode::Require).with_plain_text_from_here(),
        plaintext_in("127.0.0.0/8"),
    ] {
        let (answer, accepted) = ask(tls, b"GET / HTTP/1.1\r\n\r\n").await;
        assert!(accepted && answer.is_empty(), "{answer}");
    }
    let (_, accepted) = ask(plaintext_in("127.0.1.0/24"), b"GET / HTTP/1.1\r\n\r\n").await;
    assert!(!accepted);
}

fn plaintext_in(network: &str) -> Tls {
    bare(Mode::Require).with_plaintext_networks(&[network.parse().unwrap()])
}

#[tokio::test]
async fn dropped_handshake_leads_to_plaintext_only_where_that_is_allowed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let uri: Uri = format!("http://{address}").parse().unwrap();
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let lenient = |tls: Tls| tls.link(Role::Agent).with_fallback_on_any_error();
    for (connector, is_encrypted) in [
        (lenient(bare(Mode::Allow)), Some(false)),
        (lenient(plaintext_in("127.0.0.0/8")), Some(false)),
        (lenient(plaintext_in("127.0.1.0/24")), None),
        (lenient(bare(Mode::Require)), None),
        (bare(Mode::Allow).link(Role::Agent), None),
    ] {
        let stream = connector.connect(uri.clone()).await.ok();
        assert_eq!(stream.map(|it| it.is_encrypted()), is_encrypted);
    }
}

#[tokio::test]
async fn certificates_are_replaced_without_closing_connections() {
    let (old, new) = (Authority::new(), Authority::new());
    let server = Server::new(old.tls(Mode::Require, MASTER)).await;
    let agent = old.tls(Mode::Require, AGENT);
    let (mut client, mut accepted, peer) = server.link(&agent).await.unwrap();
    // Both are trusted while one side has the old certificate and the other the new one.
    let mut material = new.material(MASTER);
    material.authorities.push(old.certificate.der().clone());
    server.tls.replace(material.clone()).unwrap();
    assert!(
        server.link(&agent).await.is_err(),
        "the agent trusts only the old one"
    );
    let mut trusting = old.material(AGENT);
    trusting.authorities.push(new.certificate.der().clone());
    agent.replace(trusting).unwrap();
    assert!(server.link(&agent).await.is_ok());

    let revoked = server.tls.distrusted(&peer);
    tokio::pin!(revoked);
    let unchanged = tokio::time::timeout(Duration::from_millis(10), revoked.as_mut());
    assert!(unchanged.await.is_err());
    client.write_all(b"still").await.unwrap();
    client.flush().await.unwrap();
    accepted.read_exact(&mut [0; 5]).await.unwrap();
    material.revoked.insert(Serial::new(&[7]));
    server.tls.replace(material).unwrap();
    tokio::time::timeout(WAIT_TIMEOUT, revoked).await.unwrap();
    assert!(server.link(&agent).await.is_err());
}

#[tokio::test]
async fn a_server_closes_connections_of_a_retired_ca_only() {
    let (old, new) = (Authority::new(), Authority::new());
    let mut both = new.material(MASTER);
    both.authorities.push(old.certificate.der().clone());
    let server = Server::new(tls(Mode::Require, both.clone())).await;
    let client = |authority: &Authority| {
        let own = authority.material(AGENT).own;
        tls(
            Mode::Require,
            Material {
                own,
                ..both.clone()
            },
        )
    };
    let (_, _, of_old) = server.link(&client(&old)).await.unwrap();
    let (_, _, of_new) = server.link(&client(&new)).await.unwrap();
    server.tls.replace(new.material(MASTER)).unwrap();
    let reason = tokio::time::timeout(WAIT_TIMEOUT, server.tls.distrusted(&of_old));
    assert!(reason.await.unwrap().contains("CA"));
    let kept = tokio::time::timeout(Duration::from_millis(10), server.tls.distrusted(&of_new));
    assert!(kept.await.is_err());
}

#[tokio::test]
async fn a_server_closes_a_connection_when_its_certificate_expires() {
    let authority = Authority::new();
    let server = Server::new(authority.tls(Mode::Require, MASTER)).await;
    let short = authority.changed(AGENT, |params| {
        params.not_after = (SystemTime::now() + Duration::from_secs(5)).into();
    });
    let (_, _, peer) = server.link(&tls(Mode::Require, short)).await.unwrap();
    let reason = tokio::time::timeout(WAIT_TIMEOUT, server.tls.distrusted(&peer));
    assert!(reason.await.unwrap().contains("expired"));
}

#[tokio::test]
async fn a_client_stops_reading_from_a_revoked_server_or_a_retired_ca() {
    let authority = Authority::new();
    let server = Server::new(authority.tls(Mode::Require, MASTER)).await;
    let mut revoking = authority.material(AGENT);
    revoking.revoked.insert(Serial::new(&[7]));
    for (material, stays_open) in [
        (authority.material(AGENT), true),
        (revoking, false),
        (Authority::new().material(AGENT), false),
    ] {
        let agent = authority.tls(Mode::Require, AGENT);
        let (mut client, mut accepted, _) = server.link(&agent).await.unwrap();
        agent.replace(material).unwrap();
        accepted.write_all(b"order").await.unwrap();
        accepted.flush().await.unwrap();
        assert_eq!(client.read_exact(&mut [0; 5]).await.is_ok(), stays_open);
    }
}

#[tokio::test]
async fn an_anonymous_client_reconnects_once_it_has_the_required_certificate() {
    let authority = Authority::new();
    for (mode, stays_open) in [(Mode::Require, false), (Mode::Allow, true)] {
        let server = Server::new(authority.tls(mode, MASTER)).await;
        let anonymous = Material {
            own: None,
            ..authority.material(MASTER)
        };
        let member = tls(mode, anonymous);
        let (mut client, _accepted, peer) = server.link(&member).await.unwrap();
        assert!(peer.certificate.is_none());
        member.replace(authority.material(MASTER)).unwrap();
        assert_eq!(client.write_all(b"vote").await.is_ok(), stays_open);
        let (.., peer) = server.link(&member).await.unwrap();
        assert!(peer.certificate.is_some());
    }
}

#[tokio::test]
async fn mismatched_key_is_rejected_without_any_change() {
    let authority = Authority::new();
    let tls = authority.tls(Mode::Require, MASTER);
    let (mut one, other) = (authority.material(AGENT), authority.material(AGENT));
    one.own.as_mut().unwrap().key = other.own.unwrap().key;
    assert!(tls.replace(one).is_err());
    assert_eq!(tls.identity().unwrap().to_string(), MASTER);
}

#[tokio::test]
async fn sessions_are_resumed_and_checked_again() {
    let authority = Authority::new();
    let server = Server::new(authority.tls(Mode::Require, MASTER)).await;
    let connector = authority.tls(Mode::Require, AGENT).link(Role::Master);
    for expected in [HandshakeKind::Full, HandshakeKind::Resumed] {
        let (client, _, peer) = server.meet(connector.clone(), "http").await.unwrap();
        assert_eq!(client.handshake(), Some(expected));
        assert_eq!(peer.identity().unwrap().to_string(), AGENT);
    }
    // A certificate may expire while its session is still resumable.
    let certificate = authority.changed(AGENT, |params| {
        params.not_after = (SystemTime::now() - Duration::from_secs(60)).into();
    });
    let certificate = &certificate.own.unwrap().chain[0];
    let trust = &server.tls.settings().trust;
    let certificate = trust.read(certificate).unwrap();
    assert!(trust.check_again(&certificate).is_err());
}

#[tokio::test]
async fn url_host_must_match_the_certificate() {
    let authority = Authority::new();
    let host = |name: &'static str| {
        move |params: &mut CertificateParams| {
            params.subject_alt_names = vec![match name.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(name.try_into().unwrap()),
            }];
        }
    };
    let client = Material {
        own: None,
        ..authority.material(AGENT)
    };
    let client = tls(Mode::Allow, client).client();
    for (name, good) in [("127.0.0.1", true), ("10.0.0.1", false), ("other", false)] {
        let server = tls(Mode::Allow, authority.changed(MASTER, host(name)));
        let met = Server::new(server)
            .await
            .meet(client.clone(), "https")
            .await;
        assert_eq!(met.is_ok(), good, "{name}");
    }
    // An agent must match the host name, but a master may be behind any name.
    for (identity, good) in [(MASTER, true), (AGENT, false)] {
        let server = Server::new(authority.tls(Mode::Allow, identity)).await;
        let met = server.meet(client.clone(), "https").await;
        assert_eq!(met.is_ok(), good, "{identity}");
        // A client with trusted CAs accepts no other server, whatever the scheme.
        let met = server.meet(client.clone(), "http").await;
        assert_eq!(met.is_ok(), good, "{identity}");
        let (stream, ..) = server
            .meet(bare(Mode::Allow).client(), "http")
            .await
            .unwrap();
        assert!(!stream.is_encrypted());
    }
}

#[tokio::test]
async fn connection_survives_a_new_opening_and_ends_with_it() {
    let sources = tokio::sync::watch::Sender::new(crate::sources::Sources::default());
    let tls = Tls::with_sources(None, std::sync::Arc::new(sources)).unwrap();
    let (address, own) = ("192.0.2.7:4000".parse().unwrap(), [192u8, 0, 2, 1].into());
    let mut peer = Peer::plain(address, own, Mode::Require);
    peer.is_encrypted = true;
    let mut ended = Box::pin(tls.distrusted(&peer));
    let moment = Duration::from_millis(10);
    assert!(tokio::time::timeout(moment, &mut ended).await.is_err());
    assert!(!tls.current(&peer).is_open());

    tls.set_open(&[crate::parse_network("192.0.2.0/24").unwrap()]);
    assert!(tokio::time::timeout(moment, &mut ended).await.is_err());
    assert!(tls.current(&peer).is_open());

    tls.set_open(&[]);
    assert!(!tls.current(&peer).is_open());
    assert!(tokio::time::timeout(WAIT_TIMEOUT, ended).await.is_ok());
}
