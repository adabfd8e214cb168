//! A gateway names itself wherever the Mesos API names the leader. Frameworks connect to that
//! address, so they would otherwise leave the gateway, and with it the transparent failover and
//! their only way into a cluster that requires TLS.
//!
//! The gateway edits the leader's responses, so this works with masters of every release.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use caprock_http::server::Dialled;
use caprock_http::{Body, Reply, accept, reply, stream};
use caprock_master_api::route::Endpoint;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::master::{Response, call};
use caprock_proto::mesos::v1::scheduler::Event;
use caprock_proto::mesos::v1::{Address, MasterInfo};
use futures::StreamExt;
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, HOST, LOCATION};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, StatusCode};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use serde_json::{Map, Value};

use crate::{Gateway, SmallCall};

/// In `/state`, the fields from the first of these up to the second describe the master. Neither
/// text can occur in a JSON string, where quotes are escaped.
const MASTER_FIELDS: [&[u8]; 2] = [br#""id":"#, br#","capabilities":"#];
/// Those fields come first, so the rest of a large state is passed on as it arrives.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// The address of a gateway, as one client can use it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OwnAddress {
    /// A name or an IP address, which is in brackets for IPv6.
    host: String,
    socket: SocketAddr,
}

impl From<SocketAddr> for OwnAddress {
    fn from(socket: SocketAddr) -> Self {
        // A socket that listens on both protocols reports IPv4 addresses in IPv6 form.
        let socket = SocketAddr::new(socket.ip().to_canonical(), socket.port());
        let host = match socket.ip() {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        Self { host, socket }
    }
}

impl OwnAddress {
    /// Returns the address `name`, with the IP address of `socket` unless the name has its own.
    /// A name without a port is ignored, because some clients send any text as their `Host`.
    fn named(name: Option<&str>, socket: SocketAddr) -> Self {
        let parsed = name.and_then(|name| name.parse::<Authority>().ok());
        let Some((host, port)) = parsed
            .as_ref()
            .and_then(|it| Some((it.host(), it.port_u16()?)))
        else {
            return socket.into();
        };
        match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => SocketAddr::new(socket.ip(), port).into(),
            Ok(ip) => SocketAddr::new(ip, port).into(),
            Err(_) => Self {
                host: host.to_owned(),
                socket: SocketAddr::new(socket.ip().to_canonical(), port),
            },
        }
    }

    fn pid(&self) -> String {
        format!("master@{}", self.socket)
    }

    /// Replaces the address. The ID stays, because it tells one leadership from the next.
    fn write_into(&self, info: &mut MasterInfo) {
        info.ip = match self.socket.ip() {
            // Mesos stores the address in network byte order, read as a little-endian integer.
            IpAddr::V4(ip) => u32::from_le_bytes(ip.octets()),
            IpAddr::V6(_) => 0,
        };
        info.port = self.socket.port().into();
        info.pid = Some(self.pid());
        info.hostname = Some(self.host.clone());
        info.address = Some(Address {
            hostname: Some(self.host.clone()),
            ip: Some(self.socket.ip().to_string()),
            port: self.socket.port().into(),
        });
    }

    fn in_redirect(&self, mut reply: Reply) -> Reply {
        let location = HeaderValue::try_from(format!("//{}:{}", self.host, self.socket.port()));
        if let (Some(leader), Ok(own)) = (reply.headers_mut().get_mut(LOCATION), location) {
            *leader = own;
        }
        reply
    }

    /// Edits the response of the scheduler API. A stream has one SUBSCRIBED, in its first chunk.
    pub(crate) fn in_subscribed(self, reply: Reply) -> Reply {
        let Some(media) = media_of(&reply) else {
            return reply;
        };
        let mut pending = Some(self);
        let edit = move |frame: Frame<Bytes>| {
            frame.map_data(|chunk| {
                let edited = pending.take().and_then(|own| own.in_event(media, &chunk));
                edited.unwrap_or(chunk)
            })
        };
        reply.map(|body| Body::new(body.map_frame(edit)))
    }

    fn in_event(&self, media: MediaType, chunk: &Bytes) -> Option<Bytes> {
        let mut event: Event = caprock_proto::decode(media, stream::unframe(chunk)).ok()?;
        self.write_into(event.subscribed.as_mut()?.master_info.as_mut()?);
        let mut record = Vec::new();
        caprock_proto::encode(media, &event, &mut record);
        Some(stream::frame(&record))
    }

    fn in_get_master(&self, media: MediaType, body: &[u8]) -> Option<Vec<u8>> {
        let mut response: Response = caprock_proto::decode(media, body.to_vec()).ok()?;
        self.write_into(response.get_master.as_mut()?.master_info.as_mut()?);
        let mut edited = Vec::new();
        caprock_proto::encode(media, &response, &mut edited);
        Some(edited)
    }

    /// Edits the beginning of `/state`, which may be wrapped for JSONP.
    fn in_state(&self, head: &[u8]) -> Option<Vec<u8>> {
        let find = |text: &[u8]| head.windows(text.len()).position(|it| it == text);
        let (start, end) = (find(MASTER_FIELDS[0])?, find(MASTER_FIELDS[1])?);
        let object = [b"{", head.get(start..end)?, b"}"].concat();
        let mut fields: Map<String, Value> = serde_json::from_slice(&object).ok()?;
        self.write_fields(&mut fields);
        let object = serde_json::to_vec(&fields).ok()?;
        Some([&head[..start], &object[1..object.len() - 1], &head[end..]].concat())
    }

