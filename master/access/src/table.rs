//! Applies the access [`table`] to the requests of a master.
//!
//! `listen` calls [`check_peer`] for HTTP and [`check_grpc`] for gRPC. `http::server` applies the
//! rule of each route, and [`check_call`] that of each call of the operator API.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::{anyhow, bail};
use caprock_auth::policy;
use caprock_http::{Reply, accept};
use caprock_login::Refusal;
use caprock_master_api::headers::{
    self, CLIENT, DRIVER_PROOF, FORWARDED_BY, OPEN, PRINCIPAL, RESUMES, TERM, VOUCHED_ACCEPT,
};
use caprock_master_api::table;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::published::Published;
use caprock_model::AgentId;
use caprock_tls::Tls;
use caprock_tls::{Identity, Mode, NotAllowed, Peer, Role};
use http::Request;
use http::request::Parts;
use tonic::Status;

use crate::{Acls, Authenticator, Caller};

/// Headers that only masters and gateways add, to the requests that they forward.
const BETWEEN_MEMBERS: [http::HeaderName; 5] =
    [FORWARDED_BY, DRIVER_PROOF, TERM, RESUMES, PRINCIPAL];

/// What is needed to authenticate and authorize a request.
#[derive(Debug)]
pub struct Access {
    pub config: Arc<MasterConfig>,
    pub tls: Tls,
    pub published: Arc<Published>,
    pub authenticator: Arc<Authenticator>,
    pub acls: Arc<Acls>,
}

impl Access {
    /// Applies the setting of the wide opening.
    pub fn apply(&self, config: &MasterConfig) {
        self.tls.set_open(&config.tls.open);
    }
}

/// Checks that only masters and gateways forward HTTP requests.
///
/// # Errors
/// Fails if the sender's certificate has another role, or is missing where TLS is required.
pub fn check_peer<B>(request: &Request<B>) -> Result<(), NotAllowed> {
    let headers = request.headers();
    let mut internal = BETWEEN_MEMBERS.into_iter();
    let is_forwarded = internal.any(|name| headers.contains_key(name))
        || accept::content_type(headers) == Some(VOUCHED_ACCEPT);
    match request.extensions().get::<Peer>() {
        Some(peer) if is_forwarded => peer.check_role(&[Role::Master, Role::Gateway]),
        _ => Ok(()),
    }
}

/// Makes the peer of a forwarded request open only if its client is. Otherwise the follower's
/// address would decide, and a client could gain or lose rights by calling a follower.
pub fn adopt_source(tls: &Tls, parts: &mut Parts) {
    let text = |name: &http::HeaderName| headers::text(&parts.headers, name);
    let Some(claim) = text(&OPEN).filter(|_| parts.headers.contains_key(FORWARDED_BY)) else {
        return;
    };
    let is_claimed = claim == "1";
    let client = text(&CLIENT).and_then(|it| it.parse::<SocketAddr>().ok());
    let Some(peer) = parts.extensions.get_mut::<Peer>() else {
        return;
    };
    let is_open = if peer.identity().map(Identity::role) == Some(Role::Master) {
        is_claimed && tls.has_wide_opening()
    } else {
        // A gateway need not know the opening. A client on its machine has the same source as it.
        let is_inside = |client: SocketAddr| {
            client.ip().to_canonical().is_loopback() || tls.mode_from(client.ip()) != Mode::Require
        };
        peer.is_open() && (is_claimed || (!peer.is_open_by_user && client.is_some_and(is_inside)))
    };
    peer.mode = if is_open {
        tls.open_mode()
    } else {
        Mode::Require
    };
}

