//! Calls the masters' service `Access`: it has passwords verified, asks for the teams of a
//! principal, and delivers the records of sessions to the leader. An agent keeps no copy of the
//! passwords or the teams.

use std::sync::{Arc, Weak};
use std::time::Duration;

use backon::Retryable;
use caprock_auth::proxied::{RECENCY, Recency};
use caprock_model::team::Teams;
use caprock_pki::MasterList;
use caprock_proto::caprock::access::access_client::AccessClient;
use caprock_proto::caprock::access::{
    CheckPasswordRequest, SessionRecord, TeamsRequest, TeamsResponse,
};
use caprock_tls::Connector;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::master_link;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the leader's answer after another master has sent its own.
const LEADER_WAIT: Duration = Duration::from_millis(400);
/// Connections are reused for this long, so that idle agents hold none.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(30);
/// The maximum response size, which exceeds all teams together.
const RESPONSE_MAX_BYTES: usize = 128 * 1024 * 1024;

type Clients = Vec<(String, AccessClient<Channel>)>;

/// The teams as one master knew them.
#[derive(Debug, Clone)]
pub struct KnownTeams {
    pub teams: Arc<Teams>,
    pub recency: Recency,
}

impl From<Response<TeamsResponse>> for KnownTeams {
    fn from(response: Response<TeamsResponse>) -> Self {
        let mut teams = Teams::default();
        for team in &response.get_ref().teams {
            teams.insert(team);
        }
        Self {
            teams: Arc::new(teams),
            recency: recency_of(&response),
        }
    }
}

fn recency_of<T>(response: &Response<T>) -> Recency {
    let text = response.metadata().get(RECENCY);
    let recency = text.and_then(|value| Recency::parse(value.as_bytes()));
    recency.unwrap_or_default()
}

/// No master has answered.
#[derive(Debug, thiserror::Error)]
#[error(
    "this agent cannot check the caller's rights, because no master answers ({0}); try again later"
)]
pub struct Unanswered(String);

/// The connections to all masters.
#[derive(Debug)]
pub struct AccessLink {
    masters: MasterList,
    connector: Connector,
    clients: Mutex<Weak<Clients>>,
}

impl AccessLink {
    pub fn new(masters: MasterList, connector: Connector) -> Self {
        Self {
            masters,
            connector: connector.with_timeout(CONNECT_TIMEOUT),
            clients: Mutex::default(),
        }
    }

    /// Returns the teams as they concern a principal.
    pub async fn teams(&self, principal: Option<&str>) -> Result<KnownTeams, Unanswered> {
        let principal = principal.unwrap_or_default().to_owned();
        let answer = self.most_recent(|mut client| {
            let principal = principal.clone();
            async move { client.teams(TeamsRequest { principal }).await }
        });
        answer.await.map(KnownTeams::from)
    }

    /// Returns the principal whose password is in this `Authorization` header, if it is correct.
    pub async fn check_password(&self, header: &[u8]) -> Result<Option<String>, Unanswered> {
        let answer = self.most_recent(|mut client| {
            let authorization = header.to_vec().into();
            async move {
                let request = CheckPasswordRequest { authorization };
                client.check_password(request).await
            }
        });
        let principal = answer.await?.into_inner().principal;
        Ok(Some(principal).filter(|it| !it.is_empty()))
    }

    /// Returns the leader's answer, or else the most recent one, because a master that is cut off
    /// still lists removed members.
    async fn most_recent<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        call: impl Fn(AccessClient<Channel>) -> F,
    ) -> Result<Response<T>, Unanswered> {
        let mut answers = self.ask_all(call);
        let (mut newest, mut failures) = (None::<Response<T>>, Vec::new());
        let mut deadline = Instant::now() + 2 * CALL_TIMEOUT;
        while let Ok(Some((address, answer))) = timeout_at(deadline, answers.next()).await {
            let response = match answer {
                Ok(response) => response,
                Err(status) => {
                    failures.push(format!("{address}: {}", status.message()));
                    continue;
                }
            };
            if recency_of(&response).leads {
                return Ok(response);
            }
            deadline = deadline.min(Instant::now() + LEADER_WAIT);
            newest = newest.into_iter().chain([response]).max_by_key(recency_of);
        }
        newest.ok_or_else(|| Unanswered(failures.join("; ")))
    }

    /// Sends a record until a leader has committed it or found it invalid.
    pub async fn deliver(&self, record: &SessionRecord) -> Result<(), Status> {
        let send = || async {
            let mut answers = self.ask_all(|mut client| {
                let record = record.clone();
                async move { client.record_session(record).await }
            });
            let mut failure = Status::unavailable("no master has accepted the record");
            while let Some((_, answer)) = answers.next().await {
                match answer {
                    Ok(_) => return Ok(()),
                    Err(status) if status.code() == Code::InvalidArgument => failure = status,
                    Err(_) => {}
                }
            }
            Err(failure)
        };
        let is_temporary = |status: &Status| status.code() != Code::InvalidArgument;
        send.retry(master_link::CALL_PAUSES)
            .when(is_temporary)
            .await
    }

    /// Calls all masters concurrently, and yields their addresses and answers as they arrive.
    fn ask_all<T, F: Future<Output = Result<T, Status>>>(
        &self,
        call: impl Fn(AccessClient<Channel>) -> F,
    ) -> impl Stream<Item = (String, Result<T, Status>)> + Unpin {
        let ask = |(address, client): (String, AccessClient<Channel>)| {
            let answer = timeout(CALL_TIMEOUT, call(client));
            let silent = |_| Err(Status::unavailable("no answer"));
            async move { (address, answer.await.unwrap_or_else(silent)) }
        };
        let clients = self.clients();
        let calls = clients.iter().cloned().map(ask);
        calls.collect::<FuturesUnordered<_>>()
    }

    fn clients(&self) -> Arc<Clients> {
        let mut known = self.clients.lock();
        if let Some(clients) = known.upgrade() {
            return clients;
        }
        let addresses = self.masters.addresses();
        let (connector, addresses) = self.connector.clone().with_addresses(&addresses);
        // The agent's session with a master reports an invalid address.
        let connect = |address: String| {
            let endpoint = master_link::endpoint(&address).ok()?;
            let client = AccessClient::new(connector.clone().lazy_channel(&endpoint));
            Some((
                address,
                client.max_decoding_message_size(RESPONSE_MAX_BYTES),
            ))
        };
        let clients: Arc<Clients> = Arc::new(addresses.into_iter().filter_map(connect).collect());
        *known = Arc::downgrade(&clients);
        let kept = Arc::clone(&clients);
        tokio::spawn(async move {
            tokio::time::sleep(CONNECTION_LIFETIME).await;
            drop(kept);
        });
        clients
    }
}
