//! Requests that a master proxies for a user arrive below `/on-behalf`. They are served with the
//! rights of that user, never with those of the master's certificate.

use std::sync::Arc;

use caprock_auth::names;
use caprock_auth::proxied::{self, ON_BEHALF_OF, OPEN, Requester};
use caprock_tls::{Certificate, Identity, Mode, Peer, Role, is_master_principal};
use http::{Request, Uri};

const PREFIX: &str = "/on-behalf";

/// A request extension which says that a master has proxied the request, and applied its ACLs.
#[derive(Debug, Clone)]
pub struct Proxied {
    /// The user's principal, unless the user comes from the wide opening.
    pub restricted_user: Option<String>,
}

/// Rewrites a proxied request as if the user had sent it. Only a master's certificate can vouch for
/// a user, so any other sender keeps its own identity. `open_mode` is the mode of an open peer.
pub fn unwrap<B>(request: &mut Request<B>, open_mode: Mode) {
    // An external CA could certify a name that only a token may prove.
    if let Some(peer) = request.extensions_mut().get_mut::<Peer>()
        && peer
            .principal()
            .is_some_and(|name| names::is_external(&name))
    {
        peer.certificate = None;
    }
    let target = request.uri().path_and_query();
    let inner = target.and_then(|target| target.as_str().strip_prefix(PREFIX));
    let inner = inner.filter(|inner| inner.starts_with('/'));
    let Some(Ok(inner)) = inner.map(str::parse::<Uri>) else {
        return;
    };
    *request.uri_mut() = inner;
    let principal = proxied::text(request.headers(), &ON_BEHALF_OF);
    let is_user_open = request.headers().get(OPEN).map(|it| it == "1");
    // Any open peer without a certificate can be a master.
    let peer = request.extensions().get::<Peer>();
    if peer.is_some_and(|peer| peer.check_role(&[Role::Master]).is_ok()) {
        let restricted_user = principal.clone().filter(|_| is_user_open != Some(true));
        request.extensions_mut().insert(Proxied { restricted_user });
        if let Some(requester) = Requester::of(request.headers()) {
            request.extensions_mut().insert(requester);
        }
    }
    let Some(peer) = request.extensions_mut().get_mut::<Peer>() else {
        return;
    };
    peer.is_local = false;
    if peer.identity().map(Identity::role) == Some(Role::Master) {
        match is_user_open {
            Some(true) => peer.mode = open_mode,
            Some(false) => peer.mode = Mode::Require,
            None => {}
        }
        // Only a master's certificate proves such a name, so the holder of one keeps this one.
        if principal.as_deref().is_some_and(is_master_principal) {
            return;
        }
        let vouched = peer.certificate.take().zip(principal);
        peer.certificate = vouched.map(|(master, name)| {
            Arc::new(Certificate {
                identity: None,
                name,
                ..Certificate::clone(&master)
            })
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::IpAddr;
    use std::time::SystemTime;

    use caprock_tls::Serial;

    use super::*;

    /// Returns the path and the principal of a request after it was unwrapped.
    fn unwrapped(path: &str, role: Option<Role>, user: Option<&str>) -> (String, Option<String>) {
        let address = IpAddr::from([10, 0, 0, 1]);
        let mut peer = Peer::plain((address, 4000).into(), address, Mode::Require);
        peer.certificate = role.map(|role| {
            Arc::new(Certificate {
                identity: Identity::new("c", role, "7").ok(),
                name: "7".to_owned(),
                hosts: BTreeSet::new(),
                serial: Serial::new(&[1]),
                not_before: SystemTime::UNIX_EPOCH,
                not_after: SystemTime::UNIX_EPOCH,
            })
        });
        let mut request = Request::get(path).extension(peer).body(()).unwrap();
        if let Some(user) = user {
            let user = user.parse().unwrap();
            request.headers_mut().insert(ON_BEHALF_OF, user);
        }
        unwrap(&mut request, Mode::Allow);
        let peer = request.extensions().get::<Peer>().unwrap();
        (request.uri().to_string(), peer.principal())
    }

    #[test]
    fn only_a_master_vouches_for_a_user() {
        for (role, user, principal) in [
            (Some(Role::Master), Some("j%C3%B6rg"), Some("jörg")),
            (Some(Role::Master), None, None),
            (Some(Role::Master), Some("master-1"), Some("master-7")),
            (Some(Role::Operator), Some("root"), Some("7")),
            (Some(Role::Gateway), Some("root"), None),
            (Some(Role::Agent), Some("root"), None),
            (None, Some("root"), None),
        ] {
            let (path, found) = unwrapped("/on-behalf/files/read?path=x", role, user);
            assert_eq!(path, "/files/read?path=x");
            assert_eq!(found.as_deref(), principal, "{role:?} for {user:?}");
        }
        let (_, direct) = unwrapped("/state", Some(Role::Master), Some("root"));
        assert_eq!(direct.as_deref(), Some("master-7"));
    }
}