/// Applies the table to a gRPC request, and returns the caller's principal.
///
/// # Errors
/// Fails if the method is not declared, or the caller may not use it.
pub fn check_grpc(access: &Access, parts: &Parts) -> Result<Option<String>, Status> {
    let path = parts.uri.path();
    let Some(method) = table::GRPC.iter().find(|method| method.path == path) else {
        return Err(Status::unimplemented(format!("unknown method {path}")));
    };
    let peer = parts.extensions.get::<Peer>();
    let peer = peer.ok_or_else(|| Status::internal("the request has no peer"))?;
    let deny = |reason: String| {
        access.tls.note_refusal(peer, &reason);
        Status::permission_denied(reason)
    };
    // Older gateways forward the gRPC requests of their clients under their own certificate.
    if parts.headers.contains_key(FORWARDED_BY) {
        return Err(deny("gRPC is not forwarded: connect to a master".into()));
    }
    let principal = access.authenticator.identify(parts);
    let log_in = || match Authenticator::refusal(parts) {
        Some(Refusal::Invalid(text)) => Status::unauthenticated(text),
        Some(Refusal::Forbidden(text)) => Status::permission_denied(text),
        Some(Refusal::Unavailable(text)) => Status::unavailable(text),
        None => Status::unauthenticated(
            "this command requires authentication: run `caprock login` first, or pass a valid \
             --principal and --secret-file",
        ),
    };
    if !method.roles.is_empty() {
        match peer.check_role(method.roles) {
            Ok(()) => {}
            // A user is an operator, however it authenticates. The ACLs decide what it may do.
            Err(error @ NotAllowed::Nobody { .. }) if method.roles.contains(&Role::Operator) => {
                if principal.is_none() {
                    access.tls.note_refusal(peer, &error.to_string());
                    return Err(log_in());
                }
            }
            Err(error) => return Err(deny(error.to_string())),
        }
    }
    // ACLs do not apply to masters, because a master's key can sign any certificate.
    if peer.identity().map(Identity::role) == Some(Role::Master) {
        return Ok(peer.principal());
    }
    if principal.is_none() && access.authenticator.requires(method.rule.realm, parts) {
        return Err(log_in());
    }
    let acls = &access.acls.rules(peer.is_open());
    let authorized = method.rule.authorize(acls, principal.as_deref(), path);
    authorized.map_err(|denied| deny(denied.to_string()))?;
    Ok(principal)
}

/// Applies the table to a call of the operator API, and returns its caller.
///
/// # Errors
/// Returns a 401, 403 or 501 response if the call is rejected.
pub fn check_call(access: &Access, parts: &Parts, name: &str) -> Result<Caller, Box<Reply>> {
    let rule = policy::rule_of_call(table::CALLS, name)?;
    rule.check_origin(&parts.extensions)?;
    let principal = access.authenticator.authenticate(rule.realm, parts)?;
    let caller = access.acls.caller(principal.as_deref(), parts);
    caller.check_rule(rule, name)?;
    Ok(caller)
}

/// Checks that the ACLs allow an agent to register. Its principal is the ID in its certificate.
///
/// # Errors
/// Fails if the ACLs deny the registration.
pub fn check_registration(access: &Access, peer: Option<&Peer>) -> Result<(), Status> {
    let principal = peer.and_then(Peer::identity).map(Identity::id);
    let refused = if principal.is_none() && access.published.config().authenticate_agents {
        "the masters have --authenticate-agents, so a Caprock agent needs a certificate: start \
         the agent with a join token, and start neither with --tls off"
            .to_owned()
    } else if access.acls.may_register_agent(principal) {
        return Ok(());
    } else {
        let who = principal.unwrap_or("an agent without a certificate");
        format!("the masters' --acls deny register_agents to {who}")
    };
    if let Some(peer) = peer {
        access.tls.note_refusal(peer, &refused);
    }
    Err(Status::permission_denied(refused))
}

/// Checks that a Mesos agent with this CRAM-MD5 proof may register. The proof is empty if the agent
/// has not authenticated.
///
/// # Errors
/// Returns the reason why the agent may not register.
pub fn check_mesos_agent(
    access: &Access,
    proof: &str,
    is_open: bool,
    address: Option<IpAddr>,
) -> anyhow::Result<()> {
    let principal = access
        .authenticator
        .mesos_agent(proof, is_open, address)
        .map_err(|reason| anyhow!(reason))?;
    if access.acls.may_register_agent(principal.as_deref()) {
        return Ok(());
    }
    let who = principal
        .as_deref()
        .unwrap_or("an agent without --credential");
    bail!("the masters' --acls deny register_agents to {who}")
}

/// Checks that an agent uses its own ID. Its certificate names the agent or, if an external PKI
/// issued it, the agent's host.
///
/// # Errors
/// Fails if the ID belongs to another agent.
pub fn check_agent(access: &Access, peer: Option<&Peer>, id: &str) -> Result<(), Status> {
    let shown = peer.and_then(|peer| Some((peer, peer.certificate.as_ref()?, peer.identity()?)));
    let Some((peer, certificate, identity)) = shown else {
        return Ok(());
    };
    if id.is_empty() || id == identity.id() {
        return Ok(());
    }
    let registry = access.published.registry();
    let known = registry.agent(&AgentId::from(id));
    let host = known.map(|agent| agent.info.hostname.to_ascii_lowercase());
    // The cluster's own CA certifies the host name that an agent asks for, which proves nothing.
    let is_external = !is_own(&access.published, identity);
    if is_external && host.is_some_and(|host| certificate.hosts.contains(&host)) {
        return Ok(());
    }
    let refused = NotAllowed::Other {
        who: identity.to_string(),
        other: id.to_owned(),
    };
    access.tls.note_refusal(peer, &refused.to_string());
    Err(Status::permission_denied(refused.to_string()))
}

