//! Sends the addresses of all members to a client that asks for them, so that it can continue
//! without this one. `caprock_quorum::directory` is the client's side.

use std::net::SocketAddr;

use caprock_http::server::Dialled;
use caprock_master_api::headers::FORWARDED_BY;
use caprock_quorum::directory::{Announcement, DISCOVER_HEADER, Ends, MEMBERS_HEADER, Membership};
use caprock_tls::Peer;
use http::{HeaderName, HeaderValue, Request};

use crate::machine::RegistryStore;

/// Returns the response header for this request. A forwarded request gets none, because the client
/// of a gateway must stay with that gateway.
pub fn header<B>(store: &RegistryStore, request: &Request<B>) -> Option<(HeaderName, HeaderValue)> {
    let headers = request.headers();
    if !headers.contains_key(DISCOVER_HEADER) || headers.contains_key(FORWARDED_BY) {
        return None;
    }
    // A socket that listens on both protocols reports IPv4 addresses in IPv6 form.
    let text = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port()).to_string();
    let announcement = Announcement {
        membership: Membership {
            cluster_id: store.cluster_id()?,
            addresses: store.member_addresses().borrow().clone(),
        },
        ends: Ends {
            client: text(request.extensions().get::<Peer>()?.address),
            server: text(request.extensions().get::<Dialled>()?.0),
        },
        member: Some(store.id()),
    };
    let value = HeaderValue::try_from(announcement.to_string()).ok()?;
    Some((HeaderName::from_static(MEMBERS_HEADER), value))
}
