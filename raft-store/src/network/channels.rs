//! Connections to other members. They are opened on first use, cached, and monitored with
//! keepalives.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caprock_proto::caprock::raft::raft_client::RaftClient;
use caprock_tls::{Connector, Role, Tls};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::ServiceExt;

use super::MESSAGE_BYTES_MAX;
use crate::simulation::World;

/// A ping waits behind the data on its connection, so a short timeout would end transfers that make
/// progress. `flow` detects the ones that do not, and pings only clean up abandoned connections.
const BULK_PING_INTERVAL: Duration = Duration::from_secs(10);
const BULK_PING_TIMEOUT: Duration = Duration::from_secs(60);

/// The type of traffic on a connection. Heartbeats and votes must not queue behind entries, nor
/// entries behind a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Control,
    Entries,
    Snapshot,
}

#[derive(Debug)]
pub(crate) struct Channels {
    open: Mutex<BTreeMap<(String, Lane), Channel>>,
    lease: Duration,
    /// The TLS connector, if TLS is configured.
    connector: Option<Connector>,
    /// Makes the connections of a simulated member.
    world: Option<Arc<dyn World>>,
}

impl Channels {
    pub(crate) fn new(lease: Duration, tls: Option<&Tls>, world: Option<Arc<dyn World>>) -> Self {
        Self {
            open: Mutex::new(BTreeMap::new()),
            lease,
            connector: tls.map(|tls| tls.link(Role::Master).with_timeout(lease)),
            world,
        }
    }

    /// Returns a client for the member at `host:port`. It connects on use, and retries on each use
    /// after a failure, so a member that returns is reached immediately.
    pub(crate) fn client(
        &self,
        address: &str,
        lane: Lane,
    ) -> Result<RaftClient<Channel>, tonic::transport::Error> {
        let mut open = self.open.lock();
        let key = (address.to_owned(), lane);
        let channel = match open.get(&key) {
            Some(channel) => channel.clone(),
            None => {
                let channel = self.connect(address, lane)?;
                open.insert(key, channel.clone());
                channel
            }
        };
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Returns whether the process at this address answers an HTTP request within a lease, with any
    /// status. A master serves this connection outside its Raft threads, so it answers while they
    /// are busy.
    pub(crate) async fn answers(&self, address: &str) -> bool {
        let Ok(channel) = self.connect(address, Lane::Control) else {
            return false;
        };
        let mut request = http::Request::new(Body::empty());
        *request.uri_mut() = Uri::from_static("/health");
        let response = tokio::time::timeout(self.lease, channel.oneshot(request)).await;
        matches!(response, Ok(Ok(_)))
    }

    fn connect(&self, address: &str, lane: Lane) -> Result<Channel, tonic::transport::Error> {
        let endpoint = self.endpoint(address, lane)?;
        Ok(match (&self.world, &self.connector) {
            (Some(world), _) => connect_in(world.clone(), address, &endpoint),
            (None, Some(tls)) => tls.clone().lazy_channel(&endpoint),
            (None, None) => endpoint.connect_lazy(),
        })
    }

    /// Drops a connection, so that the next use opens a new one.
    pub(crate) fn forget(&self, address: &str, lane: Lane) {
        let mut open = self.open.lock();
        open.remove(&(address.to_owned(), lane));
    }

    fn endpoint(&self, address: &str, lane: Lane) -> Result<Endpoint, tonic::transport::Error> {
        let (ping_interval, ping_timeout) = match lane {
            Lane::Control => (self.lease, self.lease * 2),
            Lane::Entries | Lane::Snapshot => (BULK_PING_INTERVAL, BULK_PING_TIMEOUT),
        };
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            // Allow one lease for the connection and one for the handshake.
            .connect_timeout(self.lease * 2)
            .tcp_nodelay(true)
            // A response stream has no deadline. Without keepalives, a connection left half-open by
            // a dead host or a firewall would stay in use forever.
            .http2_keep_alive_interval(ping_interval)
            .keep_alive_timeout(ping_timeout)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(4 * 1024 * 1024)
            .initial_connection_window_size(8 * 1024 * 1024);
        Ok(endpoint)
    }
}

fn connect_in(world: Arc<dyn World>, address: &str, endpoint: &Endpoint) -> Channel {
    // HTTP/2 forgets reset streams by the real clock, which would make a run depend on the machine.
    let endpoint = endpoint.clone().http2_reset_stream_duration(Duration::MAX);
    let address = address.to_owned();
    let connect = tower::service_fn(move |_: Uri| {
        let connection = world.dial(address.clone());
        async move { connection.await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector_lazy(connect)
}