/// Returns whether the cluster's own CA issued this identity, rather than an external PKI.
pub fn is_own(published: &Published, identity: &Identity) -> bool {
    let registry = published.registry();
    !registry.pki().authorities().is_empty() && registry.cluster_id() == Some(identity.cluster())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::IpAddr;
    use std::time::SystemTime;

    use caprock_master_api::headers::certified_principal;
    use caprock_tls::{Certificate, Flags, Serial};

    use super::*;

    fn peer(role: Option<Role>, mode: Mode) -> Peer {
        let own = IpAddr::from([10, 0, 0, 1]);
        let certificate = role.map(|role| {
            Certificate {
                identity: Identity::new("c", role, "7").ok(),
                name: "7".to_owned(),
                hosts: BTreeSet::new(),
                serial: Serial::new(&[1]),
                not_before: SystemTime::UNIX_EPOCH,
                not_after: SystemTime::UNIX_EPOCH,
            }
            .into()
        });
        Peer {
            certificate,
            ..Peer::plain((own, 4000).into(), own, mode)
        }
    }

    fn request(path: &str, header: (&str, &str), peer: Peer) -> Request<()> {
        let request = Request::post(path).header(header.0, header.1);
        request.extension(peer).body(()).unwrap()
    }

    #[test]
    fn only_masters_and_gateways_forward_requests() {
        for header in [
            ("caprock-resumes", "1"),
            ("content-type", VOUCHED_ACCEPT),
            ("caprock-forwarded-by", "x"),
        ] {
            for mode in [Mode::Allow, Mode::Require] {
                let passes = |role| check_peer(&request("/api/v1", header, peer(role, mode)));
                for role in Role::ALL {
                    let forwards = matches!(role, Role::Master | Role::Gateway);
                    assert_eq!(passes(Some(role)).is_ok(), forwards, "{header:?}, {role}");
                }
                assert_eq!(passes(None).is_ok(), mode == Mode::Allow, "{header:?}");
            }
        }
    }

    #[test]
    fn forwarded_request_is_open_only_if_its_client_is() {
        let flags = Flags {
            open: vec!["10.0.0.0/8".parse().unwrap()],
            ..Flags::default()
        };
        let (open, closed) = (flags.start().unwrap(), Flags::default().start().unwrap());
        let (master, gateway) = (Some(Role::Master), Some(Role::Gateway));
        let (inside, outside) = ("10.0.0.9:1", "192.0.2.1:1");
        for (tls, role, mode, claim, client, expected) in [
            (&open, master, Mode::Allow, "0", inside, false),
            (&open, master, Mode::Require, "1", inside, true),
            (&closed, master, Mode::Require, "1", inside, false),
            (&open, gateway, Mode::Require, "1", inside, false),
            (&open, gateway, Mode::Allow, "0", outside, false),
            (&open, gateway, Mode::Allow, "1", outside, true),
            (&open, None, Mode::Allow, "0", inside, true),
            (&open, None, Mode::Allow, "0", "127.0.0.1:1", true),
        ] {
            let request = request("/state", ("caprock-forwarded-by", "x"), peer(role, mode));
            let (mut parts, ()) = request.into_parts();
            parts.headers.insert(OPEN, claim.parse().unwrap());
            parts.headers.insert(CLIENT, client.parse().unwrap());
            adopt_source(tls, &mut parts);
            let case = format!("{role:?}, {mode}, {claim}, {client}");
            assert_eq!(headers::is_open(&parts), expected, "{case}");
        }
    }

    #[test]
    fn only_masters_and_gateways_name_another_principal() {
        let principal = |role, forwarded: bool| {
            let header = match forwarded {
                true => "caprock-forwarded-by",
                false => "x-other",
            };
            let mut request = request("/state", (header, "x"), peer(role, Mode::Allow));
            request
                .headers_mut()
                .insert(PRINCIPAL, "alice".parse().unwrap());
            certified_principal(&request.into_parts().0)
        };
        assert_eq!(
            principal(Some(Role::Gateway), true).as_deref(),
            Some("alice")
        );
        assert_eq!(
            principal(Some(Role::Master), false).as_deref(),
            Some("master-7")
        );
        assert_eq!(principal(Some(Role::Operator), true).as_deref(), Some("7"));
        assert_eq!(principal(Some(Role::Agent), true), None);
        assert_eq!(principal(None, true), None);
    }
}
