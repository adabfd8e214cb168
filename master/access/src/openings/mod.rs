//! Applies the narrow openings to requests, and limits the principals for which a gateway vouches.
//!
//! The leader finds the opening of a forwarded request itself, from the client's address that a
//! follower reports, or from the certificate of a gateway. `callers` remembers who has used an
//! opening.

mod callers;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};

use caprock_auth::policy::{Acl, Realm, Rule};
use caprock_auth::{credentials, names};
use caprock_http::{Reply, reply};
use caprock_master_api::headers::{
    self, CLIENT, DRIVER_PROOF, FORWARDED_BY, OPEN, PLAINTEXT, PRINCIPAL, is_open,
};
use caprock_master_api::responses::openings::OpeningKind;
use caprock_master_api::route::{self, Endpoint};
use caprock_model::opening::{Origin, Purpose};
use caprock_proto::caprock::registry::IdentityRole;
use caprock_tls::{Identity, Peer, Role, Tls, is_master_principal};
use http::StatusCode;
use http::header::{AUTHORIZATION, ORIGIN};
use http::request::Parts;

use crate::{Authenticator, is_own};
pub use callers::{Callers, Scheduler};

/// The response to a plaintext request that no opening of its source covers.
pub const NEEDS_TLS: &str = "No opening admits this request in plaintext: use https:// instead of \
                             http://, or add one with `caprock cluster open`.";

/// The principal that a gateway has named for its client, but may not vouch for.
#[derive(Debug, Clone)]
struct Unvouched(String);

/// Returns whether a peer uses plaintext although it is outside the wide opening.
pub fn is_narrow_plaintext(peer: &Peer) -> bool {
    !peer.is_open() && !peer.is_encrypted
}

fn client_of(parts: &Parts) -> Option<IpAddr> {
    let client = headers::text(&parts.headers, &CLIENT)?;
    Some(client.parse::<SocketAddr>().ok()?.ip().to_canonical())
}

fn gateway_of(parts: &Parts) -> Option<&Identity> {
    let identity = parts.extensions.get::<Peer>()?.identity()?;
    (identity.role() == Role::Gateway).then_some(identity)
}

/// Returns where a request comes from. A gateway could name any address for its client, so it
/// stands only for its own machine, and for the clients that it has admitted by their certificate
/// or by its own `--open`.
fn origin_of(parts: &Parts) -> Origin {
    let Some(peer) = parts.extensions.get::<Peer>() else {
        return Origin::default();
    };
    let own = peer.address.ip().to_canonical();
    if !parts.headers.contains_key(FORWARDED_BY) {
        return own.into();
    }
    let client = client_of(parts);
    if let Some(gateway) = gateway_of(parts) {
        let is_local = client.is_some_and(|it| it.is_loopback() || it == own);
        let is_admitted = is_local
            || headers::text(&parts.headers, &OPEN) == Some("1")
            || parts.extensions.get::<Unvouched>().is_some();
        return Origin {
            address: is_local.then_some(own),
            gateway: is_admitted.then(|| gateway.id().to_owned()),
        };
    }
    let is_master = peer.identity().map(Identity::role) == Some(Role::Master);
    let client = client.filter(|_| is_master);
    client.map(Origin::from).unwrap_or_default()
}

/// Returns the purpose that covers a request. Of Caprock's own routes, an opening only reads.
fn purpose_of(realm: Realm, parts: &Parts) -> Option<Purpose> {
    let is_of_mesos = || route::find(parts.uri.path()).is_ok();
    match realm {
        Realm::Scheduler | Realm::Driver => Some(Purpose::Frameworks),
        Realm::ReadOnly | Realm::Query => {
            (parts.method.is_safe() || is_of_mesos()).then_some(Purpose::Read)
        }
        Realm::ReadWrite => is_of_mesos().then_some(Purpose::Write),
        Realm::Public | Realm::Jobs | Realm::Identity | Realm::Executor => None,
    }
}