    fn write_fields(&self, fields: &mut Map<String, Value>) {
        for (name, value) in fields {
            match (name.as_str(), value) {
                ("leader" | "pid", value) => *value = self.pid().into(),
                ("hostname", value) => *value = self.host.as_str().into(),
                ("port", value) => *value = self.socket.port().into(),
                ("leader_info", Value::Object(info)) => self.write_fields(info),
                _ => {}
            }
        }
    }
}

/// The settings with which a gateway stands in for the masters.
#[derive(Debug)]
pub(super) struct StandIn {
    /// The value of `--advertise`.
    pub advertise: Option<String>,
    /// The address that it has resolved to.
    pub advertised: Option<SocketAddr>,
}

impl StandIn {
    /// Returns `--advertise`, or else the address that the client has asked for. Only that one is
    /// known to pass its port mappings, and to match the certificate that it expects.
    fn address_for(&self, parts: &Parts) -> Option<OwnAddress> {
        let Dialled(dialled) = parts.extensions.get()?;
        let host = parts.headers.get(HOST).and_then(|it| it.to_str().ok());
        let asked = parts.uri.authority().map(Authority::as_str).or(host);
        let name = self.advertise.as_deref().or(asked);
        Some(OwnAddress::named(name, self.advertised.unwrap_or(*dialled)))
    }

    /// Forwards a request, and names the gateway in the response.
    pub async fn answer(
        &self,
        gateway: &Gateway,
        endpoint: Option<Endpoint>,
        mut parts: Parts,
        body: Bytes,
    ) -> Reply {
        let Some(own) = self.address_for(&parts) else {
            return reply::status_line(StatusCode::INTERNAL_SERVER_ERROR);
        };
        let call = SmallCall::of(&mut parts, &body, &gateway.settings.limits);
        let is_get_master = call.is_some_and(|SmallCall(kind)| kind == call::Type::GetMaster);
        if is_get_master || endpoint == Some(Endpoint::State) {
            // A compressed response could only be edited as a whole.
            parts.headers.remove(ACCEPT_ENCODING);
        }
        if endpoint == Some(Endpoint::SchedulerApi) {
            return own.in_subscribed(gateway.forward_scheduler(parts, body).await);
        }
        let reply = gateway.forward(parts, body).await;
        match endpoint {
            Some(Endpoint::Redirect) => own.in_redirect(reply),
            Some(Endpoint::State) => edit_head(reply, |head| own.in_state(head)).await,
            _ if is_get_master => {
                let media = media_of(&reply);
                edit_head(reply, |body| own.in_get_master(media?, body)).await
            }
            _ => reply,
        }
    }
}

/// Returns the format of a successful response.
fn media_of(reply: &Reply) -> Option<MediaType> {
    let media = MediaType::from_content_type(accept::content_type(reply.headers())?);
    media.filter(|_| reply.status() == StatusCode::OK)
}

/// Replaces the first [`HEAD_BYTES_MAX`] or more bytes of a successful response with their edit.
async fn edit_head(reply: Reply, edit: impl FnOnce(&[u8]) -> Option<Vec<u8>>) -> Reply {
    let length = reply.body().size_hint().exact();
    let Some(length) = length.filter(|it| *it > 0 && reply.status() == StatusCode::OK) else {
        return reply;
    };
    let (mut parts, mut body) = reply.into_parts();
    let mut head = Vec::new();
    while head.len() < HEAD_BYTES_MAX
        && let Some(Ok(frame)) = body.frame().await
    {
        head.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data));
    }
    let rest = length.saturating_sub(head.len() as u64);
    let head = edit(&head).unwrap_or_else(|| {
        tracing::warn!("cannot name this gateway in a response: it has an unexpected format");
        head
    });
    // The declared length lets the client detect a response that the leader did not finish.
    let length = rest + head.len() as u64;
    parts.headers.insert(CONTENT_LENGTH, length.into());
    let head = futures::stream::iter([Ok(Frame::data(Bytes::from(head)))]);
    let rest = BodyStream::new(body).take(if rest == 0 { 0 } else { usize::MAX });
    Reply::from_parts(parts, Body::new(StreamBody::new(head.chain(rest))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_the_one_that_the_client_asked_for() {
        let dialled = "[::ffff:10.0.0.7]:5060".parse().unwrap();
        for (asked, host, socket) in [
            (Some("192.0.2.1:80"), "192.0.2.1", "192.0.2.1:80"),
            (Some("[::1]:5061"), "[::1]", "[::1]:5061"),
            (Some("gw.example:5060"), "gw.example", "10.0.0.7:5060"),
            (Some("0.0.0.0:5060"), "10.0.0.7", "10.0.0.7:5060"),
            (Some("anything"), "10.0.0.7", "10.0.0.7:5060"),
            (Some(""), "10.0.0.7", "10.0.0.7:5060"),
            (None, "10.0.0.7", "10.0.0.7:5060"),
        ] {
            let own = OwnAddress::named(asked, dialled);
            assert_eq!(
                (own.host.as_str(), own.socket),
                (host, socket.parse().unwrap())
            );
        }
    }

    #[tokio::test]
    async fn large_state_is_edited_only_at_its_beginning() {
        let own = OwnAddress::from(SocketAddr::from(([10, 0, 0, 7], 5060)));
        let rest = r#"{"id":"a","pid":"slave@10.0.0.2:5051"},"#.repeat(HEAD_BYTES_MAX);
        let state = |pid: &str| format!(r#"f({{"id":"m","pid":"{pid}","capabilities":[],{rest}"#);
        let (leader, wanted) = (state("master@10.0.0.1:5050"), state(&own.pid()));
        let reply = Reply::new(reply::full(Bytes::from(leader)));
        let reply = edit_head(reply, |head| own.in_state(head)).await;
        assert_eq!(reply.headers()[CONTENT_LENGTH], wanted.len().to_string());
        assert!(reply::into_text(reply).await == wanted);
    }
}