impl Authenticator {
    /// Returns the principal of a request to a route, and remembers its sender if that needs an
    /// opening.
    ///
    /// # Errors
    /// Returns the response for missing or wrong credentials.
    pub fn admit(&self, rule: Rule, parts: &Parts) -> Result<Option<String>, Box<Reply>> {
        let mut realm = rule.realm;
        let mut principal = self.authenticate(realm, parts);
        // Each call of the operator API is authenticated again, in its own realm.
        if rule.acl == Acl::PerCall && (principal.is_err() || is_open(parts)) {
            realm = Realm::Query;
            if !is_open(parts) {
                principal = self.authenticate(realm, parts);
            }
        }
        // An operator who prepares to close an opening does not depend on it.
        let is_exempt = matches!(realm, Realm::Public | Realm::Identity)
            || parts.uri.path().starts_with("/openings");
        if !is_exempt && let Some(origin) = self.dependence(parts) {
            let admitted_by = match &principal {
                Err(_) => None,
                Ok(_) if is_open(parts) => Some(OpeningKind::Wide),
                Ok(_) => Some(OpeningKind::Narrow),
            };
            let own = parts.extensions.get::<Peer>().map(|it| it.address.ip());
            if let Some(address) = origin.address.or(client_of(parts)).or(own) {
                let purpose = purpose_of(realm, parts);
                (self.callers).note(address, origin.gateway, purpose, admitted_by);
            }
        }
        principal
    }

    /// Returns the origin of a request that would fail without an opening.
    fn dependence(&self, parts: &Parts) -> Option<Origin> {
        let peer = parts.extensions.get::<Peer>()?;
        let needs_plaintext = if !parts.headers.contains_key(FORWARDED_BY) {
            !peer.is_encrypted
        } else if peer.identity().is_none() {
            true
        } else {
            // A gateway always accepts plaintext from its own machine.
            parts.headers.contains_key(PLAINTEXT)
                && (gateway_of(parts).is_none() || origin_of(parts).address.is_none())
        };
        (needs_plaintext || !self.has_credentials(parts)).then(|| origin_of(parts))
    }

    /// Returns whether a request tries to authenticate. Wrong credentials never fall back to an
    /// opening. As in Mesos, a password is ignored if the cluster has none.
    fn has_credentials(&self, parts: &Parts) -> bool {
        if headers::certified_principal(parts).is_some() {
            return true;
        }
        let proof = parts.headers.get(DRIVER_PROOF);
        let has_password = credentials::token(&parts.headers, "basic").is_some();
        if has_password || proof.is_some_and(|it| !it.is_empty()) {
            return self.has_passwords();
        }
        parts.headers.contains_key(AUTHORIZATION)
    }

    /// Returns whether an opening admits a sender for a purpose.
    pub fn is_opened(&self, origin: &Origin, purpose: Purpose) -> bool {
        let registry = self.published.as_ref().map(|it| it.registry());
        registry.is_some_and(|it| it.openings().find(origin, purpose).is_some())
    }

    /// Returns the principal of the opening that admits a sender for a purpose.
    pub(crate) fn principal_at(&self, origin: &Origin, purpose: Purpose) -> Option<String> {
        let registry = self.published.as_ref()?.registry();
        let opening = registry.openings().find(origin, purpose)?;
        opening.principal.map(str::to_owned)
    }

    /// Returns the principal that an opening gives to a request without credentials.
    pub(crate) fn opened_as(&self, realm: Realm, parts: &Parts) -> Option<String> {
        // Any web page can make a browser on the source's machine send requests.
        if self.has_credentials(parts) || parts.headers.contains_key(ORIGIN) {
            return None;
        }
        let principal = self.principal_at(&origin_of(parts), purpose_of(realm, parts)?)?;
        let named = parts.extensions.get::<Unvouched>();
        (named.is_none_or(|it| it.0 == principal)).then_some(principal)
    }

    /// Refuses a plaintext request that no opening covers, even if it has credentials.
    pub(crate) fn check_plaintext(&self, realm: Realm, parts: &Parts) -> Result<(), Box<Reply>> {
        let peer = parts.extensions.get::<Peer>();
        let is_covered = |it: Purpose| self.is_opened(&origin_of(parts), it);
        if peer.is_some_and(is_narrow_plaintext)
            && realm != Realm::Public
            && !parts.headers.contains_key(FORWARDED_BY)
            && !purpose_of(realm, parts).is_some_and(is_covered)
        {
            return Err(Box::new(reply::text(StatusCode::FORBIDDEN, NEEDS_TLS)));
        }
        Ok(())
    }

    /// Withdraws the principal that a gateway names for its client. A gateway's operator holds
    /// its key, and could otherwise name an administrator.
    pub fn limit_vouching(&self, parts: &mut Parts) {
        let (Some(gateway), Some(published)) = (gateway_of(parts), &self.published) else {
            return;
        };
        let Some(name) = headers::text(&parts.headers, &PRINCIPAL).map(str::to_owned) else {
            return;
        };
        let registry = published.registry();
        let openings = registry.openings();
        let endpoint = route::find(parts.uri.path()).map(|it| it.endpoint);
        // The cluster has no record of the gateways of an external PKI.
        let is_inherited = openings.earlier_principals().contains(&name)
            && (openings.earlier_gateways().contains(gateway.id()) || !is_own(published, gateway));
        // On the data of an older release, a framework can arrive before its gateway is inherited.
        let may_vouch = is_inherited || registry.predates_openings();
        if (may_vouch && endpoint == Ok(Endpoint::SchedulerApi)) || is_open(parts) {
            return;
        }
        parts.headers.remove(PRINCIPAL);
        parts.extensions.insert(Unvouched(name));
    }

    /// Explains why the certificate of a gateway's client does not count.
    pub(crate) fn unvouched(parts: &Parts) -> Option<Box<Reply>> {
        let (Unvouched(name), gateway) = (parts.extensions.get::<Unvouched>()?, gateway_of(parts)?);
        let text = format!(
            "This gateway may not vouch for the certificate of '{name}': connect to a master, use \
             a password or a token, or admit a framework with `caprock cluster open gateway/{} \
             --for frameworks --as {name}`",
            gateway.id()
        );
        Some(Box::new(reply::text(StatusCode::FORBIDDEN, text)))
    }

    /// Returns whether a framework that an opening admits as `principal` may call itself
    /// `claimed`. It must not take over the frameworks of a principal that has its own way in.
    pub fn may_claim(&self, principal: &str, claimed: &str) -> bool {
        let has_own_way = || {
            let registry = self.published.as_ref().map(|it| it.registry());
            names::is_external(claimed)
                || is_master_principal(claimed)
                || self.password_of(claimed).is_some()
                || registry.is_some_and(|registry| {
                    let pki = registry.pki();
                    let mut own = pki.certificates_of(IdentityRole::Operator, claimed);
                    own.any(|it| it.revoked_ms.is_none()) || registry.openings().names(claimed)
                })
        };
        principal == claimed || !has_own_way()
    }

    /// Returns whether a scheduler that has authenticated has its principal from an opening.
    pub fn is_by_opening(&self, principal: Option<&str>, parts: &Parts) -> bool {
        principal.is_some() && !self.has_credentials(parts)
    }

    /// Describes how the sender of a scheduler call gets in.
    pub fn scheduler(&self, principal: Option<&str>, parts: &Parts) -> Scheduler {
        let proven = || {
            principal
                .map(str::to_owned)
                .or_else(|| self.identify(parts))
        };
        Scheduler {
            origin: self.dependence(parts),
            principal: self.has_credentials(parts).then(proven).flatten(),
        }
    }

    /// Returns how the sender of a stream has got in.
    pub fn entrance(&self, parts: &Parts) -> Entrance {
        Entrance {
            was_open: is_open(parts),
            anonymous: (!self.has_credentials(parts)).then(|| origin_of(parts)),
        }
    }
}

/// How the sender of a stream has got in, so that the stream can end with that opening.
#[derive(Debug, Clone, Default)]
pub struct Entrance {
    pub(crate) was_open: bool,
    /// The sender, if it has no credentials.
    pub(crate) anonymous: Option<Origin>,
}

impl Entrance {
    /// Returns whether the sender has come through the wide opening, and that still exists.
    pub(crate) fn is_open(&self, authenticator: &Authenticator) -> bool {
        self.was_open && (authenticator.tls.as_ref()).is_none_or(Tls::has_wide_opening)
    }

    /// Returns whether a stream of this principal, which only reads, has lost its opening.
    pub(crate) fn is_closed(&self, authenticator: &Authenticator, principal: Option<&str>) -> bool {
        if self.was_open {
            return !self.is_open(authenticator);
        }
        let opened = |origin: &Origin| authenticator.principal_at(origin, Purpose::Read);
        let anonymous = self.anonymous.as_ref().filter(|_| principal.is_some());
        anonymous.is_some_and(|origin| opened(origin).as_deref() != principal)
    }
}
